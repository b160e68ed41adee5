//! The network between members: whoever connects to a member finds a port of ours, which passes on what it says, or not.
//!
//! In front of every member is one such port. Who has come is said in the greeting, so that each way from one member to
//! another has a [`Weather`] of its own, while all members are told the same addresses. From then on whole packets are
//! passed on, and each may be lost, doubled, or kept for a while. What is kept outlives the connection that it came over,
//! as it would on a network that carries packets by themselves.
//!
//! ```text
//! greeting   magic 8 bytes  versions u16 u16  length u32  cluster u64  from u64  …
//! place      length u16  text
//! packet     length u32  checksum u32  content                                       as often as there is one
//! ```
//!
//! Left out: packets that are damaged on their way, which their checksums are for; questions of members that join, and of those
//! that pass on a change of members, which always arrive.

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

/// How it begins. Whoever does not greet has a question, which is passed on as it is, for it does not say who asks.
const GREETING: &[u8] = b"DKVPEERS";

/// Before the content of a greeting stand its magic, two versions and its length.
const GREETING_HEADER_BYTES: usize = 16;

/// Where in a greeting it says from whom it is.
const FROM: std::ops::Range<usize> = 24..32;

/// Longer than any greeting, and than any packet.
const GREETING_BYTES_MAX: usize = 4096;
const PACKET_BYTES_MAX: usize = 16 << 20;

/// As much waits on a way; more is lost.
const WAITING_BYTES_MAX: usize = 32 << 20;

/// How packets fare on a way from one member to another.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Weather {
    /// Nothing gets through.
    pub(super) is_cut: bool,
    /// Nothing gets through for now, and all of it later.
    pub(super) is_held: bool,
    /// Each packet is kept for at most so long, and others may overtake it.
    pub(super) delay_max: Duration,
    /// Of a thousand packets, so many are lost.
    pub(super) loss: u64,
    /// So many arrive twice.
    pub(super) doubling: u64,
    /// After so many the connection breaks.
    pub(super) breaking: u64,
}

/// A way from one member to another.
struct Way {
    weather: watch::Sender<Weather>,
    kept: Mutex<Kept>,
    /// Something is kept that was not before.
    news: Notify,
}

/// Packets on their way, by when they are due.
#[derive(Default)]
struct Kept {
    packets: BTreeMap<(Instant, u64), Vec<u8>>,
    bytes: usize,
    /// How many there ever were.
    count: u64,
}

/// All ways between the places of members, which are numbers from 0.
pub(super) struct Links {
    members: usize,
    /// Whether whoever is at no place is let through, always, or not at all.
    takes_strangers: bool,
    /// Who is at which place, by the ids that members have in the cluster.
    places: Mutex<BTreeMap<u64, usize>>,
    ways: Vec<Way>,
    random: Mutex<Random>,
}

fn wrong() -> io::Error {
    io::ErrorKind::InvalidData.into()
}

impl Way {
    fn kept(&self) -> MutexGuard<'_, Kept> {
        self.kept.lock().expect("nobody panics with it")
    }

    fn keep(&self, due: Instant, packet: Vec<u8>) {
        let mut kept = self.kept();
        if kept.bytes + packet.len() <= WAITING_BYTES_MAX {
            kept.bytes += packet.len();
            kept.count += 1;
            let number = kept.count;
            kept.packets.insert((due, number), packet);
            self.news.notify_one();
        }
    }

    /// All that is due, or when the next is.
    fn due(&self) -> Result<Vec<u8>, Option<Instant>> {
        let (mut kept, now, mut all) = (self.kept(), Instant::now(), Vec::new());
        while let Some(first) = kept.packets.first_entry() {
            if first.key().0 > now {
                break;
            }
            all.extend(first.remove());
        }
        kept.bytes -= all.len();
        if all.is_empty() { Err(kept.packets.keys().next().map(|(due, _)| *due)) } else { Ok(all) }
    }
}

impl Links {
    /// A network of so many members on which nothing goes wrong yet. What will is drawn from `seed`.
    pub(super) fn new(members: usize, seed: u64, takes_strangers: bool) -> Arc<Links> {
        let way = |_| Way {
            weather: watch::Sender::new(Weather::default()),
            kept: Mutex::default(),
            news: Notify::new(),
        };
        let ways = (0..members * members).map(way).collect();
        let (places, random) = (Mutex::default(), Mutex::new(Random::new(seed)));
        Arc::new(Links { members, takes_strangers, places, ways, random })
    }

    /// Whoever says that it is `id` is at this place.
    pub(super) fn know(&self, id: u64, place: usize) {
        self.places.lock().expect("nobody panics with it").insert(id, place);
    }

    /// At which place somebody is.
    pub(super) fn place(&self, id: u64) -> Option<usize> {
        self.places.lock().expect("nobody panics with it").get(&id).copied()
    }

    fn way(&self, from: usize, to: usize) -> &Way {
        &self.ways[from * self.members + to]
    }

