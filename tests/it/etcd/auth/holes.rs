//! The published vulnerabilities of etcd: checks that it leaves out, and that dkv must make.

use dkv::api::messages::{RangeRequest, Request, TxnRequest};
use dkv::api::proto::watch_request::RequestUnion;
use dkv::api::proto::{LeaseKeepAliveRequest, LeaseTimeToLiveRequest, WatchRequest};

use super::wire::Call;
use crate::etcd::client::Version;

/// The newest etcd that this test has run against.
pub(super) const RECENT: Version = [3, 5, 30];

const NESTED: &str = "CVE-2026-33343: nested transactions";
const OPEN_CALLS: &str = "CVE-2026-33413: leases, compaction, members and alarms";
const LEASE_KEYS: &str = "CVE-2023-32082: the keys of a lease";
const TXN_PUT: &str = "CVE-2026-44283: prev_kv or a lease in a transaction's put";
const OPEN_WATCH: &str = "GHSA-xg4h-6gfc-h4m8: open-ended watches";

/// What a caller needs.
pub(super) enum Need {
    User,
    Root,
    /// To be allowed this operation in a transaction.
    Op(Request),
    /// To read the keys of one lease, or of all.
    ReadLease(Option<i64>),
    WriteLease(i64),
}

pub(super) fn read(key: &[u8], range_end: &[u8]) -> Request {
    Request::Range(RangeRequest { key: key.to_vec(), range_end: range_end.to_vec(), ..Default::default() })
}

/// The needs of a call that this version of etcd may fail to check, each with its vulnerability.
pub(super) fn unchecked(Call { method, request, .. }: &Call, etcd: Version) -> Vec<(&'static str, Need)> {
    let user = (OPEN_CALLS, Need::User);
    match *method {
        "Watch/Watch" => match request.to::<WatchRequest>().request_union {
            Some(RequestUnion::CreateRequest(watch)) if watch.range_end == [0] => {
                vec![(OPEN_WATCH, Need::Op(read(&watch.key, &[0])))]
            }
            _ => Vec::new(),
        },
        _ if etcd >= RECENT => Vec::new(),
        "KV/Txn" => of_txn(request.to(), false),
        "KV/Compact" => vec![(OPEN_CALLS, Need::Root)],
        "Lease/LeaseGrant" | "Lease/LeaseRevoke" | "Cluster/MemberList" | "Maintenance/Alarm" => vec![user],
        "Lease/LeaseLeases" => vec![user, (OPEN_CALLS, Need::ReadLease(None))],
        "Lease/LeaseKeepAlive" => {
            vec![user, (OPEN_CALLS, Need::WriteLease(request.to::<LeaseKeepAliveRequest>().id))]
        }
        "Lease/LeaseTimeToLive" => match request.to() {
            LeaseTimeToLiveRequest { id, keys: true } => vec![user, (LEASE_KEYS, Need::ReadLease(Some(id)))],
            _ => vec![user],
        },
        _ => Vec::new(),
    }
}

fn of_txn(txn: TxnRequest, is_nested: bool) -> Vec<(&'static str, Need)> {
    let compares = txn.compare.iter().map(|compare| read(&compare.key, &compare.range_end));
    let mut needs = Vec::new();
    for op in compares.chain(txn.success.into_iter().chain(txn.failure).filter_map(|op| op.request)) {
        if let Request::Put(put) = &op {
            needs.extend(put.prev_kv.then(|| (TXN_PUT, Need::Op(read(&put.key, &[])))));
            needs.extend((put.lease != 0).then_some((TXN_PUT, Need::WriteLease(put.lease))));
        }
        match op {
            Request::Txn(nested) => needs.extend(of_txn(nested, true)),
            op => needs.extend(is_nested.then_some((NESTED, Need::Op(op)))),
        }
    }
    needs
}
