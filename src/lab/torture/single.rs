//! A run against one cluster: starts the members, injects faults under load, and checks the recovery and the history.
//!
//! One generator seeds the proxy, the clients, the nemesis and the streams, in this order. Another order would give each
//! seed other faults.

use std::sync::Arc;

use tokio::sync::watch;
use tokio::task::JoinSet;

use super::checker::{self, Finding};
use super::clients::Client;
use super::disk::SmallDisk;
use super::error::{Error, HarnessError};
use super::history::Recorder;
use super::lease_reads::Sampler;
use super::members::{Members, Settings};
use super::nemesis::Nemesis;
use super::shards::Load;
use super::stores::StoreActivity;
use super::streams::{self, Streams};
use super::upgrade::OldRelease;
use super::verdicts::{self, Verdicts};
use super::{Kind, Options, Progress, Run, convergence, inject_faults, join_clients, thread};
use crate::lab::proxy::Proxy;
use crate::server::node::EngineKind;
use crate::sim::cluster::random::Random;

const NO_STREAMS: &str = "watches and leases: the server does not offer them";

/// Runs the test against one cluster.
pub(super) async fn torture(options: &Options) -> Result<Run, HarnessError> {
    let Options { seed, nodes, ref out, .. } = *options;
    let old_release = match &options.upgrade_from {
        Some(program) => Some(OldRelease::identify(program).await?),
        None => None,
    };
    let progress = Progress::new(options);
    progress.log(&format!("seed {seed}, {nodes} members, output in {}", out.display()));
    if let Some(old) = &old_release {
        progress.log(&format!("the members start on release {}", old.version));
    }

    // The disk and the proxy are declared before the members, so that the members are dropped first.
    let mut kinds = options.kinds(old_release.as_ref());
    let disk = if kinds.contains(&Kind::FullDisk) { mount_disk(options) } else { None };
    let mut run = Run::default();
    for (kind, reason) in unavailable_faults(&kinds, disk.is_some()) {
        kinds.retain(|other| *other != kind);
        skip(&mut run, reason, &progress);
    }
    run.kinds.clone_from(&kinds);
    if old_release.is_some() {
        run.kinds.push(Kind::SwitchRelease);
    }

    let recorder = options.recorder(&run.kinds)?;
    let mut random = Random::new(seed);
    let proxy = new_proxy(options, random.next_u64());
    let settings = Settings { old_release, ..options.member_settings()? };
    let mut members = Members::new(settings, &proxy).await?;
    members.revive().await.map_err(|error| HarnessError::Bootstrap(Box::new(error)))?;

    let harness =
        Harness { options, progress: &progress, recorder: &recorder, proxy: &proxy, disk: disk.as_ref() };
    let sharded = harness.exercise(&mut members, kinds, random, &mut run).await?;
    progress.finish();

    members.kill_all().await;
    run.datagrams = members.datagrams();
    run.stores = options.engines.any_on_disk().then(|| StoreActivity::of(members.logs()));
    harness.check_history(sharded.as_deref(), &mut run)?;
    Ok(run)
}

/// Mounts a small disk as the first member's data directory, if this user may mount.
fn mount_disk(options: &Options) -> Option<SmallDisk> {
    let has_store = options.engines.of(0) != EngineKind::Memory;
    SmallDisk::mount(&options.out.join("n1"), has_store)
}

/// The faults among `kinds` that this machine cannot inject, each with the reason.
fn unavailable_faults(kinds: &[Kind], has_disk: bool) -> Vec<(Kind, &'static str)> {
    let mut unavailable = Vec::new();
    if kinds.contains(&Kind::FullDisk) && !has_disk {
        unavailable.push((Kind::FullDisk, "full-disk: a small disk cannot be mounted here"));
    }
    if kinds.contains(&Kind::Stall) && !thread::can_stop() {
        unavailable.push((Kind::Stall, "stall: ptrace is not available here"));
    }
    if kinds.contains(&Kind::SlowDisks) && !thread::can_stop() {
        unavailable.push((Kind::SlowDisks, "slow-disks: ptrace is not available here"));
    }
    unavailable
}

/// Says in the log and in the report that a fault or a check is left out.
fn skip(run: &mut Run, reason: &str, progress: &Progress) {
    progress.log(&format!("SKIPPED {reason}"));
    run.skipped = Some(match &run.skipped {
        Some(earlier) => format!("{earlier}; {reason}"),
        None => reason.to_owned(),
    });
}

