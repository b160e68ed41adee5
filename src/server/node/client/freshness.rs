//! Shares the [freshness](crate::core::requests::freshness) of a member between its event loop and its clients.
//!
//! The event loop feeds a tracker, and [`Client::keep_catching_up`] makes the reads. A process that resumes from a
//! pause may serve a call before that loop runs. So a report counts only while the loop keeps taking turns.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;

use super::{Client, since_boot};
use crate::core::host::Request;
use crate::core::raft::{Bytes, Durable, Index};
use crate::core::requests::freshness::{self, Contact, Provenance};
use crate::server::node::storage::engine::SharedEngine;

/// The contact of a member, for its clients.
pub(crate) struct Freshness {
    state: watch::Sender<freshness::Freshness>,
    /// Copies from `state`. Every call asks for them, so they need no lock.
    is_caught_up: AtomicBool,
    has_caught_up: AtomicBool,
    /// When the event loop last consulted the tracker, in milliseconds [since the boot](since_boot).
    turned_at_millis: AtomicU64,
    election_timeout: Duration,
    provenance: Provenance,
}

impl Freshness {
    /// The freshness of a member that starts with this log, and has applied it up to `restored`.
    pub(in crate::server::node) fn new(
        durable: &Durable<Bytes>,
        restored: Index,
        election_timeout: Duration,
    ) -> Freshness {
        Freshness {
            state: watch::Sender::new(freshness::Freshness::INITIAL),
            is_caught_up: AtomicBool::new(false),
            has_caught_up: AtomicBool::new(false),
            turned_at_millis: AtomicU64::new(since_boot().as_millis() as u64),
            election_timeout,
            provenance: Provenance::new(durable, restored),
        }
    }

    pub(in crate::server::node) fn is_caught_up(&self) -> bool {
        self.is_caught_up.load(Ordering::Acquire)
    }

    /// Whether the last turn of the event loop was too long before `now`, a time [since the boot](since_boot).
    pub(in crate::server::node) fn is_paused(&self, now: Duration) -> bool {
        let turned_at = Duration::from_millis(self.turned_at_millis.load(Ordering::Acquire));
        freshness::is_paused(now, turned_at, self.election_timeout)
    }

    /// Notes a turn of the event loop. This must follow the report of that turn.
    pub(in crate::server::node) fn turned(&self, now: Duration) {
        self.turned_at_millis.store(now.as_millis() as u64, Ordering::Release);
    }

    /// Takes a report of the tracker.
    pub(in crate::server::node) fn report(&self, contact: Contact) {
        self.change(|state| state.report(contact));
    }

    fn change(&self, change: impl FnOnce(&mut freshness::Freshness)) {
        self.state.send_modify(|state| {
            change(state);
            self.has_caught_up.store(state.has_caught_up(), Ordering::Release);
            self.is_caught_up.store(state.is_caught_up(), Ordering::Release);
        });
    }

    fn current(&self) -> freshness::Freshness {
        *self.state.borrow()
    }
}

impl Client {
    /// The latest view, if this member may answer from it without asking its leader.
    pub(crate) fn servable_view(&self) -> Option<Arc<SharedEngine>> {
        let freshness = &self.published.freshness;
        if freshness.is_paused(since_boot()) {
            return None;
        }
        // The view is taken second, so that it has all that the member has caught up with.
        if freshness.is_caught_up() {
            return Some(self.latest());
        }
        // Here it is taken first, so that it has nothing from a replay that begins meanwhile.
        let view = self.latest();
        let state = freshness.current();
        if state.is_caught_up() {
            return Some(self.latest());
        }
        state.may_serve(|| self.is_sufficient(&view)).then_some(view)
    }

    /// Waits for a [servable view](Client::servable_view). Returns `None` if the server stops.
    pub(crate) async fn await_servable_view(&self) -> Option<Arc<SharedEngine>> {
        if let Some(view) = self.servable_view() {
            return Some(view);
        }
        let mut reports = self.published.freshness.state.subscribe();
        loop {
            if let Some(view) = self.servable_view() {
                return Some(view);
            }
            tokio::select! {
                _ = reports.changed() => {}
                // The end of a pause need not change the contact.
                () = sleep(self.timeouts().heartbeat) => {}
                () = self.stopped() => return None,
            }
        }
    }

    /// A receiver that wakes when this member gets a new leader, loses its leader, or has caught up.
    pub(in crate::server::node) fn contact_changes(&self) -> watch::Receiver<freshness::Freshness> {
        self.published.freshness.state.subscribe()
    }

    /// Whether this member has not caught up since its start, and either is doing so now or has no usable state.
    pub(crate) fn is_replaying(&self) -> bool {
        let freshness = &self.published.freshness;
        !freshness.has_caught_up.load(Ordering::Acquire)
            && freshness.current().is_replaying(|| self.is_sufficient(&self.latest()))
    }

    fn is_sufficient(&self, view: &SharedEngine) -> bool {
        let status = self.raft_status();
        let is_voter = status.configuration.is_voter(status.id);
        self.published.freshness.provenance.is_sufficient(view, status.id, is_voter)
    }

    /// Makes a linearizable read whenever this member has to catch up. Runs until it is dropped.
    pub(in crate::server::node) async fn keep_catching_up<N>(&self) -> N {
        let freshness = &self.published.freshness;
        let mut changes = freshness.state.subscribe();
        loop {
            let before = *changes.borrow_and_update();
            if !before.needs_read() {
                changes.changed().await.expect("this client keeps the sender");
                continue;
            }
            tokio::select! {
                outcome = self.request(Request::Read) => match outcome {
                    Ok(_) => freshness.change(|state| state.confirm(before)),
                    Err(_) => sleep(self.timeouts().heartbeat).await,
                },
                _ = changes.changed() => {}
            }
        }
    }
}
