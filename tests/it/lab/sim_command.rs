//! Tests the output and argument checks of `dkv sim`, and that the numbers of threads and shards do not affect its
//! results. The `coverage` module tests what the simulation reaches.

use std::process::Stdio;

use serde_json::Value;

use self::report::{Report, merge};
use crate::kit::{Scratch, dkv};

/// The merge of `cargo model merge`, whose binary these tests cannot run.
#[path = "../../../models/src/cli/report.rs"]
mod report;

/// Exit status, standard output, standard error.
fn sim(arguments: &[&str]) -> (Option<i32>, String, String) {
    let output = dkv(&["sim"])
        .args(arguments)
        .stdin(Stdio::null())
        .output()
        .unwrap_or_else(|error| panic!("the simulation starts: {error}"));
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap_or_else(|error| panic!("{error}"));
    (output.status.code(), text(output.stdout), text(output.stderr))
}

/// The JSON summary of a few short seeds, without the speed, which depends on the machine.
fn object(arguments: &[&str]) -> Value {
    let (status, out, err) = sim(&[&["--seeds", "4", "--steps", "150", "--json"], arguments].concat());
    assert_eq!(status, Some(0), "{err}");
    assert_eq!(out.lines().count(), 1, "{out}");
    let mut object: Value = serde_json::from_str(&out).unwrap_or_else(|error| panic!("{error}: {out}"));
    let speed = object.as_object_mut().and_then(|fields| fields.remove("speed"));
    assert!(speed.is_some_and(|speed| speed["steps_per_second_per_core"].is_u64()), "{out}");
    object
}

#[test]
fn a_replay_of_servers_refuses_turns_beyond_its_rounds() {
    let replay =
        |turns| sim(&["servers", "--seeds", "1", "--features", "none", "--rounds", "1", "--turns", turns]);
    let (status, out, err) = replay("3,990-999");
    assert!(status == Some(0) && out.ends_with("no property was violated\n"), "{out}{err}");
    for turns in ["1000", "3,990-1000"] {
        let (status, _, err) = replay(turns);
        assert!(status == Some(2) && err.contains("goes beyond --rounds 1"), "{err}");
    }
}

#[test]
fn a_summary_says_what_was_done() {
    let (status, out, err) = sim(&["--seed", "0x10", "--seeds", "3", "--steps", "100", "--coverage"]);
    assert_eq!(status, Some(0), "{err}");
    let starts = |line: &str| out.lines().any(|found| found.starts_with(line));
    for line in ["seeds         3 (16 to 18)", "steps ", "speed ", "virtual time", "rounds ", "max recovery"]
    {
        assert!(starts(line), "{line:?} in {out}");
    }
    for line in
        ["committed ", "terms ", "operations ", "failures      none", "faults", "coverage points", "messages"]
    {
        assert!(starts(line), "{line:?} in {out}");
    }
    assert!(out.contains("NEVER"), "such short runs miss some coverage points: {out}");
    assert!(!out.contains('\u{1b}') && !err.contains('\u{1b}'), "no terminal codes without a terminal");
}

#[test]
#[ignore = "gate"]
fn the_object_has_what_a_program_asks_for() {
    let object = object(&["--seed", "7"]);
    assert_eq!((&object["first_seed"], &object["seeds"]), (&Value::from(7), &Value::from(4)));
    for name in ["steps", "virtual_time_ms", "rounds", "committed", "terms", "operations", "calm_ms_max"] {
        assert!(object[name].as_u64().is_some_and(|count| count > 0), "{name} of {object}");
    }
    for name in ["answered", "reads", "longest_calm_ms", "seeds_in_part"] {
        assert!(object[name].is_u64(), "{name} of {object}");
    }
    assert_eq!(object["failures"], Value::Array(Vec::new()));
    assert_eq!(object["interrupted"], Value::Bool(false));
    let coverage = &object["coverage"];
    assert!(coverage["faults"]["Crash"].is_u64() && coverage["shapes"]["FigureEight"].is_u64(), "{coverage}");
    assert!(coverage["taken"]["AppendEntries"]["follower"].as_u64() > Some(0), "{coverage}");
}

#[test]
fn neither_time_nor_threads_change_the_object() {
    let one = object(&["--threads", "1"]);
    assert_eq!(one, object(&["--threads", "1"]));
    assert_eq!(one, object(&["--threads", "2"]));
    assert_eq!(one, object(&[]));
    assert_ne!(one["trace_hash"], object(&["--seed", "4"])["trace_hash"]);
}

#[test]
#[ignore = "gate"]
fn four_shards_equal_the_whole() {
    let scratch = Scratch::new("sim-shards");
    let run = |seed: &str, shard: &str| {
        let file = scratch.join(shard.replace('/', "-of-")).display().to_string();
        let options = ["--seed", seed, "--seeds", "22", "--steps", "100", "--coverage"];
        let (status, _, err) = sim(&[&options[..], &["--shard", shard, "--report", &file]].concat());
        assert_eq!(status, Some(0), "{err}");
        let text = std::fs::read_to_string(&file).expect("the report was written");
        (text.clone(), Report::parse(text.as_bytes()).expect("the report is valid"))
    };
    let (text, whole) = run("7", "1/1");
    let mut shards = ["3/4", "1/4", "4/4", "2/4"].map(|shard| (shard.to_owned(), run("7", shard).1));
    let merged = merge(&shards).expect("the shards are of one run");
    assert_eq!(format!("{}\n", merged.line()), text);
    assert_eq!((merged.status(), merged.sums["seeds"], merged.sums["servers.seeds"]), (0, 22, 3));
    assert!(merged.sums["coverage.taken.AppendEntries.follower"] > 0, "{text}");
    let misses_more = |(_, shard): &(String, Report)| shard.never_seen.len() > whole.never_seen.len();
    assert!(shards.iter().any(misses_more), "coverage is that of all shards together");

    shards[3].1 = run("8", "2/4").1;
    assert!(merge(&shards).is_err_and(|error| error.contains("seed is 7 and 8")));
}

