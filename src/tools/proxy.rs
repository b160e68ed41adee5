//! A fault-injecting proxy for the traffic between members.
//!
//! The proxy listens on each member's advertised peer address. The peer handshake names the sender, so each directed link
//! has its own [`LinkFaults`] although all members use the same addresses. After the handshake the proxy forwards whole
//! packets, and may drop, duplicate or delay each one. A delayed packet outlives its connection, as it would on a datagram
//! network.
//!
//! ```text
//! handshake        magic 8 bytes  versions u16 u16  length u32  cluster u64  from u64  …
//! client address   length u16  text
//! packet           length u32  checksum u32  content                          repeated
//! ```
//!
//! Left out: corrupt packets, which the checksums catch, and faults in peer RPCs (joins and forwarded membership changes).

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt, copy, copy_bidirectional};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until};

use crate::cluster::random::Random;

/// The magic of a peer handshake. Any other connection is a peer RPC, which names no sender and is forwarded unchanged.
const HANDSHAKE_MAGIC: &[u8] = b"DKVPEERS";

/// The magic, two versions and the length.
const HANDSHAKE_HEADER_BYTES: usize = 16;

/// The position of the sender's id in a handshake.
const FROM: std::ops::Range<usize> = 24..32;

/// Upper bounds on the size of a handshake and of a packet.
const HANDSHAKE_BYTES_MAX: usize = 4096;
const PACKET_BYTES_MAX: usize = 16 << 20;

/// The capacity of a link's queue. Further packets are dropped.
const QUEUE_BYTES_MAX: usize = 32 << 20;

/// The fault profile of one directed link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct LinkFaults {
    /// All packets are dropped.
    pub(super) is_cut: bool,
    /// All packets are queued until the flag is cleared.
    pub(super) is_held: bool,
    /// Each packet is delayed by a random time up to this, so packets may be reordered.
    pub(super) delay_max: Duration,
    /// The probability that a packet is dropped, in permille.
    pub(super) loss: u64,
    /// The probability that a packet is duplicated, in permille.
    pub(super) duplication: u64,
    /// The probability that a packet resets the connection, in permille.
    pub(super) reset: u64,
}

/// A directed link between two members.
struct Link {
    faults: watch::Sender<LinkFaults>,
    queue: Mutex<Queue>,
    /// Signalled when a packet is queued.
    queued: Notify,
}

/// Packets in flight, ordered by delivery time.
#[derive(Default)]
struct Queue {
    packets: BTreeMap<(Instant, u64), Vec<u8>>,
    bytes: usize,
    /// The number of packets ever queued. It orders packets with the same delivery time.
    count: u64,
}

/// The links between all members. A member is identified by its slot, a number from 0.
pub(super) struct Proxy {
    members: usize,
    /// Whether a member without a slot is forwarded without faults, or rejected.
    forwards_unknown: bool,
    /// The slot of each member id.
    slots: Mutex<BTreeMap<u64, usize>>,
    /// The address on which each slot's member listens.
    addresses: Mutex<BTreeMap<usize, String>>,
    /// Two slots whose connections reach the other one's member.
    crossed: watch::Sender<Option<[usize; 2]>>,
    links: Vec<Link>,
    random: Mutex<Random>,
}

fn invalid_data() -> io::Error {
    io::ErrorKind::InvalidData.into()
}

impl Link {
    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().expect("no holder of the lock panics")
    }

    fn push(&self, due: Instant, packet: Vec<u8>) {
        let mut queue = self.queue();
        if queue.bytes + packet.len() <= QUEUE_BYTES_MAX {
            queue.bytes += packet.len();
            queue.count += 1;
            let number = queue.count;
            queue.packets.insert((due, number), packet);
            self.queued.notify_one();
        }
    }

    /// Takes the packets that are due. If there are none, returns the next delivery time.
    fn take_due(&self) -> Result<Vec<u8>, Option<Instant>> {
        let (mut queue, now, mut all) = (self.queue(), Instant::now(), Vec::new());
        while let Some(first) = queue.packets.first_entry() {
            if first.key().0 > now {
                break;
            }
            all.extend(first.remove());
        }
        queue.bytes -= all.len();
        if all.is_empty() { Err(queue.packets.keys().next().map(|(due, _)| *due)) } else { Ok(all) }
    }
}

