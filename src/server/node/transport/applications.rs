//! Answers a process that asks to join the cluster, or to replace a lost member.

use std::time::Duration;

use tokio::time::timeout;

use super::requests::member_status;
use super::rpc::{self, Application};
use crate::core::host::MembershipError;
use crate::core::host::address::Address;
use crate::core::host::admission::Identity;
use crate::core::host::metadata::Listed;
use crate::core::raft::NodeId;
use crate::server::node::client::MEMBERS_MAX;
use crate::server::node::client::removal::NotRemoved;

/// The limits that let the list of a bootstrap fit into its file.
pub(crate) const NAME_BYTES_MAX: usize = 96;
pub(crate) const URL_BYTES_MAX: usize = 270;

/// How long a member may take to show that it runs.
const MEMBER_WAIT: Duration = Duration::from_secs(2);

pub(super) const TRY_AGAIN: u8 = 0;
pub(super) const REFUSED: u8 = 2;

/// Why a member does not add a newcomer.
#[derive(Debug, thiserror::Error)]
enum Rejection {
    #[error(
        "the cluster has no leader: start its other members, or see `dkv recover --help` if most are lost"
    )]
    NoLeader,
    #[error("the cluster did not complete the change of members")]
    Unfinished,
    #[error(
        "the cluster does not let a process without a peer certificate join: run `dkv config set open-join on`, \
         or add it with `dkv member add` first"
    )]
    Closed,
    #[error(
        "member {0:?} has run at that address, and this data directory is not its own: restore its directory, \
         or start with its --name and --replace"
    )]
    AddressTaken(String),
    #[error(
        "the cluster already has a member named {0:?}: choose another --name, or pass --replace if that member is lost"
    )]
    NameTaken(String),
    #[error(
        "voter {0:?} does not answer, or runs release 0.1.0, and one more voter would put the quorum at risk: \
         start it, remove it with `dkv member remove`, or join with --spare"
    )]
    SilentVoter(String),
    #[error("member {0:?} still runs, so --replace does not remove it: stop it, or choose another --name")]
    NotLost(String),
    #[error("cannot remove the lost member: {0}")]
    NotRemoved(#[from] NotRemoved),
    #[error("the name or the peer address is malformed or too long")]
    Malformed,
    #[error("a cluster can have at most {MEMBERS_MAX} members")]
    Full,
}

/// Whether a member answers now. Gossip would be too late for a process that was wiped and restarted.
async fn answers(member: NodeId, server: rpc::Server<'_>) -> bool {
    let status = member_status(server.dialers, Identity { member, ..server.identity });
    member == server.identity.member || matches!(timeout(MEMBER_WAIT, status).await, Ok(Some(_)))
}

/// The name of a voter that does not answer.
async fn silent_voter(members: &[Listed], server: rpc::Server<'_>) -> Option<String> {
    for voter in members.iter().filter(|member| !member.is_learner) {
        if !answers(voter.id, server).await {
            return Some(voter.note.name.clone());
        }
    }
    None
}

/// Removes these members, unless one of them runs.
///
/// A member that is only cut off may be removed by mistake. That is as safe as `dkv member remove`, because its successor
/// gets a new id, and so inherits no vote and no acknowledgement.
async fn remove_lost(lost: &[Listed], server: rpc::Server<'_>) -> Result<(), Rejection> {
    for member in lost {
        if answers(member.id, server).await {
            return Err(Rejection::NotLost(member.note.name.clone()));
        }
    }
    for Listed { id, note, .. } in lost {
        server.remover.remove(server.client, *id).await?;
        tracing::warn!("removed member {id:x} ({:?}): a process with --replace takes its place", note.name);
    }
    Ok(())
}

/// Adds a newcomer, unless it is a member that has yet to start. A repeated request adds no second member.
async fn admit(application: Application, server: rpc::Server<'_>) -> Result<NodeId, Rejection> {
    let client = server.client;
    let Application { is_learner, replaces, name, url } = application;
    let is_printable = url.chars().all(|letter| letter.is_ascii_graphic());
    if name.len() > NAME_BYTES_MAX
        || url.len() > URL_BYTES_MAX
        || !is_printable
        || !Address::of(&url).is_complete()
    {
        return Err(Rejection::Malformed);
    }
    let members = client.confirmed_members().await.map_err(|_| Rejection::NoLeader)?;
    let has_url = |urls: &[String]| urls.iter().any(|known| Address::of(known) == Address::of(&url));
    let has_name = |member: &Listed| !name.is_empty() && member.note.name == name;
    let is_open = server.links.authenticates_peers() || client.settings().open_join;
    let at_address = members.iter().find(|member| has_url(&member.note.peer_urls));
    if at_address.is_none() && !is_open {
        return Err(Rejection::Closed);
    }
    if let Some(member) = at_address.filter(|member| !member.note.name.is_empty())
        && !(replaces && has_name(member))
    {
        return Err(Rejection::AddressTaken(member.note.name.clone()));
    }

    if replaces {
        // A member without a name at this address may have lost its directory before it announced itself.
        let (lost, others): (Vec<Listed>, Vec<Listed>) =
            members.into_iter().partition(|member| has_name(member) || has_url(&member.note.peer_urls));
        if others.len() >= MEMBERS_MAX {
            return Err(Rejection::Full);
        }
        // Other silent voters are no obstacle here. Each loss of a directory removes a voter, so they cannot pile up.
        remove_lost(&lost, server).await?;
    } else if members.iter().any(has_name) {
        return Err(Rejection::NameTaken(name));
    } else if let Some(member) = at_address {
        return Ok(member.id);
    } else if members.len() >= MEMBERS_MAX {
        return Err(Rejection::Full);
    } else if !is_learner && let Some(name) = silent_voter(&members, server).await {
        return Err(Rejection::SilentVoter(name));
    }
    client.add_member(vec![url], is_learner).await.map_err(|_: MembershipError| Rejection::Unfinished)
}

pub(super) async fn answer_application(application: Application, server: rpc::Server<'_>) -> Vec<u8> {
    match admit(application, server).await {
        Ok(member) => server.welcome(member),
        Err(rejection) => {
            let may_pass = matches!(
                rejection,
                Rejection::NoLeader
                    | Rejection::Unfinished
                    | Rejection::SilentVoter(_)
                    | Rejection::NotRemoved(_)
            );
            [vec![if may_pass { TRY_AGAIN } else { REFUSED }], rejection.to_string().into_bytes()].concat()
        }
    }
}