/// The numbers of the steps that a replay printed.
fn numbers(out: &str) -> Vec<u64> {
    let numbers = out.lines().filter_map(|line| line.strip_prefix('#')?.split(' ').next()?.parse().ok());
    numbers.collect()
}

#[test]
fn a_replay_prints_every_step_of_the_same_run() {
    let (status, out, err) = sim(&["--replay", "5", "--steps", "200", "--trace"]);
    assert_eq!(status, Some(0), "{err}");
    let numbers = numbers(&out);
    let count = numbers.len() as u64;
    assert_eq!(numbers, (1..=count).collect::<Vec<_>>());
    assert!(out.contains(&format!("after step {count}:")), "{out}");
    assert!(out.contains(" deliver n") && out.contains(" call c"), "{out}");

    let (status, silent, err) = sim(&["--replay", "5", "--steps", "200"]);
    assert_eq!(status, Some(0), "{err}");
    let ending = |text: &str| text.split_once("after step").map(|(_, ending)| ending.to_string());
    assert_eq!(ending(&out), ending(&silent), "tracing does not change the run");

    let (_, searched, _) = sim(&["--seed", "5", "--seeds", "1", "--steps", "200"]);
    let hash = |text: &str| text.lines().find(|line| line.starts_with("trace hash")).map(str::to_string);
    assert!(hash(&silent).is_some() && hash(&silent) == hash(&searched), "{silent}{searched}");
}

#[test]
fn a_replay_ends_where_it_is_told_to() {
    let (status, out, err) = sim(&["--replay", "5", "--steps", "200", "--until", "40", "--trace"]);
    assert_eq!(status, Some(0), "{err}");
    let (_, whole, _) = sim(&["--replay", "5", "--steps", "200", "--trace"]);
    let count = numbers(&out).len();
    assert!((40..60).contains(&count), "the replay stops soon after the requested step: {count}");
    let steps = |text: &str| text.split_once("after step").map(|(steps, _)| steps.to_string());
    assert!(whole.starts_with(&steps(&out).expect("a replay prints its final state")), "{out}");

    let (_, silent, _) = sim(&["--replay", "5", "--steps", "200", "--until", "40"]);
    assert!(silent.contains(&format!("after step {count}:")), "{silent}");
}

#[test]
fn what_makes_no_sense_is_refused_with_a_reason() {
    let cases: &[(&[&str], &str)] = &[
        (&["--seed", "seven"], "decimal or 0x"),
        (&["--seed", "0x"], "decimal or 0x"),
        (&["--seed", "18446744073709551616"], "decimal or 0x"),
        (&["--seed", "18446744073709551615", "--seeds", "2"], "the largest seed, 18446744073709551615"),
        (&["--seeds", "0"], "0 is not in"),
        (&["--steps", "0"], "0 is not in"),
        (&["--threads", "0"], "0 is not in"),
        (&["--threads", "1000000"], "1000000 is not in"),
        (&["--until", "3"], "--replay"),
        (&["--trace"], "--replay"),
        (&["--replay", "1", "--seeds", "3"], "cannot be used with"),
        (&["--out", "there-is-no-such-directory"], "is not a directory"),
        (&["--shard", "5/4"], "expected I/N"),
        (&["--shard", "1/4", "--seeds", "3"], "needs at least 4 seeds"),
        (&["--replay", "1", "--shard", "1/2"], "cannot be used with"),
        (&["--report", "there-is-no-such-directory/report"], "cannot write the report"),
        (&["bench", "--repetitions", "0"], "0 is not in"),
        (&["--seed", "1", "bench"], "cannot be used with"),
        (&["brench"], "brench"),
    ];
    for (arguments, reason) in cases {
        let (status, out, err) = sim(arguments);
        assert_eq!(status, Some(2), "{arguments:?}: {err}");
        assert!(err.contains(reason) && !err.contains("panicked"), "{arguments:?}: {err}");
        assert_eq!(out, "", "{arguments:?}");
    }
}

#[test]
#[ignore = "gate"]
fn the_last_seeds_of_all_can_be_run() {
    let (status, out, err) = sim(&["--seed", "0xfffffffffffffffe", "--seeds", "2", "--steps", "10"]);
    assert_eq!(status, Some(0), "{err}");
    assert!(out.contains("(18446744073709551614 to 18446744073709551615)"), "{out}");
}

#[test]
fn a_measurement_is_one_object_too() {
    let (status, out, err) =
        sim(&["bench", "--steps", "100", "--seeds", "1", "--repetitions", "2", "--json"]);
    assert_eq!(status, Some(0), "{err}");
    let object: Value = serde_json::from_str(&out).unwrap_or_else(|error| panic!("{error}: {out}"));
    for shape in ["short", "long"] {
        assert!(object[shape]["steps_per_second_per_core"]["median"].is_u64(), "{object}");
        assert!(object[shape]["steps"].as_u64() >= Some(100), "{object}");
    }
}
