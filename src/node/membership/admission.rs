//! Who takes part: a member is known by the directory that it last ran with.
//!
//! A member that lost what it has promised, a vote or an entry that it acknowledged, may promise something else and break
//! the protocol for all. It does not know that itself: its directory is empty, or an older copy, and both look sound. So the
//! others remember for it. Whoever connects says [how it has started](Start) and [what its log held then](Held), and is sent
//! away for good when that is less than what is known of it here:
//!
//! | it comes | which shows by |
//! |---|---|
//! | with an empty directory, or another's | the directory's number |
//! | with a copy from before its latest start | the count of starts, which is durable before it says anything, or the token of the start |
//! | with a copy made since then | what it has told: its term, and what it acknowledged in that or, as its leader, had on disk |
//!
//! [`DiskRules::admits`](crate::cluster::disk::DiskRules::admits) is the same rule where somebody knows everything. Here
//! nobody does: a member that was away during another's last life does not know of it. So whoever starts asks all that can be
//! reached before it takes part, and one who remembers is enough.
//!
//! Whoever was removed is forgotten when somebody new comes: the file has room for a hundred members.
//!
//! What members have told is written down once a second and when the server stops, and not synced: it outlives this process, if not
//! always the power. So a copy is also noticed when all had stopped meanwhile.
//!
//! Others that are slow to answer are not waited for. So a copy may take part for a moment, until one of them remembers; that start
//! does not count then, or the copy would look newer each time.
//!
//! Left out: what a copy promises in that moment; what was told in the last second before this process is killed or the power fails;
//! what a leader had on disk since its last heartbeat; a vote that was lost within the term of the copy.

use std::collections::BTreeMap;
use std::io;

use crate::codec::{DecodeError, Reader, Writer};
use crate::handoff::{Pending, Publisher, Receiver, Responder, Sender, Watch, answer, block_on, watch};
use crate::node::membership::member_file::{self, Identity, Record, Start};
use crate::node::membership::metadata::Roster;
use crate::node::server::News;
use crate::node::storage::disk::{self, Disk};
use crate::node::storage::two_slot::Register;
use crate::node::transport::handshake::{Greeting, OTHER_CLUSTER};
use crate::node::transport::peers::Lane;
use crate::raft::{Bytes, Durable, Envelope, Index, Message, Node, NodeId, Rules, Term};

/// Where it is written down what members have told.
const FILE: &str = "told";
const MAGIC: &[u8; 8] = b"DKVTOLD1";

/// What a frame begins with that says how much its sender holds. No packet does.
const HELD: u8 = 0xff;

/// How much a member holds, as far as others rely on it: its term, and how far its log goes or was acknowledged in that.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Held {
    /// Its term.
    pub term: Term,
    /// The last entry that it holds, or has acknowledged.
    pub last: Index,
}

impl Held {
    /// What a directory holds.
    #[must_use]
    pub fn by(durable: &Durable<Bytes>) -> Held {
        Held { term: durable.hard_state.term, last: durable.last().index }
    }

    /// What a leader holds: it acknowledges nothing, and counts itself for what it commits. None of a member that does not lead.
    pub(crate) fn by_leader(node: &Node<Bytes, impl Rules>) -> Option<Held> {
        let (term, last) = (node.durable_hard_state().term, node.durable_index());
        (node.is_leader() && term == node.term()).then_some(Held { term, last })
    }

    /// For a frame of its own.
    pub(crate) fn write(self, bytes: &mut Vec<u8>) {
        bytes.push(HELD);
        bytes.put_u64(self.term.0);
        bytes.put_u64(self.last.0);
    }

    /// What is in a frame, if it is this and not a packet.
    pub(crate) fn read(bytes: &[u8]) -> Option<Held> {
        let mut reader = Reader::new(bytes.strip_prefix(&[HELD])?);
        Some(Held { term: Term(reader.u64().ok()?), last: Index(reader.u64().ok()?) })
    }

