//! Carries both directions of a TCP connection between two members, after its handshake.
//!
//! The dialler sends packets, which its link may drop, duplicate and reorder. The acceptor's bytes travel on the opposite
//! link as a stream. That link delays and limits them, and keeps them while it is cut, as TCP does by retransmitting.
//! On a call back the members change roles, and both directions are such streams.
//!
//! When one member closes the connection, the proxy closes it for the other one too. A *black hole* is the exception: it
//! takes the bytes of both members, delivers none, and hides a close.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until};

use super::{Channel, Ids, Link, Proxy, discard, invalid_data};

/// An upper bound on the size of a packet.
const PACKET_BYTES_MAX: usize = 16 << 20;

/// The capacity of a channel's queue. Further packets are dropped.
const QUEUE_BYTES_MAX: usize = 32 << 20;

/// On a link with a limited rate, the dialler has to wait while its queue holds more.
const THIN_QUEUE_BYTES: usize = 64 << 10;

/// The connections on a link with a limited rate take turns with this many bytes.
const TURN_BYTES: usize = 8 << 10;

/// A sleep takes at least a millisecond, so shorter waits are added up.
const SLEEP_MIN: Duration = Duration::from_millis(2);

/// A stream has at most this many reads of this size in flight. Its sender then has to wait.
const CHUNKS_MAX: usize = 64;
const CHUNK_BYTES: usize = 32 << 10;

/// Why a connection carries no more bytes.
enum End {
    Closed,
    BlackHole,
}

impl From<io::Error> for End {
    fn from(_: io::Error) -> End {
        End::Closed
    }
}

pub(super) struct Connection<'a> {
    proxy: &'a Proxy,
    /// The link from the dialler to the acceptor.
    forth: &'a Link,
    back: &'a Link,
    /// The dialler's packets in flight. `None` if its bytes are a stream too.
    channel: Option<Arc<Channel>>,
}

