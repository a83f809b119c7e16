//! A relay in front of a node or proxy that answers chosen requests with 503, each once.

use std::{
    io::{self, BufRead as _, BufReader, Read as _, Write as _},
    net::{TcpListener, TcpStream},
    sync::{Arc, Mutex},
    thread,
};

/// The way in which a request fails.
#[derive(Clone, Copy)]
pub(crate) enum Fault {
    /// The server does not get the request.
    Unavailable,
    /// The server carries the request out.
    OutcomeUnknown,
    /// The server does not get a batch. The answer is 200, with 503 for each item.
    ItemsUnavailable,
}

/// Faults that have not happened yet, each with a text that the head of its request contains.
type Faults = Mutex<Vec<(&'static str, Fault)>>;

/// A running relay.
pub(crate) struct Outage {
    pub(crate) url: String,
    faults: Arc<Faults>,
}

impl Outage {
    /// Starts a relay to a port.
    pub(crate) fn before(port: u16, faults: &[(&'static str, Fault)]) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let url = format!("http://{}", listener.local_addr().expect("its address"));
        let faults = Arc::new(Mutex::new(faults.to_vec()));
        let shared = faults.clone();
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let faults = shared.clone();
                thread::spawn(move || answer(&client, port, &faults));
            }
        });
        Self { url, faults }
    }

    /// True if all faults have happened.
    pub(crate) fn is_over(&self) -> bool {
        self.faults.lock().expect("no panic").is_empty()
    }
}

/// Answers the only request of a connection.
fn answer(mut client: &TcpStream, port: u16, faults: &Faults) -> io::Result<()> {
    let (mut reader, mut head) = (BufReader::new(client), String::new());
    while !head.ends_with("\r\n\r\n") {
        if reader.read_line(&mut head)? == 0 {
            return Ok(());
        }
    }
    let length =
        head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse::<usize>().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    reader.read_exact(&mut body)?;
    let fault = {
        let mut faults = faults.lock().expect("no panic");
        let at = faults.iter().position(|(text, _)| head.contains(*text));
        at.map(|at| faults.remove(at).1)
    };
    let title = match fault {
        None => return client.write_all(&pass_on(port, &head, &body)?),
        Some(Fault::ItemsUnavailable) => {
            let items = String::from_utf8_lossy(&body).lines().count();
            let rows = "{\"status\":503,\"error\":\"unavailable\"}\n".repeat(items);
            return write!(client, "HTTP/1.1 200 OK\r\nconnection: close\r\n\r\n{rows}");
        }
        Some(Fault::Unavailable) => "unavailable",
        Some(Fault::OutcomeUnknown) => {
            pass_on(port, &head, &body)?;
            "outcome unknown"
        }
    };
    let problem = serde_json::json!({ "title": title, "detail": title });
    write!(client, "HTTP/1.1 503 Service Unavailable\r\nconnection: close\r\n\r\n{problem}")
}

/// Returns the server's answer, which tells the client that the connection ends.
fn pass_on(port: u16, head: &str, body: &[u8]) -> io::Result<Vec<u8>> {
    let mut server = TcpStream::connect(("127.0.0.1", port))?;
    let head = head.replacen("\r\n", "\r\nconnection: close\r\n", 1);
    server.write_all(&[head.as_bytes(), body].concat())?;
    let mut bytes = Vec::new();
    server.read_to_end(&mut bytes)?;
    Ok(bytes)
}
