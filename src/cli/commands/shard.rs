//! `dkv shard`: lists the groups of a sharded cluster, and changes them.
//!
//! The members carry a change out by themselves. A command only submits it and then polls its progress, so it may be
//! interrupted at any time.

use std::io::{self, Write};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::ArgGroup;
use serde::Serialize;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::sleep;

use crate::cli::interrupt;
use crate::cli::output::{FAILED, fail, print, warn};
use crate::cli::request::{RequestOptions, block_on, run};
use crate::core::shard::{Slots, slot_of};
use crate::server::client::{ClientError, Endpoints, Failover, submit};
use crate::server::proto::dkv::{
    Action, ChangeRequest, ChangeResponse, ClusterReport, Departure, MoveReplica, MoveSlots,
};
use crate::server::proto::method;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The least time between two lines of progress, and the most.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// How long `shard wait` waits for replicas that are part of no change, while nothing about them changes.
const MISSING_MAX: Duration = Duration::from_secs(30);

#[derive(clap::Args, Debug)]
pub(super) struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand, Debug)]
enum Command {
    /// List the groups with their replicas and slots, or find the group of a key
    List {
        /// Print only the slot and the group of this key
        #[arg(value_name = "KEY")]
        wanted: Option<String>,
        #[command(flatten)]
        options: RequestOptions,
    },
    /// Add a group, and move an equal share of the slots to it
    Add(ChangeOptions),
    /// Move the slots of a group to the other groups, and remove it
    Remove {
        /// The number of the group
        group: u32,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Move slots to another group, or a replica of a group to another member
    Move(Move),
    /// Spread the slots evenly over the groups, and the replicas and leaders over the members
    Rebalance {
        /// Move all replicas away from these members, given by name or id
        #[arg(long, value_name = "MEMBER,…", value_delimiter = ',')]
        without: Vec<String>,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Undo the moves of slots and replicas that have not committed
    Cancel(ChangeOptions),
    /// Wait until all changes are complete and all replicas run; fail if one stays missing for 30 seconds
    Wait(RequestOptions),
}

#[derive(clap::Args, Debug)]
#[command(group = ArgGroup::new("subject").args(["slots", "group"]).required(true))]
struct Move {
    /// The slots to move, such as 0-99,200
    #[arg(long)]
    slots: Option<Slots>,
    /// The group of which to move a replica
    #[arg(long, requires = "from")]
    group: Option<u32>,
    /// The member that gives up the replica, by name or id
    #[arg(long, value_name = "MEMBER", conflicts_with = "slots")]
    from: Option<String>,
    /// The group that gets the slots, or the member that gets the replica
    #[arg(long, value_name = "GROUP|MEMBER")]
    to: String,
    #[command(flatten)]
    options: ChangeOptions,
}

#[derive(clap::Args, Debug)]
struct ChangeOptions {
    /// Return once the cluster has accepted the change; `dkv shard wait` waits for it later
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    request: RequestOptions,
}

#[derive(Serialize)]
struct KeyJson<'a> {
    key: &'a str,
    slot: u16,
    group: u32,
    replicas: Vec<String>,
}

#[derive(Serialize)]
struct ChangeJson {
    /// The version of the map that has the change.
    version: u64,
    complete: bool,
    /// The new group.
    #[serde(skip_serializing_if = "Option::is_none")]
    group: Option<u32>,
    /// After `cancel`: whether there was something to undo.
    #[serde(skip_serializing_if = "Option::is_none")]
    cancelled: Option<bool>,
}

#[derive(Debug, thiserror::Error)]
enum ListError {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error("the member's map has no group for slot {0}")]
    NoOwner(u16),
}

#[derive(Debug, thiserror::Error)]
enum WaitError {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error("not all replicas run: {}. Run `dkv doctor`", .0.join("; "))]
    MissingReplicas(Vec<String>),
}

