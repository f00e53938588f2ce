//! A minimal HTTP client for the admin server: one request, one response, one connection.

use std::io::{self, Read, Write};
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use crate::login::{self, NodeStream};

/// The longest response that is read. `/status` of ten thousand shards is about 3 MB.
const ANSWER_BYTES_MAX: u64 = 64 << 20;

/// An HTTP response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Response {
    /// The HTTP status code.
    pub code: u16,
    /// The header lines, as sent, without the status line.
    pub head: String,
    /// The body.
    pub body: Vec<u8>,
}

impl Response {
    /// Why the node refused the request, in its own words if it gave any.
    pub fn refusal(&self) -> String {
        let body: Option<serde_json::Value> = serde_json::from_slice(&self.body).ok();
        let reason = body.as_ref().and_then(|body| body["error"].as_str());
        reason.map_or_else(|| format!("responded with HTTP {}", self.code), str::to_owned)
    }
}

/// Requests `http://{address}{path}` and waits for the whole response, at most `timeout`.
///
/// # Errors
///
/// If the connection is refused, the response takes too long, or it is not HTTP.
pub fn get(address: &str, path: &str, timeout: Duration) -> io::Result<Response> {
    ask(address, &format!("GET {path}"), &Body::Json(""), timeout)
}

/// The body of a request to the admin port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Body<'a> {
    /// JSON text; may be empty.
    Json(&'a str),
    /// Binary data.
    Binary(&'a [u8]),
}

/// Sends `json` to `http://{address}{path}`; otherwise as [`get`].
///
/// # Errors
///
/// As [`get`].
pub fn post(address: &str, path: &str, json: &str, timeout: Duration) -> io::Result<Response> {
    send(address, path, &Body::Json(json), timeout)
}

/// Sends `body` to `http://{address}{path}`; otherwise as [`get`].
///
/// # Errors
///
/// As [`get`].
pub fn send(address: &str, path: &str, body: &Body<'_>, timeout: Duration) -> io::Result<Response> {
    ask(address, &format!("POST {path}"), body, timeout)
}

fn ask(address: &str, request: &str, body: &Body<'_>, timeout: Duration) -> io::Result<Response> {
    let deadline = Instant::now() + timeout;
    let mut stream = NodeStream::connect(address, timeout)?;
    stream.socket().set_write_timeout(Some(timeout))?;
    stream.socket().set_read_timeout(Some(timeout))?;
    // HTTP/1.0: the response ends with the connection, and is never chunked.
    let mut text = format!("{request} HTTP/1.0\r\nHost: {address}\r\nAccept: */*\r\n");
    if let Some(password) = login::password() {
        let login = [login::user().as_bytes(), b":", password].concat();
        text += &format!("Authorization: Basic {}\r\n", STANDARD.encode(login));
    }
    let (kind, body) = match body {
        Body::Json(text) => ("json", text.as_bytes()),
        Body::Binary(bytes) => ("octet-stream", *bytes),
    };
    if !body.is_empty() {
        let length = body.len();
        text += &format!("Content-Type: application/{kind}\r\nContent-Length: {length}\r\n");
    }
    stream.write_all(&[text.as_bytes(), b"\r\n", body].concat())?;
    stream.flush()?;

    let mut answer = Vec::new();
    let mut chunk = vec![0; 64 << 10];
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Err(io::Error::new(io::ErrorKind::TimedOut, "the response takes too long"));
        }
        stream.socket().set_read_timeout(Some(left))?;
        match stream.read(&mut chunk) {
            Ok(0) => break,
            Ok(count) => answer.extend_from_slice(&chunk[..count]),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
        if answer.len() as u64 > ANSWER_BYTES_MAX {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "the response is too long"));
        }
    }
    parse(&answer)
        .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "the response is not HTTP"))
}

fn parse(answer: &[u8]) -> Option<Response> {
    let end = answer.windows(4).position(|window| window == b"\r\n\r\n")?;
    let head = std::str::from_utf8(&answer[..end]).ok()?;
    let (line, head) = head.split_once("\r\n").unwrap_or((head, ""));
    let code = line.strip_prefix("HTTP/1.")?.split(' ').nth(1)?.parse().ok()?;
    Some(Response { code, head: head.to_owned(), body: answer[end + 4..].to_vec() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn responses_are_split_into_code_head_and_body() {
        let response = parse(b"HTTP/1.0 503 Service Unavailable\r\nA: b\r\nC: d\r\n\r\n{}\r\n\r\n");
        let response = response.unwrap();
        assert_eq!(response.code, 503);
        assert_eq!(response.head, "A: b\r\nC: d");
        assert_eq!(response.body, b"{}\r\n\r\n");
        assert_eq!(parse(b"HTTP/1.1 204 No Content\r\n\r\n").unwrap().code, 204);
        for bad in [
            &b""[..],
            b"\r\n\r\n",
            b"SSH-2.0\r\n\r\n",
            b"HTTP/1.1 x\r\n\r\n",
            b"HTTP/1.1 200 OK\r\n",
        ] {
            assert_eq!(parse(bad), None);
        }
    }
}
