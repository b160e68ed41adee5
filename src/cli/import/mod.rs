//! Copies all keys and leases of a running cluster into another one, and follows the changes.
//!
//! Only etcd's API is used, so either side may be etcd or dkv. The import makes the target equal to one revision of the
//! source, and then applies a watch of all keys. Every revision has an event in that watch, so the import has caught up
//! exactly when the last event has the source's revision. If the source compacts a needed revision, the import starts
//! again and writes only the differences.
//!
//! | file | content |
//! |---|---|
//! | `cluster` | calls with retries, and reading all keys in pages |
//! | `batch` | groups changes into transactions |
//! | `leases` | copies leases, keeps them alive, and compares them |

mod batch;
mod cluster;
mod leases;

use std::cell::Cell;
use std::fmt;
use std::time::Duration;

use serde::Serialize;
use tokio::time::{Instant, sleep, timeout_at};

use self::batch::{Batch, Write};
use self::cluster::{Cluster, Scan};
use self::leases::Leases;
use crate::server::client::{ClientError, Endpoints, Part, Parts};
use crate::server::proto::event::EventType;
use crate::server::proto::{Response, TxnResponse, WatchResponse, method};

/// How often the import compares its position and its leases with the source.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How long a batch waits for further events.
const LINGER: Duration = Duration::from_millis(5);

/// One of the two clusters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Side {
    Source,
    Target,
}

impl fmt::Display for Side {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Side::Source => "the source (--from)",
            Side::Target => "the target (--endpoints)",
        })
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("{0}: {1}")]
    Client(Side, #[source] ClientError),
    #[error(
        "--from and --endpoints have the same cluster id: if they are two clusters, create the target with \
         another --initial-cluster-token"
    )]
    SameCluster,
    #[error("{0} is sharded, so it has no single order of revisions: use `dkv snapshot restore`")]
    Sharded(Side),
    #[error(
        "the target has {keys} keys and {leases} leases, which the import would destroy. Use an empty cluster, or \
         pass --overwrite to make it equal to the source"
    )]
    NotEmpty { keys: i64, leases: usize },
    #[error(
        "the target has changed during the import: another client wrote to it, or a lease expired there. Stop its \
         clients. To discard their writes and go on, run the import with --overwrite"
    )]
    TargetChanged,
    #[error(
        "{0} has changed its cluster id or lost revisions: check its addresses, and whether it was restored"
    )]
    Replaced(Side),
    #[error("the source has cancelled the watch: {0}")]
    WatchCancelled(String),
    #[error("{0} keys differ between the clusters: run the import again with --overwrite")]
    Differs(u64),
    /// The import recovers from this one.
    #[error("the source has compacted a revision that the import needs")]
    Compacted,
}

/// What the import is doing. All revisions are the source's.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "state", rename_all = "snake_case")]
pub(crate) enum Progress {
    Copying { keys: i64, total: i64 },
    Following { revision: i64, behind: i64 },
    CaughtUp { revision: i64 },
    Reconnecting { side: Side, reason: String },
    Compacted,
    Verifying { keys: i64, total: i64 },
    Finished { revision: i64, keys: i64, leases: usize, lengthened_leases: usize, behind: i64 },
}

type Report<'a> = &'a dyn Fn(Progress);

/// The parameters of an import.
pub(crate) struct Plan<'a> {
    pub(crate) source: &'a Endpoints,
    pub(crate) target: &'a Endpoints,
    /// Whether the target may have keys and leases.
    pub(crate) overwrites: bool,
    /// Once this is set, the import catches up, compares the clusters and returns.
    pub(crate) should_finish: &'a Cell<bool>,
    pub(crate) report: Report<'a>,
}

