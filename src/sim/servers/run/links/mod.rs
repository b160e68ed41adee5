//! What happens between three linked clusters.
//!
//! Each leader runs the shipped [`Puller`](crate::core::geo::puller::Puller) against any member of the other clusters, so
//! both ends may be stale. Links are cut, batches arrive late and twice, and clocks jump. In every third run an
//! operator also ends links and adds them again, and starts whole clusters from old copies of their directories. A
//! [`Region`] follows the committed log of each cluster, and checks every entry. After each recovery no cluster has
//! changes left to send, and the clusters hold the same values.
//!
//! Not simulated: restores.

mod old_copies;
mod pulling;

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use alloc::{format, vec};

use self::pulling::Pulling;
use super::groups::Groups;
use super::plan::{Feature, Stream, mix, tiny};
use super::report::Journal;
use crate::core::apply::Flushable;
use crate::core::auth::Caller;
use crate::core::geo::puller::RoundLimits;
use crate::core::geo::{self, Batch, Command, Peer, Reply, State};
use crate::core::host::{Rules, Ticket};
use crate::core::kv::{self, Delete, KeyRange, Put};
use crate::core::machine::{self, Level, Op, Txn};
use crate::core::random::Random;
use crate::core::state_machine;
use crate::sim::isolation::Anomaly;
use crate::sim::links::{PREFIX, Region, Writes, check_convergence, unlink};
use crate::sim::servers::engine::IN_MEMORY;
use crate::sim::servers::{Property, Situation};

const REGIONS: u16 = 3;
const KEYS: u64 = 6;

/// A prefix of the plain keys. One cluster replicates it for a while, and no other has it.
const LONE_PREFIX: &str = "1";

/// The time between the clusters that one turn takes.
const TICK_MS: u64 = 4;

/// The most that a clock is ahead. It exceeds what a puller accepts.
const SKEW_MS_MAX: u64 = 6000;

/// How long the set-up and the recovery phase may take.
const RECOVERY_MS: u64 = 60_000;

/// All pairs of a source and a target.
fn pairs() -> impl Iterator<Item = (u16, u16)> {
    (0..REGIONS).flat_map(|from| (0..REGIONS).map(move |to| (from, to))).filter(|(from, to)| from != to)
}

pub(super) struct Links {
    journal: Journal,
    random: Random,
    now_ms: u64,
    has_faults: bool,
    /// Whether every write is made under the final links.
    is_strict: bool,
    limits: RoundLimits,
    regions: [Region; REGIONS as usize],
    /// The region that belongs to each group's old copy.
    copies: BTreeMap<u16, Region>,
    /// How often a cluster has started from a copy. Each time, the clocks move on by a microsecond.
    old_starts: u64,
    /// The clusters that have not been identified since such a start, each with the attempt that is under way.
    unidentified: BTreeMap<u16, Option<Ticket>>,
    /// How far each region's clock is ahead.
    skews_ms: [u64; REGIONS as usize],
    /// Where each region's search for tombstones goes on.
    revisited: [u64; REGIONS as usize],
    /// Until when each link is cut.
    cuts: BTreeMap<(u16, u16), u64>,
    pullers: Vec<Pulling>,
    late: Vec<LateBatch>,
    writes: Writes,
}

/// A batch that is proposed a second time, as a deposed leader would do.
struct LateBatch {
    at_ms: u64,
    to: u16,
    batch: Batch,
}

impl Links {
    pub(super) fn new<E: Flushable, H: Rules, M: state_machine::Rules>(
        groups: &mut Groups<E, H, M>,
    ) -> Links {
        (0..REGIONS).for_each(|number| _ = groups.start(number));
        let mut random = Random::new(groups.plan.stream(Stream::Layer, 0));
        let limits = RoundLimits::default();
        Links {
            journal: groups.journal.clone(),
            now_ms: 0,
            has_faults: false,
            // A cluster that is being upgraded is linked during the fault phase.
            is_strict: random.chance(667) && !groups.plan.has(Feature::Upgrades),
            limits: RoundLimits {
                batches: tiny(&mut random, limits.batches, &[1, 2]),
                bytes: tiny(&mut random, limits.bytes, &[200]),
            },
            regions: core::array::from_fn(|_| Region::with_sizes(groups.plan.sizes())),
            copies: BTreeMap::new(),
            old_starts: 0,
            unidentified: BTreeMap::new(),
            skews_ms: Default::default(),
            revisited: Default::default(),
            cuts: BTreeMap::new(),
            pullers: Vec::new(),
            late: Vec::new(),
            writes: Writes::new(),
            random,
        }
    }

