//! Drives an [attempt to switch](crate::core::takeover::Progress), and lifts the fences of those that have failed.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};
use tonic::Status;

use super::session::{Session, blocking, propose};
use crate::core::kv::View;
use crate::core::takeover::{Alarm, Command, Next, Progress, Shipped, State, Survey};
use crate::server::api::member::Member;
use crate::server::api::source::{Etcd, explain};
use crate::server::node::client::Client;
use crate::server::proto::AlarmAction;

/// Runs the attempt that is under way, until it has succeeded or is cancelled.
pub(super) async fn attempt(session: &Session, etcd: &Arc<Etcd>) -> Result<(), Status> {
    let client = &session.client;
    let State { attempts: attempt, hold_millis, .. } = client.takeover();
    let deadline = Instant::now() + Duration::from_millis(hold_millis);
    let late = |step: &str| format!("the timeout of {hold_millis} ms has passed while {step}");
    let mut progress = Arc::new(Progress::Begun);
    let reason = loop {
        let view = client.latest();
        let known = Arc::clone(&progress);
        let (step, answer) = match blocking(move || known.next::<Shipped>(attempt, &*view)).await? {
            Next::Stop => return Ok(()),
            Next::Cancel(reason) => break reason.to_owned(),
            Next::Fence(alarm) => ("fencing etcd", timeout_at(deadline, fence(etcd, alarm)).await),
            Next::Survey => ("reading etcd's revision and leases", timeout_at(deadline, survey(etcd)).await),
            Next::Await(last) => {
                let reached = client.view_where(|view| view.position().revision >= last);
                let Ok(Some(_)) = timeout_at(deadline, reached).await else {
                    break late("waiting for etcd's last changes");
                };
                continue;
            }
            Next::Propose(_) if Instant::now() >= deadline => break late("copying the leases"),
            Next::Propose(step) => {
                // A proposal is never abandoned, because it could then overtake a later one.
                session.propose(step).await?;
                continue;
            }
        };
        match answer {
            Ok(Ok(next)) => progress = Arc::new(next),
            Ok(Err(error)) => break format!("{step} has failed: {}", explain(&error)),
            Err(_) => break late(step),
        }
    };
    cancel(client, attempt, reason).await
}

/// Ends an attempt, unless it has ended already.
pub(super) async fn cancel(client: &Client, attempt: u32, reason: String) -> Result<(), Status> {
    tracing::warn!("takeover: cancelling the switch: {reason}");
    let cancelled = propose(client, &Command::Cancel { attempt, reason }).await;
    if client.takeover().is_attempting(attempt) { cancelled } else { Ok(()) }
}

async fn fence(etcd: &Etcd, alarm: Alarm) -> Result<Progress, Status> {
    etcd.set_fence(AlarmAction::Activate, alarm).await?;
    // etcd does not document what the alarm stops.
    etcd.check_fenced().await?;
    Ok(Progress::Fenced)
}

async fn survey(etcd: &Arc<Etcd>) -> Result<Progress, Status> {
    let (revision, ids) = tokio::try_join!(etcd.revision(), etcd.leases())?;
    let leases = etcd.granted(&ids).await?;
    // No lease can end behind the fence. But a new leader of etcd may answer before it has applied the last grants.
    if leases.len() != ids.len() {
        return Err(Status::unavailable("etcd lists a lease that it does not find"));
    }
    // These can change behind the fence, so they are read last.
    let (accounts, alarms) = tokio::try_join!(etcd.accounts(), etcd.alarms())?;
    Ok(Progress::Surveyed(Survey { revision, leases, accounts, alarms }))
}

/// Disarms the fences of failed attempts, and no other alarm.
pub(super) async fn lift_fences(member: &Member) -> Result<(), String> {
    let state = member.client.takeover();
    if state.attempts == 0 {
        return Ok(());
    }
    let etcd = match member.source.contact() {
        Some(contact) => contact.etcd,
        None => member.source.connect(&state.source).await?.etcd,
    };
    for alarm in etcd.alarms().await.map_err(|error| explain(&error))? {
        if state.may_lift::<Shipped>(alarm) {
            etcd.set_fence(AlarmAction::Deactivate, alarm).await.map_err(|error| explain(&error))?;
            tracing::info!("takeover: lifted the fence {}", alarm.member);
        }
    }
    Ok(())
}