/// The number of slots for members. Without spares, the extra slot is for a joining member.
fn slots(options: &Options) -> usize {
    options.nodes + options.spares.map_or(1, |spares| spares.count)
}

/// Creates the proxy that carries the packets between the members.
fn new_proxy(options: &Options, seed: u64) -> Arc<Proxy> {
    match (options.shards, options.spares) {
        (None, None) => Proxy::new(slots(options), seed, false),
        _ => Proxy::learning(slots(options), seed),
    }
}

/// What surrounds the members during a run.
struct Harness<'a> {
    options: &'a Options,
    progress: &'a Progress,
    recorder: &'a Recorder,
    proxy: &'a Proxy,
    /// The first member's disk, if it is mounted.
    disk: Option<&'a SmallDisk>,
}

impl Harness<'_> {
    fn log(&self, what: &str) {
        self.progress.log_at(self.recorder.now(), what);
    }

    /// Injects faults of these kinds under load, heals them, and checks that the cluster recovers. Returns the load of a
    /// sharded cluster, which keeps a history of its own.
    async fn exercise(
        &self,
        members: &mut Members,
        kinds: Vec<Kind>,
        mut random: Random,
        run: &mut Run,
    ) -> Result<Option<Arc<Load>>, HarnessError> {
        let Harness { options, progress, recorder, proxy, disk } = *self;
        let duration = options.duration;
        let addresses: Vec<_> = members.slots.iter().map(|slot| slot.client_address.clone()).collect();
        let stop_clients = watch::Sender::new(false);
        let stop_nemesis = watch::Sender::new(false);
        let mut tasks = JoinSet::new();
        let sharded = self.start_clients(members, &addresses, &mut random, &mut tasks, &stop_clients);

        let log = |what: &str| self.log(what);
        let mut nemesis = Nemesis {
            members,
            proxy,
            disk,
            kinds,
            spares: options.spares,
            upgrade_at: options.upgrade_from.is_some().then(|| recorder.now() + duration * 2 / 3),
            random: Random::new(random.next_u64()),
            recorder: recorder.clone(),
            log: &log,
            stop: stop_nemesis.subscribe(),
        };
        configure(&mut nemesis, options).await.map_err(|error| HarnessError::Bootstrap(Box::new(error)))?;
        let sampler = options.read_lease.map(|_| Sampler::start(&addresses));
        let mut verdicts = Verdicts::start([&*nemesis.members], recorder);
        let end = recorder.now() + duration;
        let streams = sharded.is_none().then(|| {
            Streams::start(addresses.clone(), None, recorder.clone(), random, &mut tasks, &stop_clients, end)
        });

        let (result, is_interrupted) =
            inject_faults(nemesis.run(), &stop_nemesis, duration, progress, recorder, disk).await;
        run.is_interrupted = is_interrupted;
        run.elapsed = recorder.now();
        run.leader_reads = sampler.map(Sampler::finish);
        match result {
            Ok(()) => {}
            Err(Error::Cluster(error)) => run.findings.push(Finding::new(error.what(), error.to_string())),
            Err(Error::Harness(error)) => return Err(error),
        }

        stop_clients.send_replace(true);
        verdicts.stop_clients().await;
        join_clients(tasks).await?;
        proxy.heal();
        // A cluster that has already failed need not recover.
        if run.findings.is_empty() {
            self.check_recovery(&mut nemesis, &addresses, sharded.as_ref(), streams.as_ref(), run).await;
        }
        if run.findings.is_empty() {
            run.findings.extend(verdicts::check_recovery(nemesis.members, options).await);
        }
        verdicts.finish(run);
        if let Some(streams) = streams {
            streams.finish();
        }
        Ok(sharded)
    }

    /// Spawns the clients in `tasks`. Returns their load if the cluster is sharded.
    fn start_clients(
        &self,
        members: &Members,
        addresses: &[String],
        random: &mut Random,
        tasks: &mut JoinSet<()>,
        stop: &watch::Sender<bool>,
    ) -> Option<Arc<Load>> {
        let Options { nodes, shards, spares, clients, .. } = *self.options;
        if let Some(groups) = shards {
            let reachable = if spares.is_some() { slots(self.options) } else { nodes };
            let addresses = addresses[..reachable].to_vec();
            return Some(Load::start(addresses, groups, clients, self.recorder.clone(), random, tasks, stop));
        }
        for number in 0..usize::from(clients) {
            let random = Random::new(random.next_u64());
            let client = Client::new(
                number,
                addresses.to_vec(),
                members.generations.clone(),
                self.recorder.clone(),
                random,
            );
            tasks.spawn(client.run(stop.subscribe()));
        }
        None
    }

    /// Adds a finding unless the healed cluster converges. `addresses` has the client address of each slot.
    async fn check_recovery(
        &self,
        nemesis: &mut Nemesis<'_>,
        addresses: &[String],
        sharded: Option<&Arc<Load>>,
        streams: Option<&Streams>,
        run: &mut Run,
    ) {
        // Renewals of the lease would change the members' snapshots while they are compared.
        if self.options.read_lease.is_some()
            && let Err(error) = nemesis.configure("read-lease", "off").await
        {
            run.findings.push(Finding::new("the cluster does not recover", error.to_string()));
            return;
        }

        let members = &*nemesis.members;
        if let Some(load) = sharded {
            self.log("all faults are healed; comparing the replicas");
            run.findings.extend(load.check_recovery(&members.client_addresses()).await);
        } else if let Some(streams) = streams {
            self.log("all faults are healed; comparing the members");
            let addresses: Vec<_> = members.occupied().iter().map(|slot| addresses[*slot].clone()).collect();
            // Another binary may be a release without watches and leases. An upgrade must end with them.
            let may_be_old = self.options.server.is_some() && self.options.upgrade_from.is_none();
            match check_members(&addresses, self.recorder, streams, may_be_old).await {
                Ok(true) => {}
                Ok(false) => skip(run, NO_STREAMS, self.progress),
                Err(finding) => run.findings.push(finding),
            }
        }
    }

    /// Ends the history, and adds it to `run` with what the checkers find in it.
    ///
    /// # Errors
    /// The history cannot be written, or nothing was found and the checker could not decide.
    fn check_history(&self, sharded: Option<&Load>, run: &mut Run) -> Result<(), HarnessError> {
        let answered = self.recorder.answered();
        run.history = self.recorder.finish()?;
        let count = if sharded.is_some() { answered } else { run.history.entries.len() };
        self.progress.log(&format!("checking {count} operations"));

        let is_undecided = check_entries(run);
        if let Some(load) = sharded {
            let (anomalies, activity) = load.check();
            run.findings.extend(anomalies);
            run.shards = Some(activity);
        }

        // A clean run must also have done enough to mean something, unless it was interrupted.
        if run.findings.is_empty() && !run.is_interrupted {
            run.findings.extend(run.shards.and_then(|activity| activity.check_enough()));
            run.findings.extend(run.leader_reads.and_then(|reads| reads.check_enough()));
        }
        // A finding is a verdict, even if another part of the history is undecided.
        if is_undecided && run.findings.is_empty() {
            return Err(HarnessError::Undecided);
        }
        Ok(())
    }
}

