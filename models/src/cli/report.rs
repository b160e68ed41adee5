//! The report that `--report` writes, and the merge of the reports of a run's shards.
//!
//! A report holds no times and no memory sizes, so the merge of all shards equals the report of the unsharded
//! run. `dkv sim` writes the same format (`src/lab/campaign/report.rs`), and its tests include this file.

use std::collections::{BTreeMap, BTreeSet};

use dkv::sim::split::Shard;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The results of one shard, or of a whole run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Report {
    /// `check`, `bugs`, `simulate` or `sim`.
    pub(crate) command: String,
    /// The digest of the program's source.
    pub(crate) source: String,
    /// The options that determine the results.
    pub(crate) options: BTreeMap<String, Value>,
    /// `I/N`.
    pub(crate) shard: String,
    /// The number of configurations, bugs or seeds in all shards together.
    pub(crate) planned: u64,
    /// The number that this shard finished.
    pub(crate) finished: u64,
    /// Whether an interrupt, a cap or earlier failures left some of this shard's work undone.
    pub(crate) truncated: bool,
    /// Why a configuration, bug or seed failed, by its name.
    pub(crate) failures: BTreeMap<String, String>,
    /// The result of each configuration or bug, by its name.
    pub(crate) results: BTreeMap<String, Value>,
    /// Counters that a merge adds, modulo 2^64.
    pub(crate) sums: BTreeMap<String, u64>,
    /// Counters of which a merge keeps the largest.
    pub(crate) maxima: BTreeMap<String, u64>,
    /// Coverage points that were not reached. A merge keeps those that every shard missed.
    pub(crate) never_seen: BTreeSet<String>,
    /// Events that occurred although they are declared impossible.
    pub(crate) seen_though_impossible: BTreeSet<String>,
}

impl Report {
    /// Reads the content of a report file. The error continues a sentence that starts with the file's name.
    pub(crate) fn parse(bytes: &[u8]) -> Result<Report, String> {
        serde_json::from_slice(bytes).map_err(|error| match error.is_eof() {
            true if bytes.is_empty() => "is empty: its run was killed or has not finished".to_owned(),
            true => "is cut off: copy it again, or run its shard again".to_owned(),
            false => format!("is not a report written by --report: {error}"),
        })
    }

    /// One line of JSON, with the keys in alphabetical order.
    pub(crate) fn line(&self) -> String {
        serde_json::to_value(self).expect("every key is a string").to_string()
    }

    /// Describes the first difference which shows that two reports come from different runs.
    fn difference(&self, other: &Report) -> Option<String> {
        if self.command != other.command {
            return Some(format!("different commands ({} and {})", self.command, other.command));
        }
        if self.source != other.source {
            return Some(format!(
                "different source code (digests {} and {}); build every shard from the same commit, without \
                 local changes",
                self.source, other.source
            ));
        }
        let mut names = self.options.keys().chain(other.options.keys());
        let name = names.find(|name| self.options.get(*name) != other.options.get(*name))?;
        Some(match [self, other].map(|report| report.options.get(name).unwrap_or(&Value::Null)) {
            [Value::Array(_), _] => format!("different options: they select different {name}"),
            [one, other] => format!("different options: {name} is {one} and {other}"),
        })
    }

    fn add(&mut self, other: &Report) {
        self.finished = self.finished.saturating_add(other.finished);
        self.truncated |= other.truncated;
        self.failures.extend(other.failures.clone());
        self.results.extend(other.results.clone());
        for (name, count) in &other.sums {
            let sum = self.sums.entry(name.clone()).or_default();
            *sum = sum.wrapping_add(*count);
        }
        for (name, count) in &other.maxima {
            let maximum = self.maxima.entry(name.clone()).or_default();
            *maximum = (*maximum).max(*count);
        }
        self.never_seen.retain(|name| other.never_seen.contains(name));
        self.seen_though_impossible.extend(other.seen_though_impossible.clone());
    }

    /// The exit status of a merge. A failure takes precedence over a truncation.
    pub(crate) fn status(&self) -> u8 {
        match (self.failures.is_empty(), self.truncated) {
            (false, _) => 1,
            (true, true) => 3,
            (true, false) => 0,
        }
    }
}

/// Merges reports, which come with their file names. Fails unless they are exactly the shards of one run.
pub(crate) fn merge(files: &[(String, Report)]) -> Result<Report, String> {
    let shard_of = |(file, report): &(String, Report)| {
        report.shard.parse::<Shard>().map_err(|error| format!("{file} has an invalid shard: {error}"))
    };
    let [head @ (first_file, first), rest @ ..] = files else { return Err("no reports to merge".to_owned()) };
    let first_shard = shard_of(head)?;
    let count = first_shard.count();
    let mut seen = BTreeMap::from([(first_shard.number(), first_file)]);
    let mut merged = Report { shard: Shard::WHOLE.to_string(), ..first.clone() };

    for entry @ (file, report) in rest {
        let shard = shard_of(entry)?;
        if let Some(difference) = first.difference(report) {
            return Err(format!("{first_file} and {file} are of {difference}"));
        }
        if shard.count() != count {
            return Err(format!(
                "{first_file} and {file} have different shard counts ({first_shard} and {shard})"
            ));
        }
        if let Some(earlier) = seen.insert(shard.number(), file) {
            return Err(format!("shard {shard} is given twice, in {earlier} and {file}"));
        }
        merged.add(report);
    }

    let missing = (1..=count).filter(|number| !seen.contains_key(number));
    let missing: Vec<String> = missing.map(|number| format!("{number}/{count}")).collect();
    if !missing.is_empty() {
        return Err(format!("missing shards: {}", missing.join(", ")));
    }
    let Report { finished, planned, .. } = merged;
    if !merged.truncated && finished != planned {
        return Err(format!("the shards do not add up: they hold {finished} results of {planned}"));
    }
    Ok(merged)
}
