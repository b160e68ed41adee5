//! Uses the supported items that release 0.1.3 added. Frozen: see `mod.rs`.

use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::time::Duration;

use dkv::embed::{Client, ErrorKind, Event, Lease, Member, Reply, RequestError, RequestErrorKind, Watcher};
use dkv::kv::{
    Delete, DeleteOutcome, Key, KeyRange, KeyValue, LeaseId, Range, RangeOutcome, Record, Revision, SimpleOp,
    SimpleOutcome, Txn, TxnOutcome,
};

use super::has;

// embed::Client
fn client_traits(this: Client) -> impl Clone + Debug + Send + Sync { this }
fn client_with_user(this: &Client, name: &str, password: &str) -> Client { Client::with_user(this, name, password) }
fn client_get(this: &Client, key: impl AsRef<[u8]> + Send)
    -> impl Future<Output = Result<Option<KeyValue>, RequestError>> + Send
{
    Client::get(this, key)
}
fn client_range(this: &Client, range: Range)
    -> impl Future<Output = Result<Reply<RangeOutcome>, RequestError>> + Send
{
    Client::range(this, range)
}
fn client_range_at(this: &Client, range: Range, revision: Revision)
    -> impl Future<Output = Result<RangeOutcome, RequestError>> + Send
{
    Client::range_at(this, range, revision)
}
fn client_put(this: &Client, key: impl AsRef<[u8]> + Send, value: impl AsRef<[u8]> + Send)
    -> impl Future<Output = Result<Revision, RequestError>> + Send
{
    Client::put(this, key, value)
}
fn client_put_with_lease(this: &Client, key: impl AsRef<[u8]> + Send, value: impl AsRef<[u8]> + Send, lease: LeaseId)
    -> impl Future<Output = Result<Revision, RequestError>> + Send
{
    Client::put_with_lease(this, key, value, lease)
}
fn client_delete(this: &Client, key: impl AsRef<[u8]> + Send)
    -> impl Future<Output = Result<bool, RequestError>> + Send
{
    Client::delete(this, key)
}
// A key or a value must be `Send` only if the future must.
fn client_arguments(this: &Client, key: impl AsRef<[u8]> + Copy, value: impl AsRef<[u8]> + Copy, lease: LeaseId) {
    drop(Client::get(this, key));
    drop(Client::put(this, key, value));
    drop(Client::put_with_lease(this, key, value, lease));
    drop(Client::delete(this, key));
}
fn client_delete_range(this: &Client, delete: Delete)
    -> impl Future<Output = Result<Reply<DeleteOutcome>, RequestError>> + Send
{
    Client::delete_range(this, delete)
}
fn client_transaction(this: &Client, txn: Txn<SimpleOp>)
    -> impl Future<Output = Result<Reply<TxnOutcome<SimpleOutcome>>, RequestError>> + Send
{
    Client::transaction(this, txn)
}
fn client_watch(this: &Client, keys: KeyRange) -> impl Future<Output = Result<Watcher, RequestError>> + Send {
    Client::watch(this, keys)
}
fn client_watch_from(this: &Client, keys: KeyRange, start: Revision)
    -> impl Future<Output = Result<Watcher, RequestError>> + Send
{
    Client::watch_from(this, keys, start)
}
fn client_grant_lease(this: &Client, ttl: Duration) -> impl Future<Output = Result<Lease, RequestError>> + Send {
    Client::grant_lease(this, ttl)
}
fn client_renew_lease(this: &Client, lease: LeaseId) -> impl Future<Output = Result<Duration, RequestError>> + Send {
    Client::renew_lease(this, lease)
}
fn client_revoke_lease(this: &Client, lease: LeaseId) -> impl Future<Output = Result<(), RequestError>> + Send {
    Client::revoke_lease(this, lease)
}

// embed::ErrorKind
fn error_kind_match(this: ErrorKind) {
    match this {
        ErrorKind::Panicked => {}
        _ => {}
    }
}

// embed::Event
fn event_fields(this: Event) { has::<(Key, Revision, Option<Record>)>((this.key, this.revision, this.record)) }
fn event_traits(this: Event) -> impl Clone + Debug + Eq + Send + Sync { this }

// embed::Lease
fn lease_fields(this: Lease) { has::<(LeaseId, Duration)>((this.id, this.ttl)) }
fn lease_traits(this: Lease) -> impl Copy + Debug + Eq + Send + Sync { this }

// embed::Member
fn member_client(this: &Member) -> Client { Member::client(this) }

// embed::Reply
fn reply_fields<T>(this: Reply<T>) { has::<(Revision, T)>((this.revision, this.outcome)) }
fn reply_traits<T: Clone + Debug + Eq + Send + Sync>(this: Reply<T>) -> impl Clone + Debug + Eq + Send + Sync { this }

// embed::RequestError
fn request_error_traits(this: RequestError) -> impl Clone + Debug + Display + Send + Sync + std::error::Error { this }
fn request_error_kind(this: &RequestError) -> RequestErrorKind { RequestError::kind(this) }

// embed::RequestErrorKind
fn request_error_kind_match(this: RequestErrorKind) {
    match this {
        RequestErrorKind::Invalid => {}
        RequestErrorKind::Compacted => {}
        RequestErrorKind::LeaseNotFound => {}
        RequestErrorKind::Denied => {}
        RequestErrorKind::Exhausted => {}
        RequestErrorKind::Unsupported => {}
        RequestErrorKind::Unavailable => {}
        RequestErrorKind::Stopped => {}
        RequestErrorKind::Other => {}
        _ => {}
    }
}
fn request_error_kind_traits(this: RequestErrorKind) -> impl Copy + Debug + Eq + Hash + Send + Sync { this }

// embed::Watcher
fn watcher_traits(this: Watcher) -> impl Debug + Send + Sync { this }
fn watcher_next(this: &mut Watcher) -> impl Future<Output = Result<Vec<Event>, RequestError>> + Send {
    Watcher::next(this)
}
fn watcher_next_revision(this: &Watcher) -> Revision { Watcher::next_revision(this) }

// kv::KeyRange
fn key_range_prefix(prefix: impl AsRef<[u8]>) -> KeyRange { KeyRange::prefix(prefix) }
