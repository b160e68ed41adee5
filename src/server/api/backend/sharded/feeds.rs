//! Shares one query for a group's latest events among all watchers of this member.
//!
//! A *feed* follows the end of a group's history. It keeps the latest events, and wakes only the watchers of their keys.
//! So a write costs a replica one query for each member, and an idle watcher costs nothing.
//!
//! A feed ends when it cannot vouch for what follows, as after a move of slots or a compaction. Its watchers then ask the
//! group themselves, and the next one starts a new feed.
//!
//! The feed reads every key, so its caller must check the permissions of each watcher.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::{Instant, sleep, timeout};

use crate::core::kv::{KeyRange, Record, Revision};
use crate::core::machine::Event;
use crate::core::machine::watch::{Index, Selector};
use crate::core::shard::{GroupId, Pause, Query, Reply, Request, Slots};
use crate::server::api::grpc::budget::acquire;
use crate::server::api::member::Member;
use crate::server::node::shards::Shards;

/// The size of the events that a feed keeps before those of its latest page.
const KEPT_BYTES_MAX: usize = 1 << 20;

/// How long a watcher waits for an event before it learns the group's revision.
const EVENT_WAIT: Duration = Duration::from_secs(1);

/// How long a watcher waits for a feed to start.
const START_WAIT: Duration = Duration::from_millis(20);

/// The pause after a page that no watcher wanted. The next page then covers many writes.
const UNWANTED_PAUSE: Duration = Duration::from_millis(5);

/// The pause before a feed that could not start is tried again.
const RESTART_PAUSE: Duration = Duration::from_millis(200);

/// A feed ends when no watcher has used it for this long.
const UNUSED_MAX: Duration = Duration::from_secs(3);

/// How many watchers that are behind a feed read the group's history at once.
const READERS_MAX: usize = 8;

/// A group, and whether the events have their previous records.
type Subject = (GroupId, bool);

/// The feeds of a member. One that is starting has no state yet.
#[derive(Default)]
pub(super) struct Feeds(Mutex<BTreeMap<Subject, Option<Arc<Feed>>>>);

pub(super) struct Feed {
    /// The slots whose history the group has had throughout.
    slots: Slots,
    readers: Arc<Semaphore>,
    state: Mutex<State>,
}

struct State {
    /// All events of the revisions from `first` on and before `next`.
    events: VecDeque<Event>,
    size_bytes: usize,
    first: Revision,
    next: Revision,
    /// The watchers that wait, by a number that is their stream in the index.
    waiting: BTreeMap<u64, Waiter>,
    index: Index,
    last_waiter: u64,
    used_at: Instant,
    has_ended: bool,
}

struct Waiter {
    selector: Selector,
    from: Revision,
    reply: oneshot::Sender<Reply>,
}

/// Takes a watcher out of its feed when its wait ends or is cancelled.
struct Waiting<'a>(&'a Feed, u64);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.state().remove(self.1);
    }
}

fn size_bytes(event: &Event) -> usize {
    let value_bytes = |record: &Option<Record>| record.as_ref().map_or(0, |record| record.value.len());
    size_of::<Event>() + event.key.len() + value_bytes(&event.record) + value_bytes(&event.previous)
}

/// Whether a compaction may have taken an event's previous record. Only the group can tell a watcher what that means.
fn may_lack_previous(event: &Event) -> bool {
    event.previous.is_none() && event.record.as_ref().is_none_or(|record| record.version > 1)
}

impl State {
    fn new(next: Revision) -> State {
        State {
            events: VecDeque::new(),
            size_bytes: 0,
            first: next,
            next,
            waiting: BTreeMap::new(),
            index: Index::default(),
            last_waiter: 0,
            used_at: Instant::now(),
            has_ended: false,
        }
    }

    fn add(&mut self, waiter: Waiter) -> u64 {
        self.last_waiter += 1;
        self.index.insert(&waiter.selector, self.last_waiter, 0);
        self.waiting.insert(self.last_waiter, waiter);
        self.last_waiter
    }

    fn remove(&mut self, number: u64) -> Option<Waiter> {
        let waiter = self.waiting.remove(&number)?;
        self.index.remove(&waiter.selector, number, 0);
        Some(waiter)
    }

