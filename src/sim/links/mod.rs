//! Deterministic simulation of three linked clusters.
//!
//! Each region is a [`Cluster`](crate::cluster::Cluster) of three production replicas that apply the commands of
//! [`crate::geo`]. Pulls start from any replica's cursor, and any replica answers them, so both may be stale. A
//! [`Region`] follows the committed log of each cluster, and checks every entry.
//!
//! | phase | what happens |
//! |---|---|
//! | faults | whole regions and single links are cut; batches are lost, late and repeated; replicas crash; clocks jump |
//! | recovery | no faults and no writes, until no batch has news; the regions must then hold the same values |
//!
//! In every third run an operator also ends links and adds them again.
//!
//! Not simulated: the server's own pullers, restores, and the engines on disk.

mod region;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

pub use self::region::{PREFIX, Region, Writes, check_convergence, raise, unlink, write};
use super::group::{Group, IN_MEMORY, REPLICAS};
use super::isolation::Anomaly;
use super::shards::{Report, SmallPages};
use crate::codec::to_bytes;
use crate::geo::{self, Batch, Command, Reply, State};
use crate::kv::View;
use crate::machine::{self, Level, Meta};
use crate::random::Random;
use crate::shard::Request;

const REGIONS: usize = 3;
const KEYS: u64 = 6;

/// The step of virtual time.
const TICK_MS: u64 = 2;

/// The length of the fault phase.
const FAULTS_MS: u64 = 4000;

/// How long the set-up and the recovery phase may take.
const RECOVERY_MS: u64 = 60_000;

/// The production rules, except that a few keys already take several batches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SmallBatches;

impl geo::Rules for SmallBatches {}

/// All pairs of a source and a target.
fn pairs() -> impl Iterator<Item = (usize, usize)> {
    (0..REGIONS).flat_map(|from| (0..REGIONS).map(move |to| (from, to))).filter(|(from, to)| from != to)
}

/// The simulation of one seed.
pub struct Run {
    random: Random,
    now_ms: u64,
    has_faults: bool,
    /// Whether the links stay as they are.
    is_strict: bool,
    groups: [Group<SmallPages, ()>; REGIONS],
    regions: [Region; REGIONS],
    /// How far each region's clock is ahead.
    skews_ms: [u64; REGIONS],
    /// Until when each link is cut.
    cuts: BTreeMap<(usize, usize), u64>,
    /// The batches under way, each with its time of arrival and its target.
    batches: BTreeSet<(u64, usize, Batch)>,
    writes: Writes,
    report: Report,
    trace: Option<Vec<String>>,
}

impl Run {
    /// Prepares a run. With `is_traced` it keeps a line for every entry and fault.
    #[must_use]
    pub fn new(seed: u64, is_traced: bool) -> Run {
        let mut random = Random::new(seed);
        Run {
            now_ms: 0,
            has_faults: false,
            is_strict: !seed.is_multiple_of(3),
            groups: core::array::from_fn(|_| Group::new(&mut random)),
            regions: core::array::from_fn(|_| Region::with_sizes(super::group::SIZES)),
            skews_ms: [0; REGIONS],
            cuts: BTreeMap::new(),
            batches: BTreeSet::new(),
            writes: Writes::new(),
            report: Report::default(),
            trace: is_traced.then(Vec::new),
            random,
        }
    }

    /// Runs all phases.
    pub fn run(&mut self) -> Report {
        self.report.violations = Vec::from_iter(self.run_phases().err());
        self.report.steps = self.groups.iter().map(Group::steps).sum();
        self.count("writes", self.writes.len() as u64);
        core::mem::take(&mut self.report)
    }

    /// Takes the lines of a traced run.
    pub fn take_trace(&mut self) -> Vec<String> {
        self.trace.take().unwrap_or_default()
    }

    fn run_phases(&mut self) -> Result<(), Anomaly> {
        self.recover()?;
        self.has_faults = true;
        for _ in 0..FAULTS_MS / TICK_MS {
            self.disturb();
            self.tick()?;
        }
        self.has_faults = false;
        self.recover()?;
        check_convergence(&self.regions.each_ref(), &self.writes, self.is_strict)
    }

    /// Links all regions, and waits until nothing is left to do.
    fn recover(&mut self) -> Result<(), Anomaly> {
        let deadline_ms = self.now_ms + RECOVERY_MS;
        while self.now_ms < deadline_ms {
            (0..20).try_for_each(|_| self.tick())?;
            if self.link_all() && self.is_quiescent() {
                return Ok(());
            }
        }
        Err(Anomaly {
            name: "links_quiesce",
            witness: format!("the links are still busy at {} ms", self.now_ms),
        })
    }

    fn is_quiescent(&self) -> bool {
        let regions = &self.regions;
        self.batches.is_empty()
            && pairs().all(|(from, to)| regions[to].news::<SmallBatches>(&regions[from]).is_none())
            && regions.iter().all(|region| !region.state().is_tidy_due::<SmallBatches>())
            && self.groups.iter().all(|group| group.is_idle() && group.check_convergence().is_ok())
    }

    /// Proposes the next step towards each missing link. Returns whether none is missing.
    fn link_all(&mut self) -> bool {
        let mut is_linked = true;
        for (from, to) in pairs() {
            let (source, target) = (&self.regions[from], &self.regions[to]);
            let (id, state) = (source.state().id, target.state());
            if state.peers.iter().any(|peer| peer.id == id) {
                continue;
            }
            let entry = if Meta::of(target.machine().engine()).expect(IN_MEMORY).level < Level::HISTORY {
                raise()
            } else if id == 0 || state.id == 0 {
                Command::Identify(self.random.next_u64()).to_entry().into()
            } else {
                source.link(from).to_entry().into()
            };
            self.groups[to].submit(Request::Entry(entry), (), &mut self.random);
            is_linked = false;
        }
        is_linked
    }

