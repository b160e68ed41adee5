//! A member whose leader changes, falls silent and returns, which pauses, and whose reads end late.

use std::time::Duration;

use dkv::auth::{self, Caller, Change};
use dkv::codec::to_bytes;
use dkv::host::metadata::Metadata;
use dkv::kv;
use dkv::machine::ReferenceEngine;
use dkv::policy::freshness::{Freshness, Provenance, Tracker, Turn, is_paused};
use dkv::raft::{Durable, Entry, Index, NodeId, Payload};
use dkv::takeover::{self, Step};

use super::choices::{Checked, Choices, Counted, explore, for_all};
use super::fixtures::{Machine, apply, id, set_metadata};

/// Times are in milliseconds.
#[derive(Clone, PartialEq, Eq, Hash)]
struct State {
    tracker: Tracker,
    freshness: Freshness,
    election: u64,
    now: u64,
    leader: Option<NodeId>,
    heard_at: u64,
    is_in_touch: bool,
    is_disk_full: bool,
    /// The read under way, and whether nothing has happened since it began.
    read: Option<(Freshness, bool)>,
    /// Whether such a read has succeeded and nothing has happened since, and whether any read has.
    is_current: bool,
    has_read: bool,
    /// Until when a member without a leader shows nothing, because it has just started, resumed or been replaying.
    hides_until: u64,
}

impl State {
    fn turn(&mut self, choices: &mut Choices) -> Checked {
        let millis = Duration::from_millis;
        let silence_max = self.election.max(1000);
        let elapsed = choices.pick("after", &[1000, silence_max + 1000]);
        let was_paused = is_paused(millis(self.now + elapsed), millis(self.now), millis(self.election));
        ensure!(was_paused == (elapsed > silence_max), "it counts as a pause: {was_paused}");
        self.now += elapsed;
        let leader = choices.pick("leader", &[None, Some(NodeId(1)), Some(NodeId(2))]);
        let hears_leader = leader.is_some() && choices.flip("hears it");
        let is_disk_full = choices.flip("disk is full");
        let is_caught_up = self.freshness.is_caught_up();
        let turn =
            Turn { now: millis(self.now), leader, hears_leader, is_disk_full, is_caught_up, was_paused };
        if let Some(contact) = self.tracker.observe(turn) {
            self.freshness.report(contact);
        }

        let was_replaying = self.is_in_touch && !self.is_current && !self.is_disk_full;
        let is_steady = leader == self.leader
            && self.now <= self.heard_at + silence_max
            && is_disk_full == self.is_disk_full;
        if hears_leader || leader != self.leader {
            self.heard_at = self.now;
        }
        self.is_in_touch = leader.is_some() && self.now <= self.heard_at + silence_max;
        if was_paused || (was_replaying && !self.is_in_touch) {
            self.hides_until = self.now + 2000;
        } else if self.is_current {
            self.hides_until = 0;
        }
        self.is_current &= is_steady;
        self.read = self.read.map(|(before, counts)| (before, counts && is_steady));
        self.leader = leader;
        self.is_disk_full = is_disk_full;
        Ok(())
    }

    fn check(&self) -> Checked {
        let freshness = self.freshness;
        ensure!(freshness.is_caught_up() == self.is_current, "the member is current: {}", self.is_current);
        ensure!(freshness.has_caught_up() == self.has_read, "the member has read: {}", self.has_read);
        ensure!(
            freshness.needs_read() == (self.is_in_touch && !self.is_current),
            "the need for a read is wrong"
        );
        let cannot_catch_up = if self.is_in_touch { self.is_disk_full } else { self.now >= self.hides_until };
        for is_sufficient in [false, true] {
            let may_serve = self.is_current || (cannot_catch_up && (self.has_read || is_sufficient));
            ensure!(freshness.may_serve(|| is_sufficient) == may_serve, "the member may serve: {may_serve}");
            let is_replaying = !self.has_read && (!is_sufficient || (self.is_in_touch && !self.is_disk_full));
            ensure!(
                freshness.is_replaying(|| is_sufficient) == is_replaying,
                "the member replays: {is_replaying}"
            );
        }
        Ok(())
    }
}

pub(super) fn contacts() -> Counted {
    let initial = [100, 2000].map(|election| State {
        tracker: Tracker::new(Duration::from_millis(election)),
        freshness: Freshness::INITIAL,
        election,
        now: 0,
        leader: None,
        heard_at: 0,
        is_in_touch: false,
        is_disk_full: false,
        read: None,
        is_current: false,
        has_read: false,
        hides_until: 2000,
    });
    explore(initial, 8, |state, choices| {
        if !choices.flip("reads") {
            state.turn(choices)?;
        } else if let Some((before, counts)) = state.read.take() {
            state.freshness.confirm(before);
            state.has_read = true;
            state.is_current |= counts;
        } else if state.freshness.needs_read() {
            state.read = Some((state.freshness, true));
        }
        state.check()
    })
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Logged {
    Write,
    Revocation,
    /// An operator adds this member.
    Addition,
    Announcement(u64),
}

/// A member that cannot catch up shows neither half a replay nor a state before a revocation in its log.
pub(super) fn provenance() -> Counted {
    use Logged::*;
    let no_op = to_bytes(&kv::Command::new(kv::Op::NoOp));
    let revocation = auth::Command::Change(Caller::Anonymous, Change::DeleteUser("app".into())).to_entry();
    let of_takeover = |step| takeover::Command::Step { session: 1, step }.to_entry();
    let accounts = auth::Accounts::default;
    let begin = Step::Begin { compacted: kv::Revision(0), accounts: accounts() };
    // Each pair has an entry that leaves the rights alone, and one that may take some away.
    let pairs = [
        (no_op, revocation),
        (of_takeover(Step::Clear), of_takeover(begin)),
        (takeover::Command::Abort.to_entry(), of_takeover(Step::Accounts(accounts()))),
    ];
    let added = Metadata { name: "m".into(), ..Metadata::default() };
    let announced = Metadata { client_urls: vec!["http://m".into()], ..added.clone() };
    for_all(|choices| {
        let (write, revocation) = &pairs[choices.pick("commands", &[0, 1, 2])];
        let own = choices.pick("own metadata", &[Addition, Announcement(1)]);
        let logged = [(); 3].map(|()| choices.pick("entry", &[Write, Revocation, own, Announcement(2)]));
        let applied = choices.pick("applied", &[0, 1, 2, 3]);
        let restored = choices.pick("at the start", &[0, 1, 2, 3][..=applied]);
        let is_voter = choices.flip("votes");

        let mut log = Durable::empty();
        let mut machine = Machine::open(ReferenceEngine::default());
        for (entry, index) in logged.into_iter().zip(1..) {
            let command = match entry {
                Write => write.clone(),
                Revocation => revocation.clone(),
                Addition => set_metadata(NodeId(1), added.to_bytes()),
                Announcement(member) => set_metadata(NodeId(member), announced.to_bytes()),
            };
            if index <= applied {
                apply(&mut machine, command.clone());
            }
            log.entries.push_back(Entry { id: id(index as u64), payload: Payload::Command(command.into()) });
        }

        let (known, pending) = logged.split_at(applied);
        let is_initial = is_voter && applied == restored && !known.contains(&Announcement(2));
        let expected = !pending.contains(&Revocation) && (known.contains(&Announcement(1)) || is_initial);
        let found = Provenance::new(&log, Index(restored as u64)).is_sufficient(
            machine.engine(),
            NodeId(1),
            is_voter,
        );
        ensure!(found == expected, "the state is sufficient: {expected}");
        Ok(())
    })
}
