//! The proxy's UDP side, for members that use QUIC.
//!
//! The proxy has a socket on each member's advertised address. Datagrams are encrypted, but a member sends from the socket
//! on which it listens, so the source address names the sender. A datagram leaves through the sender's advertised socket.
//! The members therefore see only advertised addresses, and every reply passes through the proxy too.
//!
//! ```text
//! member a ──► advertised socket of b ──► queue of link (a, b) ──► advertised socket of a ──► member b
//! ```
//!
//! All [`LinkFaults`](super::LinkFaults) apply except `reset`. Peer RPCs get the same faults as packets. Failing dials
//! hang, and leave open connections alone, because only the datagrams of a handshake show which side has dialled.

use std::collections::BTreeSet;
use std::fmt;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use serde::Serialize;
use tokio::net::UdpSocket;
use tokio::time::Instant;

use super::{Channel, Dials, Proxy};

/// The capacity of a link's queue. Further datagrams are dropped.
const QUEUE_BYTES_MAX: usize = 1 << 20;

/// A link with a limited rate drops a datagram that would wait longer for its turn.
const BACKLOG_MAX: Duration = Duration::from_millis(100);

/// The bit in the first byte of a QUIC packet that marks a long header.
const LONG_HEADER: u8 = 0x80;

/// What happened to the datagrams between the members.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct DatagramCounts {
    /// The datagrams that members sent.
    received: u64,
    /// Those dropped at random.
    lost: u64,
    /// Those dropped by a cut link, for their size, or because they open a connection.
    cut: u64,
    /// Those dropped by a full queue.
    overflowed: u64,
    duplicated: u64,
    /// Those sent on to their receiver, including the duplicates.
    forwarded: u64,
}

impl fmt::Display for DatagramCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let DatagramCounts { received, lost, cut, overflowed, duplicated, forwarded } = self;
        write!(f, "{received} datagrams received, {lost} lost, {cut} cut, {overflowed} overflowed, ")?;
        write!(f, "{duplicated} duplicated, {forwarded} forwarded")
    }
}

/// The two addresses of a slot.
pub(crate) struct UdpSlot {
    /// The socket on the member's advertised address.
    pub(crate) advertised: UdpSocket,
    /// The address on which the member listens.
    pub(crate) member: SocketAddr,
}

/// Carries datagrams over the links of a [`Proxy`].
pub(crate) struct UdpProxy {
    proxy: Arc<Proxy>,
    slots: Vec<UdpSlot>,
    /// The probability that a datagram is dropped on any link at any time, in permille.
    loss: u64,
    /// The datagrams in flight, by sender and receiver.
    channels: Vec<Vec<Channel>>,
    /// The connection ids that members have chosen for themselves in handshakes.
    chosen_ids: Mutex<BTreeSet<Vec<u8>>>,
    counts: Mutex<DatagramCounts>,
}

/// The destination's and the source's connection id, if the datagram begins with a long header, as those of a handshake do.
fn connection_ids(datagram: &[u8]) -> Option<(&[u8], &[u8])> {
    let ([flags, _version @ .., length], rest) = datagram.split_first_chunk::<6>()?;
    if flags & LONG_HEADER == 0 {
        return None;
    }
    let (destination, rest) = rest.split_at_checked(usize::from(*length))?;
    let (length, rest) = rest.split_first()?;
    Some((destination, rest.get(..usize::from(*length))?))
}

impl UdpProxy {
    /// Starts to forward between all slots of `proxy`.
    pub(crate) fn start(proxy: Arc<Proxy>, slots: Vec<UdpSlot>, loss: u64) -> Arc<UdpProxy> {
        let count = slots.len();
        let channels = (0..count).map(|_| (0..count).map(|_| Channel::default()).collect()).collect();
        let chosen_ids = Mutex::default();
        let udp = Arc::new(UdpProxy { proxy, slots, loss, channels, chosen_ids, counts: Mutex::default() });
        for to in 0..count {
            tokio::spawn(Arc::clone(&udp).receive(to));
            for from in 0..count {
                tokio::spawn(Arc::clone(&udp).deliver(from, to));
            }
        }
        udp
    }

