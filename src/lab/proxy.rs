//! A fault-injecting proxy for the traffic between members.
//!
//! The proxy listens on each member's advertised peer address. The peer handshake names the sender, so each directed link
//! has its own [`LinkFaults`] although all members use the same addresses. After the handshake the proxy forwards whole
//! packets, and may drop, duplicate or delay each one. A delayed packet outlives its connection, as it would on a datagram
//! network.
//!
//! ```text
//! handshake        magic 8 bytes  versions u16 u16  length u32  cluster u64  from u64  to u64  5 × u64  lane u64  …
//! peer address     length u16  text
//! packet           length u32  checksum u32  content                          repeated
//! ```
//!
//! What the accepting member sends after the handshake travels on the opposite link. [`connection`] carries both directions.
//!
//! In a sharded cluster each group has its own connections and its own ids. The proxy then learns the sender of an id from
//! the peer address in its first connection, whose handshake passes without faults.
//!
//! [`udp`] applies the same link faults to the datagrams of QUIC. [`wan`] delays and cuts any other TCP traffic.
//!
//! Left out: corrupt packets, which the checksums catch. Peer RPCs (joins, forwarded membership changes, and requests for
//! a group that the sender does not hold) get no fault except failing dials.

mod connection;
pub(crate) mod udp;
pub(crate) mod wan;

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional, sink};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until};

use self::connection::Connection;
use crate::sim::cluster::random::Random;

/// The magic of a peer handshake. Any other connection is a peer RPC, which is forwarded unchanged.
const HANDSHAKE_MAGIC: &[u8] = b"DKVPEERS";

/// The lane whose handshake is followed by an RPC, and not by packets.
const REQUEST_LANE: u64 = 3;

/// The lane on which the acceptor then makes a handshake of its own, and sends the packets.
const CALL_BACK_LANE: u64 = 5;

/// The magic, two versions and the length.
const HANDSHAKE_HEADER_BYTES: usize = 16;

/// The cluster, the sender, the receiver and the lane that a handshake names.
type Ids = [u64; 4];

/// An upper bound on the size of a handshake.
const HANDSHAKE_BYTES_MAX: usize = 4096;

/// A link with a limited rate makes up for this much idle time, or timers that fire late would lower its rate.
const RATE_CREDIT: Duration = Duration::from_millis(20);

/// What happens to the connections that the sender of a link opens. Those that its receiver opens are not affected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Dials {
    #[default]
    Succeed,
    /// The open ones are closed, and each new one is closed at once.
    AreRefused,
    /// The open ones are closed, and new ones get no answer.
    Hang,
}

/// The fault profile of one directed link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LinkFaults {
    /// All packets are dropped.
    pub(crate) is_cut: bool,
    /// All packets are queued until the flag is cleared.
    pub(crate) is_held: bool,
    /// Each packet is delayed by a random time up to this, so packets may be reordered.
    pub(crate) delay_max: Duration,
    /// The probability that a packet is dropped, in permille.
    pub(crate) loss: u64,
    /// The probability that a packet is duplicated, in permille.
    pub(crate) duplication: u64,
    /// The probability that a packet resets the connection, in permille.
    pub(crate) reset: u64,
    /// The rate that all connections share. A sender that exceeds it has to wait, or loses datagrams.
    pub(crate) bytes_per_second: Option<u64>,
    /// Larger datagrams are dropped. A TCP connection becomes a black hole at its first larger chunk.
    pub(crate) mtu: Option<usize>,
    pub(crate) dials: Dials,
}

impl LinkFaults {
    pub(crate) const NONE: LinkFaults = LinkFaults {
        is_cut: false,
        is_held: false,
        delay_max: Duration::ZERO,
        loss: 0,
        duplication: 0,
        reset: 0,
        bytes_per_second: None,
        mtu: None,
        dials: Dials::Succeed,
    };

    fn is_too_large(&self, bytes: usize) -> bool {
        self.mtu.is_some_and(|mtu| bytes > mtu)
    }

    fn is_blocked(&self) -> bool {
        self.is_cut || self.is_held
    }

    /// When a packet that is sent now arrives.
    fn delivery_time(&self, random: &mut Random) -> Instant {
        Instant::now() + Duration::from_micros(random.below(self.delay_max.as_micros() as u64 + 1))
    }
}

