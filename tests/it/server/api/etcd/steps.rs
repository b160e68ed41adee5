//! Generates the steps of a case: calls of every service, in random order.

use dkv::api::messages::Request;
use dkv::api::proto::WatchCreateRequest;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

use super::requests::{key, keys, lease, rarely, request, revision, value};

/// One operation. Every revision in it is a [distance](super::requests::Revisions::resolve).
#[derive(Clone, Debug)]
pub(super) enum Step {
    Kv(Request),
    Compact {
        revision: i64,
        physical: bool,
    },
    HashKv {
        revision: i64,
    },
    Grant {
        id: i64,
        ttl: i64,
    },
    Revoke {
        id: i64,
    },
    KeepAlive {
        id: i64,
    },
    TimeToLive {
        id: i64,
        keys: bool,
    },
    Leases,
    Watch(WatchCreateRequest),
    Cancel {
        watch_id: i64,
    },
    Progress,
    /// A message on the watch stream that requests nothing.
    EmptyWatchRequest,
    Lock(Candidate),
    Unlock {
        key: Vec<u8>,
    },
    Campaign(Candidate, Vec<u8>),
    Proclaim(Claim, Vec<u8>),
    Resign(Claim),
    Leader {
        name: &'static str,
    },
    Observe {
        name: &'static str,
    },
}

/// A lease that takes a lock or campaigns in an election.
#[derive(Clone, Copy, Debug)]
pub(super) struct Candidate {
    pub(super) name: &'static str,
    pub(super) lease: i64,
}

/// The leader key that a request presents.
#[derive(Clone, Copy, Debug)]
pub(super) enum Claim {
    Missing,
    /// The candidate's key with the revision that created it, if it exists.
    Current(Candidate),
    /// The candidate's key with a revision that created no key.
    Stale(Candidate),
}

impl Candidate {
    /// The key that etcd's recipe writes. Go prints a negative number with a sign.
    pub(super) fn key(self) -> Vec<u8> {
        let sign = if self.lease < 0 { "-" } else { "" };
        format!("{}/{sign}{:x}", self.name, self.lease.unsigned_abs()).into_bytes()
    }
}

impl Step {
    /// The number of values of [`Step::kind`].
    pub(super) const KINDS: usize = 22;

    /// The name of the operation.
    pub(super) fn kind(&self) -> &'static str {
        match self {
            Step::Kv(Request::Range(_)) => "range",
            Step::Kv(Request::Put(_)) => "put",
            Step::Kv(Request::DeleteRange(_)) => "delete",
            Step::Kv(Request::Txn(_)) => "txn",
            Step::Compact { .. } => "compact",
            Step::HashKv { .. } => "hash",
            Step::Grant { .. } => "grant",
            Step::Revoke { .. } => "revoke",
            Step::KeepAlive { .. } => "keep-alive",
            Step::TimeToLive { .. } => "time to live",
            Step::Leases => "leases",
            Step::Watch(_) => "watch",
            Step::Cancel { .. } => "cancel",
            Step::Progress => "progress",
            Step::EmptyWatchRequest => "empty watch request",
            Step::Lock(_) => "lock",
            Step::Unlock { .. } => "unlock",
            Step::Campaign(..) => "campaign",
            Step::Proclaim(..) => "proclaim",
            Step::Resign(_) => "resign",
            Step::Leader { .. } => "leader",
            Step::Observe { .. } => "observe",
        }
    }
}

pub(super) fn case() -> impl Strategy<Value = Vec<Step>> {
    let history = prop_oneof![
        (revision(), rarely(4)).prop_map(|(revision, physical)| Step::Compact { revision, physical }),
        revision().prop_map(|revision| Step::HashKv { revision }),
    ];
    let step = prop_oneof![
        60 => request().prop_map(Step::Kv),
        4 => history,
        15 => lease_step(),
        10 => watch_step(),
        11 => lock_step(),
    ];
    vec(step, 1..200)
}

fn lease_step() -> impl Strategy<Value = Step> {
    let id = || prop_oneof![12 => lease(), 1 => Just(0)];
    let unusual = vec![i64::MIN, -1, 0, 1, 2, 9_000_000_000, 9_000_000_001, i64::MAX];
    let ttl = prop_oneof![4 => select(vec![600, 3600]), 1 => select(unusual)];
    prop_oneof![
        7 => (id(), ttl).prop_map(|(id, ttl)| Step::Grant { id, ttl }),
        2 => id().prop_map(|id| Step::Revoke { id }),
        1 => id().prop_map(|id| Step::KeepAlive { id }),
        4 => (id(), rarely(4)).prop_map(|(id, without_keys)| Step::TimeToLive { id, keys: !without_keys }),
        1 => Just(Step::Leases),
    ]
}

fn watch_step() -> impl Strategy<Value = Step> {
    let start = prop_oneof![Just(0), revision()];
    // The server counts from 0, so the small ids collide with those that it assigns.
    let id = prop_oneof![3 => Just(0), 2 => 1..5_i64, 1 => select(vec![-7, i64::MAX])];
    // Filter 2 is unknown.
    let filters = prop_oneof![2 => Just(Vec::new()), 1 => vec(0..3, 1..3)];
    let create = (keys(), start, id, filters, any::<[bool; 3]>()).prop_map(
        |((key, range_end), start_revision, watch_id, filters, [prev_kv, progress_notify, fragment])| {
            WatchCreateRequest {
                key,
                range_end,
                start_revision,
                progress_notify,
                filters,
                prev_kv,
                watch_id,
                fragment,
            }
        },
    );
    prop_oneof![
        24 => create.prop_map(Step::Watch),
        10 => select(vec![0, 0, 1, 1, 2, 3, 4, -1, -7, i64::MAX]).prop_map(|watch_id| Step::Cancel { watch_id }),
        6 => Just(Step::Progress),
        1 => Just(Step::EmptyWatchRequest),
    ]
}

fn lock_step() -> impl Strategy<Value = Step> {
    let name = || select(vec!["a", "a", "a", ""]);
    let candidate = || (name(), lease()).prop_map(|(name, lease)| Candidate { name, lease });
    let claim = || {
        prop_oneof![
            12 => candidate().prop_map(Claim::Current),
            3 => candidate().prop_map(Claim::Stale),
            1 => Just(Claim::Missing),
        ]
    };
    prop_oneof![
        3 => candidate().prop_map(Step::Lock),
        1 => prop_oneof![3 => candidate().prop_map(Candidate::key), 1 => key()].prop_map(|key| Step::Unlock { key }),
        3 => (candidate(), value()).prop_map(|(candidate, value)| Step::Campaign(candidate, value)),
        2 => (claim(), value()).prop_map(|(claim, value)| Step::Proclaim(claim, value)),
        1 => claim().prop_map(Step::Resign),
        1 => name().prop_map(|name| Step::Leader { name }),
        1 => name().prop_map(|name| Step::Observe { name }),
    ]
}
