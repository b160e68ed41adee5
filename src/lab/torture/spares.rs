//! `--spares`: a cluster that replaces its dead voters by itself, and the faults that test when it does.
//!
//! `lose-voters` kills members for good, and spares must take their votes. No other fault silences a member for
//! `dead-after`, so every other member must stay. The number of voters must never fall. The harness sends no membership
//! request: a spare adds itself with `--join`.

use std::process::Stdio;
use std::time::Duration;

use tokio::process::Command;
use tokio::time::{Instant, sleep};

use super::churn::{CHANGE_TIMEOUT, RETRY_PAUSE};
use super::error::{ClusterError, Error, HarnessError};
use super::members::ELECTION_MS;
use super::nemesis::{CUT, Nemesis};
use super::upgrade::Release;
use crate::cli::supervisor;
use crate::lab::proxy::LinkFaults;
use crate::server::proto::Member;
use crate::sim::cluster::random::Random;

/// The value of `dead-after` while a spare starts. The harness gives up on that spare sooner.
const DEAD_AFTER_DURING_START: Duration = Duration::from_secs(600);

/// The settings of a run with spares.
#[derive(Clone, Copy)]
pub(crate) struct Spares {
    /// How many spares run. A new one joins after each replacement.
    pub(crate) count: usize,
    /// The cluster's `dead-after` setting.
    pub(crate) dead_after: Duration,
}

fn has(members: &[Member], id: u64) -> bool {
    members.iter().any(|member| member.id == id)
}

/// Checks that the cluster has all its voters, and all members that were not killed for good.
fn check_list<'a>(
    listed: &[Member],
    expected_voters: usize,
    mut living: impl Iterator<Item = (u64, &'a str)>,
) -> Result<(), ClusterError> {
    if let Some((_, name)) = living.find(|(id, _)| !has(listed, *id)) {
        return Err(ClusterError::Evicted { name: name.to_owned() });
    }
    let voters = listed.iter().filter(|member| !member.is_learner).count();
    if voters < expected_voters { Err(ClusterError::FewerVoters { voters, expected_voters }) } else { Ok(()) }
}

