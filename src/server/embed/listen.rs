//! Opens the listening sockets of a member.
//!
//! A host name stands for all its addresses on this machine. As in etcd, `0.0.0.0` and `[::]` each stand for both
//! IPv4 and IPv6.

use std::net::{Ipv6Addr, SocketAddr};
use std::os::unix::fs::FileTypeExt;
use std::path::PathBuf;
use std::{fs, io};

use nix::errno::Errno;
use nix::sys::socket::{setsockopt, sockopt};
use tokio::net::{TcpListener, TcpSocket, UnixListener, UnixStream, lookup_host};

/// The listen backlog, unless the system allows less. A client that finds it full retries only after a second.
const BACKLOG: u32 = 4096;

/// Listens on `address`, a host and a port. Returns at least one listener, those for IPv4 first.
///
/// `configured` lists the IP addresses that the member's settings name. A name or a wildcard leaves them free.
pub(super) async fn listen(address: &str, configured: &[SocketAddr]) -> io::Result<Vec<TcpListener>> {
    match address.parse::<SocketAddr>() {
        Ok(address) => Ok(vec![bind_literal(address, configured)?]),
        Err(_) => bind_resolved(lookup_host(address).await?.collect(), configured),
    }
}

/// The file of a Unix socket. Dropping this removes it.
pub(super) struct SocketFile(PathBuf);

impl Drop for SocketFile {
    fn drop(&mut self) {
        // The next start replaces a file that remains.
        drop(fs::remove_file(&self.0));
    }
}

/// Listens on a Unix socket. Replaces a socket on which no process listens, and no other file.
pub(super) async fn listen_unix(path: &str) -> io::Result<(UnixListener, SocketFile)> {
    if fs::symlink_metadata(path).is_ok_and(|found| found.file_type().is_socket())
        && UnixStream::connect(path)
            .await
            .is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
    {
        fs::remove_file(path)?;
    }
    Ok((UnixListener::bind(path)?, SocketFile(path.into())))
}

fn bind_literal(address: SocketAddr, configured: &[SocketAddr]) -> io::Result<TcpListener> {
    let port = address.port();
    let has_own_ipv6 = configured.iter().any(|other| other.is_ipv6() && other.port() == port);
    if address.ip().is_unspecified() && !has_own_ipv6 {
        // The machine may have no IPv6.
        return bind((Ipv6Addr::UNSPECIFIED, port).into(), true).or_else(|_| bind(address, false));
    }
    let has_own_ipv4 = configured.iter().any(|other| other.is_ipv4() && other.port() == port);
    bind(address, !has_own_ipv4)
}

/// Skips the addresses that this machine lacks. An address that another process holds is an error, because clients
/// would reach that process under the name.
fn bind_resolved(mut addresses: Vec<SocketAddr>, configured: &[SocketAddr]) -> io::Result<Vec<TcpListener>> {
    addresses.sort();
    addresses.dedup();
    let mut listeners = Vec::new();
    let mut skipped = io::ErrorKind::AddrInUse.into();
    for address in addresses.into_iter().filter(|address| !configured.contains(address)) {
        match bind_literal(address, configured) {
            Ok(listener) => listeners.push(listener),
            Err(error) => match error.raw_os_error().map(Errno::from_raw) {
                Some(Errno::EADDRNOTAVAIL | Errno::EAFNOSUPPORT) => skipped = error,
                _ => return Err(error),
            },
        }
    }
    if listeners.is_empty() { Err(skipped) } else { Ok(listeners) }
}

/// With `is_dual_stack`, an IPv6 socket accepts IPv4 connections too.
fn bind(address: SocketAddr, is_dual_stack: bool) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    if address.is_ipv6() {
        setsockopt(&socket, sockopt::Ipv6V6Only, &!is_dual_stack)?;
    }
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addresses(texts: &[&str]) -> Vec<SocketAddr> {
        texts.iter().map(|text| text.parse().expect("it is an address")).collect()
    }

    #[tokio::test]
    async fn a_name_stands_for_all_its_addresses_with_ipv4_first() {
        let families = |configured| {
            let listeners = bind_resolved(addresses(&["[::1]:0", "127.0.0.1:0", "127.0.0.1:0"]), configured);
            let is_ipv4 = |listener: &TcpListener| listener.local_addr().expect("it is bound").is_ipv4();
            listeners.expect("there is a loopback address").iter().map(is_ipv4).collect::<Vec<_>>()
        };
        let has_ipv6 = std::net::TcpListener::bind("[::1]:0").is_ok();
        assert_eq!(families(&[]), if has_ipv6 { vec![true, false] } else { vec![true] });
        let configured = addresses(&["[::1]:0"]);
        assert_eq!(families(&configured), [true]);
    }

    #[tokio::test]
    async fn an_address_of_the_name_that_is_in_use_is_an_error() {
        let taken = std::net::TcpListener::bind("127.0.0.1:0").expect("there is a free port");
        let both = [addresses(&["[::1]:0"]), vec![taken.local_addr().expect("it is bound")]].concat();
        assert_eq!(bind_resolved(both, &[]).err().map(|error| error.kind()), Some(io::ErrorKind::AddrInUse));
    }
}
