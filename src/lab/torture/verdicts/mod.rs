//! Checks the [property](crate::core::health#property) of the members' verdicts, in every kind of run.
//!
//! Each member gets two polite clients, a poll of its verdict, and a pulse that shows its pauses and restarts. The
//! [`checker`] compares them. After the last fault, every member must become healthy.

mod checker;
mod long_outage;

use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;
use tonic::transport::Channel;

pub(crate) use self::checker::VerdictActivity;
use self::checker::{Checker, Client, UNIT};
use super::checker::Finding;
use super::history::Recorder;
use super::members::Members;
use super::overload::large_write;
use super::requests::{endpoint, execute, within};
use super::service::SHARDED_KEYS;
use super::{Options, Run};
use crate::core::health::{Problem, Severity};
use crate::server::client::call;
use crate::server::http1::Connection;
use crate::server::proto::dkv::{self, Problems, Verdict};
use crate::server::proto::method;
use crate::sim::history::Call;

/// How long a polite client waits for an answer.
const PATIENCE: Duration = UNIT;

/// The pause between two calls, two polls or two pulses.
const PAUSE: Duration = Duration::from_millis(250);

/// A member that takes longer for a poll or a pulse shows no verdict.
const POLL_TIMEOUT: Duration = Duration::from_secs(10);

/// How long the members may take to become healthy after the last fault. They may still have to catch up.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

/// The answer to a pulse is far smaller.
const PULSE_BYTES_MAX: usize = 4096;

/// One slot of a cluster.
struct Target {
    address: String,
    /// Its name in a finding.
    label: String,
    recorder: Recorder,
    checker: Mutex<Checker>,
}

/// Watches the verdicts of all members until it is dropped.
pub(super) struct Verdicts {
    targets: Vec<Arc<Target>>,
    clients: JoinSet<()>,
    _polls: JoinSet<()>,
}

impl Verdicts {
    /// Starts on all slots of these clusters, so that it also covers the members that join later.
    pub(super) fn start<'a>(
        clusters: impl IntoIterator<Item = &'a Members>,
        recorder: &Recorder,
    ) -> Verdicts {
        let mut targets = Vec::new();
        let mut clients = JoinSet::new();
        let mut polls = JoinSet::new();
        // Members are numbered as in the history.
        for (number, slot) in (1..).zip(clusters.into_iter().flat_map(|members| &members.slots)) {
            let address = slot.client_address.clone();
            let label = format!("member {number} at {address}");
            let target =
                Arc::new(Target { address, label, recorder: recorder.clone(), checker: Mutex::default() });
            clients.spawn(Arc::clone(&target).repeat_calls(Client::Writer));
            clients.spawn(Arc::clone(&target).repeat_calls(Client::Reader));
            polls.spawn(Arc::clone(&target).repeat_polls());
            polls.spawn(Arc::clone(&target).repeat_pulses());
            targets.push(target);
        }
        Verdicts { targets, clients, _polls: polls }
    }

    /// Stops the polite clients. Their writes add log entries, so this must precede a comparison of the members.
    pub(super) async fn stop_clients(&mut self) {
        self.clients.shutdown().await;
        self.targets.iter().for_each(|target| target.checker().end_calls());
    }

    /// Adds to a run what the polite clients have seen, and the first false verdict of each member.
    pub(super) fn finish(self, run: &mut Run) {
        for target in &self.targets {
            let checker = target.checker();
            run.verdicts.add(checker.activity);
            if let Some(violation) = &checker.violation {
                let detail = format!("{}: {violation}", target.label);
                run.findings.push(Finding::new("a member looks healthy while its clients fail", detail));
            }
        }
    }
}

impl Target {
    fn checker(&self) -> MutexGuard<'_, Checker> {
        self.checker.lock().expect("no holder of the lock panics")
    }

    /// Repeats a call until it succeeds, and then takes the next key. In a sharded cluster the keys reach most groups.
    async fn repeat_calls(self: Arc<Self>, client: Client) {
        let channel = endpoint(&self.address).connect_lazy();
        let mut number = 0;
        loop {
            let key = format!("polite/{}", number % SHARDED_KEYS);
            let call = match client {
                // It takes the path of every write, but makes no revision and no event. So no other check sees it.
                Client::Writer => large_write(&key, 1),
                Client::Reader => Call::Read(vec![key.as_bytes().into()]),
            };
            let began = self.recorder.now();
            let answer = within(PATIENCE, execute(channel.clone(), &call)).await;
            number += usize::from(answer.is_ok());
            let result = answer.map(drop).map_err(|status| status.message().to_owned());
            self.checker().take_call(client, began, self.recorder.now(), result);
            sleep(PAUSE).await;
        }
    }

    async fn repeat_polls(self: Arc<Self>) {
        let channel = endpoint(&self.address).connect_lazy();
        loop {
            let asked_at = self.recorder.now();
            if let Ok(Some(verdict)) = poll(channel.clone()).await {
                self.checker().take_verdict(asked_at, self.recorder.now(), &verdict);
            }
            sleep(PAUSE).await;
        }
    }

    /// The pulse needs nothing of the member but a running process. A member whose verdict is merely slow is still checked.
    async fn repeat_pulses(self: Arc<Self>) {
        loop {
            // The error only says that the process has ended, or has not started.
            self.pulse_process().await.ok();
            self.checker().start_over();
            sleep(PAUSE).await;
        }
    }

    /// Sends pulses over one connection until it fails, so all answers come from one process.
    async fn pulse_process(&self) -> io::Result<()> {
        let stream = timeout(POLL_TIMEOUT, TcpStream::connect(&self.address)).await??;
        let mut connection = Connection::over(stream, &self.address).await?;
        loop {
            let sent_at = self.recorder.now();
            timeout(POLL_TIMEOUT, connection.get("/version", PULSE_BYTES_MAX)).await??;
            self.checker().take_pulse(sent_at, self.recorder.now());
            sleep(PAUSE).await;
        }
    }
}

