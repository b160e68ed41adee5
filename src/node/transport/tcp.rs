//! Packets between members over TCP.
//!
//! Every member connects to every other one and sends over that connection what it has for it. Nothing comes back but the
//! answer to the greeting (`greeting.rs`):
//!
//! ```text
//! frame   length u32  crc32c u32 of the content  content      as often as there is something to send
//! ```
//!
//! The content is a packet or, before others when a leader has more on disk than it has said, how much that is.
//!
//! Members that join are connected to when there is something for them, which is at once; those that are removed are told so
//! and left alone. Who does not belong here, or has lost what it promised (`roll.rs`), is refused at the greeting, and whatever
//! is wrong with a frame closes the connection. Memory follows what has arrived and not what a length claims. There are a limited
//! number of connections, with and without a greeting, and the system ends those whose other end is gone.
//!
//! How members connect, and whether that is encrypted, is for [`Links`] to know.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::codec::{Wire, crc32c, from_bytes};
use crate::handoff::{Publisher, Receiver, Sender, Watch, answer, watch};
use crate::node::client::Client;
use crate::node::group::driver::PassedOn;
use crate::node::membership::REMOVED;
use crate::node::membership::admission::{Arrival, Duty, Held};
use crate::node::membership::member_file::Identity;
use crate::node::membership::metadata::{address, lose};
use crate::node::monitor::metrics::{Metrics, Traffic};
use crate::node::server::News;
use crate::node::transport::addresses::{Addresses, Places};
use crate::node::transport::handshake::{
    ANSWER_HEADER_BYTES, Answer, Greeting, HEADER_BYTES, LEADERS_TELL, OTHER_CLUSTER, common_version,
};
use crate::node::transport::links::{Links, send};
use crate::node::transport::peers::{Lane, Outgoing, Packet};
use crate::node::transport::rpc;
use crate::node::transport::{Newcomer, Transport, for_each};
use crate::raft::NodeId;
use crate::replica;
use crate::tls::{self, Stream};

const FRAME_HEADER_BYTES: usize = 8;

/// More than any packet: an append of several entries, or one entry as large as a request may be.
const PACKET_BYTES_MAX: usize = 16 << 20;

/// The same for the lane of snapshots' pieces, on which the answer to another member's client may be as large as what it asked for:
/// a deletion that returns what there was.
const ANSWER_BYTES_MAX: usize = 1 << 30;

/// How long a greeting may take.
const GREETING_TIMEOUT: Duration = Duration::from_secs(5);

/// How long an answer to a question may take, which may have to wait for an election.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);

/// As many may be greeting at a time; others are turned away, and a member comes again.
const GREETING_MAX: usize = 256;

/// As many connections bring packets at a time. One for each member would do, but a member that was cut off comes again
/// before this end notices.
const RECEIVING_MAX: usize = 64;

/// Pieces of a snapshot leave no faster than that: whoever comes back takes his time, so that those who are there have theirs for
/// their clients.
const PIECES_BYTES_PER_SECOND: u32 = 16 << 20;

/// Between two attempts to connect; doubled each time, up to the longest.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// Members that reach each other over TCP.
pub struct Tcp {
    listener: TcpListener,
    links: Links,
}

impl Tcp {
    /// A member to which others connect at `listener`.
    #[must_use]
    pub fn new(listener: TcpListener, links: Links) -> Tcp {
        Tcp { listener, links }
    }
}

