//! What `dkv undo` prints: a line for each key, and the totals.

use std::collections::BTreeMap;
use std::io;
use std::process::ExitCode;

use serde::Serialize;

use crate::cli::output::{FAILED, escape, print};
use crate::cli::request::{RequestOptions, TextOrBytes};
use crate::cli::undo::{Action, Plan, Policy, Progress};
use crate::core::machine::Usage;

/// How many keys are listed for each kind of write, and of those that exist, unless all are wanted.
const LISTED_MAX: u64 = 10;

const WRITES: [Action; 3] = [Action::Create, Action::Change, Action::Delete];

/// The reasons to leave a key alone, each with its remedy.
const REASONS: [(Action, &str); 6] = [
    (Action::Exists, "that exist, but not as they were (--only-missing keeps them)"),
    (Action::WrittenAgain, "written again after the mistake (--overwrite reverts them too)"),
    (Action::LeaseEnded, "whose lease has ended (--drop-ended-leases brings them back as permanent keys)"),
    (Action::NotInBackup, "created after the backup and changed by the mistake (try a later backup)"),
    (Action::Conflict, "written by another client during the undo"),
    (Action::TooLarge, "too large for a transaction (raise the members' --max-request-bytes)"),
];

#[derive(Serialize)]
struct KeyJson<'a> {
    action: Action,
    key: TextOrBytes<'a>,
    drops_lease: bool,
}

#[derive(Serialize)]
struct TotalsJson<'a> {
    dry_run: bool,
    totals: &'a BTreeMap<Action, u64>,
}

pub(super) struct Report<'a> {
    options: &'a RequestOptions,
    is_dry_run: bool,
    /// The keys of each action. The writes are those that are done, or in a dry run those that are planned.
    totals: BTreeMap<Action, u64>,
    planned: u64,
    /// The planned writes that have an outcome.
    settled: u64,
}

impl<'a> Report<'a> {
    pub(super) fn new(options: &'a RequestOptions, is_dry_run: bool) -> Report<'a> {
        let actions = WRITES.into_iter().chain(REASONS.map(|(action, _)| action));
        Report {
            options,
            is_dry_run,
            totals: actions.map(|action| (action, 0)).collect(),
            planned: 0,
            settled: 0,
        }
    }

    /// The number of keys that the plan would write.
    pub(super) fn planned(&self) -> u64 {
        self.planned
    }

    /// Lists the plan. Returns about how much its writes add to the store.
    pub(super) fn show_plan(&mut self, plan: &Plan<'_>, policy: Policy) -> io::Result<u64> {
        let lists_all = self.is_dry_run || self.options.json;
        let mut key = Vec::new();
        let mut added_bytes = 0;
        let mut unlisted = 0;
        while let Some(facts) = plan.next(&mut key)? {
            let Some(action) = policy.action(&facts) else { continue };
            let written = facts.old.filter(|_| action.writes());
            let drops_lease = written.is_some_and(|old| old.has_lease_ended);
            // A put adds the key and its event.
            let cost = |value_bytes| 2 * Usage::of_key(key.len(), 0) + value_bytes;
            added_bytes += written.map_or(0, |old| cost(old.length_bytes));
            let is_obstacle = !action.writes() && action != Action::Exists;
            if self.count(action) <= LISTED_MAX || lists_all || drops_lease || is_obstacle {
                self.show_key(&key, action, drops_lease)?;
            } else {
                unlisted += 1;
            }
        }

        let [create, change, delete] = WRITES.map(|action| self.totals[&action]);
        self.planned = create + change + delete;
        let mut text = String::from_iter(
            (unlisted > 0).then(|| format!("and {unlisted} more, which --dry-run lists\n")),
        );
        text += &match self.totals.values().sum::<u64>() {
            _ if key.is_empty() => {
                "Nothing to undo: no old state of such a key was found. Check the revision, --prefix and any backup.\n".to_owned()
            }
            0 => "Nothing to undo: the keys that were found are back already.\n".to_owned(),
            _ => format!(
                "Keys to create: {create}, to change: {change}, to delete: {delete}.\n{}",
                self.left_alone()
            ),
        };
        if !self.options.json {
            self.show(text.as_bytes())?;
        }
        if !self.is_dry_run {
            self.totals.extend(WRITES.map(|action| (action, 0)));
        }
        Ok(added_bytes)
    }

    /// Takes the outcome of a planned write.
    pub(super) fn record(&mut self, key: &[u8], action: Action, progress: Progress<'_>) {
        self.count(action);
        self.settled += 1;
        progress(format_args!("writing: {} of {} keys", self.settled, self.planned));
        if !action.writes() {
            // A lost output is no reason to stop halfway. The totals will fail too.
            drop(self.show_key(key, action, false));
        }
    }

    /// Prints the totals, and returns the exit status.
    pub(super) fn conclude(&self) -> io::Result<ExitCode> {
        let [created, changed, deleted] = WRITES.map(|action| self.totals[&action]);
        let text = format!(
            "Keys created: {created}, changed: {changed}, deleted: {deleted}.\n{}",
            self.left_alone()
        );
        let object = TotalsJson { dry_run: self.is_dry_run, totals: &self.totals };
        self.show(&self.options.output(&object, if self.settled > 0 { &text } else { "" }))?;
        Ok(if self.totals[&Action::TooLarge] > 0 { ExitCode::from(FAILED) } else { ExitCode::SUCCESS })
    }

    /// Says what a failure has left.
    pub(super) fn unfinished(&self) -> String {
        format!(
            "At least {} of {} keys are done. Remove the cause, and run the command again while the history or a backup has the values",
            self.settled, self.planned
        )
    }

    fn count(&mut self, action: Action) -> u64 {
        let total = self.totals.entry(action).or_default();
        *total += 1;
        *total
    }

    fn left_alone(&self) -> String {
        let found = REASONS.iter().filter(|(action, _)| self.totals[action] > 0);
        found.map(|(action, reason)| format!("Left alone: {} {reason}.\n", self.totals[action])).collect()
    }

    fn show_key(&self, key: &[u8], action: Action, drops_lease: bool) -> io::Result<()> {
        let label = match action {
            Action::Create => "create",
            Action::Change => "change",
            Action::Delete => "delete",
            Action::Exists => "exists",
            Action::WrittenAgain => "written again",
            Action::LeaseEnded => "lease ended",
            Action::NotInBackup => "not in backup",
            Action::Conflict => "conflict",
            Action::TooLarge => "too large",
        };
        let remark = if drops_lease { "  (permanent, because its lease has ended)" } else { "" };
        let text = format!("{label:<13}  {}{remark}\n", escape::key(key));
        self.show(&self.options.output(&KeyJson { action, key: TextOrBytes::of(key), drops_lease }, text))
    }

    fn show(&self, output: &[u8]) -> io::Result<()> {
        match print(output) {
            // A closed pipe must not look like a finished undo, so the undo goes on without its reader.
            Err(status) if status != ExitCode::SUCCESS => {
                Err(io::Error::other("the list of keys is incomplete"))
            }
            _ => Ok(()),
        }
    }
}
