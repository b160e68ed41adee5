//! `dkv takeover`: moves the clients of a running etcd to this cluster. The members do the work, and keep its progress.

mod report;

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use prost::Message;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tonic::Code;

use self::report::{Comparison, Report};
use crate::cli::cluster;
use crate::cli::output::{FAILED, fail, print, warn};
use crate::cli::request::{RequestOptions, block_on};
use crate::core::takeover::Phase;
use crate::server::client::{
    ClientError, Connection, Endpoints, Reachable, call, command_timeout, is_denied,
};
use crate::server::node::durations::parse_duration;
use crate::server::proto::dkv::{
    ComparePageRequest, ComparedPage, FinishRequest, TakeoverCheck, TakeoverSource, TakeoverStatus,
};
use crate::server::proto::method::takeover as method;

/// How long a call may take, beside the time for which it holds writes. A member makes several calls to etcd for it.
fn call_timeout() -> Duration {
    command_timeout().unwrap_or(Duration::from_secs(30))
}

/// How long each member has to name its problems.
const STATUS_TIMEOUT: Duration = Duration::from_secs(6);

/// How often `start` asks for the progress, and how often a command prints it.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// `start` stops waiting when the copy has had problems for this long.
const PROBLEM_MAX: Duration = Duration::from_secs(60);

/// How often a page of a comparison is tried.
const PAGE_ATTEMPTS: u32 = 2;

#[derive(clap::Args, Debug)]
pub(super) struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand, Debug)]
enum Command {
    /// Report etcd's version, size and alarms, and whatever would stop the takeover; changes nothing
    Check(Move),
    /// Copy etcd into an empty cluster, and wait until the cluster follows it
    Start(Move),
    /// Print the phase and the lag, and compare all keys with etcd's
    Status {
        /// Do not compare the keys
        #[arg(long)]
        quick: bool,
        #[command(flatten)]
        options: RequestOptions,
    },
    /// Compare all keys, stop etcd from taking writes, and switch; if that fails, go on following
    Finish {
        /// For how long writes may be held; at most 60s
        #[arg(long, value_name = "DURATION", default_value = "3s", value_parser = hold_time)]
        timeout: Duration,
        #[command(flatten)]
        options: RequestOptions,
    },
    /// Stop following, and leave etcd as it was; dkv then refuses its clients
    Abort(RequestOptions),
}

#[derive(clap::Args, Debug)]
struct Move {
    /// Client addresses of etcd's members, as the members of dkv reach them
    #[arg(long, value_name = "ADDRESS,…", value_delimiter = ',', required = true)]
    from: Vec<String>,
    #[command(flatten)]
    options: RequestOptions,
}

fn hold_time(text: &str) -> Result<Duration, &'static str> {
    let is_valid = |time: &Duration| (1..=60_000).contains(&time.as_millis());
    parse_duration(text).ok().filter(is_valid).ok_or("expected a duration from 1ms to 60s")
}

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error("--endpoints must name dkv 0.1.3 or later; etcd's addresses belong in --from")]
    Unsupported,
    #[error("no answer from dkv in time")]
    Silent,
    #[error("the takeover has not started: {}", .0.join("; "))]
    Obstacles(Vec<String>),
    #[error("dkv is about to get etcd's users: pass --user with one that has the role root in etcd")]
    NeedsUser,
    #[error(
        "the copy goes on, but dkv now has etcd's users: repeat the command with a --user that has the role root"
    )]
    LockedOut,
    #[error("the takeover was aborted")]
    Aborted,
    #[error("the copy is stuck, and the cluster keeps trying: see `dkv takeover status`")]
    Stuck,
    #[error("dkv has not taken over, because it cannot compare the keys: {0}")]
    NotCompared(Box<Error>),
    #[error("dkv has not taken over, because {0}: abort, and start again with empty directories")]
    Differs(String),
    #[error("{0}. The switch may have happened: repeat the command, and do not disarm etcd's alarm")]
    Unknown(Box<Error>),
}

impl Error {
    fn status(&self) -> Option<&tonic::Status> {
        if let Error::Client(ClientError::Rejected(status)) = self { Some(status) } else { None }
    }
}

/// What a command prints, and whether it has succeeded.
type Outcome = Result<(Vec<u8>, bool), Error>;

pub(super) fn run(Arguments { command }: Arguments) -> ExitCode {
    block_on(async {
        let outcome = match &command {
            Command::Check(plan) => check(plan).await,
            Command::Start(plan) => start(plan).await,
            Command::Status { quick, options } => status(options, *quick).await,
            Command::Finish { timeout, options } => finish(options, *timeout).await,
            Command::Abort(options) => abort(options).await,
        };
        match outcome {
            Ok((output, true)) => print(&output).err().unwrap_or(ExitCode::SUCCESS),
            Ok((output, false)) => print(&output).err().unwrap_or(FAILED.into()),
            Err(error) => fail(FAILED, &error),
        }
    })
}

