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
    /// The keys of each running watcher, and the first revision that it has not had.
    running: BTreeMap<(StreamId, WatchId), (KeyRange, Revision)>,
    /// The key that each revision has changed.
    pub(super) writes: Vec<(Revision, String)>,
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

    fn expected(&self, audit: &Audit<'_>, stream: StreamId, keys: &KeyRange) -> Decision {
        audit.reference.decide(audit.machine.engine(), &self.callers[&stream], Need::Read(keys))
    }

    /// Returns whether the watcher runs.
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
        self.running.extend(out[0].watch.map(|id| ((stream, id), (keys, next))));
        Ok(found.is_ok())
    }

    /// Advances the watchers once. Returns a witness.
    pub(super) fn deliver(&mut self, audit: &Audit<'_>) -> Result<Option<&'static str>, Anomaly> {
        let view = audit.machine.engine();
        let mut out = Vec::new();
        let mut shown = None;
        let is_review_due = self.guard.is_review_due(view);
        self.guard.advance(&mut self.watchers, view, &mut out).expect(IN_MEMORY);
        for message in out {
            let id = (message.stream, message.watch.expect("it is for a watcher"));
            let revision = message.revision;
            let (keys, next) = self.running.remove(&id).expect("only a running watcher gets a message");
            let found = if let Body::Denied(error) = message.body { Err(error) } else { Ok(()) };
            check_decision(found, self.expected(audit, id.0, &keys), || format!("the watcher of {keys:?}"))?;
            let is_due = |(at, key): &&(Revision, String)| {
                (next..=revision).contains(at) && keys.contains(key.as_bytes())
            };
            let sent = if let Body::Events { events, .. } = &message.body { events.len() } else { 0 };
            let is_resumable = revision.next() >= next && self.writes.iter().filter(is_due).count() == sent;
            ensure!(resumable, is_resumable, "a watcher that needs {next:?} gets {message:?}");
            if found.is_ok() {
                self.running.insert(id, (keys, revision.next()));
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
        for ((stream, _), (keys, _)) in &self.running {
            check_decision(Ok(()), self.expected(audit, *stream, keys), || {
                format!("the watcher of {keys:?}")
            })?;
        }
        let count = self.watchers.count();
        ensure!(nothing_allowed_is_refused, count == self.running.len(), "{count} watchers run");
        Ok(shown)
    }
}
