//! The minimum that a server must do for memcached's `set`. It writes all requests that have arrived to a
//! file at once, syncs the file and answers.
//!
//! Values cannot be read back, so no store can do less. The throughput of this program is therefore the
//! limit of the machine. With `--keep`, it also holds the answer to each key's `get`, which is the minimum for
//! that command. It has one thread, like redis: `least 127.0.0.1:PORT FILE [--sync] [--keep]`.

use std::{
    collections::HashMap,
    fs::File,
    io::{self, ErrorKind, Read as _, Seek as _, SeekFrom, Write as _},
    net::SocketAddr,
    path::PathBuf,
};

use anyhow::Context as _;
use clap::Parser;
use mio::{
    Events, Interest, Poll, Token,
    net::{TcpListener, TcpStream},
};

/// Size of the file. After this many bytes, writing starts again at the beginning, so the file grows only
/// once.
const FILE_BYTES: u64 = 64 << 20;
const LISTENER: Token = Token(usize::MAX);

#[derive(Parser)]
struct Args {
    address: SocketAddr,
    file: PathBuf,
    /// Answer only after the data is on the disk
    #[arg(long)]
    sync: bool,
    /// Hold values in memory, and answer `get`
    #[arg(long)]
    keep: bool,
}

/// The whole answer to the `get` of each key.
type Answers = HashMap<String, Vec<u8>>;

struct Client {
    stream: TcpStream,
    input: Vec<u8>,
    output: Vec<u8>,
}

impl Client {
    /// Reads all available bytes; `false` if the client has disconnected.
    fn receive(&mut self, part: &mut [u8]) -> io::Result<bool> {
        loop {
            match self.stream.read(part) {
                Ok(0) => return Ok(false),
                Ok(count) => {
                    self.input.extend_from_slice(&part[..count]);
                    // A full buffer means that more bytes may wait, and the poll reports them only once.
                    if count < part.len() {
                        return Ok(true);
                    }
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(true),
                Err(error) => return Err(error),
            }
        }
    }

    /// Moves each complete `set` to `group`, and prepares the answers.
    fn take(&mut self, group: &mut Vec<u8>, kept: &mut Option<Answers>) -> anyhow::Result<()> {
        let mut taken = 0;
        while let Some(line) = self.input[taken..].iter().position(|byte| *byte == b'\n') {
            let words = std::str::from_utf8(&self.input[taken..taken + line])?;
            let mut words = words.split_ascii_whitespace();
            let (name, key) = (words.next(), words.next().context("a key is missing")?);
            if name == Some("get") {
                let answer = kept.as_ref().context("`get` needs --keep")?.get(key);
                self.output.extend_from_slice(answer.map_or(b"END\r\n", Vec::as_slice));
                taken += line + 1;
                continue;
            }
            let bytes: usize = words.nth(2).context("only `set` and `get` are known")?.parse()?;
            let end = taken + line + 1 + bytes + 2;
            if self.input.len() < end {
                break;
            }
            if let Some(kept) = kept {
                let head = format!("VALUE {key} 0 {bytes}\r\n");
                let value = &self.input[taken + line + 1..end];
                kept.insert(key.to_owned(), [head.as_bytes(), value, b"END\r\n"].concat());
            }
            group.extend_from_slice(&self.input[taken..end]);
            self.output.extend_from_slice(b"STORED\r\n");
            taken = end;
        }
        self.input.drain(..taken);
        Ok(())
    }

    fn answer(&mut self) -> io::Result<()> {
        self.stream.write_all(&self.output)?;
        self.output.clear();
        Ok(())
    }
}

fn main() -> anyhow::Result<()> {
    let args = Args::parse();
    let mut file = File::create(&args.file)?;
    file.write_all(&vec![0; FILE_BYTES as usize])?;
    file.sync_all()?;
    file.rewind()?;
    let mut poll = Poll::new()?;
    let mut listener = TcpListener::bind(args.address)?;
    poll.registry().register(&mut listener, LISTENER, Interest::READABLE)?;
    let (mut clients, mut next) = (HashMap::new(), 0);
    let (mut events, mut group) = (Events::with_capacity(1024), Vec::new());
    let (mut part, mut kept) = (vec![0; 64 << 10], args.keep.then(Answers::new));
    loop {
        poll.poll(&mut events, None)?;
        let mut waiting = Vec::new();
        for token in events.iter().map(|event| event.token()) {
            while token == LISTENER
                && let Ok((mut stream, _)) = listener.accept()
            {
                stream.set_nodelay(true)?;
                poll.registry().register(&mut stream, Token(next), Interest::READABLE)?;
                clients
                    .insert(Token(next), Client { stream, input: Vec::new(), output: Vec::new() });
                next += 1;
            }
            let Some(client) = clients.get_mut(&token) else { continue };
            if !client.receive(&mut part).unwrap_or(false) {
                clients.remove(&token);
                continue;
            }
            client.take(&mut group, &mut kept)?;
            if group.is_empty() {
                client.answer()?;
            } else {
                waiting.push(token);
            }
        }
        if !group.is_empty() {
            if FILE_BYTES < file.stream_position()? + group.len() as u64 {
                file.seek(SeekFrom::Start(0))?;
            }
            file.write_all(&group)?;
            if args.sync {
                file.sync_data()?;
            }
            group.clear();
        }
        for token in waiting {
            if let Some(client) = clients.get_mut(&token) {
                client.answer()?;
            }
        }
    }
}