    /// Takes the events before `next`, and answers the watchers of their keys. Returns whether there were any.
    fn take_page(&mut self, events: Vec<Event>, next: Revision) -> bool {
        let mut wanted: BTreeMap<u64, Vec<Event>> = BTreeMap::new();
        for event in &events {
            let groups = self.index.candidates(&event.key);
            let groups = groups.filter(|group| group.selector.keys.contains(&event.key));
            for (number, _) in groups.flat_map(|group| &group.watchers) {
                if event.revision >= self.waiting[number].from {
                    wanted.entry(*number).or_default().push(event.clone());
                }
            }
        }
        let is_wanted = !wanted.is_empty();
        for (number, events) in wanted {
            let waiter = self.remove(number).expect("the index has only watchers that wait");
            drop(waiter.reply.send(Reply::Events { events, next }));
        }

        // A revision goes as a whole, so that the feed has all events from `first` on.
        while let Some(event) =
            self.events.pop_front_if(|event| self.size_bytes > KEPT_BYTES_MAX || event.revision < self.first)
        {
            self.size_bytes -= size_bytes(&event);
            self.first = event.revision.next();
        }
        self.size_bytes += events.iter().map(size_bytes).sum::<usize>();
        self.events.extend(events);
        self.next = next;
        is_wanted
    }
}

impl Feed {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no holder panics")
    }

    /// Waits for a turn to read the group's history.
    pub(super) async fn reader(&self) -> OwnedSemaphorePermit {
        acquire(&self.readers, 1).await
    }

    /// Answers as the group would, and waits a while for the first event. Returns `None` if the feed does not reach back
    /// to `from`, or has ended.
    pub(super) async fn read(&self, selector: &Selector, from: Revision) -> Option<Reply> {
        let (reply, mut replied) = oneshot::channel();
        let waiting = {
            let mut state = self.state();
            state.used_at = Instant::now();
            if from < state.first || state.has_ended {
                return None;
            }
            let kept = state.events.range(state.events.partition_point(|event| event.revision < from)..);
            let events: Vec<Event> =
                kept.filter(|event| selector.keys.contains(&event.key)).cloned().collect();
            if !events.is_empty() {
                return Some(Reply::Events { events, next: state.next });
            }
            Waiting(self, state.add(Waiter { selector: selector.clone(), from, reply }))
        };
        if let Ok(reply) = timeout(EVENT_WAIT, &mut replied).await {
            return reply.ok();
        }

        // A page may have come at the last moment. If the watcher still waits, none has had an event for it.
        let mut state = self.state();
        match state.remove(waiting.1) {
            Some(_) => Some(Reply::Events { events: Vec::new(), next: state.next.max(from) }),
            None => replied.try_recv().ok(),
        }
    }

    /// Lets all watchers go without an answer.
    fn end(&self) {
        let mut state = self.state();
        state.has_ended = true;
        state.waiting.clear();
        state.index = Index::default();
    }
}

impl Feeds {
    fn all(&self) -> MutexGuard<'_, BTreeMap<Subject, Option<Arc<Feed>>>> {
        self.0.lock().expect("no holder panics")
    }

    /// The feed of a group that covers a slot, if it runs or starts soon.
    pub(super) async fn get(self: &Arc<Self>, follower: Follower, slot: Option<u16>) -> Option<Arc<Feed>> {
        let subject = follower.subject;
        let start = || {
            tokio::spawn(Arc::clone(self).run(follower));
            None
        };
        let mut feed = self.all().entry(subject).or_insert_with(start).clone();
        if feed.is_none() {
            sleep(START_WAIT).await;
            feed = self.all().get(&subject).cloned().flatten();
        }
        feed.filter(|feed| slot.is_none_or(|slot| feed.slots.contains(slot)))
    }

    /// Runs a feed from its start to its end.
    async fn run(self: Arc<Self>, follower: Follower) {
        let subject = follower.subject;
        let Some(feed) = follower.start().await.map(Arc::new) else {
            sleep(RESTART_PAUSE).await;
            self.all().remove(&subject);
            return;
        };
        self.all().insert(subject, Some(Arc::clone(&feed)));
        follower.follow(&feed).await;
        self.all().remove(&subject);
        feed.end();
    }
}

/// Reads the events of one feed from its group.
pub(super) struct Follower {
    pub(super) member: Arc<Member>,
    pub(super) shards: Arc<Shards>,
    pub(super) subject: Subject,
}

impl Follower {
    /// The slots of the group, by this member's map.
    fn slots(&self) -> Option<Slots> {
        let (group, _) = self.subject;
        Some(self.shards.map()?.groups.get(&group)?.slots.clone())
    }

    /// Asks any replica for the events from a revision on. One with later accounts than these refuses.
    async fn ask(&self, slots: &Slots, from: Option<Revision>, accounts: u64) -> Reply {
        let (group, prev_kv) = self.subject;
        let query = Query::Events {
            keys: KeyRange::all(),
            slots: slots.clone(),
            from,
            prev_kv,
            feed: Some(accounts),
        };
        self.shards.call(group, &Request::StaleRead(query)).await
    }

