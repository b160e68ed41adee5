//! The thread that compacts an LSM tree.
//!
//! fjall's own thread starts a compaction without a look at the disk, and ends for good if that fails. This one
//! prefers compactions that fit, and waits for space otherwise.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use lsm_tree::AbstractTree;
use lsm_tree::compaction::{Choice, CompactionStrategy, Leveled};

use super::store::Role;
use super::versions::Versions;
use crate::server::node::storage::disk::{FULL_DISK_PAUSE, free_bytes, is_full, require_space};
use crate::server::threads;

/// The size of level 1. Each further level is ten times as large.
const LEVEL_1_BYTES: u64 = 128 << 20;

/// The numbers of tables into which a strategy divides level 1. Level 0 is due at as many tables. The first is the usual
/// strategy. The others leave level 0 for later, so they shrink the level that it is merged into.
const LEVEL_1_TABLES: [u8; 4] = [4, 8, 16, 32];

/// The free space that the manual asks for. A compaction needs more only if no smaller one is possible.
const COMPACTION_BYTES_MAX: u64 = 512 << 20;

/// A write waits while level 0 has this many sorted runs, because a read may have to search each of them.
const LEVEL_0_RUNS_MAX: usize = 20;

/// It also waits at this size, so that level 0, one more flush and level 1 fit into one compaction.
const LEVEL_0_BYTES_MAX: u64 = 192 << 20;
const LEVEL_0_PAUSE: Duration = Duration::from_millis(20);

/// The pause after a compaction that began and then found the disk full. A user's quota does not show as a lack of space.
const FAILED_PAUSE: Duration = Duration::from_secs(5);

fn strategy(tables: u8) -> Leveled {
    Leveled::default().with_l0_threshold(tables).with_table_target_size(LEVEL_1_BYTES / u64::from(tables))
}

pub(super) fn usual_strategy() -> Leveled {
    strategy(LEVEL_1_TABLES[0])
}

/// The free space that a strategy's next compaction needs. `None` if it has nothing to do.
fn needed_bytes(versions: &Versions, strategy: &Leveled) -> Option<u64> {
    let version = versions.tree().current_version();
    let choice = strategy.choose(&version, versions.tree().tree_config(), &Default::default());
    match choice {
        Choice::DoNothing => None,
        Choice::Move(_) | Choice::Drop(_) => Some(0),
        Choice::Merge(input) => {
            let tables = version.iter_tables().filter(|table| input.table_ids.contains(&table.id()));
            // A table's own figure leaves out its index, which is large if the keys are long.
            let input_bytes: u64 =
                tables.filter_map(|table| table.path.metadata().ok()).map(|file| file.len()).sum();
            // The output is about as large as the input at most. The rest is for the log and the flushes meanwhile.
            Some(input_bytes + input_bytes / 7)
        }
    }
}

/// A compaction, and the free space that it needs.
struct Plan {
    strategy: Leveled,
    needed_bytes: u64,
}

/// The next compaction, if one is due.
fn plan(versions: &Versions) -> Option<Plan> {
    let limit_bytes = free_bytes(versions.path()).unwrap_or(u64::MAX).min(COMPACTION_BYTES_MAX);
    let usual = Plan { needed_bytes: needed_bytes(versions, &usual_strategy())?, strategy: usual_strategy() };
    if usual.needed_bytes <= limit_bytes {
        return Some(usual);
    }
    for tables in &LEVEL_1_TABLES[1..] {
        let strategy = strategy(*tables);
        if let Some(needed_bytes) = needed_bytes(versions, &strategy)
            && needed_bytes <= limit_bytes
        {
            return Some(Plan { strategy, needed_bytes });
        }
    }
    Some(usual)
}

/// Makes the thread look for versions to drop and tables to compact.
#[derive(Clone)]
pub(super) struct Signal(SyncSender<()>);

impl Signal {
    pub(super) fn send(&self) {
        // A full channel has a signal already.
        _ = self.0.try_send(());
    }
}

struct Shared {
    versions: Arc<Versions>,
    role: Arc<Role>,
    /// Whether the store is written to. A tool that only reads it starts no compaction.
    is_written: AtomicBool,
    is_stopped: AtomicBool,
    /// Why the next compaction does not fit on the disk.
    shortage: Mutex<Option<String>>,
    /// Why the thread has ended.
    failure: OnceLock<io::Error>,
}