/// Adds what the checkers find in the history to `run`. Returns whether the linearizability search reached its limit.
pub(super) fn check_entries(run: &mut Run) -> bool {
    let (violations, is_undecided) = checker::check(&run.history.entries);
    run.findings.extend(violations);
    let (violations, checked) = streams::check(&run.history.entries, &run.history.observed);
    run.findings.extend(violations);
    run.checked = checked;
    is_undecided
}

/// Changes the settings of a new cluster as the options require.
async fn configure(nemesis: &mut Nemesis<'_>, options: &Options) -> Result<(), Error> {
    if let Some(lease) = options.read_lease {
        nemesis.configure("read-lease", &format!("{}ms", lease.as_millis())).await?;
    }
    if let Some(region) = nemesis.members.regions().first().cloned() {
        nemesis.configure("leader-region", &region).await?;
    }
    nemesis.start_spares().await
}

/// Checks that the leases end, the members converge and the watchers catch up. Returns whether the members have watches
/// and leases, which they may lack only if `may_be_old`.
pub(super) async fn check_members(
    addresses: &[String],
    recorder: &Recorder,
    streams: &Streams,
    may_be_old: bool,
) -> Result<bool, Finding> {
    let has_streams = streams.wait_for_leases(addresses, may_be_old).await?;
    convergence::check(addresses, recorder).await.map_or(Ok(()), Err)?;
    if has_streams {
        streams.wait_for_watchers(&addresses[0]).await?;
    }
    Ok(has_streams)
}
