//! Tests of TLS on the client port and the peer port.

mod flags;
mod handshakes;
