//! The operator's calls that start, report, finish and abort a takeover. Each proposes at most one change of the phase
//! and leaves the rest to the leader, so a call may end at any point.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use tonic::Status;

use super::TakeoverService;
use super::check::alarm_obstacle;
use super::session::{exceeds_quota, propose};
use super::switch::{cancel, lift_fences};
use crate::core::health;
use crate::core::kv::View;
use crate::core::takeover::{AccountsMark, Command, Phase, State, TakeoverError};
use crate::server::api::errors;
use crate::server::api::member::caller;
use crate::server::api::source::{POLL_INTERVAL, Problem, explain};
use crate::server::node::runtime::random;
use crate::server::proto::dkv::{FinishRequest, TakeoverSource, TakeoverStatus};

/// The longest time for which an attempt may hold writes.
const HOLD_MAX: Duration = Duration::from_secs(60);

/// After an attempt's timeout, the leader has this long to end it. Then the member that began it does.
const LEADER_GRACE: Duration = Duration::from_secs(1);

/// How long a status waits for this member to reach etcd's revision.
const LAG_MAX: Duration = Duration::from_secs(1);

impl TakeoverService {
    pub(crate) async fn start(&self, request: TakeoverSource) -> Result<TakeoverStatus, Status> {
        let (report, source) = self.examine(request).await?;
        if !report.obstacles.is_empty() {
            return Err(Status::failed_precondition(report.obstacles.join("; ")));
        }
        caller::confirm()?;
        propose(&self.member.client, &Command::Start { source, fence_tag: random()? as u32 }).await?;
        Ok(self.own_status())
    }

    pub(crate) async fn status(&self) -> Result<TakeoverStatus, Status> {
        let client = &self.member.client;
        let is_current = self.member.catch_up().await;
        let mut status = self.own_status();
        // A member may lag by seconds while it applies a copy.
        let is_busy = client.phase() == Phase::Copying && client.role().knows_leader;
        if !is_current && !is_busy {
            status
                .problems
                .push("this member lags or has no quorum, so its phase may be out of date".to_owned());
        }
        let Some(contact) = self.member.source.contact().filter(|_| client.phase().is_running()) else {
            return Ok(status);
        };
        status.users_agree = Some(client.accounts_mark() >= contact.accounts);
        match tokio::try_join!(contact.etcd.revision(), contact.etcd.alarms()) {
            Ok((revision, alarms)) => {
                let state = client.takeover();
                let foreign = alarms.into_iter().filter(|alarm| !state.is_own_fence(*alarm));
                status.problems.extend(foreign.map(alarm_obstacle));
                status.etcd_revision = Some(revision.0);
                status.revision = client.latest().position().revision.0;
                let asked = Instant::now();
                if state.phase.serves_clients() && timeout(LAG_MAX, client.view_after(revision)).await.is_ok()
                {
                    status.lag_micros = Some(asked.elapsed().as_micros() as u64);
                }
            }
            Err(error) => status.problems.push(format!("{}: {}", contact.etcd.url, explain(&error))),
        }
        Ok(status)
    }

    /// What this member knows without asking etcd.
    fn own_status(&self) -> TakeoverStatus {
        let client = &self.member.client;
        let state = client.takeover();
        let all = [&self.member.source.problem].into_iter().chain(self.leader.problems());
        let mut problems = Vec::from_iter(all.filter_map(Problem::get).filter(|_| state.phase.is_mirror()));
        problems.extend(self.leader.diverged.get().filter(|_| state.phase == Phase::Aborted));
        if state.phase.is_running() && exceeds_quota(client) {
            problems.push("the store exceeds its quota by a quarter: raise --quota-backend-bytes".to_owned());
        }
        TakeoverStatus {
            phase: state.phase.name().to_owned(),
            endpoints: state.source.urls,
            revision: client.latest().position().revision.0,
            etcd_revision: state.switched_at.map(|revision| revision.0),
            size_bytes: client.latest().size_bytes(),
            problems,
            cancelled: state.cancelled,
            ..TakeoverStatus::default()
        }
    }