impl Proxy {
    /// Creates a proxy for this many slots, with no faults yet. `seed` decides which packets later faults hit.
    pub(super) fn new(members: usize, seed: u64, forwards_unknown: bool) -> Arc<Proxy> {
        let link = |_| Link {
            faults: watch::Sender::new(LinkFaults::default()),
            queue: Mutex::default(),
            queued: Notify::new(),
        };
        let links = (0..members * members).map(link).collect();
        let (slots, random) = (Mutex::default(), Mutex::new(Random::new(seed)));
        let (addresses, crossed) = (Mutex::default(), watch::Sender::new(None));
        Arc::new(Proxy { members, forwards_unknown, slots, addresses, crossed, links, random })
    }

    /// Assigns the member with this id to a slot.
    pub(super) fn assign(&self, id: u64, slot: usize) {
        self.slots.lock().expect("no holder of the lock panics").insert(id, slot);
    }

    /// The slot of the member with this id.
    pub(super) fn slot(&self, id: u64) -> Option<usize> {
        self.slots.lock().expect("no holder of the lock panics").get(&id).copied()
    }

    fn link(&self, from: usize, to: usize) -> &Link {
        &self.links[from * self.members + to]
    }

    /// Sets the profile of each link `(from, to)` for which `faults` returns one.
    pub(super) fn set(&self, faults: impl Fn(usize, usize) -> Option<LinkFaults>) {
        for (from, to) in (0..self.members).flat_map(|from| (0..self.members).map(move |to| (from, to))) {
            if let Some(faults) = faults(from, to) {
                self.link(from, to).faults.send_replace(faults);
            }
        }
    }

    /// Swaps the addresses of two members. All connections are closed, so that the members connect again.
    pub(super) fn cross(&self, slots: [usize; 2]) {
        self.crossed.send_replace(Some(slots));
    }

    /// Removes all faults.
    pub(super) fn heal(&self) {
        self.crossed.send_if_modified(|crossed| crossed.take().is_some());
        self.set(|_, _| Some(LinkFaults::default()));
    }

    /// Forwards connections to the member in slot `to`, which listens on `address`.
    pub(super) async fn serve(self: Arc<Proxy>, listener: TcpListener, to: usize, address: String) {
        self.addresses.lock().expect("no holder of the lock panics").insert(to, address);
        loop {
            if let Ok((stream, _)) = listener.accept().await {
                // After an error the sender sees a closed connection and reconnects.
                tokio::spawn(Arc::clone(&self).route(stream, to));
            }
        }
    }

    /// Forwards a connection to the member that has the address of slot `to` now, until addresses change.
    async fn route(self: Arc<Proxy>, source: TcpStream, to: usize) -> io::Result<()> {
        let mut crossed = self.crossed.subscribe();
        let reached = match *crossed.borrow_and_update() {
            Some([one, other] | [other, one]) if one == to => other,
            _ => to,
        };
        let address = self.addresses.lock().expect("no holder of the lock panics").get(&reached).cloned();
        let address = address.ok_or(io::ErrorKind::ConnectionRefused)?;
        tokio::select! {
            ended = self.forward(source, to, &address) => ended,
            _ = crossed.changed() => Ok(()),
        }
    }

