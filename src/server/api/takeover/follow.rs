//! Follows a running etcd: its keys through a watch, and its leases and compactions by polling.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Status};

use super::session::{Pipeline, Session, blocking, propose};
use super::switch;
use crate::core::kv::{Change, LeaseId, Revision, View};
use crate::core::machine::Meta;
use crate::core::takeover::{Batcher, CHANGE_BYTES_MAX, Command, Event, Phase, Step, lease_step};
use crate::server::api::source::{ANSWER_TIMEOUT, Capped, Etcd, POLL_INTERVAL, Source};
use crate::server::client::messages::key_value;
use crate::server::client::requiring_leader;
use crate::server::node::client::Client;
use crate::server::outside::Responses;
use crate::server::proto::event::EventType;
use crate::server::proto::watch_request::RequestUnion;
use crate::server::proto::{self, WatchCreateRequest, WatchRequest, WatchResponse};

/// The largest response of the watch. etcd divides a larger one if it is asked to.
const RESPONSE_BYTES_MAX: usize = 32 << 20;

/// Logs etcd's changes until something fails.
pub(super) async fn watch(
    session: &Session,
    source: &Source,
    etcd: &Etcd,
    wants_fragments: bool,
) -> Result<Infallible, Status> {
    let client = &session.client;
    let mut batcher = Batcher::new(&*client.latest())?;
    // Some releases of etcd lose the deletes of the revision at which they are compacted. So the watch starts with a
    // revision that the store has already.
    let start = client.latest().position().revision;
    let loses_deletes = etcd.loses_deletes().await?;
    let mut stream = open(etcd, start, wants_fragments).await?;
    let mut pipeline = Pipeline::default();
    let mut may_flush = false;
    loop {
        let mut batches = Vec::new();
        tokio::select! {
            biased;
            reply = pipeline.next_reply() => reply?,
            response = stream.message() => {
                let response = response.map_err(|error| if wants_fragments { with_remedy(error) } else { error });
                let response = checked(etcd, response?)?;
                may_flush = !response.fragment;
                batches.extend(response.events.into_iter().filter_map(|found| batcher.push(event(found))));
            }
            // All responses that have arrived share a batch.
            () = ready(()), if may_flush => {
                may_flush = false;
                batches.extend(batcher.flush());
            }
        }
        for batch in batches {
            if loses_deletes {
                require_uncompacted(etcd, &batch).await?;
            }
            // A watcher or a serializable read must not see new keys with rights that etcd has revoked.
            source.trusted(client).await;
            pipeline.send(session, batch).await?;
        }
    }
}

/// Fails if etcd is compacted at a revision of a batch, which may then lack deletes. The next session copies again.
async fn require_uncompacted(etcd: &Etcd, batch: &Step) -> Result<(), Status> {
    let Step::Batch { events, .. } = batch else { unreachable!("a watch yields only batches") };
    let first = events.first().expect("no batch is empty").revision;
    if etcd.has_revision(Revision(first.0 - 1)).await? { Ok(()) } else { Err(overtaken()) }
}

/// Explains a response that is too large although etcd divides them. etcd does not divide a value.
fn with_remedy(error: Status) -> Status {
    if error.code() != Code::OutOfRange {
        return error;
    }
    Status::out_of_range(format!(
        "a response of etcd is too large: it has more than {} MiB, and the limit for a key with its value is \
         {CHANGE_BYTES_MAX} bytes. Delete or shrink any larger key in etcd, and then compact etcd at its latest revision",
        RESPONSE_BYTES_MAX >> 20
    ))
}

fn overtaken() -> Status {
    Status::unavailable("etcd has compacted revisions that this cluster lacks")
}

async fn open(
    etcd: &Etcd,
    start: Revision,
    fragment: bool,
) -> Result<Responses<Capped<WatchResponse>>, Status> {
    let start_revision = start.0.cast_signed();
    let create = WatchCreateRequest {
        key: vec![0],
        range_end: vec![0],
        start_revision,
        fragment,
        ..Default::default()
    };
    let request = requiring_leader(WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) });
    let opened = etcd.watch(request, RESPONSE_BYTES_MAX);
    timeout(ANSWER_TIMEOUT, opened).await.map_err(|_| Status::unavailable("etcd does not start the watch"))?
}

fn checked(etcd: &Etcd, response: Option<Capped<WatchResponse>>) -> Result<WatchResponse, Status> {
    let response = response.ok_or_else(|| Status::unavailable("etcd has ended the watch"))?.whole()?;
    etcd.revision_of(response.header.as_ref())?;
    if response.compact_revision > 0 {
        return Err(overtaken());
    }
    if response.canceled {
        return Err(Status::unavailable(format!("etcd has cancelled the watch: {}", response.cancel_reason)));
    }
    Ok(response)
}

/// The state machine checks the event.
fn event(event: proto::Event) -> Event {
    let is_delete = event.r#type == i32::from(EventType::Delete);
    let kv = key_value(event.kv.unwrap_or_default());
    let revision = kv.record.mod_revision;
    Event { revision, change: if is_delete { Change::Delete(kv.key) } else { Change::Put(kv) } }
}

/// Copies leases and compactions, and runs each attempt to switch. One task does both, so that no step with an old list
/// of leases is under way during an attempt.
pub(super) async fn poll(session: &Session, etcd: &Arc<Etcd>) -> Result<Infallible, Status> {
    let client = &session.client;
    let mut leases = BTreeMap::new();
    let mut pause = Duration::ZERO;
    loop {
        session.check_open()?;
        let look = async {
            sleep(pause).await;
            let begun = Instant::now();
            update_leases(etcd, &mut leases).await?;
            // A long list must not keep etcd busy.
            pause = (4 * begun.elapsed()).clamp(POLL_INTERVAL, 10 * POLL_INTERVAL);
            new_compaction(client, etcd).await
        };
        let compaction = tokio::select! {
            biased;
            () = client.phase_where(|phase| phase == Phase::Switching) => {
                switch::attempt(session, etcd).await?;
                continue;
            }
            compaction = look => compaction?,
        };
        if let Some(revision) = compaction {
            propose(client, &Command::Compact(revision)).await?;
        }
        let view = client.latest();
        let listed = leases.clone();
        if let Some(step) = blocking(move || lease_step(&*view, &listed)).await? {
            session.propose(step).await?;
        }
    }
}

/// Looks up only the new leases. An id that was used again keeps its old time to live until the switch.
async fn update_leases(etcd: &Arc<Etcd>, leases: &mut BTreeMap<LeaseId, u64>) -> Result<(), Status> {
    let listed = BTreeSet::from_iter(etcd.leases().await?);
    leases.retain(|id, _| listed.contains(id));
    let new = Vec::from_iter(listed.into_iter().filter(|id| !leases.contains_key(id)));
    leases.extend(etcd.granted(&new).await?);
    Ok(())
}

/// The revision at which etcd is compacted, if the store still has earlier ones. No cheap call reports it.
async fn new_compaction(client: &Client, etcd: &Etcd) -> Result<Option<Revision>, Status> {
    let mut gone = Meta::of(&*client.latest())?.oldest_revision();
    let mut kept = client.latest().position().revision;
    if gone == kept || etcd.has_revision(gone).await? {
        return Ok(None);
    }
    while gone.next() < kept {
        let middle = Revision(gone.0.midpoint(kept.0));
        if etcd.has_revision(middle).await? {
            kept = middle;
        } else {
            gone = middle;
        }
    }
    // etcd may be compacted beyond the store, or again during the search. The next poll then finds the revision.
    Ok(etcd.has_revision(kept).await?.then_some(kept))
}
