//! Changes of etcd that fit into no log entry. A takeover stops before such a change, and says so.

use std::error::Error;
use std::fmt;
use std::sync::Arc;

use tonic::Status;

use crate::core::codec::limits::ENTRY_BYTES_MAX;
use crate::core::kv::{Change, Key, KeyValue, Revision};
use crate::core::takeover::{CHANGE_BYTES_MAX, Step};
use crate::server::api::source::Etcd;
use crate::server::proto::{RangeRequest, method};

/// How much of a key the message shows.
const SHOWN_KEY_BYTES: usize = 256;

/// By how much a gRPC message to etcd may exceed its `--max-request-bytes`.
const GRPC_OVERHEAD_BYTES: usize = 512 << 10;

/// A change whose key and value exceed [`CHANGE_BYTES_MAX`].
#[derive(Debug)]
pub(super) struct Oversized {
    key: Key,
    revision: Revision,
    size_bytes: usize,
}

impl fmt::Display for Oversized {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Oversized { key, revision: Revision(revision), size_bytes } = self;
        let key = key[..key.len().min(SHOWN_KEY_BYTES)].escape_ascii();
        write!(
            f,
            "the key \"{key}\" is too large: with its value at revision {revision} it has {size_bytes} bytes, and the \
             limit is {CHANGE_BYTES_MAX}. Delete or shrink it in etcd, and then compact etcd at its latest revision"
        )
    }
}

impl Error for Oversized {}

impl Oversized {
    /// Fails if a step has such a change. The host would refuse the step too, but could not name the key.
    pub(super) fn check(step: &Step) -> Result<(), Status> {
        let Step::Batch { events, .. } = step else { return Ok(()) };
        let Some(event) = events.iter().find(|event| event.size_bytes() > CHANGE_BYTES_MAX) else {
            return Ok(());
        };
        let (Change::Put(KeyValue { key, .. }) | Change::Delete(key)) = &event.change;
        let found = Oversized { key: key.clone(), revision: event.revision, size_bytes: event.size_bytes() };
        let mut error = Status::failed_precondition(found.to_string());
        error.set_source(Arc::new(found));
        Err(error)
    }

    /// The change that has caused an error of [`check`](Oversized::check).
    pub(super) fn of(error: &Status) -> Option<&Oversized> {
        error.source()?.downcast_ref()
    }

    /// Whether etcd still has the change, either in its history or as the key's current value.
    pub(super) async fn remains_in(&self, etcd: &Etcd) -> Result<bool, Status> {
        if etcd.has_revision(self.revision).await? {
            return Ok(true);
        }
        let request = RangeRequest { key: self.key.to_vec(), keys_only: true, ..Default::default() };
        let response = etcd.range(request).await?;
        Ok(response.kvs.iter().any(|kv| kv.mod_revision.cast_unsigned() == self.revision.0))
    }
}

/// A request for the status, with a field that etcd does not know and ignores.
#[derive(Clone, prost::Message)]
struct PaddedStatusRequest {
    #[prost(bytes = "bytes", tag = "1000")]
    padding: prost::bytes::Bytes,
}

/// A note for the operator, if etcd's clients can make such a change.
pub(super) async fn note(etcd: &Etcd) -> Option<String> {
    // No call reports `--max-request-bytes`. But etcd refuses a larger message of any method as soon as it sees the length.
    let padding = vec![0; ENTRY_BYTES_MAX + GRPC_OVERHEAD_BYTES].into();
    // The usual error is that refusal. After any other, the takeover still names such a change when it meets one.
    etcd.ask::<_, ()>(method::maintenance::STATUS, PaddedStatusRequest { padding }).await.ok()?;
    Some(format!(
        "etcd's --max-request-bytes allows a key and its value to exceed {CHANGE_BYTES_MAX} bytes: the takeover stops \
         at such a key, even if it is only in etcd's history"
    ))
}
