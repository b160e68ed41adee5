//! Merges the recordings of several members into a causal order.
//!
//! Each member's steps keep their order, and a message is received after it is sent. No member can
//! distinguish the orders that satisfy this. A [`Plan`] holds these constraints and breaks ties by the
//! members' clocks. [`Reels`] reads the files in that order for [`Together`](super::together::Together).
//!
//! A killed server loses the end of its recording, and a member may have run before it recorded. Its next
//! recording gives the resulting disk state. Messages sent during such a gap are accepted without a matching
//! send, and counted. A member's replay ends when it receives a message sent after the sender's last
//! recording.
//!
//! If clocks differ by more than the duration of a restart, a message may be wrongly treated as unrecorded,
//! and the replay ends early.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;
use core::fmt;
use core::hash::{Hash, Hasher};

use super::format::{End, Recording, Source, Start, Step};
use super::replay::Replay;
use super::{Effects, Input};
use crate::core::raft::{Bytes, Durable, Envelope, Message, NodeId, Raft, Refusal};
use crate::core::replica::{Failure, Forward, Packet};
use crate::sim::cluster::trace::{Event, Fnv};

/// What a member started from.
pub type Life = Arc<(Start, Durable<Bytes>)>;

/// Something that happened to a member.
#[derive(Clone, Debug)]
pub enum Happening {
    /// It starts.
    Start(Life),
    /// It takes a step.
    Step(Step),
    /// It is gone, and this is what its disk holds when it starts again.
    Gone(Life),
}

impl Happening {
    /// When, in microseconds since 1970 by the member's clock, if that is known.
    #[must_use]
    pub fn time_us(&self) -> Option<u64> {
        match self {
            Happening::Start(life) => Some(life.0.started_us),
            Happening::Step(step) => Some(step.time_us),
            Happening::Gone(_) => None,
        }
    }
}

impl fmt::Display for Happening {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Happening::Start(_) => Event::Start.fmt(f),
            Happening::Step(step) => Event::of(&step.input).fmt(f),
            Happening::Gone(_) => f.write_str("down"),
        }
    }
}

/// A recording that does not come to its end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Broken {
    /// Which one, as they were given.
    pub file: usize,
    /// What is wrong with it.
    pub reason: String,
}

impl Broken {
    fn new(file: usize, reason: impl fmt::Display) -> Broken {
        Broken { file, reason: reason.to_string() }
    }
}

// --- in which order ----------------------------------------------------------------------------------

/// What must have happened before: so many things to this member.
type Needs = Option<(u32, u32)>;

/// What no recording has ever happens.
const NEVER: u32 = u32::MAX;

/// A message that is in no recording, by its time, belongs to the end of its sender's last one if that ends no later than
/// this before; clocks differ a little.
const CLOCKS_APART_US: u64 = 500_000;

/// The recordings of one member.
#[derive(Clone, Debug)]
struct Track {
    id: NodeId,
    /// The files, in the order of their starts, and how many things had happened when each began.
    lives: Vec<(usize, u32)>,
    /// When each thing happened, and what it needs.
    events: Vec<(u64, Needs)>,
}

/// What happened to the members of a cluster, as an order of which only a part is fixed.
#[derive(Clone, Debug)]
pub struct Plan {
    tracks: Vec<Track>,
    /// Messages that are in no recording.
    pub unseen: u64,
}

/// What a look at one file finds.
struct Survey {
    file: usize,
    start: Start,
    end: End,
    /// Of each step when it happened, and the message that it took.
    steps: Vec<(u64, Option<Taken>)>,
    /// The first step in which each name left; the start is 0.
    sent: BTreeMap<u64, u32>,
}

/// The sender of a received message, and the names of the message's parts.
type Taken = (NodeId, Vec<u64>);

/// Names a message between two members, or a part of one.
fn name_of(from: NodeId, to: NodeId, content: impl Hash) -> u64 {
    let mut name = Fnv::default();
    (from, to).hash(&mut name);
    content.hash(&mut name);
    name.finish()
}

/// Names the parts of a Raft message. A server [joins](crate::core::host::turn) appends, so the parts of one may come from
/// several steps. They are each entry with its predecessor, and the commit index with the last entry.
fn names_of_message(envelope: &Envelope<Bytes>) -> Vec<u64> {
    let Envelope { from, to, term, message } = envelope;
    let Message::AppendEntries { prev, entries, leader_commit } = message else {
        return vec![name_of(*from, *to, envelope)];
    };
    let mut names = Vec::with_capacity(entries.len() + 1);
    let mut previous = *prev;
    for entry in entries {
        names.push(name_of(*from, *to, (term, previous, entry)));
        previous = entry.id;
    }
    names.push(name_of(*from, *to, (term, previous, leader_commit, entries.is_empty())));
    names
}

