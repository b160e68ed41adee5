//! Serves `Alarm`.
//!
//! Alarms are not replicated, so listing them queries every member. The list skips members that are down, and fails if a
//! running member cannot be queried.
//!
//! Left out: activating an alarm manually.

use std::collections::BTreeSet;

use serde::Deserialize;
use tokio::task::JoinSet;
use tonic::Status;

use super::MaintenanceService;
use crate::api::member::caller;
use crate::api::member::contact::{Contact, StatusError};
use crate::auth::Need;
use crate::kv::View;
use crate::node::metrics::integrity::REMEDY;
use crate::proto::{AlarmAction, AlarmMember, AlarmRequest, AlarmResponse, AlarmType};
use crate::tls::HandshakeError;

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

/// The alarms of member `id`. The error continues a sentence about the member.
async fn alarms_of(id: u64, contact: &Contact) -> Result<BTreeSet<AlarmType>, String> {
    let status = match contact.status().await {
        Ok(status) => status,
        // `etcdctl endpoint health` lists the alarms. One member that is down must not make all look unhealthy.
        Err(StatusError::Timeout) => return Ok(BTreeSet::new()),
        Err(StatusError::Unreachable(error)) if HandshakeError::find(&error).is_none() => {
            return Ok(BTreeSet::new());
        }
        Err(error) => return Err(error.to_string()),
    };
    let found = Condition::deserialize(status).ok().filter(|found| found.id == id);
    let found = found.ok_or("is not the server that answers at its address")?;
    let no_space = (!found.has_room || found.is_store_full).then_some(AlarmType::Nospace);
    Ok(no_space.into_iter().chain(found.is_corrupt.then_some(AlarmType::Corrupt)).collect())
}

impl MaintenanceService {
    /// The alarms of all members. A running member that cannot be asked may have one, so the list is then an error.
    async fn all_alarms(&self) -> Result<Vec<AlarmMember>, Status> {
        // A member without a name has been added, but has never run.
        let started = self.member.client.members().into_iter().filter(|member| !member.note.name.is_empty());
        let queries = started.map(|member| {
            let id = member.id.0;
            let name = member.note.name.clone();
            let contact = self.member.contact(member);
            async move { (id, name, alarms_of(id, &contact).await) }
        });
        let mut answers = queries.collect::<JoinSet<_>>().join_all().await;
        answers.sort();
        if let Some(shards) = self.backend.shards() {
            for (member, found) in shards.states_of_members().await {
                let answer = answers.iter_mut().find(|(id, ..)| *id == member.0);
                if let Some((.., answer)) =
                    answer.filter(|_| found.states.iter().any(|state| state.lacks_space))
                {
                    *answer = Ok(answer.iter().flatten().copied().chain([AlarmType::Nospace]).collect());
                }
            }
        }
        if answers.iter().all(|(_, _, answer)| answer.is_ok()) {
            let alarms = answers.into_iter().flat_map(|(member_id, _, answer)| {
                answer.into_iter().flatten().map(move |alarm| AlarmMember { member_id, alarm: alarm.into() })
            });
            return Ok(alarms.collect());
        }
        let lines =
            answers.into_iter().map(|(id, name, answer)| match answer.map(|mut all| all.pop_last()) {
                Ok(Some(AlarmType::Corrupt)) => format!("member {id:x} ({name}) has the alarm CORRUPT"),
                Ok(Some(_)) => format!("member {id:x} ({name}) has the alarm NOSPACE"),
                Ok(None) => format!("member {id:x} ({name}) has no alarm"),
                Err(reason) => format!("member {id:x} ({name}) {reason}"),
            });
        // Clients would retry `Unavailable` until their deadline, and then hide this message.
        let lines = lines.collect::<Vec<_>>().join("; ");
        Err(Status::failed_precondition(format!("the list of alarms is incomplete: {lines}")))
    }

    pub(crate) async fn alarm(&self, request: AlarmRequest) -> Result<AlarmResponse, Status> {
        if request.action != i32::from(AlarmAction::Get) {
            caller::require(&self.member.client.view(), Need::Root)?;
        }
        let is_any = request.alarm == i32::from(AlarmType::None);
        let alarms = match AlarmAction::try_from(request.action) {
            Ok(AlarmAction::Get) => self.all_alarms().await?,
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
