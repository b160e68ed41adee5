//! The trace of a run: a hash of all steps and, optionally, one line of text for each. Equal seeds and inputs
//! give equal traces.

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use core::hash::{Hash, Hasher};

use crate::core::raft::{EntryId, Index, MessageKind, NodeId, RequestId, Timer, Vitals};
use crate::core::replica::{Input, Packet};

/// The event that caused a member's step.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Event {
    /// A member started.
    Start,
    /// A Raft message arrived from this member.
    Deliver(NodeId, MessageKind),
    /// A forwarded request or its answer arrived from this member.
    Forward(NodeId),
    /// This many writes became durable.
    Sync(u32),
    /// A timer fired.
    Timeout(Timer),
    /// A client submitted a request.
    Request,
    /// A client cancelled a request.
    Cancel(RequestId),
    /// The state machine applied the entries up to this index.
    Applied(Index),
    /// An operator requested a snapshot.
    Compact,
    /// The snapshot that ends at this entry was written.
    SnapshotWritten(EntryId),
    /// An incoming snapshot was installed (`true`) or rejected (`false`).
    SnapshotArrived(EntryId, bool),
    /// The member crashed, keeping this many unsynced writes.
    Crash(usize),
}

impl Event {
    /// Returns the event that describes `input`.
    #[must_use]
    pub fn of<C, A>(input: &Input<C, A>) -> Event {
        match input {
            Input::Packet(Packet::Raft { envelope, .. }) => {
                Event::Deliver(envelope.from, envelope.message.kind())
            }
            Input::Packet(Packet::Forward { from, .. }) => Event::Forward(*from),
            Input::Timeout(timer) => Event::Timeout(*timer),
            Input::Persisted(count) => Event::Sync(*count),
            Input::Request(_) => Event::Request,
            Input::Cancel(request) => Event::Cancel(*request),
            Input::Applied { last, .. } => Event::Applied(*last),
            Input::Compact => Event::Compact,
            Input::SnapshotWritten { last, .. } => Event::SnapshotWritten(*last),
            Input::SnapshotInstalled(last) => Event::SnapshotArrived(*last, true),
            Input::SnapshotRejected(last) => Event::SnapshotArrived(*last, false),
        }
    }
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Event::Start => f.write_str("start"),
            Event::Deliver(from, kind) => write!(f, "{kind:?} from {from}"),
            Event::Forward(from) => write!(f, "forward from {from}"),
            Event::Sync(count) => write!(f, "sync {count}"),
            Event::Timeout(timer) => write!(f, "timeout {timer:?}"),
            Event::Request => f.write_str("request"),
            Event::Cancel(request) => write!(f, "cancel {request:?}"),
            Event::Applied(index) => write!(f, "applied {index}"),
            Event::Compact => f.write_str("compact"),
            Event::SnapshotWritten(last) => write!(f, "snapshot written {last}"),
            Event::SnapshotArrived(last, true) => write!(f, "snapshot installed {last}"),
            Event::SnapshotArrived(last, false) => write!(f, "snapshot rejected {last}"),
            Event::Crash(kept) => write!(f, "crash keeping {kept}"),
        }
    }
}

/// The hash and step count of a run, with its trace lines if they are recorded.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Trace {
    hash: Fnv,
    steps: u64,
    lines: Option<Vec<String>>,
}

impl Trace {
    pub(super) fn new(with_lines: bool) -> Trace {
        Trace { hash: Fnv::default(), steps: 0, lines: with_lines.then(Vec::new) }
    }

    pub(super) fn record(
        &mut self,
        time_ms: u64,
        id: NodeId,
        event: &Event,
        after: Option<Vitals>,
        line: impl FnOnce() -> String,
    ) {
        self.steps += 1;
        (time_ms, id, event, after).hash(&mut self.hash);
        if let Some(lines) = &mut self.lines {
            lines.push(line());
        }
    }

    /// Returns a hash of all events so far and the states that they led to. It is a variant of FNV-1a.
    #[must_use]
    pub fn hash(&self) -> u64 {
        self.hash.finish()
    }

    /// Returns the number of events.
    #[must_use]
    pub fn steps(&self) -> u64 {
        self.steps
    }

    /// Takes the lines recorded since the last call.
    pub fn take_lines(&mut self) -> Vec<String> {
        self.lines.as_mut().map(core::mem::take).unwrap_or_default()
    }
}

/// FNV-1a, 64 bits, a word at a time where it can: stable across runs and platforms, and in no way secure.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Fnv(u64);

impl Default for Fnv {
    fn default() -> Fnv {
        Fnv(0xCBF2_9CE4_8422_2325)
    }
}

impl Hasher for Fnv {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = (self.0 ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01B3);
        }
    }

    // A word at a time: events and vitals are words, and byte-wise FNV would dominate a step.

    fn write_u64(&mut self, word: u64) {
        self.0 = (self.0 ^ word).wrapping_mul(0x0100_0000_01B3);
        self.0 ^= self.0 >> 32;
    }

    fn write_u8(&mut self, word: u8) {
        self.write_u64(u64::from(word));
    }

    fn write_u32(&mut self, word: u32) {
        self.write_u64(u64::from(word));
    }

    fn write_usize(&mut self, word: usize) {
        self.write_u64(word as u64);
    }

    fn write_isize(&mut self, word: isize) {
        self.write_u64(word as u64);
    }
}
