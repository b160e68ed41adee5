//! Tells a process what the store asks of it, before the cluster changes for that process.
//!
//! ```text
//! response   is current u8  needed quota u64  binding quota u64  disk space u64  is required u8  leader's engine: bytes
//! ```

use std::io;
use std::time::Duration;

use tokio::time::timeout;

use super::links::Links;
use super::requests::member_status;
use super::rpc::{self, Inquiry, ask, text};
use crate::core::codec::{DecodeError, Reader, Writer};
use crate::core::host::admission::Identity;
pub(crate) use crate::core::host::joining::Demand;
use crate::core::machine::Tables;
use crate::core::shard::REPLICAS;
use crate::server::node::EngineKind;
use crate::server::node::client::Client;
use crate::server::node::quota::db_sizes;

/// How long the leader may take to name its engine.
const LEADER_WAIT: Duration = Duration::from_secs(2);

/// What a new member must hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Survey {
    /// Whether a leader has confirmed that the answering member has the whole store.
    pub(crate) is_current: bool,
    pub(crate) demand: Demand,
    /// The least disk space that the store takes.
    pub(crate) disk_bytes: u64,
    /// Whether the new member gets all of it. A sharded cluster may have other members for its replicas.
    pub(crate) is_required: bool,
    /// The leader's engine, or that of the answering member if the leader does not say.
    pub(crate) engine: EngineKind,
}

fn engine_named(name: &str) -> Option<EngineKind> {
    [EngineKind::Memory, EngineKind::Redb, EngineKind::Fjall]
        .into_iter()
        .find(|kind| kind.to_string() == name)
}

impl Survey {
    fn to_response(self) -> Vec<u8> {
        let mut bytes = Vec::new();
        bytes.put_bool(self.is_current);
        bytes.put_u64(self.demand.needed_bytes);
        bytes.put_u64(self.demand.binding_bytes);
        bytes.put_u64(self.disk_bytes);
        bytes.put_bool(self.is_required);
        bytes.put_bytes(self.engine.to_string().as_bytes());
        bytes
    }

    fn of(response: &[u8]) -> Result<Survey, DecodeError> {
        let mut reader = Reader::new(response);
        Ok(Survey {
            is_current: reader.bool()?,
            demand: Demand { needed_bytes: reader.u64()?, binding_bytes: reader.u64()? },
            disk_bytes: reader.u64()?,
            is_required: reader.bool()?,
            // An engine that a later release adds is most likely on disk.
            engine: engine_named(&text(&mut reader)?).unwrap_or(EngineKind::Redb),
        })
    }

    /// Asks the member at `seed` on behalf of a process with this name. Returns nothing if that member runs an earlier
    /// release, which closes the connection.
    pub(crate) async fn ask(
        links: &Links,
        seed: &str,
        name: &str,
        wait: Duration,
    ) -> io::Result<Option<Survey>> {
        match ask(links, seed, &Inquiry::Survey(name.to_owned()), wait).await {
            Ok(response) => Ok(Some(Survey::of(&response)?)),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
            Err(error) => Err(error),
        }
    }
}

/// The response to a process with this name. The member of that name does not count, because the process replaces it.
pub(super) async fn answer(name: &str, server: rpc::Server<'_>) -> Vec<u8> {
    let client = server.client;
    let is_current = client.catch_up().await.is_ok();
    let engine = engine_of_leader(server).await.unwrap_or(client.engine().kind);
    let mut others = client.members();
    others.retain(|member| name.is_empty() || member.note.name != name);

    let survey = match server.remover.data_groups() {
        None => {
            let quotas = client.binding_quotas();
            let binding_bytes = others.iter().filter_map(|member| quotas.get(&member.id).copied()).min();
            let demand = Demand::of(client.latest().usage(), binding_bytes.unwrap_or(u64::MAX), false);
            Survey { is_current, demand, disk_bytes: disk_bytes(client), is_required: true, engine }
        }
        Some(groups) => {
            let replicas = groups.local_replicas();
            // The replicas of a member get equal shares of its quota, so the largest one decides.
            let largest_bytes = replicas.iter().map(|replica| replica.latest().usage().live_bytes).max();
            let needed_bytes = largest_bytes.unwrap_or(0) * replicas.len() as u64 + 1;
            let demand = Demand { needed_bytes, binding_bytes: client.member_quota_bytes() };
            let disk_bytes = replicas.iter().map(|replica| disk_bytes(replica)).sum();
            let is_required = others.iter().filter(|member| !member.is_learner).count() < REPLICAS;
            Survey { is_current, demand, disk_bytes, is_required, engine }
        }
    };
    survey.to_response()
}

/// The content of a store, or less if its engine has compressed it.
fn disk_bytes(client: &Client) -> u64 {
    let [stored_bytes, content_bytes] = db_sizes(client.engine_monitor(), &client.latest());
    stored_bytes.min(content_bytes)
}

/// The engine of the leader, if that is another member and answers.
async fn engine_of_leader(server: rpc::Server<'_>) -> Option<EngineKind> {
    let own = server.callee.identity;
    let leader = server.client.raft_status().leader.filter(|leader| *leader != own.member)?;
    let status = member_status(server.dialers, Identity { member: leader, ..own });
    let status = timeout(LEADER_WAIT, status).await.ok()??;
    engine_named(status["engine"].as_str()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_survey_round_trips_and_may_have_later_fields() {
        let demand = Demand { needed_bytes: 1, binding_bytes: 2 };
        let survey =
            Survey { is_current: true, demand, disk_bytes: 3, is_required: false, engine: EngineKind::Fjall };
        let mut bytes = survey.to_response();
        (0..bytes.len()).for_each(|end| assert!(Survey::of(&bytes[..end]).is_err()));
        bytes.extend_from_slice(b"of a later release");
        assert_eq!(Survey::of(&bytes), Ok(survey));
    }
}