    /// Writes, or injects a fault, or does nothing.
    fn disturb(&mut self) {
        let at = self.random.below(REGIONS as u64) as usize;
        let other = (at + self.random.between(1, REGIONS as u64 - 1) as usize) % REGIONS;
        let heal_ms = self.now_ms + self.random.between(50, 700);
        let fault = match self.random.below(1000) {
            0..40 => {
                let (key, value) =
                    (format!("{PREFIX}{}", self.random.below(KEYS)), format!("{}", self.now_ms));
                let value = self.random.chance(550).then_some(value.as_str());
                // A coarse clock makes ties likely.
                return self.propose(at, &write(&key, value, (self.now_ms + self.skews_ms[at]) / 200 * 200));
            }
            40..42 => {
                self.cuts
                    .extend(pairs().filter(|(from, to)| *from == at || *to == at).map(|it| (it, heal_ms)));
                "cuts_of_regions"
            }
            42..45 => {
                self.cuts.insert((other, at), heal_ms);
                "cuts_of_links"
            }
            45..48 => self.groups[at].inject_fault(heal_ms, &mut self.random),
            48..51 => {
                self.skews_ms[at] = self.random.below(FAULTS_MS);
                "clock_jumps"
            }
            51..54 => {
                let revision = self.regions[at].machine().engine().position().revision;
                self.groups[at].submit(
                    Request::Entry(to_bytes(&machine::Command::Compact(revision)).into()),
                    (),
                    &mut self.random,
                );
                "compactions"
            }
            54..59 if !self.is_strict => {
                self.propose(at, &unlink(other));
                "unlinks"
            }
            59..61 => {
                self.link_all();
                return;
            }
            _ => return,
        };
        self.count(fault, 1);
        self.note(|| format!("r{at}: {fault}"));
    }

    fn tick(&mut self) -> Result<(), Anomaly> {
        self.now_ms += TICK_MS;
        for at in 0..REGIONS {
            self.groups[at].tick(self.now_ms, if self.has_faults { 5 } else { 0 }, &mut self.random);
            if let Some(witness) = self.groups[at].violation(at) {
                return Err(Anomaly { name: "raft", witness });
            }
            self.follow_log(at)?;
            if self.random.chance(40) && self.regions[at].state().is_tidy_due::<SmallBatches>() {
                self.propose(at, &Command::Tidy(self.now_ms));
            }
        }
        for (from, to) in pairs() {
            if self.random.chance(40) && self.cuts.get(&(from, to)).is_none_or(|until| *until <= self.now_ms)
            {
                self.pull(from, to);
            }
        }
        while self.batches.first().is_some_and(|(at_ms, ..)| *at_ms <= self.now_ms)
            && let Some((_, to, batch)) = self.batches.pop_first()
        {
            self.propose(to, &Command::Merge(batch));
        }
        Ok(())
    }

    /// Checks the newly committed entries of a region.
    fn follow_log(&mut self, at: usize) -> Result<(), Anomaly> {
        let tombstones = |region: &Region| region.state().spaces.iter().map(|it| it.tombstones).sum::<u64>();
        while let Some(entry) =
            self.groups[at].committed(self.regions[at].machine().applied().index.next()).cloned()
        {
            let region = &mut self.regions[at];
            let before = tombstones(region);
            let reply = region.apply::<SmallBatches>(&entry, &mut self.writes);
            let collected = before.saturating_sub(tombstones(region));
            if let crate::raft::Payload::Command(bytes) = &entry.payload {
                self.note(|| format!("r{at}: {:?} -> {reply:?}", Command::of_entry(bytes).ok()));
            }
            match reply? {
                Some(Reply::Merged(conflicts)) => {
                    self.count("merges", 1);
                    self.count("conflicts", conflicts.len() as u64);
                }
                Some(Reply::Refused(_)) => self.count("refused_commands", 1),
                Some(Reply::Done | Reply::More) => self.count("collected_tombstones", collected),
                _ => {}
            }
            self.regions[at].check(&self.writes, self.is_strict)?;
        }
        Ok(())
    }

    /// Sends up to three batches in a row.
    fn pull(&mut self, from: usize, to: usize) {
        let state =
            State::of(self.groups[to].machine(*self.random.pick(&REPLICAS)).engine()).expect(IN_MEMORY);
        let source = self.groups[from].machine(*self.random.pick(&REPLICAS)).engine();
        let read = |pull| geo::read_batch::<SmallBatches>(source, &pull).expect(IN_MEMORY).ok();
        let first = state.pull(self.regions[from].state().id, PREFIX.as_bytes()).and_then(read);
        let stream =
            core::iter::successors(first, |last| read(last.next_pull()).filter(|_| !last.is_complete));
        for (batch, place) in stream.filter(|batch| state.has_news(batch)).zip(1..=3) {
            if !(self.has_faults && self.random.chance(100)) {
                self.batches.insert((self.now_ms + 10 * place, to, batch.clone()));
            }
            if self.has_faults && self.random.chance(100) {
                self.batches.insert((self.now_ms + self.random.below(1000), to, batch));
            }
        }
    }

    fn propose(&mut self, at: usize, command: &Command) {
        self.groups[at].submit(Request::Entry(command.to_entry().into()), (), &mut self.random);
    }

    fn count(&mut self, name: &'static str, count: u64) {
        *self.report.counts.entry(name).or_default() += count;
    }

    fn note(&mut self, line: impl FnOnce() -> String) {
        if let Some(trace) = &mut self.trace {
            trace.push(format!("{:>6} ms  {}", self.now_ms, line()));
        }
    }
}