    pub(crate) fn counts(&self) -> MutexGuard<'_, DatagramCounts> {
        self.counts.lock().expect("no holder of the lock panics")
    }

    /// Reads the datagrams for the address of slot `to`. Ignores empty ones, and those that no member sent.
    async fn receive(self: Arc<UdpProxy>, to: usize) {
        let mut buffer = vec![0; usize::from(u16::MAX)];
        loop {
            if let Ok((length @ 1.., source)) = self.slots[to].advertised.recv_from(&mut buffer).await
                && let Some(from) = self.slots.iter().position(|slot| slot.member == source)
            {
                self.enqueue(from, to, &buffer[..length]);
            }
        }
    }

    /// Whether a datagram opens a connection. Only a dialler makes up the id of the other side.
    fn is_dial(&self, datagram: &[u8]) -> bool {
        let Some((destination, source)) = connection_ids(datagram) else { return false };
        let mut chosen_ids = self.chosen_ids.lock().expect("no holder of the lock panics");
        chosen_ids.insert(source.to_vec());
        !chosen_ids.contains(destination)
    }

    /// Applies the link's faults to a datagram, and queues what remains.
    fn enqueue(&self, from: usize, to: usize, datagram: &[u8]) {
        let link = self.proxy.link(from, to);
        let faults = *link.faults.borrow();
        let is_dial = self.is_dial(datagram);
        let mut counts = self.counts();
        let mut random = self.proxy.random.lock().expect("no holder of the lock panics");
        counts.received += 1;
        if faults.is_cut || faults.is_too_large(datagram.len()) || (is_dial && faults.dials != Dials::Succeed)
        {
            counts.cut += 1;
        } else if random.chance(self.loss) || random.chance(faults.loss) {
            counts.lost += 1;
        } else if faults.bytes_per_second.is_some() && *link.busy_until() > Instant::now() + BACKLOG_MAX {
            counts.overflowed += 1;
        } else {
            let duplicates = u64::from(random.chance(faults.duplication));
            counts.duplicated += duplicates;
            for _ in 0..=duplicates {
                let mut due = faults.delivery_time(&mut random);
                if let Some(rate) = faults.bytes_per_second {
                    due = due.max(link.reserve(datagram.len(), rate));
                }
                let is_queued = self.channels[from][to].push(due, datagram.to_vec(), QUEUE_BYTES_MAX);
                counts.overflowed += u64::from(!is_queued);
            }
        }
    }

    /// Sends the datagrams of a link when they are due.
    async fn deliver(self: Arc<UdpProxy>, from: usize, to: usize) {
        let link = self.proxy.link(from, to);
        loop {
            for datagram in self.channels[from][to].next_due(link).await {
                if link.faults.borrow().is_cut {
                    self.counts().cut += 1;
                    continue;
                }
                let crossed = *self.proxy.crossed.borrow();
                let [source, target] = [from, to].map(|slot| &self.slots[super::swapped(crossed, slot)]);
                // A datagram that cannot be sent is lost, as on any network.
                let sent = source.advertised.send_to(&datagram, target.member).await;
                self.counts().forwarded += u64::from(sent.is_ok());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::proxy::LinkFaults;

    /// A proxy, and a socket in place of each of three members.
    struct Network {
        udp: Arc<UdpProxy>,
        members: Vec<UdpSocket>,
    }

    async fn bind() -> UdpSocket {
        UdpSocket::bind("127.0.0.1:0").await.expect("there is a free port")
    }

    impl Network {
        async fn new(loss: u64) -> Network {
            let mut members = Vec::new();
            let mut slots = Vec::new();
            for _ in 0..3 {
                let socket = bind().await;
                let member = socket.local_addr().expect("the socket is bound");
                slots.push(UdpSlot { advertised: bind().await, member });
                members.push(socket);
            }
            Network { udp: UdpProxy::start(Proxy::new(3, 1, false), slots, loss), members }
        }

        fn address(&self, slot: usize) -> SocketAddr {
            self.udp.slots[slot].advertised.local_addr().expect("the socket is bound")
        }

        /// Sets the faults of the link from 0 to 1.
        fn set(&self, faults: LinkFaults) {
            self.udp.proxy.set(|from, to| ((from, to) == (0, 1)).then_some(faults));
        }

        async fn send(&self, from: usize, to: usize, byte: u8) {
            self.members[from].send_to(&[byte], self.address(to)).await.expect("the loopback works");
        }

        async fn receive(&self, slot: usize) -> (u8, SocketAddr) {
            let mut byte = [0];
            let (_, source) = self.members[slot].recv_from(&mut byte).await.expect("the loopback works");
            (byte[0], source)
        }
    }

    #[tokio::test]
    async fn members_see_only_advertised_addresses_and_strangers_are_ignored() {
        let network = Network::new(0).await;
        bind().await.send_to(&[9], network.address(1)).await.expect("the loopback works");
        network.send(0, 1, 1).await;
        assert_eq!(network.receive(1).await, (1, network.address(0)));
        network.udp.proxy.cross([1, 2]);
        network.send(0, 1, 2).await;
        assert_eq!(network.receive(2).await, (2, network.address(0)));
        network.send(2, 0, 3).await;
        assert_eq!(network.receive(0).await, (3, network.address(1)));
    }

    #[tokio::test]
    async fn a_cut_affects_one_direction_of_one_link() {
        let network = Network::new(0).await;
        network.set(LinkFaults { is_cut: true, ..LinkFaults::default() });
        network.udp.enqueue(0, 1, &[1]);
        network.send(1, 0, 2).await;
        network.send(2, 1, 3).await;
        assert_eq!((network.receive(0).await.0, network.receive(1).await.0), (2, 3));
        network.udp.proxy.heal();
        network.send(0, 1, 4).await;
        assert_eq!(network.receive(1).await.0, 4);
        assert_eq!(network.udp.counts().cut, 1);
    }

    #[tokio::test]
    async fn datagrams_are_lost_duplicated_and_reordered() {
        let network = Network::new(200).await;
        let delay_max = Duration::from_millis(200);
        network.set(LinkFaults { delay_max, duplication: 200, ..LinkFaults::default() });
        (0..60).for_each(|byte| network.udp.enqueue(0, 1, &[byte]));
        let DatagramCounts { lost, duplicated, .. } = *network.udp.counts();
        assert!(lost > 0 && duplicated > 0);
        let mut arrived = Vec::new();
        for _ in 0..60 - lost + duplicated {
            arrived.push(network.receive(1).await.0);
        }
        assert!(!arrived.is_sorted());
        arrived.sort_unstable();
        arrived.dedup();
        assert_eq!(arrived.len() as u64, 60 - lost);
    }

    #[tokio::test]
    async fn only_datagrams_above_the_mtu_are_dropped() {
        let network = Network::new(0).await;
        network.set(LinkFaults { mtu: Some(100), ..LinkFaults::default() });
        network.udp.enqueue(0, 1, &[1; 101]);
        network.udp.enqueue(0, 1, &[2; 100]);
        assert_eq!(network.receive(1).await.0, 2);
    }

    #[tokio::test]
    async fn a_member_that_cannot_dial_still_answers_a_dial() {
        let network = Network::new(0).await;
        let handshake = |flags, destination, source| [flags, 0, 0, 0, 1, 1, destination, 1, source];
        network.set(LinkFaults { dials: Dials::Hang, ..LinkFaults::default() });
        network.udp.enqueue(0, 1, &handshake(0xc1, 10, 11));
        network.udp.enqueue(1, 0, &handshake(0xc2, 20, 21));
        network.udp.enqueue(0, 1, &handshake(0xc3, 21, 12));
        assert_eq!(network.receive(0).await.0, 0xc2);
        assert_eq!(network.receive(1).await.0, 0xc3);
    }

    #[tokio::test]
    async fn a_thin_link_drops_what_exceeds_its_backlog() {
        let network = Network::new(0).await;
        network.set(LinkFaults { bytes_per_second: Some(1), ..LinkFaults::default() });
        (0..3).for_each(|_| network.udp.enqueue(0, 1, &[7; 1000]));
        assert_eq!(network.udp.counts().overflowed, 2);
    }

    #[tokio::test]
    async fn a_held_link_keeps_a_bounded_number_of_bytes() {
        let network = Network::new(0).await;
        network.set(LinkFaults { is_held: true, ..LinkFaults::default() });
        (0..QUEUE_BYTES_MAX / 1024 + 5).for_each(|_| network.udp.enqueue(0, 1, &[7; 1024]));
        network.send(2, 1, 1).await;
        assert_eq!(network.receive(1).await.0, 1);
        assert_eq!(network.udp.counts().overflowed, 5);
        network.udp.proxy.heal();
        assert_eq!(network.receive(1).await.0, 7);
    }
}
