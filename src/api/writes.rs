//! Serves `Put`, `DeleteRange` and `Compact`.
//!
//! A put without a lease and a delete are commands of [level 1](Level) at every level.

use std::sync::Arc;

use tonic::Status;

use super::backend::local::deletes::Deletion;
use super::backend::local::estimate::Footprint;
use super::grpc::budget::Share;
use super::grpc::reply::Reply;
use super::kv::range::SHORT_BYTES;
use super::kv::translate as kv;
use super::messages::{DeleteRangeRequest, PutRequest};
use super::proto::{CompactionRequest, CompactionResponse};
use super::{Api, errors};
use crate::kv::{self as store, LeaseId, Op, Revision};
use crate::machine::{Command, Level, Outcome};

impl Api {
    pub(super) async fn put(&self, request: PutRequest, share: Arc<Share>) -> Result<Reply, Status> {
        let put = kv::put(request)?;
        let has_lease = put.lease != LeaseId::NONE;
        if has_lease && self.client.level() < Level::HISTORY {
            // Another member may have granted the lease at a level that this member has yet to apply.
            self.client.read().await.map_err(errors::failed)?;
            if self.client.level() < Level::HISTORY {
                return Err(errors::lease_not_found());
            }
        }
        let reservation = self.reserve_for_write(Footprint::of_put(&put), &share).await?;
        let command = if has_lease { Command::Put(put) } else { store::Command::new(Op::Put(put)).into() };
        let (response, stamp) = self.submit_stamped(&command).await?;
        let Outcome::Store(store::Outcome::Put(outcome)) = response.outcome else {
            unreachable!("unexpected response to a put: {response:?}")
        };
        Ok(kv::put_response(self.header(response.revision), outcome.prev_kv)
            .with_stamp(stamp)
            .with_reservation(reservation))
    }

    pub(super) async fn delete_range(
        &self,
        request: DeleteRangeRequest,
        share: Arc<Share>,
    ) -> Result<Reply, Status> {
        let delete = kv::delete(&request)?;
        self.check_deletion(|| Deletion::Ranges(vec![delete.keys.clone()]), &share).await?;
        let reservation = self.reserve_for_write(Footprint::of_delete(&delete), &share).await?;
        let (response, stamp) = self.submit_stamped(&store::Command::new(Op::Del(delete)).into()).await?;
        let (header, is_short) = (self.header(response.revision), response.size_bytes() <= SHORT_BYTES);
        let Outcome::Store(store::Outcome::Deleted(outcome)) = response.outcome else {
            unreachable!("unexpected response to a delete: {response:?}")
        };
        let reply = move || Ok(kv::delete_response(header, outcome.deleted, outcome.prev_kvs));
        Ok(share.compute(is_short, reply).await?.with_stamp(stamp).with_reservation(reservation))
    }

    pub(super) async fn compact(&self, request: CompactionRequest) -> Result<CompactionResponse, Status> {
        self.require_history("compaction").await?;
        // A new etcd counts as compacted at revision -1, so it accepts 0 once.
        let revision = u64::try_from(request.revision).map_err(|_| errors::compacted())?;
        let response = self.submit(&Command::Compact(Revision(revision))).await?;
        if request.physical {
            self.client.await_sweep().await.map_err(errors::failed)?;
        }
        Ok(CompactionResponse { header: Some(self.header(response.revision)) })
    }
}
