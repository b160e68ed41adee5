//! etcd's `Lock` and `Election` services.
//!
//! Both follow the recipe of etcd's client libraries, so a call and a library exclude each other. A candidate puts the
//! key `<name>/<lease in hex>` with its lease, and the key with the lowest create revision holds the lock or leads.
//!
//! | file | job |
//! |---|---|
//! | this one | `Lock` and `Unlock` |
//! | `election` | `Campaign`, `Proclaim`, `Resign`, `Leader` and `Observe` |
//! | `queue` | joins the candidates, waits for the turn, and gives up |
//!
//! A call that waits runs as a [stream](crate::server::api::grpc::stream) with one reply. That limits the number of such calls, and ends
//! them when the member stops.

mod election;
mod queue;

use std::sync::Arc;

use tonic::{Code, Status};

use super::errors;
use super::grpc::stream::Writer;
use super::lease::LeaseService;
use super::member::Member;
use super::watch::WatchService;
use crate::core::kv::{self, Delete, KeyRange};
use crate::server::api::grpc::budget::Held;
use crate::server::proto::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};

/// The name of the feature in the error at level 1.
const FEATURE: &str = "a lock or an election";

/// Serves both `Lock` and `Election`.
pub(crate) struct LockService {
    pub(crate) member: Arc<Member>,
    pub(crate) leases: Arc<LeaseService>,
    pub(crate) watches: Arc<WatchService>,
    /// Has a receiver for each key that a call may still have to give up.
    pub(crate) unsettled: tokio::sync::watch::Sender<()>,
}

impl LockService {
    pub(super) async fn lock(
        self: Arc<Self>,
        request: LockRequest,
        memory: Held,
        writer: Writer,
    ) -> Result<(), Status> {
        let mut call = self.join(&request.name, request.lease, Vec::new(), memory).await?;
        let revision = call.turn(writer.share()).await?;
        let revision = revision.ok_or_else(|| Status::unknown("mutex: session is expired"))?;
        writer
            .send(&LockResponse {
                header: Some(self.member.header(revision)),
                key: call.candidate.key.to_vec(),
            })
            .await?;
        call.keep();
        Ok(())
    }

    pub(super) async fn unlock(&self, request: UnlockRequest) -> Result<UnlockResponse, Status> {
        self.member.require_history(FEATURE).await?;
        let delete = kv::Op::Del(Delete::new(one_key(&request.key)?));
        let response = self.member.submit(&kv::Command::new(delete).into()).await?;
        Ok(UnlockResponse { header: Some(self.member.header(response.revision)) })
    }
}

fn one_key(key: &[u8]) -> Result<KeyRange, Status> {
    if key.is_empty() { Err(as_in_etcd(errors::empty_key())) } else { Ok(KeyRange::One(key.into())) }
}

/// In these services etcd reports an empty key and a missing lease with the code `Unknown`.
fn as_in_etcd(status: Status) -> Status {
    match status.code() {
        Code::InvalidArgument | Code::NotFound => Status::unknown(status.message()),
        _ => status,
    }
}
