//! Changes of who takes part while a cluster runs, as its operators ask for them at any member.
//!
//! ```text
//! add      note where it is ──► learner ──► it starts, catches up, and asks to vote itself, unless it is to stay a learner
//! promote                       learner ──► voter, if the leader finds it in sync
//! remove   note that it is removed ──► out of the configuration ──► it notices, and ends
//! update   note where it is
//! ```
//!
//! A member never counts before it has caught up, so adding one does not put the cluster at risk. Each step is an entry of the
//! log. Whoever stops between two of them leaves a note without a member, which nobody sees, or a member that is marked
//! as removed and still takes part, which asking once more completes.
//!
//! Left out: a limit on the number of learners.

#[doc(hidden)]
pub mod admission;
pub mod member_file;
pub mod metadata;

use std::cmp::Reverse;
use std::future::pending;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::handoff::answer;
use crate::kv::{Command, MemberNote, Op};
use crate::node::client::Client;
use crate::node::group::driver::Asked;
use crate::node::membership::metadata::{Listed, Note, address, lose};
use crate::node::monitor::status::Status;
use crate::raft::{Configuration, MemberChange, NodeId};
use crate::replica::{Failure, Objection};

/// Before a member asks again for what it was refused.
const PAUSE: Duration = Duration::from_millis(100);

/// How often it is looked whether a leader's disk is full.
const HAND_OVER_PAUSE: Duration = Duration::from_millis(500);

/// How long a change may take to get here that is made elsewhere.
const ARRIVAL_MAX: Duration = Duration::from_secs(1);

/// Why the members are as they were, or may be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Denial {
    /// There is no such member.
    NotFound,
    /// Another member is found at one of these URLs.
    UrlExists,
    /// It votes already.
    NotLearner,
    /// The learner has not caught up with the leader.
    NotInSync,
    /// Too few of those who would vote can be reached, or nobody would be left.
    TooFewStarted,
    /// The cluster did not carry it out; the failure says what that means.
    Failed(Failure),
}

impl From<Objection> for Denial {
    fn from(objection: Objection) -> Denial {
        match objection {
            Objection::NotFound => Denial::NotFound,
            Objection::NotLearner => Denial::NotLearner,
            Objection::NotInSync => Denial::NotInSync,
            Objection::TooFewStarted => Denial::TooFewStarted,
        }
    }
}

impl From<Failure> for Denial {
    fn from(failure: Failure) -> Denial {
        Denial::Failed(failure)
    }
}

/// What a member is told that was removed.
pub(crate) const REMOVED: &str = "it was removed from the cluster. What it keeps is of no use any more; to take part again it \
                                  joins as a new member, with an empty directory";

/// What became of a change of the configuration.
pub(crate) type Changed = Result<Result<Configuration, Denial>, Failure>;

impl Client {
    /// Who takes part, as far as this server has come.
    #[must_use]
    pub fn members(&self) -> Vec<Listed> {
        self.roster.latest().value.list(&self.founders)
    }

    /// Who takes part, with everything that was committed when this was called.
    ///
    /// # Errors
    /// Nobody confirmed what is committed.
    pub async fn confirmed_members(&self) -> Result<Vec<Listed>, Failure> {
        self.read().await?;
        Ok(self.members())
    }

    /// Adds a member that others find at these URLs. It receives the log as soon as it runs, and votes once it has caught up,
    /// unless it is to stay a learner. Returns its id.
    ///
    /// # Errors
    /// See [`Denial`].
    pub async fn add_member(&self, peer_urls: Vec<String>, is_learner: bool) -> Result<NodeId, Denial> {
        self.check_urls(None, &peer_urls).await?;
        let note = Note { peer_urls, is_to_vote: !is_learner, ..Note::default() }.to_bytes();
        let id = loop {
            let id = self.roster.latest().value.next_id();
            let change = MemberNote { member: id, known: None, note: note.clone() };
            self.propose(&Command::new(Op::Note(change))).await?;
            // Somebody else may have been given the same id.
            if self.roster.latest().value.members.get(id) == Some(&note) {
                break id;
            }
        };
        self.change(vec![MemberChange::AddLearner(id)]).await?;
        Ok(id)
    }

    /// Makes a learner a voter.
    ///
    /// # Errors
    /// See [`Denial`].
    pub async fn promote_member(&self, id: NodeId) -> Result<(), Denial> {
        if !self.find(id).await?.is_learner {
            return Err(Denial::NotLearner);
        }
        self.change(vec![MemberChange::Promote(id)]).await
    }

    /// Removes a member, for good: nobody takes part under its id again.
    ///
    /// # Errors
    /// See [`Denial`].
    pub async fn remove_member(&self, id: NodeId) -> Result<(), Denial> {
        self.find(id).await?;
        self.note(id, |note| Note { is_removed: true, ..note }).await?;
        let outcome = self.change(vec![MemberChange::Remove(id)]).await;
        // It stays if nothing can come of that any more.
        if !matches!(outcome, Ok(()) | Err(Denial::Failed(Failure::Unknown))) {
            self.note(id, |note| Note { is_removed: false, ..note }).await.ok();
        }
        outcome
    }

    /// Changes where others find a member.
    ///
    /// # Errors
    /// See [`Denial`].
    pub async fn update_member(&self, id: NodeId, peer_urls: Vec<String>) -> Result<(), Denial> {
        self.check_urls(Some(id), &peer_urls).await?;
        self.find(id).await?;
        self.note(id, |note| Note { peer_urls: peer_urls.clone(), ..note }).await?;
        Ok(())
    }

