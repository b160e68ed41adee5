//! HTTP/2 frames, for tests of the limits on connections and streams.

use std::io::{Read, Write};
use std::net::TcpStream;

use super::{connect, port_of};

/// Encodes an HTTP/2 frame.
pub(crate) fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).expect("the payload is short").to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// A frame that has arrived.
pub(crate) struct Frame {
    pub(crate) kind: u8,
    pub(crate) stream: u32,
    pub(crate) payload: Vec<u8>,
}

pub(crate) fn read_frame(connection: &mut TcpStream) -> std::io::Result<Frame> {
    let mut header = [0; 9];
    connection.read_exact(&mut header)?;
    let [l0, l1, l2, kind, _flags, stream @ ..] = header;
    let mut payload = vec![0; u32::from_be_bytes([0, l0, l1, l2]) as usize];
    connection.read_exact(&mut payload)?;
    Ok(Frame { kind, stream: u32::from_be_bytes(stream), payload })
}

/// Reads frames until one of `kind` arrives, and returns its stream and its payload.
pub(crate) fn await_frame(connection: &mut TcpStream, kind: u8) -> std::io::Result<(u32, Vec<u8>)> {
    loop {
        let frame = read_frame(connection)?;
        if frame.kind == kind {
            return Ok((frame.stream, frame.payload));
        }
    }
}

/// Opens an HTTP/2 connection, unless the member closes it.
pub(crate) fn connect_http2(address: &str) -> Option<TcpStream> {
    const SETTINGS: u8 = 4;
    let mut connection = connect(port_of(address));
    connection
        .write_all(&[&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &frame(SETTINGS, 0, 0, &[])].concat())
        .ok()?;
    await_frame(&mut connection, SETTINGS).ok().map(|_| connection)
}
