//! Creates the [`Map`], and applies a [`Change`] to it.
//!
//! An operator's request is refused with an error if it does not fit the map. A report of progress may arrive late or
//! twice, so one that no longer fits is ignored.
//!
//! Terms:
//!
//! * A move's *epoch* is its number. Moves of slots run one at a time, in that order.
//! * The *founders* of a group are its initial voters.
//! * A group is *unsettled* from a change of its replicas in the map until it reports that it has those voters.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use super::balance;
use super::map::{
    Cancellation, Cause, Change, ChangeError, GROUPS_MAX, GROUPS_PER_MEMBER_MAX, GroupId, Leader, Map, Move,
    Pending, Placement, REPLICAS, vacated_by,
};
use super::slots::{SLOTS, Slots};
use crate::core::machine::Level;
use crate::core::raft::NodeId;

impl Map {
    /// The map of a new cluster. It needs at least one group and one member.
    pub fn new(groups: u16, members: &[NodeId]) -> Result<Map, ChangeError> {
        if groups == 0 {
            return Err(ChangeError::LastGroup);
        }
        let mut map = Map {
            version: 1,
            groups: BTreeMap::new(),
            moves: Vec::new(),
            initial_groups: groups,
            last_group: 0,
            last_epoch: 0,
            level: Level::HISTORY,
            pending: Pending::default(),
        };
        for _ in 0..groups {
            map.insert_group(members)?;
        }
        debug_assert_eq!(
            map.groups.values().map(|placement| placement.slots.len()).sum::<usize>(),
            usize::from(SLOTS),
            "the initial groups share all slots"
        );
        map.check_load()
    }

    /// The map after a change. A late or repeated report of progress changes nothing.
    pub fn changed(map: Option<Map>, change: &Change) -> Result<Map, ChangeError> {
        let Some(before) = map else {
            return match change {
                Change::Found { groups, members } => Map::new(*groups, members),
                _ => Err(ChangeError::NotFounded),
            };
        };

        // The change works on a copy, so an error may leave it half done.
        let mut map = Map { version: before.version + 1, ..before.clone() };
        map.apply(change)?;

        // A change without effect takes no new version.
        let is_same = Map { version: before.version, ..map.clone() } == before;
        if is_same { Ok(before) } else { map.check_load() }
    }

    /// Applies a change to a map that has its new version already.
    fn apply(&mut self, change: &Change) -> Result<(), ChangeError> {
        match change {
            // Every initial member may propose this. Only the first proposal creates the map.
            Change::Found { .. } => {}
            Change::AddGroup { group, members } => self.add_group(*group, members)?,
            Change::RemoveGroup(group) => self.begin_removal(*group)?,
            Change::MoveSlots { slots, to } => self.move_slots(slots, *to)?,
            Change::MoveReplica { group, from, to } => self.move_replica(*group, *from, *to)?,
            Change::Rebalance { members } => self.rebalance(members)?,
            Change::Switch(epoch) => self.switch(*epoch)?,
            Change::EndMove(epoch) => self.complete_move(*epoch),
            Change::Cancel { epoch, cause } => self.cancel(*epoch, *cause),
            Change::Revert(epoch) => self.revert(*epoch),
            Change::Lead(leaders) => self.choose_leaders(leaders)?,
            Change::Settle { group, version } => self.settle(*group, *version)?,
            Change::Start { group, member } => self.record_start(*group, *member)?,
            Change::Lose { group, replica } => self.record_loss(*group, *replica)?,
            Change::Retire(group) => self.retire(*group),
        }
        Ok(())
    }

    /// Adds an empty group, and queues the moves that give it its share of the slots.
    fn add_group(&mut self, group: GroupId, members: &[NodeId]) -> Result<(), ChangeError> {
        self.require_idle()?;
        // The request names the new id, so that a repeated request cannot add a second group.
        if group != self.next_group() {
            return Err(ChangeError::Busy);
        }

        self.insert_group(members)?;
        // If its first move is undone, the group is removed again. Only level 3 can cancel a move, and store this.
        self.pending.added = (self.level >= Level::QUEUES).then_some(group);
        self.spread_slots();
        Ok(())
    }

    /// Queues the moves that empty a group. The group stays in the map until [`Change::Retire`].
    fn begin_removal(&mut self, group: GroupId) -> Result<(), ChangeError> {
        self.require_idle()?;
        self.placement(group)?.is_retiring = true;
        // No other group could take the slots.
        if self.groups.len() == 1 {
            return Err(ChangeError::LastGroup);
        }
        self.spread_slots();
        Ok(())
    }

    /// Queues one move from each other group that has some of these slots.
    fn move_slots(&mut self, slots: &Slots, to: GroupId) -> Result<(), ChangeError> {
        self.require_idle()?;
        if !self.groups.contains_key(&to) {
            return Err(ChangeError::NoSuchGroup(to));
        }
        let sources = self.groups.iter().filter(|(from, _)| **from != to);
        let moves = sources.map(|(from, source)| (source.slots.intersection(slots), *from, to));
        self.enqueue(moves.collect());
        Ok(())
    }

