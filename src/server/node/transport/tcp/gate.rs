//! Passes the incoming connections of a group through the [checks](handshakes), and words and logs their refusals. Only
//! an [`Admitted`] connection reaches the handler of a request.

use std::future::pending;
use std::io;
use std::ops::RangeInclusive;
use std::sync::Weak;

use super::dial::Dialer;
use crate::core::host::admission::{Answer, Claim, Identity, Permit};
use crate::core::machine::Level;
use crate::core::raft::NodeId;
use crate::core::requests::handshakes::{self, Callee, Group, PROOF_LEVEL, Rejection, readable_level};
use crate::server::handoff::Sender;
use crate::server::node::client::Client;
use crate::server::node::membership::admission::{self, Command};
use crate::server::node::membership::wait_for_removal;
use crate::server::node::transport::handshake::{Hello, Verdict};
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
    pub(super) callee: Callee,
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

/// A group that runs in this process.
struct Running<'a> {
    client: &'a Client,
    admission: &'a Sender<Command>,
}

impl Group for Running<'_> {
    fn level(&self) -> Level {
        self.client.level()
    }

    async fn answer(&self, claim: &Claim) -> Option<Answer> {
        admission::ask(self.admission, |responder| Command::Answer(claim.clone(), responder)).await
    }
}

impl Gate {
    /// Answers a handshake, and records nothing.
    ///
    /// # Errors
    /// The peer is not accepted, or the connection ended.
    pub(super) async fn answer(&self, incoming: &mut Incoming, greeting: &Greeting) -> io::Result<Permit> {
        match self.decide(greeting).await {
            Ok((version, permit)) => {
                send(&mut incoming.stream, &Verdict::Accepted(version).to_bytes()).await?;
                Ok(permit)
            }
            Err(rejection) => {
                let verdict = self.explain(rejection, greeting, incoming.ends);
                send(&mut incoming.stream, &verdict.to_bytes()).await?;
                Err(io::ErrorKind::ConnectionRefused.into())
            }
        }
    }

    async fn decide(&self, Greeting { hello, versions, tls }: &Greeting) -> Result<(u16, Permit), Rejection> {
        let caller = handshakes::Caller {
            fits_tls: tls.is_ok(),
            to: Identity { cluster: hello.cluster, member: hello.to },
            versions: versions.clone(),
            claim: &hello.claim,
            holder: hello.holder.as_ref(),
        };
        let group = Running { client: &self.client, admission: &self.admission };
        let first = self.first.as_ref().and_then(Weak::upgrade);
        let meta = first.as_ref().map(|first| Running { client: &first.client, admission: &first.admission });
        handshakes::accept(self.callee, &group, meta.as_ref(), &caller).await
    }

    /// The verdict for a caller that is not accepted. Logs the rejections that an operator must know of.
    fn explain(&self, rejection: Rejection, greeting: &Greeting, ends: Option<Ends>) -> Verdict {
        let Greeting { hello, versions, tls } = greeting;
        match rejection {
            Rejection::Tls => Verdict::Unavailable(tls.expect_err("the use of TLS does not fit").to_string()),
            Rejection::OtherCluster => {
                log_stranger(ends);
                Verdict::OtherCluster
            }
            // The peer tries every address that a member has had, so this is no reason for a warning here.
            Rejection::OtherMember => Verdict::Unavailable(format!(
                "this address belongs to member {:x}, not to member {:x}",
                self.callee.identity.member, hello.to
            )),
            Rejection::NoCommonVersion => Verdict::no_common_version(versions),
            Rejection::Outdated(level) => {
                log_outdated(ends, hello.claim.from, level);
                Verdict::outdated(level)
            }
            // That deserves no warning at the peer.
            Rejection::Stopping => Verdict::Unavailable(String::new()),
            Rejection::Holder { is_foreign } => {
                if is_foreign {
                    log_stranger(ends);
                }
                let reason =
                    "the member at that address belongs to another cluster, or does not admit this member";
                Verdict::Unavailable(reason.to_owned())
            }
            Rejection::WrongReceiver => {
                let cause = "the caller knows this member by another data directory";
                refusals::log(ends, &cause, "Check --data-dir, and that the caller belongs to this cluster");
                Verdict::Unavailable(format!(
                    "member {:x} at that address has a different data directory than before, or belongs to \
                     another cluster",
                    hello.to
                ))
            }
            Rejection::Refused { refusal, is_proven } => {
                Verdict::Refused { reason: refusal.to_string(), is_proven }
            }
            Rejection::Removed { is_proven } => {
                // Packets are still on their way after every removal, and deserve no warning.
                if hello.lane == Lane::Request {
                    let cause = format_args!("member {:x} was removed from the cluster", hello.claim.from);
                    refusals::log(ends, &cause, "Stop that member");
                }
                Verdict::Removed { is_proven }
            }
        }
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
        if !self.callee.covers(caller, request.demand()) {
            return Err(io::ErrorKind::InvalidData.into());
        }
        Ok((Admitted { stream: incoming.stream, caller: Some(caller) }, request))
    }

    /// Admits a request without a handshake, for as long as a member may run a release that sends such requests.
    pub(super) fn admit_unproven(&self, incoming: Incoming, request: &Request) -> io::Result<Admitted> {
        if !self.callee.admits_unproven(self.client.level(), request.demand()) {
            let remedy = "No member of this cluster runs a release that sends one: check which cluster the \
                          caller belongs to";
            refusals::log(incoming.ends, &"a request came without a handshake", remedy);
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        Ok(Admitted { stream: incoming.stream, caller: None })
    }
}
