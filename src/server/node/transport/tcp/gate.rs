//! Decides which incoming connections a group serves. Only an [`Admitted`] connection reaches the handler of a request.

use std::future::pending;
use std::io;
use std::ops::RangeInclusive;
use std::sync::Weak;

use super::dial::Dialer;
use crate::core::host::admission::{Answer, Claim, Identity, Permit};
use crate::core::machine::Level;
use crate::core::raft::{MemberChange, NodeId};
use crate::server::handoff::Sender;
use crate::server::node::client::Client;
use crate::server::node::membership::admission::{self, Command};
use crate::server::node::membership::wait_for_removal;
use crate::server::node::transport::handshake::{
    Hello, PROOF_LEVEL, Verdict, check_level, common_version, readable_level,
};
use crate::server::node::transport::links::{Incoming, TlsMismatch, send};
use crate::server::node::transport::peers::Lane;
use crate::server::node::transport::requests::Request;
use crate::server::node::transport::rpc;
use crate::server::tls::Stream;
use crate::server::tls::refusals::{self, Ends};

/// A connection that may carry a request.
pub(crate) struct Admitted {
    stream: Stream,
    /// The member that has passed the handshake. An earlier release makes none before a request.
    caller: Option<NodeId>,
}

impl Admitted {
    /// Completes when the caller would no longer be admitted by `group`.
    pub(in crate::server::node::transport) fn revoked(
        &self,
        group: Client,
    ) -> impl Future<Output = ()> + use<> {
        let caller = self.caller;
        async move {
            match caller {
                Some(member) => wait_for_removal(&group.published.roster, member).await,
                None => wait_for_level(&group, PROOF_LEVEL).await,
            }
        }
    }

    pub(in crate::server::node::transport) fn into_stream(self) -> Stream {
        self.stream
    }
}

/// What a group needs to answer a handshake.
pub(super) struct Gate {
    pub(super) own: Identity,
    pub(super) client: Client,
    pub(super) admission: Sender<Command>,
    /// For a data group, the meta group of this member.
    pub(super) first: Option<Weak<Dialer>>,
}

/// The handshake of an incoming connection, as it was read.
pub(in crate::server::node::transport) struct Greeting {
    pub(in crate::server::node::transport) hello: Hello,
    pub(in crate::server::node::transport) versions: RangeInclusive<u16>,
    /// Whether the sender's use of TLS fits.
    pub(in crate::server::node::transport) tls: Result<(), TlsMismatch>,
}

fn log_stranger(ends: Option<Ends>) {
    let remedy = "Check which cluster each peer address belongs to, and give each cluster its own \
                  --initial-cluster-token. After a restore, check that all members got the same file and flags";
    refusals::log(ends, &"the caller is a member of another cluster", remedy);
}

fn log_outdated(ends: Option<Ends>, member: NodeId, level: Level) {
    let cause = format_args!("member {member:x} runs a release that cannot read feature level {level}");
    refusals::log(ends, &cause, "Upgrade that member");
}

/// Completes when `group` reaches a level that a peer with this protocol version cannot read.
pub(super) async fn wait_until_outdated(group: &Client, version: u16) {
    match Level::new(readable_level(version).number() + 1) {
        Some(unreadable) => wait_for_level(group, unreadable).await,
        None => pending().await,
    }
}

/// Completes when `group` reaches `level`, and never if the group stops before that.
async fn wait_for_level(group: &Client, level: Level) {
    if group.reached_level(level).await.is_none() {
        pending::<()>().await;
    }
}

async fn ask(admission: &Sender<Command>, claim: &Claim) -> Result<Answer, Verdict> {
    let answer = admission::ask(admission, |responder| Command::Answer(claim.clone(), responder)).await;
    // The group is stopping. That deserves no warning at the peer.
    answer.ok_or(Verdict::Unavailable(String::new()))
}

impl Gate {
    /// Answers a handshake, and records nothing.
    ///
    /// # Errors
    /// The peer is not accepted, or the connection ended.
    pub(super) async fn answer(&self, incoming: &mut Incoming, greeting: &Greeting) -> io::Result<Permit> {
        match self.decide(greeting, incoming.ends).await {
            Ok((version, permit)) => {
                send(&mut incoming.stream, &Verdict::Accepted(version).to_bytes()).await?;
                Ok(permit)
            }
            Err(verdict) => {
                send(&mut incoming.stream, &verdict.to_bytes()).await?;
                Err(io::ErrorKind::ConnectionRefused.into())
            }
        }
    }

