//! The watchers and the compactor.
//!
//! A watcher stays at a random member for a few seconds, or until that member fails or falls silent, and then resumes at
//! another. The compactor stays behind the [reference watcher](REFERENCE), which therefore gets every event.
//!
//! During a takeover the reference watcher is at etcd, so the events of dkv are compared with etcd's.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tonic::Code;
use tonic::transport::Channel;

use super::observed::{EMPTY, Event, Message, REFERENCE, Watch};
use super::{Cluster, RETRY_PAUSE, TIMEOUT, leases};
use crate::core::raft::Bytes;
use crate::lab::torture::requests::{found, is_refusal, revision};
use crate::server::client::prefix_range;
use crate::server::proto::watch_request::RequestUnion;
use crate::server::proto::{
    self, CompactionRequest, CompactionResponse, WatchCreateRequest, WatchProgressRequest, WatchRequest,
    WatchResponse, method,
};

/// What a watcher watches, and how.
pub(super) struct Profile {
    prefix: &'static str,
    /// Whether the prefix is requested as a single key. No other key may begin with it.
    is_one_key: bool,
    prev_kv: bool,
    /// A slow watcher pauses between messages and between watches, so compactions overtake it.
    is_slow: bool,
}

const ALL: Profile = Profile { prefix: "", is_one_key: false, prev_kv: true, is_slow: false };

/// The watchers. The first is the reference.
pub(super) const PROFILES: [Profile; 5] = [
    ALL,
    Profile { is_slow: true, ..ALL },
    Profile { prefix: "k", ..ALL },
    Profile { prefix: "k0", is_one_key: true, prev_kv: false, ..ALL },
    Profile { prefix: "l", is_slow: true, ..ALL },
];

/// A watcher asks for progress after this long without a message.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

/// How many revisions a watcher goes back at most, and how many the compactor leaves at most.
const REVISIONS_BACK_MAX: u64 = 300;

pub(super) struct Watcher {
    pub(super) number: usize,
    pub(super) cluster: Cluster,
    /// Set when the writes have stopped. From then on the watcher only catches up.
    pub(super) is_ending: watch::Receiver<bool>,
}