impl Transport for Tcp {
    async fn connect(self, member: Newcomer) -> Result<(), String> {
        let Newcomer { identity: own, start, held, others, client, patience, metrics, .. } = member;
        let links = self.links;
        let greeting =
            move |to, lane| Greeting { cluster: own.cluster, from: own.member, to, start, held, lane };
        // It has never run, and was not asked to join.
        let founds = start.generation == 1 && held == Held::default() && !client.founders.is_empty();
        let (tell, told) = watch(0, Places::default());
        let addresses = Addresses { told, roster: client.roster.clone(), early: Arc::new(others) };
        // They ask each other, so they must answer first.
        let (arrivals, packets, counted) = (member.arrivals, member.packets, Arc::clone(&metrics));
        let inward = Inward { own, client, arrivals, packets, links: links.clone(), metrics: counted };
        tokio::spawn(receive_all(self.listener, inward, tell));
        let others: Vec<_> = addresses.early.keys().copied().collect();
        let first = others.into_iter().map(|to| (addresses.of(to), greeting(to, Lane::Packets)));
        introduce(&links, first, patience, founds).await?;
        let (to_ask, asks, place, news) = (addresses.clone(), links.clone(), member.place, member.news);
        let holds = member.holds;
        tokio::spawn(for_each(member.outgoing, move |Outgoing { to, lane, packets }| {
            let (addresses, place, news) = (addresses.clone(), place.clone(), news.clone());
            let way = Way { links: links.clone(), greeting: greeting(to, lane) };
            let holds = holds.clone();
            let traffic = metrics.traffic_with(to);
            tokio::spawn(async move {
                tokio::select! {
                    // Whoever is removed is told so first.
                    biased;
                    () = send_all(&way, &addresses, place, (packets, holds), news, &traffic) => {}
                    () = lose(&addresses.roster, to) => {}
                }
            });
        }));
        tokio::spawn(for_each(member.passed_on, move |PassedOn { leader, changes, responder }| {
            let (places, links) = (to_ask.of(leader), asks.clone());
            tokio::spawn(async move {
                responder.answer(rpc::pass_on(&links, places, own.cluster, changes, patience).await);
            });
        }));
        Ok(())
    }
}

/// Why a member stops whom another one does not let take part, if it must.
fn stopped(greeting: &Greeting, answer: &Answer) -> Option<String> {
    let other = greeting.to;
    match answer {
        Answer::Stop(reason) => Some(format!(
            "member {other:x} does not let it take part: {reason}. It may have promised something that it does not remember. \
             Put back the directory that it last ran with; if that is gone, remove the member from the cluster and let a new \
             one join in its place, with an empty directory"
        )),
        Answer::Removed => Some(format!("member {other:x} says that {REMOVED}")),
        Answer::Welcome(_) | Answer::NotHere(_) | Answer::OtherCluster => None,
    }
}

/// Asks all others that can be reached whether this member may take part. One that `founds` a cluster does not do so where another
/// is: members that have lost what they kept, and are told of others than at first, would begin anew with nothing.
///
/// # Errors
/// One of them says that it may not, and why.
async fn introduce(
    links: &Links,
    others: impl Iterator<Item = (Vec<String>, Greeting)>,
    patience: Duration,
    founds: bool,
) -> Result<(), String> {
    let mut asked = JoinSet::new();
    for (places, greeting) in others {
        let way = Way { links: links.clone(), greeting };
        asked.spawn(timeout(patience, async move {
            for place in places {
                match way.connect(&place).await {
                    Ok((_, Answer::OtherCluster)) if founds => {
                        return Some(format!(
                            "it would found a cluster, and at {place} runs a member of another one. To join that, `dkv member \
                             add` comes first, and --initial-cluster-state existing; to found one beside it, choose other \
                             addresses, or stop all members of that one first"
                        ));
                    }
                    // Somebody else may be there.
                    Ok((_, Answer::NotHere(_) | Answer::OtherCluster)) | Err(_) => {}
                    Ok((_, answer)) => return stopped(&greeting, &answer),
                }
            }
            None
        }));
    }
    while let Some(answer) = asked.join_next().await {
        // Whoever does not answer now is asked again, for as long as this member runs.
        if let Ok(Ok(Some(reason))) = answer {
            return Err(reason);
        }
    }
    Ok(())
}

