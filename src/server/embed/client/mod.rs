//! The client of an embedded member. Its calls take the same path through the server as those of any etcd client, over
//! a pipe in memory instead of a socket.
//!
//! | module | job |
//! |---|---|
//! | `pipe` | connects the client to its member |
//! | `watcher`, `error` | what the calls return |

mod error;
mod pipe;
mod watcher;

use std::fmt;
use std::time::Duration;

use prost::Message;

pub use self::error::{RequestError, RequestErrorKind};
use self::pipe::Connections;
pub(super) use self::pipe::Pipe;
pub use self::watcher::{Event, Watcher};
use crate::core::kv::{
    Delete, DeleteOutcome, KeyRange, KeyValue, LeaseId, Put, Range, RangeOutcome, Revision, SimpleOp,
    SimpleOutcome, Txn, TxnOutcome,
};
use crate::server::api::errors;
use crate::server::client::{Login, call, call_streaming, messages, requiring_leader};
use crate::server::proto::{
    DeleteRangeResponse, LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest,
    LeaseKeepAliveResponse, LeaseRevokeRequest, LeaseRevokeResponse, PutResponse, RangeRequest,
    RangeResponse, TxnResponse, method,
};

/// A client in the process of its [`Member`](super::Member), from [`Member::client`](super::Member::client).
///
/// It has the guarantees and the limits of etcd's API. Reads are linearizable, and a write returns when a quorum has
/// stored it. The client needs no certificate, even if the member's ports do. It repeats no request that may have
/// taken effect: [`RequestErrorKind`] says what a failure means.
///
/// A clone is cheap, and any async runtime can poll the calls. A client does not keep its member running.
///
/// ```
/// use dkv::embed::{Client, RequestError};
/// use dkv::kv::{Compare, KeyRange, Put, Relation, SimpleOp, Target, Txn};
///
/// /// Sets `key`, unless it exists. Returns whether it did.
/// async fn create(client: &Client, key: &str, value: &str) -> Result<bool, RequestError> {
///     let keys = KeyRange::One(key.into());
///     let is_missing = Compare { keys, target: Target::Version(0), relation: Relation::Equal };
///     let put = SimpleOp::Put(Put::new(key, value));
///     let txn = Txn { compares: vec![is_missing], then: vec![put], otherwise: vec![] };
///     Ok(client.transaction(txn).await?.outcome.succeeded)
/// }
/// ```
#[derive(Clone)]
pub struct Client {
    pipe: Pipe,
    connections: Connections,
}

/// The outcome of a request, with the store's revision after it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Reply<T> {
    /// A watch from the next revision sees every later change. In a sharded cluster this is the revision of the group
    /// that answered, or 0 if several did.
    pub revision: Revision,
    /// What the request read or changed.
    pub outcome: T,
}

/// A lease that the cluster has granted. When it ends, its keys are deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Lease {
    /// The id by which puts, renewals and revocations name the lease.
    pub id: LeaseId,
    /// How long the lease lasts without a renewal. It may be longer than was requested.
    pub ttl: Duration,
}

impl Client {
    pub(super) fn new(pipe: Pipe) -> Client {
        let connections = pipe.connect(&Login::default());
        Client { pipe, connections }
    }

    /// A client that acts as this user. While authentication is on, a client without a user is denied. The first call
    /// logs in, and a later one logs in again when the token has expired.
    #[must_use]
    pub fn with_user(&self, name: &str, password: &str) -> Client {
        let connections = self.pipe.connect(&Login::new(name, password));
        Client { pipe: self.pipe.clone(), connections }
    }