    /// What whoever sent this holds. A leader's entries are not cut off in its term, so more was told later.
    pub(crate) fn told_by(envelope: &Envelope<Bytes>) -> Held {
        let last = match envelope.message {
            Message::AppendAccepted { matched } => matched,
            _ => Index::ZERO,
        };
        Held { term: envelope.term, last }
    }
}

/// Somebody connects.
pub(crate) struct Arrival {
    pub(crate) greeting: Greeting,
    /// What it will tell over this connection.
    pub(crate) told: Watch<Held, ()>,
    pub(crate) verdict: Responder<Verdict>,
}

/// Why somebody may not take part, if so.
pub(crate) type Verdict = Result<(), String>;

impl Arrival {
    /// The member itself, which takes part from now on with this start; and what tells when that is durable.
    pub(crate) fn own(Identity { cluster, member }: Identity, start: Start) -> (Arrival, Pending<Verdict>) {
        let (held, lane) = (Held::default(), Lane::Packets);
        let greeting = Greeting { cluster, from: member, to: member, start, held, lane };
        let ((_, told), (verdict, outcome)) = (watch(Held::default(), ()), answer());
        (Arrival { greeting, told, verdict }, outcome)
    }
}

/// What there is to do for whoever keeps the roll.
pub(crate) enum Duty {
    /// To let somebody take part, or not.
    Admit(Arrival),
    /// To write down what members have told.
    Remember(Responder<()>),
    /// To say whether a member is missing, since one of another cluster is in its place.
    Miss(NodeId, bool),
    /// To have the latest start of the member itself not count, since another one does not let it take part.
    Discount(Responder<()>),
}

/// Who takes part, as this member remembers it.
pub(crate) struct Roll<D: Disk> {
    register: Register<D::File>,
    record: Record,
    /// What members have told, and over which connection they tell more.
    told: BTreeMap<NodeId, (Held, Watch<Held, ()>)>,
    memory: Memory<D::File>,
}

/// The file that says what members have told. None if there is no room for it.
struct Memory<F> {
    register: Option<Register<F>>,
    written: BTreeMap<NodeId, Held>,
}

/// What members have told the one whose directory this is, as far as that was written down.
pub fn told(disk: &impl Disk) -> BTreeMap<NodeId, Held> {
    Register::open(disk, FILE).ok().flatten().map_or(BTreeMap::new(), |(_, content)| read_told(&content))
}

/// A file that is damaged, or of a version that is not known here, says nothing.
fn read_told(content: &[u8]) -> BTreeMap<NodeId, Held> {
    let mut reader = Reader::new(content);
    let mut read = || {
        let (mut told, is_known) = (BTreeMap::new(), reader.take(MAGIC.len())? == MAGIC);
        while is_known && reader.remaining() > 0 {
            let member = NodeId(reader.u64()?);
            told.insert(member, Held { term: Term(reader.u64()?), last: Index(reader.u64()?) });
        }
        Ok::<_, DecodeError>(told)
    };
    read().unwrap_or_default()
}

impl<F: disk::DiskFile> Memory<F> {
    /// Opens the file, and makes it if it is not there.
    ///
    /// # Errors
    /// The disk failed. On a full one nothing is written down.
    fn open(disk: &impl Disk<File = F>) -> io::Result<Memory<F>> {
        let (register, written) = match Register::open(disk, FILE) {
            Ok(Some((register, content))) => (Some(register), read_told(&content)),
            // A crash may have spoiled all of it, since it is not synced.
            Ok(None) | Err(_) => match Register::create(disk, FILE, MAGIC) {
                Ok(register) => (Some(register), BTreeMap::new()),
                Err(error) if disk::is_full(&error) => (None, BTreeMap::new()),
                Err(error) => return Err(error),
            },
        };
        Ok(Memory { register, written })
    }

    /// Whether the disk still works is for the log to find out.
    fn write(&mut self, told: BTreeMap<NodeId, Held>) {
        let Some(register) = self.register.as_mut().filter(|_| told != self.written) else { return };
        let mut content = MAGIC.to_vec();
        for (member, Held { term, last }) in &told {
            [member.0, term.0, last.0].into_iter().for_each(|word| content.put_u64(word));
        }
        drop(register.write(&content));
        self.written = told;
    }
}

