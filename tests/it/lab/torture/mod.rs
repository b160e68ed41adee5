//! `dkv torture` finds nothing in the real server, records what happened, and detects injected bugs.
//!
//! Real processes behave differently in each run, so a run that should find a bug gets several attempts.

// Compiled here, because the models implement the rules of another build of the library.
#[path = "../../../../models/src/bugs/mod.rs"]
#[allow(dead_code, unreachable_pub)]
mod bugs;
mod history;
mod mistaken;
mod regions;

use std::path::Path;
use std::{fs, thread};

use serde_json::Value;

use self::mistaken::{program_with, script};
use crate::kit::porcupine::porcupine_refuses;
use crate::kit::programs::skip;
use crate::kit::releases::assert_keys_remain;
use crate::kit::{Scratch, dkv, dkv_path};

/// Runs `dkv torture`, and returns its exit status and JSON summary.
fn torture(out: &Path, arguments: &[&str]) -> (Option<i32>, Value) {
    let mut torture = dkv(&["torture", "--json", "--out"]);
    torture.arg(out).args(arguments);
    let output = torture.output().unwrap_or_else(|error| panic!("{error}"));
    let stderr = String::from_utf8_lossy(&output.stderr);
    println!("{torture:?}: {}\n{stderr}", output.status);
    let summary = serde_json::from_slice(&output.stdout).unwrap_or_else(|error| panic!("{error}: {stderr}"));
    (output.status.code(), summary)
}

#[test]
#[ignore = "gate"]
fn what_ships_keeps_its_promises() {
    let scratch = Scratch::new("torture");
    let out = scratch.join("out");
    let (status, summary) = torture(&out, &["--seed", "1", "--minutes", "0.15"]);
    assert_eq!((status, &summary["findings"]), (Some(0), &Value::Array(Vec::new())), "{summary}");
    assert_eq!((&summary["seed"], &summary["members"]), (&1.into(), &3.into()));
    let answered = summary["answered"].as_u64().expect("the field is a number");

    let history = history::read(&out.join("history.jsonl"));
    assert_eq!(history.answered as u64, answered);
    assert!(history.faults > 0 && answered > 0, "{summary}");
    assert!(!porcupine_refuses(&history.operations), "Porcupine finds the history not linearizable");
    let checked = |what: &str| summary["checked"][what].as_u64().expect("the field is a number");
    assert!(checked("watches") > 0, "{summary}");
    assert!(summary["verdicts"]["polls"].as_u64() > Some(0), "{summary}");
    assert!(summary["enough"] == false || (checked("events") > 0 && checked("leases") > 0), "{summary}");
    let report = fs::read_to_string(out.join("report.html")).expect("there is a report");
    // How much happens in that time depends on the machine.
    let verdict = if summary["enough"] == true {
        ": <span class=good>no violation found"
    } else {
        "too few to rely on"
    };
    assert!(report.contains(verdict) && !report.contains("http"), "the report is self-contained");
    assert!(!out.join("n1").exists(), "a clean run removes the data directories");
}

#[test]
#[ignore = "gate"]
fn a_sharded_run_checks_transactions_while_slots_move() {
    let scratch = Scratch::new("torture-shards");
    let out = scratch.join("out");
    let arguments = "--seed 1 --minutes 0.1 --clients 2 --nodes 4 --shards 2 --faults kill,isolate";
    let (status, summary) = torture(&out, &arguments.split(' ').collect::<Vec<_>>());
    assert_keys_remain("torture-shards", &summary);
    // How much happens in that time depends on the machine.
    let count = |name: &str| summary["shards"][name].as_u64().expect("the field is a number");
    if ["cross_group_commits", "slot_moves", "audits"].into_iter().all(|name| count(name) > 0) {
        assert_eq!(status, Some(0), "{summary}");
        assert!(!out.join("n1").exists(), "the directories of the groups are removed too");
    } else {
        assert_eq!(
            (status, &summary["findings"][0]["what"]),
            (Some(1), &"too little was done".into()),
            "{summary}"
        );
    }
    let history = fs::read_to_string(out.join("history.jsonl")).expect("there is a history");
    assert_eq!(Some(history.matches("\"answer\":").count() as u64), summary["answered"].as_u64());
}

#[test]
#[ignore = "gate"]
fn a_sharded_run_fails_if_too_little_was_done() {
    let scratch = Scratch::new("torture-too-little");
    // This server refuses every transaction across groups, however fast the machine is.
    let server = script(&scratch.join("server"), &format!("exec '{}' \"$@\" --max-txn-ops 1", dkv_path()));
    let flags = "--seed 1 --minutes 0.01 --clients 1 --nodes 1 --shards 2 --faults slow --server";
    let mut arguments = Vec::from_iter(flags.split(' '));
    arguments.push(server.to_str().expect("the path is UTF-8"));
    let (status, summary) = torture(&scratch.join("out"), &arguments);
    assert_eq!(
        (status, &summary["findings"][0]["what"]),
        (Some(1), &"too little was done".into()),
        "{summary}"
    );
}

