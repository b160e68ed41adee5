//! Checks that no lease ends early, or by the decision of a deposed leader.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;
use core::time::Duration;

use super::Situation;
use super::properties::{Checked, Property};
use crate::core::kv::LeaseId;
use crate::core::machine::{Command, Decoded, Lease, Meta, Tables};
use crate::core::raft::{Bytes, Entry, NodeId, Payload};
use crate::core::state_machine::{Command as Any, Envelope};

/// The time of a cluster whose members each have their own clock. Between two readings, the fastest clock counts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Stopwatch {
    read: Duration,
    since: BTreeMap<NodeId, Duration>,
}

impl Stopwatch {
    fn advance(&mut self, member: NodeId, elapsed: Duration) {
        *self.since.entry(member).or_default() += elapsed;
    }

    fn read(&mut self) -> Duration {
        self.read += core::mem::take(&mut self.since).into_values().max().unwrap_or_default();
        self.read
    }
}

/// A reading of both stopwatches. Later readings compare as greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Moment {
    total: Duration,
    running: Duration,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Leases {
    total: Stopwatch,
    /// Leaves out the pauses of processes.
    running: Stopwatch,
    /// When each grant and renewal was sent.
    sent: BTreeMap<Bytes, Moment>,
    /// Each lease's time to live, and the latest sending of a renewal that took effect. That includes all acknowledged
    /// ones.
    live: BTreeMap<LeaseId, (Duration, Moment)>,
}

impl Leases {
    /// The leases that exist, with their times to live.
    pub(super) fn live(&self) -> impl Iterator<Item = (LeaseId, Duration)> {
        self.live.iter().map(|(id, (ttl, _))| (*id, *ttl))
    }

    /// A member's clock has advanced. Beyond one election timeout, the member was paused.
    pub(super) fn elapse(&mut self, member: NodeId, elapsed: Duration, election: Duration) {
        // Without a lease nothing needs timing, and an unchanged stopwatch keeps equal states of a model equal.
        if !self.sent.is_empty() || !self.live.is_empty() {
            self.total.advance(member, elapsed);
            self.running.advance(member, elapsed.min(election));
        }
    }

    fn now(&mut self) -> Moment {
        Moment { total: self.total.read(), running: self.running.read() }
    }

    /// A client sends a command. Of equal renewals the first counts, because the check cannot tell which one is
    /// applied.
    pub(super) fn send(&mut self, entry: &Bytes) {
        if let Ok(Any::Machine(Decoded::Other(Command::Grant { .. } | Command::Renew(_)))) =
            Envelope::open(entry).command()
        {
            let now = self.now();
            self.sent.entry(entry.clone()).or_insert(now);
        }
    }

    /// Forgets the requests. None may be under way.
    pub(super) fn trim(&mut self) {
        self.sent.clear();
    }

    /// The reference has applied a command of level 2, which led from `before` to `view`.
    pub(super) fn follow(
        &mut self,
        entry: &Entry<Bytes>,
        command: &Command,
        before: Meta,
        view: &impl Tables,
        seen: &mut Vec<Situation>,
    ) -> Checked {
        let get = |id| Lease::get(view, id).expect("the engine is in memory");
        let Payload::Command(bytes) = &entry.payload else { return Ok(()) };
        let sent = self.sent.get(bytes).copied().unwrap_or_default();
        match command {
            &Command::Grant { id, ttl_seconds } if get(id).is_some() => {
                self.live.entry(id).or_insert((Duration::from_secs(ttl_seconds), sent));
            }
            Command::Renew(ids) => {
                for (_, (_, renewed)) in self.live.iter_mut().filter(|(id, _)| ids.contains(id)) {
                    *renewed = sent.max(*renewed);
                    seen.push(Situation::LeaseRenewed);
                }
            }
            Command::Revoke(id) => seen.extend(self.live.remove(id).map(|_| Situation::LeaseRevoked)),
            Command::Expire { term, .. } if *term != entry.id.term => seen.push(Situation::ExpiryOfOldLeader),
            Command::Expire { leases, .. } if leases.iter().any(|(id, _)| get(*id).is_some()) => {
                seen.push(Situation::ExpiryOvertaken);
            }
            Command::Tick(_) if Meta::of(view) == Ok(before) => seen.push(Situation::TickIgnored),
            Command::Tick(_) => {
                // The next tick may be timed by another member's clock.
                self.now();
                seen.push(Situation::Tick);
            }
            _ => {}
        }

        // Any other lease that is gone has expired. It must have had its whole time, and the leader of the entry's term
        // must have decided that.
        let ended: Vec<_> = self.live.extract_if(.., |id, _| get(*id).is_none()).collect();
        for (LeaseId(id), (ttl, renewed)) in ended {
            let now = self.now();
            let age = now.total - renewed.total;
            let running_age = now.running - renewed.running;
            let early = |age| format!("lease {id} of {ttl:?} ends {age:?} after its last renewal was sent");
            Property::LeaseLastsItsTtl.require(age >= ttl, || early(age))?;
            Property::PauseSparesLeases
                .require(running_age >= ttl, || early(running_age) + ", not counting pauses")?;
            let is_of_leader = matches!(command, Command::Expire { term, .. } if *term == entry.id.term);
            Property::ExpiryByLeader
                .require(is_of_leader, || format!("lease {id} ends in entry {} by {command:?}", entry.id))?;
            seen.push(Situation::LeaseExpired);
        }
        Ok(())
    }
}
