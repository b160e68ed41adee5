//! Writes numbered keys, and measures how long it takes to list them in pages, as Kubernetes does.

use serde::Serialize;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};
use tonic::Status;
use tonic::transport::Channel;

use super::cluster::{Cluster, MEMBERS};
use super::load::Requester;
use super::side_by_side::{self, SideBySide};
use super::{Error, SILENCE_MAX, Setup, dataset, join, request};
use crate::server::client::{Connection, call};
use crate::server::proto::counting::{CountedKeys, Skipped};
use crate::server::proto::{
    Compare, CompareResult, CompareTarget, PutRequest, RangeRequest, Request, RequestOp, TargetUnion,
    TxnRequest, method,
};

/// The prefix of all keys.
pub(super) const PREFIX: &[u8] = b"bench/";

/// The number of concurrent writers.
const WRITERS: u32 = 16;

/// The transactions that fill a store have this many puts, if they fit into [`TXN_BYTES`].
const TXN_PUTS: u32 = 100;
const TXN_BYTES: u32 = 1 << 20;

/// The number of keys that change between the listed revision and the listing.
const CHANGED_KEYS: u32 = 1000;

/// Keys sort like their numbers.
pub(super) fn key(number: u32) -> Vec<u8> {
    dataset::key(number.into())
}

/// Puts the first `keys` keys through all members, `per_revision` of them in each transaction.
pub(super) async fn put(
    cluster: &Cluster,
    keys: u32,
    per_revision: u32,
    value_bytes: u32,
) -> Result<(), Error> {
    let mut writers = JoinSet::new();
    for writer in 0..WRITERS {
        let channel = cluster.connect(writer as usize % usize::from(MEMBERS)).await?;
        let put = move |number| {
            let put = PutRequest {
                key: key(number),
                value: vec![b'v'; value_bytes as usize],
                ..Default::default()
            };
            RequestOp { request: Some(Request::Put(put)) }
        };
        writers.spawn(async move {
            for first in (writer * per_revision..keys).step_by((WRITERS * per_revision) as usize) {
                let success = (first..keys.min(first + per_revision)).map(put).collect();
                let txn = TxnRequest { success, ..TxnRequest::default() };
                request::<_, Skipped>(&channel, method::kv::TXN, txn).await?;
            }
            Ok(())
        });
    }
    join(writers).await
}

/// Puts the first `keys` keys in large transactions.
pub(super) async fn fill(cluster: &Cluster, keys: u32, value_bytes: u32) -> Result<(), Error> {
    put(cluster, keys, (TXN_BYTES / value_bytes.max(1)).clamp(1, TXN_PUTS), value_bytes).await
}

/// The current revision, from a linearizable read.
pub(super) async fn revision(channel: &Channel) -> Result<i64, Error> {
    let get = RangeRequest { key: key(0), ..RangeRequest::default() };
    let page: CountedKeys = request(channel, method::kv::RANGE, get).await?;
    Ok(page.header.unwrap_or_default().revision)
}

/// A transaction that writes if the key has this `mod_revision`, and otherwise reads the key.
pub(super) fn guarded(key: &[u8], revision: i64, write: Request) -> TxnRequest {
    let unchanged = Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Mod.into(),
        key: key.to_vec(),
        target_union: Some(TargetUnion::ModRevision(revision)),
        range_end: Vec::new(),
    };
    let get = Request::Range(RangeRequest { key: key.to_vec(), ..Default::default() });
    let [success, failure] = [write, get].map(|request| vec![RequestOp { request: Some(request) }]);
    TxnRequest { compare: vec![unchanged], success, failure }
}

/// The keys to list.
#[derive(Clone, Copy)]
pub(crate) struct List {
    pub(crate) keys: u32,
    pub(crate) page_keys: u32,
    pub(crate) value_bytes: u32,
}

/// Lists the keys again and again, one page per request. Checks each page's size and count.
pub(super) struct Pager {
    channel: Connection,
    list: List,
    /// The first key of the next page.
    first: u32,
    /// The revision of the current list, or 0 if its first page will choose the latest.
    revision: i64,
    /// Returns the key with a number.
    key: fn(u64) -> Vec<u8>,
    keys_only: bool,
}

impl Pager {
    pub(super) fn new(channel: Connection, list: List, revision: i64) -> Pager {
        Pager { channel, list, first: 0, revision, key: dataset::key, keys_only: false }
    }

    /// Lists other keys, which must sort like their numbers. With `keys_only`, the pages have no values.
    pub(super) fn of_keys(self, key: fn(u64) -> Vec<u8>, keys_only: bool) -> Pager {
        Pager { key, keys_only, ..self }
    }

    pub(super) fn is_in_list(&self) -> bool {
        self.first > 0
    }
}

impl Requester for Pager {
    async fn request(&mut self) -> Result<(), Status> {
        let Pager { list: List { keys, page_keys, .. }, first, revision, key, keys_only, .. } = *self;
        let range = RangeRequest {
            key: key(first.into()),
            range_end: key(keys.into()),
            limit: page_keys.into(),
            revision,
            keys_only,
            ..RangeRequest::default()
        };
        let page: CountedKeys = call(self.channel.clone(), method::kv::RANGE, range).await?;
        let remaining = u64::from(keys - first);
        for (what, expected, actual) in [
            ("remaining keys", remaining, page.count),
            ("keys in a page", remaining.min(page_keys.into()), page.kvs.len() as u64),
        ] {
            if actual != expected {
                return Err(Error::Count { what, expected, actual }.into());
            }
        }
        self.first += page_keys;
        if self.first >= keys {
            self.first = 0;
            self.revision = 0;
        } else if revision == 0 {
            self.revision = page.header.unwrap_or_default().revision;
        }
        Ok(())
    }
}

#[derive(Serialize)]
pub(crate) struct Listing {
    pages: u32,
    pub(crate) seconds: f64,
    pub(crate) keys_per_second: f64,
}

/// Fills the store, and lists it at a revision that later puts have made a past one.
pub(crate) async fn list(setup: Setup<'_>, load: List) -> Result<SideBySide<Listing>, Error> {
    let List { keys, page_keys, value_bytes } = load;
    side_by_side::run(setup, async |cluster| {
        fill(cluster, keys, value_bytes).await?;
        let channel = cluster.connect(0).await?;
        let mut pager = Pager::new(channel.clone().into(), load, revision(&channel).await?);
        put(cluster, keys.min(CHANGED_KEYS), 1, value_bytes).await?;

        let start = Instant::now();
        let pages = keys.div_ceil(page_keys);
        for _ in 0..pages {
            timeout(SILENCE_MAX, pager.request()).await.map_err(|_| Error::Silence)??;
        }
        let seconds = start.elapsed().as_secs_f64();
        Ok(Listing { pages, seconds, keys_per_second: f64::from(keys) / seconds })
    })
    .await
}