pub(super) fn shard(Arguments { command }: &Arguments) -> ExitCode {
    let (action, options) = match command {
        Command::List { wanted, options } => return run(list(wanted.as_deref(), options)),
        Command::Wait(options) => return block_on(change(None, options, true)),
        Command::Cancel(options) => (Action::Cancel(()), options),
        Command::Add(options) => (Action::Add(()), options),
        Command::Remove { group, options } => (Action::Remove(*group), options),
        Command::Rebalance { without, options } => (Action::RebalanceWithout(without.join(",")), options),
        Command::Move(Move { slots: Some(slots), to, options, .. }) => match to.parse() {
            Ok(to) => (Action::MoveSlots(MoveSlots { slots: slots.to_string(), to }), options),
            Err(_) => {
                return fail(
                    crate::cli::output::USAGE,
                    &format_args!("slots move to a group, and {to:?} is not a number"),
                );
            }
        },
        Command::Move(Move { group, from, to, options, .. }) => {
            let (group, from) = group.zip(from.clone()).expect("clap requires both without --slots");
            (Action::MoveReplica(MoveReplica { group, from, to: to.clone() }), options)
        }
    };
    block_on(change(Some(action), &options.request, !options.no_wait))
}

async fn list(key: Option<&str>, options: &RequestOptions) -> Result<Vec<u8>, ListError> {
    let report: ClusterReport = submit(&options.endpoints, method::shards::LIST, ()).await?;
    let Some(key) = key else { return Ok(options.output(&report, report.to_string())) };
    let slot = slot_of(key.as_bytes());
    let has_slot = |slots: &str| slots.parse().is_ok_and(|slots: Slots| slots.contains(slot));
    let owner = report.groups.iter().find(|group| has_slot(&group.slots)).ok_or(ListError::NoOwner(slot))?;
    let group = owner.group;
    let replicas = Vec::from_iter(owner.replicas.iter().map(|replica| replica.label()));
    let text = format!("slot {slot}, group {group}, on {}\n", replicas.join(", "));
    Ok(options.output(&KeyJson { key, slot, group, replicas }, text))
}

/// Submits `action`, if there is one, and then waits.
async fn change(action: Option<Action>, options: &RequestOptions, waits: bool) -> ExitCode {
    let members = &options.endpoints;
    let is_new = action.is_some();
    let is_cancel = action == Some(Action::Cancel(()));
    let moves_slots = !is_cancel && !matches!(action, Some(Action::MoveReplica(_)));
    let accepted = match action {
        Some(_) => submit(members, method::shards::CHANGE, ChangeRequest { action }).await,
        None => Ok(ChangeResponse::default()),
    };
    let accepted = match accepted {
        Ok(accepted) => accepted,
        Err(error) => return fail(FAILED, &error),
    };
    let ChangeResponse { mut version, group, mut is_unchanged, .. } = accepted;
    if waits && !is_unchanged {
        let mut interrupts = match signal(SignalKind::interrupt()) {
            Ok(interrupts) => interrupts,
            Err(error) => return fail(FAILED, &error),
        };
        tokio::select! {
            reached = wait(members, version, is_new) => match reached {
                Ok([first, last]) => {
                    let of_slots = cancelled_slots(is_new.then_some(version), &first, &last).filter(|_| moves_slots);
                    if let Some(reason) = of_slots.or_else(|| cancelled_replica(&accepted.departures, &last)) {
                        return fail(FAILED, &format_args!("the change was not completed: {reason}"));
                    }
                    last.notes().iter().for_each(|note| warn(note));
                    is_unchanged = !first.moves.is_empty() && last.cancellation.is_none();
                    version = last.version;
                }
                Err(error) => return fail(FAILED, &error),
            },
            _ = interrupts.recv() => {
                let message = "stopped waiting. The cluster continues the change, and `dkv shard wait` follows it";
                return fail(interrupt::STATUS, &message);
            }
        }
    }
    let group = (group != 0).then_some(group);
    let text = match (group, waits) {
        _ if is_cancel && is_unchanged => {
            "Nothing was cancelled: no change is under way, or it has committed.\n".to_owned()
        }
        (_, true) if is_cancel => "The change is cancelled. Moves that had committed stay.\n".to_owned(),
        (Some(group), true) => format!("Added group {group}.\n"),
        (Some(group), false) => {
            format!("The cluster is adding group {group}. `dkv shard wait` follows it.\n")
        }
        (None, true) if is_new => "The change is complete.\n".to_owned(),
        (None, true) => "All changes are complete.\n".to_owned(),
        (None, false) => "The cluster has accepted the change. `dkv shard wait` follows it.\n".to_owned(),
    };
    let output = options.output(
        &ChangeJson { version, complete: waits, group, cancelled: is_cancel.then_some(!is_unchanged) },
        text,
    );
    print(&output).err().unwrap_or(ExitCode::SUCCESS)
}

