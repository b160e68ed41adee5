//! Carries out the fetches of fed watchers. Each is a task on the runtime of its stream, because the hub does no I/O.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::runtime::Handle;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::sleep;
use tonic::Status;

use super::backlog::{BACKLOG_POLL, Backlog, Charge};
use crate::core::machine::watch::{Fetch, Page, WatchId};
use crate::server::api::backend::GroupEvents;

/// Where a stream's pages come from, and the latest fetch of each of its watchers. Dropping it stops them.
pub(super) struct Source {
    groups: Arc<GroupEvents>,
    runtime: Handle,
    tasks: BTreeMap<WatchId, AbortHandle>,
}

impl Source {
    pub(super) fn new(groups: Arc<GroupEvents>) -> Source {
        Source { groups, runtime: Handle::current(), tasks: BTreeMap::new() }
    }

    pub(super) fn stop(&mut self, watch: WatchId) {
        self.tasks.remove(&watch).inspect(|task| task.abort());
    }
}

impl Drop for Source {
    fn drop(&mut self) {
        self.tasks.values().for_each(AbortHandle::abort);
    }
}

pub(super) struct Fetched {
    pub(super) fetch: Fetch,
    pub(super) page: Result<Page, Status>,
    _memory: Charge,
}

pub(super) struct Fetcher {
    pub(super) tasks: JoinSet<Fetched>,
    /// The pages that wait for the hub. They count apart from unsent replies, since the hub waits for those to shrink.
    unread: Backlog,
}

impl Fetcher {
    pub(super) fn new(unread_bytes_max: usize) -> Fetcher {
        Fetcher { tasks: JoinSet::new(), unread: Backlog::new(unread_bytes_max) }
    }

    pub(super) fn start(&mut self, fetch: Fetch, source: &mut Source) {
        let unread = self.unread.clone();
        let watch = fetch.watch;
        let groups = Arc::clone(&source.groups);
        let is_new = !source.tasks.contains_key(&watch);
        let task = async move {
            loop {
                let page = groups.read(&fetch.selector, fetch.from, is_new).await;
                if !unread.is_full() {
                    return Fetched {
                        _memory: unread.charge(page.as_ref().map_or(0, Page::bytes)),
                        fetch,
                        page,
                    };
                }
                drop(page);
                while unread.is_full() {
                    sleep(BACKLOG_POLL).await;
                }
            }
        };
        source.tasks.insert(watch, self.tasks.spawn_on(task, &source.runtime));
    }
}