impl Nemesis<'_> {
    /// Turns automatic replacement on, and starts the spares.
    pub(super) async fn start_spares(&mut self) -> Result<(), Error> {
        let Some(Spares { count, dead_after }) = self.spares else { return Ok(()) };
        self.configure("open-join", "on").await?;
        self.set_dead_after(dead_after).await?;
        self.configure("auto-replace", "on").await?;
        for slot in (self.members.voters()..).take(count) {
            self.add_spare(slot).await?;
        }
        Ok(())
    }

    /// Runs `dkv config set` until it succeeds. A new cluster needs a moment to reach the feature level for it.
    pub(super) async fn configure(&mut self, name: &'static str, value: &str) -> Result<(), Error> {
        let mut command = Command::new(supervisor::current_exe()?);
        // The user's environment may name another cluster's certificates.
        command.env_clear().stdin(Stdio::null()).kill_on_drop(true);
        let address = &self.members.slots[self.members.occupied()[0]].client_address;
        command.args(["config", "set", name, value, "--endpoints", address]);
        let deadline = Instant::now() + CHANGE_TIMEOUT;
        loop {
            let reason = match command.output().await {
                Ok(output) if output.status.success() => return Ok(()),
                Ok(output) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
                Err(error) => error.to_string(),
            };
            if Instant::now() > deadline {
                return Err(HarnessError::Configure { name, reason }.into());
            }
            self.members.check()?;
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn set_dead_after(&mut self, dead_after: Duration) -> Result<(), Error> {
        self.configure("dead-after", &format!("{}s", dead_after.as_secs())).await
    }

    /// Starts a spare in a free slot, and waits until it has announced itself.
    async fn add_spare(&mut self, slot: usize) -> Result<(), Error> {
        // A spare is added first, and is then silent while it creates its log. On a busy disk that takes longer than
        // the run's `dead-after`, and the leader would be right to evict it.
        self.set_dead_after(DEAD_AFTER_DURING_START).await?;
        self.members.prepare_spare(slot);
        self.members.install(slot, Release::New)?;
        self.members.start(slot).await?;
        let url = self.members.peer_url(slot);
        let find = |listed: &[Member]| Some(listed.iter().find(|member| member.peer_urls.contains(&url))?.id);
        let id = self.watch_list(self.name(slot), "added", find).await?;
        self.members.assign(slot, id, self.proxy);

        // Only the spare can put its name into the list, so the name shows that its packets reach the leader.
        let is_named = |member: &Member| member.id == id && !member.name.is_empty();
        self.watch_list(self.name(slot), "listed by name", |listed| {
            listed.iter().any(is_named).then_some(())
        })
        .await?;
        self.set_dead_after(self.dead_after()).await
    }

    /// Checks the member list again and again, until `find` returns a value for it. Reports after a timeout that the
    /// member `name` did not undergo `change`.
    async fn watch_list<T>(
        &mut self,
        name: String,
        change: &'static str,
        find: impl Fn(&[Member]) -> Option<T>,
    ) -> Result<T, Error> {
        let timeout = CHANGE_TIMEOUT + self.dead_after();
        let mut last = None;
        let deadline = Instant::now() + timeout;
        while Instant::now() < deadline {
            match self.list_members().await {
                Ok(listed) => {
                    let living = self.members.slots.iter().filter_map(|slot| Some((slot.id?, &*slot.name)));
                    check_list(&listed, self.members.voters(), living)?;
                    if let Some(found) = find(&listed) {
                        return Ok(found);
                    }
                }
                Err(status) => last = Some(Box::new(status)),
            }
            self.members.check()?;
            sleep(RETRY_PAUSE).await;
        }
        Err(ClusterError::Membership { name, change, timeout, last }.into())
    }

    /// Checks the member list once, and returns the slots of the voters.
    pub(super) async fn check_members(&mut self) -> Result<Vec<usize>, Error> {
        let proxy = self.proxy;
        let voters = |listed: &[Member]| {
            let voters = listed.iter().filter(|member| !member.is_learner);
            Some(voters.filter_map(|member| proxy.slot(member.id)).collect())
        };
        self.watch_list("the member list".to_owned(), "read", voters).await
    }

    fn dead_after(&self) -> Duration {
        self.spares.map_or(Duration::ZERO, |spares| spares.dead_after)
    }

    /// The longest pause. With spares it is long enough for gossip to report a death, but shorter than `dead-after`.
    pub(super) fn pause_ms_max(&self) -> u64 {
        (4 * ELECTION_MS).max(self.dead_after().as_millis() as u64 * 2 / 3)
    }

    /// Kills each voter for good. Waits until it is replaced, and starts a new spare, before the next one.
    pub(super) async fn lose_voters(&mut self) -> Result<String, Error> {
        let mut names = Vec::new();
        for slot in self.check_members().await? {
            let name = self.name(slot);
            let id = self.members.vacate(slot);
            let from = Instant::now();
            self.announce(format!("{name} is killed for good"));
            self.members.process(slot).kill().await;
            self.watch_list(name.clone(), "replaced", |listed| (!has(listed, id)).then_some(())).await?;
            self.announce(format!("{name} was replaced after {} ms", from.elapsed().as_millis()));
            self.members.remove_data(slot);
            self.add_spare(slot).await?;
            names.push(name);
        }
        Ok(format!("{} are killed for good, one after another", names.join(", ")))
    }

    /// Cuts one direction of one link, often for longer than gossip and `dead-after` take together.
    pub(super) async fn cut_link(&mut self) -> Result<String, Error> {
        let (victim, _) = self.victim().await;
        let others: Vec<_> = self.members.occupied().into_iter().filter(|slot| *slot != victim).collect();
        let other = *self.random.pick(&others);
        let link = if self.random.chance(500) { (victim, other) } else { (other, victim) };
        let from = self.name(link.0);
        let to = self.name(link.1);
        let duration = self.long_time();
        let what = self.announce(format!("{from} cannot send to {to} for {} ms", duration.as_millis()));
        self.proxy.set(|from, to| ((from, to) == link).then_some(CUT));
        self.wait(duration).await.map(|()| what)
    }

    /// Takes each link of one member down and up at random.
    pub(super) async fn flap(&mut self) -> Result<String, Error> {
        let (victim, name) = self.victim().await;
        let duration = self.long_time();
        let what = self.announce(format!("the links of {name} flap for {} ms", duration.as_millis()));
        let end = Instant::now() + duration;
        // Only real time decides how many steps there are, so they must not draw from the sequence of faults.
        let mut random = Random::new(self.random.next_u64());
        while Instant::now() < end && !self.is_stopped() {
            let is_down: Vec<_> = self.members.slots.iter().map(|_| random.chance(500)).collect();
            self.proxy.set(|from, to| {
                let is_cut = (from == victim && is_down[to]) || (to == victim && is_down[from]);
                Some(LinkFaults { is_cut, ..LinkFaults::default() })
            });
            self.wait(Duration::from_millis(random.between(ELECTION_MS / 5, 2 * ELECTION_MS))).await?;
        }
        Ok(what)
    }

    /// A random time from one to three times `dead-after`.
    fn long_time(&mut self) -> Duration {
        let dead_after_ms = self.dead_after().as_millis() as u64;
        self.between(dead_after_ms, 3 * dead_after_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_eviction_and_a_missing_voter_are_findings() {
        let listed = [(1, false), (2, false), (4, true)].map(|(id, is_learner)| Member {
            id,
            is_learner,
            ..Member::default()
        });
        let check = |voters, id| check_list(&listed, voters, [(id, "n")].into_iter());
        assert!(check(2, 4).is_ok());
        assert!(matches!(check(2, 3), Err(ClusterError::Evicted { .. })));
        assert!(matches!(check(3, 4), Err(ClusterError::FewerVoters { voters: 2, .. })));
    }
}
