//! HTTP/1 requests to a port on loopback.

use std::io::{BufRead, BufReader, Read, Take, Write};
use std::net::TcpStream;

use super::wait::TIMEOUT;

/// The header of a request whose body is JSON.
pub(crate) const JSON: &str = "Content-Type: application/json\r\n";

/// A response. Its body is read on demand, because an event stream never ends.
pub(crate) struct Response {
    pub(crate) status: u16,
    /// The status line and the headers, each with its line break.
    pub(crate) head: String,
    body: Take<BufReader<TcpStream>>,
}

impl Response {
    /// The whole body, or what arrived before the connection failed.
    pub(crate) fn text(mut self) -> String {
        let mut bytes = Vec::new();
        drop(self.body.read_to_end(&mut bytes));
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// The lines of the body, as they arrive.
    pub(crate) fn lines(self) -> impl Iterator<Item = String> {
        self.body.lines().map_while(Result::ok)
    }

    /// The chunks of an HTTP/1.1 body, as they arrive.
    pub(crate) fn chunks(mut self) -> impl Iterator<Item = Vec<u8>> {
        std::iter::from_fn(move || {
            let line = self.body.by_ref().lines().next()?.expect("the server answers");
            let length = usize::from_str_radix(&line, 16).expect("a chunk starts with its length");
            if length == 0 {
                return None;
            }
            let mut chunk = vec![0; length + "\r\n".len()];
            self.body.read_exact(&mut chunk).expect("the chunk is whole");
            chunk.truncate(length);
            Some(chunk)
        })
    }
}

/// Connects to a port. A read fails after [`TIMEOUT`].
#[track_caller]
pub(crate) fn connect(port: u16) -> TcpStream {
    try_connect(port).unwrap_or_else(|| panic!("cannot connect to port {port}"))
}

fn try_connect(port: u16) -> Option<TcpStream> {
    // A server that was told to listen on `localhost` may have only its IPv6 address.
    let stream =
        TcpStream::connect(("127.0.0.1", port)).or_else(|_| TcpStream::connect(("localhost", port))).ok()?;
    stream.set_read_timeout(Some(TIMEOUT)).expect("the timeout is not zero");
    Some(stream)
}

/// Sends a `GET` request.
#[track_caller]
pub(crate) fn get(port: u16, path: &str) -> Response {
    http(port, &format!("GET {path}"), "", "")
}

/// Sends a request such as `GET /health`. Each of `headers` ends with a line break. A `Host` among them
/// replaces the default.
///
/// The version is HTTP/1.0, whose bodies have no chunks, unless `request` ends with ` HTTP/1.1`.
#[track_caller]
pub(crate) fn http(port: u16, request: &str, headers: &str, body: &str) -> Response {
    try_http(port, request, headers, body)
        .unwrap_or_else(|| panic!("{request}: no response from port {port}"))
}

/// Sends a request as [`http`] does, and does not wait for the response. Closing the connection cancels the request.
pub(crate) fn send_http(port: u16, request: &str, headers: &str, body: &str) -> Option<TcpStream> {
    let ending = if request.ends_with(" HTTP/1.1") { "\r\nConnection: close" } else { " HTTP/1.0" };
    let has_host = headers.lines().any(|header| header.starts_with("Host:"));
    let host = if has_host { String::new() } else { format!("Host: 127.0.0.1:{port}\r\n") };
    let length = body.len();
    let text = format!("{request}{ending}\r\n{host}Content-Length: {length}\r\n{headers}\r\n{body}");
    let mut stream = try_connect(port)?;
    stream.write_all(text.as_bytes()).ok()?;
    Some(stream)
}

/// Like [`http`], for a server that may not answer.
pub(crate) fn try_http(port: u16, request: &str, headers: &str, body: &str) -> Option<Response> {
    let mut reader = BufReader::new(send_http(port, request, headers, body)?);
    let mut head = String::new();
    for line in reader.by_ref().lines() {
        let line = line.ok()?;
        if line.is_empty() {
            let status = head.split_whitespace().nth(1)?.parse().ok()?;
            // A server may keep the connection open after the body.
            let body = reader.take(content_length(&head).unwrap_or(u64::MAX));
            return Some(Response { status, head, body });
        }
        head += &line;
        head += "\r\n";
    }
    None
}

fn content_length(head: &str) -> Option<u64> {
    let mut headers = head.lines().filter_map(|line| line.split_once(':'));
    let (_, value) = headers.find(|(name, _)| name.eq_ignore_ascii_case("content-length"))?;
    value.trim().parse().ok()
}