async fn check(plan: &Move) -> Outcome {
    let found = check_members(plan).await?;
    Ok((plan.options.output(&found, report::describe_check(&found)), found.obstacles.is_empty()))
}

/// Each member has its own credentials and its own route to etcd, so all are asked.
async fn check_members(Move { from, options }: &Move) -> Result<TakeoverCheck, Error> {
    let source = TakeoverSource { endpoints: from.clone() };
    let mut found: TakeoverCheck = ask(&options.endpoints, method::CHECK, source.clone()).await?;
    if !found.obstacles.is_empty() {
        return Ok(found);
    }
    for (name, answer) in ask_each(&options.endpoints, method::CHECK, source, call_timeout() / 3).await? {
        match answer {
            Ok(TakeoverCheck { obstacles, notes, .. }) => {
                add_new(&mut found.obstacles, &name, obstacles);
                add_new(&mut found.notes, &name, notes);
            }
            Err(error) => found.notes.push(format!("member {name} was not checked: {error}")),
        }
    }
    Ok(found)
}

async fn start(plan: &Move) -> Outcome {
    let members = &plan.options.endpoints;
    let found = check_members(plan).await?;
    if !found.obstacles.is_empty() {
        return Err(Error::Obstacles(found.obstacles));
    }
    if found.auth_enabled && !members.login.has_user() && !members.credentials.has_certificate() {
        return Err(Error::NeedsUser);
    }
    found.notes.iter().for_each(|note| warn(note));
    ask::<_, TakeoverStatus>(members, method::START, TakeoverSource { endpoints: plan.from.clone() }).await?;
    let status = await_following(members).await?;
    let text =
        format!("dkv follows etcd at revision {}. Point the clients at dkv, one by one.\n", status.revision);
    Ok((plan.options.output(&Report::new(status), text), true))
}

/// Waits until the cluster has caught up with etcd.
async fn await_following(members: &Endpoints) -> Result<TakeoverStatus, Error> {
    let mut printed = Instant::now();
    let mut healthy_at = Instant::now();
    while healthy_at.elapsed() < PROBLEM_MAX {
        sleep(POLL_INTERVAL).await;
        let answer = match ask::<_, TakeoverStatus>(members, method::STATUS, ()).await {
            Ok(mut status) if status.phase == Phase::Aborted.name() => {
                add_problems(members, &mut status).await;
                status.problems.iter().for_each(|problem| warn(problem));
                return Err(Error::Aborted);
            }
            Ok(status) if report::has_caught_up(&status) => return Ok(status),
            Err(error) if error.status().is_some_and(is_denied) => return Err(Error::LockedOut),
            answer => answer,
        };
        if printed.elapsed() < PROGRESS_INTERVAL {
            continue;
        }
        match answer {
            Ok(mut status) => {
                warn(&report::describe_progress(&status));
                add_problems(members, &mut status).await;
                status.problems.iter().for_each(|problem| warn(problem));
                if status.problems.is_empty() {
                    healthy_at = Instant::now();
                }
            }
            Err(error) => warn(&error),
        }
        printed = Instant::now();
    }
    Err(Error::Stuck)
}

async fn status(options: &RequestOptions, is_quick: bool) -> Outcome {
    let members = &options.endpoints;
    let mut report = Report::new(ask(members, method::STATUS, ()).await?);
    add_problems(members, &mut report.status).await;
    if !is_quick && report.status.phase == Phase::Following.name() && report.status.etcd_revision.is_some() {
        match compare(members).await {
            Ok(comparison) => report.add(comparison),
            Err(error) => report.status.problems.push(format!("cannot compare the keys: {error}")),
        }
    }
    Ok((options.output(&report, report.to_string()), report.is_healthy()))
}

/// Adds the problems of the other members. Only the leader knows why the copy does not advance.
async fn add_problems(members: &Endpoints, status: &mut TakeoverStatus) {
    let answers = ask_each::<_, TakeoverStatus>(members, method::STATUS, (), STATUS_TIMEOUT).await;
    for (name, answer) in answers.inspect_err(|error| warn(error)).unwrap_or_default() {
        match answer {
            Ok(other) => add_new(&mut status.problems, &name, other.problems),
            Err(error) => warn(&format_args!("member {name}: {error}")),
        }
    }
}