/// Runs an import. The future may be dropped at any time.
pub(crate) async fn run(plan: &Plan<'_>) -> Result<(), Error> {
    let source = Cluster::connect(Side::Source, plan.source, plan.report).await?;
    let mut target = Cluster::connect(Side::Target, plan.target, plan.report).await?;
    if source.is_same(&target) {
        return Err(Error::SameCluster);
    }
    // The revision comes first, so that a write after the count is noticed.
    let written = target.revision().await?;
    let keys = target.count(0).await?;
    let existing = target.leases().await?;
    if !plan.overwrites && (keys > 0 || !existing.is_empty()) {
        return Err(Error::NotEmpty { keys, leases: existing.len() });
    }
    let leases = &Leases::new(existing);
    let renewer = target.fork();
    let mut import = Import { plan, source, target, leases, applied: 0, written };
    tokio::select! {
        result = import.run() => result,
        error = leases.keep_alive(renewer) => Err(error),
    }
}

struct Import<'a> {
    plan: &'a Plan<'a>,
    source: Cluster<'a>,
    target: Cluster<'a>,
    leases: &'a Leases,
    /// The revision of the source that the target has, or is being made equal to.
    applied: i64,
    /// The revision of the target after the import's last write.
    written: i64,
}

/// A watch of the source.
struct Watch {
    parts: Parts,
    /// The revision whose events are arriving, and those of its writes that are in no batch yet.
    revision: i64,
    writes: Vec<Write>,
}

/// What a pass over both clusters does with a difference.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Pass {
    Copy,
    Verify,
}

