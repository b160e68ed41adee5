//! Members that come and go: a new one joins with an empty directory, and another one is removed, for good.
//!
//! Any member may be asked, and leaders may change meanwhile. When nobody knows what became of a request, the list of members
//! tells; so it is asked for until it is as it should be. Sometimes a member is killed in between.

use std::time::Duration;

use prost::Message;
use tokio::time::{Instant, timeout};
use tonic::Status;

use super::Trouble;
use super::nemesis::Nemesis;
use super::requests::endpoint;
use crate::api::messages::{
    Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse, MemberRequest,
};
use crate::client::call;

/// One member may take so long to answer, before another one is asked.
const PATIENCE: Duration = Duration::from_secs(8);

/// A change that is not made by then will not be, though nothing else is wrong.
const CHANGE_PATIENCE: Duration = Duration::from_secs(90);

const PAUSE: Duration = Duration::from_millis(100);

impl Nemesis<'_> {
    /// Asks any member.
    async fn ask<I, O>(&mut self, method: &'static str, request: I) -> Result<O, Status>
    where
        I: Message + 'static,
        O: Message + Default + 'static,
    {
        let member = self.anybody();
        let endpoint = endpoint(&self.members.all[member].clients);
        let asked = async {
            let channel = endpoint.connect().await.map_err(|error| Status::unavailable(error.to_string()))?;
            call(channel, method, request).await
        };
        timeout(PATIENCE, asked).await.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer")))
    }

    /// Asks for the list of members, and for a change of it, until it is as it should be. Returns what was looked for in it.
    async fn change<T, O: Message + Default + 'static>(
        &mut self,
        what: &str,
        look_for: impl Fn(&[Member]) -> Option<T>,
        request: (&'static str, Option<impl Message + Clone + 'static>),
    ) -> Result<T, Trouble> {
        let (end, mut refusal) = (Instant::now() + CHANGE_PATIENCE, String::new());
        while Instant::now() < end {
            let list = MemberListRequest { linearizable: true };
            let listed: Result<MemberListResponse, _> =
                self.ask("/etcdserverpb.Cluster/MemberList", list).await;
            if let Some(found) = listed.ok().and_then(|list| look_for(&list.members)) {
                return Ok(found);
            }
            if let (method, Some(request)) = &request
                && let Err(status) = self.ask::<_, O>(method, request.clone()).await
            {
                status.message().clone_into(&mut refusal);
            }
            self.members.check()?;
            tokio::time::sleep(PAUSE).await;
        }
        Err(Trouble::System(format!(
            "{what}, for more than a minute without a fault; the last answer was {refusal:?}"
        )))
    }

    /// Kills a member half of the time, and starts it again.
    async fn disturb(&mut self) -> Result<(), Trouble> {
        if self.random.chance(500) {
            let victim = self.anybody();
            self.members.kill(victim).await;
            self.members.spawn(victim)?;
            self.members.serves(victim).await?;
        }
        Ok(())
    }

    /// A new member joins, and one of the others is removed.
    pub(super) async fn replace_member(&mut self) -> Result<String, Trouble> {
        let present = self.members.present();
        let free = (0..self.members.all.len()).find(|place| !present.contains(place));
        // The first one's disk is its own.
        let leaving: Vec<_> =
            present.iter().copied().filter(|place| self.disk.is_none() || *place > 0).collect();
        let (Some(place), false) = (free, leaving.is_empty()) else { return Ok(String::new()) };
        let leaving = *self.random.pick(&leaving);
        let mut cluster = vec![self.members.name(place)];
        cluster.extend(present.iter().map(|place| {
            let member = &self.members.all[*place];
            format!("{}={}", member.name, member.front)
        }));
        let (joins, leaves) = (self.name(place), self.name(leaving));
        let what = self.tell(format!("{joins} joins, and {leaves} is removed"));

        let url = format!("http://{}", self.members.all[place].front);
        let add = MemberAddRequest { peer_urls: vec![url.clone()], is_learner: false };
        let is_there = |members: &[Member]| {
            members.iter().find(|member| member.peer_urls.contains(&url)).map(|member| member.id)
        };
        let request = ("/etcdserverpb.Cluster/MemberAdd", Some(add));
        let id =
            self.change::<_, MemberAddResponse>(&format!("{joins} is not added"), is_there, request).await?;
        self.members.settle(place, id, &cluster.join(","), "existing", self.links);
        self.members.spawn(place)?;
        self.disturb().await?;
        self.members.serves(place).await?;
        let votes = |members: &[Member]| {
            members.iter().find(|member| member.id == id && !member.is_learner).map(drop)
        };
        let nothing: (_, Option<MemberListRequest>) = ("", None);
        self.change::<_, MemberListResponse>(&format!("{joins} does not come to vote"), votes, nothing)
            .await?;

        let id = self.members.all[leaving].id.unwrap_or_default();
        // It ends by itself as soon as it hears of it.
        let process = self.members.release(leaving);
        let is_gone = |members: &[Member]| members.iter().all(|member| member.id != id).then_some(());
        let request = ("/etcdserverpb.Cluster/MemberRemove", Some(MemberRequest { id }));
        self.change::<_, MemberListResponse>(&format!("{leaves} is not removed"), is_gone, request).await?;
        self.members.leave(leaving, process).await?;
        self.disturb().await?;
        Ok(what)
    }
}
