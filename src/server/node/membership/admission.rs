//! The thread that runs [`Admission`] and keeps its two files.
//!
//! The [`member` file](crate::server::node::storage::member_file) is synced at every change. The file `told` holds the positions that peers
//! have acknowledged. It is written once a second and at shutdown, and never synced. It survives a crash of the
//! process, but not always a power failure.

use std::collections::BTreeMap;
use std::{fmt, io};

pub use self::saved_positions as told;
use crate::core::codec::{DecodeError, Reader, Writer};
pub(crate) use crate::core::health::OTHER_CLUSTER_CAUSES;
pub use crate::core::host::admission::LogPosition as Held;
use crate::core::host::admission::{
    Admission, Answer, Claim, Identity, Incarnation, LogPosition, Permit, Record, Refusal,
};
use crate::core::host::metadata::Roster;
use crate::core::machine::Level;
use crate::core::raft::{Index, NodeId, Term};
use crate::server::handoff::{Publisher, Receiver, Responder, Sender, Watch, answer, block_on};
use crate::server::node::process::{Event, Process};
use crate::server::node::storage::disk::{self, Disk, DiskFile};
use crate::server::node::storage::member_file::{self, Found};
use crate::server::node::storage::two_slot::TwoSlotFile;

const POSITIONS_FILE: &str = "told";
const MAGIC: &[u8; 8] = b"DKVTOLD1";

/// Explains that a member of another cluster answered. `dkv doctor` of release 0.1.0 compares this text.
pub const OTHER_CLUSTER: &str =
    "a member of another cluster is there; all that found one have the same names and the same token";

/// Why this member does not talk to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PeerRefusal {
    /// A member of another cluster answers at the peer's address.
    OtherCluster,
    /// The peer was not admitted.
    Admission(Refusal),
}

impl fmt::Display for PeerRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PeerRefusal::OtherCluster => f.write_str(OTHER_CLUSTER),
            PeerRefusal::Admission(refusal) => refusal.fmt(f),
        }
    }
}

pub(crate) type Refusals = BTreeMap<NodeId, PeerRefusal>;

/// What the thread is asked to do. It answers when the result is durable.
pub(crate) enum Command {
    /// See [`Admission::claim`].
    Claim(Incarnation, LogPosition, Responder<Claim>),
    /// See [`Admission::answer`].
    Answer(Claim, Responder<Answer>),
    /// See [`Admission::enter`]. The watch follows what the peer acknowledges on this connection, if anything.
    Enter(Claim, Permit, Option<Watch<LogPosition, ()>>, Responder<bool>),
    /// See [`Admission::has_advanced`].
    HasAdvanced(Claim, Responder<bool>),
    /// See [`Admission::take_back`].
    TakeBack(Claim, Responder<()>),
    /// See [`Admission::hear_acceptance`].
    HearAcceptance(NodeId),
    /// See [`Admission::hear`].
    Hear { peer: NodeId, is_proven: bool, must_stop: Responder<bool> },
    /// See [`Admission::confirm`].
    Confirm(Responder<()>),
    /// See [`Admission::withdraw`].
    Withdraw(Responder<()>),
    /// See [`Admission::reserve`].
    Reserve(u64, Responder<()>),
    /// Record that the cluster has reached this feature level.
    Raise(Level),
    /// Write the positions file.
    SavePositions(Responder<()>),
    /// Whether a member of another cluster answers at this peer's address.
    OtherCluster(NodeId, bool),
}

/// Sends a command and waits for its answer. Returns nothing if the thread has stopped.
pub(crate) async fn ask<T>(
    thread: &Sender<Command>,
    command: impl FnOnce(Responder<T>) -> Command,
) -> Option<T> {
    let (responder, answered) = answer();
    thread.push(command(responder)).ok()?;
    answered.await.ok()
}

/// The positions that peers have acknowledged to the member of this directory, as far as they were saved.
pub fn saved_positions(disk: &impl Disk) -> BTreeMap<NodeId, LogPosition> {
    let Some((_, content)) = TwoSlotFile::open_if_usable(disk, POSITIONS_FILE) else {
        return BTreeMap::new();
    };
    decode_positions(&content)
}

/// A file that is corrupt or has an unknown version counts as empty.
fn decode_positions(content: &[u8]) -> BTreeMap<NodeId, LogPosition> {
    let Some(entries) = content.strip_prefix(MAGIC) else { return BTreeMap::new() };
    read_positions(&mut Reader::new(entries)).unwrap_or_default()
}

fn read_positions(reader: &mut Reader<'_>) -> Result<BTreeMap<NodeId, LogPosition>, DecodeError> {
    let mut positions = BTreeMap::new();
    while reader.remaining() > 0 {
        let member = NodeId(reader.u64()?);
        positions.insert(member, LogPosition { term: Term(reader.u64()?), last: Index(reader.u64()?) });
    }
    Ok(positions)
}