/// Why the slots did not move, between the reports `first` and `last`. `accepted` is the map's version with the command's
/// own change. A command that only waits does not fail for an operator's cancellation.
fn cancelled_slots(accepted: Option<u64>, first: &ClusterReport, last: &ClusterReport) -> Option<String> {
    let found = last.cancellation.as_ref().filter(|it| accepted.is_some() || it.is_automatic)?;
    let is_recent = found.version > accepted.unwrap_or(first.version) || !first.moves.is_empty();
    is_recent.then(|| found.reason.clone())
}

/// Names a replica that should have left its member, and has not.
fn cancelled_replica(departures: &[Departure], last: &ClusterReport) -> Option<String> {
    departures.iter().find_map(|&Departure { group, member_id }| {
        let member = last.group(group)?.kept_by(member_id)?.label();
        Some(format!("the move of a replica was cancelled, and group {group} stays on {member}"))
    })
}

/// What `shard wait` waits for that may never happen, given the report's `notes`.
fn obstacles(report: &ClusterReport, notes: &[String]) -> Vec<String> {
    // A change and a new member end by themselves. A replica that is down may never come back.
    let is_busy = !report.changes().is_empty() || report.groups.iter().any(|group| group.expects_member);
    if !is_busy {
        return notes.to_vec();
    }
    // A group that has lost its majority completes no change.
    let leaderless = report.groups.iter().filter(|group| group.leader().is_none());
    leaderless.map(|group| format!("group {} has no leader", group.group)).collect()
}

/// Prints the progress until a map of `version` or later has no change under way. Returns the first report and the last.
/// After the command's own change, this outlasts an outage of all members. Without one, it also waits until every
/// group has all its replicas, because an operator takes the next member down after it.
async fn wait(
    members: &Endpoints,
    mut version: u64,
    has_changed: bool,
) -> Result<[ClusterReport; 2], WaitError> {
    let mut failover = Failover::new(members);
    if has_changed {
        failover.succeeded();
    }
    let mut printed: Option<(Vec<String>, Instant)> = None;
    let mut first: Option<ClusterReport> = None;
    let mut missing: Option<(Vec<String>, Instant)> = None;
    loop {
        match failover.call::<_, ClusterReport>(method::shards::LIST, ()).await {
            // This member lags.
            Ok(report) if report.version < version => failover.rotate(),
            Ok(report) => {
                let mut changes = report.changes();
                let first = first.get_or_insert_with(|| report.clone());
                if !has_changed {
                    let notes = report.notes_since(Some(first));
                    let obstacles = obstacles(&report, &notes);
                    missing.take_if(|(last, _)| obstacles.is_empty() || *last != obstacles);
                    let (_, since) = missing.get_or_insert_with(|| (obstacles.clone(), Instant::now()));
                    if since.elapsed() >= MISSING_MAX {
                        return Err(WaitError::MissingReplicas(obstacles));
                    }
                    changes.extend(notes);
                }
                if changes.is_empty() {
                    return Ok([first.clone(), report]);
                }
                version = report.version;
                let is_due = |(last, at): &(Vec<String>, Instant)| {
                    at.elapsed() >= if *last == changes { SILENCE_MAX } else { PROGRESS_INTERVAL }
                };
                if printed.as_ref().is_none_or(is_due) {
                    drop(writeln!(io::stderr(), "{}", changes.join("\n")));
                    printed = Some((changes, Instant::now()));
                }
            }
            Err(error) => {
                if let Some(error) = failover.recover(error).await? {
                    warn(&format_args!("{error}; reconnecting"));
                }
                continue;
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::proto::dkv::GroupReport;

    #[test]
    fn a_change_is_no_reason_to_wait_for_a_group_without_a_leader() {
        let group = GroupReport { group: 1, is_moving_replicas: true, ..GroupReport::default() };
        let report = ClusterReport { groups: vec![group], ..ClusterReport::default() };
        assert_eq!(obstacles(&report, &[]), ["group 1 has no leader"]);
    }
}