    fn accounts(&self) -> u64 {
        self.member.client.accounts().version
    }

    /// A feed that begins at the end of the group's history.
    async fn start(&self) -> Option<Feed> {
        let slots = self.slots()?;
        let Reply::Events { next, .. } = self.ask(&slots, None, self.accounts()).await else { return None };
        Some(Feed { slots, readers: Arc::new(Semaphore::new(READERS_MAX)), state: State::new(next).into() })
    }

    /// Fills a feed until it is unused, or must end.
    async fn follow(&self, feed: &Feed) {
        let (_, prev_kv) = self.subject;
        let mut failures = 0;
        // Slots that have arrived need a new feed, because their history begins later.
        while feed.state().used_at.elapsed() < UNUSED_MAX && self.slots().as_ref() == Some(&feed.slots) {
            let accounts = self.accounts();
            let from = feed.state().next;
            match self.ask(&feed.slots, Some(from), accounts).await {
                Reply::Events { events, .. } if prev_kv && events.iter().any(may_lack_previous) => return,
                Reply::Events { events, next } => {
                    failures = 0;
                    let is_wanted = feed.state().take_page(events, next);
                    if !is_wanted {
                        sleep(UNWANTED_PAUSE).await;
                    }
                }
                // The accounts changed during the wait, and this member has them now too.
                Reply::Conflict if self.accounts() > accounts => {}
                Reply::Failed(_) => {
                    self.shards.pause(Pause::Unavailable, failures).await;
                    failures += 1;
                }
                _ => return,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use tokio::task::yield_now;

    use super::*;
    use crate::core::kv::LeaseId;
    use crate::core::machine::watch::Create;

    fn feed() -> Feed {
        let state = State::new(Revision(5)).into();
        Feed { slots: Slots::default(), readers: Arc::new(Semaphore::new(1)), state }
    }

    fn of(key: &str) -> Selector {
        Create::new(KeyRange::One(key.into())).selector
    }

    fn put(key: &str, revision: u64, value_bytes: usize) -> Event {
        let revision = Revision(revision);
        let record = Record {
            value: vec![0; value_bytes].into(),
            create_revision: revision,
            mod_revision: revision,
            version: 1,
            lease: LeaseId::NONE,
        };
        Event { key: key.into(), revision, record: Some(record), previous: None, unread: None }
    }

    fn page(events: Vec<Event>, next: u64) -> Option<Reply> {
        Some(Reply::Events { events, next: Revision(next) })
    }

    #[tokio::test]
    async fn a_page_wakes_only_the_watchers_of_its_keys_and_revisions() {
        let feed = feed();
        let a = of("a");
        let b = of("b");
        let write = async {
            yield_now().await;
            assert!(!feed.state().take_page(vec![put("c", 5, 1)], Revision(6)));
            assert!(feed.state().take_page(vec![put("a", 6, 1)], Revision(7)));
            assert_eq!(feed.state().waiting.len(), 2);
        };
        let replies = tokio::join!(
            feed.read(&a, Revision(5)),
            feed.read(&a, Revision(9)),
            feed.read(&b, Revision(5)),
            write
        );
        assert_eq!(replies, (page(vec![put("a", 6, 1)], 7), page(vec![], 9), page(vec![], 7), ()));
    }

    #[tokio::test]
    async fn a_feed_serves_only_the_revisions_that_it_has_whole() {
        let feed = feed();
        let large = vec![put("a", 5, KEPT_BYTES_MAX), put("b", 5, 1)];
        feed.state().take_page(large, Revision(6));
        assert_eq!(feed.read(&of("b"), Revision(4)).await, None);
        assert_eq!(feed.read(&of("b"), Revision(5)).await, page(vec![put("b", 5, 1)], 6));
        feed.state().take_page(vec![put("b", 6, 1)], Revision(7));
        assert_eq!(feed.read(&of("b"), Revision(5)).await, None);
        assert_eq!(feed.read(&of("b"), Revision(6)).await, page(vec![put("b", 6, 1)], 7));
    }

    #[tokio::test]
    async fn a_watcher_leaves_when_it_is_cancelled_or_the_feed_ends() {
        let feed = feed();
        let selector = of("a");
        drop(timeout(Duration::ZERO, feed.read(&selector, Revision(5))).await);
        assert!(feed.state().waiting.is_empty());

        let mut read = pin!(feed.read(&selector, Revision(5)));
        assert!(timeout(Duration::ZERO, &mut read).await.is_err());
        feed.end();
        assert_eq!((read.await, feed.read(&selector, Revision(5)).await), (None, None));
    }
}