/// An [`Admission`] with its files.
pub(crate) struct AdmissionFiles<F> {
    admission: Admission,
    member_file: Found<F>,
    /// None if the disk had no space for the file.
    positions_file: Option<TwoSlotFile<F>>,
    saved_positions: BTreeMap<NodeId, LogPosition>,
    /// What each peer acknowledges on its latest connection.
    connections: BTreeMap<NodeId, Watch<LogPosition, ()>>,
}

impl<F: DiskFile> AdmissionFiles<F> {
    /// Durably [begins](Admission::begin) an incarnation. `found` is the directory's `member` file, if it has one.
    ///
    /// # Errors
    /// The disk failed, or a new directory's disk is full.
    pub(crate) fn begin(
        disk: &impl Disk<File = F>,
        identity: Identity,
        found: Option<Found<F>>,
        mut random: impl FnMut() -> io::Result<u64>,
    ) -> io::Result<(Self, Incarnation)> {
        let member_file = match found {
            Some(found) => found,
            None => member_file::create(disk, &Record::new(identity, random()?), Level::FIRST)?,
        };
        let (positions_file, saved_positions) = match TwoSlotFile::open_if_usable(disk, POSITIONS_FILE) {
            Some((file, content)) => (Some(file), decode_positions(&content)),
            None => match TwoSlotFile::create(disk, POSITIONS_FILE, MAGIC) {
                Ok(file) => (Some(file), BTreeMap::new()),
                Err(error) if disk::is_full(&error) => (None, BTreeMap::new()),
                Err(error) => return Err(error),
            },
        };
        let (admission, incarnation) =
            Admission::begin(member_file.record.clone(), saved_positions.clone(), random()?);
        let connections = BTreeMap::new();
        let mut files =
            AdmissionFiles { admission, member_file, positions_file, saved_positions, connections };
        files.save(files.member_file.level)?;
        Ok((files, incarnation))
    }

    /// Calls the admission with the latest positions, and makes its record durable if that changed.
    fn change<T>(&mut self, call: impl FnOnce(&mut Admission) -> T) -> io::Result<T> {
        for (peer, connection) in &self.connections {
            self.admission.observe(*peer, connection.latest().version);
        }
        let result = call(&mut self.admission);
        self.save(self.member_file.level)?;
        Ok(result)
    }

    fn save(&mut self, level: Level) -> io::Result<()> {
        let Found { file, record, level: saved_level } = &mut self.member_file;
        if self.admission.record() != record || level > *saved_level {
            *record = self.admission.record().clone();
            *saved_level = level.max(*saved_level);
            file.set(&record.to_bytes(*saved_level))?;
        }
        Ok(())
    }

    /// A failure is ignored here. The log writer finds out whether the disk still works.
    fn save_positions(&mut self) {
        let Some(file) = &mut self.positions_file else { return };
        let positions = self.admission.positions();
        if *positions == self.saved_positions {
            return;
        }
        let mut content = MAGIC.to_vec();
        for (member, LogPosition { term, last }) in positions {
            content.put_u64(member.0);
            content.put_u64(term.0);
            content.put_u64(last.0);
        }
        drop(file.write(&content));
        self.saved_positions.clone_from(positions);
    }

    /// Serves commands until the server stops, and publishes which peers are refused.
    ///
    /// # Errors
    /// The disk failed.
    pub(crate) fn run(
        mut self,
        mut commands: Receiver<Command>,
        roster: &Watch<Index, Roster>,
        process: &Process,
        publisher: Publisher<u64, Refusals>,
    ) -> io::Result<()> {
        let mut batch = Vec::new();
        let mut refused = RefusedPeers { refusals: Refusals::new(), version: 0, publisher, process };
        while block_on(commands.take(&mut batch)).is_ok() {
            for command in batch.drain(..) {
                self.serve(command, roster, &mut refused)?;
            }
        }
        Ok(())
    }

    /// Carries out one command. If the disk fails, the command gets no answer.
    fn serve(
        &mut self,
        command: Command,
        roster: &Watch<Index, Roster>,
        refused: &mut RefusedPeers<'_>,
    ) -> io::Result<()> {
        match command {
            Command::Claim(incarnation, position, responder) => {
                responder.answer(self.admission.claim(incarnation, position));
            }
            Command::Answer(claim, responder) => {
                responder.answer(self.answer_claim(&claim, &roster.latest().value, refused)?);
            }
            Command::Enter(claim, permit, acknowledged, responder) => {
                let has_entered = self.change(|admission| admission.enter(&claim, permit))?;
                if has_entered && let Some(acknowledged) = acknowledged {
                    self.connections.insert(claim.from, acknowledged);
                }
                responder.answer(has_entered);
            }
            Command::HasAdvanced(claim, responder) => {
                responder.answer(self.change(|admission| admission.has_advanced(&claim))?);
            }
            Command::TakeBack(claim, done) => {
                if self.change(|admission| admission.take_back(&claim))? {
                    self.connections.remove(&claim.from);
                    self.save_positions();
                }
                done.answer(());
            }
            Command::HearAcceptance(peer) => self.admission.hear_acceptance(peer),
            Command::Hear { peer, is_proven, must_stop } => {
                let roster = roster.latest().value;
                must_stop.answer(self.admission.hear(peer, is_proven, &roster.configuration));
            }
            Command::Confirm(done) => {
                self.change(Admission::confirm)?;
                done.answer(());
            }
            Command::Withdraw(done) => {
                self.change(Admission::withdraw)?;
                done.answer(());
            }
            Command::Reserve(generation, done) => {
                self.change(|admission| admission.reserve(generation))?;
                done.answer(());
            }
            Command::Raise(level) => self.save(level)?,
            Command::SavePositions(done) => {
                // The empty change takes in what the peers have acknowledged since the last one.
                self.change(|_| ())?;
                self.save_positions();
                done.answer(());
            }
            Command::OtherCluster(peer, true) => {
                refused.insert(peer, PeerRefusal::OtherCluster, &roster.latest().value)
            }
            Command::OtherCluster(peer, false) => refused.remove_other_cluster(peer),
        }
        Ok(())
    }

