//! `--links`: a cluster in each region, all of which write to one replicated prefix.
//!
//! A run is a series of rounds. In a round the [clients](load) write while links are cut and a [`Nemesis`] attacks one
//! of the clusters. The clients stop before the last cut heals, so the links alone must resolve the conflicts. The round
//! ends when all members pass the [`check`].

mod check;
mod load;

use std::fs;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinSet;

pub(super) use self::load::LinkActivity;
use self::load::{Load, PREFIX, Target};
use super::checker::Finding;
use super::churn::CHANGE_TIMEOUT;
use super::error::{Error, HarnessError};
use super::files::CLUSTERS;
use super::history::Recorder;
use super::members::{Members, Settings};
use super::nemesis::Nemesis;
use super::stores::StoreActivity;
use super::verdicts::{self, Verdicts};
use super::{Kind, Options, Progress, Run, inject_faults, join_clients};
use crate::lab::mesh::{Mesh, Region};
use crate::lab::proxy::Proxy;
use crate::sim::cluster::random::Random;

/// The round trip between two regions. It differs between pairs, so that a relayed write can overtake a direct one.
fn round_trip(one: usize, other: usize) -> Duration {
    Duration::from_millis(20 * one.abs_diff(other).pow(2) as u64)
}

async fn start_cluster(
    options: &Options,
    region: &str,
    seed: u64,
) -> Result<(Members, Arc<Proxy>), HarnessError> {
    let out = options.out.join(CLUSTERS).join(region);
    fs::create_dir_all(&out).map_err(HarnessError::write(&out))?;
    let settings = Settings { out, cluster: Some(region.to_owned()), ..options.member_settings()? };
    let proxy = Proxy::new(options.nodes, seed, false);
    let mut members = Members::new(settings, &proxy).await?;
    members.revive().await.map_err(|error| HarnessError::Bootstrap(Box::new(error)))?;
    Ok((members, proxy))
}

pub(super) async fn torture(options: &Options) -> Result<Run, HarnessError> {
    let Options { seed, nodes, links, out, .. } = options;
    let mut random = Random::new(*seed);
    let kinds = options.kinds(None);
    let progress = Progress::new(options);
    progress.log(&format!("seed {seed}, {} clusters of {nodes}, output in {}", links.len(), out.display()));
    let recorder = options.recorder(&kinds)?;
    let mut clusters = Vec::new();
    let mut regions = Vec::new();
    let mut targets = Vec::new();
    for region in links {
        let (members, proxy) = start_cluster(options, region, random.next_u64()).await?;
        regions.push(Region {
            name: region.clone(),
            addresses: members.client_addresses().into_values().collect(),
        });
        let slots = members.slots.iter().map(|slot| (slot.name.clone(), slot.client_address.clone()));
        targets.push(slots.map(|(name, address)| Target { region: region.clone(), name, address }).collect());
        clusters.push((members, proxy));
    }
    let mesh = Mesh::start(regions, &round_trip).await?;
    mesh.link(&[PREFIX.to_owned()], CHANGE_TIMEOUT).await?;

    let load = Load::new(targets, recorder.clone());
    let mut verdicts = Verdicts::start(clusters.iter().map(|(members, _)| members), &recorder);
    let stop = watch::Sender::new(false);
    let log = |what: &str| progress.log_at(recorder.now(), what);
    let (cuts, local): (Vec<_>, Vec<_>) =
        kinds.iter().partition(|kind| matches!(kind, Kind::CutRegion | Kind::CutPair));
    let nemeses = clusters.iter_mut().map(|(members, proxy)| Nemesis {
        members,
        proxy,
        disk: None,
        kinds: local.clone(),
        spares: None,
        upgrade_at: None,
        random: Random::new(random.next_u64()),
        recorder: recorder.clone(),
        log: &log,
        stop: stop.subscribe(),
    });
    let nemeses = nemeses.collect();
    let rounds =
        Rounds { options, mesh: &mesh, nemeses, cuts, load: &load, recorder: &recorder, random, log: &log };
    let (result, is_interrupted) =
        inject_faults(rounds.run(), &stop, options.duration, &progress, &recorder, None).await;
    let elapsed = recorder.now();
    let activity = load.activity();
    let finding = match result {
        Ok(finding) => finding.or_else(|| activity.check_enough().filter(|_| !is_interrupted)),
        Err(Error::Cluster(error)) => Some(Finding::new(error.what(), error.to_string())),
        Err(Error::Harness(error)) => return Err(error),
    };
    let mut run =
        Run { kinds, findings: finding.into_iter().collect(), is_interrupted, elapsed, ..Run::default() };
    verdicts.stop_clients().await;
    for (members, _) in &clusters {
        if run.findings.is_empty() {
            run.findings.extend(verdicts::check_recovery(members, options).await);
        }
    }
    verdicts.finish(&mut run);
    progress.finish();
    for (members, _) in &mut clusters {
        members.kill_all().await;
    }
    let logs = clusters.iter().flat_map(|(members, _)| members.logs());
    Ok(Run {
        history: recorder.finish()?,
        links: Some(activity),
        stores: options.engines.any_on_disk().then(|| StoreActivity::of(logs)),
        ..run
    })
}

