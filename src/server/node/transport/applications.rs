//! Answers a process that asks to join the cluster, or to replace a lost member. [`Application::admit`] decides.

use std::time::Duration;

use tokio::time::timeout;

use super::requests::member_status;
use super::rpc;
use crate::core::host::admission::Identity;
use crate::core::host::metadata::Listed;
use crate::core::raft::NodeId;
use crate::core::requests::joins::{Application, Cluster, MEMBERS_MAX, Rejection};
use crate::server::node::client::removal::NotRemoved;

/// How long a member may take to show that it runs.
const MEMBER_WAIT: Duration = Duration::from_secs(2);

pub(super) const TRY_AGAIN: u8 = 0;
pub(super) const REFUSED: u8 = 2;

pub(super) const NO_LEADER: &str =
    "the cluster has no leader: start its other members, or see `dkv recover --help` if most are lost";

fn explain(rejection: &Rejection<NotRemoved>) -> String {
    match rejection {
        Rejection::NoLeader => NO_LEADER.to_owned(),
        Rejection::Unfinished => "the cluster did not complete the change of members".to_owned(),
        Rejection::Closed => {
            "the cluster does not let a process without a peer certificate join: run `dkv config set open-join on`, \
             or add it with `dkv member add` first"
                .to_owned()
        }
        Rejection::AddressTaken(name) => format!(
            "member {name:?} has run at that address, and this data directory is not its own: restore its directory, \
             or start with its --name and --replace"
        ),
        Rejection::NameTaken(name) => format!(
            "the cluster already has a member named {name:?}: choose another --name, or pass --replace if that member \
             is lost"
        ),
        Rejection::SilentVoter(name) => format!(
            "voter {name:?} does not answer, or runs release 0.1.0, and one more voter would put the quorum at risk: \
             start it, remove it with `dkv member remove`, or join with --spare"
        ),
        Rejection::NotLost(name) => {
            format!("member {name:?} still runs, so --replace does not remove it: stop it, or choose another --name")
        }
        Rejection::NotRemoved(reason) => format!("cannot remove the lost member: {reason}"),
        Rejection::Malformed => "the name or the peer address is malformed or too long".to_owned(),
        Rejection::Full => format!("a cluster can have at most {MEMBERS_MAX} members"),
    }
}

impl Cluster for rpc::Server<'_> {
    type NotRemoved = NotRemoved;

    async fn members(&self) -> Option<Vec<Listed>> {
        self.client.confirmed_members().await.ok()
    }

    fn authenticates_peers(&self) -> bool {
        self.links.authenticates_peers()
    }

    fn is_open(&self) -> bool {
        self.client.settings().open_join
    }

    async fn answers(&self, member: NodeId) -> bool {
        let own = self.callee.identity;
        let status = member_status(self.dialers, Identity { member, ..own });
        member == own.member || matches!(timeout(MEMBER_WAIT, status).await, Ok(Some(_)))
    }

    async fn remove(&self, member: &Listed) -> Result<(), NotRemoved> {
        let Listed { id, note, .. } = member;
        self.remover.remove(self.client, *id).await?;
        tracing::warn!("removed member {id:x} ({:?}): a process with --replace takes its place", note.name);
        Ok(())
    }

    async fn add(&self, url: String, is_learner: bool) -> Option<NodeId> {
        self.client.add_member(vec![url], is_learner).await.ok()
    }
}

pub(super) async fn answer_application(application: Application, server: rpc::Server<'_>) -> Vec<u8> {
    match application.admit(&server).await {
        Ok(member) => server.welcome(member),
        Err(rejection) => {
            let kind = if rejection.may_pass() { TRY_AGAIN } else { REFUSED };
            [vec![kind], explain(&rejection).into_bytes()].concat()
        }
    }
}
