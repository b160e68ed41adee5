//! `dkv serve`: parses the settings of one member, and runs it with [`crate::server::embed`] on the main thread.

mod allocator;
pub(in crate::cli) mod help;
mod kubernetes;
mod rivals;
mod statefulset;

use std::ffi::OsString;
use std::fmt::Display;
use std::future::pending;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::timeout;

use self::statefulset::Pod;
use crate::cli::output::{FAILED, USAGE, escape, fail, print};
use crate::cli::service::{self, Signals, Systemd};
use crate::cli::settings::{Program, SettingsError};
use crate::cli::supervisor::Event;
use crate::cli::{log, settings};
use crate::core::raft::Raft;
use crate::core::replica::Rules;
use crate::server::embed::{Config, ErrorKind, Plan, ServeError, Server, Stage, Stop};
use crate::server::node::disk::{Directory, Disk};
use crate::server::node::runtime;
use crate::server::threads::Supervisor;

/// The exit status after a panic. Rust uses it for a panic of the main thread.
const PANICKED: u8 = 101;

/// How long a stopping member waits for standard output to accept its startup line.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(clap::Args, Debug, Clone)]
pub(super) struct Arguments {
    #[command(flatten)]
    member: Config,
    #[command(flatten)]
    log: log::LogOptions,
    /// etcd's YAML file, or a TOML file whose keys are these flags; flags and environment variables override it
    #[arg(long, value_name = "FILE")]
    config_file: Option<PathBuf>,
    /// In a pod, the directory of a service account that may read the scale of its StatefulSet; the members then follow
    /// the replicas, and a removed member discards its data and joins again at its next start
    #[arg(long, value_name = "DIRECTORY")]
    statefulset_account: Option<PathBuf>,
    /// The exit status of a member that was removed from its cluster, so that a supervisor can leave it stopped
    #[arg(long, value_name = "STATUS", default_value_t = FAILED)]
    removed_exit_status: u8,
    /// Exit when standard input closes, and print the startup line on standard output in every log format
    #[arg(long, hide = true)]
    until_input_ends: bool,
}

/// Runs a member until it is stopped, or until it must not go on.
pub(in crate::cli) fn run(program: Program, flags: &[OsString]) -> ExitCode {
    serve_as::<Raft, _>(program, flags, |directory| directory, Server::with_own_task)
}

/// Runs a member as `dkv serve` does, and returns its exit status. Tests inject bugs through the rules `R`, and faults
/// through `disk`.
pub fn serve_by<R: Rules, D>(arguments: Vec<OsString>, disk: impl FnOnce(Directory) -> D) -> ExitCode
where
    D: Disk<File: Send> + Send + Sync + 'static,
{
    serve_as::<R, D>(Program::Dkv, &arguments, disk, |server| server)
}

fn serve_as<R: Rules, D>(
    program: Program,
    flags: &[OsString],
    disk: impl FnOnce(Directory) -> D,
    place_consensus: fn(Server<R>) -> Server<R>,
) -> ExitCode
where
    D: Disk<File: Send> + Send + Sync + 'static,
{
    let (
        Arguments { member, log, statefulset_account, removed_exit_status, until_input_ends, .. },
        notices,
        origins,
    ) = match settings::complete(program, flags, std::env::vars_os().collect()) {
        Ok(completed) => completed,
        Err(SettingsError::Arguments(error)) => {
            service::report_failure(error.to_string().lines().next().unwrap_or_default());
            log::mark_error_line();
            error.print().ok();
            return ExitCode::from(USAGE);
        }
        Err(error) => return refuse(USAGE, &error),
    };
    // A member that replaces etcd must find etcd's directory, and not start empty beside it.
    let member = if program == Program::Etcd { member.with_etcd_directory() } else { member };
    // Making the plan starts the first threads.
    let supervisor = Supervisor::of_process();
    let mut plan = match Plan::new(member) {
        Ok(plan) => plan,
        Err(error) => return refuse(USAGE, &origins.locate(&error)),
    };
    if let Some(error) = notices.refusal_of_new_member.filter(|_| !plan.is_restart()) {
        return refuse(USAGE, &error);
    }
    let pod = match statefulset_account.map(|account| Pod::new(&account, &plan)).transpose() {
        Ok(pod) => pod,
        Err(error) => return refuse(USAGE, &origins.locate(&error)),
    };
    let logger = match log.install(plan.name()) {
        Ok(logger) => logger,
        Err(error) => {
            return refuse(FAILED, &format_args!("cannot start the logger: {}", origins.locate(&error)));
        }
    };
    // A supervisor warns once for all its members.
    if let Some(warning) = crate::cli::output::build_warning()
        && std::env::var_os(Event::VARIABLE).is_none()
    {
        tracing::warn!("{warning}");
    }
    notices.warnings.iter().chain(&plan.warnings).for_each(|warning| tracing::warn!("{warning}"));
    allocator::disable_huge_pages();
    if let Err(error) = allocator::return_freed_memory() {
        return refuse(FAILED, &format_args!("cannot start the thread that returns freed memory: {error}"));
    }
    let outcome = runtime::new().map_err(ServeError::Runtime).and_then(|runtime| {
        let signals =
            Signals::install(until_input_ends, may_stop(pod.clone()), plan.stop_time(), logger.clone())
                .map_err(ServeError::Runtime)?;
        let stage = watch::Sender::default();
        let systemd = Systemd::connect(plan.links(), stage.subscribe()).map_err(ServeError::Runtime)?;
        let logs_json = log.is_json();
        let process = Process { program, signals, systemd, pod: pod.clone(), logs_json, until_input_ends };
        // The box keeps a debug build from copying this large future through every frame.
        let start = Box::pin(async {
            if let Some(pod) = &pod {
                pod.prepare(&mut plan).await.map_err(|source| pod.failure(source))?;
            }
            let rescaled = await_rescale(pod.as_deref(), stage.subscribe());
            tokio::select! {
                started = Box::pin(Server::start(plan, disk, stage)) => started.map(place_consensus),
                error = rescaled => Err(error),
            }
        });
        runtime::run(runtime, async { supervisor.run(process.serve(start)).await? })
    });
    let Err(error) = outcome else { return ExitCode::SUCCESS };
    service::report_failure(&error);
    if let ServeError::Listen { address, .. } | ServeError::ListenUdp { address, .. } = &error {
        Event::ListenFailed { address: address.clone() }.report();
    }
    if let ServeError::Panicked(_) = error {
        tracing::error!("{error}");
        return ExitCode::from(PANICKED);
    }
    if let Some(pod) = pod.filter(|_| error.kind() == ErrorKind::Removed) {
        match pod.mark_removed() {
            Ok(()) => {
                tracing::info!(
                    "this member has left the cluster. If the pod starts again, it joins as a new one"
                );
                return ExitCode::SUCCESS;
            }
            Err(error) => tracing::error!("cannot record the removal, so delete this pod's volume: {error}"),
        }
    }
    if program == Program::Etcd && error.kind() == ErrorKind::Removed {
        // At this line, Bitnami's scripts clear the data directory and add the member again.
        tracing::error!("the member has been permanently removed from the cluster");
    }
    let was_running = matches!(error, ServeError::Stopped(_) | ServeError::GroupStopped(_));
    tracing::error!("{}", if was_running { error.to_string() } else { origins.locate(&error) });
    ExitCode::from(if error.kind() == ErrorKind::Removed { removed_exit_status } else { FAILED })
}

