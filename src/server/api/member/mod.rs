//! This member as every service sees it: its Raft group, and the guards that a call must pass.
//!
//! In a sharded cluster that group is the meta group, which holds the members, the users and the settings.
//!
//! | file | job |
//! |---|---|
//! | [`caller`], `methods` | who makes the call, who may use each method, and for how long |
//! | [`leadership`] | refuses or ends a call that requires a leader |
//! | `corruption` | refuses calls while the store may be corrupt |
//! | `levels` | refuses a call that needs a higher feature level |
//! | [`rates`] | counts a request against the rate limit of its client |
//! | [`lines`] | lets the requests of one client wait their turn |
//! | `mirror` | passes writes and reads through etcd during a takeover |
//! | [`contact`] | asks other members for their status |

pub(crate) mod caller;
pub(crate) mod contact;
mod corruption;
pub(crate) mod leadership;
mod levels;
pub(crate) mod lines;
mod methods;
mod mirror;
pub(crate) mod rates;

use std::sync::Arc;

use tokio::sync::watch;
use tonic::Status;

use self::rates::Rates;
use super::errors;
use super::source::Source;
use crate::core::auth::Caller;
use crate::core::geo::Stamp;
use crate::core::kv::{self, Revision};
use crate::core::machine::{Command, Outcome, Response};
use crate::core::takeover::Phase;
use crate::server::node::SharedEngine;
use crate::server::node::client::Client;
use crate::server::node::links::Links;
use crate::server::node::monitor::report::Reporter;
use crate::server::node::tcp::Dialers;
use crate::server::proto::ResponseHeader;
use crate::server::tls::Credentials;

pub(crate) struct Member {
    pub(crate) client: Client,
    pub(crate) cluster: u64,
    /// Becomes true when the member stops serving clients.
    pub(crate) closing: watch::Sender<bool>,
    pub(crate) reporter: Reporter,
    /// What carries the peer connections, for its metrics.
    pub(crate) links: Option<Links>,
    pub(crate) source: Source,
    /// The phase of a takeover, for the streams that must not wake at every entry.
    pub(crate) phase: watch::Sender<Phase>,
    /// Connects to the peer ports of other members.
    dialers: Option<Dialers>,
    /// The credentials for the client ports of other members.
    credentials: Option<Arc<Credentials>>,
    /// Whether the member has known a leader since its start.
    had_leader: watch::Sender<bool>,
    rates: Arc<Rates>,
}

impl Member {
    pub(crate) fn new(
        client: Client,
        cluster: u64,
        links: Option<Links>,
        dialers: Option<Dialers>,
        credentials: Option<Arc<Credentials>>,
        source: Source,
    ) -> Member {
        Member {
            reporter: Reporter::new(client.clone(), cluster),
            client,
            cluster,
            closing: watch::Sender::new(false),
            links,
            source,
            phase: watch::Sender::new(Phase::None),
            dialers,
            credentials,
            had_leader: watch::Sender::new(false),
            rates: Arc::new(Rates::new()),
        }
    }

    /// Whether the client ports have a certificate.
    pub(crate) fn has_tls(&self) -> bool {
        self.credentials.is_some()
    }

    /// Whether authentication is on, although this member does not verify the certificates of its peers.
    pub(crate) fn has_open_peer_port(&self) -> bool {
        self.client.accounts().is_enabled
            && self.links.as_ref().is_some_and(|links| !links.authenticates_peers())
    }

    /// Whether the common name of a client's certificate identifies the client.
    pub(crate) fn names_certificates(&self) -> bool {
        self.credentials.as_ref().is_some_and(|credentials| credentials.names_users)
    }

    pub(crate) fn header(&self, revision: Revision) -> ResponseHeader {
        let status = self.client.raft_status();
        ResponseHeader {
            cluster_id: self.cluster,
            member_id: status.id.0,
            revision: revision.0.cast_signed(),
            raft_term: status.term.0,
        }
    }

    /// Returns a view with every entry that was committed before the call. For keys, use [`read_keys`](Member::read_keys).
    pub(crate) async fn read(&self) -> Result<SharedEngine, Status> {
        self.client.read().await.map_err(errors::failed)
    }

    /// Proposes a command as the current caller, and waits until it is applied. A refusal becomes its error.
    pub(crate) async fn submit(&self, command: &Command) -> Result<Response, Status> {
        self.submit_stamped(command).await.map(|(response, _)| response)
    }

    /// As [`submit`](Member::submit), and also returns the stamp if the command has changed a replicated key.
    pub(crate) async fn submit_stamped(
        &self,
        command: &Command,
    ) -> Result<(Response, Option<Stamp>), Status> {
        if matches!(command, Command::Put(_) | Command::Txn(_))
            && let Some(prefix) = self.client.geo().leased_prefix(command)
        {
            return Err(Status::failed_precondition(format!(
                "the prefix \"{}\" is replicated between clusters, so its keys cannot have leases, locks or \
                 elections: use a key outside it",
                prefix.escape_ascii()
            )));
        }
        let caller = caller::identified();
        let (response, stamp) =
            self.submit_as(command, caller.as_deref().unwrap_or(&Caller::Anonymous)).await?;
        Ok((self.unless_refused(response)?, stamp))
    }

    /// Turns the response to a command that was not executed into its error.
    pub(crate) fn unless_refused(&self, response: Response) -> Result<Response, Status> {
        match response.outcome {
            Outcome::Refused(refusal) => {
                Err(errors::refused_entry(refusal, self.client.settings().entry_limits))
            }
            Outcome::Store(kv::Outcome::Refused(refusal)) => Err(errors::refused(refusal)),
            Outcome::OverQuota(excess) => Err(errors::rules::over_quota(&excess)),
            _ => Ok(response),
        }
    }
}
