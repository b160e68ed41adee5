//! Ghost state: the guarantees given to clients, which no member stores and later steps must keep.
//!
//! They fit in one word of the state. `oracle.rs` checks what follows from an answer alone, when it is given.

use dkv::cluster::invariants::Ledger;
use dkv::raft::{Entry, EntryId, Message, Payload};
use dkv::replica::{Failure, Forward};

use crate::cluster::member::ClientAnswer;
use crate::configurations::{Configuration, LAST_PROPOSAL, READS_MAX};
use crate::inputs::commands::{Command, Packet};
use crate::inputs::requests;
use crate::properties::{ANSWERS_ARE_TRUE, PropertyFailure};

/// The guarantees that clients hold.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Promises {
    /// For each pending read, one more than the last committed index when it began. Other reads have 0.
    pub floors: [u8; READS_MAX],
    /// The proposals that were retried, one bit for each number.
    retried: u16,
    /// The proposals whose clients were told that they never take effect, while a copy was still in flight.
    denied: u16,
}

fn bit(proposal: usize) -> u16 {
    1 << proposal
}

impl Promises {
    /// Packs all fields into one word, for hashing.
    pub(crate) fn word(self) -> u64 {
        let Promises { floors, retried, denied } = self;
        u64::from(denied) << 48 | u64::from(retried) << 32 | u64::from(u32::from_le_bytes(floors))
    }

    /// Whether a proposal was retried.
    pub(crate) fn is_retried(self, proposal: usize) -> bool {
        self.retried & bit(proposal) != 0
    }

    /// Records a retry. The new attempt may take effect, so an earlier denial no longer binds.
    pub(crate) fn retry(&mut self, proposal: usize) {
        self.retried |= bit(proposal);
        self.denied &= !bit(proposal);
    }

    /// Records an answer to a client, given the committed log and the packets in flight.
    pub(crate) fn answer<'a>(
        &mut self,
        told: &ClientAnswer,
        configuration: &Configuration,
        ledger: &Ledger<Command>,
        mut packets: impl Iterator<Item = &'a Packet>,
    ) {
        let request = told.answer.request;
        if let Some(read) = requests::read_of(request) {
            self.floors[read] = 0;
        }

        // The oracle has checked the logs, but a packet in flight could still commit the proposal. Only that case is
        // recorded, so that other failures do not multiply the states.
        if let Err(Failure::Refused(_) | Failure::Lost) = told.answer.outcome
            && let Some(proposal) = requests::proposal_of(request)
            && let Some(asked) = configuration.asked(request)
            && !self.is_retried(proposal)
            && packets.any(|packet| may_commit(packet, asked, ledger))
        {
            self.denied |= bit(proposal);
        }
    }

    /// Checks that no denied proposal is committed.
    #[inline]
    pub(crate) fn check(
        self,
        configuration: &Configuration,
        ledger: &Ledger<Command>,
    ) -> Result<(), PropertyFailure> {
        if self.denied == 0 { Ok(()) } else { self.check_denied(configuration, ledger) }
    }

    /// Checks that no proposal is committed whose client was told that it never would be.
    fn check_denied(
        self,
        configuration: &Configuration,
        ledger: &Ledger<Command>,
    ) -> Result<(), PropertyFailure> {
        let is_committed = |proposal: &u8| {
            let asked = configuration.command(*proposal);
            ledger.entries().any(|entry| is_of(entry, asked))
        };
        let mut denied =
            (1..=LAST_PROPOSAL).filter(|proposal| self.denied & bit(usize::from(*proposal)) != 0);
        denied.find(is_committed).map_or(Ok(()), |proposal| {
            let detail =
                format!("proposal {proposal} is committed, but its client was told that it never would be");
            Err(PropertyFailure { property: ANSWERS_ARE_TRUE, detail })
        })
    }
}

fn is_of(entry: &Entry<Command>, asked: Command) -> bool {
    matches!(entry.payload, Payload::Command(command) if command == asked)
}

/// Whether delivering `packet` could still lead to a commit of `asked`.
fn may_commit(packet: &Packet, asked: Command, ledger: &Ledger<Command>) -> bool {
    match packet {
        Packet::Forward { forward: Forward::Propose { command, .. }, .. } => *command == asked,
        Packet::Raft { envelope, .. } => match &envelope.message {
            Message::AppendEntries { entries, .. } => {
                entries.iter().any(|entry| is_of(entry, asked) && !is_dead(entry.id, ledger))
            }
            _ => false,
        },
        Packet::Forward { .. } => false,
    }
}

/// Whether an entry can never be committed: another entry is committed at its index, or an entry of a later term is
/// committed before it.
pub(crate) fn is_dead(entry: EntryId, ledger: &Ledger<Command>) -> bool {
    match ledger.entry(entry.index) {
        Some(other) => other.id != entry,
        None => ledger.last().term > entry.term,
    }
}
