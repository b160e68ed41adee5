//! Reaches a peer that can dial this member, although this member cannot dial it (decision 0058).
//!
//! A stale name or a firewall may block one direction. The member then asks for a *call back* on the peer's control
//! connection. The peer opens a connection, and the two change roles on it. The member does all that it does after a
//! dial: TLS as the client, and the handshake. So the peer admits it in the usual way, and a stale directory gets no vote.

use std::future::pending;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::dial::{BACKOFF_MAX, Dialer, PeerLink, Route};
use crate::core::host::Shipped;
use crate::core::host::address::Address;
use crate::core::host::proof::call_back_delay;
use crate::core::raft::NodeId;
use crate::server::node::membership::admission::Command;
use crate::server::node::process::Event;
use crate::server::node::transport::handshake::Verdict;
use crate::server::node::transport::links::Link;
use crate::server::node::transport::peers::Lane;

/// For how long after its start a member only probes on calls back. A peer that is dialling it gets through in this
/// time. One that comes later can still stop it, as after a slow probe.
const PROBES_FOR: Duration = BACKOFF_MAX.saturating_mul(2);

impl Dialer {
    /// Opens a connection on which the peer will make its handshake.
    pub(super) async fn call_back(self: Arc<Self>, to: NodeId, address: Address) -> io::Result<()> {
        let (link, verdict) = self.handshake(&Route::Dial(address), to, Lane::CallBack).await?;
        let Verdict::Accepted(_) = verdict else { return Err(io::ErrorKind::ConnectionRefused.into()) };
        self.call_backs.try_send(link.stream).map_err(|_| io::ErrorKind::ResourceBusy.into())
    }

    /// Asks for calls back until the peer accepts this member on one. It leaves the warnings to the dials, which go on.
    pub(super) async fn open_call_back(&self, to: NodeId, lane: Lane) -> PeerLink {
        let contact = self.contacts.of(to);
        let Some(head_start) = call_back_delay::<Shipped>(self.client.timeouts().election) else {
            return pending().await;
        };
        loop {
            contact.can_call_back().await;
            sleep(head_start).await;
            let seen = contact.seen();
            let Some((route, link, verdict)) = self.ask_at_any_name(to, lane).await else { continue };

            let Verdict::Accepted(version) = verdict else {
                if let Some(error) = self.fatal(to, verdict).await {
                    self.process.report(Event::Stop(error));
                    return pending().await;
                }
                sleep(BACKOFF_MAX).await;
                continue;
            };
            drop(self.admission.push(Command::HearAcceptance(to)));
            // The probes of the start have reached no such peer. One of them may yet know this directory to be stale.
            if self.admitted_at.get().is_some_and(|at| Instant::now() >= *at + PROBES_FOR) {
                return PeerLink { link, version, route, seen };
            }
        }
    }

    /// Makes a handshake on a call back. The peer's certificate may name any one of its addresses.
    async fn ask_at_any_name(&self, to: NodeId, lane: Lane) -> Option<(Route, Link, Verdict)> {
        for route in self.addresses.of(to).into_iter().map(Route::CallBack) {
            if let Ok((link, verdict)) = self.handshake(&route, to, lane).await {
                return Some((route, link, verdict));
            }
        }
        None
    }
}
