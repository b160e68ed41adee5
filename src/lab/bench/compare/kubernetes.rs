//! Requests in the forms that a Kubernetes API server sends. The proportions are chosen, and are not from a trace.
//!
//! Every write is a transaction on the key's `mod_revision`, and changes at most one key.

use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::Relaxed;

use tonic::Status;
use tonic::transport::Channel;

use crate::lab::bench::dataset::key;
use crate::lab::bench::keys::{List, PREFIX, Pager, guarded};
use crate::lab::bench::load::Requester;
use crate::lab::bench::{Error, request};
use crate::server::client::{Connection, call};
use crate::server::proto::counting::Skipped;
use crate::server::proto::{
    DeleteRangeRequest, LeaseGrantRequest, LeaseGrantResponse, PutRequest, RangeRequest, RangeResponse,
    Request, TxnResponse, method,
};
use crate::sim::cluster::random::Random;

pub(super) const OBJECTS: u64 = 2000;
pub(super) const OBJECT_BYTES: u32 = 2048;
const EVENT_BYTES: u32 = 512;

/// The lease outlasts the longest run.
const EVENT_TTL_SECONDS: i64 = 30 * 86_400;

/// What all clients know.
pub(super) struct Cache {
    /// The latest known `mod_revision` of each object.
    revisions: Vec<AtomicI64>,
    /// The lease of all events.
    lease: i64,
}

impl Cache {
    pub(super) async fn load(channel: &Channel, objects: u64) -> Result<Cache, Error> {
        let all =
            RangeRequest { key: key(0), range_end: key(objects), keys_only: true, ..Default::default() };
        let RangeResponse { kvs, .. } = request(channel, method::kv::RANGE, all).await?;
        if kvs.len() as u64 != objects {
            return Err(Error::Count { what: "objects", expected: objects, actual: kvs.len() as u64 });
        }
        let grant = LeaseGrantRequest { ttl: EVENT_TTL_SECONDS, id: 0 };
        let LeaseGrantResponse { id, .. } = request(channel, method::lease::LEASE_GRANT, grant).await?;
        Ok(Cache { revisions: kvs.iter().map(|object| object.mod_revision.into()).collect(), lease: id })
    }
}

pub(super) struct Client {
    channel: Connection,
    cache: Arc<Cache>,
    random: Random,
    pager: Pager,
    /// The key and the revision of the object that this client deletes next.
    created: Option<(Vec<u8>, i64)>,
}

impl Client {
    pub(super) fn new(channel: Connection, cache: Arc<Cache>, list: List, seed: u64) -> Client {
        let pager = Pager::new(channel.clone(), list, 0);
        Client { channel, cache, random: Random::new(seed), pager, created: None }
    }

    /// Writes if the key has this `mod_revision`, and otherwise reads it. Returns the revision of the write.
    async fn swap(&self, key: &[u8], revision: i64, write: Request) -> Result<Option<i64>, Status> {
        let txn = guarded(key, revision, write);
        let response: TxnResponse = call(self.channel.clone(), method::kv::TXN, txn).await?;
        Ok(response.succeeded.then(|| response.header.unwrap_or_default().revision))
    }

    async fn put(&self, key: &[u8], revision: i64, bytes: u32, lease: i64) -> Result<Option<i64>, Status> {
        let put =
            PutRequest { key: key.to_vec(), value: vec![b'v'; bytes as usize], lease, ..Default::default() };
        self.swap(key, revision, Request::Put(put)).await
    }

    fn new_key(&mut self, resource: &str) -> Vec<u8> {
        [PREFIX, format!("{resource}/{:016x}", self.random.next_u64()).as_bytes()].concat()
    }
}

impl Requester for Client {
    async fn request(&mut self) -> Result<(), Status> {
        if self.pager.is_in_list() {
            return self.pager.request().await;
        }
        let object = self.random.below(self.cache.revisions.len() as u64);
        match self.random.below(1000) {
            0..450 => {
                let known = &self.cache.revisions[object as usize];
                if let Some(revision) = self.put(&key(object), known.load(Relaxed), OBJECT_BYTES, 0).await? {
                    known.fetch_max(revision, Relaxed);
                }
            }
            450..550 => {
                if let Some((key, revision)) = self.created.take() {
                    let delete = DeleteRangeRequest { key: key.clone(), ..Default::default() };
                    self.swap(&key, revision, Request::DeleteRange(delete)).await?;
                } else {
                    let key = self.new_key("pods");
                    self.created = self.put(&key, 0, OBJECT_BYTES, 0).await?.map(|revision| (key, revision));
                }
            }
            550..650 => {
                let key = self.new_key("events");
                self.put(&key, 0, EVENT_BYTES, self.cache.lease).await?;
            }
            650..999 => {
                let get = RangeRequest { key: key(object), ..Default::default() };
                call::<_, Skipped>(self.channel.clone(), method::kv::RANGE, get).await?;
            }
            _ => self.pager.request().await?,
        }
        Ok(())
    }
}