    /// Links the clusters before their first round, unless they must be upgraded first.
    pub(super) fn begin_round<E: Flushable, H: Rules, M: state_machine::Rules>(
        &mut self,
        groups: &mut Groups<E, H, M>,
        seed: u64,
    ) {
        if self.now_ms == 0 && !groups.plan.has(Feature::Upgrades) {
            self.recover(groups, seed);
        }
        self.has_faults = true;
    }

    pub(super) fn turn<E: Flushable, H: Rules, M: state_machine::Rules>(
        &mut self,
        groups: &mut Groups<E, H, M>,
        seed: u64,
    ) {
        self.random = Random::new(mix(seed, u64::MAX));
        self.disturb(groups);
        self.tick(groups, TICK_MS);
    }

    /// Links all clusters, waits until nothing is left to do, and compares them.
    pub(super) fn recover<E: Flushable, H: Rules, M: state_machine::Rules>(
        &mut self,
        groups: &mut Groups<E, H, M>,
        seed: u64,
    ) {
        self.random = Random::new(mix(seed, u64::MAX));
        self.has_faults = false;

        // Time jumps ahead by the largest skew, so that no clock goes back when the skews end.
        self.now_ms += SKEW_MS_MAX;
        self.skews_ms.fill(0);
        let deadline_ms = self.now_ms + RECOVERY_MS;
        for ticks in 0.. {
            self.tick(groups, 10 * TICK_MS);
            groups.settle(ticks % 4 == 0);
            self.follow_logs::<E, H, M>(groups);
            if self.journal.has_failed() {
                break;
            }
            if self.link_all(groups) && self.is_quiescent(groups) {
                break;
            }
            if self.now_ms > deadline_ms {
                self.journal
                    .fail(Property::Progress, format!("the links are still busy after {RECOVERY_MS} ms"));
            }
        }
        self.pullers.clear();
        self.check(check_convergence(&self.regions.each_ref(), &self.writes, self.is_strict));
    }

    fn region(&self, number: u16) -> &Region {
        &self.regions[usize::from(number)]
    }

    fn check(&self, checked: Result<(), Anomaly>) {
        if let Err(Anomaly { name, witness }) = checked {
            self.journal.fail(Property::LinksAgree, format!("{name}: {witness}"));
        }
    }

    fn is_quiescent<E: Flushable, H: Rules, M: state_machine::Rules>(
        &self,
        groups: &Groups<E, H, M>,
    ) -> bool {
        self.late.is_empty()
            && pairs().all(|(from, to)| self.region(to).news::<M::Geo>(self.region(from)).is_none())
            && self.regions.iter().all(|region| !region.state().is_tidy_due::<M::Geo>())
            && groups.all.values().all(|group| group.cluster.unrest().is_none())
    }

    /// Proposes the next step towards each missing link. Returns whether none is missing.
    fn link_all<E: Flushable, H: Rules, M: state_machine::Rules>(
        &mut self,
        groups: &mut Groups<E, H, M>,
    ) -> bool {
        let states = self.regions.each_ref().map(Region::state);
        let mut is_linked = true;
        for (from, to) in pairs() {
            let id = states[usize::from(from)].id;
            let state = &states[usize::from(to)];
            if state
                .space(PREFIX.as_bytes())
                .is_none_or(|space| space.links.iter().all(|link| link.peer != id))
            {
                // Both clusters need an id before they can be linked. The id 0 means that one has none.
                let command = match id.min(state.id) {
                    0 => Command::Identify(self.random.next_u64()),
                    _ => self.region(from).link(from.into()),
                };
                self.propose(groups, to, &command);
                is_linked = false;
            }
        }
        is_linked
    }

