//! The merge of a run's shards equals the unsharded report, and a merge refuses anything but those shards.
//!
//! `tests/it/lab/sim_command.rs` tests the same equality for `dkv sim`.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use dkv::sim::split::Shard;
use dkv_models::configurations::{Set, of_set};
use serde_json::{Value, json};

use crate::programs::kill;

const CHECK: &str = "check --config quick-swap --config quick-lost-again --config quick-window --config tree \
                     --config quick-late-append";
const TINY_CHECK: &str = "check --config quick-swap --config quick-lost-again";

/// Exit status, standard output and standard error.
type Output = (Option<i32>, String, String);

/// The working directory of one test.
struct Folder(PathBuf);

impl Folder {
    fn new(name: &str) -> Folder {
        let path =
            PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(format!("shards-{name}-{}", std::process::id()));
        fs::create_dir_all(&path).expect("the folder can be created");
        Folder(path)
    }

    fn model(&self, arguments: &str) -> Output {
        let mut command = Command::new(env!("CARGO_BIN_EXE_dkv-models"));
        let output = command.current_dir(&self.0).args(arguments.split(' ')).output().expect("it starts");
        let text = |bytes| String::from_utf8(bytes).expect("the output is UTF-8");
        (output.status.code(), text(output.stdout), text(output.stderr))
    }

    fn read(&self, file: &str) -> String {
        fs::read_to_string(self.0.join(file)).expect("the report was written")
    }

    fn write(&self, file: &str, text: &str) {
        fs::write(self.0.join(file), text).expect("the folder is writable");
    }

    /// Runs the shards, which write the files `1` to `count`. Returns their exit statuses.
    fn shards(&self, run: &str, count: u16) -> Vec<Option<i32>> {
        (1..=count)
            .map(|number| self.model(&format!("{run} --shard {number}/{count} --report {number}")).0)
            .collect()
    }

    /// Asserts that four shards merge into the unsharded report, with this exit status. Returns the report.
    fn assert_equal(&self, run: &str, status: i32) -> Value {
        let (whole_status, out, err) = self.model(&format!("{run} --threads 2 --report whole"));
        assert_eq!(whole_status, Some(status), "{out}{err}");
        assert_eq!(self.shards(&format!("{run} --threads 1"), 4).into_iter().max(), Some(Some(status)));
        let (merged_status, merged, err) = self.model("merge 3 1 4 2 --json");
        assert_eq!(merged_status, Some(status), "{err}");
        assert_eq!(merged, self.read("whole"));
        serde_json::from_str(&merged).expect("it is JSON")
    }

