//! Adds the spares of a `dkv up` cluster, and notices the members that the cluster has removed.
//!
//! A spare is added as a learner through the client API before its process starts, so `open-join` stays off. The
//! replacement itself is the leader's work.

use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep};

use super::Change;
use super::bootstrap::holds_member;
use crate::cli::supervisor::ports::MemberPorts;
use crate::cli::supervisor::restart::Desired;
use crate::lab::proxy::Proxy;
use crate::server::client::{ClientError, Endpoints, submit};
use crate::server::node::Address;
use crate::server::proto::dkv::{NamedValue, SetResponse};
use crate::server::proto::{
    Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse, method,
};

/// The settings that a new spare brings. The wait is short, because this is a demonstration.
const SETTINGS: [(&str, &str); 2] = [("dead-after", "5s"), ("auto-replace", "on")];

/// The pause between two looks at the members.
const POLL: Duration = Duration::from_millis(250);

/// The least time between two reports that a spare cannot be added.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// Where a member of `dkv up` stands with its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// A spare that the demo page may ask for.
    Reserved,
    /// A spare that the cluster does not have yet.
    Wanted,
    /// A member of the cluster.
    Joined,
    /// A former member.
    Removed,
}

/// A member's place in `dkv up`. Clones share the state.
#[derive(Clone)]
pub(super) struct Slot {
    pub(super) ports: MemberPorts,
    pub(super) stage: watch::Sender<Stage>,
    pub(super) desired: watch::Sender<Desired>,
}

impl Slot {
    pub(super) fn new(ports: MemberPorts, stage: Stage) -> Slot {
        let desired = match stage {
            Stage::Reserved | Stage::Wanted => Desired::Killed,
            Stage::Joined => Desired::Running,
            Stage::Removed => Desired::Removed,
        };
        Slot { ports, stage: watch::Sender::new(stage), desired: watch::Sender::new(desired) }
    }

    pub(super) fn stage(&self) -> Stage {
        *self.stage.borrow()
    }

    /// Whether it is a member, or about to become one.
    pub(super) fn is_used(&self) -> bool {
        matches!(self.stage(), Stage::Wanted | Stage::Joined)
    }

    /// A member that has not started has no name, and one whose ports have changed is listed with the old ones at first.
    fn find_in<'a>(&self, members: &'a [Member]) -> Option<&'a Member> {
        let address = Address::of(&self.ports.peer_address());
        let has_address = |member: &Member| member.peer_urls.iter().any(|url| Address::of(url) == address);
        members
            .iter()
            .find(|member| member.name == self.ports.name || (member.name.is_empty() && has_address(member)))
    }
}

/// Keeps the slots in step with the cluster's members.
pub(super) struct Keeper {
    pub(super) slots: Vec<Slot>,
    /// The number of initial members. The later slots are spares.
    pub(super) nodes: usize,
    /// The TLS flags and the user for the members' client ports.
    pub(super) client: Endpoints,
    pub(super) peers_use_tls: bool,
    /// The demo's proxy, which must know a spare's id before the spare connects.
    pub(super) proxy: Option<Arc<Proxy>>,
    /// With `--replace`, where the members have their directories.
    pub(super) replaces_in: Option<PathBuf>,
    pub(super) changes: mpsc::UnboundedSender<(String, Change)>,
}

impl Keeper {
    pub(super) async fn run(mut self) -> Infallible {
        let mut reported = Instant::now();
        let mut round: usize = 0;
        loop {
            sleep(POLL).await;
            // Without spares, an operator may remove a member and add it again under its name.
            if self.slots[self.nodes..].iter().all(|slot| slot.stage() == Stage::Reserved) {
                reported = Instant::now();
                continue;
            }
            let joined = self.slots.iter().filter(|slot| slot.stage() == Stage::Joined);
            let mut endpoints: Vec<_> = joined.map(|slot| slot.ports.client_address()).collect();
            // A member that answers may still be cut off from its leader.
            let first = round.checked_rem(endpoints.len()).unwrap_or_default();
            round = round.wrapping_add(1);
            endpoints.rotate_left(first);
            self.client.endpoints = endpoints;
            let outcome = self.reconcile().await;
            match (outcome, self.slots.iter().find(|slot| slot.stage() == Stage::Wanted)) {
                (Err(_), Some(_)) if reported.elapsed() < REPORT_INTERVAL => continue,
                (Err(error), Some(spare)) => self.send(spare, Change::NotAdded(error.to_string())),
                _ => {}
            }
            reported = Instant::now();
        }
    }

    fn send(&self, slot: &Slot, change: Change) {
        drop(self.changes.send((slot.ports.name.clone(), change)));
    }

    fn is_being_replaced(&self, slot: &Slot) -> bool {
        self.replaces_in.as_ref().is_some_and(|data| !holds_member(&data.join(&slot.ports.name)))
    }

    async fn reconcile(&self) -> Result<(), ClientError> {
        let request = MemberListRequest { linearizable: true };
        let list: MemberListResponse = submit(&self.client, method::cluster::MEMBER_LIST, request).await?;
        for (number, slot) in self.slots.iter().enumerate() {
            match (slot.stage(), slot.find_in(&list.members)) {
                // A member that replaces itself is missing from the list for a moment.
                (Stage::Joined, None) if !self.is_being_replaced(slot) => {
                    slot.stage.send_replace(Stage::Removed);
                    slot.desired.send_replace(Desired::Removed);
                    self.send(slot, Change::Removed);
                }
                (Stage::Wanted, listed) => {
                    let id = match listed {
                        Some(member) => member.id,
                        None => match self.add(slot).await? {
                            Some(member) => member.id,
                            None => continue,
                        },
                    };
                    self.proxy.iter().for_each(|proxy| proxy.assign(id, number));
                    self.send(slot, Change::Added);
                    slot.stage.send_replace(Stage::Joined);
                    slot.desired.send_replace(Desired::Running);
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// The settings come first: they need feature level 2, which a member that is just starting may hold back.
    async fn add(&self, spare: &Slot) -> Result<Option<Member>, ClientError> {
        for (name, value) in SETTINGS {
            let request = NamedValue { name: name.to_owned(), value: value.to_owned() };
            let _: SetResponse = submit(&self.client, method::settings::SET, request).await?;
        }
        let scheme = if self.peers_use_tls { "https" } else { "http" };
        let peer_urls = vec![format!("{scheme}://{}", spare.ports.peer_address())];
        let request = MemberAddRequest { peer_urls, is_learner: true };
        let added: MemberAddResponse = submit(&self.client, method::cluster::MEMBER_ADD, request).await?;
        Ok(added.member)
    }
}