/// The owner of the thread. Dropping it waits for the compaction that is under way.
pub(super) struct Compactor {
    shared: Arc<Shared>,
    pub(super) signal: Signal,
    thread: Option<JoinHandle<()>>,
}

impl Compactor {
    pub(super) fn start(versions: Arc<Versions>, role: Arc<Role>) -> io::Result<Compactor> {
        let shared = Arc::new(Shared {
            versions,
            role,
            is_written: false.into(),
            is_stopped: false.into(),
            shortage: Mutex::default(),
            failure: OnceLock::new(),
        });
        let (signal, signals) = sync_channel(1);
        let own = Arc::clone(&shared);
        let thread = threads::spawn("compactor", move || {
            if let Err(error) = own.run(&signals) {
                own.failure.get_or_init(|| error);
            }
        })?;
        Ok(Compactor { shared, signal: Signal(signal), thread: Some(thread) })
    }

    /// Waits until level 0 can take another run.
    ///
    /// # Errors
    /// A compaction has failed, or the one that would make room does not fit on the disk.
    pub(super) fn admit(&self) -> io::Result<()> {
        let Shared { versions, role, .. } = &*self.shared;
        self.shared.is_written.store(true, Ordering::Relaxed);
        loop {
            if self.thread.as_ref().is_none_or(JoinHandle::is_finished) {
                let cause = self.shared.failure.get().map_or("a panic".to_owned(), io::Error::to_string);
                return Err(io::Error::other(format!("a compaction failed: {cause}")));
            }
            let has_room = versions.tree().l0_run_count() < LEVEL_0_RUNS_MAX
                && versions.tree().current_version().l0().size() < LEVEL_0_BYTES_MAX;
            // If no compaction is due, only further runs can make one so.
            if has_room || needed_bytes(versions, &usual_strategy()).is_none() {
                return Ok(());
            }
            self.signal.send();
            if let Some(shortage) = &*self.shared.shortage() {
                return Err(io::Error::new(io::ErrorKind::StorageFull, shortage.as_str()));
            }
            role.monitor.check_running()?;
            thread::sleep(LEVEL_0_PAUSE);
        }
    }
}

impl Drop for Compactor {
    fn drop(&mut self) {
        self.shared.is_stopped.store(true, Ordering::SeqCst);
        self.signal.send();
        // A panic of the thread is reported already.
        drop(self.thread.take().map(JoinHandle::join));
    }
}

impl Shared {
    fn shortage(&self) -> MutexGuard<'_, Option<String>> {
        self.shortage.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn run(&self, signals: &Receiver<()>) -> io::Result<()> {
        let mut retry_at = Instant::now();
        while !self.is_stopped.load(Ordering::SeqCst) {
            // The directory of a closed store may belong to another process.
            if !self.is_written.load(Ordering::Relaxed) || self.role.is_closed.load(Ordering::Relaxed) {
                _ = signals.recv();
                continue;
            }
            self.versions.drop_unread()?;
            let Some(Plan { strategy, needed_bytes }) = plan(&self.versions) else {
                *self.shortage() = None;
                _ = signals.recv();
                continue;
            };
            if Instant::now() < retry_at {
                _ = signals.recv_timeout(FULL_DISK_PAUSE);
                continue;
            }
            let mut compacted = require_space(self.versions.path(), needed_bytes);
            if compacted.is_ok() {
                compacted = self.versions.compact(strategy);
                if compacted.is_err() {
                    retry_at = Instant::now() + FAILED_PAUSE;
                }
            }
            match compacted {
                Ok(()) => *self.shortage() = None,
                Err(error) if is_full(&error) => {
                    self.report_shortage(&error);
                    _ = signals.recv_timeout(FULL_DISK_PAUSE);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn report_shortage(&self, error: &io::Error) {
        let shortage = format!("a compaction of {} waits for disk space: {error}", self.role.name);
        if self.shortage().replace(shortage.clone()).is_none() {
            tracing::warn!("{shortage}");
        }
    }
}