/// Brings packets to a member for as long as there can be any, over one connection after the other, and tells it where
/// others find this one.
async fn send_all(
    way: &Way,
    addresses: &Addresses,
    place: String,
    (mut packets, holds): (Receiver<Packet>, Watch<Held, ()>),
    news: Sender<News>,
    traffic: &Traffic,
) {
    let greeting = way.greeting;
    let (mut batch, mut bytes, mut pause, mut told) = (Vec::new(), Vec::new(), PAUSE_MIN, String::new());
    // Whoever has taken another one's address is not to be asked who is there.
    let everywhere = || {
        let mut places = addresses.of(greeting.to);
        places.retain(|there| there != address(&place));
        places.into_iter()
    };
    let (mut places, mut is_stranger) = (everywhere(), false);
    let mut note_stranger = |is_there| {
        if std::mem::replace(&mut is_stranger, is_there) != is_there {
            drop(news.push(News::Stranger(greeting.to, is_there)));
        }
    };
    loop {
        let Some(address) = places.next() else {
            // All were tried.
            sleep(pause).await;
            pause = PAUSE_MAX.min(pause * 2);
            places = everywhere();
            continue;
        };
        let (mut stream, version) = match way.connect(&address).await {
            Ok((stream, Answer::Welcome(version))) => (stream, version),
            Ok((_, answer @ (Answer::Stop(_) | Answer::Removed))) => {
                let reason = stopped(&greeting, &answer).expect("it is one of these two");
                let ends = if answer == Answer::Removed { News::Farewell } else { News::Refusal };
                drop(news.push(ends(reason)));
                return;
            }
            refused => {
                if let Ok((_, Answer::OtherCluster)) = refused {
                    note_stranger(true);
                }
                let reason = match refused {
                    Ok((_, Answer::NotHere(reason))) => Some(reason),
                    Ok((_, Answer::OtherCluster)) => Some(OTHER_CLUSTER.to_owned()),
                    Ok(_) => None,
                    Err(error) => tls::explain(&error),
                };
                // There are several ways to one member, and they tell it once.
                if let Some(reason) = reason
                    && reason != told
                    && greeting.lane == Lane::Packets
                {
                    drop(news.push(News::Notice(format!("{address} does not talk to it: {reason}"))));
                    told = reason;
                }
                continue;
            }
        };
        // If the connection ends, the same address is tried first.
        places = vec![address].into_iter();
        (pause, told) = (PAUSE_MIN, String::new());
        note_stranger(false);
        // No address is longer than that.
        let told_place = &place.as_bytes()[..place.len().min(usize::from(u16::MAX))];
        let told_place = [&(told_place.len() as u16).to_le_bytes(), told_place].concat();
        if send(&mut stream, &told_place).await.is_err() {
            continue;
        }
        let mut held = Held::default();
        loop {
            let taken = tokio::select! {
                biased;
                // Nothing comes over this connection but its end, and what is sent after that is lost.
                _ = stream.read_u8() => break,
                taken = packets.take(&mut batch) => taken,
            };
            if taken.is_err() {
                return;
            }
            bytes.clear();
            let is_of_pieces = greeting.lane == Lane::Pieces;
            let holds = holds.latest().version;
            if holds > held && !is_of_pieces && version >= LEADERS_TELL {
                held = holds;
                put_frame(&mut bytes, |bytes| held.write(bytes));
            }
            // A piece follows when the one before has arrived. What else waits here asked for that once more.
            let is_piece = |packet: &Packet| is_of_pieces && matches!(packet, replica::Packet::Raft { .. });
            let last_piece = batch.iter().rposition(is_piece);
            for (at, packet) in batch.drain(..).enumerate() {
                if !is_piece(&packet) || Some(at) == last_piece {
                    put_frame(&mut bytes, |bytes| packet.encode(bytes));
                }
            }
            if send(&mut stream, &bytes).await.is_err() {
                break;
            }
            traffic.sent_bytes.add(bytes.len() as u64);
            if is_of_pieces {
                sleep(Duration::from_secs(1) * bytes.len() as u32 / PIECES_BYTES_PER_SECOND).await;
            }
        }
    }
}

/// How another member is reached, and what it is told first.
struct Way {
    links: Links,
    greeting: Greeting,
}

impl Way {
    async fn connect(&self, address: &str) -> io::Result<(Stream, Answer)> {
        let greet = async {
            let mut stream = self.links.connect(address).await?;
            send(&mut stream, &self.greeting.to_bytes()).await?;
            let mut header = [0; ANSWER_HEADER_BYTES];
            stream.read_exact(&mut header).await?;
            let mut text = vec![0; Answer::text_bytes(&header)];
            stream.read_exact(&mut text).await?;
            Ok((stream, Answer::of(&header, &text)))
        };
        timeout(GREETING_TIMEOUT, greet).await?
    }
}

