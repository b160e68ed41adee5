//! `dkv lock`: holds a lock until a signal arrives, or while a command runs.

mod job;
mod signals;

use std::ffi::OsString;
use std::io;
use std::pin::pin;
use std::process::ExitCode;
use std::time::Duration;

use serde::Serialize;
use tokio::time::{sleep, timeout};
use tonic::Code;

use self::job::Job;
use self::signals::Signals;
use crate::cli::connection::time_limit;
use crate::cli::output::{FAILED, fail, print, warn};
use crate::cli::renewal::{RenewalError, Renewals};
use crate::cli::request::{HexLease, RequestOptions, TextOrBytes, block_on, key_line, revision};
use crate::server::client::{
    ClientError, Endpoints, Failover, call, request_timeout, requiring_leader, submit,
};
use crate::server::node::durations::{Unit, time_in};
use crate::server::proto::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseRevokeRequest, LeaseRevokeResponse, LockRequest,
    LockResponse, RangeRequest, RangeResponse, method,
};

/// How often the holder checks that its key still exists.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// A longer wait for the lock is reported.
const QUIET_WAIT: Duration = Duration::from_secs(1);

/// The most time that a command gets between SIGTERM and SIGKILL.
const GRACE_MAX: Duration = Duration::from_secs(10);

#[derive(clap::Args, Debug)]
pub(super) struct Arguments {
    /// Name of the lock
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    name: String,
    /// Command to run while the lock is held; put `--` before it if it has flags
    command: Vec<OsString>,
    /// For how long the lock outlives a holder that has crashed
    #[arg(long, value_name = "SECONDS", default_value_t = 10, value_parser = time_in::<u32>(Unit::SECONDS, 1..=u32::MAX))]
    ttl: u32,
    /// Fail if the lock is not acquired within this time [default: no limit]
    #[arg(long, value_name = "DURATION", value_parser = time_limit)]
    wait: Option<Duration>,
    #[command(flatten)]
    options: RequestOptions,
}

#[derive(Debug, thiserror::Error)]
enum LockError {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error(transparent)]
    Renewal(#[from] RenewalError),
    #[error(transparent)]
    Process(#[from] io::Error),
    #[error("the lock was not acquired within the time of --wait")]
    Busy,
    #[error("its key was deleted, or its lease has ended")]
    Deleted,
}

#[derive(Serialize)]
struct HeldJson<'a> {
    key: TextOrBytes<'a>,
    lease: HexLease,
    revision: Option<i64>,
}

/// A lease, and the member that has granted it.
struct Session<'a> {
    members: &'a Endpoints,
    failover: Failover<'a>,
    lease: HexLease,
    ttl: Duration,
}

pub(super) fn lock(arguments: &Arguments) -> ExitCode {
    block_on(async {
        let session = match Session::open(&arguments.options.endpoints, arguments.ttl).await {
            Ok(session) => session,
            Err(error) => return fail(FAILED, &error),
        };
        let status = hold(arguments, &session).await.unwrap_or_else(|error| fail(FAILED, &error));
        session.close().await;
        status
    })
}

async fn hold(arguments: &Arguments, session: &Session<'_>) -> Result<ExitCode, LockError> {
    let Arguments { name, command, wait, options, .. } = arguments;
    let grace = GRACE_MAX.min(session.ttl / 10);
    // The command must have ended before the lease can expire, because another holder may then start.
    let mut renewals = Renewals::new(session.failover.fork(), session.members, session.lease, 2 * grace);
    timeout(session.ttl, renewals.next()).await.map_err(|_| RenewalError::Late(session.lease))??;
    let mut lease_lost = pin!(async {
        loop {
            if let Err(error) = renewals.next().await {
                return LockError::from(error);
            }
        }
    });

    let mut signals = Signals::listen()?;
    let acquired = timeout(wait.unwrap_or(Duration::MAX), session.acquire(name));
    let LockResponse { header, key } = tokio::select! {
        // After a pause of this process, an answer may be older than the lease.
        biased;
        error = &mut lease_lost => return Err(error),
        _ = signals.next() => return Ok(ExitCode::from(130)),
        answer = acquired => answer.map_err(|_| LockError::Busy)??,
        never = report_wait(name) => match never {},
    };
    let revision = revision(header.as_ref());
    let lost = async {
        let cause = tokio::select! {
            error = lease_lost => error,
            error = session.await_deletion(&key) => error,
        };
        fail(FAILED, &format_args!("lost the lock {name}: {cause}"))
    };

    let Some((program, words)) = command.split_first() else {
        let held = HeldJson { key: TextOrBytes::of(&key), lease: session.lease, revision };
        if let Err(status) = print(&options.output(&held, key_line(&key))) {
            return Ok(status);
        }
        return Ok(tokio::select! {
            status = lost => status,
            _ = signals.next() => ExitCode::SUCCESS,
        });
    };
    let mut command = std::process::Command::new(program);
    command.args(words);
    command.env("ETCD_LOCK_KEY", &*String::from_utf8_lossy(&key));
    command.env("ETCD_LOCK_REV", revision.unwrap_or_default().to_string());
    match Job::start(&mut command, grace) {
        Ok(job) => Ok(job.supervise(&mut signals, lost).await?),
        Err(error) => {
            // These are the statuses of a shell.
            let status = if error.kind() == io::ErrorKind::NotFound { 127 } else { 126 };
            Ok(fail(status, &format_args!("cannot run {}: {error}", program.display())))
        }
    }
}

