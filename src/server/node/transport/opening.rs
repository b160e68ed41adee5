//! Reads how a connection to the peer port opens: with a handshake, or with an RPC that has none.

use std::io;

use tokio::io::AsyncReadExt;

use super::handshake::{HEADER_BYTES, Hello, Verdict};
use super::links::{Arrival, Incoming, Links, TlsMismatch, send};
use super::requests::Request;
use super::rpc::{self, CONTENT_BYTES_MAX, Inquiry};
use super::tcp::Greeting;

/// How many connections may be in their handshake at once. Further ones are closed, and a member dials again.
pub(super) const HANDSHAKES_MAX: usize = 256;

/// What a new connection begins with.
pub(super) enum Opening {
    Hello(Greeting),
    Inquiry(Inquiry),
    /// A request without a handshake, as releases up to 0.1.2 send it.
    Unproven(Request),
}

/// Accepts a connection, and reads how it opens.
pub(super) async fn read_opening(links: &Links, arrival: Arrival) -> io::Result<(Incoming, Opening)> {
    let (mut incoming, tls) = links.accept(arrival).await?;
    let stream = &mut incoming.stream;
    if tls == Err(TlsMismatch::Unexpected) {
        // The peer speaks TLS and cannot read a reason. Any plain bytes show it that this end does not.
        send(stream, &Verdict::Unavailable(String::new()).to_bytes()).await?;
        return Err(io::ErrorKind::ConnectionRefused.into());
    }
    let mut header = [0; HEADER_BYTES];
    stream.read_exact(&mut header).await?;
    // A caller whose use of TLS does not fit must not be served. Only a hello gets further, to be told the reason.
    if tls.is_ok()
        && let Some(length) = rpc::length(&header)
    {
        let content = rpc::read_content(stream, length, CONTENT_BYTES_MAX).await?;
        let opening = match Inquiry::of(&content)? {
            Some(inquiry) => Opening::Inquiry(inquiry),
            None => Opening::Unproven(Request::of(&content)?),
        };
        return Ok((incoming, opening));
    }
    let (versions, length) = Hello::header(&header).ok_or(io::ErrorKind::InvalidData)?;
    let mut content = vec![0; length];
    stream.read_exact(&mut content).await?;
    Ok((incoming, Opening::Hello(Greeting { hello: Hello::decode(&content)?, versions, tls })))
}