fn event(event: &proto::Event) -> Event {
    let kv = event.kv.clone().unwrap_or_default();
    Event {
        revision: kv.mod_revision.cast_unsigned(),
        key: Bytes::from(kv.key.as_slice()),
        current: (event.r#type() == proto::event::EventType::Put).then(|| found(&kv)),
        previous: event.prev_kv.as_ref().map(found),
        lease: kv.lease,
    }
}

fn request(request: RequestUnion) -> WatchRequest {
    WatchRequest { request_union: Some(request) }
}

impl Watcher {
    /// Watches until the task is aborted.
    pub(super) async fn run(mut self) {
        loop {
            let pause = match self.watch().await {
                Some(()) if self.is_slow() => self.cluster.between(0, 3000),
                Some(()) => Duration::ZERO,
                None => RETRY_PAUSE,
            };
            sleep(pause).await;
        }
    }

    fn is_slow(&self) -> bool {
        PROFILES[self.number].is_slow && !*self.is_ending.borrow()
    }

    /// Where the next watch starts: usually after the last message, sometimes earlier, and sometimes now, which is 0.
    fn start(&mut self) -> u64 {
        let position = self.cluster.observe(|observed| observed.positions.get(&self.number).copied());
        let next = position.map_or(EMPTY, |position| position + 1);
        match self.cluster.random.below(10) {
            _ if self.number == REFERENCE || *self.is_ending.borrow() => next,
            0 => 0,
            1 => next.saturating_sub(self.cluster.random.below(REVISIONS_BACK_MAX)).max(EMPTY),
            _ => next,
        }
    }

    /// Runs one watch at one member. Returns `None` if the member fails or refuses.
    async fn watch(&mut self) -> Option<()> {
        let Profile { prefix, is_one_key, prev_kv, .. } = PROFILES[self.number];
        let start = self.start();
        let (key, range_end) = prefix_range(prefix.as_bytes());
        let create = request(RequestUnion::CreateRequest(WatchCreateRequest {
            key,
            range_end: if is_one_key { Vec::new() } else { range_end },
            start_revision: start.cast_signed(),
            progress_notify: true,
            prev_kv,
            ..WatchCreateRequest::default()
        }));
        let is_at_source = self.number == REFERENCE && self.cluster.has_source();
        let (member, channel) = if is_at_source {
            self.cluster.connect_to_source().await?
        } else {
            self.cluster.connect().await?
        };
        let (requests, mut responses) =
            super::open::<_, WatchResponse>(channel, method::watch::WATCH, create).await?;
        let created =
            super::receive(&mut responses).await.filter(|first| first.created && !first.canceled)?;
        let start = if start == 0 { revision(created.header)? + 1 } else { start };
        let watch = Watch { watcher: self.number, member, prefix, prev_kv, start, messages: Vec::new() };
        let index = self.cluster.observe(|observed| {
            observed.watches.push(watch);
            observed.watches.len() - 1
        });

        let end = Instant::now() + self.cluster.between(500, 6000);
        let mut heard = Instant::now();
        while Instant::now() < end && heard.elapsed() < TIMEOUT {
            let response = timeout(PROGRESS_INTERVAL, responses.message()).await;
            // Some requests for progress race with events.
            if response.is_err() || self.cluster.random.chance(50) {
                requests.send(request(RequestUnion::ProgressRequest(WatchProgressRequest {}))).ok();
            }
            let Ok(response) = response else { continue };
            let response = response.ok().flatten()?;
            if response.canceled {
                let compacted = Some(response.compact_revision).filter(|revision| *revision > 0)?;
                self.record(index, member, Message::Compacted(compacted.cast_unsigned()));
                break;
            }
            let events: Vec<_> = response.events.iter().map(event).collect();
            // While etcd catches a watcher up, its headers can be ahead of the events.
            let revision = match events.last() {
                Some(last) if is_at_source => last.revision,
                None if is_at_source => continue,
                _ => revision(response.header)?,
            };
            self.record(index, member, Message::Events { revision, events });
            if self.is_slow() {
                sleep(self.cluster.between(0, 40)).await;
            }
            heard = Instant::now();
        }
        Some(())
    }

    fn record(&self, index: usize, member: usize, message: Message) {
        let position = match &message {
            Message::Events { revision, events } => {
                leases::record_ends(&self.cluster, events, (self.number == REFERENCE).then_some(member));
                *revision
            }
            Message::Compacted(revision) => revision - 1,
        };
        self.cluster.observe(|observed| {
            observed.watches[index].messages.push(message);
            observed.positions.insert(self.number, position);
        });
    }
}

/// Compacts every few seconds until `stop` is set.
pub(super) async fn compact(mut cluster: Cluster, mut stop: watch::Receiver<bool>) {
    while cluster.pause(300, 3000, &mut stop).await {
        let Some(position) = cluster.observe(|observed| observed.positions.get(&REFERENCE).copied()) else {
            continue;
        };
        let kept = if cluster.random.chance(300) { 0 } else { cluster.random.below(REVISIONS_BACK_MAX) };
        let revision = position.saturating_sub(kept);
        if revision > EMPTY
            && let Some((_, channel)) = cluster.connect_to_write().await
        {
            compact_at(&mut cluster, channel, revision).await;
        }
    }
}

/// Sends a compaction, unless one was sent for this revision. Returns whether it was acknowledged.
pub(super) async fn compact_at(cluster: &mut Cluster, channel: Channel, revision: u64) -> bool {
    if !cluster.observe(|observed| observed.compactions.insert(revision)) {
        return false;
    }
    let request =
        CompactionRequest { revision: revision.cast_signed(), physical: cluster.random.chance(500) };
    let answer = super::call::<_, CompactionResponse>(channel, method::kv::COMPACT, request).await;
    if answer.as_ref().is_err_and(|status| is_refusal(status) || status.code() == Code::OutOfRange) {
        cluster.observe(|observed| observed.compactions.remove(&revision));
    }
    answer.is_ok()
}