impl<D: Disk> Roll<D> {
    /// Begins a start of the member, durably. It counts once the member [takes part](Arrival::own): until then nothing may be
    /// promised, and the next start is this one again. So a directory that was refused does not look newer each time. `found`
    /// is what the directory says of itself, and `draw` makes random numbers.
    ///
    /// # Errors
    /// The disk failed or, for a new directory, is full.
    pub(crate) fn begin(
        disk: &D,
        identity: Identity,
        found: Option<(Register<D::File>, Record)>,
        mut draw: impl FnMut() -> io::Result<u64>,
    ) -> io::Result<Roll<D>> {
        if found.is_none() {
            let start = Start { directory: draw()?, generation: 0, token: 0 };
            Record { identity, start, others: BTreeMap::new() }.write(disk)?;
        }
        let found = found.map_or_else(|| member_file::open(disk), |found| Ok(Some(found)))?;
        let (mut register, mut record) = found.expect("it was there, or has been made");
        if !record.others.contains_key(&identity.member) {
            let start = Start { token: draw()?, ..record.next_start() };
            record.others.insert(identity.member, start);
            register.set(&record.to_bytes())?;
        }
        let memory = Memory::open(disk)?;
        let silent = |held: &Held| (*held, watch(Held::default(), ()).1);
        let told = memory.written.iter().map(|(member, held)| (*member, silent(held))).collect();
        Ok(Roll { register, record, told, memory })
    }

    /// The start that was begun.
    pub(crate) fn start(&self) -> Start {
        self.record.next_start()
    }

    /// Forgets members that will not come back, as far as it is known here: there is room for so many.
    fn forget(&mut self, is_gone: impl Fn(NodeId) -> bool) {
        self.record.others.retain(|member, _| !is_gone(*member));
        self.told.retain(|member, _| !is_gone(*member));
    }

    /// Has the latest start of the member itself not count: the next one is this one again.
    ///
    /// # Errors
    /// The disk failed.
    fn discount(&mut self) -> io::Result<()> {
        let counted = self.record.start;
        self.record.others.insert(self.record.identity.member, counted);
        self.record.start = Start { generation: counted.generation - 1, token: 0, ..counted };
        self.register.set(&self.record.to_bytes())
    }

    /// What a member has told so far.
    fn told_by(&self, member: NodeId) -> Held {
        self.told.get(&member).map_or(Held::default(), |(told, more)| (*told).max(more.latest().version))
    }

    /// Writes down what members have told, if that is more than before.
    fn remember(&mut self) {
        let told = self.told.keys().map(|member| (*member, self.told_by(*member))).collect();
        self.memory.write(told);
    }

    /// Lets a member take part, or says why it may not. The latest start of each is durable before it is let in.
    ///
    /// # Errors
    /// The disk failed.
    fn admit(&mut self, greeting: &Greeting, told: Watch<Held, ()>) -> io::Result<Result<(), String>> {
        let Greeting { from, start, held, lane, .. } = *greeting;
        if from == self.record.identity.member {
            self.record.others.remove(&from);
            self.record.start = start;
            self.register.set(&self.record.to_bytes())?;
            return Ok(Ok(()));
        }
        let so_far = self.told_by(from);
        let known = self.record.others.get(&from).copied();
        if known != Some(start) {
            if let Some(reason) = known.and_then(|known| lost(known, start, so_far, held)) {
                return Ok(Err(reason));
            }
            self.record.others.insert(from, start);
            match self.register.set(&self.record.to_bytes()) {
                Err(error) if error.kind() == io::ErrorKind::FileTooLarge => {
                    self.record.others.remove(&from);
                    return Ok(Err("there is no room to remember another member".to_owned()));
                }
                outcome => outcome?,
            }
        }
        // Of what a member holds, pieces of snapshots tell nothing.
        if lane == Lane::Packets {
            self.told.insert(from, (so_far, told));
        }
        Ok(Ok(()))
    }
}

