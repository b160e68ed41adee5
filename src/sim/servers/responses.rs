//! Checks what a server derives from a command and its response, besides applying it.

use alloc::collections::BTreeMap;
use alloc::format;

use super::properties::{Checked, Property};
use crate::core::codec::{from_bytes, to_bytes};
use crate::core::kv::{Key, KeyValue, Record};
use crate::core::machine::{self, Decoded, OpOutcome, Outcome};
use crate::core::state_machine::{Command, Proposal, Response};
use crate::core::{geo, shard};

/// A follower gets its response over the wire, and the size of the returned keys and values counts against a budget.
pub(super) fn check_response(response: &Response) -> Checked {
    let encoded = to_bytes(response);
    let decoded = from_bytes::<Response>(&encoded);
    let size_bytes = response.size_bytes();

    // A transaction counts exactly its returned keys and values. Any other response counts at most its encoding.
    let fits = outcomes(response)
        .map_or(size_bytes <= encoded.len() as u64, |found| size_bytes == returned_bytes(found));
    Property::RepliesMatchStore.require(decoded.as_ref() == Ok(response) && fits, || {
        format!("{response:?} counts as {size_bytes} bytes, and reaches a follower as {decoded:?}")
    })
}

/// The outcomes of a transaction's operations.
fn outcomes(response: &Response) -> Option<&[OpOutcome]> {
    let response = match response {
        Response::Machine(response) => response,
        Response::Geo(_, reply) => match &**reply {
            geo::Reply::Written(_, response) => response,
            _ => return None,
        },
        Response::Shard(_, reply) => match &**reply {
            shard::Reply::Ran { outcome, .. } => return Some(&outcome.outcomes),
            shard::Reply::Finished { outcomes, .. } => return Some(outcomes),
            _ => return None,
        },
    };
    if let machine::Response { outcome: Outcome::Txn(txn), .. } = response {
        Some(&txn.outcomes)
    } else {
        None
    }
}

fn returned_bytes(outcomes: &[OpOutcome]) -> u64 {
    let size = |kv: &KeyValue| (kv.key.len() + kv.record.value.len()) as u64;
    let sizes = outcomes.iter().map(|outcome| match outcome {
        OpOutcome::Range(range) => range.kvs.iter().map(size).sum(),
        OpOutcome::Put(put) => put.prev_kv.iter().map(size).sum(),
        OpOutcome::Deleted(delete) => delete.prev_kvs.iter().map(size).sum(),
        OpOutcome::Txn(nested) => returned_bytes(&nested.outcomes),
    });
    sizes.sum()
}

/// A full member refuses the commands that need the quota. Any other client's command must set no key, and the second
/// phase of a commit must not need it.
pub(super) fn check_quota(
    command: Command<'_>,
    before: &BTreeMap<Key, Record>,
    after: &BTreeMap<Key, Record>,
) -> Checked {
    let sets_key = after.iter().any(|(key, record)| before.get(key) != Some(record));
    let is_right = match &command {
        Command::Machine(Decoded::Other(command)) => command.needs_quota() || !sets_key,
        Command::Shard(
            command @ (shard::Command::Run { .. }
            | shard::Command::Prepare { .. }
            | shard::Command::Enqueue { .. }),
        ) => command.needs_quota() || !sets_key,
        Command::Shard(command) => !command.needs_quota(),
        Command::Geo(command) => !command.needs_quota(),
        Command::Takeover(command) => !command.needs_quota(),
        Command::Machine(Decoded::Put { .. }) | Command::Auth(_) => true,
    };
    Property::RepliesMatchStore
        .require(is_right, || format!("the quota misjudges a command that leads to {after:?}"))
}
