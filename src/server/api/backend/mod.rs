//! The one interface between the services and the keys.
//!
//! A service validates a request and encodes its reply. [`Backend`] decides where the request runs:
//!
//! | | [`Local`] | [`Sharded`] |
//! |---|---|---|
//! | the keys are in | this member's Raft group | data groups, on any members |
//! | a read | uses a view of the store | is a transaction that a coordinator runs |
//! | a write | is one log entry | is such a transaction too |
//! | a watcher | reads the history from views | is fed with pages from a replica of its group |
//! | the cost of a write is limited | from a view, before it is proposed | by each group, when it is applied |
//!
//! The interface is an enum, because a trait object would allocate a future for every put and get.
//!
//! # Invariants
//!
//! * Permissions are checked against the state that an operation reads or changes.
//! * A write that has taken effect never gets an error that says it had none.

mod local;
mod routing;
mod sharded;

use std::sync::Arc;
use std::vec;

use tonic::Status;

pub(crate) use self::local::EtcdSnapshots;
use self::local::Local;
pub(crate) use self::routing::Routing;
pub(crate) use self::sharded::GroupEvents;
use self::sharded::Sharded;
use super::errors;
use super::grpc::budget::Share;
use super::grpc::reply::Reply;
use super::member::Member;
use crate::core::auth::Need;
use crate::core::kv::{KeyRange, LeaseId, Revision, View};
use crate::core::machine::{Meta, Op, OpOutcome, Txn, TxnOutcome};
use crate::core::raft::NodeId;
use crate::core::shard::GroupId;
use crate::server::node::SharedEngine;
use crate::server::node::client::Client;
use crate::server::node::shards::Shards;
use crate::server::proto::{CompactionRequest, ResponseHeader};

/// Turns the outcome of an operation into its reply. For a large outcome it runs on another thread.
pub(crate) trait Encode: Fn(OpOutcome, ResponseHeader) -> Reply + Send + 'static {}

impl<F: Fn(OpOutcome, ResponseHeader) -> Reply + Send + 'static> Encode for F {}

/// Sends a chunk of a backup, with the number of bytes that remain.
pub(crate) type SendChunk<'a> = &'a mut dyn FnMut(&[u8], u64) -> Result<(), Status>;

