//! Ports on loopback that no other test uses.

use std::fmt::Display;
use std::net::TcpStream;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::process;

use super::{eventually_async, take_turn};

/// Browsers refuse to connect to the ports of some other protocols. This is the highest of them.
pub(crate) const LAST_BLOCKED_PORT: u32 = 10_080;

/// The ports of tests. The benchmarks use ports above them, and outgoing connections those from 32768 on.
const PORTS: Range<u32> = 10_100..22_000;
const _: () = assert!(PORTS.start > LAST_BLOCKED_PORT, "a test may open any of its ports in a browser");

/// The first of the next `count` ports. All test processes of a checkout share the counter, which wraps around.
fn next_ports(count: u32) -> u32 {
    let counter = take_turn("ports");
    let mut bytes = [0; 4];
    let given = match counter.read_exact_at(&mut bytes, 0) {
        Ok(()) => u32::from_le_bytes(bytes),
        // The file is new. The counters of two checkouts start far apart.
        Err(_) => process::id().wrapping_mul(997),
    };
    let offset = given % (PORTS.end - PORTS.start);
    counter.write_all_at(&(offset + count).to_le_bytes(), 0).expect("the counter is writable");
    PORTS.start + offset
}

/// The first of `count` ports that are unused, and that no other test gets.
fn free_ports(count: u32) -> u16 {
    // A listener would be the wrong probe: a process that another test is starting could inherit it for a moment.
    let is_free = |port: u32| port < PORTS.end && TcpStream::connect(("127.0.0.1", port as u16)).is_err();
    loop {
        let first = next_ports(count);
        if (first..first + count).all(is_free) {
            return first as u16;
        }
    }
}

/// A free port. The next three are free too.
pub(crate) fn free_port() -> u16 {
    free_ports(4)
}

/// A value for `dkv up --ports`, with enough ports for ten members.
pub(crate) fn cluster_ports() -> u16 {
    free_ports(100)
}

/// A [free port](free_port), as `127.0.0.1:PORT`.
pub(crate) fn free_address() -> String {
    format!("127.0.0.1:{}", free_port())
}

/// Repeats `bind` until it succeeds. Use it for a port on which this process may have listened before.
///
/// A process that another test is starting has a copy of every socket, until it runs its program. So a closed port can
/// stay in use for a moment.
pub(crate) async fn bind_when_free<T, E: Display>(mut bind: impl AsyncFnMut() -> Result<T, E>) -> T {
    eventually_async("a free port", async || bind().await.map_err(|error| error.to_string())).await
}

/// The port of `HOST:PORT`.
pub(crate) fn port_of(address: &str) -> u16 {
    let port = address.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
    port.unwrap_or_else(|| panic!("{address:?} has no port"))
}