    /// A put, a delete, a delete of a range, or a transaction.
    fn any_write(&mut self) -> machine::Command {
        let first = self.random.below(KEYS);
        let [key, next, end] = [0, 1, 3].map(|offset| format!("{PREFIX}{}", first + offset));
        let value = format!("{}", self.now_ms);
        let key = key.as_str();
        let put = |key: &str| Put::new(key, value.as_str());
        let delete = |keys| kv::Command::new(kv::Op::Del(Delete::new(keys))).into();
        match self.random.below(10) {
            0..5 => kv::Command::new(kv::Op::Put(put(key))).into(),
            5..8 => delete(KeyRange::One(key.into())),
            8 => delete(KeyRange::Between(key.into(), end.as_str().into())),
            _ => {
                let then = vec![
                    Op::Delete(Delete::new(KeyRange::One(key.into()))),
                    Op::Put(put(&next)),
                    Op::Put(put("0")),
                ];
                machine::Command::Txn(Txn { compares: Vec::new(), then, otherwise: Vec::new() })
            }
        }
    }

    /// Writes, or injects a fault, or does nothing.
    fn disturb<E: Flushable, H: Rules, M: state_machine::Rules>(&mut self, groups: &mut Groups<E, H, M>) {
        let at = self.random.below(REGIONS.into()) as u16;
        let other = (at + self.random.between(1, u64::from(REGIONS) - 1) as u16) % REGIONS;
        let heal_ms = self.now_ms + self.random.between(50, 700);
        let fault = match self.random.below(1000) {
            0..120 => return self.write(groups, at),
            120..124 => {
                self.cuts
                    .extend(pairs().filter(|(from, to)| *from == at || *to == at).map(|it| (it, heal_ms)));
                Situation::ClusterCut
            }
            124..130 => {
                self.cuts.insert((other, at), heal_ms);
                Situation::LinkCut
            }
            130..136 => {
                self.skews_ms[usize::from(at)] = self.random.below(SKEW_MS_MAX);
                Situation::ClockJump
            }
            136..146 if !self.is_strict => {
                self.propose(groups, at, &unlink(other.into()));
                Situation::Unlink
            }
            146..176 => {
                self.link_all(groups);
                return;
            }
            176..186 if at == 0 => return self.change_lone_prefix(groups, at, other),
            186..194 if !self.is_strict => return self.copy(groups, at),
            194..200 => return self.start_from_copy(groups, at),
            _ => return,
        };
        self.journal.count(fault, 1);
        self.journal.trace(format_args!("group {at}: {fault:?}"));
    }

    /// Sends a client's write to any member of a cluster, if that member has level 2.
    fn write<E: Flushable, H: Rules, M: state_machine::Rules>(
        &mut self,
        groups: &mut Groups<E, H, M>,
        at: u16,
    ) {
        let command = self.any_write();
        let group = groups.start(at);
        let member = group.pick_member(&mut self.random);
        let caller = group.pick_caller(&mut self.random, 800);
        if group.cluster.level_at(member) >= Some(Level::HISTORY) {
            group.send(member, &command, &caller);
        }
    }

    /// Links, unlinks or forgets [`LONE_PREFIX`] in the cluster `at`.
    fn change_lone_prefix<E: Flushable, H: Rules, M: state_machine::Rules>(
        &mut self,
        groups: &mut Groups<E, H, M>,
        at: u16,
        other: u16,
    ) {
        if !self.identify_after_copy(groups, at) {
            return;
        }
        let name = format!("r{other}");
        let prefix = LONE_PREFIX.into();
        let peer_id = self.region(other).state().id;
        let command = match self.random.below(3) {
            0 => Command::Link { peer: Peer::new(name, peer_id, Vec::new()), prefixes: vec![prefix] },
            1 => Command::Unlink { name, prefix: Some(prefix) },
            _ => Command::Forget(prefix),
        };
        // A strict run keeps its links, and a cluster without an id cannot be linked.
        if !self.is_strict && peer_id != 0 {
            self.propose(groups, at, &command);
        }
    }