impl Record {
    /// Why a member that starts from this directory, and `held` so much, is refused by one who knows of this start and was `told`
    /// so much, if it is.
    #[must_use]
    pub fn refused_after(&self, known: Start, told: Held, held: Held) -> Option<String> {
        let next = self.next_start();
        if next == known { None } else { lost(known, next, told, held) }
    }

    /// The start that is under way, or else the one after the last that counted, without its token.
    fn next_start(&self) -> Start {
        let next = Start { generation: self.start.generation + 1, token: 0, ..self.start };
        self.others.get(&self.identity.member).copied().unwrap_or(next)
    }
}

/// What a member lacks that has started anew, if it lacks anything.
fn lost(known: Start, start: Start, told: Held, held: Held) -> Option<String> {
    if start.directory != known.directory {
        Some("its directory is not the one that it last ran with, but a new one or another's".to_owned())
    } else if start.generation <= known.generation {
        let (found, latest) = (start.generation - 1, known.generation);
        Some(format!(
            "its directory is an older copy: {found} starts are counted in it, and {latest} are known"
        ))
    } else if held < told {
        let (Held { term, last }, told) = (held, told);
        Some(format!(
            "its directory is an older copy: it ends at entry {last} in term {term}, and the member has told of entry {} \
             in term {}",
            told.last, told.term
        ))
    } else {
        None
    }
}