impl Import<'_> {
    async fn run(&mut self) -> Result<(), Error> {
        loop {
            match self.attempt().await {
                Err(Error::Compacted) => (self.plan.report)(Progress::Compacted),
                result => return result,
            }
        }
    }

    async fn attempt(&mut self) -> Result<(), Error> {
        self.applied = self.source.revision().await?;
        self.compare(Pass::Copy).await?;
        self.follow().await?;
        let originals = self.correct_leases().await?;
        let keys = self.compare(Pass::Verify).await?;
        let (leases, lengthened_leases) = self.verify_leases(&originals).await?;
        self.check_target().await?;
        let behind = self.source.revision().await? - self.applied;
        (self.plan.report)(Progress::Finished {
            revision: self.applied,
            keys,
            leases,
            lengthened_leases,
            behind,
        });
        Ok(())
    }

    /// Walks the keys of both clusters in step. Returns the number of keys in the source.
    async fn compare(&mut self, pass: Pass) -> Result<i64, Error> {
        let mut wanted = Scan::at(self.applied);
        let mut present = Scan::at(0);
        let mut batch = Batch::default();
        let mut keys = 0;
        let mut differences = 0;
        let total = self.source.count(self.applied).await?;
        let mut report_at = Instant::now();
        loop {
            if Instant::now() >= report_at {
                report_at = Instant::now() + CHECK_INTERVAL;
                (self.plan.report)(match pass {
                    Pass::Copy => Progress::Copying { keys, total },
                    Pass::Verify => Progress::Verifying { keys, total },
                });
            }
            let next = [wanted.peek(&mut self.source).await?, present.peek(&mut self.target).await?];
            let Some(key) = next.into_iter().flatten().min().map(<[u8]>::to_vec) else { break };
            let new = wanted.take(&key);
            let old = present.take(&key);
            keys += i64::from(new.is_some());
            match pass {
                _ if new == old => {}
                Pass::Copy => self.add(&mut batch, vec![(key, new)]).await?,
                Pass::Verify => differences += 1,
            }
        }
        self.write(batch).await?;
        if differences == 0 { Ok(keys) } else { Err(Error::Differs(differences)) }
    }

    /// Applies events until the target has a revision that the source reported after the request to finish.
    async fn follow(&mut self) -> Result<(), Error> {
        let mut watch = None;
        loop {
            let is_last_round = self.plan.should_finish.get();
            let goal = self.source.revision().await?;
            while self.applied < goal {
                self.apply_events(&mut watch, goal).await?;
                if self.applied < goal {
                    let behind = self.source.revision().await? - self.applied;
                    (self.plan.report)(Progress::Following { revision: self.applied, behind });
                }
            }
            self.check_target().await?;
            self.leases.reconcile(&mut self.source, &mut self.target).await?;
            if is_last_round {
                return Ok(());
            }
            let revision = self.applied;
            (self.plan.report)(match self.source.revision().await? - revision {
                0 => Progress::CaughtUp { revision },
                behind => Progress::Following { revision, behind },
            });
            // The watch opens only for a change: a restored source has no events for its current revision.
            match watch {
                Some(_) => self.apply_events(&mut watch, i64::MAX).await?,
                None => sleep(CHECK_INTERVAL).await,
            }
        }
    }

    /// Applies events up to `goal`, for about one [`CHECK_INTERVAL`] at most. Clears `watch` if it fails.
    async fn apply_events(&mut self, watch: &mut Option<Watch>, goal: i64) -> Result<(), Error> {
        let mut open = match watch.take() {
            Some(open) => open,
            // Older versions of etcd omit the deletes of the compacted revision. So the watch starts one revision
            // early, and fails if the first needed revision is the compacted one.
            None => Watch { parts: self.source.watch(self.applied).await?, revision: 0, writes: Vec::new() },
        };
        let mut batch = Batch::default();
        let deadline = Instant::now() + CHECK_INTERVAL;
        while self.applied < goal && Instant::now() < deadline {
            let until = if batch.is_empty() { deadline } else { Instant::now() + LINGER };
            let Ok(received) = timeout_at(until, open.parts.next()).await else {
                self.write(std::mem::take(&mut batch)).await?;
                continue;
            };
            let Some(part) = self.source.accept(received).await? else { return self.write(batch).await };
            self.add_events(&mut batch, &mut open, part).await?;
            // A revision that no transaction can hold need not wait for its end. But the target must have nothing of a
            // revision after the goal, because it may be compared with the source then.
            if open.revision <= goal && !Batch::default().fits(&open.writes) {
                self.add(&mut batch, std::mem::take(&mut open.writes)).await?;
            }
        }
        *watch = Some(open);
        self.write(batch).await
    }

    /// Adds the revisions that end in this part to the batch, and leaves the rest in `watch`.
    async fn add_events(
        &mut self,
        batch: &mut Batch,
        watch: &mut Watch,
        part: Part<WatchResponse>,
    ) -> Result<(), Error> {
        for event in part.message.events {
            let is_put = event.r#type() == EventType::Put;
            let Some(kv) = event.kv.filter(|kv| kv.mod_revision > self.applied) else { continue };
            if kv.mod_revision != watch.revision {
                self.end_revision(batch, watch).await?;
                watch.revision = kv.mod_revision;
            }
            watch.writes.push((kv.key, is_put.then_some((kv.value, kv.lease))));
        }
        // A response holds whole revisions.
        if part.is_last { self.end_revision(batch, watch).await } else { Ok(()) }
    }

    async fn end_revision(&mut self, batch: &mut Batch, watch: &mut Watch) -> Result<(), Error> {
        self.add(batch, std::mem::take(&mut watch.writes)).await?;
        self.applied = self.applied.max(watch.revision);
        Ok(())
    }

    async fn add(&mut self, batch: &mut Batch, writes: Vec<Write>) -> Result<(), Error> {
        for full in batch.add(writes) {
            self.write(full).await?;
        }
        Ok(())
    }

    /// Writes a batch, and checks that nothing else has raised the target's revision.
    async fn write(&mut self, batch: Batch) -> Result<(), Error> {
        if batch.is_empty() {
            return Ok(());
        }
        for id in batch.leases() {
            self.leases.copy(id, &mut self.source, &mut self.target).await?;
        }
        let retries = self.target.retries();
        let response: TxnResponse = self.target.call(method::kv::TXN, batch.into_txn(self.written)).await?;
        let has_changed = response.responses.iter().any(|op| match &op.response {
            Some(Response::DeleteRange(delete)) => delete.deleted > 0,
            _ => true,
        });
        let revision = self.target.check_header(response.header.as_ref())?;
        let is_expected = response.succeeded && revision == self.written + i64::from(has_changed);
        // An attempt whose response was lost may have taken effect. The repetition then changes nothing.
        let is_repetition = self.target.retries() > retries && revision == self.written + 1;
        self.written = revision;
        if is_expected || is_repetition { Ok(()) } else { Err(Error::TargetChanged) }
    }

    async fn check_target(&mut self) -> Result<(), Error> {
        if self.target.revision().await? == self.written { Ok(()) } else { Err(Error::TargetChanged) }
    }
}
