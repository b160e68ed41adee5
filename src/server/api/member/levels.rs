//! Guards the calls that need a [feature level](Level).

use std::time::Duration;

use tokio::time::timeout;
use tonic::Status;

use super::Member;
use crate::core::machine::Level;
use crate::server::api::errors;

/// How long a call waits for the level to rise, once this member is up to date. The leader of a new cluster waits
/// for up to half as long for the members that have not started.
const RAISE_WAIT: Duration = Duration::from_secs(2);

impl Member {
    /// Succeeds if the cluster has history, watches and leases. `feature` names what the client has asked for.
    pub(crate) async fn require_history(&self, feature: &str) -> Result<(), Status> {
        self.require_level(Level::HISTORY, feature).await
    }

    /// Succeeds if the cluster has reached `level`.
    pub(crate) async fn require_level(&self, level: Level, feature: &str) -> Result<(), Status> {
        let client = &self.client;
        if client.level() >= level {
            return Ok(());
        }
        // This member may not have applied the raise yet.
        client.read().await.map_err(errors::failed)?;
        let wait = if client.max_level() >= level { RAISE_WAIT } else { Duration::ZERO };
        if let Ok(Some(_)) = timeout(wait, client.reached_level(level)).await {
            return Ok(());
        }
        let levels = client.advertised_levels();
        let members = client.members();
        let mut started = members.iter().filter(|member| !member.note.client_urls.is_empty());
        if client.max_level() >= level && started.all(|member| levels.get(&member.id) >= Some(&level)) {
            return Err(Status::unavailable(format!(
                "{feature} needs feature level {level}, and a member that is down holds the level back: start it, or remove it. \
                 `dkv doctor` names it"
            )));
        }
        // Release 0.1.0 answers these calls with the same code.
        Err(Status::unimplemented(format!(
            "{feature} needs feature level {level}, and the cluster is at level {}: the level rises when every member runs \
             this release without --max-level. `dkv doctor` shows each member's level",
            client.level()
        )))
    }
}