fn put_frame(bytes: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    let start = bytes.len();
    bytes.resize(start + FRAME_HEADER_BYTES, 0);
    write(bytes);
    let content = &bytes[start + FRAME_HEADER_BYTES..];
    let (length, checksum) = (content.len() as u64 as u32, crc32c(content));
    bytes[start..start + 4].copy_from_slice(&length.to_le_bytes());
    bytes[start + 4..start + FRAME_HEADER_BYTES].copy_from_slice(&checksum.to_le_bytes());
}

/// Whose port it is, whom to ask about who comes, and where what arrives goes.
struct Inward {
    own: Identity,
    client: Client,
    arrivals: Sender<Duty>,
    packets: Sender<Packet>,
    links: Links,
    metrics: Arc<Metrics>,
}

/// Takes packets from whoever connects and may take part, answers questions, and publishes where the members say they are.
async fn receive_all(listener: TcpListener, inward: Inward, mut places: Publisher<u64, Places>) {
    let (mut known, mut times_told) = (BTreeMap::new(), 0);
    let (inward, mut greeting, mut receiving) = (Arc::new(inward), JoinSet::new(), JoinSet::new());
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((stream, _)) if greeting.len() < GREETING_MAX => {
                    greeting.spawn(welcome(stream, Arc::clone(&inward)));
                }
                Ok(_turned_away) => {}
                // Too many open files, for example: others may be closed meanwhile.
                Err(_) => sleep(PAUSE_MIN).await,
            },
            Some(greeted) = greeting.join_next() => {
                let Ok(Ok(Some((guest, place)))) = greeted else { continue };
                if known.insert(guest.from, place.clone()) != Some(place) {
                    times_told += 1;
                    places.publish(times_told, Arc::new(known.clone()));
                }
                while receiving.try_join_next().is_some() {}
                if receiving.len() < RECEIVING_MAX {
                    // Whoever sends notices that the connection is closed, and why is his to find out.
                    receiving.spawn(receive(guest, Arc::clone(&inward)));
                }
            }
        }
    }
}

/// A member that may take part, over this connection.
struct Guest {
    from: NodeId,
    /// The longest packet that it may send.
    packet_bytes_max: usize,
    /// For what it tells of itself.
    tells: Publisher<Held, ()>,
    stream: Stream,
}

fn wrong() -> io::Error {
    io::ErrorKind::InvalidData.into()
}

/// What somebody wants who connects.
enum Visit {
    /// To bring packets; with the version to go on in, or the reason why not.
    Greeting(Greeting, Result<u16, Answer>),
    /// To ask something, of this length.
    Question(u32),
}

/// Finds out what somebody wants who connects. A member that is unknown here may be one that joined while this one was away.
async fn read_visit(stream: &mut Stream, Inward { own, client, .. }: &Inward) -> io::Result<Visit> {
    let mut header = [0; HEADER_BYTES];
    stream.read_exact(&mut header).await?;
    if let Some(length) = rpc::length(&header) {
        return Ok(Visit::Question(length));
    }
    let (versions, length) = Greeting::header(&header).ok_or_else(wrong)?;
    let mut content = vec![0; length];
    stream.read_exact(&mut content).await?;
    let greeting = Greeting::of(&content).map_err(|_| wrong())?;
    let found = if greeting.cluster != own.cluster {
        Err(Answer::OtherCluster)
    } else if greeting.to != own.member {
        let reason = format!("member {:x} is there, and not {:x}", own.member, greeting.to);
        Err(Answer::NotHere(reason))
    } else if client.roster.latest().value.has_lost(greeting.from) {
        Err(Answer::Removed)
    } else {
        common_version(&versions).map_err(Answer::NotHere)
    };
    Ok(Visit::Greeting(greeting, found))
}