/// Adds those of a member's findings that the first member did not have.
fn add_new(findings: &mut Vec<String>, member: &str, mut more: Vec<String>) {
    more.retain(|finding| !findings.contains(finding));
    findings.extend(more.iter().map(|finding| format!("member {member}: {finding}")));
}

async fn finish(options: &RequestOptions, hold: Duration) -> Outcome {
    let members = &options.endpoints;
    let mut report = Report::new(ask(members, method::STATUS, ()).await?);
    if report.status.phase != Phase::Finished.name() {
        match compare(members).await {
            Ok(Comparison { difference: Some(difference), .. }) => return Err(Error::Differs(difference)),
            Ok(comparison) => {
                report.add(comparison);
                report.status = switch(members, hold).await?;
            }
            Err(error) => {
                // An earlier command may have switched meanwhile.
                report.status = ask(members, method::STATUS, ()).await?;
                if report.status.phase != Phase::Finished.name() {
                    return Err(Error::NotCompared(error.into()));
                }
            }
        }
    }
    Ok((options.output(&report, report::describe_finish(&report.status)), true))
}

async fn switch(members: &Endpoints, hold: Duration) -> Result<TakeoverStatus, Error> {
    let (_, connection) = Reachable::of(members).next().await?;
    let request = FinishRequest { timeout_millis: hold.as_millis() as u64 };
    let answer = ask_over(members, connection, method::FINISH, request, call_timeout() + hold).await;
    answer.map_err(|error| {
        let is_definite =
            error.status().is_some_and(|status| status.code() == Code::Aborted || is_denied(status));
        if is_definite { error } else { Error::Unknown(error.into()) }
    })
}

async fn abort(options: &RequestOptions) -> Outcome {
    let report = Report::new(ask(&options.endpoints, method::ABORT, ()).await?);
    let text =
        "The takeover is aborted, and etcd is not fenced. dkv now refuses its clients: point them at etcd.\n";
    Ok((options.output(&report, text), true))
}

/// Has a member compare all keys with etcd's, up to the first difference.
async fn compare(members: &Endpoints) -> Result<Comparison, Error> {
    let (_, mut connection) = Reachable::of(members).next().await?;
    let mut request = ComparePageRequest::default();
    let mut keys = 0;
    let mut failures = 0;
    let mut printed = Instant::now();
    loop {
        let asked = ask_over(members, connection.clone(), method::COMPARE, request.clone(), call_timeout());
        let page: ComparedPage = match asked.await {
            Ok(page) => page,
            Err(error) if failures + 1 == PAGE_ATTEMPTS => return Err(error),
            // The member may have died, or etcd may have compacted the page's revision.
            Err(_) => {
                failures += 1;
                (_, connection) = Reachable::of(members).next().await?;
                continue;
            }
        };
        failures = 0;
        keys += page.keys;
        match page.next {
            Some(next) if page.difference.is_none() => request.from = next,
            _ => return Ok(Comparison { keys, difference: page.difference }),
        }
        if printed.elapsed() >= PROGRESS_INTERVAL {
            printed = Instant::now();
            warn(&format_args!("compared {keys} keys"));
        }
    }
}

/// Calls the first member that answers.
async fn ask<I, O>(members: &Endpoints, method: &'static str, request: I) -> Result<O, Error>
where
    I: Message + Clone + 'static,
    O: Message + Default + 'static,
{
    let (_, connection) = Reachable::of(members).next().await?;
    ask_over(members, connection, method, request, call_timeout()).await
}

async fn ask_over<I, O>(
    members: &Endpoints,
    connection: Connection,
    method: &'static str,
    request: I,
    limit: Duration,
) -> Result<O, Error>
where
    I: Message + Clone + 'static,
    O: Message + Default + 'static,
{
    match timeout(limit, call::<I, O>(connection, method, request)).await.map_err(|_| Error::Silent)? {
        Err(status) if status.code() == Code::Unimplemented => Err(Error::Unsupported),
        answer => Ok(answer.map_err(|status| members.failed(status))?),
    }
}

/// Calls all members at once, and returns the answers by their names.
async fn ask_each<I, O>(
    members: &Endpoints,
    method: &'static str,
    request: I,
    limit: Duration,
) -> Result<BTreeMap<String, Result<O, Error>>, Error>
where
    I: Message + Clone + 'static,
    O: Message + Default + 'static,
{
    let calls = cluster::members(members).await?.into_iter().map(|member| {
        let only = members.only(&member.address);
        let request = request.clone();
        async move {
            (member.name, timeout(limit, ask(&only, method, request)).await.unwrap_or(Err(Error::Silent)))
        }
    });
    Ok(JoinSet::from_iter(calls).join_all().await.into_iter().collect())
}
