//! The HTTP client of the tests: one request per connection, with any method and headers, in plain text.

use super::DEADLINE;
use serde_json::Value;
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::TcpStream;

/// A complete HTTP response.
pub struct Response {
    pub code: u16,
    /// The status line and the headers, as received.
    pub head: String,
    pub body: Vec<u8>,
}

impl Response {
    pub fn text(&self) -> String {
        String::from_utf8(self.body.clone()).unwrap()
    }

    #[track_caller]
    pub fn json(&self) -> Value {
        let parsed = serde_json::from_slice(&self.body);
        parsed.unwrap_or_else(|error| panic!("{error}: {}{}", self.head, self.text()))
    }
}

pub fn get(address: &str, path: &str) -> io::Result<Response> {
    request(address, &format!("GET {path}"), &[], "")
}

pub fn post_json(address: &str, path: &str, json: &str) -> io::Result<Response> {
    request(address, &format!("POST {path}"), &["Content-Type: application/json"], json)
}

/// Sends a request whose `line` has the method and the path. A response that is cut off is an error.
pub fn request(address: &str, line: &str, headers: &[&str], body: &str) -> io::Result<Response> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(DEADLINE))?;
    let length = format!("Content-Length: {}", body.len());
    let headers = [headers, &["Connection: close", &length]].concat().join("\r\n");
    // Send in one write: a server that refuses the headers may close the connection before the body
    // arrives.
    let request = format!("{line} HTTP/1.1\r\nHost: {address}\r\n{headers}\r\n\r\n{body}");
    stream.write_all(request.as_bytes())?;

    let (mut reader, mut head, mut body) = (BufReader::new(stream), String::new(), Vec::new());
    while !head.ends_with("\r\n\r\n") {
        if reader.read_line(&mut head)? == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
    }
    let lower = head.to_lowercase();
    assert!(!lower.contains("\r\ntransfer-encoding:"), "chunks are not supported: {head}");
    // Some servers keep the connection open, so read to its end only if there is no
    // `Content-Length`.
    if let Some(length) = lower.lines().find_map(|line| line.strip_prefix("content-length:")) {
        body.resize(length.trim().parse().unwrap(), 0);
        reader.read_exact(&mut body)?;
    } else {
        reader.read_to_end(&mut body)?;
    }
    let code = head.split(' ').nth(1).and_then(|code| code.parse().ok());
    Ok(Response { code: code.ok_or(ErrorKind::InvalidData)?, head, body })
}