    /// Lets time pass between the clusters, and steps the leaders' own work and their pullers.
    fn tick<E: Flushable, H: Rules, M: state_machine::Rules>(
        &mut self,
        groups: &mut Groups<E, H, M>,
        elapsed_ms: u64,
    ) {
        self.now_ms += elapsed_ms;
        for (group, skew_ms) in groups.all.values_mut().zip(self.skews_ms) {
            // A coarse clock makes ties likely.
            group.now_micros = (self.now_ms + skew_ms) / 200 * 200_000 + self.old_starts;
        }
        self.follow_logs::<E, H, M>(groups);
        for at in 0..REGIONS {
            if self.random.chance(if self.has_faults { 80 } else { 500 }) {
                self.supervise(groups, at);
                self.tidy(groups, at);
            }
        }
        self.step_pullers(groups);
        let due: Vec<LateBatch> = self.late.extract_if(.., |late| late.at_ms <= self.now_ms).collect();
        for LateBatch { to, batch, .. } in due {
            self.propose(groups, to, &Command::Merge(batch));
        }
    }

    /// Proposes what a leader does by itself, by any member's view.
    fn tidy<E: Flushable, H: Rules, M: state_machine::Rules>(
        &mut self,
        groups: &mut Groups<E, H, M>,
        at: u16,
    ) {
        let group = &groups.all[&at];
        let Some(view) = group.cluster.view(group.pick_member(&mut self.random)) else { return };
        let state = State::of(view).expect(IN_MEMORY);
        let place = &mut self.revisited[usize::from(at)];
        let command = if state.is_tidy_due::<M::Geo>() {
            Some(Command::Tidy(self.random.next_u64()))
        } else if state.space(PREFIX.as_bytes()).is_some_and(|space| space.tombstones > 0) && self.has_faults
        {
            let (command, next) = geo::revisit::<M::Geo>(view, PREFIX.as_bytes(), *place).expect(IN_MEMORY);
            *place = next;
            command
        } else {
            None
        };
        if let Some(command) = command {
            self.propose(groups, at, &command);
        }
    }

    /// Checks the newly committed entries of each cluster.
    fn follow_logs<E: Flushable, H: Rules, M: state_machine::Rules>(&mut self, groups: &mut Groups<E, H, M>) {
        let tombstones = |region: &Region| region.state().spaces.iter().map(|it| it.tombstones).sum::<u64>();
        for (at, group) in groups.all.values_mut().enumerate() {
            for entry in core::mem::take(&mut group.committed) {
                let before = tombstones(&self.regions[at]);
                let writes = self.writes.len();
                match self.regions[at].apply::<M::Geo>(&entry, &mut self.writes) {
                    Err(anomaly) => return self.check(Err(anomaly)),
                    Ok(Some(Reply::Merged(conflicts))) => {
                        group.count(Situation::Merge);
                        self.journal.count(Situation::Conflict, conflicts.len() as u64);
                    }
                    Ok(Some(Reply::Refused(_))) => self.journal.count(Situation::LinkCommandRefused, 1),
                    Ok(Some(Reply::Done | Reply::More)) => {
                        self.journal.count(
                            Situation::TombstoneCollected,
                            before.saturating_sub(tombstones(&self.regions[at])),
                        );
                    }
                    Ok(_) => {}
                }
                self.journal.count(Situation::ReplicatedWrite, (self.writes.len() - writes) as u64);
                self.check(self.regions[at].check(&self.writes, self.is_strict));
            }
        }
    }

    /// Proposes a command at any member that has level 2.
    fn propose<E: Flushable, H: Rules, M: state_machine::Rules>(
        &mut self,
        groups: &mut Groups<E, H, M>,
        at: u16,
        command: &Command,
    ) {
        let group = groups.start(at);
        let member = group.pick_member(&mut self.random);
        if group.cluster.level_at(member) >= Some(Level::HISTORY) {
            group.send(member, command, &Caller::Anonymous);
        }
    }
}
