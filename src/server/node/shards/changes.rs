//! Carries an operator's requests to the meta group, if [`admin`](crate::core::shard::admin) has no objection.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use tokio::time::{Instant, sleep, timeout_at};

use super::Shards;
use crate::core::kv::Key;
use crate::core::raft::NodeId;
use crate::core::replica::Failure;
use crate::core::shard::admin::{MoveSize, Objection, Survey};
use crate::core::shard::{Change, ChangeError, GroupId, Map, Move, Query, Reply, Request, Shipped};
use crate::server::node::client::Client;
use crate::server::node::client::removal::DataGroups;

/// How long the slots of a change are measured. If that does not settle it, the move finds out whether they fit.
const MEASURE_WAIT: Duration = Duration::from_secs(4);

/// How long a removal waits for the member to leave its groups. `etcdctl` waits for five seconds.
const LEAVE_WAIT: Duration = Duration::from_secs(4);
const LEAVE_POLL: Duration = Duration::from_millis(100);

/// Why a request was not carried out.
#[derive(Debug)]
pub(crate) enum AdminError {
    Objection(Objection),
    Unchanged(ChangeError),
    Failed(Failure),
    /// The member is leaving its groups, and still holds so many replicas.
    Leaving(NodeId, usize),
    /// The member had begun to leave its groups, and has got a replica back.
    Returned(NodeId),
}

impl Shards {
    /// The members that can take a new replica. A replica on a member that is down would not start. A spare is
    /// kept free for the replicas of a dead member.
    pub(crate) fn targets(&self, map: &Map, survey: &Survey) -> Vec<NodeId> {
        let is_reserved = |id: NodeId| self.meta.is_spare(id) && map.groups_at(id).next().is_none();
        survey.quotas.keys().copied().filter(|id| !is_reserved(*id)).collect()
    }

    async fn change_all(&self, changes: Vec<Change>) -> Result<(), AdminError> {
        for change in changes {
            match self.change_map(change).await {
                Reply::Unchanged(error) => return Err(AdminError::Unchanged(error)),
                Reply::Failed(failure) => return Err(AdminError::Failed(failure)),
                _ => {}
            }
        }
        Ok(())
    }

    /// What is not measured by the deadline counts in favour of the move.
    async fn measure(&self, intent: &Move, survey: &Survey, deadline: Instant) -> MoveSize {
        let mut added = 0;
        let mut rest = Some(Key::from(""));
        while let Some(from) = rest {
            let request = Request::Read(Query::Measure { slots: intent.slots.clone(), from });
            let Ok(Reply::Measured { bytes, next }) =
                timeout_at(deadline, self.call(intent.from, &request)).await
            else {
                return MoveSize { added, freed: survey.size_bytes(intent.from) };
            };
            added += bytes;
            rest = next;
        }
        MoveSize { added, freed: added }
    }

    /// Returns the replicas that the change takes from their members.
    pub(crate) async fn submit(
        &self,
        change: Change,
        map: &Map,
        survey: &Survey,
    ) -> Result<Vec<(GroupId, NodeId)>, AdminError> {
        let after = Map::changed(Some(map.clone()), &change).map_err(AdminError::Unchanged)?;
        // Most changes would fit even if each move brought all keys of its source.
        let at_worst = |intent: &Move| MoveSize { added: survey.size_bytes(intent.from), freed: 0 };
        if survey.check::<Shipped>([map, &after], at_worst).is_err() {
            let deadline = Instant::now() + MEASURE_WAIT;
            let mut sizes = BTreeMap::new();
            for intent in after.moves.iter().skip(map.moves.len()) {
                sizes.insert(intent.epoch, self.measure(intent, survey, deadline).await);
            }
            survey
                .check::<Shipped>([map, &after], |intent| sizes[&intent.epoch])
                .map_err(AdminError::Objection)?;
        }
        let leaders = matches!(change, Change::Rebalance { .. }).then(|| survey.leaders(&after)).flatten();
        self.change_all([change].into_iter().chain(leaders).collect()).await?;
        let replicas = map.groups.iter().flat_map(|(group, it)| it.replicas.iter().map(|at| (*group, *at)));
        Ok(replicas.filter(|(group, member)| !after.groups[group].replicas.contains(member)).collect())
    }

    /// Undoes what has not committed. Returns whether there was any such change.
    pub(crate) async fn cancel(&self, map: &Map, survey: &Survey) -> Result<bool, AdminError> {
        let (changes, objection) = survey.cancellation(map);
        let has_any = !changes.is_empty();
        self.change_all(changes).await?;
        objection.map_or(Ok(has_any), |objection| Err(AdminError::Objection(objection)))
    }

    async fn begin_removal(self: &Arc<Self>, map: &Map, member: NodeId) -> Result<(), AdminError> {
        let survey = self.survey().await;
        let changes = survey.removal::<Shipped>(map, member, &self.targets(map, &survey));
        self.change_all(changes.map_err(AdminError::Objection)?).await
    }

    /// Takes a member out of all its data groups. An objection may pass, for example during an election.
    pub(crate) async fn take_out(self: &Arc<Self>, member: NodeId) -> Result<(), AdminError> {
        let deadline = Instant::now() + LEAVE_WAIT;
        let mut has_begun = false;
        while let Some(map) = self.current_map().await.map_err(AdminError::Failed)?
            && let count @ 1.. = map.groups_at(member).count()
        {
            let begun = match (map.groups.values().any(|it| it.replicas.contains(&member)), has_begun) {
                (false, _) => Ok(()),
                (true, true) => return Err(AdminError::Returned(member)),
                (true, false) => self.begin_removal(&map, member).await,
            };
            has_begun = begun.is_ok();
            if Instant::now() >= deadline {
                return begun.and(Err(AdminError::Leaving(member, count)));
            }
            sleep(LEAVE_POLL).await;
        }
        Ok(())
    }
}

#[async_trait]
impl DataGroups for Shards {
    async fn release(self: Arc<Self>, member: NodeId) -> bool {
        self.take_out(member).await.is_ok()
    }

    fn local_replicas(&self) -> Vec<Arc<Client>> {
        self.replicas().into_values().collect()
    }
}