#[test]
#[ignore = "gate"]
fn storage_and_address_faults_are_injected_and_survived() {
    let run = |fault: &str| {
        let scratch = Scratch::new(fault);
        let arguments = ["--seed", "1", "--minutes", "0.1", "--clients", "2", "--faults", fault];
        let (status, summary) = torture(&scratch.join("out"), &arguments);
        assert_eq!(status, Some(0), "{summary}");
        let skipped = summary["skipped"].as_str().map(str::to_owned);
        assert!(skipped.is_some() || summary["faults"][fault].as_u64() > Some(0), "{summary}");
        let history = fs::read_to_string(scratch.join("out/history.jsonl")).expect("there is a history");
        assert!(!history.contains("could not be stopped"));
        skipped
    };
    let faults = [
        "stall",
        "damage-snapshot",
        "block-snapshot",
        "cross-addresses",
        "slow-disks",
        "thin-links",
        "burst",
    ];
    let skipped = thread::scope(|scope| {
        let runs = faults.map(|fault| scope.spawn(move || run(fault)));
        runs.map(|run| run.join().expect("the run passes"))
    });
    for reason in skipped.into_iter().flatten() {
        skip(&format!("needs all its faults: {reason}"));
    }
}

#[test]
#[ignore = "gate"]
fn a_majority_commits_under_partial_failures_of_the_network() {
    for fault in ["black-hole", "one-way-dials", "large-packets"] {
        let scratch = Scratch::new(fault);
        let arguments = ["--seed", "1", "--minutes", "0.1", "--clients", "2", "--faults", fault];
        let (status, summary) = torture(&scratch.join("out"), &arguments);
        assert_eq!(status, Some(0), "{summary}");
        assert!(summary["faults"][fault].as_u64() > Some(0), "{summary}");
    }
}

#[test]
#[ignore = "gate"]
fn the_small_disk_holds_the_log_of_many_bursts() {
    let scratch = Scratch::new("torture-bursts");
    let flags = "--seed 1 --minutes 0.4 --clients 2 --faults burst,full-disk";
    let (status, summary) = torture(&scratch.join("out"), &Vec::from_iter(flags.split(' ')));
    assert_eq!(status, Some(0), "{summary}");
    if let Some(reason) = summary["skipped"].as_str() {
        skip(&format!("needs all its faults: {reason}"));
    }
}

#[test]
fn members_on_disk_write_checkpoints_and_survive_kills() {
    let scratch = Scratch::new("torture-engines");
    let out = scratch.join("out");
    let arguments =
        "--seed 1 --minutes 0.1 --clients 2 --faults kill --snapshot-count 10 --engine memory,redb,fjall";
    let (status, summary) = torture(&out, &arguments.split(' ').collect::<Vec<_>>());
    assert_eq!(status, Some(0), "{summary}");
    assert_eq!(summary["engines"], serde_json::json!(["memory", "redb", "fjall"]));
    assert_keys_remain("torture-stores", &summary);
    assert!(summary["stores"]["checkpoints"].as_u64() > Some(0), "{summary}");
    assert!(!out.join("n3").exists(), "the directory of fjall is removed too");
}

#[test]
#[ignore = "gate"]
fn spares_replace_every_voter_over_lossy_quic() {
    let scratch = Scratch::new("torture-spares");
    let out = scratch.join("out");
    let arguments = "--seed 1 --minutes 0.05 --clients 5 --spares 1 --dead-after 3 --faults lose-voters \
                     --peer-transport quic --loss 5";
    let (status, summary) = torture(&out, &arguments.split(' ').collect::<Vec<_>>());
    assert_eq!((status, &summary["faults"]["lose-voters"]), (Some(0), &1.into()), "{summary}");
    assert_keys_remain("torture-datagrams", &summary);
    assert!(summary["datagrams"]["lost"].as_u64() > Some(0), "{summary}");
    let history = fs::read_to_string(out.join("history.jsonl")).expect("there is a history");
    assert!(history.contains("n1, n2, n3 are killed for good"));
    assert!(!out.join("certs").exists(), "the certificates are removed too");
}

#[test]
#[ignore = "gate"]
fn a_spare_may_take_longer_than_dead_after_to_start() {
    let scratch = Scratch::new("torture-slow-spare");
    let server = program_with("slow-spare", scratch.path());
    let flags = "--seed 1 --minutes 0.02 --clients 2 --spares 1 --dead-after 3 --faults slow --server";
    let mut arguments: Vec<_> = flags.split(' ').collect();
    arguments.push(server.to_str().expect("the path is UTF-8"));
    let (status, summary) = torture(&scratch.join("out"), &arguments);
    assert_eq!(status, Some(0), "{summary}");
}