    /// An unknown member is not refused: it may have joined while this one was down.
    async fn decide(&self, greeting: &Greeting, ends: Option<Ends>) -> Result<(u16, Permit), Verdict> {
        let Greeting { hello, versions, tls } = greeting;
        if let Err(mismatch) = tls {
            return Err(Verdict::Unavailable(mismatch.to_string()));
        }
        if hello.cluster != self.own.cluster {
            log_stranger(ends);
            return Err(Verdict::OtherCluster);
        }
        // The peer tries every address that a member has had, so this is no reason for a warning here.
        if hello.to != self.own.member {
            return Err(Verdict::Unavailable(format!(
                "this address belongs to member {:x}, not to member {:x}",
                self.own.member, hello.to
            )));
        }
        let version =
            common_version(versions).map_err(|mismatch| Verdict::Unavailable(mismatch.to_string()))?;
        let level = self.client.level();
        if let Err(verdict) = check_level(version, level) {
            log_outdated(ends, hello.claim.from, level);
            return Err(verdict);
        }
        self.check_holder(hello, version, ends).await?;

        match ask(&self.admission, &hello.claim).await? {
            Answer::Accepted(permit) => Ok((version, permit)),
            Answer::Stranger => {
                log_stranger(ends);
                Err(Verdict::OtherCluster)
            }
            Answer::WrongReceiver => {
                let cause = "the caller knows this member by another data directory";
                refusals::log(ends, &cause, "Check --data-dir, and that the caller belongs to this cluster");
                Err(Verdict::Unavailable(format!(
                    "member {:x} at that address has a different data directory than before, or belongs to \
                     another cluster",
                    hello.to
                )))
            }
            Answer::Refused { refusal, is_proven } => {
                Err(Verdict::Refused { reason: refusal.to_string(), is_proven })
            }
            Answer::Removed { is_proven } => {
                // Packets are still on their way after every removal, and deserve no warning.
                if hello.lane == Lane::Request {
                    let cause = format_args!("member {:x} was removed from the cluster", hello.claim.from);
                    refusals::log(ends, &cause, "Stop that member");
                }
                Err(Verdict::Removed { is_proven })
            }
        }
    }

    /// Checks the member that holds the calling replica. A new replica has met no peer, so its own claim cannot tell it
    /// from a replica of another cluster with the same ids.
    async fn check_holder(&self, hello: &Hello, version: u16, ends: Option<Ends>) -> Result<(), Verdict> {
        let Some(first) = &self.first else { return Ok(()) };
        let first = first.upgrade().ok_or(Verdict::Unavailable(String::new()))?;
        check_level(version, first.client.level())?;
        // An earlier release does not name the holder.
        let Some(holder) = &hello.holder else { return Ok(()) };
        match ask(&first.admission, holder).await? {
            Answer::Accepted(_) => return Ok(()),
            Answer::Stranger | Answer::WrongReceiver => log_stranger(ends),
            _ => {}
        }
        // Any other verdict could end the replica. The meta group decides whether its member goes on.
        let reason = "the member at that address belongs to another cluster, or does not admit this member";
        Err(Verdict::Unavailable(reason.to_owned()))
    }

    /// Answers the handshake of a connection for a request, and reads that request.
    pub(super) async fn admit(
        &self,
        mut incoming: Incoming,
        greeting: &Greeting,
    ) -> io::Result<(Admitted, Request)> {
        self.answer(&mut incoming, greeting).await?;
        let caller = greeting.hello.claim.from;
        let request = Request::of(&rpc::read_request(&mut incoming.stream).await?)?;
        // The handshake has proven one member of one group, so the request must not speak for another.
        let is_covered = match &request {
            Request::Fetch(from, _) => *from == Identity { member: caller, ..self.own },
            // The caller has no replica of that group yet, so it proves itself as a member of the meta group.
            Request::Identify(..) | Request::Members(_) => self.first.is_none(),
            Request::Calls(cluster) => self.first.is_none() && *cluster == self.own.cluster,
            _ => request.cluster() == self.own.cluster,
        };
        if !is_covered {
            return Err(io::ErrorKind::InvalidData.into());
        }
        Ok((Admitted { stream: incoming.stream, caller: Some(caller) }, request))
    }

    /// Admits a request without a handshake, for as long as a member may run a release that sends such requests.
    pub(super) fn admit_unproven(&self, incoming: Incoming, request: &Request) -> io::Result<Admitted> {
        assert!(self.first.is_none(), "only the first group knows the level of the whole cluster");
        // Release 0.1.0 is promised an answer to this at every level. Such a learner has no address and no vote.
        let adds_learner = match request {
            Request::Change(_, changes) => matches!(changes[..], [MemberChange::AddLearner(_)]),
            _ => false,
        };
        if self.client.level() >= PROOF_LEVEL && !adds_learner {
            let remedy = "No member of this cluster runs a release that sends one: check which cluster the \
                          caller belongs to";
            refusals::log(incoming.ends, &"a request came without a handshake", remedy);
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        Ok(Admitted { stream: incoming.stream, caller: None })
    }
}
