//! The watchers of the model of accounts. A watcher must run exactly as long as the reference allows it.

use std::collections::BTreeMap;

use dkv::auth::{Caller, Need, WatchGuard};
use dkv::kv::{KeyRange, Revision, View};
use dkv::machine::watch::{Body, Create, Rejection, StreamId, WatchId, Watchers};
use dkv::sim::isolation::Anomaly;
use dkv::sim::permissions::{Decision, check_decision};

use super::bugs::Injected;
use super::probes::Audit;
use crate::machine::{IN_MEMORY, ensure};

#[derive(Clone, Debug, Default, PartialEq, Hash)]
pub(super) struct Watching {
    watchers: Watchers,
    guard: WatchGuard<Injected>,
    callers: BTreeMap<StreamId, Caller>,
    running: BTreeMap<(StreamId, WatchId), Running>,
    /// The key that each revision has changed.
    pub(super) writes: Vec<(Revision, String)>,
}

/// A watcher that has not ended.
#[derive(Clone, Debug, PartialEq, Hash)]
struct Running {
    keys: KeyRange,
    /// The first revision that its messages have not covered.
    next: Revision,
}

impl Watching {
    pub(super) fn open(&mut self, stream: StreamId, caller: Caller) {
        self.watchers.open(stream, 1 << 20);
        self.guard.open(stream, caller.clone());
        self.callers.insert(stream, caller);
    }

    pub(super) fn close(&mut self, stream: StreamId) {
        self.watchers.close(stream);
        self.guard.close(stream);
        self.callers.remove(&stream);
        self.running.retain(|(other, _), _| *other != stream);
    }

    pub(super) fn is_open(&self, stream: StreamId) -> bool {
        self.callers.contains_key(&stream)
    }

    /// Whether the reference lets the caller of a stream read these keys.
    fn expected(&self, audit: &Audit<'_>, stream: StreamId, keys: &KeyRange) -> Decision {
        audit.reference.decide(audit.machine.engine(), &self.callers[&stream], Need::Read(keys))
    }

    /// Creates a watcher, which must be rejected exactly if the reference denies it. Returns whether it runs.
    pub(super) fn create(
        &mut self,
        audit: &Audit<'_>,
        stream: StreamId,
        create: Create,
    ) -> Result<bool, Anomaly> {
        let view = audit.machine.engine();
        let keys = create.selector.keys.clone();
        let mut out = Vec::new();
        let next = create.start.unwrap_or(view.position().revision.next());
        self.guard.create(&mut self.watchers, stream, create, view, &mut out).expect(IN_MEMORY);
        let found =
            if let Body::Rejected(Rejection::Denied(error)) = out[0].body { Err(error) } else { Ok(()) };
        check_decision(found, self.expected(audit, stream, &keys), || format!("a watch of {keys:?}"))?;
        if let Some(id) = out[0].watch {
            self.running.insert((stream, id), Running { keys, next });
        }
        Ok(found.is_ok())
    }

    /// Advances the watchers once, and checks their messages. Returns the witness that they show, if any.
    pub(super) fn deliver(&mut self, audit: &Audit<'_>) -> Result<Option<&'static str>, Anomaly> {
        let view = audit.machine.engine();
        let mut out = Vec::new();
        let mut shown = None;
        let is_review_due = self.guard.is_review_due(view);
        self.guard.advance(&mut self.watchers, view, &mut out).expect(IN_MEMORY);
        for message in out {
            let id = (message.stream, message.watch.expect("it is for a watcher"));
            let revision = message.revision;
            let Running { keys, next } =
                self.running.remove(&id).expect("only a running watcher gets a message");
            let found = if let Body::Denied(error) = message.body { Err(error) } else { Ok(()) };
            check_decision(found, self.expected(audit, message.stream, &keys), || {
                format!("the watcher of {keys:?}")
            })?;

            // A client resumes after the revision of its last message, even of a denial. So it must have every event
            // up to that one.
            let is_due = |(at, key): &&(Revision, String)| {
                (next..=revision).contains(at) && keys.contains(key.as_bytes())
            };
            let sent = if let Body::Events { events, .. } = &message.body { events.len() } else { 0 };
            let is_resumable = revision.next() >= next && self.writes.iter().filter(is_due).count() == sent;
            ensure!(resumable, is_resumable, "a watcher that needs {next:?} gets {message:?}");
            if found.is_ok() {
                self.running.insert(id, Running { keys, next: revision.next() });
            } else {
                ensure!(
                    nothing_forbidden_is_allowed,
                    is_review_due,
                    "a watcher ends although no review was due"
                );
                let is_behind = revision < view.position().revision;
                shown = Some(if is_behind { "watcher_ends_behind" } else { "watcher_is_ended" });
            }
        }

        // A watcher that has lost its permission must have ended, even if it had no event.
        for ((stream, _), Running { keys, .. }) in &self.running {
            check_decision(Ok(()), self.expected(audit, *stream, keys), || {
                format!("the watcher of {keys:?}")
            })?;
        }
        let count = self.watchers.count();
        ensure!(nothing_allowed_is_refused, count == self.running.len(), "{count} watchers run");
        Ok(shown)
    }
}