    /// Decides on a peer's claim, and publishes whether the peer is refused.
    fn answer_claim(
        &mut self,
        claim: &Claim,
        roster: &Roster,
        refused: &mut RefusedPeers<'_>,
    ) -> io::Result<Answer> {
        let from = claim.from;
        // What a removed peer has acknowledged no longer matters.
        self.connections.retain(|peer, _| !roster.has_lost(*peer));
        self.admission.make_room_for(from, roster);

        let answer = self.change(|admission| admission.answer(claim, roster.has_lost(from)))?;
        match answer {
            Answer::Accepted(_) => refused.remove(from),
            Answer::Refused { refusal, .. } => refused.insert(from, PeerRefusal::Admission(refusal), roster),
            Answer::Stranger | Answer::WrongReceiver | Answer::Removed { .. } => {}
        }
        Ok(answer)
    }
}

/// The peers that this member refuses. It publishes each change.
struct RefusedPeers<'a> {
    refusals: Refusals,
    version: u64,
    publisher: Publisher<u64, Refusals>,
    process: &'a Process,
}

impl RefusedPeers<'_> {
    /// Records why a peer is refused, and logs a refused admission.
    fn insert(&mut self, peer: NodeId, refusal: PeerRefusal, roster: &Roster) {
        let known = self.refusals.insert(peer, refusal);
        // A refused peer may be started again and again, so only a new reason is logged.
        if known == Some(refusal) {
            return;
        }
        self.publish();
        if let PeerRefusal::Admission(reason) = refusal {
            let peer = super::label(roster, peer);
            self.process.report(Event::Warning(format!("member {peer} may not take part: {reason}")));
        }
    }

    /// Forgets any refusal of a peer.
    fn remove(&mut self, peer: NodeId) {
        if self.refusals.remove(&peer).is_some() {
            self.publish();
        }
    }

    /// Forgets that another cluster answers at a peer's address. A refused admission stays until the peer is accepted.
    fn remove_other_cluster(&mut self, peer: NodeId) {
        if self.refusals.get(&peer) == Some(&PeerRefusal::OtherCluster) {
            self.remove(peer);
        }
    }

    fn publish(&mut self) {
        self.version += 1;
        self.publisher.publish(self.version, self.refusals.clone());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::node::storage::disk::simulated::SimulatedDisk;

    const PEER: NodeId = NodeId(2);

    fn begin(disk: &SimulatedDisk) -> (AdmissionFiles<<SimulatedDisk as Disk>::File>, Incarnation) {
        let mut next = disk.operations();
        let found = member_file::open(disk).expect("it is intact");
        let random = || {
            next += 1;
            Ok(next)
        };
        AdmissionFiles::begin(disk, Identity { cluster: 1, member: NodeId(1) }, found, random)
            .expect("the disk works")
    }

    #[test]
    fn incarnations_and_positions_survive_a_restart() {
        let disk = SimulatedDisk::new();
        let peer = |generation| Incarnation { directory: 7, generation, token: 70 + generation };
        let at = |last| LogPosition { term: Term(3), last: Index(last) };
        let (mut files, first) = begin(&disk);
        assert_eq!(begin(&disk).1, first, "an unconfirmed start is repeated");
        files.change(Admission::confirm).expect("the disk works");
        files
            .change(|admission| admission.admit(PEER, peer(4), at(0)))
            .expect("the disk works")
            .expect("it is new");
        files.admission.observe(PEER, at(10));
        files.save_positions();
        assert_eq!(saved_positions(&disk), BTreeMap::from([(PEER, at(10))]));

        assert_eq!(begin(&disk).1.generation, first.generation + 1);
        let probe = |generation, position| begin(&disk).0.admission.probe(PEER, peer(generation), position);
        assert_eq!(probe(3, at(10)), Err(Refusal::OlderGeneration { found: 2, known: 4 }));
        assert_eq!(probe(5, at(9)), Err(Refusal::OlderLog { found: at(9), known: at(10) }));
        assert_eq!(probe(5, at(10)), Ok(()));
        // A positions file that a power failure destroyed counts as empty.
        disk.create(POSITIONS_FILE).expect("the disk works");
        assert_eq!((saved_positions(&disk), probe(5, at(9))), (BTreeMap::new(), Ok(())));
    }
}
