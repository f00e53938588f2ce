//! A minimal HTTP client for the admin server: one request, one response, one connection.
//!
//! Status codes and IO errors are interpreted only here, as [`AdminError`]. Each caller has its own retry policy.

use std::io::{self, Read, Write};
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use httparse::Status;
use serde::de::DeserializeOwned;

use crate::login::{self, NodeStream};

/// The longest response that is read. `/status` of ten thousand shards is about 3 MB.
const ANSWER_BYTES_MAX: usize = 64 << 20;

/// The most header fields of a response. Proxies add their own.
const HEADERS_MAX: usize = 128;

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

    /// The value of the header field `name`.
    pub(super) fn header(&self, name: &str) -> Option<&str> {
        let mut fields = self.head.lines().filter_map(|line| line.split_once(':'));
        fields.find(|field| field.0.eq_ignore_ascii_case(name)).map(|field| field.1.trim())
    }

    /// True if only the end of the connection has ended the body, so that HTTP cannot tell whether it is whole.
    pub(super) fn is_close_delimited(&self) -> bool {
        self.header("content-length").or(self.header("transfer-encoding")).is_none()
    }
}

/// Why a request to an admin port has no usable response.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AdminError {
    /// The response did not arrive within this time. The request may have taken effect.
    #[error("no response within {}", humantime::format_duration(*.0))]
    Timeout(Duration),
    /// The connection ended before the response did. The request may have taken effect.
    #[error(transparent)]
    Broken(io::Error),
    /// The connection failed in another way, or the port does not speak HTTP.
    #[error(transparent)]
    Unreachable(io::Error),
    /// A proxy has lost its connection to the node (HTTP 502 or 504).
    #[error("{0}")]
    Gateway(String),
    /// The node cannot serve the request now, for example while it starts or stops (HTTP 503).
    #[error("{0}")]
    Unavailable(String),
    /// The node's release does not know the path (HTTP 404).
    #[error("{0}")]
    UnknownPath(String),
    /// The node has refused the request with any other status.
    #[error("{0}")]
    Refused(String),
    /// The body is not the expected JSON.
    #[error("the response is invalid: {0}")]
    Invalid(serde_json::Error),
}

impl AdminError {
    /// True if no whole HTTP response has arrived.
    pub fn is_unanswered(&self) -> bool {
        matches!(self, AdminError::Timeout(_) | AdminError::Broken(_) | AdminError::Unreachable(_))
    }
}

/// POSTs `json` to `path`, or sends a GET if it is `None`, and parses the JSON response.
///
/// # Errors
///
/// [`AdminError`]. The request is not retried.
pub fn call_admin<T: DeserializeOwned>(
    address: &str,
    path: &str,
    json: Option<&str>,
    timeout: Duration,
) -> Result<T, AdminError> {
    let response = match json {
        Some(json) => post(address, path, json, timeout),
        None => get(address, path, timeout),
    };
    serde_json::from_slice(&successful(response, timeout)?.body).map_err(AdminError::Invalid)
}

/// Returns the response if it reports success. `timeout` is that of its request.
pub(super) fn successful(
    response: io::Result<Response>,
    timeout: Duration,
) -> Result<Response, AdminError> {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, TimedOut, UnexpectedEof, WouldBlock};
    let response = response.map_err(|error| match error.kind() {
        WouldBlock | TimedOut => AdminError::Timeout(timeout),
        UnexpectedEof | ConnectionReset | BrokenPipe => AdminError::Broken(error),
        _ => AdminError::Unreachable(error),
    })?;
    match response.code {
        200 | 204 => Ok(response),
        404 => Err(AdminError::UnknownPath(response.refusal())),
        502 | 504 => Err(AdminError::Gateway(response.refusal())),
        503 => Err(AdminError::Unavailable(response.refusal())),
        _ => Err(AdminError::Refused(response.refusal())),
    }
}

/// Requests `http://{address}{path}` and waits for the whole response, at most `timeout`.
///
/// # Errors
///
/// If the connection is refused, the response takes too long, or it is not HTTP.
/// [`io::ErrorKind::UnexpectedEof`] if the connection ends before the response does.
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
    // Nodes tell this client from a browser by HTTP/1.0. A proxy may respond in HTTP/1.1 all the same.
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

    read_response(TimedStream { stream, deadline })
}

/// A connection whose reads all end at one deadline.
struct TimedStream {
    stream: NodeStream,
    deadline: Instant,
}

impl Read for TimedStream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let left = self.deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Err(io::Error::new(io::ErrorKind::TimedOut, "the response takes too long"));
        }
        self.stream.socket().set_read_timeout(Some(left))?;
        self.stream.read(buffer)
    }
}

/// Reads a response, whose body ends as RFC 9112 says in section 6.3.
fn read_response(stream: impl Read) -> io::Result<Response> {
    let mut input = ResponseReader { stream, received: Vec::new(), parsed: 0 };
    let mut response = input.parse(parse_head)?;
    while response.code < 200 {
        response = input.parse(parse_head)?;
    }
    response.body = match (response.header("transfer-encoding"), response.header("content-length"))
    {
        _ if matches!(response.code, 204 | 304) => Vec::new(),
        (Some(coding), _) if coding.eq_ignore_ascii_case("chunked") => input.chunks()?,
        (Some(coding), _) => return Err(not_http(format!("unknown transfer coding {coding:?}"))),
        (None, Some(length)) => input.bytes(length.parse().map_err(not_http)?)?,
        (None, None) => input.rest()?,
    };
    Ok(response)
}

