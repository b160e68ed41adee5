//! The requests of simulated clients and operators.

use alloc::{format, vec};

use crate::core::host::{Request, Ticket};
use crate::core::kv::{self, Delete, KeyRange, LeaseId, Put, Revision};
use crate::core::machine::{Command, Op, Region, Setting, Txn};
use crate::core::raft::NodeId;

/// The name of the region with this number.
pub(super) fn region_name(number: u64) -> Region {
    format!("region-{number}").parse().expect("the name is valid")
}

/// What a client or an operator asks a member for. A lease's id is the ticket of its grant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Call {
    /// Put a value that no other write has.
    Write,
    /// Give one fixed key a value of this many bytes.
    Resize(u64),
    /// Give that key a value of this many bytes that no other write has.
    Fill(u64),
    /// Delete the four keys that `Write` puts.
    Clear,
    /// Put one key, and put or delete others, in one revision.
    Txn,
    /// Grant a lease for this many seconds.
    Grant(u64),
    /// Put a key with a lease.
    Attach(Ticket),
    /// Renew a lease.
    Renew(Ticket),
    /// Revoke a lease. A run does so at most once for each.
    Revoke(Ticket),
    /// Commit an entry that changes no key. A group of a sharded cluster takes no plain write.
    Touch,
    /// Discard the history before this revision.
    Compact(Revision),
    /// Read linearizably.
    Read,
    /// Add a member that becomes a voter.
    AddVoter,
    /// Add a member that stays a learner.
    AddLearner,
    /// Add a learner with the same peer URL as every other such call.
    AddTwin,
    /// Add a member.
    Add {
        /// Its peer URL.
        url: &'static str,
        /// Whether it stays a learner.
        is_learner: bool,
    },
    /// Promote a learner.
    Promote(NodeId),
    /// Remove a member.
    Remove(NodeId),
    /// Change a member's peer URL.
    Update(NodeId),
    /// Give a member this peer URL.
    SetUrl(NodeId, &'static str),
    /// Transfer leadership.
    Transfer(NodeId),
    /// Take a snapshot and purge the log.
    Defragment,
    /// Give up leadership.
    Resign,
    /// Wait until the compacted history is swept.
    Sweep,
    /// Ask how long a lease has left.
    TimeToLive(Ticket),
    /// List the leases.
    ListLeases,
    /// Set `auto-replace`.
    AutoReplace(bool),
    /// Set `dead-after` to this many milliseconds.
    DeadAfter(u64),
    /// Set `leader-region` to the region with this number.
    LeaderRegion(Option<u64>),
    /// Set `read-lease` to this many milliseconds. Time must then advance by [`Pass`](super::Action::Pass).
    ReadLease(u32),
    /// Like `Write`, on the key of `Fill`. The response carries the previous value.
    Swap,
}

/// The lease that the request with this ticket grants.
pub(super) fn lease_of(grant: Ticket) -> LeaseId {
    LeaseId(grant.cast_signed())
}

/// What a call asks of its member.
pub(super) enum Need {
    /// To propose this command.
    Command(Command),
    /// Something else.
    Request(Request),
}

impl Call {
    /// The command or request that this call stands for. Keys, values, lease ids and URLs are derived from `ticket`.
    pub(super) fn need(self, ticket: Ticket) -> Need {
        let put = |key: u64| Put::new(format!("{key}").as_str(), format!("{ticket}").as_str());
        let peer_urls = || vec![format!("http://url-{ticket}")];
        let command = Need::Command;
        let request = Need::Request;
        let configure = |setting| command(Command::Configure(setting));
        match self {
            Call::Write => command(kv::Command::new(kv::Op::Put(put(ticket % 4))).into()),
            Call::Resize(bytes) => {
                command(kv::Command::new(kv::Op::Put(Put::new("8", vec![0; bytes as usize]))).into())
            }
            Call::Fill(bytes) => {
                let value = format!("{ticket:<width$}", width = bytes as usize);
                command(kv::Command::new(kv::Op::Put(Put::new("8", value.as_str()))).into())
            }
            Call::Swap => command(Command::Put(Put { prev_kv: true, ..put(8) })),
            Call::Clear => {
                let keys = KeyRange::Between("0".into(), "4".into());
                command(kv::Command::new(kv::Op::Del(Delete::new(keys))).into())
            }
            Call::Txn => {
                let second = match ticket % 3 {
                    0 => Op::Delete(Delete::new(KeyRange::Between("2".into(), "5".into()))),
                    step => Op::Put(put(1 + step)),
                };
                let then = vec![Op::Put(put(ticket % 2)), second];
                command(Command::Txn(Txn { compares: vec![], then, otherwise: vec![] }))
            }
            Call::Grant(ttl_seconds) => command(Command::Grant { id: lease_of(ticket), ttl_seconds }),
            Call::Attach(grant) => {
                command(Command::Put(Put { lease: lease_of(grant), ..put(3 + ticket % 5) }))
            }
            // The second lease does not exist, and makes the command unique.
            Call::Renew(grant) => command(Command::Renew(vec![lease_of(grant), lease_of(ticket)])),
            Call::Revoke(grant) => command(Command::Revoke(lease_of(grant))),
            Call::Touch => command(Command::Renew(vec![lease_of(ticket)])),
            Call::Compact(revision) => command(Command::Compact(revision)),
            Call::AutoReplace(is_on) => configure(Setting::AutoReplace(is_on)),
            Call::DeadAfter(millis) => configure(Setting::DeadAfterMillis(millis)),
            Call::LeaderRegion(number) => configure(Setting::LeaderRegion(number.map(region_name))),
            Call::ReadLease(millis) => configure(Setting::ReadLeaseMillis(millis)),
            Call::Read => request(Request::Read),
            Call::AddVoter => request(Request::AddMember { peer_urls: peer_urls(), is_learner: false }),
            Call::AddLearner => request(Request::AddMember { peer_urls: peer_urls(), is_learner: true }),
            Call::AddTwin => Call::Add { url: "http://twin", is_learner: true }.need(ticket),
            Call::Add { url, is_learner } => {
                request(Request::AddMember { peer_urls: vec![url.into()], is_learner })
            }
            Call::SetUrl(id, url) => request(Request::UpdateMember(id, vec![url.into()])),
            Call::Promote(id) => request(Request::PromoteMember(id)),
            Call::Remove(id) => request(Request::RemoveMember(id)),
            Call::Update(id) => request(Request::UpdateMember(id, peer_urls())),
            Call::Transfer(id) => request(Request::Transfer(id)),
            Call::Defragment => request(Request::Defragment),
            Call::Resign => request(Request::Resign),
            Call::Sweep => request(Request::Sweep),
            Call::TimeToLive(grant) => request(Request::TimeToLive(lease_of(grant))),
            Call::ListLeases => request(Request::ListLeases),
        }
    }
}