    /// Reads one key.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<KeyValue>, RequestError> {
        let keys = KeyRange::One(key.as_ref().into());
        let reply = self.range(Range::new(keys)).await?;
        Ok(reply.outcome.kvs.into_iter().next())
    }

    /// Reads a range of keys in ascending order, such as [`KeyRange::prefix`].
    pub async fn range(&self, range: Range) -> Result<Reply<RangeOutcome>, RequestError> {
        self.read(messages::range_request(&range)).await
    }

    /// Reads a range as it was at `revision`. The pages of a long list are consistent if all use one revision.
    /// Unlike in etcd's API, revision 0 is the empty store and not the latest one. A sharded cluster refuses this call.
    pub async fn range_at(&self, range: Range, revision: Revision) -> Result<RangeOutcome, RequestError> {
        let revision = messages::named_revision(revision);
        let reply = self.read(RangeRequest { revision, ..messages::range_request(&range) }).await?;
        Ok(reply.outcome)
    }

    /// Sets a key, and detaches it from any lease. Returns the revision of the change.
    pub async fn put(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<Revision, RequestError> {
        self.put_with_lease(key, value, LeaseId::NONE).await
    }

    /// Sets a key that is deleted when `lease` ends, or never with [`LeaseId::NONE`]. Returns the revision of the change.
    pub async fn put_with_lease(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        lease: LeaseId,
    ) -> Result<Revision, RequestError> {
        let put = Put { lease, ..Put::new(key.as_ref(), value.as_ref()) };
        let response: PutResponse = self.call(method::kv::PUT, messages::put_request(&put)).await?;
        Ok(messages::revision(response.header.as_ref()))
    }

    /// Deletes one key. Returns whether it existed.
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<bool, RequestError> {
        let keys = KeyRange::One(key.as_ref().into());
        let reply = self.delete_range(Delete::new(keys)).await?;
        Ok(reply.outcome.deleted > 0)
    }

    /// Deletes a range of keys in one revision.
    pub async fn delete_range(&self, delete: Delete) -> Result<Reply<DeleteOutcome>, RequestError> {
        let request = messages::delete_request(&delete);
        let response: DeleteRangeResponse = self.call(method::kv::DELETE_RANGE, request).await?;
        Ok(Reply {
            revision: messages::revision(response.header.as_ref()),
            outcome: messages::delete_outcome(response),
        })
    }

    /// Runs a transaction atomically. A compare that does not hold is no error: the outcome says which branch ran.
    pub async fn transaction(
        &self,
        txn: Txn<SimpleOp>,
    ) -> Result<Reply<TxnOutcome<SimpleOutcome>>, RequestError> {
        let response: TxnResponse = self.call(method::kv::TXN, messages::txn_request(&txn)).await?;
        Ok(Reply {
            revision: messages::revision(response.header.as_ref()),
            outcome: messages::txn_outcome(response),
        })
    }

    /// Watches `keys`. The watcher sees every change that is made after this call returns.
    ///
    /// The clients of a member may have 2,048 watchers together. A range that can hold no key is invalid. In a sharded
    /// cluster, `keys` must be one key or lie within one `{tag}` prefix.
    pub async fn watch(&self, keys: KeyRange) -> Result<Watcher, RequestError> {
        self.start_watch(&keys, None).await
    }

    /// Watches `keys` from `start` on. The watcher first gets the changes that are in the history. If `start` has been
    /// compacted, [`Watcher::next`] fails. Revision 0 is the start of the history. The limits are those of
    /// [`watch`](Client::watch).
    pub async fn watch_from(&self, keys: KeyRange, start: Revision) -> Result<Watcher, RequestError> {
        self.start_watch(&keys, Some(start)).await
    }

    /// Grants a lease that ends unless it is [renewed](Client::renew_lease) within `ttl`, rounded up to whole seconds.
    pub async fn grant_lease(&self, ttl: Duration) -> Result<Lease, RequestError> {
        let seconds = ttl.as_nanos().div_ceil(Duration::from_secs(1).as_nanos());
        // With the id 0 the server chooses one. It refuses a TTL that is too large.
        let request = LeaseGrantRequest { id: 0, ttl: i64::try_from(seconds).unwrap_or(i64::MAX) };
        let response: LeaseGrantResponse = self.call(method::lease::LEASE_GRANT, request).await?;
        Ok(Lease { id: LeaseId(response.id), ttl: Duration::from_secs(response.ttl.unsigned_abs()) })
    }

    /// Renews a lease once, and returns its TTL. To keep a lease, call this about three times in each TTL.
    pub async fn renew_lease(&self, lease: LeaseId) -> Result<Duration, RequestError> {
        // The method is a stream. With one request it has one response, like a unary call.
        let request = LeaseKeepAliveRequest { id: lease.0 };
        let response: LeaseKeepAliveResponse = self.call(method::lease::LEASE_KEEP_ALIVE, request).await?;
        // etcd's API reports a lease that has ended by a TTL of 0, and not by an error.
        if response.ttl <= 0 {
            return Err(RequestError::new(
                RequestErrorKind::LeaseNotFound,
                "the lease has ended, or never existed",
            ));
        }
        Ok(Duration::from_secs(response.ttl.unsigned_abs()))
    }

    /// Ends a lease, and deletes its keys.
    pub async fn revoke_lease(&self, lease: LeaseId) -> Result<(), RequestError> {
        let request = LeaseRevokeRequest { id: lease.0 };
        let _: LeaseRevokeResponse = self.call(method::lease::LEASE_REVOKE, request).await?;
        Ok(())
    }

    async fn read(&self, request: RangeRequest) -> Result<Reply<RangeOutcome>, RequestError> {
        let response: RangeResponse = self.call(method::kv::RANGE, request).await?;
        Ok(Reply {
            revision: messages::revision(response.header.as_ref()),
            outcome: messages::range_outcome(response),
        })
    }

    async fn start_watch(&self, keys: &KeyRange, start: Option<Revision>) -> Result<Watcher, RequestError> {
        // etcd's API refuses the empty key in every other call. Here it would watch the key `\0` instead.
        if matches!(keys, KeyRange::One(key) if key.is_empty()) {
            return Err(RequestError::of_answer(&errors::empty_key()));
        }
        // Without this, a member that is cut off from its cluster would seem to have no changes to report.
        let request = requiring_leader(messages::watch_request(keys, start));
        let responses = call_streaming(self.connections.watches.clone(), method::watch::WATCH, request).await;
        let responses = responses.map_err(|status| self.pipe.error(&status))?;
        Watcher::confirm(self.pipe.clone(), responses, start).await
    }

    async fn call<I, O>(&self, method: &'static str, request: I) -> Result<O, RequestError>
    where
        I: Message + Clone + 'static,
        O: Message + Default + 'static,
    {
        let response = call(self.connections.calls.clone(), method, request).await;
        response.map_err(|status| self.pipe.error(&status))
    }
}

/// Shows no user and no password.
impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").finish_non_exhaustive()
    }
}
