//! Compares this member's keys with etcd's, one page at a time.
//!
//! Both stores are read at one revision for each page. That revision is recent, so no compaction ends a long comparison.
//! Each later change must continue the record that it replaces, so a page stays equal.

use std::sync::Arc;

use tokio::time::timeout;
use tonic::Status;

use super::TakeoverService;
use super::session::blocking;
use crate::core::kv::{EngineError, Key, KeyRange, KeyValue, Range, Revision, View};
use crate::core::machine::{ChangeId, changes};
use crate::core::raft::Bytes;
use crate::core::takeover::TakeoverError;
use crate::server::api::errors::takeover::timed_out;
use crate::server::api::source::Etcd;
use crate::server::client::messages::{named_revision, range_outcome, range_request};
use crate::server::node::SharedEngine;
use crate::server::proto::RangeRequest;
use crate::server::proto::dkv::{ComparePageRequest, ComparedPage};

/// A page ends at either size.
const PAGE_KEYS: usize = 2000;
const PAGE_BYTES: usize = 1 << 20;

/// How many changes of the latest revision a new session compares.
const LAST_CHANGES_MAX: usize = 4;

/// How much of a key a difference shows.
const SHOWN_KEY_BYTES: usize = 256;

impl TakeoverService {
    pub(crate) async fn compare(&self, request: ComparePageRequest) -> Result<ComparedPage, Status> {
        let patience = self.member.client.timeouts().patience;
        timeout(patience, self.compare_latest(request.from)).await.map_err(|_| timed_out())?
    }

    async fn compare_latest(&self, from: Vec<u8>) -> Result<ComparedPage, Status> {
        let view = self.member.read_keys().await?;
        self.require_started()?;
        let asked = self.member.ask_etcd(|etcd| compare_page(etcd, view.clone(), from.clone()));
        let page = asked.await?.ok_or(TakeoverError::AlreadyFinished)?;
        if let Some(difference) = &page.difference {
            tracing::error!("takeover: the stores differ at revision {}: {difference}", page.revision);
        }
        Ok(page)
    }
}

/// Compares all keys of a view, and returns the first difference.
pub(super) async fn compare_all(etcd: &Arc<Etcd>, view: SharedEngine) -> Result<Option<String>, Status> {
    let mut from = Vec::new();
    loop {
        let page = compare_page(Arc::clone(etcd), view.clone(), from).await?;
        match page.next {
            Some(next) if page.difference.is_none() => from = next,
            _ => return Ok(page.difference),
        }
    }
}

/// Compares the keys that the latest revision of a view has changed. This is cheap, and shows in nearly all cases
/// whether etcd has been restored and has used that revision again.
pub(super) async fn compare_last_changes(etcd: &Etcd, view: SharedEngine) -> Result<Option<String>, Status> {
    let revision = view.position().revision;
    let read = move || {
        let last = changes(&view, ChangeId::first_of(revision)).take(LAST_CHANGES_MAX);
        let with_record = |key: Bytes| Ok((view.get(&key)?, key));
        last.map(|change| with_record(change?.key)).collect::<Result<Vec<_>, EngineError>>()
    };
    for (own, key) in blocking(read).await? {
        if let Some(difference) = compare_range(etcd, KeyRange::One(key), revision, own.as_slice()).await? {
            return Ok(Some(difference));
        }
    }
    Ok(None)
}

async fn compare_page(etcd: Arc<Etcd>, view: SharedEngine, from: Vec<u8>) -> Result<ComparedPage, Status> {
    let revision = view.position().revision;
    let rest = KeyRange::From(from.clone().into());
    let (own, next) = blocking(move || page(&view, &rest)).await?;
    // etcd counts all keys of a range whatever the limit, so the range must end with the page.
    let keys = match &next {
        Some(next) => KeyRange::Between(from.into(), next.as_slice().into()),
        None => KeyRange::From(from.into()),
    };
    Ok(ComparedPage {
        difference: compare_range(&etcd, keys, revision, &own).await?,
        next: next.map(|key| key.to_vec()),
        keys: own.len() as u64,
        revision: revision.0,
    })
}

/// Compares a range of etcd with this member's keys in it.
async fn compare_range(
    etcd: &Etcd,
    keys: KeyRange,
    revision: Revision,
    own: &[KeyValue],
) -> Result<Option<String>, Status> {
    let range = Range { limit: own.len() as u64 + 1, ..Range::new(keys) };
    let request = RangeRequest { revision: named_revision(revision), ..range_request(&range) };
    let response = etcd.range(request).await?;
    etcd.revision_of(response.header.as_ref())?;
    Ok(difference(own, &range_outcome(response).kvs))
}

/// The first keys of a range, and the key after them.
fn page(view: &SharedEngine, keys: &KeyRange) -> Result<(Vec<KeyValue>, Option<Key>), EngineError> {
    let mut page = Vec::new();
    let mut size_bytes = 0;
    for kv in view.range(keys) {
        let kv = kv?;
        if page.len() == PAGE_KEYS || size_bytes >= PAGE_BYTES {
            return Ok((page, Some(kv.key)));
        }
        size_bytes += kv.key.len() + kv.record.value.len();
        page.push(kv);
    }
    Ok((page, None))
}

/// Describes the first difference of two sorted lists.
fn difference(own: &[KeyValue], theirs: &[KeyValue]) -> Option<String> {
    let equal = own.iter().zip(theirs).take_while(|(own, theirs)| own == theirs).count();
    let (kv, finding) = match (own.get(equal), theirs.get(equal)) {
        (None, None) => return None,
        (Some(own), Some(theirs)) if own.key == theirs.key => {
            (own, "has another value, revision or lease in etcd")
        }
        (Some(own), Some(theirs)) if own.key < theirs.key => (own, "is missing in etcd"),
        (Some(own), None) => (own, "is missing in etcd"),
        (_, Some(theirs)) => (theirs, "is missing in dkv"),
    };
    Some(format!("the key \"{}\" {finding}", kv.key[..kv.key.len().min(SHOWN_KEY_BYTES)].escape_ascii()))
}