    /// Gives the place of `from` to `to`. This may happen while slots move, because a move may be waiting for a group
    /// that has lost a member.
    fn move_replica(&mut self, group: GroupId, from: NodeId, to: NodeId) -> Result<(), ChangeError> {
        let version = self.version;
        let placement = self.placement(group)?;
        if !placement.replicas.contains(&from) {
            return Err(ChangeError::NotAReplica);
        }
        if placement.replicas.contains(&to) {
            return Err(ChangeError::AlreadyAReplica);
        }
        let replicas = placement.replicas.iter().map(|&member| if member == from { to } else { member });
        placement.set_replicas(replicas.collect(), version);
        Ok(())
    }

    /// Spreads the replicas evenly over `members`, and the slots evenly over the groups.
    fn rebalance(&mut self, members: &[NodeId]) -> Result<(), ChangeError> {
        // No group may lose a replica. At level 2 a vacancy counts as one, because older releases count it.
        let required = |placement: &Placement| {
            let vacancies = if self.level >= Level::QUEUES { placement.vacancies() } else { 0 };
            placement.replicas.len() - vacancies
        };
        if self.groups.values().any(|placement| required(placement) > members.len()) {
            return Err(ChangeError::TooFewMembers);
        }

        // A busy map keeps its moves, but its replicas are still spread: a move may be waiting for these very replicas.
        if !self.is_busy() {
            self.spread_slots();
        }

        let version = self.version;
        for (group, mut replicas) in balance::replicas(&self.groups, members) {
            // A vacancy that these members cannot fill is kept for the next one.
            let placement = self.placement(group)?;
            let unfilled = placement.replicas.len().saturating_sub(replicas.len());
            let vacancies = placement.replicas.iter().filter(|place| vacated_by(**place).is_some());
            replicas.extend(vacancies.take(unfilled));
            placement.set_replicas(replicas, version);
        }
        Ok(())
    }

    /// Routes the slots of a move to its target. The move stays in the queue until the source has deleted its copy.
    fn switch(&mut self, epoch: u64) -> Result<(), ChangeError> {
        // A late report must not take back slots that have moved on since.
        let Some(Move { slots, from, to, .. }) = self.current_move(epoch).cloned() else { return Ok(()) };
        let source = self.placement(from)?;
        source.slots = source.slots.without(&slots);
        let target = self.placement(to)?;
        target.slots = target.slots.union(&slots);
        Ok(())
    }

    /// Ends a move whose slots have reached their target.
    fn complete_move(&mut self, epoch: u64) {
        // The report is late or repeated.
        if self.current_move(epoch).is_none() {
            return;
        }
        // The last move of the change has committed, so a cancellation has undone nothing and is not reported.
        if epoch == self.last_epoch {
            self.pending.cancellation = None;
        }
        self.end_move();
    }

    /// Drops the moves that have not begun, and marks the current one to be undone.
    fn cancel(&mut self, epoch: u64, cause: Cause) {
        // The move has ended. A late request must not cancel a later change.
        if self.moves.iter().all(|intent| intent.epoch != epoch) {
            return;
        }
        // The current move stays, because only its source knows whether it has committed.
        self.moves.truncate(1);
        // A second cancellation keeps the cause of the first.
        let cancellation = Cancellation { epoch: self.moves[0].epoch, version: self.version, cause };
        self.pending.cancellation.get_or_insert(cancellation);
    }

    /// Ends a cancelled move whose source keeps the slots.
    fn revert(&mut self, epoch: u64) {
        // The report is late or repeated.
        if self.current_move(epoch).is_none() {
            return;
        }
        // This move would have brought a new group its first slots. The group is empty, so it is removed again.
        if let Some(group) = self.pending.added {
            self.remove_group(group);
        }
        self.end_move();
    }

    /// Takes the current move off the queue, whether it has completed or was undone.
    fn end_move(&mut self) {
        assert!(!self.moves.is_empty(), "only a move that is under way can end");
        self.moves.remove(0);
        self.pending.added = None;
        // A cancellation has dropped the remaining moves. A retiring group that still has slots must therefore stay.
        if self.pending.cancellation.is_some() {
            for placement in self.groups.values_mut() {
                placement.is_retiring &= placement.slots.is_empty();
            }
        }
    }

    /// Records which members should lead. The current leader of a group hands over just before it reports the group as
    /// settled, so each of these groups becomes unsettled.
    fn choose_leaders(&mut self, leaders: &[Leader]) -> Result<(), ChangeError> {
        let version = self.version;
        for leader in leaders {
            self.placement(leader.group)?.unsettled = Some(version);
        }
        self.pending.leaders = leaders.to_vec();
        Ok(())
    }

    /// Records that a group's voters are the replicas of the map at `version`.
    fn settle(&mut self, group: GroupId, version: u64) -> Result<(), ChangeError> {
        let placement = self.placement(group)?;
        // The report is repeated, or the placement has changed again.
        // The group may then still need its leaving members.
        if placement.unsettled != Some(version) {
            return Ok(());
        }
        placement.unsettled = None;
        placement.leaving = Vec::new();
        placement.lost = Vec::new();
        self.pending.leaders.retain(|leader| leader.group != group);
        Ok(())
    }

