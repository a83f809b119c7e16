//! HTTP/1.1 for tests: the bytes of requests and answers, and a client that blocks.
//!
//! It shares no code with Tako's own HTTP. A body stays as it came, so chunks keep their lengths.

use std::{
    io::{self, Read as _, Write as _},
    net::{TcpStream, ToSocketAddrs},
    time::Duration,
};

/// Longest silence of a server. Beside other tests, a debug build can take over 20 s for an upload of 24 MiB.
const SILENCE: Duration = Duration::from_secs(50);
/// Longest head of an answer; Tako's are far shorter.
const HEAD_BYTES_MAX: usize = 64 << 10;

/// A request.
#[derive(Debug, Clone, Copy)]
pub struct Request<'a> {
    /// Such as `GET`.
    pub method: &'a str,
    /// With the query.
    pub path: &'a str,
    /// The header `host`.
    pub host: &'a str,
    /// Further headers. Each ends with CR LF.
    pub headers: &'a str,
    /// May be empty.
    pub body: &'a [u8],
}

/// An answer.
#[derive(Debug)]
pub struct Answer {
    /// Status code, such as 200.
    pub status: u16,
    headers: Vec<(String, String)>,
    /// All that came after the head.
    pub body: Vec<u8>,
}

impl Request<'_> {
    /// The bytes to send.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let Self { method, path, host, headers, body } = *self;
        let length = body.len();
        let head = format!(
            "{method} {path} HTTP/1.1\r\nhost: {host}\r\n{headers}content-length: {length}\r\n\r\n"
        );
        [head.as_bytes(), body].concat()
    }

    /// Sends it on a connection of its own, and reads until the server closes that.
    ///
    /// # Errors
    /// The connection fails, the server is silent for too long, or its answer is no HTTP.
    pub fn send(&self, address: impl ToSocketAddrs) -> io::Result<Answer> {
        let mut stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(SILENCE))?;
        stream.set_write_timeout(Some(SILENCE))?;
        let headers = format!("connection: close\r\n{}", self.headers);
        stream.write_all(&Request { headers: &headers, ..*self }.encode())?;
        let mut bytes = Vec::new();
        stream.read_to_end(&mut bytes)?;
        Answer::decode(&bytes)?.ok_or_else(|| io::ErrorKind::InvalidData.into())
    }
}

impl Answer {
    /// Reads the bytes that have come so far. `None` if the head is not complete yet.
    ///
    /// # Errors
    /// The head has no status, or no end.
    pub fn decode(bytes: &[u8]) -> io::Result<Option<Self>> {
        let invalid = || io::Error::from(io::ErrorKind::InvalidData);
        let Some(end) = bytes.windows(4).position(|four| four == b"\r\n\r\n") else {
            return if HEAD_BYTES_MAX < bytes.len() { Err(invalid()) } else { Ok(None) };
        };
        let head = String::from_utf8_lossy(&bytes[..end]);
        let mut lines = head.split("\r\n");
        let status = lines.next().and_then(|line| line.split(' ').nth(1)?.parse().ok());
        let headers = lines
            .filter_map(|line| line.split_once(':'))
            .map(|(name, value)| (name.to_ascii_lowercase(), value.trim().to_owned()))
            .collect();
        Ok(Some(Self {
            status: status.ok_or_else(invalid)?,
            headers,
            body: bytes[end + 4..].to_vec(),
        }))
    }

    /// Returns a header. `name` must be in lower case.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(own, _)| own == name).map(|(_, value)| value.as_str())
    }

    /// Returns the body as text.
    #[must_use]
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_is_read_once_its_head_is_complete() {
        assert!(Answer::decode(b"HTTP/1.1 200 OK\r\n").expect("valid so far").is_none());
        assert!(Answer::decode(b"ERROR\r\n\r\n").is_err());

        let answer = Answer::decode(b"HTTP/1.1 404 Not Found\r\nETag: \"a:b\"\r\n\r\nbo");
        let answer = answer.expect("valid").expect("a whole head");
        assert_eq!(answer.status, 404);
        assert_eq!(answer.header("etag"), Some("\"a:b\""));
        assert_eq!(answer.text(), "bo");
    }
}
