//! Compares this member's keys with etcd's, one page at a time.
//!
//! Both stores are read at one revision for each page. That revision is recent, so no compaction ends a long comparison.
//! Each later change must continue the record that it replaces, so a page stays equal.

use tokio::time::timeout;
use tonic::Status;

use super::TakeoverService;
use super::session::blocking;
use crate::api::errors::takeover::timed_out;
use crate::client::messages::{named_revision, range_outcome, range_request};
use crate::kv::{EngineError, Key, KeyRange, KeyValue, Range, View};
use crate::node::SharedEngine;
use crate::proto::dkv::{ComparePageRequest, ComparedPage};
use crate::proto::{RangeRequest, method};
use crate::takeover::TakeoverError;

/// A page ends at either size.
const PAGE_KEYS: usize = 2000;
const PAGE_BYTES: usize = 1 << 20;

/// How much of a key a difference shows.
const SHOWN_KEY_BYTES: usize = 256;

impl TakeoverService {
    pub(crate) async fn compare(&self, request: ComparePageRequest) -> Result<ComparedPage, Status> {
        let patience = self.member.client.timeouts().patience;
        timeout(patience, self.compare_page(request.from)).await.map_err(|_| timed_out())?
    }

    async fn compare_page(&self, from: Vec<u8>) -> Result<ComparedPage, Status> {
        let view = self.member.read_keys().await?;
        self.require_started()?;
        let revision = view.position().revision;
        let rest = KeyRange::From(from.clone().into());
        let (own, next) = blocking(move || page(&view, &rest)).await?;

        // etcd counts all keys of a range whatever the limit, so the range must end with the page.
        let keys = match &next {
            Some(next) => KeyRange::Between(from.into(), next.as_slice().into()),
            None => KeyRange::From(from.into()),
        };
        let range = Range { limit: own.len() as u64 + 1, ..Range::new(keys) };
        let request = &RangeRequest { revision: named_revision(revision), ..range_request(&range) };
        let asked =
            self.member.ask_etcd(|etcd| async move { etcd.call(method::kv::RANGE, request.clone()).await });
        let theirs = range_outcome(asked.await?.ok_or(TakeoverError::AlreadyFinished)?).kvs;
        Ok(ComparedPage {
            next: next.map(|key| key.to_vec()),
            keys: own.len() as u64,
            revision: revision.0,
            difference: difference(&own, &theirs),
        })
    }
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
