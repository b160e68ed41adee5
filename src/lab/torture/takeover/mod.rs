//! `--takeover-from`: dkv takes over from a running etcd, while clients use both stores and both get faults.
//!
//! The clients see one list of members: dkv's, and then [etcd's](etcd). The [`operator`] leads the takeover through its
//! phases, and [`faults`] hit its commands. The usual checkers then get the joint history, which [`check`] prepares.

mod check;
mod command;
mod etcd;
mod faults;
mod operator;

use std::path::Path;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinSet;

pub(super) use self::check::TakeoverActivity;
use self::command::Commands;
use self::etcd::Etcd;
pub(super) use self::etcd::clear;
use self::operator::Operator;
use super::checker::Finding;
use super::clients::Client;
use super::error::{Error, HarnessError};
use super::members::{Generations, Members};
use super::nemesis::Nemesis;
use super::single::{check_entries, check_members};
use super::stores::StoreActivity;
use super::streams::{Source, Streams};
use super::verdicts::{self, Verdicts};
use super::{Kind, Options, Progress, Run, join_clients};
use crate::lab::proxy::Proxy;
use crate::sim::cluster::random::Random;

/// The faults that every takeover gets, beside those of `--faults`.
const KINDS: [Kind; 5] =
    [Kind::DisturbStart, Kind::DisturbEtcd, Kind::Abort, Kind::Outrun, Kind::DisturbFinish];

/// How long the clients use etcd alone.
const LEAD_TIME: Duration = Duration::from_millis(500);

/// The fewest clients with which each member of both stores has a reader and a writer.
pub(crate) fn takeover_clients_min(nodes: usize) -> usize {
    2 * (nodes + etcd::NAMES.len())
}

/// The clients of both stores.
struct Load {
    clients: JoinSet<()>,
    /// `None` until the takeover has started.
    streams: Option<Streams>,
    stop: watch::Sender<bool>,
}

pub(super) async fn torture(options: &Options, etcd_program: &Path) -> Result<Run, HarnessError> {
    let Options { seed, nodes, ref out, .. } = *options;
    let progress = Progress::new(options);
    progress.log(&format!("seed {seed}, {nodes} members take over from etcd, output in {}", out.display()));
    let kinds = options.kinds(None);
    let mut run = Run { kinds: [&kinds[..], &KINDS].concat(), ..Run::default() };
    let recorder = options.recorder(&run.kinds)?;
    let mut random = Random::new(seed);

    let etcd = Etcd::start(etcd_program, out)?;
    let proxy = Proxy::new(nodes, random.next_u64(), false);
    let settings = options.member_settings()?;
    let program = settings.program.clone();
    let mut members = Members::new(settings, &proxy).await?;
    members.revive().await.map_err(|error| HarnessError::Bootstrap(Box::new(error)))?;
    let addresses: Vec<_> = members.client_addresses().into_values().collect();

    let log = |what: &str| progress.log_at(recorder.now(), what);
    let mut verdicts = Verdicts::start([&members], &recorder);
    let mut load = Load { clients: JoinSet::new(), streams: None, stop: watch::Sender::new(false) };
    let nemesis = Nemesis {
        members: &mut members,
        proxy: &proxy,
        disk: None,
        kinds,
        spares: None,
        upgrade_at: None,
        random: Random::new(random.next_u64()),
        recorder: recorder.clone(),
        log: &log,
        stop: load.stop.subscribe(),
    };
    let commands = Commands { program, dkv: addresses.clone(), etcd: etcd.addresses.clone() };
    let mut operator = Operator::new(nemesis, etcd, commands);
    // Ctrl-C also ends etcd, so the current fault cannot be completed.
    tokio::select! {
        biased;
        _ = tokio::signal::ctrl_c() => run.is_interrupted = true,
        () = progress.update(&recorder, options.duration) => unreachable!("the progress bar is updated forever"),
        result = take_over(options, &mut operator, &mut load, random) => match result {
            Ok(()) => {}
            Err(Error::Cluster(error)) => run.findings.push(Finding::new(error.what(), error.to_string())),
            Err(Error::Harness(error)) => return Err(error),
        },
    }
    run.elapsed = recorder.now();
    load.stop.send_replace(true);
    verdicts.stop_clients().await;
    join_clients(load.clients).await?;

    operator.etcd.kill_all().await;
    if let Some(streams) = load.streams {
        if run.findings.is_empty() && !run.is_interrupted {
            log("etcd is stopped; comparing the members");
            run.findings.extend(check_members(&addresses, &recorder, &streams, false).await.err());
        }
        streams.finish();
    }
    if run.findings.is_empty() && !run.is_interrupted {
        run.findings.extend(verdicts::check_recovery(operator.nemesis.members, options).await);
    }
    verdicts.finish(&mut run);
    progress.finish();
    let mut activity = operator.activity;
    members.kill_all().await;
    run.stores = options.engines.any_on_disk().then(|| StoreActivity::of(members.logs()));

    run.history = recorder.finish()?;
    progress.log(&format!("checking {} operations", run.history.entries.len()));
    check::allow_stale_reads(&mut run.history.entries, nodes);
    activity.count(&run.history.entries, nodes);
    run.takeover = Some(activity);
    run.findings.extend(activity.check_fence(&run.history.entries, nodes));
    let is_undecided = check_entries(&mut run);
    if run.findings.is_empty() && !run.is_interrupted {
        run.findings.extend(activity.check_enough());
    }
    if is_undecided && run.findings.is_empty() {
        return Err(HarnessError::Undecided);
    }
    Ok(run)
}

/// Runs every phase under load, even if that takes longer than the options say.
async fn take_over(
    options: &Options,
    operator: &mut Operator<'_>,
    load: &mut Load,
    mut random: Random,
) -> Result<(), Error> {
    operator.prepare().await.map_err(|error| HarnessError::Bootstrap(Box::new(error)))?;
    let recorder = operator.nemesis.recorder.clone();
    let switch_at = recorder.now() + options.duration * 3 / 5;
    let end = recorder.now() + options.duration;
    let dkv = operator.commands.dkv.clone();
    let etcd = operator.commands.etcd.clone();

    // dkv must be empty at the start, so its slots stay closed to the clients until then.
    let all = [&dkv[..], &etcd].concat();
    let generations = Generations::new(all.len());
    (dkv.len()..all.len()).for_each(|slot| generations.advance(slot));
    for number in 0..usize::from(options.clients) {
        let random = Random::new(random.next_u64());
        let client = Client::new(number, all.clone(), generations.clone(), recorder.clone(), random);
        load.clients.spawn(client.run(load.stop.subscribe()));
    }
    operator.nemesis.wait(LEAD_TIME).await?;
    operator.start_under_fault().await?;
    (0..dkv.len()).for_each(|slot| generations.advance(slot));

    let has_switched = watch::Sender::new(false);
    let source = Source { addresses: etcd, has_switched: has_switched.subscribe() };
    let streams = Streams::start(dkv, Some(source), recorder, random, &mut load.clients, &load.stop, end);
    let streams = load.streams.insert(streams);
    operator.follow(streams, switch_at).await?;
    operator.finish().await?;
    has_switched.send_replace(true);
    operator.serve_alone(end).await
}