/// A directed link between two members.
struct Link {
    /// The time that every packet over TCP takes, besides the delay of any fault.
    latency: Duration,
    faults: watch::Sender<LinkFaults>,
    /// Signalled to turn the connections that the sender has opened so far into black holes.
    swallow: watch::Sender<()>,
    /// When a link with a limited rate will have carried all that it has taken.
    busy_until: Mutex<Instant>,
    /// A packet must stay within its group and its lane.
    channels: Mutex<BTreeMap<Ids, Arc<Channel>>>,
}

/// The traffic of one group and lane on a link.
#[derive(Default)]
struct Channel {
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

/// How the proxy finds the slot of a sender.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Senders {
    /// By its assigned id. Any other sender is rejected.
    Assigned,
    /// By its assigned id. Any other sender is forwarded without faults.
    AssignedOrUnknown,
    /// By its peer address.
    Learned,
}

/// The links between all members. A member is identified by its slot, a number from 0.
pub(crate) struct Proxy {
    members: usize,
    senders: Senders,
    /// The slot of each cluster id and sender, for [`Senders::Learned`].
    learned: Mutex<BTreeMap<[u64; 2], usize>>,
    /// The slot of each address on which the proxy listens.
    listeners: Mutex<BTreeMap<String, usize>>,
    /// The slot of each member id.
    slots: Mutex<BTreeMap<u64, usize>>,
    /// The address on which each slot's member listens.
    addresses: Mutex<BTreeMap<usize, String>>,
    /// Two slots whose connections reach the other one's member.
    crossed: watch::Sender<Option<[usize; 2]>>,
    /// Signalled when all faults are removed.
    healed: watch::Sender<()>,
    links: Vec<Link>,
    random: Mutex<Random>,
}

fn invalid_data() -> io::Error {
    io::ErrorKind::InvalidData.into()
}

/// The slot whose member has the address of `slot`, while the addresses of two slots are `crossed`.
fn swapped(crossed: Option<[usize; 2]>, slot: usize) -> usize {
    match crossed {
        Some([one, other] | [other, one]) if one == slot => other,
        _ => slot,
    }
}

impl Link {
    fn busy_until(&self) -> MutexGuard<'_, Instant> {
        self.busy_until.lock().expect("no holder of the lock panics")
    }

    /// Takes the link's next turn for this many bytes, and returns when they will have passed.
    fn reserve(&self, bytes: usize, bytes_per_second: u64) -> Instant {
        let duration = Duration::from_secs(bytes as u64) / bytes_per_second as u32;
        let mut busy_until = self.busy_until();
        *busy_until = (Instant::now() - RATE_CREDIT).max(*busy_until) + duration;
        *busy_until
    }

    async fn wait_until_dials_fail(&self) {
        drop(self.faults.subscribe().wait_for(|faults| faults.dials != Dials::Succeed).await);
    }
}

impl Channel {
    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().expect("no holder of the lock panics")
    }

    /// Queues a packet if it fits in `bytes_max`, and returns whether it did.
    fn push(&self, due: Instant, packet: Vec<u8>, bytes_max: usize) -> bool {
        let mut queue = self.queue();
        let fits = queue.bytes + packet.len() <= bytes_max;
        if fits {
            queue.bytes += packet.len();
            queue.count += 1;
            let number = queue.count;
            queue.packets.insert((due, number), packet);
            self.queued.notify_one();
        }
        fits
    }

    /// Takes the packets that are due. If there are none, returns the next delivery time.
    fn take_due(&self) -> Result<Vec<Vec<u8>>, Option<Instant>> {
        let mut queue = self.queue();
        let now = Instant::now();
        let mut all = Vec::new();
        while let Some(first) = queue.packets.first_entry() {
            if first.key().0 > now {
                break;
            }
            all.push(first.remove());
        }
        queue.bytes -= all.iter().map(Vec::len).sum::<usize>();
        if all.is_empty() { Err(queue.packets.keys().next().map(|(due, _)| *due)) } else { Ok(all) }
    }

    /// Waits until packets are due and `link` does not hold them, and takes them.
    async fn next_due(&self, link: &Link) -> Vec<Vec<u8>> {
        let mut faults = link.faults.subscribe();
        loop {
            drop(faults.wait_for(|faults| !faults.is_held).await);
            match self.take_due() {
                Ok(packets) => return packets,
                Err(due) => tokio::select! {
                    () = self.queued.notified() => {}
                    () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {}
                },
            }
        }
    }
}

impl Proxy {
    /// Creates a proxy for this many slots, with no faults yet. `seed` decides which packets later faults hit.
    pub(crate) fn new(members: usize, seed: u64, forwards_unknown: bool) -> Arc<Proxy> {
        Proxy::with(
            members,
            seed,
            if forwards_unknown { Senders::AssignedOrUnknown } else { Senders::Assigned },
            &|_, _| Duration::ZERO,
        )
    }