    fn assert_refused(&self, arguments: &str, status: i32, reason: &str) {
        let (actual, out, err) = self.model(arguments);
        assert_eq!(actual, Some(status), "{arguments}: {out}{err}");
        assert!(err.contains(reason), "{arguments}: {err}");
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

fn all_shards(count: u16) -> impl Iterator<Item = Shard> {
    (1..=count).map(move |number| format!("{number}/{count}").parse().expect("it is a shard"))
}

#[test]
#[ignore = "gate"]
fn four_shards_of_check_equal_the_whole() {
    let report = Folder::new("check").assert_equal(CHECK, 0);
    assert_eq!((&report["planned"], &report["finished"]), (&json!(5), &json!(5)));
    assert_eq!(report["results"]["quick-swap"]["verdict"], "holds");
    assert_eq!(report["results"]["tree"]["verdict"], "holds");
}

#[test]
fn four_shards_of_bugs_equal_the_whole() {
    let run = "bugs minority-is-enough answered-on-append term-forgotten vote-kept vote-erased";
    let report = Folder::new("bugs").assert_equal(run, 0);
    assert_eq!((&report["finished"], &report["results"]["vote-kept"]["found"]), (&json!(5), &json!(true)));
}

#[test]
fn four_shards_of_simulate_equal_the_whole() {
    let run = "simulate quick quick-disk quick-swap quick-late-append quick-lost-again --seed 3 --steps 5000";
    let report = Folder::new("simulate").assert_equal(run, 0);
    assert_eq!(report["finished"], 5);
    assert!(report["results"]["quick"]["steps"].as_u64() >= Some(5_000), "{report}");
}

/// Two configurations also leave two of the four shards empty.
#[test]
fn a_violation_in_one_shard_fails_the_merge() {
    let folder = Folder::new("violation");
    for run in ["check --config quick --config quick-swap", "simulate quick quick-swap --steps 100"] {
        let report = folder.assert_equal(&format!("{run} --bug minority-is-enough"), 1);
        assert!(report["failures"]["quick"].is_string(), "{report}");
        let (_, out, _) = folder.model("merge 1 2 3 4");
        assert!(out.contains("FAILED quick: committed_on_quorum"), "{out}");
    }
}

#[test]
fn a_merge_refuses_anything_but_the_shards_of_one_run() {
    let folder = Folder::new("refusals");
    assert_eq!(folder.shards(TINY_CHECK, 2), [Some(0), Some(0)]);
    assert_eq!(folder.model("merge 1 2").0, Some(0));
    folder.assert_refused("merge 1", 2, "missing shards: 2/2");
    folder.assert_refused("merge 1 2 1", 2, "shard 1/2 is given twice");
    folder.assert_refused("merge 1 absent", 2, "cannot read absent");

    for (run, status, reason) in [
        (format!("{TINY_CHECK} --shard 2/3"), 2, "different shard counts (1/2 and 2/3)"),
        (format!("{TINY_CHECK} --shard 2/2 --bug vote-kept"), 2, "bug is null and \"vote-kept\""),
        (format!("{TINY_CHECK} --shard 2/2 --budget crashes=0"), 2, "budgets is {} and {\"crashes\":0}"),
        ("check --config quick-swap --shard 2/2".to_owned(), 2, "different configurations"),
        ("bugs vote-kept --shard 2/2".to_owned(), 2, "different commands (check and bugs)"),
        (format!("{TINY_CHECK} --shard 2/2 --states-max 5"), 3, "shard 2/2 in other is truncated"),
    ] {
        folder.model(&format!("{run} --report other"));
        folder.assert_refused("merge 1 other", status, reason);
    }

    let second = folder.read("2");
    let edited = |key: &str, value: Value| {
        let mut report: Value = serde_json::from_str(&second).expect("it is JSON");
        report[key] = value;
        report.to_string()
    };
    for (text, reason) in [
        (edited("source", json!("0123456789abcdef")), "different source code"),
        (edited("finished", json!(0)), "they hold 1 results of 2"),
        (edited("shard", json!("3/2")), "other has an invalid shard"),
        (second[..second.len() / 2].to_owned(), "other is cut off"),
        (String::new(), "other is empty"),
        (folder.model(&format!("{TINY_CHECK} --json")).1, "other is not a report"),
    ] {
        folder.write("other", &text);
        folder.assert_refused("merge 1 other", 2, reason);
    }
}

#[cfg(unix)]
#[test]
fn a_stopped_run_leaves_no_report_that_passes() {
    use std::io::{BufRead as _, BufReader};
    use std::process::Stdio;

    let folder = Folder::new("stopped");
    for (signal, status, reason) in [("-INT", 3, "is truncated"), ("-KILL", 2, "is empty")] {
        assert_eq!(folder.shards(TINY_CHECK, 1), [Some(0)]);
        let mut command = Command::new(env!("CARGO_BIN_EXE_dkv-models"));
        command.args("simulate quick --seconds 600 --threads 1 --report 1".split(' ')).current_dir(&folder.0);
        let mut child = command.stdout(Stdio::piped()).spawn().expect("it starts");
        // The table's head is printed after the interrupt handler is installed.
        let mut out = BufReader::new(child.stdout.take().expect("it is piped"));
        out.read_line(&mut String::new()).expect("the output is readable");
        let killed = kill().arg(signal).arg(child.id().to_string()).status();
        assert!(killed.expect("the shell starts").success());
        child.wait().expect("it ends");
        folder.assert_refused("merge 1", status, reason);
    }
}

#[test]
fn bad_arguments_are_refused_before_the_work() {
    let folder = Folder::new("arguments");
    for shard in ["0/4", "5/4", "1/0", "4", "1/2/3", "a/b", "1/1025"] {
        folder.assert_refused(&format!("{TINY_CHECK} --shard {shard}"), 2, "expected I/N");
    }
    for run in ["check", "bugs", "simulate"] {
        folder.assert_refused(
            &format!("{run} --report absent/report"),
            2,
            "cannot write the report absent/report",
        );
    }
}

#[test]
fn ranges_cover_every_seed_once_and_evenly() {
    for (total, count) in [(0, 1), (3, 4), (10, 4), (u64::MAX, 1_024)] {
        let mut next = 0;
        for range in all_shards(count).map(|shard| shard.range(total)) {
            assert_eq!(range.start, next);
            assert!((range.end - range.start).abs_diff(total / u64::from(count)) <= 1, "{range:?}");
            next = range.end;
        }
        assert_eq!(next, total);
    }
}

#[test]
fn four_shards_divide_the_deep_set_evenly() {
    let costs =
        of_set(Set::Deep).into_iter().map(|it| (it.name, it.pinned.map_or(0, |(_, steps)| steps as u64)));
    let mut all: Vec<_> = costs.collect();
    let parts: Vec<_> = all_shards(4).map(|shard| shard.select(all.clone(), |(_, cost)| *cost)).collect();
    let load = |part: &[(&str, u64)]| part.iter().map(|(_, cost)| cost).sum::<u64>();
    // No division does better than an equal share, or than the largest configuration alone.
    let best = all.iter().map(|(_, cost)| *cost).fold(load(&all) / 4, u64::max);
    assert!(parts.iter().all(|part| load(part) <= best + best / 20), "{parts:?}");
    let mut together = parts.concat();
    together.sort_unstable();
    all.sort_unstable();
    assert_eq!(together, all);
}
