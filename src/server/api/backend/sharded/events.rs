//! Reads the events of data groups for a watch stream, from replicas on this member or on others.
//!
//! A watcher of one key or one tag follows its slot. History does not move, so it may end as compacted when the slot does.
//! A stream that is pinned to a group gets the writes that this group applies.
//!
//! A watcher that keeps up reads from the [feed](super::feeds) of its group. Any other asks the group itself.
//!
//! Any replica may answer, and its copy of the accounts may be old. So this member checks each answer against its own.

use std::sync::Arc;

use tokio::time::Instant;
use tonic::Status;

use super::feeds::{Feeds, Follower};
use crate::core::auth::{Caller, Need, Shipped, permits};
use crate::core::kv::{KeyRange, Revision};
use crate::core::machine::watch::{Page, Rejection, Selector};
use crate::core::machine::{AuthError, Halt, Level, Refusal};
use crate::core::shard::{GroupId, Pause, Query, Reply, Request, Slots, slot_of_range};
use crate::server::api::errors::no_leader;
use crate::server::api::errors::shards::{no_map, no_such_group};
use crate::server::api::member::Member;
use crate::server::node::shards::Shards;

/// Where a read begins.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Start {
    /// After the group's latest revision.
    Latest,
    /// At the first revision of a new watcher.
    New(Revision),
    /// Where the watcher's previous page has ended.
    Next(Revision),
}

/// The groups as one stream sees them.
pub(crate) struct GroupEvents {
    pub(super) member: Arc<Member>,
    pub(super) shards: Arc<Shards>,
    pub(super) feeds: Arc<Feeds>,
    pub(super) pinned: Option<GroupId>,
    pub(super) caller: Arc<Caller>,
}

impl GroupEvents {
    /// Reads the revision of a new watcher's group linearizably, or finds that no group serves the watcher.
    pub(crate) async fn latest(&self, selector: &Selector) -> Result<Result<Revision, Rejection>, Status> {
        if self.pinned.is_none() && slot_of_range(&selector.keys).is_none() {
            return Ok(Err(Rejection::SpansGroups));
        }
        Ok(match self.page(selector, Start::Latest).await? {
            Page::Events { next, .. } | Page::Compacted(next) => Ok(Revision(next.0.saturating_sub(1))),
            Page::Denied(error) => Err(Rejection::Denied(error)),
        })
    }

    /// Reads the events from a revision on, and tries until a replica answers. It waits up to a second for the first
    /// event. `is_new` says that this is the watcher's first read.
    pub(crate) async fn read(
        &self,
        selector: &Selector,
        from: Revision,
        is_new: bool,
    ) -> Result<Page, Status> {
        self.page(selector, if is_new { Start::New(from) } else { Start::Next(from) }).await
    }

    /// Asks a group once, or its feed.
    async fn ask(&self, group: GroupId, slot: Option<u16>, selector: &Selector, start: Start) -> Reply {
        let call = async |request: Request| self.shards.call_as(group, &request, Some(&self.caller)).await;
        let keys = selector.keys.clone();
        let prev_kv = selector.prev_kv;
        let (Start::New(from) | Start::Next(from)) = start else {
            return call(Request::Read(Query::Changes { keys, slot, from: None, prev_kv })).await;
        };

        let follower = Follower {
            member: Arc::clone(&self.member),
            shards: Arc::clone(&self.shards),
            subject: (group, prev_kv),
        };
        // Below level 4, a replica may not know the query of a feed.
        let has_feeds = self.member.client.level() >= Level::EPOCHS;
        let feed = if has_feeds { self.feeds.get(follower, slot).await } else { None };
        let Some(feed) = feed else {
            return call(Request::StaleRead(Query::Changes { keys, slot, from: Some(from), prev_kv })).await;
        };
        // The feed may still have the events of a compacted revision, at which no watcher may start.
        if start == Start::Next(from)
            && let Some(reply) = feed.read(selector, from).await
        {
            return reply;
        }

        let _turn = feed.reader().await;
        let slots = slot.map(Slots::one).unwrap_or_default();
        let reply =
            call(Request::StaleRead(Query::Events { keys, slots, from: Some(from), prev_kv, feed: None }))
                .await;
        // The replica is behind the feed. The watcher would otherwise ask again at once.
        if start == Start::Next(from) && matches!(reply, Reply::Events { next, .. } if next == from) {
            self.shards.pause(Pause::Moved, 0).await;
        }
        reply
    }

    /// Tries until a replica answers. A read of the latest revision gives up after the retry time.
    async fn page(&self, selector: &Selector, start: Start) -> Result<Page, Status> {
        let slot = slot_of_range(&selector.keys).filter(|_| self.pinned.is_none());
        let begun = Instant::now();
        for pauses in 0.. {
            let group = match slot {
                Some(slot) => self.shards.await_map().await.ok_or_else(no_map)?.owner(slot),
                None => self.pinned.expect("a watcher that spans groups is rejected"),
            };
            let reply = self.ask(group, slot, selector, start).await;
            if let Some(error) = self.denial(&selector.keys, &reply).await? {
                return Ok(Page::Denied(error));
            }
            let pause = match reply {
                Reply::Events { events, next } => return Ok(Page::Events { events, next }),
                Reply::Compacted(first) => return Ok(Page::Compacted(first)),
                // The replica has yet to apply a grant.
                Reply::Refused(Refusal::Auth(_)) => Pause::Unavailable,
                Reply::Removed if slot.is_none() => return Err(no_such_group(group)),
                Reply::Failed(_) => Pause::Unavailable,
                _ => Pause::Moved,
            };
            if start == Start::Latest && begun.elapsed() >= self.shards.retry_time() {
                break;
            }
            self.shards.pause(pause, pauses).await;
        }
        Err(no_leader())
    }

    /// Why the caller may not watch `keys`, if it may not. `reply` has the opinion of a replica.
    async fn denial(&self, keys: &KeyRange, reply: &Reply) -> Result<Option<AuthError>, Status> {
        let of_replica = if let Reply::Refused(Refusal::Auth(error)) = reply { Some(*error) } else { None };
        if self.own_denial(keys).await?.is_some() == of_replica.is_some() {
            return Ok(of_replica);
        }
        // One of the two lags. Clients do not retry a denied watcher, so the latest accounts decide.
        if self.member.catch_up().await {
            return self.own_denial(keys).await;
        }
        // The meta group has no quorum. No event is sent, and after this error the client may try another member.
        of_replica.map(Some).ok_or_else(no_leader)
    }

    /// The same, according to this member's replica of the meta group.
    async fn own_denial(&self, keys: &KeyRange) -> Result<Option<AuthError>, Status> {
        let view = self.member.local_view().await?;
        match permits::<Shipped>(&*view, &self.caller, Need::Read(keys)) {
            Ok(()) => Ok(None),
            Err(Halt::Refused(Refusal::Auth(error))) => Ok(Some(error)),
            Err(halt) => Err(halt.into()),
        }
    }
}