fn taken_from(input: &Input) -> Option<Taken> {
    let Input::Packet(packet) = input else { return None };
    match packet {
        Packet::Raft { envelope, .. } => Some((envelope.from, names_of_message(envelope))),
        // The executor says this, and not the replica.
        Packet::Forward {
            forward: Forward::Answer { outcome: Err(Failure::Refused(Refusal::NoRoom)), .. },
            ..
        } => None,
        Packet::Forward { from, to, forward } => Some((*from, vec![name_of(*from, *to, forward)])),
    }
}

impl Survey {
    /// Replays a recording, and notes the messages that each step received and sent.
    fn of(file: usize, source: impl Source) -> Result<Survey, Broken> {
        let (start, disk, mut recording) =
            Recording::open(source).map_err(|error| Broken::new(file, error))?;
        let id = start.member;
        let mut steps = Vec::new();
        let mut sent = BTreeMap::new();
        let mut note = |number: u32, effects: &Effects| {
            let messages = effects.messages.iter().flat_map(names_of_message);
            let forwards = effects.forwards.iter().map(|(to, forward)| name_of(id, *to, forward));
            messages.chain(forwards).for_each(|name| {
                sent.entry(name).or_insert(number);
            });
        };
        let (mut replay, effects) =
            Replay::<Raft>::start(&start, &disk).map_err(|difference| Broken::new(file, difference))?;
        note(0, &effects);
        while let Some(step) = recording.step().map_err(|error| Broken::new(file, error))? {
            steps.push((step.time_us, taken_from(&step.input)));
            let effects = replay.step(step).map_err(|difference| Broken::new(file, difference))?;
            let number = u32::try_from(steps.len())
                .map_err(|_| Broken::new(file, "the recording has too many steps"))?;
            note(number, &effects);
        }
        let end = recording.end().unwrap_or(End::Torn { rest_bytes: 0 });
        Ok(Survey { file, start, end, steps, sent })
    }

    /// The first step by which all these names had left.
    fn step_of(&self, names: &[u64]) -> Option<u32> {
        names.iter().try_fold(0, |latest, name| Some(latest.max(*self.sent.get(name)?)))
    }

    /// Whether nothing of what the member did since this start is missing.
    fn is_whole(&self) -> bool {
        matches!(self.end, End::Stopped | End::Panicked)
    }

    fn last_us(&self) -> u64 {
        self.steps.last().map_or(self.start.started_us, |(time_us, _)| *time_us)
    }
}

impl Plan {
    /// Looks at recordings, of which `open` opens the one with a number. Each is [replayed](super::replay) alone.
    ///
    /// # Errors
    /// One of them cannot be read, comes out differently, or is there twice.
    pub fn of<S: Source>(files: usize, open: impl Fn(usize) -> Result<S, String>) -> Result<Plan, Broken> {
        let mut members: BTreeMap<NodeId, Vec<Survey>> = BTreeMap::new();
        for file in 0..files {
            let survey = Survey::of(file, open(file).map_err(|reason| Broken { file, reason })?)?;
            members.entry(survey.start.member).or_default().push(survey);
        }
        for lives in members.values_mut() {
            lives.sort_by_key(|survey| survey.start.started_us);
            let mut pairs = lives.windows(2);
            if let Some(pair) = pairs.find(|pair| pair[0].start.started_us == pair[1].start.started_us) {
                let reason = "the recording duplicates another one in the list".into();
                return Err(Broken { file: pair[1].file, reason });
            }
        }
        let mut tracks: Vec<Track> = members.iter().map(|(id, lives)| Track::of(*id, lives)).collect();
        let begun: Vec<Vec<u32>> =
            tracks.iter().map(|track| track.lives.iter().map(|(_, first)| *first).collect()).collect();
        let mut unseen = 0;
        for (track, lives) in tracks.iter_mut().zip(members.values()) {
            for (survey, (_, first)) in lives.iter().zip(&track.lives) {
                for (event, (time_us, taken)) in (*first as usize + 1..).zip(&survey.steps) {
                    let Some((from, names)) = taken else { continue };
                    let Some((sender, others)) = members
                        .iter()
                        .enumerate()
                        .find_map(|(at, (id, lives))| (id == from).then_some((at, lives)))
                    else {
                        unseen += 1;
                        continue;
                    };
                    let needs = needs_of(others, &begun[sender], names, *time_us);
                    unseen += u64::from(needs.is_none_or(|count| count == NEVER));
                    track.events[event].1 = needs.map(|count| (sender as u32, count));
                }
            }
        }
        let mut plan = Plan { tracks, unseen };
        plan.break_circles();
        Ok(plan)
    }