/// Ends a start before the logger runs.
fn refuse(status: u8, cause: &dyn Display) -> ExitCode {
    service::report_failure(cause);
    log::mark_error_line();
    fail(status, cause)
}

/// Outside a StatefulSet, the seeds never change.
async fn await_rescale(pod: Option<&Pod>, stage: watch::Receiver<Stage>) -> ServeError {
    match pod {
        Some(pod) => pod.failure(pod.await_rescale(stage).await),
        None => pending().await,
    }
}

/// Outside a StatefulSet, no other cluster shares the member's Service.
async fn await_rival(pod: Option<&Pod>, cluster: u64) -> ServeError {
    match pod {
        Some(pod) => pod.failure(pod.await_rival(cluster).await),
        None => pending().await,
    }
}

/// Outside a StatefulSet, nothing delays a stop.
async fn may_stop(pod: Option<Arc<Pod>>) {
    if let Some(pod) = pod {
        pod.may_stop().await;
    }
}

/// What a process does around its member: it receives signals and reports the start.
struct Process {
    program: Program,
    signals: Signals,
    systemd: Systemd,
    pod: Option<Arc<Pod>>,
    logs_json: bool,
    until_input_ends: bool,
}

impl Process {
    async fn serve<R: Rules>(
        &self,
        start: impl Future<Output = Result<Server<R>, ServeError>>,
    ) -> Result<(), ServeError> {
        // A start may wait a long time for other members.
        let server = tokio::select! {
            started = start => started?,
            _ = self.signals.received() => return Ok(()),
        };
        self.signals.set_serving();
        let replicas = server.replicas();
        let cluster = replicas.cluster;
        self.systemd.follow(replicas);
        if let Some(pod) = &self.pod {
            let (client, remover) = server.membership();
            tokio::spawn(Arc::clone(pod).follow(client, remover));
        }
        if self.program == Program::Etcd {
            // Scripts for etcd wait for this line.
            let ready = server.ready();
            let has_peers = server.has_peers();
            tokio::spawn(async move {
                ready.await;
                if has_peers {
                    // Bitnami's scripts wait for these words, as the sign that the cluster still accepts the member.
                    tracing::info!("established TCP streaming connection with remote peers");
                }
                tracing::info!("ready to serve client requests");
            });
        }
        let announced = self.announce(server.name(), server.describe());
        let mut conflict = Ok(());
        let stop = async {
            let stop = tokio::select! {
                stop = self.signals.received() => stop,
                error = Box::pin(await_rival(self.pod.as_deref(), cluster)) => {
                    conflict = Err(error);
                    Stop::Immediate
                }
            };
            if stop == Stop::Graceful {
                tracing::info!("received SIGTERM; shutting down");
            }
            stop
        };
        let outcome = server.run(stop).await;
        drop(timeout(ANNOUNCE_TIMEOUT, announced).await);
        outcome.and(conflict)
    }

    /// Tells the supervisor or the user that the member serves. Each of these may block.
    fn announce(&self, name: &str, description: String) -> JoinHandle<()> {
        let line = format!("{description}, pid {}", std::process::id());
        if self.logs_json {
            tracing::info!("{line}");
        }
        let message = format!("{name} {line}");
        let prints = !self.logs_json || self.until_input_ends;
        spawn_blocking(move || {
            let is_reported = Event::Serving { message: message.clone() }.report();
            if !is_reported && prints {
                print(&(escape::line(message) + "\n")).ok();
            }
        })
    }
}