    /// As [`new`](Proxy::new), for members whose ids are not known in advance: in a sharded cluster, or with `--join`.
    pub(crate) fn learning(members: usize, seed: u64) -> Arc<Proxy> {
        Proxy::with(members, seed, Senders::Learned, &|_, _| Duration::ZERO)
    }

    /// As [`learning`](Proxy::learning), with a fixed latency for each link `(from, to)`.
    pub(crate) fn delaying(members: usize, latency: &dyn Fn(usize, usize) -> Duration) -> Arc<Proxy> {
        Proxy::with(members, 0, Senders::Learned, latency)
    }

    fn with(
        members: usize,
        seed: u64,
        senders: Senders,
        latency: &dyn Fn(usize, usize) -> Duration,
    ) -> Arc<Proxy> {
        let link = |at| Link {
            latency: latency(at / members, at % members),
            faults: watch::Sender::new(LinkFaults::default()),
            swallow: watch::Sender::new(()),
            busy_until: Mutex::new(Instant::now()),
            channels: Mutex::default(),
        };
        let learned = Mutex::default();
        let listeners = Mutex::default();
        let links = (0..members * members).map(link).collect();
        let slots = Mutex::default();
        let random = Mutex::new(Random::new(seed));
        let addresses = Mutex::default();
        let crossed = watch::Sender::new(None);
        let healed = watch::Sender::new(());
        Arc::new(Proxy {
            members,
            senders,
            learned,
            listeners,
            slots,
            addresses,
            crossed,
            healed,
            links,
            random,
        })
    }

    /// The number of slots.
    pub(crate) fn slots(&self) -> usize {
        self.members
    }

    /// Assigns the member with this id to a slot.
    pub(crate) fn assign(&self, id: u64, slot: usize) {
        self.slots.lock().expect("no holder of the lock panics").insert(id, slot);
    }

    /// The slot of the member with this id.
    pub(crate) fn slot(&self, id: u64) -> Option<usize> {
        self.slots.lock().expect("no holder of the lock panics").get(&id).copied()
    }

    fn link(&self, from: usize, to: usize) -> &Link {
        &self.links[from * self.members + to]
    }

    /// Each link as `(from, to)`.
    fn pairs(&self) -> impl Iterator<Item = (usize, usize)> {
        (0..self.members).flat_map(|from| (0..self.members).map(move |to| (from, to)))
    }

    /// Sets the profile of each link `(from, to)` for which `faults` returns one.
    pub(crate) fn set(&self, faults: impl Fn(usize, usize) -> Option<LinkFaults>) {
        for (from, to) in self.pairs() {
            if let Some(faults) = faults(from, to) {
                self.link(from, to).faults.send_replace(faults);
            }
        }
    }

    /// Changes the profile of each link `(from, to)` that `is_hit` selects, and keeps its other faults.
    pub(crate) fn change(&self, is_hit: impl Fn(usize, usize) -> bool, change: impl Fn(&mut LinkFaults)) {
        for (from, to) in self.pairs().filter(|(from, to)| is_hit(*from, *to)) {
            self.link(from, to).faults.send_modify(&change);
        }
    }

    /// Turns the open TCP connections from `from` to `to` that `is_hit` selects into black holes. Later connections work.
    pub(crate) fn swallow(&self, is_hit: impl Fn(usize, usize) -> bool) {
        for (from, to) in self.pairs().filter(|(from, to)| is_hit(*from, *to)) {
            self.link(from, to).swallow.send_replace(());
        }
    }

    /// Swaps the addresses of two members. All connections are closed, so that the members connect again.
    pub(crate) fn cross(&self, slots: [usize; 2]) {
        self.crossed.send_replace(Some(slots));
    }

    /// Removes all faults, and closes the connections that have become black holes.
    pub(crate) fn heal(&self) {
        self.healed.send_replace(());
        self.crossed.send_if_modified(|crossed| crossed.take().is_some());
        self.set(|_, _| Some(LinkFaults::default()));
    }

