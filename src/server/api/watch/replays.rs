//! Decides which messages of a stream may have several revisions in one response.
//!
//! etcd merges revisions only for a watcher that lags, and some programs read only the first event of a response. A
//! stream here runs out of credit in a short burst, although its client keeps up. So only a *replay* is merged: a message
//! that begins with events from before its watcher was created.

use std::collections::BTreeMap;

use crate::core::kv::Revision;
use crate::core::machine::watch::{Body, Message, WatchId};

#[derive(Default)]
pub(super) struct Replays {
    /// The revision at which each watcher was created, until its events have reached that.
    created: BTreeMap<WatchId, Revision>,
}

impl Replays {
    /// Takes the next message of the stream, and returns whether it is a replay.
    pub(super) fn observe(&mut self, message: &Message) -> bool {
        let Some(id) = message.watch else { return false };
        match &message.body {
            Body::Created => _ = self.created.insert(id, message.revision),
            Body::Cancelled | Body::Compacted(_) | Body::Denied(_) => _ = self.created.remove(&id),
            Body::Progress | Body::Rejected(_) => {}
            Body::Events { events, .. } => {
                let Some(&created) = self.created.get(&id) else { return false };
                if message.revision >= created {
                    self.created.remove(&id);
                }
                return events.first().is_some_and(|event| event.revision <= created);
            }
        }
        false
    }
}
