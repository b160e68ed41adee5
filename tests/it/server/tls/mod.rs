//! Tests of TLS on the client port and the peer port.

mod chains;
mod flags;
mod handshakes;
