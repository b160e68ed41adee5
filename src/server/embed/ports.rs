//! Chooses the ports that the settings leave open: port 0, and the addresses that a member with `--join` was not given.
//!
//! Such a member prefers the addresses of its last run. Each port is held from the moment it is chosen, because other
//! processes on the machine may be choosing too.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, ToSocketAddrs, UdpSocket};

use nix::sys::socket::{Backlog, listen};

use super::initial_cluster::Url;

pub(super) const CLIENT_ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 2379);

const PEER_PORT: u16 = 2380;

/// The listeners on the chosen addresses.
#[derive(Default)]
pub(super) struct Ports {
    held: BTreeMap<String, TcpListener>,
    /// All addresses that the member listens on, each with its purpose.
    planned: Vec<(String, &'static str)>,
}

fn resolve(address: &str) -> io::Result<SocketAddr> {
    // As a listener does, this prefers IPv4.
    address.to_socket_addrs()?.min().ok_or_else(|| io::ErrorKind::NotFound.into())
}

/// The local address that routes to the first seed whose name resolves. Connecting a UDP socket sends nothing.
fn route_to(seeds: &[Url]) -> io::Result<IpAddr> {
    let seed =
        seeds.iter().map(|seed| resolve(&seed.address)).reduce(Result::or).expect("there is a seed")?;
    let any = if seed.is_ipv4() { IpAddr::V4(Ipv4Addr::UNSPECIFIED) } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect(seed).and_then(|()| socket.local_addr()).map(|address| address.ip())
}

/// Whether this machine has one of the IP addresses that `address` stands for.
pub(super) fn is_local(address: &str) -> bool {
    address.to_socket_addrs().into_iter().flatten().any(|mut at| {
        at.set_port(0);
        UdpSocket::bind(at).is_ok()
    })
}

/// Whether two listeners would need the same port of the same interface.
fn overlap(one: SocketAddr, other: SocketAddr) -> bool {
    one == other || (one.port() == other.port() && (one.ip().is_unspecified() || other.ip().is_unspecified()))
}

/// Replaces port 0 in `address` with the port of `bound`.
pub(super) fn fill_port(address: &mut String, bound: &str) {
    if let Some((host, (_, port))) = address.strip_suffix(":0").zip(bound.rsplit_once(':')) {
        *address = format!("{host}:{port}");
    }
}

impl Ports {
    /// Replaces port 0 with a free port. If there is none, the attempt to listen on `address` reports why.
    pub(super) fn choose(&mut self, address: &mut String) {
        if address.ends_with(":0")
            && let Some(held) = self.hold_first([address.clone()])
        {
            *address = held;
        }
    }

    /// Records that the member will listen on `address`.
    pub(super) fn plan(&mut self, address: &str, purpose: &'static str) {
        self.planned.push((address.to_owned(), purpose));
    }

    /// Adds the cause to the error of a listener, if the member's own addresses clash.
    pub(super) fn explain(&self, address: &str, error: io::Error) -> io::Error {
        if error.kind() != io::ErrorKind::AddrInUse {
            return error;
        }
        let clashes = self.planned.iter().filter(|(other, _)| {
            other == address
                || resolve(address).is_ok_and(|own| resolve(other).is_ok_and(|other| overlap(own, other)))
        });
        let clashes = Vec::from_iter(clashes.map(|(address, purpose)| format!("{address} for {purpose}")));
        if clashes.len() < 2 {
            return error;
        }
        let cause =
            format!("this member's own addresses overlap ({}): change or omit one", clashes.join(", "));
        io::Error::new(error.kind(), cause)
    }

    /// The listener on an address, if this has chosen it.
    pub(super) fn take(&mut self, address: &str) -> Option<io::Result<tokio::net::TcpListener>> {
        let listener = self.held.remove(address)?;
        Some(listener.set_nonblocking(true).and_then(|()| tokio::net::TcpListener::from_std(listener)))
    }

    /// Listens on the first of these addresses that is free. Port 0 stands for any.
    fn hold_first(&mut self, addresses: impl IntoIterator<Item = String>) -> Option<String> {
        addresses.into_iter().find_map(|mut address| {
            let wanted = resolve(&address).ok()?;
            let listener = TcpListener::bind(wanted).ok()?;
            // The standard library's backlog is too short for a burst of clients.
            listen(&listener, Backlog::MAXCONN).ok()?;
            fill_port(&mut address, &listener.local_addr().ok()?.to_string());
            self.held.insert(address.clone(), listener);
            Some(address)
        })
    }

    pub(super) fn for_clients(&mut self, last: Option<String>) -> String {
        let defaults = [CLIENT_ADDRESS, (CLIENT_ADDRESS.ip(), 0).into()].map(|address| address.to_string());
        self.hold_first(last.into_iter().chain(defaults)).unwrap_or_else(|| CLIENT_ADDRESS.to_string())
    }

    /// The address at which peers can reach a process that listens on `listen`, or wherever it likes.
    pub(super) fn for_peers(
        &mut self,
        seeds: &[Url],
        is_a_seed: bool,
        listen: Option<&Url>,
        last: Option<String>,
    ) -> io::Result<String> {
        let mut own_seeds: Vec<String> =
            seeds.iter().filter(|_| is_a_seed).map(|seed| seed.address.clone()).collect();
        let last_ip = last.as_deref().and_then(|last| resolve(last).ok()).map(|last| last.ip());
        let ip = || route_to(seeds).or_else(|error| last_ip.ok_or(error));
        let Some(listen) = listen else {
            own_seeds.sort_by_key(|seed| Some(seed) != last.as_ref());
            if let Some(seed) = self.hold_first(own_seeds) {
                return Ok(seed);
            }
            let ip = ip()?;
            // A seed that is down needs its port again.
            let is_seed =
                |at: &SocketAddr| seeds.iter().any(|seed| resolve(&seed.address).is_ok_and(|it| it == *at));
            let defaults =
                [PEER_PORT, 0].map(|port| SocketAddr::new(ip, port)).into_iter().filter(|at| !is_seed(at));
            let choices =
                last.filter(|_| last_ip == Some(ip)).into_iter().chain(defaults.map(|at| at.to_string()));
            return self.hold_first(choices).ok_or_else(|| io::ErrorKind::AddrNotAvailable.into());
        };
        let own = resolve(&listen.address)?;
        let fits = |at: SocketAddr| {
            at == own || (own.ip().is_unspecified() && at.port() == own.port() && is_local(&at.to_string()))
        };
        match own_seeds.into_iter().find(|seed| resolve(seed).is_ok_and(fits)) {
            Some(seed) => Ok(seed),
            None if own.ip().is_unspecified() => Ok(SocketAddr::new(ip()?, own.port()).to_string()),
            None => Ok(listen.address.clone()),
        }
    }
}
