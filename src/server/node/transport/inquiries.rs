//! Answers the [inquiries](super::rpc) that reach a running member.

use std::io;
use std::time::Duration;

use tokio::time::sleep;

use super::handshake::Hello;
use super::links::Incoming;
use super::rpc::{Inquiry, Server, answer_token, respond};
use super::{applications, survey};
use crate::core::codec::to_bytes;
use crate::core::host::admission::Claim;
use crate::core::host::seeds;
use crate::core::raft::NodeId;
use crate::server::handoff::Sender;
use crate::server::node::client::Client;
use crate::server::node::membership::admission::{self, Command};

/// The pause between two attempts to transfer leadership.
const TRANSFER_PAUSE: Duration = Duration::from_millis(50);

/// Forgets a refused incarnation. A leader that has counted its acknowledgements transfers leadership first. That puts
/// those entries on another voter, and the new leader does not expect them in the member's true directory.
async fn take_back(claim: Claim, own: NodeId, client: &Client, admission: &Sender<Command>) -> Option<()> {
    let leads = || client.raft_status().leader == Some(own);
    while leads()
        && admission::ask(admission, |responder| Command::HasAdvanced(claim.clone(), responder)).await?
    {
        let voters = client.published.roster.latest().value.configuration.voters;
        let others: Vec<_> = voters.into_iter().filter(|voter| ![own, claim.from].contains(voter)).collect();
        for voter in others {
            if client.move_leader(voter).await.is_ok() {
                break;
            }
        }
        sleep(TRANSFER_PAUSE).await;
    }
    admission::ask(admission, |done| Command::TakeBack(claim, done)).await
}

/// Answers an inquiry.
///
/// # Errors
/// The inquiry is for another cluster, or the connection ended.
pub(super) async fn serve(
    mut incoming: Incoming,
    inquiry: Inquiry,
    server: Server<'_>,
    admission: &Sender<Command>,
) -> io::Result<()> {
    let own = server.callee.identity;
    let bytes = match inquiry {
        Inquiry::Members(cluster)
        | Inquiry::Token(Some(cluster), _)
        | Inquiry::Withdraw(Hello { cluster, .. })
            if !server.callee.is_of(cluster) =>
        {
            return Err(io::ErrorKind::InvalidData.into());
        }
        Inquiry::Token(_, token) => return answer_token(&mut incoming, server.judge(&token)).await,
        Inquiry::Identify(url) => server.identify(&url).await,
        Inquiry::Join(application) => applications::answer_application(application, server).await,
        Inquiry::Survey(name) => survey::answer(&name, server).await,
        Inquiry::Members(_) => server.welcome(own.member),
        Inquiry::Meet => to_bytes(&seeds::Answer::Running(own.cluster)),
        Inquiry::Withdraw(Hello { claim, .. }) => {
            take_back(claim, own.member, server.client, admission).await.ok_or(io::ErrorKind::BrokenPipe)?;
            Vec::new()
        }
    };
    respond(&mut incoming.stream, &bytes).await
}