/// Writes a backup. It blocks its thread.
pub(crate) type WriteBackup = Box<dyn FnOnce(SendChunk<'_>) -> Result<(), Status> + Send>;

#[derive(Clone)]
pub(crate) enum Backend {
    Local(Local),
    Sharded(Sharded),
}

impl Backend {
    pub(crate) fn new(member: Arc<Member>, shards: Option<Arc<Shards>>) -> Backend {
        match shards {
            None => Backend::Local(Local { member }),
            Some(shards) => Backend::Sharded(Sharded::new(member, shards)),
        }
    }

    /// The error for a method that this kind of cluster does not serve.
    pub(crate) fn unsupported(&self, method: &str) -> Option<Status> {
        self.shards().and_then(|_| sharded::unsupported(method))
    }

    /// Runs an operation atomically, as the current caller.
    pub(crate) async fn execute(
        &self,
        op: Op,
        routing: &Routing,
        share: &Share,
        encode: impl Encode,
    ) -> Result<Reply, Status> {
        // The boxes keep the future of a put small.
        match (self, op) {
            (Backend::Local(local), Op::Put(put)) => local.put(put, share, encode).await,
            (Backend::Local(local), Op::Delete(delete)) => {
                Box::pin(local.delete(delete, share, encode)).await
            }
            (backend, op) => {
                let is_single = !matches!(op, Op::Txn(_));
                let encode = move |outcome, header| {
                    encode(if is_single { only_outcome(outcome) } else { OpOutcome::Txn(outcome) }, header)
                };
                match backend {
                    Backend::Local(local) => Box::pin(local.txn(to_txn(op), routing, share, encode)).await,
                    Backend::Sharded(sharded) => {
                        Box::pin(sharded.txn(to_txn(op), routing, share, encode)).await
                    }
                }
            }
        }
    }

    /// Returns a view in which the caller may read `keys`, so that a reply of any size can be streamed from it. Returns
    /// `None` if no single store has all keys.
    pub(crate) async fn view(
        &self,
        keys: &KeyRange,
        routing: &Routing,
    ) -> Result<Option<Arc<SharedEngine>>, Status> {
        match self {
            Backend::Local(local) => local.view(Need::Read(keys), routing).await.map(Some),
            Backend::Sharded(_) => Ok(None),
        }
    }

    /// Prepares a watch stream for the current caller. Returns where to fetch its events, or `None` if this member's views
    /// have them all.
    pub(crate) async fn open_watch(&self, routing: &Routing) -> Result<Option<GroupEvents>, Status> {
        match self {
            Backend::Local(Local { member }) => {
                member.require_history("Watch").await?;
                member.catch_up_with_caller().await.map(|()| None)
            }
            Backend::Sharded(sharded) => sharded.open_watch(routing).await.map(Some),
        }
    }

    /// Revokes a lease, and returns the revision after that.
    pub(crate) async fn revoke(&self, id: LeaseId, share: &Share) -> Result<Revision, Status> {
        match self {
            Backend::Local(local) => local.revoke(id, share).await,
            Backend::Sharded(_) => Err(errors::shards::no_leases()),
        }
    }

    /// Compacts the history, and returns the revision for the reply.
    pub(crate) async fn compact(
        &self,
        request: &CompactionRequest,
        routing: &Routing,
    ) -> Result<Revision, Status> {
        match self {
            Backend::Local(local) => local.compact(request).await,
            Backend::Sharded(sharded) => sharded.compact(request, routing).await,
        }
    }

    /// This member's store of the keys that a hash covers.
    pub(crate) async fn view_for_hash(&self, routing: &Routing) -> Result<SharedEngine, Status> {
        match self {
            Backend::Local(local) => Ok(local.member.client.view()),
            Backend::Sharded(sharded) => sharded.view_for_hash(routing).await,
        }
    }

    /// Begins a backup of all keys, in etcd's format if `as_etcd` is given. Also returns the revision for its replies.
    pub(crate) fn backup(
        &self,
        as_etcd: Option<Arc<EtcdSnapshots>>,
    ) -> Result<(WriteBackup, Revision), Status> {
        match self {
            Backend::Local(local) => local.backup(as_etcd),
            Backend::Sharded(sharded) => {
                assert!(as_etcd.is_none(), "a sharded member does not start with etcd's format");
                Ok((sharded.backup(), Revision(0)))
            }
        }
    }

    /// Takes a member out of the data groups, before it is removed.
    pub(crate) async fn prepare_removal(&self, member: NodeId) -> Result<(), Status> {
        match self {
            Backend::Local(_) => Ok(()),
            Backend::Sharded(sharded) => sharded.take_out(member).await,
        }
    }

    /// The Raft groups that run on this member. In a sharded cluster they have numbers, and the meta group is first.
    pub(crate) fn local_groups(&self) -> Vec<(Option<GroupId>, Client)> {
        match self {
            Backend::Local(local) => vec![(None, local.member.client.clone())],
            Backend::Sharded(Sharded { member, shards, .. }) => {
                let replicas = shards
                    .replicas()
                    .into_iter()
                    .map(|(group, client)| (Some(group), Client::clone(&client)));
                [(Some(GroupId::META), member.client.clone())].into_iter().chain(replicas).collect()
            }
        }
    }

    /// The data groups of a sharded cluster, for the calls that report on them or manage them.
    pub(crate) fn shards(&self) -> Option<&Arc<Shards>> {
        if let Backend::Sharded(sharded) = self { Some(&sharded.shards) } else { None }
    }
}

/// The revision that a request names. Zero and negative numbers mean the latest one.
pub(crate) fn named_revision(number: i64) -> Option<Revision> {
    (number > 0).then_some(Revision(number.cast_unsigned()))
}

/// The revision that a read sees in `view`: the one it names if the history has it, or else the latest.
pub(crate) fn readable(view: &SharedEngine, named: Option<Revision>) -> Result<Revision, Status> {
    let latest = view.position().revision;
    let Some(named) = named else { return Ok(latest) };
    Meta::of(view)?.check_read(named, latest)?;
    Ok(named)
}

fn to_txn(op: Op) -> Txn {
    if let Op::Txn(txn) = op {
        txn
    } else {
        Txn { compares: Vec::new(), then: vec![op], otherwise: Vec::new() }
    }
}

fn only_outcome(TxnOutcome { outcomes, .. }: TxnOutcome) -> OpOutcome {
    let [outcome] = outcomes.try_into().expect("the transaction has one operation");
    outcome
}

/// A new etcd counts as compacted at revision -1, so it accepts 0 once.
fn compaction_revision(request: &CompactionRequest) -> Result<Revision, Status> {
    u64::try_from(request.revision).map(Revision).map_err(|_| errors::compacted())
}