impl Connection<'_> {
    pub(super) fn of_streams(proxy: &Proxy, dialler: usize, acceptor: usize) -> Connection<'_> {
        let forth = proxy.link(dialler, acceptor);
        Connection { proxy, forth, back: proxy.link(acceptor, dialler), channel: None }
    }

    pub(super) fn of_packets(proxy: &Proxy, dialler: usize, acceptor: usize, ids: Ids) -> Connection<'_> {
        let connection = Connection::of_streams(proxy, dialler, acceptor);
        let mut channels = connection.forth.channels.lock().expect("no holder of the lock panics");
        let channel = Some(Arc::clone(channels.entry(ids).or_default()));
        Connection { channel, ..connection }
    }

    /// Returns when the connection must be closed.
    pub(super) async fn carry(&self, mut dialler: TcpStream, mut acceptor: TcpStream) -> io::Result<()> {
        let mut swallow = self.forth.swallow.subscribe();
        let (from_dialler, to_dialler) = dialler.split();
        let (from_acceptor, to_acceptor) = acceptor.split();
        let ended = tokio::select! {
            // A black hole must hide the close of a member that is killed in the same moment.
            biased;
            _ = swallow.changed() => Err(End::BlackHole),
            () = self.forth.wait_until_dials_fail() => Err(End::Closed),
            ended = self.carry_stream(self.back, from_acceptor, to_dialler) => ended,
            ended = self.carry_forth(from_dialler, to_acceptor) => ended,
        };
        if let Err(End::BlackHole) = ended {
            let mut healed = self.proxy.healed.subscribe();
            tokio::select! {
                _ = async { tokio::join!(discard(&mut dialler), discard(&mut acceptor)) } => {}
                _ = healed.changed() => {}
            }
        }
        Ok(())
    }

    async fn carry_forth(&self, source: ReadHalf<'_>, target: WriteHalf<'_>) -> Result<(), End> {
        let Some(channel) = &self.channel else { return self.carry_stream(self.forth, source, target).await };
        tokio::select! {
            ended = self.enqueue(channel, source) => ended,
            ended = self.deliver(channel, target) => ended,
        }
    }

    /// Reads the dialler's packets, applies the link's faults and queues the packets that remain.
    async fn enqueue(&self, channel: &Channel, source: ReadHalf<'_>) -> Result<(), End> {
        let link = self.forth;
        let mut source = BufReader::with_capacity(1 << 16, source);
        loop {
            while link.faults.borrow().bytes_per_second.is_some() && channel.queue().bytes > THIN_QUEUE_BYTES
            {
                sleep(SLEEP_MIN).await;
            }
            let packet = read_packet(&mut source).await?;
            let faults = *link.faults.borrow();
            let mut random = self.proxy.random.lock().expect("no holder of the lock panics");
            if random.chance(faults.reset) {
                return Err(End::Closed);
            }
            if faults.is_cut || random.chance(faults.loss) {
                continue;
            }
            if random.chance(faults.duplication) {
                channel.push(
                    faults.delivery_time(&mut random) + link.latency,
                    packet.clone(),
                    QUEUE_BYTES_MAX,
                );
            }
            channel.push(faults.delivery_time(&mut random) + link.latency, packet, QUEUE_BYTES_MAX);
        }
    }

    /// Writes the queued packets to the acceptor when they are due.
    async fn deliver(&self, channel: &Channel, mut target: WriteHalf<'_>) -> Result<(), End> {
        loop {
            let packets = channel.next_due(self.forth).await;
            // A cut also drops the packets in flight.
            if !self.forth.faults.borrow().is_cut {
                transmit(self.forth, &mut target, &packets.concat()).await?;
            }
        }
    }

    /// Carries a member's bytes over `link` in their order, until it closes the connection.
    async fn carry_stream(
        &self,
        link: &Link,
        mut source: ReadHalf<'_>,
        mut target: WriteHalf<'_>,
    ) -> Result<(), End> {
        let (sender, mut in_flight) = mpsc::channel(CHUNKS_MAX);
        let read = async move {
            let mut buffer = vec![0; CHUNK_BYTES];
            while let length @ 1.. = source.read(&mut buffer).await? {
                let chunk = (self.arrival(link), buffer[..length].to_vec());
                sender.send(chunk).await.map_err(|_| End::Closed)?;
            }
            // A close does not wait for a blocked link, in either direction.
            if link.faults.borrow().is_blocked() { Err(End::Closed) } else { Ok(()) }
        };
        let write = async {
            let mut faults = link.faults.subscribe();
            while let Some((due, bytes)) = in_flight.recv().await {
                if due > Instant::now() {
                    sleep_until(due).await;
                }
                drop(faults.wait_for(|faults| !faults.is_blocked()).await);
                transmit(link, &mut target, &bytes).await?;
            }
            Ok(())
        };
        tokio::try_join!(read, write).map(drop)
    }

    /// When the bytes of a stream that are sent now arrive at the earliest.
    fn arrival(&self, link: &Link) -> Instant {
        let faults = *link.faults.borrow();
        let mut random = self.proxy.random.lock().expect("no holder of the lock panics");
        faults.delivery_time(&mut random) + link.latency
    }
}

/// Reads a packet with its header.
async fn read_packet(source: &mut BufReader<ReadHalf<'_>>) -> io::Result<Vec<u8>> {
    let mut packet = vec![0; 8];
    source.read_exact(&mut packet).await?;
    let length = u32::from_le_bytes(packet[..4].try_into().map_err(|_| invalid_data())?) as usize;
    if length > PACKET_BYTES_MAX {
        return Err(invalid_data());
    }
    packet.resize(8 + length, 0);
    source.read_exact(&mut packet[8..]).await?;
    Ok(packet)
}