/// The driver of the rounds.
struct Rounds<'a> {
    options: &'a Options,
    mesh: &'a Mesh,
    /// One for each cluster.
    nemeses: Vec<Nemesis<'a>>,
    /// The faults between clusters that can be chosen.
    cuts: Vec<Kind>,
    load: &'a Arc<Load>,
    recorder: &'a Recorder,
    random: Random,
    log: &'a dyn Fn(&str),
}

impl Rounds<'_> {
    /// Runs rounds until the nemeses are stopped or a check fails.
    async fn run(mut self) -> Result<Option<Finding>, Error> {
        while !self.is_stopped() {
            self.write_under_faults().await?;
            let converged = self.load.converge().await;
            self.nemeses.iter_mut().try_for_each(|nemesis| nemesis.members.check())?;
            match converged {
                Ok(took) => {
                    (self.log)(&format!("all regions hold the right values after {} ms", took.as_millis()))
                }
                Err(finding) => return Ok(Some(finding)),
            }
        }
        Ok(None)
    }

    fn is_stopped(&self) -> bool {
        self.nemeses.iter().any(Nemesis::is_stopped)
    }

    /// Runs the clients through a few faults. One cut follows another at once, so links also break while they catch up.
    async fn write_under_faults(&mut self) -> Result<(), Error> {
        let stop = watch::Sender::new(false);
        let mut clients = JoinSet::new();
        for number in 0..usize::from(self.options.clients) {
            let random = Random::new(self.random.next_u64());
            clients.spawn(Arc::clone(self.load).client(number, random, stop.subscribe()));
        }
        while !clients.is_empty() {
            let from = self.recorder.now();
            let cut = self.maybe_cut();
            self.maybe_attack_a_cluster().await?;
            if self.random.chance(400) || self.is_stopped() {
                stop.send_replace(true);
                join_clients(std::mem::take(&mut clients)).await?;
            }
            self.mesh.heal();
            if let Some((kind, what)) = cut {
                self.recorder.fault(kind.name(), what, from);
            }
        }
        Ok(())
    }

    /// Usually cuts links, and returns the fault with its description.
    fn maybe_cut(&mut self) -> Option<(Kind, String)> {
        if self.cuts.is_empty() || self.random.chance(250) {
            return None;
        }
        let kind = *self.random.pick(&self.cuts);
        let regions = &self.options.links;
        let one = self.random.below(regions.len() as u64) as usize;
        let what = if kind == Kind::CutRegion {
            self.mesh.isolate(one);
            format!("{} is cut off", regions[one])
        } else {
            let other = (one + 1 + self.random.below(regions.len() as u64 - 1) as usize) % regions.len();
            self.mesh.cut(one, other);
            format!("the link between {} and {} is cut", regions[one], regions[other])
        };
        (self.log)(&what);
        Some((kind, what))
    }

    /// Lets the clients write for a while, and then usually injects a fault into one cluster and heals it.
    async fn maybe_attack_a_cluster(&mut self) -> Result<(), Error> {
        let cluster = self.random.below(self.nemeses.len() as u64) as usize;
        let nemesis = &mut self.nemeses[cluster];
        // A long cut makes the links time out and reconnect. A short one only delays them.
        let duration = nemesis.between(200, if self.random.chance(100) { 20_000 } else { 2000 });
        nemesis.wait(duration).await?;
        if nemesis.kinds.is_empty() || nemesis.is_stopped() || self.random.chance(250) {
            return Ok(());
        }
        nemesis.inject_and_heal(*self.random.pick(&nemesis.kinds)).await
    }
}
