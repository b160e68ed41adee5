//! The final check of a run: after all faults are healed, every member must reach the same state.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tonic::Status;

use super::checker::{self, Content, Finding};
use super::history::{Outcome, Recorder};
use super::requests;
use crate::sim::history::Call;

/// How long the members may take to converge.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The keys that one transaction reads. A transaction has at most 128 operations.
const KEYS_PER_READ: usize = 100;

/// The client number of the final reads in the history.
pub(super) const FINAL_CLIENT: usize = usize::MAX;

/// Why the members have not converged yet.
#[derive(Debug, thiserror::Error)]
enum Pending {
    #[error("{address} is unreachable")]
    Unreachable { address: String, source: tonic::transport::Error },
    #[error("member {} answers: {}", member + 1, source.message())]
    Request { member: usize, source: Status },
    #[error("their revisions are {0:?}")]
    Revisions(Vec<u64>),
    #[error("they have the same keys but different snapshots")]
    Snapshots,
}

/// Waits until the members at these addresses have the same revision, and compares their keys. Then waits until their
/// snapshots, which include the applied index, are equal byte for byte.
pub(super) async fn check(addresses: &[String], recorder: &Recorder) -> Option<Finding> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match compare(addresses, recorder).await {
            Ok(finding) => return finding,
            Err(pending) if Instant::now() > deadline => {
                let detail = format!("{TIMEOUT:?} after all faults were healed, {pending}");
                return Some(Finding::new("the members do not converge", detail));
            }
            Err(_) => sleep(Duration::from_millis(100)).await,
        }
    }
}

async fn compare(addresses: &[String], recorder: &Recorder) -> Result<Option<Finding>, Pending> {
    let contents = read_contents(addresses, recorder).await?;
    if contents.iter().any(|content| content.revision != contents[0].revision) {
        return Err(Pending::Revisions(contents.iter().map(|content| content.revision).collect()));
    }
    match checker::first_difference(&contents) {
        None if contents.iter().any(|content| content.hash != contents[0].hash) => Err(Pending::Snapshots),
        finding => Ok(finding),
    }
}

/// Reads each member's state. First reads every key at every member linearizably and records those reads, so that a lost
/// write shows in the history.
async fn read_contents(addresses: &[String], recorder: &Recorder) -> Result<Vec<Content>, Pending> {
    let keys: Vec<_> = recorder.keys().into_iter().collect();
    let failed = |member: usize| move |source| Pending::Request { member, source };
    let mut channels = Vec::new();
    for (member, address) in addresses.iter().enumerate() {
        let channel = requests::endpoint(address).connect().await;
        let channel = channel.map_err(|source| Pending::Unreachable { address: address.clone(), source })?;
        for keys in keys.chunks(KEYS_PER_READ) {
            let call = Call::Read(keys.to_vec());
            let invocation = recorder.invoke(call.clone());
            let answer = requests::execute(channel.clone(), &call).await.map_err(failed(member))?;
            recorder.complete(invocation, Outcome::Answered(answer), FINAL_CLIENT, member, None);
        }
        channels.push(channel);
    }
    // Those transactions may add log entries, so the states are read only after all of them.
    let mut contents = Vec::new();
    for (member, channel) in channels.into_iter().enumerate() {
        let (revision, keys) = requests::read_all(channel.clone(), false).await.map_err(failed(member))?;
        let hash = requests::snapshot_hash(channel).await.map_err(failed(member))?;
        contents.push(Content { revision, keys, hash });
    }
    Ok(contents)
}