/// The length and the value of an element of a response, or that more bytes are needed for it.
type Parsed<T> = io::Result<Status<(usize, T)>>;

fn parse_head(bytes: &[u8]) -> Parsed<Response> {
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut parsed = httparse::Response::new(&mut headers);
    let Status::Complete(length) = parsed.parse(bytes).map_err(not_http)? else {
        return Ok(Status::Partial);
    };
    let code = parsed.code.expect("a complete head has a status line");
    let text = String::from_utf8_lossy(&bytes[..length]);
    let head = text.trim().split_once('\n').map_or("", |(_, fields)| fields).to_owned();
    Ok(Status::Complete((length, Response { code, head, body: Vec::new() })))
}

fn not_http(reason: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("the response is not HTTP: {reason}"))
}

/// Receives the bytes of a response as its parsers need them.
struct ResponseReader<R> {
    stream: R,
    received: Vec<u8>,
    /// How many of the received bytes are consumed.
    parsed: usize,
}

impl<R: Read> ResponseReader<R> {
    /// Waits for more bytes. False at the end of the connection.
    fn receive(&mut self) -> io::Result<bool> {
        let mut buffer = [0; 64 << 10];
        match self.stream.read(&mut buffer) {
            Ok(0) => return Ok(false),
            Ok(count) => self.received.extend_from_slice(&buffer[..count]),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
        if self.received.len() > ANSWER_BYTES_MAX {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "the response is too long"));
        }
        Ok(true)
    }

    fn parse<T>(&mut self, parser: impl Fn(&[u8]) -> Parsed<T>) -> io::Result<T> {
        loop {
            if let Status::Complete((length, value)) = parser(&self.received[self.parsed..])? {
                self.parsed += length;
                return Ok(value);
            }
            if !self.receive()? {
                let text = "the connection was closed before the end of the response";
                return Err(io::Error::new(io::ErrorKind::UnexpectedEof, text));
            }
        }
    }

    fn bytes(&mut self, length: usize) -> io::Result<Vec<u8>> {
        let complete = |bytes: &[u8]| Status::Complete((length, bytes.to_vec()));
        self.parse(|bytes| Ok(bytes.get(..length).map_or(Status::Partial, complete)))
    }

    /// Reads a chunked body. Trailer fields stay unread, because the connection is not used again.
    fn chunks(&mut self) -> io::Result<Vec<u8>> {
        let mut body = Vec::new();
        loop {
            let size = self.parse(|bytes| httparse::parse_chunk_size(bytes).map_err(not_http))?;
            if size == 0 {
                return Ok(body);
            }
            body.append(&mut self.bytes(size.try_into().map_err(not_http)?)?);
            if self.bytes(2)? != b"\r\n" {
                return Err(not_http("a chunk is longer than announced"));
            }
        }
    }

    fn rest(&mut self) -> io::Result<Vec<u8>> {
        while self.receive()? {}
        Ok(self.received.split_off(self.parsed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn responses_are_split_into_code_head_and_body() {
        let parse = |text: &str| read_response(text.as_bytes());
        let response = parse("HTTP/1.0 503 Service Unavailable\r\nA: b\r\nC: d\r\n\r\n{}\r\n\r\n");
        let response = response.unwrap();
        assert_eq!(response.code, 503);
        assert_eq!(response.head, "A: b\r\nC: d");
        assert_eq!(response.body, b"{}\r\n\r\n");
        assert_eq!(parse("HTTP/1.1 204 No Content\r\n\r\n").unwrap().code, 204);
        for bad in ["", "\r\n\r\n", "SSH-2.0\r\n\r\n", "HTTP/1.1 x\r\n\r\n", "HTTP/1.1 200 OK\r\n"]
        {
            assert!(parse(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn each_failed_response_has_its_kind_of_error() {
        let error = |rest: &str| {
            let response = read_response(format!("HTTP/1.0 {rest}").as_bytes());
            successful(response, Duration::ZERO).unwrap_err()
        };
        assert!(matches!(error("200 OK\r\nContent-Length: 9\r\n\r\n{}"), AdminError::Broken(_)));
        assert!(matches!(error("nonsense\r\n\r\n"), AdminError::Unreachable(_)));
        assert!(matches!(error("404 No\r\n\r\n"), AdminError::UnknownPath(_)));
        assert!(matches!(error("502 No\r\n\r\n"), AdminError::Gateway(_)));
        assert!(matches!(error("503 No\r\n\r\n"), AdminError::Unavailable(_)));
        let refused = error("409 No\r\n\r\n{\"error\":\"why\"}");
        assert!(matches!(refused, AdminError::Refused(reason) if reason == "why"));
    }

    #[test]
    fn a_silent_node_is_reported_with_the_timeout() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let error = call_admin::<()>(&address, "/", None, Duration::from_millis(20)).unwrap_err();
        assert!(error.is_unanswered());
        assert_eq!(error.to_string(), "no response within 20ms");
    }
}
