//! Finds free loopback ports for the members of a local cluster.

use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::ops::RangeInclusive;

use super::Error;

/// The distance between the client ports of two members.
const STRIDE: usize = 10;

/// A member's name and its three consecutive ports.
#[derive(Clone, Debug)]
pub(crate) struct MemberPorts {
    pub(crate) name: String,
    pub(crate) client: u16,
}

impl MemberPorts {
    /// The address that clients connect to.
    pub(crate) fn client_address(&self) -> String {
        format!("127.0.0.1:{}", self.client)
    }

    /// The address that other members connect to.
    pub(crate) fn peer_address(&self) -> String {
        format!("127.0.0.1:{}", self.client + 1)
    }

    /// The address that the member listens on when a proxy holds its peer address.
    pub(crate) fn proxied_address(&self) -> String {
        format!("127.0.0.1:{}", self.client + 2)
    }
}

/// All ports of the member with this client port.
pub(crate) fn range(client: u16) -> RangeInclusive<u16> {
    client..=client.saturating_add(2)
}

/// Whether all ports of the member with this client port are free.
pub(crate) fn are_free(client: u16) -> bool {
    client <= u16::MAX - 2
        && range(client).all(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok())
        // QUIC uses the peer port.
        && UdpSocket::bind((Ipv4Addr::LOCALHOST, client + 1)).is_ok()
}

/// Finds ports for one more member, above those of `members` and apart from the port `reserved`.
pub(crate) fn one_more(members: &[MemberPorts], reserved: u16) -> Result<MemberPorts, Error> {
    let first = members.iter().map(|member| member.client).max().unwrap_or_default();
    let mut ports = (first..=u16::MAX).step_by(STRIDE).skip(1);
    let client = ports.find(|port| !range(*port).contains(&reserved) && are_free(*port));
    Ok(MemberPorts {
        name: format!("n{}", members.len() + 1),
        client: client.ok_or(Error::NoFreePorts { first })?,
    })
}

/// Assigns ports to the members `n1`, `n2` and so on. A member keeps its `previous` client port if its ports are free.
/// Otherwise it gets the next free ones from `first` on.
pub(crate) fn assign(members: u16, previous: &[u16], first: u16) -> Result<Vec<MemberPorts>, Error> {
    let is_unused = |port: &u16| previous.iter().all(|kept| kept.abs_diff(*port) > 2) && are_free(*port);
    let mut unused = (first..=u16::MAX).step_by(STRIDE).filter(is_unused);
    let member = |number: u16| {
        let kept = previous.get(usize::from(number) - 1).copied().filter(|port| are_free(*port));
        let client = kept.or_else(|| unused.next()).ok_or(Error::NoFreePorts { first })?;
        Ok(MemberPorts { name: format!("n{number}"), client })
    };
    (1..=members).map(member).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `cluster.json` can hold any port.
    #[test]
    fn the_last_ports_leave_no_room_for_a_member() {
        let assigned = assign(1, &[u16::MAX], u16::MAX - 1);
        assert!(matches!(assigned, Err(Error::NoFreePorts { .. })), "{assigned:?}");
    }
}