    /// The same for the verdict.
    pub(crate) fn observe(&self) -> health::Takeover {
        let phase = self.member.client.phase();
        // Most clusters have no takeover, and need not decode its state.
        if !phase.is_mirror() {
            return health::Takeover { phase, ..health::Takeover::default() };
        }
        let lost_contact = self.member.source.problem.get();
        let writes_without_space = self.member.source.writes_without_space.get();
        health::Takeover { phase, lost_contact, writes_without_space, problems: self.own_status().problems }
    }

    /// Fails unless a takeover was started. An older member could not read its commands.
    pub(super) fn require_started(&self) -> Result<(), Status> {
        if self.member.client.phase() == Phase::None { Err(TakeoverError::NotStarted.into()) } else { Ok(()) }
    }

    pub(crate) async fn finish(&self, request: FinishRequest) -> Result<TakeoverStatus, Status> {
        let client = &self.member.client;
        let hold = Duration::from_millis(request.timeout_millis);
        if hold.is_zero() || hold > HOLD_MAX {
            let limit = HOLD_MAX.as_secs();
            return Err(Status::invalid_argument(format!("the timeout must be from 1ms to {limit}s")));
        }
        self.require_started()?;
        self.prepare().await.map_err(|error| not_switched(error.message()))?;

        let state = client.takeover();
        let mut attempt = state.attempts;
        let begun = Instant::now();
        // In any other phase, this call only waits for an earlier one.
        if state.phase == Phase::Following {
            attempt += 1;
            caller::confirm()?;
            propose(client, &Command::Hold { attempt, millis: request.timeout_millis }).await?;
        }
        let has_ended = |state: State| state.attempts >= attempt && !state.is_attempting(attempt);
        let ended = client.view_where(|view| State::of(view).is_ok_and(has_ended));
        if timeout(hold + LEADER_GRACE, ended).await.is_err() {
            cancel(client, attempt, "the leader has not switched in time".to_owned()).await?;
        }
        let pause_micros = (attempt > state.attempts).then(|| begun.elapsed().as_micros() as u64);

        let state = client.takeover();
        match state.phase {
            Phase::Finished => Ok(TakeoverStatus { pause_micros, ..self.own_status() }),
            // The member is stopping, or another attempt has begun.
            Phase::Switching => Err(errors::takeover::timed_out()),
            _ => {
                let reason = state.cancelled.as_deref().unwrap_or("the takeover was aborted");
                let fence = self.lift().await.err().unwrap_or_else(|| "The fence is lifted".to_owned());
                Err(not_switched(&format!("{reason}. {fence}")))
            }
        }
    }

    /// Does what can be done before writes are held.
    async fn prepare(&self) -> Result<(), Status> {
        let client = &self.member.client;
        let ready = self.member.ask_etcd(|etcd| async move {
            let accounts = etcd.accounts().await?;
            client.view_where(|view| AccountsMark::of(view).is_ok_and(|own| own >= accounts)).await;
            etcd.alarms().await
        });
        let alarms = ready.await?.unwrap_or_default();
        let state = State::of(&self.member.read_keys().await?)?;
        match alarms.into_iter().find(|alarm| !state.is_own_fence(*alarm)) {
            Some(alarm) => Err(Status::failed_precondition(alarm_obstacle(alarm))),
            None => Ok(()),
        }
    }

    pub(crate) async fn abort(&self) -> Result<TakeoverStatus, Status> {
        self.require_started()?;
        propose(&self.member.client, &Command::Abort).await?;
        self.lift().await.map_err(|error| Status::aborted(format!("the takeover is aborted. {error}")))?;
        Ok(TakeoverStatus { problems: Vec::new(), ..self.own_status() })
    }

    /// The leader lifts the fences too, but the operator needs to know that it is done.
    async fn lift(&self) -> Result<(), String> {
        let lifted = async {
            while lift_fences(&self.member).await.is_err() {
                sleep(POLL_INTERVAL).await;
            }
        };
        let unknown =
            "etcd does not answer, and may still be fenced: keep dkv running until it has lifted the fence";
        timeout(self.member.client.timeouts().patience, lifted).await.map_err(|_| unknown.to_owned())
    }
}

fn not_switched(reason: &str) -> Status {
    Status::aborted(format!("dkv has not taken over: {reason}"))
}
