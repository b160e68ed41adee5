//! Estimates the response to a command from a view, so that a command with too large a response is never proposed.
//!
//! Every member builds the response when it applies the entry, and the leader sends it whole to a follower that forwarded
//! the command. Only a much larger one is refused at that point. The estimate counts both branches of a transaction, and the keys that
//! the transaction itself puts. It cannot count what other clients write between the estimate and the entry.

use tonic::Status;

use super::Local;
use crate::core::kv::{Delete, KeyRange, Put, Range, Revision, View};
use crate::core::machine::{Meta, Op, Txn, for_each_op, visits_at};
use crate::core::raft::Bytes;
use crate::server::api::errors;
use crate::server::api::grpc::budget::{Permit, Share};
use crate::server::api::grpc::walk::Walk;
use crate::server::api::limits::{LISTED_KEY_BYTES, MemoryLimits, SHORT_KEYS};
use crate::server::node::SharedEngine;

/// The parts of a command that decide the size of its response.
#[derive(Default)]
pub(super) struct Footprint {
    /// The ranges whose keys the response holds, each with the revision that it names.
    returned: Vec<(Range, Option<Revision>)>,
    /// The key and the length of the value of each put in a transaction.
    puts: Vec<(Bytes, usize)>,
    deletes: Vec<KeyRange>,
    /// Whether the response is built from a view. It then shares its keys and values with a store in memory.
    is_read: bool,
}

impl Footprint {
    pub(super) fn of_put(put: &Put) -> Footprint {
        let mut footprint = Footprint::default();
        footprint.add_previous(put);
        footprint
    }

    pub(super) fn of_delete(delete: &Delete) -> Footprint {
        let mut footprint = Footprint::default();
        footprint.add_delete(delete);
        footprint
    }

    pub(super) fn of_txn(txn: &Txn) -> Footprint {
        let mut footprint = Footprint::default();
        for_each_op(txn, &mut |op| match op {
            Op::Range(range, revision) if !range.count_only => {
                footprint.returned.push((range.clone(), *revision))
            }
            Op::Put(put) => {
                footprint.puts.push((put.key.clone(), put.value.len()));
                footprint.add_previous(put);
            }
            Op::Delete(delete) => footprint.add_delete(delete),
            Op::Range(..) | Op::Txn(_) => {}
        });
        footprint
    }

    fn add_previous(&mut self, put: &Put) {
        self.returned.extend(put.prev_kv.then(|| (Range::new(KeyRange::One(put.key.clone())), None)));
    }

    fn add_delete(&mut self, delete: &Delete) {
        self.deletes.push(delete.keys.clone());
        self.returned.extend(delete.prev_kv.then(|| (Range::new(delete.keys.clone()), None)));
    }

    /// Whether the response is within the limit whatever the store holds.
    fn always_fits(&self, limits: MemoryLimits) -> bool {
        let keys = self.returned.iter().map(|(range, _)| match (&range.keys, range.limit) {
            (KeyRange::One(_), _) => 1,
            (_, 0) => u64::MAX,
            (_, limit) => limit,
        });
        keys.fold(0, u64::saturating_add) < (limits.write_reply_bytes() / limits.record_bytes) as u64
    }

    fn bytes_max(&self, limits: MemoryLimits) -> usize {
        if self.is_read { limits.connection_reserved_bytes() } else { limits.write_reply_bytes() }
    }

    /// The size of the response, or some size above the limit.
    fn size(&self, view: &Walk<'_>, bytes_max: usize) -> Result<usize, Status> {
        let latest = view.position().revision;
        let mut bytes = 0;
        for (range, named) in &self.returned {
            if named.is_some() && *named < Meta::of(view)?.compacted {
                continue;
            }
            // A read at a revision does not see the transaction's own changes.
            let (puts, deletes) =
                if named.is_some() { (&[][..], &[][..]) } else { (&self.puts[..], &self.deletes[..]) };
            let size = |key: usize, value: usize| match (self.is_read, range.keys_only) {
                (true, _) if !view.is_on_disk() => LISTED_KEY_BYTES,
                (_, true) => LISTED_KEY_BYTES + key,
                (_, false) => LISTED_KEY_BYTES + key + value,
            };
            let puts = puts.iter().filter(|(key, _)| range.keys.contains(key));
            bytes += puts.map(|(key, value)| size(key.len(), *value)).sum::<usize>();
            let mut kept = 0;
            // The store may reach a future revision before the entry.
            for visit in visits_at(view, &range.keys, named.map_or(latest, |named| named.min(latest))) {
                let Some((key, row)) = visit?.found() else { continue };
                bytes += size(key.len(), row.value_bytes());
                if bytes > bytes_max {
                    return Ok(bytes);
                }
                // A key that the transaction deletes first leaves its place within the limit to a later one.
                if range.limit > 0 && !deletes.iter().any(|keys| keys.contains(&key)) {
                    kept += 1;
                    if kept == range.limit {
                        break;
                    }
                }
            }
        }
        Ok(bytes)
    }

    async fn reserve(self, view: &SharedEngine, share: &Share) -> Result<Option<Permit>, Status> {
        let too_large = match (self.is_read, view.is_on_disk()) {
            (true, true) => errors::list_too_large,
            (true, false) => errors::too_many_keys,
            (false, _) => errors::write_reply_too_large,
        };
        let bytes_max = self.bytes_max(share.limits());
        // Each range is matched against every put, and each key against every delete.
        let is_short = self.returned.len() + self.puts.len() + self.deletes.len() <= SHORT_KEYS;
        let bytes = share.walk(view, is_short, move |view| self.size(view, bytes_max)).await?;
        if bytes > bytes_max { Err(too_large(bytes_max)) } else { share.reserve(bytes).await }
    }
}

/// Reserves memory for the response to a transaction that only reads from `view`, or refuses the transaction.
pub(super) async fn reserve_for_read(
    txn: &Txn,
    view: &SharedEngine,
    share: &Share,
) -> Result<Option<Permit>, Status> {
    Footprint { is_read: true, ..Footprint::of_txn(txn) }.reserve(view, share).await
}

impl Local {
    /// Reserves memory for the response to a write, or refuses the write.
    pub(super) async fn reserve_for_write(
        &self,
        footprint: Footprint,
        share: &Share,
    ) -> Result<Option<Permit>, Status> {
        if footprint.returned.is_empty() {
            return Ok(None);
        }
        // The view of a member that is behind would give too low an estimate.
        let view = if footprint.always_fits(share.limits()) {
            self.member.client.view()
        } else {
            self.member.read().await?
        };
        Box::pin(footprint.reserve(&view, share)).await
    }
}
