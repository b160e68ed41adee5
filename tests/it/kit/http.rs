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

/// Sends a request such as `GET /health`. Each of `headers` ends with a line break.
///
/// The version is HTTP/1.0, whose bodies have no chunks, unless `request` ends with ` HTTP/1.1`.
#[track_caller]
pub(crate) fn http(port: u16, request: &str, headers: &str, body: &str) -> Response {
    try_http(port, request, headers, body)
        .unwrap_or_else(|| panic!("{request}: no response from port {port}"))
}

/// Like [`http`], for a server that may not answer.
pub(crate) fn try_http(port: u16, request: &str, headers: &str, body: &str) -> Option<Response> {
    let ending = if request.ends_with(" HTTP/1.1") { "\r\nConnection: close" } else { " HTTP/1.0" };
    let length = body.len();
    let text = format!(
        "{request}{ending}\r\nHost: 127.0.0.1:{port}\r\nContent-Length: {length}\r\n{headers}\r\n{body}"
    );
    let mut stream = try_connect(port)?;
    stream.write_all(text.as_bytes()).ok()?;

    let mut reader = BufReader::new(stream);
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
