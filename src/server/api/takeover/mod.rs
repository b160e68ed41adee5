//! `dkv.Takeover`, and the tasks that move the bytes of a [takeover](crate::core::takeover).
//!
//! | file | job |
//! |---|---|
//! | this one | starts and stops the tasks as the phase and the leader change |
//! | `admin`, `check`, `compare` | the operator's calls, at any member |
//! | `session` | the leader's proposals |
//! | `leader`, `copy`, `follow` | run on the leader: copy a snapshot, and follow the changes |
//! | `switch` | fences etcd and switches, and lifts the fences of failed attempts |

mod admin;
mod check;
mod compare;
mod copy;
mod follow;
mod leader;
mod oversized;
mod session;
mod switch;

use std::path::PathBuf;
use std::sync::{Arc, Once};
use std::time::Duration;

use tokio::time::sleep;

use self::leader::Leader;
use super::backend::Backend;
use super::member::Member;
use crate::core::kv::View;
use crate::core::takeover::Phase;

/// How often a member looks at the phase and at its role.
const POLL: Duration = Duration::from_millis(50);

pub(crate) struct TakeoverService {
    member: Arc<Member>,
    is_sharded: bool,
    leader: Leader,
    started: Once,
}

impl TakeoverService {
    /// Snapshots of etcd are kept in `directory` while they are read.
    pub(super) fn new(member: Arc<Member>, backend: &Backend, directory: PathBuf) -> TakeoverService {
        let leader = Leader::new(Arc::clone(&member), directory);
        TakeoverService { member, is_sharded: backend.shards().is_some(), leader, started: Once::new() }
    }

    /// Starts this member's tasks, unless they have been started.
    pub(super) fn start_tasks(self: &Arc<Self>) {
        if !self.is_sharded {
            self.started.call_once(|| drop(tokio::spawn(Arc::clone(self).run())));
        }
    }

    async fn run(self: Arc<Self>) {
        tokio::select! {
            () = self.member.client.stopped() => {}
            () = self.supervise() => {}
        }
        self.member.source.disconnect();
    }

    /// Returns once no takeover can start or go on.
    async fn supervise(&self) {
        let client = &self.member.client;
        // A store that has had a key of its own never starts one, so most members stop looking at their first write.
        client.view_where(|view| Phase::of(view) != Ok(Phase::None) || view.position().revision.0 > 1).await;
        if client.phase().is_mirror() {
            tokio::select! {
                () = self.publish_phases() => {}
                () = self.keep_contact() => {}
                () = self.lead() => {}
            }
        }
    }

    /// Logs each phase, and passes it to the streams. Returns after the switch.
    async fn publish_phases(&self) {
        loop {
            let state = self.member.client.takeover();
            self.member.phase.send_replace(state.phase);
            if let Some(revision) = state.switched_at {
                return tracing::info!("takeover: finished at revision {}: stop etcd", revision.0);
            }
            tracing::info!("takeover: the phase is {}", state.phase.name());
            self.member.client.phase_where(|phase| phase != state.phase).await;
        }
    }

    async fn keep_contact(&self) {
        let Member { client, source, .. } = &*self.member;
        let wanted =
            || Some(client.takeover()).filter(|state| state.phase.is_running()).map(|state| state.source);
        loop {
            client.phase_where(Phase::is_running).await;
            let Some(etcd) = wanted() else { continue };
            tokio::select! {
                () = source.keep_contact(etcd.clone()) => {}
                () = until(|| wanted().as_ref() != Some(&etcd)) => source.disconnect(),
            }
        }
    }

    /// A deposed leader may go on for a moment. That is safe, because its successor opens another session.
    async fn lead(&self) {
        let is_leader = || self.member.client.role().is_leader;
        loop {
            until(is_leader).await;
            tokio::select! {
                () = self.leader.run() => {}
                () = until(|| !is_leader()) => self.leader.forget_problems(),
            }
        }
    }
}

async fn until(holds: impl Fn() -> bool) {
    while !holds() {
        sleep(POLL).await;
    }
}