    /// Who started again may say what it had said before, in what is missing of the recording until then. Then it looks as if
    /// somebody had heard it too early, and members could wait for each other in a circle.
    fn break_circles(&mut self) {
        let mut happened = vec![0; self.tracks.len()];
        loop {
            while let Some(member) = self.next(&happened) {
                happened[member] += 1;
            }
            let early =
                (0..self.tracks.len()).filter_map(|member| self.earliest_in_circle(&happened, member));
            let Some((_, member)) = early.max() else { return };
            self.tracks[member].events[happened[member] as usize].1 = None;
            self.unseen += 1;
        }
    }

    /// If members wait for each other in a circle from this one on, who takes a message the longest before it left, by the
    /// clocks, and how long.
    fn earliest_in_circle(&self, happened: &[u32], first: usize) -> Option<(u64, usize)> {
        let mut member = first;
        let mut earliest = (0, first);
        for _ in 0..self.tracks.len() {
            let (time_us, needs) = self.tracks[member].events.get(happened[member] as usize)?;
            let (other, count) = (*needs)?;
            let (left_us, _) = self.tracks[other as usize].events.get(count as usize - 1)?;
            earliest = earliest.max((left_us.saturating_sub(*time_us), member));
            member = other as usize;
            if member == first {
                return Some(earliest);
            }
        }
        None
    }

    /// The members, in the order in which they are counted here.
    pub fn members(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.tracks.iter().map(|track| track.id)
    }

    /// How many things happened to a member.
    #[must_use]
    pub fn length(&self, member: usize) -> usize {
        self.tracks[member].events.len()
    }

    /// Whether the next thing may happen to a member when so many have `happened` to each.
    #[must_use]
    pub fn may_happen(&self, happened: &[u32], member: usize) -> bool {
        let next = self.tracks[member].events.get(happened[member] as usize);
        next.is_some_and(|(_, needs)| needs.is_none_or(|(other, count)| happened[other as usize] >= count))
    }

    /// To whom something happens next by the clocks, of those to whom something may.
    #[must_use]
    pub fn next(&self, happened: &[u32]) -> Option<usize> {
        let possible = (0..self.tracks.len()).filter(|member| self.may_happen(happened, *member));
        possible.min_by_key(|member| self.tracks[*member].events[happened[*member] as usize].0)
    }
}

/// What must have happened to the sender of a message, in which the lives in `others` began at `begun`, before it can be taken at this time.
fn needs_of(others: &[Survey], begun: &[u32], names: &[u64], time_us: u64) -> Option<u32> {
    let mut lives = others.iter().zip(begun);
    if let Some(sent_at) = lives.find_map(|(survey, first)| Some(first + survey.step_of(names)?)) {
        return Some(sent_at + 1);
    }
    // It left while nothing was recorded: before the first start, or after what is left of a recording. It may have been on its way
    // while its sender started again, so that is not always the recording of this time.
    let has_ended = |survey: &Survey| {
        let is_over = survey.last_us() <= time_us + CLOCKS_APART_US;
        is_over && survey.start.started_us <= time_us && !survey.is_whole()
    };
    let life = others.iter().rposition(has_ended)?;
    // The last of what happened in it is that the member was gone.
    Some(begun.get(life + 1).copied().unwrap_or(NEVER))
}

impl Track {
    fn of(id: NodeId, surveys: &[Survey]) -> Track {
        let mut lives = Vec::new();
        let mut events = Vec::new();
        for (at, survey) in surveys.iter().enumerate() {
            lives.push((survey.file, events.len() as u32));
            events.push((survey.start.started_us, None));
            events.extend(survey.steps.iter().map(|(time_us, _)| (*time_us, None)));
            if at + 1 < surveys.len() {
                events.push((survey.last_us(), None));
            }
        }
        Track { id, lives, events }
    }
}

/// Reads what happened to each member, one thing after the other.
pub struct Reels<S, O> {
    open: O,
    reels: Vec<Reel<S>>,
}

struct Reel<S> {
    /// The files that were not begun.
    files: VecDeque<usize>,
    /// The file that is being read, and its number.
    recording: Option<(usize, Recording<S>)>,
    /// The one that comes next, of which the start was read.
    next: Option<(usize, Life, Recording<S>)>,
}

impl<S: Source, O: Fn(usize) -> Result<S, String>> Reels<S, O> {
    /// The files of a plan from their beginning, opened as for [`Plan::of`].
    pub fn new(plan: &Plan, open: O) -> Reels<S, O> {
        let files = plan.tracks.iter().map(|track| track.lives.iter().map(|(file, _)| *file).collect());
        let reels = files.map(|files| Reel { files, recording: None, next: None }).collect();
        Reels { open, reels }
    }

