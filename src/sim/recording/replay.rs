//! Replays one member's recording with the production code, and compares the effects of each step.

use alloc::boxed::Box;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;

use super::format::{Start, Step};
use super::output::{Output, Part};
use super::{Effects, Input};
use crate::core::kv::Response;
use crate::core::raft::{Bytes, Durable, Index, NodeId, Raft, Term, Vitals};
use crate::core::replica::{Replica, Rules};
use crate::sim::cluster::trace::Event;

/// A replica that does what another one did.
#[derive(Clone, Debug)]
pub struct Replay<R = Raft> {
    replica: Replica<Bytes, Response, R>,
    steps: u64,
    /// There to be used again.
    buffer: Vec<u8>,
}

/// A step that comes out differently from what was recorded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    /// Which step, from 1; the start is 0.
    pub step: u64,
    /// What happened.
    pub event: Event,
    /// The parts that differ.
    pub parts: Vec<Unequal>,
}

/// A part of what a step asked for, on both sides.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unequal {
    /// Which part.
    pub part: Part,
    /// The checksum of what was recorded; nothing if there was none.
    pub recorded: Option<u32>,
    /// What it is now; nothing if there is none.
    pub replayed: Option<String>,
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        /// Enough to recognise it.
        const SHOWN_CHARS: usize = 1000;
        write!(f, "step {} ({}) differs from the recording:", self.step, self.event)?;
        for Unequal { part, recorded, replayed } in &self.parts {
            write!(f, "\n  {part}: recorded ")?;
            match recorded {
                Some(checksum) => write!(f, "checksum {checksum:08x}")?,
                None => f.write_str("nothing")?,
            }
            match replayed {
                Some(text) if text.chars().count() > SHOWN_CHARS => {
                    let shown: String = text.chars().take(SHOWN_CHARS).collect();
                    write!(f, ", replayed {shown}…")?;
                }
                Some(text) => write!(f, ", replayed {text}")?,
                None => f.write_str(", replayed nothing")?,
            }
        }
        Ok(())
    }
}

impl core::error::Error for Difference {}

impl<R: Rules> Replay<R> {
    /// Starts the replica from what it started from.
    ///
    /// # Errors
    /// It asks for something else than it did then.
    pub fn start(start: &Start, disk: &Durable<Bytes>) -> Result<(Replay<R>, Effects), Box<Difference>> {
        let Start { member, limits, snapshots, applied, output, .. } = start;
        let (replica, effects) = Replica::restore(*member, *limits, *snapshots, disk, *applied);
        let mut replay = Replay { replica, steps: 0, buffer: Vec::new() };
        replay.compare(Event::Start, *output, &effects)?;
        Ok((replay, effects))
    }

    /// Takes the next step. One that the replica did not survive has nothing to be compared with.
    ///
    /// # Errors
    /// The replica asks for something else than it did then.
    pub fn step(&mut self, step: Step) -> Result<Effects, Box<Difference>> {
        self.steps += 1;
        let event = Event::of(&step.input);
        let effects = self.replica.step(step.input);
        if let Some(output) = step.output {
            self.compare(event, output, &effects)?;
        }
        Ok(effects)
    }

    /// The replica as it was then.
    #[must_use]
    pub fn replica(&self) -> &Replica<Bytes, Response, R> {
        &self.replica
    }

    /// How many steps it has taken.
    #[must_use]
    pub fn steps(&self) -> u64 {
        self.steps
    }

    fn compare(&mut self, event: Event, recorded: Output, effects: &Effects) -> Result<(), Box<Difference>> {
        let replayed = Output::of(effects, &mut self.buffer);
        if replayed == recorded {
            return Ok(());
        }
        let parts = recorded.differences(replayed).map(|part| Unequal {
            part,
            recorded: recorded.part(part),
            replayed: part.describe(effects),
        });
        Err(Box::new(Difference { step: self.steps, event, parts: parts.collect() }))
    }
}

/// What a member lived through, in numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Story {
    /// The term in which it started.
    pub first_term: Term,
    /// The term in which it is.
    pub last_term: Term,
    /// How often it campaigned.
    pub campaigns: u64,
    /// How often it was elected.
    pub elections_won: u64,
    /// Up to where it knows the log to be committed.
    pub commit: Index,
    last: Vitals,
}

impl Story {
    /// The story of a member that has just started.
    #[must_use]
    pub fn begin<R: Rules>(replay: &Replay<R>) -> Story {
        let last = Vitals::of(replay.replica.node());
        let term = last.hard_state.term;
        let commit = last.commit;
        Story { first_term: term, last_term: term, campaigns: 0, elections_won: 0, commit, last }
    }

    /// Looks at what a step changed.
    pub fn note<R: Rules>(&mut self, replay: &Replay<R>) {
        let now = Vitals::of(replay.replica.node());
        let is_own = |vote: Option<NodeId>| vote == Some(now.id);
        let is_new_term = now.hard_state.term > self.last_term;
        self.campaigns += u64::from(is_new_term && is_own(now.hard_state.voted_for));
        self.elections_won += u64::from(now.leads.is_some() && now.leads != self.last.leads);
        self.last_term = now.hard_state.term;
        self.commit = now.commit;
        self.last = now;
    }
}

/// What happened, for a person: an input in a few words.
#[must_use]
pub fn describe(input: &Input) -> String {
    Event::of(input).to_string()
}