    async fn forward(&self, mut source: TcpStream, to: usize, address: &str) -> io::Result<()> {
        source.set_nodelay(true)?;
        let mut handshake = vec![0; HANDSHAKE_HEADER_BYTES];
        source.read_exact(&mut handshake).await?;
        let length = u32::from_le_bytes(handshake[12..].try_into().map_err(|_| invalid_data())?) as usize;
        if !handshake.starts_with(HANDSHAKE_MAGIC) {
            return forward_unchanged(source, address, &handshake).await;
        }
        if length > HANDSHAKE_BYTES_MAX {
            return Err(invalid_data());
        }
        handshake.resize(HANDSHAKE_HEADER_BYTES + length, 0);
        source.read_exact(&mut handshake[HANDSHAKE_HEADER_BYTES..]).await?;
        let from = handshake.get(FROM).and_then(|word| word.try_into().ok()).ok_or_else(invalid_data)?;
        let from = match self.slot(u64::from_le_bytes(from)) {
            Some(slot) => slot,
            None if self.forwards_unknown => return forward_unchanged(source, address, &handshake).await,
            None => return Err(invalid_data()),
        };
        let link = self.link(from, to);
        let mut faults = link.faults.subscribe();
        tokio::select! {
            _ = faults.wait_for(|faults| !faults.is_cut && !faults.is_held) => {}
            // The sender is silent until its handshake is answered, so it has disconnected.
            _ = source.read_u8() => return Ok(()),
        }
        let mut target = TcpStream::connect(address).await?;
        target.set_nodelay(true)?;
        target.write_all(&handshake).await?;
        let ((source, mut back), (mut answers, target)) = (source.into_split(), target.into_split());
        tokio::select! {
            // The receiver sends only its answer to the handshake.
            ended = copy(&mut answers, &mut back) => ended.map(drop),
            ended = self.forward_packets(link, source, target) => ended,
        }
    }

    /// Forwards the sender's client address, and then its packets.
    async fn forward_packets(
        &self,
        link: &Link,
        mut source: OwnedReadHalf,
        mut target: OwnedWriteHalf,
    ) -> io::Result<()> {
        let length = source.read_u16_le().await?;
        let mut address = length.to_le_bytes().to_vec();
        address.resize(2 + usize::from(length), 0);
        source.read_exact(&mut address[2..]).await?;
        target.write_all(&address).await?;
        tokio::select! {
            ended = self.enqueue(link, source) => ended,
            ended = deliver(link, target) => ended,
        }
    }

    /// Reads the sender's packets, applies the link's faults and queues the packets that remain.
    async fn enqueue(&self, link: &Link, source: OwnedReadHalf) -> io::Result<()> {
        let mut source = tokio::io::BufReader::with_capacity(1 << 16, source);
        loop {
            let mut packet = vec![0; 8];
            source.read_exact(&mut packet).await?;
            let length = u32::from_le_bytes(packet[..4].try_into().map_err(|_| invalid_data())?) as usize;
            if length > PACKET_BYTES_MAX {
                return Err(invalid_data());
            }
            packet.resize(8 + length, 0);
            source.read_exact(&mut packet[8..]).await?;
            let faults = *link.faults.borrow();
            let mut random = self.random.lock().expect("no holder of the lock panics");
            if random.chance(faults.reset) {
                return Err(io::ErrorKind::ConnectionReset.into());
            }
            if faults.is_cut || random.chance(faults.loss) {
                continue;
            }
            let delay_max = faults.delay_max.as_micros() as u64;
            let mut due = || Instant::now() + Duration::from_micros(random.below(delay_max + 1));
            let (first, second) = (due(), due());
            if random.chance(faults.duplication) {
                link.push(second, packet.clone());
            }
            link.push(first, packet);
        }
    }
}

/// Forwards the bytes already `read`, and then both directions unchanged.
async fn forward_unchanged(mut source: TcpStream, address: &str, read: &[u8]) -> io::Result<()> {
    let mut target = TcpStream::connect(address).await?;
    target.set_nodelay(true)?;
    target.write_all(read).await?;
    copy_bidirectional(&mut source, &mut target).await.map(drop)
}

/// Writes the queued packets to the receiver when they are due.
async fn deliver(link: &Link, mut target: OwnedWriteHalf) -> io::Result<()> {
    let mut faults = link.faults.subscribe();
    loop {
        drop(faults.wait_for(|faults| !faults.is_held).await);
        match link.take_due() {
            // A cut also drops the packets in flight.
            Ok(_) if faults.borrow().is_cut => {}
            Ok(packets) => target.write_all(&packets).await?,
            Err(due) => tokio::select! {
                () = link.queued.notified() => {}
                () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {}
            },
        }
    }
}
