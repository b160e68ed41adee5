//! The leader's work: one session after the other, each of which copies if it must, and then follows.

use std::convert::Infallible;
use std::future::pending;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Status};

use super::compare::{compare_all, compare_last_changes};
use super::copy::Snapshot;
use super::oversized::Oversized;
use super::session::{Session, propose};
use super::{follow, switch};
use crate::core::kv::{Revision, View};
use crate::core::takeover::{Command, Phase, Step, TakeoverError};
use crate::server::api::member::Member;
use crate::server::api::source::{ANSWER_TIMEOUT, Etcd, POLL_INTERVAL, Problem, explain, is_compacted};

/// The pause after a session doubles while sessions make no progress. A copy costs etcd a whole snapshot.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);
const COPY_PAUSE_MAX: Duration = Duration::from_secs(15);

/// For how long after an abort the leader looks for a fence whose request was delayed.
const LATE_FENCE_MAX: Duration = Duration::from_secs(60);

pub(super) struct Leader {
    member: Arc<Member>,
    pub(super) directory: PathBuf,
    following: Problem,
    accounts: Problem,
    lifting: Problem,
    /// Outlasts the abort that it causes.
    pub(super) diverged: Problem,
}

impl Leader {
    pub(super) fn new(member: Arc<Member>, directory: PathBuf) -> Leader {
        Leader {
            member,
            directory,
            following: Problem::new("cannot follow etcd"),
            accounts: Problem::new("cannot copy etcd's users and roles"),
            diverged: Problem::new("aborted, because the histories of the stores differ"),
            lifting: Problem::new("cannot check that etcd's fence is lifted"),
        }
    }

    pub(super) fn problems(&self) -> impl Iterator<Item = &Problem> {
        [&self.following, &self.accounts, &self.lifting].into_iter()
    }

    pub(super) fn forget_problems(&self) {
        self.problems().for_each(Problem::forget);
    }

    /// Runs until it is dropped.
    pub(super) async fn run(&self) {
        let client = &self.member.client;
        let sessions = async {
            loop {
                client.phase_where(Phase::is_running).await;
                tokio::select! {
                    biased;
                    () = client.phase_where(|phase| !phase.is_running()) => self.forget_problems(),
                    () = self.run_sessions() => {}
                }
            }
        };
        tokio::join!(sessions, self.lift_fences());
    }

    async fn run_sessions(&self) {
        let client = &self.member.client;
        let mut pause = PAUSE_MIN;
        let mut wants_fragments = false;
        loop {
            let before = client.latest().position().revision;
            let Err(error) = self.run_session(wants_fragments).await;
            if !client.phase().is_running() {
                return;
            }
            self.following.set(&explain(&error));
            self.member.source.doubt();
            // etcd takes quadratic time to divide a response, so it is asked to only after one was too large.
            wants_fragments |= error.code() == Code::OutOfRange && !is_compacted(&error);

            // Without a contact, the next session waits by itself.
            let is_stuck =
                client.latest().position().revision == before && self.member.source.contact().is_some();
            let pause_max = if client.phase() == Phase::Copying { COPY_PAUSE_MAX } else { PAUSE_MAX };
            pause = if is_stuck { (2 * pause).min(pause_max) } else { PAUSE_MIN };
            sleep(pause).await;
            if let Some(change) = Oversized::of(&error) {
                self.await_removal(change).await;
            }
        }
    }

    /// Waits for as long as etcd is known to have a change. Each session would only fetch it again, perhaps with a whole
    /// snapshot, and would hide the problem meanwhile.
    async fn await_removal(&self, change: &Oversized) {
        while let Some(contact) = self.member.source.contact()
            && matches!(change.remains_in(&contact.etcd).await, Ok(true))
        {
            sleep(PAUSE_MAX).await;
        }
    }

