//! Adds an empty member while clients overwrite keys, waits until it has caught up, and compares the members' hashes.

use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::pods::key;
use super::{Bench, POLL, file_copy};
use crate::lab::bench::load::Measurement;
use crate::lab::bench::{Error, request, steady};
use crate::server::proto::counting::Skipped;
use crate::server::proto::{HashKvRequest, HashKvResponse, MemberAddRequest, PutRequest, method};
use crate::sim::cluster::random::Random;

/// How an empty member caught up.
#[derive(Serialize)]
pub(crate) struct Joined {
    /// The time from the start of its process until it had applied what the leader had applied a moment before.
    pub(crate) seconds: f64,
    /// The size of the live keys and values.
    pub(crate) data_bytes: u64,
    /// The time of a synced copy of that many bytes of the leader's files.
    pub(crate) file_copy_s: f64,
    /// `seconds` divided by `file_copy_s`.
    pub(crate) over_file_copy: f64,
    /// The puts at the leader meanwhile.
    pub(crate) puts: Measurement,
    /// The revision at which both members have `hash`.
    pub(crate) revision: i64,
    pub(crate) hash: u32,
    /// Of the leader and of the new member.
    pub(crate) peak_memory_bytes: [u64; 2],
}

impl Bench<'_> {
    pub(super) async fn join(&self) -> Result<Joined, Error> {
        let [leader, new] = &self.members;
        let data_bytes = self.live_keys.get() * self.dataset.pair_bytes();
        let target = self.scratch.path.join("copy");
        let copied = file_copy::time(&leader.directory, &target, data_bytes, &self.progress).await;
        let file_copy_s = copied.map_err(|error| self.scratch.failed(error))?;

        let add = MemberAddRequest { peer_urls: vec![new.peer_url.clone()], is_learner: false };
        request::<_, Skipped>(&leader.channel, method::cluster::MEMBER_ADD, add).await?;

        let mut random = Random::new(u64::MAX);
        let put = || {
            let key = key(random.below(self.dataset.keys));
            let value = self.dataset.value(&mut random);
            let channel = leader.channel.clone();
            let put = PutRequest { key, value, ..PutRequest::default() };
            async move { request::<_, Skipped>(&channel, method::kv::PUT, put).await.map(drop) }
        };
        let catch_up = self.limited("the catch-up", self.catch_up());
        let (seconds, puts) = steady::during(self.settings.rate, put, catch_up).await?;

        let revision = new.wait_for_read(self.settings).await?;
        let hash = async |member| {
            let response = self
                .long_call("hashing", member, method::maintenance::HASH_KV, HashKvRequest { revision })
                .await;
            response.map(|HashKvResponse { hash, .. }| hash)
        };
        let (hash, other) = tokio::try_join!(hash(leader), hash(new))?;
        if hash != other {
            return Err(Error::Hashes { revision, hashes: [hash, other] });
        }
        let peak_memory_bytes = [leader.check().await?, new.check().await?];
        Ok(Joined {
            seconds,
            data_bytes,
            file_copy_s,
            over_file_copy: seconds / file_copy_s,
            puts,
            revision,
            hash,
            peak_memory_bytes,
        })
    }

    /// Starts the new member and waits until it is a voter. Returns the seconds until it had caught up.
    async fn catch_up(&self) -> Result<f64, Error> {
        let [leader, new] = &self.members;
        let start = Instant::now();
        let mut caught_up = None;
        new.start().await?;
        loop {
            let goal = leader.status().await?.raft_applied_index;
            sleep(POLL).await;
            if let Ok(status) = new.status().await
                && status.raft_applied_index >= goal
            {
                let seconds = *caught_up.get_or_insert(start.elapsed().as_secs_f64());
                if !status.is_learner {
                    return Ok(seconds);
                }
            }
            self.progress.show(format_args!("catching up: {} MiB on disk", new.disk_bytes() >> 20));
        }
    }
}