    /// Ends a founder's right to bootstrap its group. If it loses its directory later, it must join as a new replica.
    fn record_start(&mut self, group: GroupId, member: NodeId) -> Result<(), ChangeError> {
        self.placement(group)?.unstarted.retain(|founder| *founder != member);
        Ok(())
    }

    /// Asks a group to replace a replica whose directory is lost.
    fn record_loss(&mut self, group: GroupId, replica: NodeId) -> Result<(), ChangeError> {
        let version = self.version;
        let placement = self.placement(group)?;
        // A repeated report keeps the version, which a `Settle` on its way may name.
        if !placement.lost.contains(&replica) {
            placement.lost.push(replica);
            placement.unsettled = Some(version);
        }
        Ok(())
    }

    /// Completes the removal of a group.
    fn retire(&mut self, group: GroupId) {
        // The report may be late: the group is gone, or its removal was cancelled.
        let is_retiring = self.groups.get(&group).is_some_and(|placement| placement.is_retiring);
        // A move needs its source until its end, even if the source serves no slot any more.
        if is_retiring && self.moves.is_empty() {
            self.remove_group(group);
        }
    }

    /// Places the next group on the least loaded of `members`. Only an initial group starts with slots.
    fn insert_group(&mut self, members: &[NodeId]) -> Result<(), ChangeError> {
        // Ids are never used again, so they can run out too.
        if self.groups.len() >= usize::from(GROUPS_MAX) || self.last_group == u16::MAX {
            return Err(ChangeError::TooManyGroups);
        }
        if members.is_empty() {
            return Err(ChangeError::TooFewMembers);
        }

        let group = self.next_group();
        let founders = balance::least_loaded(&self.groups, members);
        assert!((1..=REPLICAS).contains(&founders.len()), "a group has a founder, and a place for each");

        // While a member is being replaced, the new group keeps a place for its successor too. Older releases do not,
        // and at level 2 all members must reach the same map.
        let mut vacancies = BTreeSet::new();
        if self.level >= Level::QUEUES {
            let places = self.groups.values().flat_map(|placement| placement.replicas.iter().copied());
            vacancies.extend(places.filter(|place| vacated_by(*place).is_some()));
        }

        let placement = Placement {
            slots: self.initial_slots(group),
            replicas: founders.iter().copied().chain(vacancies).take(REPLICAS).collect(),
            unstarted: founders.clone(),
            founders,
            lost: Vec::new(),
            leaving: Vec::new(),
            unsettled: None,
            is_retiring: false,
        };
        self.groups.insert(group, placement);
        self.last_group = group.0;
        Ok(())
    }

    fn remove_group(&mut self, group: GroupId) {
        self.groups.remove(&group);
        self.pending.leaders.retain(|leader| leader.group != group);
    }

    fn placement(&mut self, group: GroupId) -> Result<&mut Placement, ChangeError> {
        self.groups.get_mut(&group).ok_or(ChangeError::NoSuchGroup(group))
    }

    /// The move that is under way, if it has this epoch.
    fn current_move(&self, epoch: u64) -> Option<&Move> {
        self.moves.first().filter(|current| current.epoch == epoch)
    }

    /// Refuses a change of slots during another one. Its moves would be planned from owners that are about to change.
    fn require_idle(&self) -> Result<(), ChangeError> {
        if self.is_busy() { Err(ChangeError::Busy) } else { Ok(()) }
    }

    fn spread_slots(&mut self) {
        self.enqueue(balance::slots(&self.groups));
    }

    /// Queues the moves of one change, each given as its slots, its source and its target.
    fn enqueue(&mut self, moves: Vec<(Slots, GroupId, GroupId)>) {
        assert!(self.moves.is_empty(), "a change of slots begins only after the previous one has ended");
        for (slots, from, to) in moves.into_iter().filter(|(slots, ..)| !slots.is_empty()) {
            self.last_epoch += 1;
            // A cancellation describes the latest change only.
            self.pending.cancellation = None;
            self.moves.push(Move { epoch: self.last_epoch, slots, from, to });
        }
    }

    /// Refuses a map that gives a member more replicas than it can run.
    fn check_load(self) -> Result<Map, ChangeError> {
        let is_overloaded = balance::loads(&self.groups).values().any(|load| *load > GROUPS_PER_MEMBER_MAX);
        if is_overloaded { Err(ChangeError::TooManyGroups) } else { Ok(self) }
    }
}

impl Placement {
    /// Names the members that should hold the group from the map of `version` on.
    fn set_replicas(&mut self, replicas: Vec<NodeId>, version: u64) {
        if replicas == self.replicas {
            return;
        }
        // A member that loses its place may still be a voter, so it keeps its replica until the group has settled.
        let places = self.replicas.iter().chain(&self.leaving).copied();
        self.leaving = places.filter(|member| !replicas.contains(member)).collect();
        // A founder loses its right to bootstrap with its place.
        self.unstarted.retain(|member| replicas.contains(member));
        self.replicas = replicas;
        self.unsettled = Some(version);
    }
}