    async fn run_session(&self, wants_fragments: bool) -> Result<Infallible, Status> {
        let Member { client, source, .. } = &*self.member;
        // This comes first, because it releases held writes even if etcd is away.
        let session = Session::open(client).await?;
        let away = || Status::unavailable("this member has no contact with etcd");
        let etcd = timeout(ANSWER_TIMEOUT, source.contact_where(|_| true)).await.map_err(|_| away())?.etcd;

        if let Some(difference) = self.divergence(&etcd).await? {
            // Clients must not see a mix of two histories.
            self.diverged.set(&format!("{difference}. Start a dkv cluster with empty directories"));
            propose(client, &Command::Abort).await?;
            return Err(TakeoverError::Diverged.into());
        }
        self.diverged.forget();
        let revision = client.latest().position().revision;
        if client.phase() == Phase::Copying || !etcd.has_revision(revision).await? {
            let snapshot = self.download(&etcd).await?;
            self.following.clear();
            snapshot.copy(&session).await?;
        }

        let settle = async {
            sleep(POLL_INTERVAL).await;
            self.following.clear();
            pending().await
        };
        tokio::select! {
            ended = follow::watch(&session, source, &etcd, wants_fragments) => ended,
            ended = follow::poll(&session, &etcd) => ended,
            ended = self.copy_accounts(&session) => ended,
            ended = settle => ended,
            () = source.lost(&etcd) => Err(away()),
        }
    }

    /// Finds out whether etcd's history no longer leads through the store. A restored etcd may keep its cluster id.
    async fn divergence(&self, etcd: &Arc<Etcd>) -> Result<Option<String>, Status> {
        let view = self.member.client.view();
        let revision = view.position().revision;
        if etcd.revision().await? < revision {
            return Ok(Some(format!("etcd has not reached revision {}", revision.0)));
        }
        // The store has no keys yet, or a new copy is going to replace them.
        if revision == Revision::FIRST || !etcd.has_revision(revision).await? {
            return Ok(None);
        }
        // A copy may resume long after an abort or a recovery, and no client waits for this comparison.
        if Phase::of(&view)? == Phase::Copying {
            return compare_all(etcd, view).await;
        }
        compare_last_changes(etcd, view).await
    }

    /// Uses a connection of its own, so that the clients' calls do not queue behind the snapshot.
    async fn download(&self, etcd: &Etcd) -> Result<Snapshot, Status> {
        let etcd = Etcd::connect(&etcd.url, etcd.cluster, &self.member.source.access).await?;
        Snapshot::download(&etcd, self.directory.clone()).await
    }

    /// Copies the users and roles after each change. Only a snapshot has the hashes of the passwords.
    async fn copy_accounts(&self, session: &Session) -> Result<Infallible, Status> {
        let Member { client, source, .. } = &*self.member;
        loop {
            let contact = source.contact_where(|contact| contact.accounts > client.accounts_mark()).await;
            match self.download(&contact.etcd).await {
                Ok(snapshot) => {
                    client.phase_where(|phase| phase != Phase::Switching).await;
                    session.propose(Step::Accounts(snapshot.accounts)).await?;
                    self.accounts.clear();
                    tracing::info!("takeover: copied etcd's users and roles");
                    sleep(PAUSE_MIN).await;
                }
                Err(error) => {
                    self.accounts.set(&explain(&error));
                    sleep(PAUSE_MAX).await;
                }
            }
        }
    }

    /// Lifts the fences of failed attempts. It keeps looking, because a request to raise one may arrive late.
    async fn lift_fences(&self) {
        let client = &self.member.client;
        let mut quiet_since = Instant::now();
        loop {
            let phase = client.phase();
            if phase != Phase::Aborted {
                quiet_since = Instant::now();
            }
            if phase != Phase::Switching && quiet_since.elapsed() < LATE_FENCE_MAX {
                match switch::lift_fences(&self.member).await {
                    Ok(()) => self.lifting.clear(),
                    Err(error) => {
                        self.lifting.set(&error);
                        quiet_since = Instant::now();
                    }
                }
            }
            _ = timeout(POLL_INTERVAL, client.phase_where(|next| next != phase)).await;
        }
    }
}