/// A script that caps the feature level simulates release 0.1.0, which `.ci/nightly upgrade` builds.
#[test]
#[ignore = "gate"]
fn an_upgrade_ends_with_watches_and_leases() {
    let scratch = Scratch::new("upgrade");
    let version = "[ \"$1\" = --version ] && exec echo dkv 0.1.0";
    let old = script(&scratch.join("old"), &format!("{version}\nexec '{}' \"$@\" --max-level 1", dkv_path()));
    let old = old.to_str().expect("the path is UTF-8");
    // With this seed the first fault switches a release, so even a slow machine gets to one.
    let arguments = ["--upgrade-from", old, "--seed", "5", "--minutes", "0.15", "--faults", "kill"];
    let (status, summary) = torture(&scratch.join("out"), &arguments);
    assert_eq!(status, Some(0), "{summary}");
    assert!(summary["faults"]["switch-release"].as_u64() > Some(1), "{summary}");
    assert!(summary["checked"]["watches"].as_u64() > Some(0), "{summary}");
}

/// Each injected bug, with the faults that expose it.
const BUGS: [(&str, &str); 4] = [
    ("reads-unconfirmed", "pause"),
    ("syncs-later", "power-cut"),
    ("forwards-twice", "lossy"),
    ("term-forgotten", "kill"),
];

/// The number of runs in which a bug must be detected at least once.
const ATTEMPTS: u64 = 12;

/// The bugs are tested in parallel, because the members mostly wait.
#[test]
#[ignore = "gate"]
fn planted_mistakes_are_convicted() {
    if let Some(request) = mistaken::requested_server() {
        return mistaken::serve(request);
    }
    let detect = |(bug, faults)| {
        let scratch = Scratch::new(bug);
        let program = program_with(bug, scratch.path());
        let program = program.to_str().expect("the path is UTF-8");
        let found = (0..ATTEMPTS).find_map(|seed| {
            let out = scratch.join(seed.to_string());
            let seed = seed.to_string();
            let arguments = ["--server", program, "--faults", faults, "--minutes", "0.25", "--seed", &seed];
            let (status, summary) = torture(&out, &arguments);
            let is_found = summary["findings"].as_array().is_some_and(|findings| !findings.is_empty());
            assert_eq!(status, Some(i32::from(is_found)), "{summary}");
            is_found.then(|| summary["findings"][0]["what"].to_string())
        });
        println!("{bug}: {found:?}");
        assert!(found.is_some(), "{bug} was missed in {ATTEMPTS} runs");
    };
    thread::scope(|scope| BUGS.into_iter().for_each(|bug| drop(scope.spawn(move || detect(bug)))));
}

/// A failure of the harness has its own exit status, so that it is mistaken for neither a violation nor a pass.
#[test]
fn a_harness_that_fails_says_so() {
    let scratch = Scratch::new("harness");
    let run = |arguments: &[&str]| {
        let output = dkv(&["torture", "--out"]).arg(scratch.join("out")).args(arguments).output();
        let output = output.unwrap_or_else(|error| panic!("{error}"));
        (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
    };
    for program in ["/nowhere/dkv", "/bin/false"] {
        let (status, stderr) = run(&["--server", program]);
        assert!(
            status == Some(3) && stderr.contains("the harness failed: the cluster does not start"),
            "{stderr}"
        );
    }
    assert_eq!(run(&["--faults", "earthquake"]).0, Some(2));
    for (arguments, expected) in [
        ("--faults flap", "the fault flap needs --spares"),
        ("--spares 1 --faults split", "the fault split cannot be used with --spares"),
        ("--spares 1 --nodes 2", "--spares needs at least 3 --nodes"),
        ("--faults black-hole --peer-transport quic", "the fault black-hole needs --peer-transport tcp"),
        ("--faults one-way-dials --nodes 2", "the fault one-way-dials needs at least three members"),
        ("--loss 5", "--loss needs --peer-transport quic"),
        ("--peer-transport quic --upgrade-from old", "release 0.1.0 has no QUIC"),
    ] {
        let (status, stderr) = run(&arguments.split(' ').collect::<Vec<_>>());
        assert!(status == Some(2) && stderr.contains(expected), "{stderr}");
    }
    fs::remove_dir_all(scratch.join("out")).expect("the directory exists");
    fs::create_dir_all(scratch.join("out/mine")).expect("a directory can be made");
    let (status, stderr) = run(&[]);
    assert!(status == Some(2) && stderr.contains("is not empty and holds no earlier run"), "{stderr}");
}