    /// Forwards connections to the member in slot `to`, which listens on `address`.
    pub(crate) async fn serve(self: Arc<Proxy>, listener: TcpListener, to: usize, address: String) {
        self.addresses.lock().expect("no holder of the lock panics").insert(to, address);
        let listening = listener.local_addr().map(|address| (address.to_string(), to));
        self.listeners.lock().expect("no holder of the lock panics").extend(listening);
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
        let reached = swapped(*crossed.borrow_and_update(), to);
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
        let (words, _) = handshake[HANDSHAKE_HEADER_BYTES..].as_chunks();
        let [cluster, sender, receiver, .., lane] = *words.first_chunk::<9>().ok_or_else(invalid_data)?;
        let ids: Ids = [cluster, sender, receiver, lane].map(u64::from_le_bytes);
        let from = match self.senders {
            Senders::Learned => {
                self.learned.lock().expect("no holder of the lock panics").get(&ids[..2]).copied()
            }
            _ => self.slot(ids[1]),
        };
        match from.map(|from| self.link(from, to).faults.borrow().dials) {
            Some(Dials::AreRefused) => return Err(io::ErrorKind::ConnectionRefused.into()),
            Some(Dials::Hang) => return self.hang(source).await,
            Some(Dials::Succeed) | None => {}
        }
        if ids[3] == REQUEST_LANE {
            return forward_unchanged(source, address, &handshake).await;
        }
        match (from, self.senders) {
            (Some(from), _) => {
                let mut faults = self.link(from, to).faults.subscribe();
                tokio::select! {
                    _ = faults.wait_for(|faults| !faults.is_blocked()) => {}
                    // The sender is silent until its handshake is answered, so it has disconnected.
                    _ = source.read_u8() => return Ok(()),
                }
            }
            (None, Senders::Assigned) => return Err(invalid_data()),
            (None, Senders::AssignedOrUnknown) => {
                return forward_unchanged(source, address, &handshake).await;
            }
            // A call back has no peer address from which to learn its sender.
            (None, Senders::Learned) if ids[3] == CALL_BACK_LANE => {
                return forward_unchanged(source, address, &handshake).await;
            }
            (None, Senders::Learned) => {}
        }
        let mut target = TcpStream::connect(address).await?;
        target.set_nodelay(true)?;
        target.write_all(&handshake).await?;
        if let (Some(from), CALL_BACK_LANE) = (from, ids[3]) {
            return Connection::of_streams(self, from, to).carry(source, target).await;
        }
        let peer_address = finish_handshake(&mut source, &mut target).await?;
        let from = from.or_else(|| self.learn(ids, &peer_address)).ok_or_else(invalid_data)?;
        Connection::of_packets(self, from, to, ids).carry(source, target).await
    }

    /// Leaves a dial unanswered until its sender gives up or the faults are removed.
    async fn hang(&self, mut source: TcpStream) -> io::Result<()> {
        let mut healed = self.healed.subscribe();
        tokio::select! {
            () = discard(&mut source) => {}
            _ = healed.changed() => {}
        }
        Ok(())
    }

    /// Notes that the sender of a handshake is the member with this peer address, and returns its slot.
    fn learn(&self, [cluster, sender, ..]: Ids, peer_address: &[u8]) -> Option<usize> {
        let address = std::str::from_utf8(peer_address).ok()?.rsplit('/').next()?;
        let slot = *self.listeners.lock().expect("no holder of the lock panics").get(address)?;
        self.learned.lock().expect("no holder of the lock panics").insert([cluster, sender], slot);
        Some(slot)
    }
}

/// Forwards the verdict and the sender's peer address without faults, and returns that address.
async fn finish_handshake(source: &mut TcpStream, target: &mut TcpStream) -> io::Result<Vec<u8>> {
    let (mut requests, mut back) = source.split();
    let mut reading = std::pin::pin!(async {
        let length = requests.read_u16_le().await?;
        let mut address = vec![0; usize::from(length)];
        requests.read_exact(&mut address).await?;
        io::Result::Ok((length, address))
    });
    let mut verdict = [0; 256];
    let (length, address) = loop {
        tokio::select! {
            biased;
            read = &mut reading => break read?,
            read = target.read(&mut verdict) => match read? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                length => back.write_all(&verdict[..length]).await?,
            },
        }
    };
    target.write_all(&[&length.to_le_bytes(), &address[..]].concat()).await?;
    Ok(address)
}

/// Drops what a member sends, until it closes or resets the connection.
async fn discard(stream: &mut TcpStream) {
    drop(tokio::io::copy(stream, &mut sink()).await);
}

/// Forwards the bytes already `read`, and then both directions unchanged.
async fn forward_unchanged(mut source: TcpStream, address: &str, read: &[u8]) -> io::Result<()> {
    let mut target = TcpStream::connect(address).await?;
    target.set_nodelay(true)?;
    target.write_all(read).await?;
    copy_bidirectional(&mut source, &mut target).await.map(drop)
}
