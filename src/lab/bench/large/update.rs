//! Updates random keys as Kubernetes does: each put is guarded by the key's `mod_revision`, and a watcher receives it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::time::{Instant, sleep};
use tonic::Status;
use tonic::transport::Channel;

use super::cost::Work;
use super::pods::{PREFIX, key};
use super::{Bench, Error, POLL};
use crate::lab::bench::dataset::Dataset;
use crate::lab::bench::keys::{self, guarded};
use crate::lab::bench::load::{self, Clients, Requester};
use crate::lab::bench::watch::Watchers;
use crate::server::client::call;
use crate::server::proto::{PutRequest, Request, Response, TxnResponse, method};
use crate::sim::cluster::random::Random;

const CLIENTS: u16 = 64;

/// The `mod_revision` of each key, by the key's position in the fill. It has no entry for each key, to save memory.
#[derive(Default)]
pub(super) struct Revisions {
    /// By the first position of each transaction of the fill.
    filled: BTreeMap<u64, i64>,
    updated: BTreeMap<u64, i64>,
}

impl Revisions {
    pub(super) fn record_fill(&mut self, first: u64, response: TxnResponse) {
        self.filled.insert(first, response.header.unwrap_or_default().revision);
    }

    fn record_update(&mut self, position: u64, revision: i64) {
        let known = self.updated.entry(position).or_default();
        *known = revision.max(*known);
    }

    fn get(&self, position: u64) -> i64 {
        let filled = || self.filled.range(..=position).next_back().map(|(_, revision)| revision);
        self.updated.get(&position).or_else(filled).copied().unwrap_or_default()
    }
}

struct Updater {
    channel: Channel,
    dataset: Dataset,
    revisions: Arc<Mutex<Revisions>>,
    random: Random,
}

impl Updater {
    fn revisions(&self) -> MutexGuard<'_, Revisions> {
        self.revisions.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Requester for Updater {
    /// After a conflict, tries again with the key's current revision. So each request is one update.
    async fn request(&mut self) -> Result<(), Status> {
        let position = self.random.below(self.dataset.keys);
        let key = key(self.dataset.number_at(position));
        let mut revision = self.revisions().get(position);
        loop {
            let put = PutRequest {
                key: key.clone(),
                value: self.dataset.value(&mut self.random),
                ..PutRequest::default()
            };
            let txn = guarded(&key, revision, Request::Put(put));
            let response: TxnResponse = call(self.channel.clone(), method::kv::TXN, txn).await?;
            if response.succeeded {
                self.revisions().record_update(position, response.header.unwrap_or_default().revision);
                return Ok(());
            }
            revision = match response.responses.first().and_then(|read| read.response.as_ref()) {
                Some(Response::Range(range)) if !range.kvs.is_empty() => range.kvs[0].mod_revision,
                _ => return Err(Error::Count { what: "key after a conflict", expected: 1, actual: 0 }.into()),
            };
        }
    }
}

impl Bench<'_> {
    /// The time ends when the watcher has the last event, so no system gains by letting it lag.
    pub(super) async fn update(&self, revisions: Revisions) -> Result<Work, Error> {
        let member = &self.members[0];
        let revisions = Arc::new(Mutex::new(revisions));
        let watcher = Watchers::one(member.connect(), PREFIX).await?;
        let channels =
            Vec::from_iter((0..load::Connections::Shared.total(CLIENTS.into(), 1)).map(|_| member.connect()));
        let mut number = 0;
        let mut seeds = Random::new(u64::MAX - 1);
        let updater = || {
            number += 1;
            Updater {
                channel: channels[number % channels.len()].clone(),
                dataset: self.dataset,
                revisions: Arc::clone(&revisions),
                random: Random::new(seeds.next_u64()),
            }
        };
        let start = Instant::now();
        let duration = self.settings.update;
        let mut clients = std::pin::pin!(Clients::run(CLIENTS, duration, updater));
        let updates = loop {
            tokio::select! {
                updates = &mut clients => break updates?,
                () = sleep(POLL) => {
                    let done = start.elapsed().as_secs();
                    let all = duration.as_secs();
                    self.progress.show(format_args!("updating: {done} of {all} s"));
                }
            }
        };
        updates.check()?;
        watcher.wait_for(keys::revision(&member.channel).await?).await?;
        Ok(Work::since(start, updates.answered as u64))
    }
}