    /// From now on packets fare like this on all ways for which it is said.
    pub(super) fn set(&self, weather: impl Fn(usize, usize) -> Option<Weather>) {
        for (from, to) in (0..self.members).flat_map(|from| (0..self.members).map(move |to| (from, to))) {
            if let Some(weather) = weather(from, to) {
                self.way(from, to).weather.send_replace(weather);
            }
        }
    }

    /// Passes on what comes for the member `to`, which listens at `address`.
    pub(super) async fn serve(self: Arc<Links>, listener: TcpListener, to: usize, address: String) {
        loop {
            if let Ok((stream, _)) = listener.accept().await {
                let (links, address) = (Arc::clone(&self), address.clone());
                // Whoever sent notices that the connection is closed, and comes again.
                tokio::spawn(async move { links.carry(stream, to, &address).await });
            }
        }
    }

    async fn carry(&self, mut source: TcpStream, to: usize, address: &str) -> io::Result<()> {
        source.set_nodelay(true)?;
        let mut greeting = vec![0; GREETING_HEADER_BYTES];
        source.read_exact(&mut greeting).await?;
        let length = u32::from_le_bytes(greeting[12..].try_into().map_err(|_| wrong())?) as usize;
        if !greeting.starts_with(GREETING) {
            return pass_on(source, address, &greeting).await;
        }
        if length > GREETING_BYTES_MAX {
            return Err(wrong());
        }
        greeting.resize(GREETING_HEADER_BYTES + length, 0);
        source.read_exact(&mut greeting[GREETING_HEADER_BYTES..]).await?;
        let from = greeting.get(FROM).and_then(|word| word.try_into().ok()).ok_or_else(wrong)?;
        let from = match self.place(u64::from_le_bytes(from)) {
            Some(place) => place,
            None if self.takes_strangers => return pass_on(source, address, &greeting).await,
            None => return Err(wrong()),
        };
        let way = self.way(from, to);
        let mut weather = way.weather.subscribe();
        tokio::select! {
            _ = weather.wait_for(|weather| !weather.is_cut && !weather.is_held) => {}
            // It says nothing before it is answered, so it is gone.
            _ = source.read_u8() => return Ok(()),
        }
        let mut target = TcpStream::connect(address).await?;
        target.set_nodelay(true)?;
        target.write_all(&greeting).await?;
        let ((source, mut back), (mut answers, target)) = (source.into_split(), target.into_split());
        tokio::select! {
            // The answer to the greeting, and then the end.
            ended = copy(&mut answers, &mut back) => ended.map(drop),
            ended = self.pass(way, source, target) => ended,
        }
    }

    /// Passes on where clients find a member, and then its packets.
    async fn pass(&self, way: &Way, mut source: OwnedReadHalf, mut target: OwnedWriteHalf) -> io::Result<()> {
        let length = source.read_u16_le().await?;
        let mut place = length.to_le_bytes().to_vec();
        place.resize(2 + usize::from(length), 0);
        source.read_exact(&mut place[2..]).await?;
        target.write_all(&place).await?;
        tokio::select! {
            ended = self.take(way, source) => ended,
            ended = bring(way, target) => ended,
        }
    }

    /// Takes packets from whoever sends, and decides what becomes of them.
    async fn take(&self, way: &Way, source: OwnedReadHalf) -> io::Result<()> {
        let mut source = tokio::io::BufReader::with_capacity(1 << 16, source);
        loop {
            let mut packet = vec![0; 8];
            source.read_exact(&mut packet).await?;
            let length = u32::from_le_bytes(packet[..4].try_into().map_err(|_| wrong())?) as usize;
            if length > PACKET_BYTES_MAX {
                return Err(wrong());
            }
            packet.resize(8 + length, 0);
            source.read_exact(&mut packet[8..]).await?;
            let weather = *way.weather.borrow();
            let mut random = self.random.lock().expect("nobody panics with it");
            if random.chance(weather.breaking) {
                return Err(io::ErrorKind::ConnectionReset.into());
            }
            if weather.is_cut || random.chance(weather.loss) {
                continue;
            }
            let delay_max = weather.delay_max.as_micros() as u64;
            let mut due = || Instant::now() + Duration::from_micros(random.below(delay_max + 1));
            let (first, second) = (due(), due());
            if random.chance(weather.doubling) {
                way.keep(second, packet.clone());
            }
            way.keep(first, packet);
        }
    }
}

/// Passes on everything as it comes, after what was read of it already.
async fn pass_on(mut source: TcpStream, address: &str, read: &[u8]) -> io::Result<()> {
    let mut target = TcpStream::connect(address).await?;
    target.set_nodelay(true)?;
    target.write_all(read).await?;
    copy_bidirectional(&mut source, &mut target).await.map(drop)
}

/// Brings packets to whom they are for, when they are due.
async fn bring(way: &Way, mut target: OwnedWriteHalf) -> io::Result<()> {
    let mut weather = way.weather.subscribe();
    loop {
        drop(weather.wait_for(|weather| !weather.is_held).await);
        match way.due() {
            // What was under way when the way was cut is lost too.
            Ok(_) if weather.borrow().is_cut => {}
            Ok(packets) => target.write_all(&packets).await?,
            Err(due) => tokio::select! {
                () = way.news.notified() => {}
                () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {}
            },
        }
    }
}