    /// Hands leadership to a voter, if this server leads. Returns when that one does.
    ///
    /// # Errors
    /// This server does not lead, the other does not vote, or did not take over in time.
    pub async fn move_leader(&self, to: NodeId) -> Result<(), Failure> {
        let (responder, outcome) = answer();
        self.push(Asked::Transfer(to, responder))?;
        outcome.await.unwrap_or(Err(Failure::Unknown))
    }

    /// Has another voter lead, if this server does, before it stops or while it can write nothing: then nobody has to wait for an
    /// election. Asks one after the other, since whose disk is full does not take over. Gives up after this time.
    pub async fn hand_over(&self, within: Duration) {
        let moves = async {
            let Some(Status { configuration, followers, .. }) =
                self.status().await.filter(|status| status.leader == Some(status.id))
            else {
                return;
            };
            let mut voters: Vec<_> =
                followers.into_iter().filter(|(id, _)| configuration.voters.contains(id)).collect();
            voters.sort_by_key(|(_, follower)| Reverse((follower.heard, follower.matched)));
            for (next, _) in voters {
                if self.move_leader(next).await.is_ok() {
                    return;
                }
            }
        };
        drop(timeout(within, moves).await);
    }

    /// Has another voter lead whenever the disk of this server is full.
    pub(crate) async fn lead_only_with_room<N>(&self) -> N {
        loop {
            if !self.has_room() {
                self.hand_over(self.patience).await;
            }
            sleep(HAND_OVER_PAUSE).await;
        }
    }

    /// Has the leader change who takes part, wherever it is.
    async fn change(&self, changes: Vec<MemberChange>) -> Result<(), Denial> {
        let is_passed_on = false;
        let ask = |responder| Asked::Change { changes: changes.clone(), is_passed_on, responder };
        let next = self.ask(ask).await??;
        if !next.contains(self.standing.latest().value.id) {
            // It will not hear of that any more, and ends soon.
            return Ok(());
        }
        // Whoever asks this member for the list sees it, unless that takes too long.
        let arrive = async {
            let mut seen = self.roster.latest();
            while seen.value.configuration != next {
                let Ok(later) = self.roster.reached(seen.version.next()).await else { return };
                seen = later;
            }
        };
        drop(timeout(ARRIVAL_MAX, arrive).await);
        Ok(())
    }

    /// Changes who takes part if this server leads, for another member that thinks so.
    pub(crate) async fn change_here(&self, changes: Vec<MemberChange>) -> Changed {
        let (responder, outcome) = answer();
        self.push(Asked::Change { changes, is_passed_on: true, responder })?;
        outcome.await.unwrap_or(Err(Failure::Unknown))
    }

    async fn find(&self, id: NodeId) -> Result<Listed, Denial> {
        let members = self.confirmed_members().await?;
        members.into_iter().find(|member| member.id == id).ok_or(Denial::NotFound)
    }

    /// Nobody but `own` may be found at these.
    async fn check_urls(&self, own: Option<NodeId>, urls: &[String]) -> Result<(), Denial> {
        let members = self.confirmed_members().await?;
        let others = members.iter().filter(|member| Some(member.id) != own);
        let mut taken = others.flat_map(|member| &member.note.peer_urls);
        let is_taken = taken.any(|taken| urls.iter().any(|url| address(url) == address(taken)));
        if is_taken { Err(Denial::UrlExists) } else { Ok(()) }
    }

    /// Changes what is noted of a member, whatever others change meanwhile.
    async fn note(&self, member: NodeId, change: impl Fn(Note) -> Note) -> Result<(), Failure> {
        loop {
            let roster = self.roster.latest().value;
            let before = roster.note(member).or_else(|| self.founders.get(&member).cloned());
            let known = roster.members.get(member).cloned();
            let note = change(before.unwrap_or_default()).to_bytes();
            if known.as_ref() == Some(&note) {
                return Ok(());
            }
            let (entry, _) =
                self.propose(&Command::new(Op::Note(MemberNote { member, known, note }))).await?;
            // Whoever has just joined hears of it long before he has come that far himself.
            drop(timeout(self.patience, self.view.reached(entry.index)).await);
        }
    }

    /// Takes part as a running member does: tells the others of itself, and of founders that have never done so; asks to vote,
    /// if it is to, until it does. Returns when the member is removed, and why it must end.
    pub(crate) async fn take_part(&self, own: &Note) -> String {
        let id = self.standing.latest().value.id;
        let tell = async {
            while self.note(id, |note| note.told_by(own)).await.is_err() {
                sleep(PAUSE).await;
            }
            for (founder, note) in self.founders.iter() {
                // If that fails, the next start is early enough, or the founder's own.
                let unless_known = |known: Note| if known.told.is_empty() { note.clone() } else { known };
                self.note(*founder, unless_known).await.ok();
            }
            while self.roster.latest().value.note(id).is_some_and(|note| note.is_to_vote) {
                match self.promote_member(id).await {
                    Ok(()) | Err(Denial::NotLearner) => break,
                    // It catches up meanwhile.
                    Err(_) => sleep(PAUSE).await,
                }
            }
            pending::<()>().await;
        };
        tokio::select! {
            () = lose(&self.roster, id) => {}
            () = tell => {}
        }
        REMOVED.to_owned()
    }
}