/// Who has connected and may take part, and where others find it. Nobody if it only had a question.
async fn welcome(stream: TcpStream, inward: Arc<Inward>) -> io::Result<Option<(Guest, String)>> {
    let open = async {
        let (mut stream, opened) = inward.links.accept(stream).await?;
        if opened.as_ref().is_err_and(String::is_empty) {
            // It speaks TLS and cannot be told why that is wrong, but that this is none.
            send(&mut stream, &Answer::NotHere(String::new()).to_bytes()).await?;
            return Err(wrong());
        }
        let visit = read_visit(&mut stream, &inward).await?;
        Ok((stream, opened, visit))
    };
    let (mut stream, opened, visit) = timeout(GREETING_TIMEOUT, open).await??;
    let (greeting, found) = match visit {
        Visit::Greeting(greeting, found) => (greeting, opened.map_err(Answer::NotHere).and(found)),
        Visit::Question(_) if opened.is_err() => return Err(wrong()),
        Visit::Question(length) => {
            let answer = rpc::answer(&mut stream, length, inward.own, &inward.client);
            return timeout(ANSWER_TIMEOUT, answer).await?.map(|()| None);
        }
    };
    timeout(GREETING_TIMEOUT, async {
        let (tells, told) = watch(Held::default(), ());
        let verdict = match found {
            Err(reason) => reason,
            Ok(version) => {
                let (responder, verdict) = answer();
                let arrival = Arrival { greeting, told, verdict: responder };
                inward.arrivals.push(Duty::Admit(arrival)).map_err(|_| wrong())?;
                // Nobody answers when the server stops.
                verdict.await.map_err(|_| wrong())?.map_or_else(Answer::Stop, |()| Answer::Welcome(version))
            }
        };
        send(&mut stream, &verdict.to_bytes()).await?;
        let Answer::Welcome(_) = verdict else { return Err(io::ErrorKind::ConnectionRefused.into()) };
        let mut place = vec![0; usize::from(stream.read_u16_le().await?)];
        stream.read_exact(&mut place).await?;
        let packet_bytes_max = match greeting.lane {
            Lane::Packets => PACKET_BYTES_MAX,
            Lane::Pieces => ANSWER_BYTES_MAX,
        };
        let guest = Guest { from: greeting.from, packet_bytes_max, tells, stream };
        Ok(Some((guest, String::from_utf8_lossy(&place).into_owned())))
    })
    .await?
}

/// Takes packets from a member until it is gone, or removed: then it connects again, and is told.
async fn receive(guest: Guest, inward: Arc<Inward>) -> io::Result<()> {
    let from = guest.from;
    tokio::select! {
        ended = receive_packets(guest, &inward) => ended,
        () = lose(&inward.client.roster, from) => Ok(()),
    }
}

async fn receive_packets(guest: Guest, inward: &Inward) -> io::Result<()> {
    let Guest { from, packet_bytes_max, mut tells, stream } = guest;
    let traffic = inward.metrics.traffic_with(from);
    let mut stream = BufReader::with_capacity(1 << 16, stream);
    let (mut bytes, mut held) = (Vec::new(), Held::default());
    loop {
        let length = stream.read_u32_le().await? as usize;
        let checksum = stream.read_u32_le().await?;
        if length > packet_bytes_max {
            return Err(wrong());
        }
        bytes.clear();
        (&mut stream).take(length as u64).read_to_end(&mut bytes).await?;
        if bytes.len() < length || crc32c(&bytes) != checksum {
            return Err(wrong());
        }
        traffic.received_bytes.add((FRAME_HEADER_BYTES + length) as u64);
        let mut tell = |more| {
            if more > held {
                held = more;
                tells.advance(held);
            }
        };
        if let Some(more) = Held::read(&bytes) {
            tell(more);
            continue;
        }
        let packet: Packet = from_bytes(&bytes).map_err(|_| wrong())?;
        if packet.from() != from || packet.to() != inward.own.member {
            return Err(wrong());
        }
        if let replica::Packet::Raft { envelope, .. } = &packet {
            tell(Held::told_by(envelope));
        }
        // A member that is behind with its work loses packets.
        drop(inward.packets.push(packet));
    }
}
