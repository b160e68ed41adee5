//! The bounds within which stateright exhausts the actor model over whole servers, and their witnesses.

use dkv::raft::{Payload, Term, Timer};
use dkv::sim::servers::command_name;

use super::bugs::ServerBug;
use super::server::Server;
use super::setup::Workload;
use super::{Servers, model};
use crate::actors::configurations::Restrictions;
use crate::actors::{Budgets, Process, Sometimes, SystemState};

type State = SystemState<Server>;

/// A bounded model of three servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Bounds {
    workload: Workload,
    proposals: u8,
    partitions: u8,
    elections: u8,
    heartbeats: u8,
    restrictions: Restrictions,
}

impl Bounds {
    pub(crate) fn model(&self, bug: Option<ServerBug>) -> Servers {
        let budgets = Budgets::of(self.proposals, self.partitions, self.elections, self.heartbeats);
        let mut witnesses = match self.workload {
            Workload::Lease if self.proposals > 1 => vec![EXPIRY, EXPIRY_BY_SNAPSHOT, RENEWED],
            Workload::Lease => vec![EXPIRY, EXPIRY_BY_SNAPSHOT],
            Workload::Auth => vec![DENIAL, PERMITTED],
            Workload::Copy => vec![COPIED],
        };
        if self.elections > 0 {
            witnesses.push(NEW_LEADER);
        }
        model(self.workload, budgets, self.restrictions, &witnesses, bug)
    }
}

/// One partition of any member. Clocks advance only while no packet is in flight.
pub(crate) const LEASE: Bounds = Bounds {
    workload: Workload::Lease,
    proposals: 1,
    partitions: 1,
    elections: 0,
    heartbeats: 2,
    restrictions: Restrictions {
        elections_after_faults: true,
        idle_timers: &Timer::ALL,
        ..Restrictions::NONE
    },
};

/// The user's put and the revocation race.
pub(crate) const AUTH: Bounds = Bounds { workload: Workload::Auth, proposals: 2, heartbeats: 1, ..LEASE };

/// A second partition can interrupt the copy.
pub(crate) const COPY: Bounds = Bounds { workload: Workload::Copy, proposals: 2, partitions: 2, ..LEASE };

/// Members on disk elect another leader.
pub(crate) const FAILOVER: Bounds = Bounds { workload: Workload::Copy, elections: 1, heartbeats: 1, ..LEASE };

/// [`LEASE`] with a leader change.
pub(crate) const LEASE_WIDE: Bounds = Bounds { elections: 1, ..LEASE };

/// The leader's clock advances once, at any moment, so a renewal races with the expiry.
pub(crate) const RENEWAL: Bounds =
    Bounds { proposals: 2, heartbeats: 1, restrictions: Restrictions::NONE, ..LEASE };

/// [`AUTH`] with a leader change.
pub(crate) const AUTH_WIDE: Bounds = Bounds { elections: 1, ..AUTH };

/// [`FAILOVER`] with two proposals.
pub(crate) const COPY_WIDE: Bounds = Bounds { proposals: 2, ..FAILOVER };

const EXPIRY: Sometimes<Server> = ("lease_expires_and_history_is_compacted_on_all_after_heal", |_, state| {
    has_committed(state, "expire")
        && has_committed(state, "compact")
        && all(state, |server| has_expired(server) && server.meta().compacted.is_some_and(|at| at.0 > 1))
        && state.has_converged()
});

const EXPIRY_BY_SNAPSHOT: Sometimes<Server> = ("member_learns_of_the_expiry_from_a_snapshot", |_, state| {
    let expiry = state.committed().iter().find(|entry| is_command(&entry.payload, "expire"));
    expiry.is_some_and(|expiry| {
        any(state, |server| has_expired(server) && server.entry(expiry.id.index).is_none())
    })
});

const RENEWED: Sometimes<Server> = ("renewal_overtakes_the_expiry_and_the_lease_stays", |_, state| {
    has_committed(state, "expire") && all(state, Server::has_lease) && state.has_converged()
});

const DENIAL: Sometimes<Server> = ("revocation_overtakes_a_put_which_is_denied", |_, state| {
    any(state, |server| server.record.has_denied)
        && all(state, |server| server.get("k").is_none())
        && any(state, Server::has_skipped_entries)
        && state.has_converged()
});

const PERMITTED: Sometimes<Server> = ("put_precedes_the_revocation_and_stays", |_, state| {
    has_committed(state, "revoke_permission")
        && all(state, |server| server.get("k").is_some())
        && state.has_converged()
});

const COPIED: Sometimes<Server> = ("member_on_disk_heals_by_a_copy", |_, state| {
    any(state, |server| server.record.has_copied) && state.has_converged()
});

const NEW_LEADER: Sometimes<Server> = ("new_leader_commits_and_all_converge", |_, state| {
    state.committed().last().is_some_and(|last| last.id.term > Term(1)) && state.has_converged()
});

fn any(state: &State, holds: impl Fn(&Server) -> bool) -> bool {
    state.actor_states.iter().any(|server| holds(server))
}

fn all(state: &State, holds: impl Fn(&Server) -> bool) -> bool {
    state.actor_states.iter().all(|server| holds(server))
}

fn is_command(payload: &Payload<dkv::raft::Bytes>, name: &str) -> bool {
    matches!(payload, Payload::Command(command) if command_name(command) == name)
}

fn has_committed(state: &State, name: &str) -> bool {
    state.committed().iter().any(|entry| is_command(&entry.payload, name))
}

/// Whether the lease and its key are gone.
fn has_expired(server: &Server) -> bool {
    !server.has_lease() && server.get("l").is_none()
}