    /// The next thing that happened to a member, to whom there is one.
    ///
    /// # Errors
    /// A file is not any more what it was for the plan.
    pub fn next(&mut self, member: usize) -> Result<Happening, Broken> {
        let Reels { open, reels } = self;
        let reel = &mut reels[member];
        if let Some((file, recording)) = &mut reel.recording {
            let step = recording.step().map_err(|error| Broken::new(*file, error))?;
            if let Some(step) = step {
                return Ok(Happening::Step(step));
            }
            reel.recording = None;
            reel.read_start(open)?;
            if let Some((_, life, _)) = &reel.next {
                return Ok(Happening::Gone(Arc::clone(life)));
            }
        }
        reel.read_start(open)?;
        let (file, life, recording) = reel
            .next
            .take()
            .ok_or_else(|| Broken { file: 0, reason: "this member has no more recorded events".into() })?;
        reel.recording = Some((file, recording));
        Ok(Happening::Start(life))
    }
}

impl<S: Source> Reel<S> {
    fn read_start(&mut self, open: &impl Fn(usize) -> Result<S, String>) -> Result<(), Broken> {
        if self.next.is_none()
            && let Some(file) = self.files.pop_front()
        {
            let source = open(file).map_err(|reason| Broken { file, reason })?;
            let (start, disk, recording) =
                Recording::open(source).map_err(|error| Broken::new(file, error))?;
            self.next = Some((file, Arc::new((start, disk)), recording));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::raft::{Entry, EntryId, Index, Payload, Term};

    /// The names of an append with one command for each letter.
    fn append(prev_term: u64, prev_index: u64, commands: &str, commit: u64) -> Vec<u64> {
        let entry = |(index, command): (u64, u8)| Entry {
            id: EntryId::new(Term(2), Index(index)),
            payload: Payload::Command(Bytes::from(vec![command])),
        };
        let entries = (prev_index + 1..).zip(commands.bytes()).map(entry).collect();
        let prev = EntryId::new(Term(prev_term), Index(prev_index));
        let message = Message::AppendEntries { prev, entries, leader_commit: Index(commit) };
        names_of_message(&Envelope { from: NodeId(0), to: NodeId(1), term: Term(2), message })
    }

    #[test]
    fn a_joined_append_counts_as_sent_only_if_all_its_parts_were() {
        let sent = [append(1, 4, "ab", 3), append(2, 6, "c", 4)].concat();
        let was_sent = |names: Vec<u64>| names.iter().all(|name| sent.contains(name));
        assert!(was_sent(append(1, 4, "abc", 4)));
        assert!(!was_sent(append(2, 4, "abc", 4)), "another predecessor");
        assert!(!was_sent(append(1, 4, "xbc", 4)), "another first entry");
        assert!(!was_sent(append(1, 4, "abc", 5)), "another commit index");
        assert!(!was_sent(append(2, 7, "", 4)), "no entries");
    }

    /// Members with the times of what happened to them, and for each thing the member and the number of things that it needs.
    fn plan(tracks: &[&[(u64, Needs)]]) -> Plan {
        let track = |(id, events): (usize, &&[(u64, Needs)])| Track {
            id: NodeId(id as u64),
            lives: vec![(id, 0)],
            events: events.to_vec(),
        };
        Plan { tracks: tracks.iter().enumerate().map(track).collect(), unseen: 0 }
    }

    fn run(plan: &Plan) -> Vec<usize> {
        let mut happened = vec![0; plan.tracks.len()];
        let mut order = Vec::new();
        while let Some(member) = plan.next(&happened) {
            happened[member] += 1;
            order.push(member);
        }
        order
    }

    /// The first member starts again and says at 30 what it had said before, which the second has heard at 10.
    #[test]
    fn a_message_that_was_said_again_stops_nobody() {
        let first = [(0, None), (20, Some((1, 2))), (30, None)];
        let second = [(0, None), (10, Some((0, 3)))];
        let mut plan = plan(&[&first, &second]);
        assert_eq!(run(&plan), [0, 1], "each waits for the other");
        plan.break_circles();
        assert_eq!((run(&plan), plan.unseen), (vec![0, 1, 1, 0, 0], 1));
        assert_eq!(plan.tracks[0].events[1].1, Some((1, 2)), "what is possible is kept");
    }

    #[test]
    fn what_left_after_a_recording_ends_is_waited_for() {
        let first = [(0, None), (20, Some((1, 2)))];
        let second = [(0, None), (10, Some((0, NEVER)))];
        let mut plan = plan(&[&first, &second]);
        plan.break_circles();
        assert_eq!((run(&plan), plan.unseen), (vec![0, 1], 0));
    }
}