async fn report_wait(name: &str) -> std::convert::Infallible {
    sleep(QUIET_WAIT).await;
    warn(&format_args!("waiting for the lock {name}"));
    std::future::pending().await
}

impl<'a> Session<'a> {
    async fn open(members: &'a Endpoints, ttl: u32) -> Result<Session<'a>, ClientError> {
        let mut failover = Failover::new(members);
        // Repeating the grant is safe, because an unused lease expires.
        loop {
            match failover
                .call(method::lease::LEASE_GRANT, LeaseGrantRequest { ttl: ttl.into(), id: 0 })
                .await
            {
                Ok(LeaseGrantResponse { id, ttl, .. }) => {
                    let ttl = Duration::from_secs(ttl.unsigned_abs());
                    return Ok(Session { members, failover, lease: HexLease(id), ttl });
                }
                Err(error) => drop(failover.recover(error).await?),
            }
        }
    }

    /// Waits for the lock. A repeated call finds the key of the earlier one, because both have the same lease.
    async fn acquire(&self, name: &str) -> Result<LockResponse, ClientError> {
        let mut failover = self.failover.fork();
        loop {
            let request = requiring_leader(LockRequest { name: name.into(), lease: self.lease.0 });
            let attempt = async {
                let answer = call::<LockRequest, _>(failover.channel().await?, method::lock::LOCK, request);
                answer.await.map_err(|status| self.members.failed(status))
            };
            match attempt.await {
                Err(error) if may_pass(&error) => drop(failover.recover(error).await?),
                answer => return answer,
            }
        }
    }

    /// Returns when the key is gone. The renewals put a limit on an outage.
    async fn await_deletion(&self, key: &[u8]) -> LockError {
        let mut failover = self.failover.fork();
        loop {
            sleep(CHECK_INTERVAL).await;
            let request = RangeRequest { key: key.to_vec(), count_only: true, ..RangeRequest::default() };
            match failover.call(method::kv::RANGE, request).await {
                Ok(RangeResponse { count: 0, .. }) => return LockError::Deleted,
                Ok(_) => {}
                Err(error) => {
                    if let Err(error) = failover.recover(error).await {
                        return error.into();
                    }
                }
            }
        }
    }

    /// Revokes the lease, which releases the lock or leaves its queue.
    async fn close(&self) {
        let request = LeaseRevokeRequest { id: self.lease.0 };
        let revoked = submit::<_, LeaseRevokeResponse>(self.members, method::lease::LEASE_REVOKE, request);
        let answer = timeout(self.ttl.min(request_timeout()), revoked).await;
        if let Err(error) = answer.unwrap_or_else(|_| Err(self.failover.timed_out()))
            && error.code() != Some(Code::NotFound)
        {
            let seconds = self.ttl.as_secs();
            warn(&format_args!("cannot release the lock, so it ends with its lease of {seconds} s: {error}"));
        }
    }
}

/// Whether another attempt to lock may succeed. A member that stops deletes the keys of its waiters, which ends a
/// call that has already moved to another member.
fn may_pass(error: &ClientError) -> bool {
    matches!(error.code(), None | Some(Code::Unavailable | Code::Cancelled))
        || error.is_over_rate()
        || error.says("session is expired")
}