/// Runs until the server stops, and publishes who may not take part.
///
/// # Errors
/// The disk failed.
pub(crate) fn run<D: Disk>(
    mut roll: Roll<D>,
    mut duties: Receiver<Duty>,
    roster: &Watch<Index, Roster>,
    news: &Sender<News>,
    mut refusals: Publisher<u64, BTreeMap<NodeId, String>>,
) -> io::Result<()> {
    let (mut batch, mut refused, mut changes) = (Vec::new(), BTreeMap::new(), 0);
    while block_on(duties.take(&mut batch)).is_ok() {
        for duty in batch.drain(..) {
            let Arrival { greeting, told, verdict } = match duty {
                Duty::Admit(arrival) => arrival,
                Duty::Remember(done) => {
                    roll.remember();
                    done.answer(());
                    continue;
                }
                Duty::Miss(member, is_missing) => {
                    refused.retain(|other, reason| *other != member || reason != OTHER_CLUSTER);
                    if is_missing {
                        refused.insert(member, OTHER_CLUSTER.to_owned());
                    }
                    changes += 1;
                    refusals.publish(changes, refused.clone());
                    continue;
                }
                Duty::Discount(done) => {
                    roll.discount()?;
                    done.answer(());
                    continue;
                }
            };
            if !roll.record.others.contains_key(&greeting.from) {
                let roster = roster.latest().value;
                roll.forget(|member| roster.has_lost(member));
            }
            let outcome = roll.admit(&greeting, told)?;
            let before = match &outcome {
                Ok(()) => refused.remove(&greeting.from),
                Err(reason) => refused.insert(greeting.from, reason.clone()),
            };
            // Somebody may start it again and again.
            if before.as_ref() != outcome.as_ref().err() {
                changes += 1;
                refusals.publish(changes, refused.clone());
                if let Err(reason) = &outcome {
                    let member = greeting.from;
                    drop(news.push(News::Notice(format!("member {member:x} may not take part: {reason}"))));
                }
            }
            verdict.answer(outcome);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::storage::disk::simulated::SimulatedDisk;

    const OWN: Identity = Identity { cluster: 1, member: NodeId(1) };

    fn begin(disk: &SimulatedDisk) -> Roll<SimulatedDisk> {
        let (mut next, found) = (disk.operations(), member_file::open(disk).expect("it is intact"));
        Roll::begin(disk, OWN, found, || {
            next += 1;
            Ok(next)
        })
        .expect("the disk works")
    }

    fn greeting(start: Start, held: Held) -> Greeting {
        Greeting { cluster: 1, from: NodeId(2), to: NodeId(1), start, held, lane: Lane::Packets }
    }

    #[test]
    fn whoever_comes_with_less_than_is_known_is_sent_away() {
        let disk = SimulatedDisk::new();
        let mut roll = begin(&disk);
        let held = |term, last| Held { term: Term(term), last: Index(last) };
        let mut comes = |directory, generation, token, holds| {
            let (mut tells, told) = watch(Held::default(), ());
            let start = Start { directory, generation, token };
            let verdict = roll.admit(&greeting(start, holds), told).expect("the disk works");
            tells.advance(held(3, 10));
            verdict.err().unwrap_or_default()
        };
        assert_eq!(comes(7, 1, 70, held(1, 0)), "", "nothing is known of it");
        assert_eq!(comes(7, 1, 70, held(1, 0)), "", "it only lost its connection");
        assert_eq!(comes(7, 2, 71, held(3, 10)), "", "it holds what it has told");
        assert!(comes(8, 1, 72, held(9, 99)).contains("a new one or another's"));
        assert!(comes(7, 2, 73, held(9, 99)).contains("1 starts are counted in it, and 2 are known"));
        assert!(
            comes(7, 3, 74, held(3, 9))
                .contains("ends at entry 9 in term 3, and the member has told of entry 10")
        );
        assert!(comes(7, 3, 74, held(2, 99)).contains("in term 2"));
        assert_eq!(comes(7, 9, 75, held(4, 1)), "", "in a later term entries may have been cut off");
    }

    #[test]
    fn what_members_have_told_is_known_after_a_restart() {
        let disk = SimulatedDisk::new();
        let start = |generation| Start { directory: 7, generation, token: 70 + generation };
        let held = |last| Held { term: Term(3), last: Index(last) };
        let (mut tells, more) = watch(Held::default(), ());
        let mut roll = begin(&disk);
        roll.admit(&greeting(start(1), held(0)), more).expect("the disk works").expect("it is new");
        tells.advance(held(10));
        roll.remember();
        assert_eq!(told(&disk), BTreeMap::from([(NodeId(2), held(10))]));
        let comes = |generation, holds| {
            let (_, more) = watch(Held::default(), ());
            let verdict = begin(&disk).admit(&greeting(start(generation), holds), more);
            verdict.expect("the disk works").err().unwrap_or_default()
        };
        assert!(comes(2, held(9)).contains("ends at entry 9 in term 3, and the member has told of entry 10"));
        assert_eq!(comes(2, held(10)), "");
        // A file that a power failure has spoiled is as good as none.
        disk.create("told").expect("the disk works");
        assert_eq!((told(&disk), comes(3, held(9))), (BTreeMap::new(), String::new()));
    }

    #[test]
    fn starts_are_counted_and_remembered_across_them() {
        let disk = SimulatedDisk::new();
        let (_, told) = watch(Held::default(), ());
        let start = Start { directory: 7, generation: 4, token: 70 };
        let mut roll = begin(&disk);
        let first = roll.start();
        assert_eq!(first.generation, 1);
        roll.admit(&greeting(start, Held::default()), told.clone())
            .expect("the disk works")
            .expect("it is new");
        assert_eq!(begin(&disk).start(), first, "it has not taken part, so this is the same start");
        let mut roll = begin(&disk);
        let (own, counted) = Arrival::own(OWN, first);
        own.verdict.answer(roll.admit(&own.greeting, own.told).expect("the disk works"));
        assert_eq!(block_on(counted), Ok(Ok(())));
        let mut roll = begin(&disk);
        assert_eq!((roll.start().directory, roll.start().generation), (first.directory, 2));
        assert_ne!(roll.start().token, first.token);
        // Another one remembers more, and says so late.
        let second = roll.start();
        let (own, _) = Arrival::own(OWN, second);
        roll.admit(&own.greeting, own.told).expect("the disk works").expect("it is the member itself");
        roll.discount().expect("the disk works");
        let mut roll = begin(&disk);
        assert_eq!(roll.start(), second);
        let older = Start { generation: 3, ..start };
        assert!(roll.admit(&greeting(older, Held::default()), told).expect("the disk works").is_err());
    }
}
