//! Reads how a connection to the peer port opens: with a handshake, or with an RPC.

use std::io;
use std::ops::RangeInclusive;
use std::time::Duration;

use tokio::io::AsyncReadExt;

use super::handshake::{HEADER_BYTES, Hello, Verdict};
use super::links::{Arrival, Links, TlsMismatch, send};
use super::rpc;
use crate::tls::Stream;

/// How long a handshake may take.
pub(super) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// How many connections may be in their handshake at once. Further ones are closed, and a member dials again.
pub(super) const HANDSHAKES_MAX: usize = 256;

/// What a new connection begins with.
pub(super) enum Opening {
    /// A handshake, with the sender's protocol versions, and whether its use of TLS fits.
    Hello(Hello, RangeInclusive<u16>, Result<(), TlsMismatch>),
    Rpc(rpc::Request),
}

/// Accepts a connection, and reads how it opens.
pub(super) async fn read_opening(links: &Links, arrival: Arrival) -> io::Result<(Stream, Opening)> {
    let (mut stream, tls) = links.accept(arrival).await?;
    if tls == Err(TlsMismatch::Unexpected) {
        // The peer speaks TLS and cannot read a reason. Any plain bytes show it that this end does not.
        send(&mut stream, &Verdict::Unavailable(String::new()).to_bytes()).await?;
        return Err(io::ErrorKind::ConnectionRefused.into());
    }
    let mut header = [0; HEADER_BYTES];
    stream.read_exact(&mut header).await?;
    if let Some(length) = rpc::length(&header).filter(|_| tls.is_ok()) {
        let request = rpc::Request::read(&mut stream, length).await?;
        return Ok((stream, Opening::Rpc(request)));
    }
    let (versions, length) = Hello::header(&header).ok_or(io::ErrorKind::InvalidData)?;
    let mut content = vec![0; length];
    stream.read_exact(&mut content).await?;
    Ok((stream, Opening::Hello(Hello::decode(&content)?, versions, tls)))
}