/// A member of a release up to 0.1.3 has no verdict.
async fn poll(channel: Channel) -> Result<Option<Verdict>, Status> {
    match within(POLL_TIMEOUT, call::<_, Problems>(channel, method::diagnostics::PROBLEMS, ())).await {
        Err(status) if status.code() == tonic::Code::Unimplemented => Ok(None),
        answer => answer.map(|problems| problems.verdict),
    }
}

/// Waits until every member of a healed cluster is healthy, or has only warnings that the run explains.
pub(super) async fn check_recovery(members: &Members, options: &Options) -> Option<Finding> {
    let warnings = expected_warnings(options);
    // Another binary may be an older release. An upgrade must end with a verdict.
    let may_be_old = options.server.is_some() && options.upgrade_from.is_none();
    let deadline = Instant::now() + RECOVERY_TIMEOUT;
    for slot in members.occupied().into_iter().map(|slot| &members.slots[slot]) {
        let channel = endpoint(&slot.client_address).connect_lazy();
        while let Err(reason) = check_health(poll(channel.clone()).await, &warnings, may_be_old) {
            if Instant::now() > deadline {
                let place = members.cluster().map(|cluster| format!(" in {cluster}")).unwrap_or_default();
                let name = &slot.name;
                let detail =
                    format!("{RECOVERY_TIMEOUT:?} after all faults were healed, {name}{place} {reason}");
                return Some(Finding::new("a member does not become healthy", detail));
            }
            sleep(PAUSE).await;
        }
    }
    None
}

/// The warnings that a healed cluster may have.
fn expected_warnings(options: &Options) -> Vec<Problem> {
    let engines = &options.engines;
    // The default quota depends on the engine.
    let has_mixed_engines = (1..options.nodes).any(|member| engines.of(member) != engines.of(0));
    let rules = [
        // These describe the recent past or a busy machine, and end by themselves.
        (Problem::SlowDisk, true),
        (Problem::SlowLink, true),
        (Problem::ClosedConnections, true),
        (Problem::SmallQuota, has_mixed_engines && options.quota_bytes.is_none()),
        // The ballast of a sharded cluster may outlast its operator.
        (Problem::NearlyFullStore, options.quota_bytes.is_some()),
        (Problem::CriticalRegion, options.regions.is_some()),
        (Problem::OpenJoin, options.spares.is_some()),
    ];
    rules.into_iter().filter_map(|(problem, is_expected)| is_expected.then_some(problem)).collect()
}

/// The error says why the answer to a poll is not that of a healthy member.
fn check_health(
    answer: Result<Option<Verdict>, Status>,
    warnings: &[Problem],
    may_be_old: bool,
) -> Result<(), String> {
    let verdict = match answer {
        Ok(Some(verdict)) => verdict,
        Ok(None) if may_be_old => return Ok(()),
        Ok(None) => return Err("has no verdict".to_owned()),
        Err(status) => return Err(format!("does not tell its verdict: {}", status.message())),
    };
    let is_expected = |finding: &&dkv::Finding| match Severity::named(&finding.severity) {
        Severity::Notice => true,
        Severity::Warning => warnings.iter().any(|problem| problem.name() == finding.name),
        Severity::Degraded | Severity::Unavailable => false,
    };
    match verdict.findings.iter().find(|finding| !is_expected(finding)) {
        Some(finding) => Err(format!("reports {}: {}", finding.heading(), finding.reason)),
        None if Severity::named(&verdict.name) >= Severity::Degraded => Err(format!("is {}", verdict.name)),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_healed_member_may_have_only_the_expected_warnings() {
        let passes = |name: &str, severity: &str| {
            let finding = dkv::Finding { name: name.into(), severity: severity.into(), ..Default::default() };
            let verdict =
                Verdict { name: Severity::named(severity).verdict().into(), findings: vec![finding] };
            check_health(Ok(Some(verdict)), &[Problem::SlowLink], false).is_ok()
        };
        assert!(passes("slow-link", "warning") && passes("takeover", "notice"));
        assert!(!passes("slow-link", "degraded") && !passes("no-spare", "warning"));
    }

    #[test]
    fn only_an_older_release_may_lack_a_verdict() {
        assert!(check_health(Ok(None), &[], true).is_ok());
        assert!(check_health(Ok(None), &[], false).is_err());
        assert!(check_health(Err(Status::unavailable("down")), &[], true).is_err());
    }
}
