//! Serves `Alarm`.
//!
//! Alarms are not replicated, so listing them queries every member. The list leaves out a peer that does not answer in
//! time, whatever the reason is. `etcdctl endpoint health` and Cluster API list the alarms at each member, and would
//! otherwise call all members unhealthy because of one.
//!
//! Left out: activating an alarm manually.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;

use serde::Deserialize;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::Status;

use super::MaintenanceService;
use crate::core::auth::Need;
use crate::core::kv::View;
use crate::core::raft::NodeId;
use crate::server::api::member::caller;
use crate::server::api::member::contact::{Contact, StatusError};
use crate::server::node::Liveness;
use crate::server::node::client::Client;
use crate::server::node::metrics::integrity::REMEDY;
use crate::server::node::quota::QuotaUsage;
use crate::server::proto::{AlarmAction, AlarmMember, AlarmRequest, AlarmResponse, AlarmType};

/// How long the list waits for a peer, and for one that gossip has already found silent.
const PEER_WAIT: Duration = Duration::from_secs(1);
const SILENT_PEER_WAIT: Duration = Duration::from_millis(200);

/// Alarms with the ids of their members.
type Alarms = BTreeSet<(u64, AlarmType)>;

/// The peers that the latest list has left out.
#[derive(Default)]
pub(crate) struct Omissions(Mutex<BTreeSet<u64>>);

impl Omissions {
    /// Logs each peer that the list before still had. Probes ask too often for a line at every call.
    fn report(&self, client: &Client, reasons: BTreeMap<u64, String>) {
        let mut known = self.0.lock().expect("no holder panics");
        for (id, reason) in reasons.iter().filter(|(id, _)| !known.contains(id)) {
            let member = client.label(NodeId(*id));
            tracing::warn!("the list of alarms leaves out member {member}, which {reason}");
        }
        *known = reasons.into_keys().collect();
    }
}

/// The part of a member's `/status` that decides whether it has an alarm.
#[derive(Deserialize)]
struct Condition {
    id: u64,
    has_room: bool,
    is_store_full: bool,
    /// Absent in release 0.1.0.
    #[serde(default)]
    is_corrupt: bool,
}

impl Condition {
    /// Asks member `id`. The error continues a sentence about the member.
    async fn ask(id: u64, contact: &Contact, wait: Duration) -> Result<Condition, String> {
        let status = timeout(wait, contact.status()).await.unwrap_or(Err(StatusError::Timeout));
        let status = status.map_err(|error| error.to_string())?;
        let found = Condition::deserialize(status).ok().filter(|found| found.id == id);
        found.ok_or_else(|| "is not the server that answers at its address".to_owned())
    }

    fn alarms(self) -> impl Iterator<Item = AlarmType> {
        let no_space = (!self.has_room || self.is_store_full).then_some(AlarmType::Nospace);
        no_space.into_iter().chain(self.is_corrupt.then_some(AlarmType::Corrupt))
    }
}

impl MaintenanceService {
    /// The alarms of this member.
    pub(crate) fn own_alarms(&self) -> BTreeSet<AlarmType> {
        let client = &self.member.client;
        let mut replicas = self.backend.shards().into_iter().flat_map(|shards| shards.local_states());
        let condition = Condition {
            id: client.raft_status().id.0,
            has_room: client.has_space() && !replicas.any(|state| state.lacks_space),
            is_store_full: client.quota_usage() == QuotaUsage::Full,
            is_corrupt: client.integrity().alarm().is_some(),
        };
        condition.alarms().collect()
    }

    /// The alarms of the peers that answer.
    async fn alarms_of_peers(&self) -> Alarms {
        let own = self.member.client.raft_status().id;
        let liveness = self.member.client.liveness();
        // A member without a name has been added, but has never run.
        let started = self.member.client.members().into_iter().filter(|member| !member.note.name.is_empty());
        let queries = started.filter(|member| member.id != own).map(|member| {
            let id = member.id.0;
            // Gossip may be out of date, so a silent peer is still asked.
            let is_silent = matches!(liveness.get(&member.id), Some(Liveness::Suspect | Liveness::Dead));
            let wait = if is_silent { SILENT_PEER_WAIT } else { PEER_WAIT };
            let contact = self.member.contact(member);
            async move { (id, Condition::ask(id, &contact, wait).await) }
        });
        let mut alarms = Alarms::new();
        let mut reasons = BTreeMap::new();
        for (id, answer) in queries.collect::<JoinSet<_>>().join_all().await {
            match answer {
                Ok(condition) => alarms.extend(condition.alarms().map(|alarm| (id, alarm))),
                Err(reason) => _ = reasons.insert(id, reason),
            }
        }
        self.omissions.report(&self.member.client, reasons);
        alarms
    }

    /// The alarms that the data groups of a sharded cluster cause.
    async fn alarms_of_groups(&self) -> Alarms {
        let Some(shards) = self.backend.shards() else { return Alarms::new() };
        let members = shards.states_of_members().await.into_iter();
        let full = members.filter(|(_, found)| found.states.iter().any(|state| state.lacks_space));
        full.map(|(member, _)| (member.0, AlarmType::Nospace)).collect()
    }

    async fn all_alarms(&self) -> Vec<AlarmMember> {
        let own = self.member.client.raft_status().id.0;
        let (mut alarms, of_groups) = tokio::join!(self.alarms_of_peers(), self.alarms_of_groups());
        alarms.extend(of_groups);
        alarms.extend(self.own_alarms().into_iter().map(|alarm| (own, alarm)));
        alarms.into_iter().map(|(member_id, alarm)| AlarmMember { member_id, alarm: alarm.into() }).collect()
    }

    pub(crate) async fn alarm(&self, request: AlarmRequest) -> Result<AlarmResponse, Status> {
        if request.action != i32::from(AlarmAction::Get) {
            caller::require(&self.member.client.view(), Need::Root)?;
        }
        let is_any = request.alarm == i32::from(AlarmType::None);
        let alarms = match AlarmAction::try_from(request.action) {
            Ok(AlarmAction::Get) => self.all_alarms().await,
            Ok(AlarmAction::Deactivate) if request.alarm == i32::from(AlarmType::Corrupt) => {
                return Err(Status::failed_precondition(format!("CORRUPT cannot be disarmed. {REMEDY}")));
            }
            // It ends when there is room, and not before.
            Ok(AlarmAction::Deactivate) => Vec::new(),
            Ok(AlarmAction::Activate) if is_any => Vec::new(),
            Ok(AlarmAction::Activate) => {
                return Err(Status::unimplemented(
                    "alarms cannot be activated manually: they follow disk and quota usage, and the corruption checks",
                ));
            }
            Err(_) => {
                return Err(Status::invalid_argument(format!("unknown alarm action {}", request.action)));
            }
        };
        let alarms = alarms.into_iter().filter(|alarm| is_any || alarm.alarm == request.alarm).collect();
        let header = self.member.header(self.member.client.view().position().revision);
        Ok(AlarmResponse { header: Some(header), alarms })
    }
}