/// Writes a chunk at the rate of its link. A large chunk trickles in, so its receiver can tell a slow link from a dead one.
async fn transmit(link: &Link, target: &mut WriteHalf<'_>, mut bytes: &[u8]) -> Result<(), End> {
    if link.faults.borrow().is_too_large(bytes.len()) {
        return Err(End::BlackHole);
    }
    while !bytes.is_empty() {
        let Some(rate) = link.faults.borrow().bytes_per_second else { break };
        let (turn, rest) = bytes.split_at(bytes.len().min(TURN_BYTES));
        let passed = link.reserve(turn.len(), rate);
        if passed > Instant::now() + SLEEP_MIN {
            sleep_until(passed).await;
        }
        target.write_all(turn).await?;
        bytes = rest;
    }
    Ok(target.write_all(bytes).await?)
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;
    use tokio::time::timeout;

    use super::*;
    use crate::lab::proxy::{CALL_BACK_LANE, Dials, HANDSHAKE_MAGIC, LinkFaults};

    /// How long a test listens to conclude that nothing arrives.
    const SILENCE: Duration = Duration::from_millis(50);

    /// A proxy, and a listener in place of each of two members. A member's id is its slot.
    struct Network {
        proxy: Arc<Proxy>,
        members: Vec<TcpListener>,
        advertised: Vec<String>,
    }

    impl Network {
        async fn new() -> io::Result<Network> {
            let proxy = Proxy::new(2, 1, false);
            let mut members = Vec::new();
            let mut advertised = Vec::new();
            for slot in 0..2 {
                let member = TcpListener::bind("127.0.0.1:0").await?;
                let front = TcpListener::bind("127.0.0.1:0").await?;
                advertised.push(front.local_addr()?.to_string());
                proxy.assign(slot as u64, slot);
                tokio::spawn(Arc::clone(&proxy).serve(front, slot, member.local_addr()?.to_string()));
                members.push(member);
            }
            Ok(Network { proxy, members, advertised })
        }

        /// Connects to the other member, and sends a hello.
        async fn dial(&self, from: usize) -> io::Result<TcpStream> {
            self.dial_lane(from, 0).await
        }

        async fn dial_lane(&self, from: usize, lane: u64) -> io::Result<TcpStream> {
            let mut stream = TcpStream::connect(&self.advertised[1 - from]).await?;
            let words = [0, from as u64, 0, 0, 0, 0, 0, 0, lane].map(u64::to_le_bytes).concat();
            stream.write_all(&[HANDSHAKE_MAGIC, &[0; 4], &72_u32.to_le_bytes(), &words].concat()).await?;
            Ok(stream)
        }

        /// Returns the dialler's and the acceptor's end of a connection that has carried a packet.
        async fn connect(&self, from: usize) -> io::Result<(TcpStream, TcpStream)> {
            let mut dialler = self.dial(from).await?;
            let (mut acceptor, _) = self.members[1 - from].accept().await?;
            acceptor.read_exact(&mut [0; 16 + 72]).await?;
            dialler.write_u16_le(0).await?;
            acceptor.read_u16_le().await?;
            assert!(passes(&mut dialler, &mut acceptor, 1).await?);
            Ok((dialler, acceptor))
        }

        /// Sets the faults of the link from 0 to 1.
        fn set(&self, faults: LinkFaults) {
            self.proxy.set(|from, to| ((from, to) == (0, 1)).then_some(faults));
        }
    }

    fn packet(length: u32) -> Vec<u8> {
        [&length.to_le_bytes()[..], &vec![7; 4 + length as usize]].concat()
    }

    /// Whether a packet with content of this length arrives unchanged.
    async fn passes(from: &mut TcpStream, to: &mut TcpStream, length: u32) -> io::Result<bool> {
        let sent = packet(length);
        from.write_all(&sent).await?;
        let mut received = vec![0; sent.len()];
        to.read_exact(&mut received).await?;
        Ok(received == sent)
    }

    async fn is_silent(stream: &mut TcpStream) -> bool {
        timeout(SILENCE, stream.read_u8()).await.is_err()
    }

    async fn is_closed(stream: &mut TcpStream) -> bool {
        stream.read_u8().await.is_err()
    }

    #[tokio::test]
    async fn a_black_hole_hides_bytes_and_a_close_but_spares_new_connections() -> io::Result<()> {
        let network = Network::new().await?;
        let (mut dialler, mut acceptor) = network.connect(0).await?;
        network.proxy.swallow(|_, _| true);
        dialler.write_all(&packet(1)).await?;
        assert!(is_silent(&mut acceptor).await);
        drop(acceptor);
        assert!(is_silent(&mut dialler).await);

        let (mut new_dialler, mut new_acceptor) = network.connect(0).await?;
        network.proxy.heal();
        assert!(is_closed(&mut dialler).await);
        assert!(passes(&mut new_acceptor, &mut new_dialler, 1).await?);
        Ok(())
    }

    #[tokio::test]
    async fn failing_dials_spare_both_directions_of_the_other_members_connections() -> io::Result<()> {
        let network = Network::new().await?;
        let (mut earlier, _acceptor) = network.connect(0).await?;
        network.set(LinkFaults { dials: Dials::AreRefused, ..LinkFaults::NONE });
        assert!(is_closed(&mut earlier).await);
        assert!(is_closed(&mut network.dial(0).await?).await);

        network.set(LinkFaults { dials: Dials::Hang, ..LinkFaults::NONE });
        assert!(is_silent(&mut network.dial(0).await?).await);
        assert!(timeout(SILENCE, network.members[1].accept()).await.is_err());
        let (mut dialler, mut acceptor) = network.connect(1).await?;
        assert!(passes(&mut acceptor, &mut dialler, 1).await?);
        Ok(())
    }

    #[tokio::test]
    async fn a_large_chunk_stalls_its_connection_whichever_member_dialled() -> io::Result<()> {
        let network = Network::new().await?;
        network.set(LinkFaults { mtu: Some(100), ..LinkFaults::NONE });
        let (dialler, acceptor) = network.connect(1).await?;
        for (mut from, mut to) in [network.connect(0).await?, (acceptor, dialler)] {
            assert!(passes(&mut from, &mut to, 92).await?);
            from.write_all(&packet(93)).await?;
            assert!(is_silent(&mut to).await);
            from.write_all(&packet(1)).await?;
            assert!(is_silent(&mut to).await);
        }
        Ok(())
    }

    #[tokio::test]
    async fn a_cut_keeps_the_acceptors_bytes_until_it_is_healed() -> io::Result<()> {
        let network = Network::new().await?;
        let (mut dialler, mut acceptor) = network.connect(1).await?;
        network.set(LinkFaults { is_cut: true, ..LinkFaults::NONE });
        acceptor.write_u8(5).await?;
        assert!(is_silent(&mut dialler).await);
        assert!(passes(&mut dialler, &mut acceptor, 1).await?);
        network.proxy.heal();
        assert_eq!(dialler.read_u8().await?, 5);
        Ok(())
    }

    #[tokio::test]
    async fn a_call_back_carries_any_bytes_on_the_link_of_each_direction() -> io::Result<()> {
        let network = Network::new().await?;
        let mut dialler = network.dial_lane(1, CALL_BACK_LANE).await?;
        let (mut acceptor, _) = network.members[0].accept().await?;
        acceptor.read_exact(&mut [0; 16 + 72]).await?;
        network.set(LinkFaults { is_cut: true, ..LinkFaults::NONE });
        acceptor.write_u8(5).await?;
        dialler.write_u8(6).await?;
        assert_eq!(acceptor.read_u8().await?, 6);
        assert!(is_silent(&mut dialler).await);
        network.proxy.heal();
        assert_eq!(dialler.read_u8().await?, 5);
        Ok(())
    }

    #[tokio::test]
    async fn a_large_packet_trickles_over_a_thin_link() -> io::Result<()> {
        let network = Network::new().await?;
        let (mut dialler, mut acceptor) = network.connect(0).await?;
        network.set(LinkFaults { bytes_per_second: Some(50_000), ..LinkFaults::NONE });
        dialler.write_all(&packet(1 << 20)).await?;
        let first = acceptor.read(&mut vec![0; 1 << 20]).await?;
        assert!((1..1 << 19).contains(&first), "{first}");
        Ok(())
    }

    #[tokio::test]
    async fn the_exit_of_a_member_closes_its_connections_and_new_dials() -> io::Result<()> {
        let mut network = Network::new().await?;
        let (mut dialler, acceptor) = network.connect(0).await?;
        drop(acceptor);
        network.members.pop();
        assert!(is_closed(&mut dialler).await);
        assert!(is_closed(&mut network.dial(0).await?).await);
        Ok(())
    }
}
