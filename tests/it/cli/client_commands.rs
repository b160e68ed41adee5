//! Runs the command-line client and `etcdctl` against `dkv up`.

use std::process::{self, Stdio};
use std::time::Duration;
use std::{env, fs};

use serde_json::{Value, json};

use crate::kit::cases::size;
use crate::kit::programs::{has, kill, program};
use crate::kit::releases::assert_keys_remain;
use crate::kit::{
    Purpose, Up, cluster_ports, delay, dkv, dkv_path, eventually, output_with_input, succeed, take_turn,
    wait_while,
};

#[test]
fn transactions_can_be_typed() {
    let up = Up::start("txn");
    let lock = ["txn", "if", "version(lock) = 0", "then", "put lock me", "else", "get lock"];
    assert_eq!(up.dkv(&lock), "SUCCESS\n\nOK\n");
    assert_eq!(up.dkv(&lock), "FAILURE\n\nlock\nme\n");
    let reply: Value =
        serde_json::from_str(&up.dkv(&[&lock[..], &["--json"]].concat())).expect("the text is JSON");
    let key = json!({ "key": "lock", "value": "me", "version": 1, "create_revision": 2, "mod_revision": 2 });
    assert_eq!(reply, json!({ "succeeded": false, "revision": 2, "responses": [{ "get": [key] }] }));

    let endpoints = up.endpoints.join(",");
    let txn = || dkv(&["txn", "--endpoints", &endpoints]);
    let typed = "value(lock) = me\n\nput --x 1\ndel lock\nget l --prefix\n\nput \"a b\" 2\n\n";
    let output = output_with_input(&mut txn(), typed);
    assert_eq!(String::from_utf8_lossy(&output.stdout), "SUCCESS\n\nOK\n\n1\n\n");
    let output = output_with_input(&mut txn(), "if lock is free");
    assert_eq!(output.status.code(), Some(2), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("not a condition"), "{output:?}");
}

/// Each member lists the client URLs of all members, even after a restart on other ports.
#[test]
fn etcdctl_finds_every_member_by_one() {
    if !has("etcdctl") {
        return;
    }
    let etcdctl = |endpoint: &str, arguments: &[&str]| {
        let mut etcdctl = program("etcdctl");
        succeed(etcdctl.env("ETCDCTL_API", "3").args(["--endpoints", endpoint]).args(arguments))
    };
    let mut up = Up::start("members");
    for port in [cluster_ports(), cluster_ports()] {
        let mut expected_urls: Vec<_> =
            up.endpoints.iter().map(|endpoint| format!("http://{endpoint}")).collect();
        expected_urls.sort();
        // Each member publishes its URL as soon as there is a leader.
        let listed = || {
            let list = etcdctl(&up.endpoints[0], &["member", "list", "--write-out=json"]);
            let list: Value = serde_json::from_str(&list).expect("the text is JSON");
            let members = list["members"].as_array().expect("the reply has members").clone();
            let urls =
                members.iter().filter_map(|member| member["clientURLs"][0].as_str().map(str::to_owned));
            urls.collect::<Vec<_>>()
        };
        wait_while(|| listed() != expected_urls);
        let status = etcdctl(&up.endpoints[0], &["endpoint", "status", "--cluster"]);
        let mut reported_urls: Vec<_> = status.lines().filter_map(|line| line.split(',').next()).collect();
        reported_urls.sort_unstable();
        assert_eq!(reported_urls, expected_urls, "{status}");
        up = up.again(port);
    }
}

/// Two comparisons would race for the same ports.
const COMPARISON_PORTS: &str = "bench-compare";

#[test]
#[ignore = "gate"]
fn one_command_compares_dkv_with_etcd() {
    if !has("etcd") {
        return;
    }
    let _ports = take_turn(COMPARISON_PORTS);
    let data = env::temp_dir().join(format!("dkv-compare-{}", process::id()));
    let mut compare = program(dkv_path());
    let plot = data.join("plot.svg");
    compare.args(["bench", "compare", "--seconds=1", "--rounds=1", "--keys=600", "--rate=100", "--json"]);
    let names = size("put,sget", "put,put-one,get,sget,txn,get-own,put-tls,kubernetes,put-rate");
    compare.args(["--load", names, "--svg"]).arg(&plot).arg("--data").arg(&data);
    let report: Value = serde_json::from_str(&succeed(&mut compare)).expect("the text is JSON");
    assert_keys_remain("bench-compare", &report);
    let loads = report["loads"].as_array().expect("the report has loads");
    assert_eq!(loads.len(), names.split(',').count());
    let svg = fs::read_to_string(&plot).expect("the plot exists");
    for load in loads {
        let figure = |system: &str, name: &str| load[system][name].as_f64().expect("the value is a number");
        for name in ["answered", "cpu_micros", "peak_mib"] {
            assert!(figure("dkv", name) > 0.0 && figure("etcd", name) > 0.0, "{load}");
        }
        for (name, above, below) in [("per_second", "dkv", "etcd"), ("cpu_micros", "etcd", "dkv")] {
            let advantage = load["advantage"][name]["median"].as_f64().expect("the value is a number");
            assert!((advantage - figure(above, name) / figure(below, name)).abs() < 1e-6, "{load}");
        }
        assert_eq!(load["cpu_over_floor"]["median"].as_f64() > Some(0.0), load["name"] == "sget", "{load}");
        assert!(svg.contains(load["load"].as_str().expect("the load is a string")), "{svg}");
    }
    fs::remove_file(plot).expect("the plot exists");
    // This fails if the benchmark has left a file behind.
    fs::remove_dir(&data).unwrap_or_else(|error| panic!("{}: {error}", data.display()));
}

#[test]
#[ignore = "gate"]
fn the_comparison_counts_the_work_of_a_baseline_too() {
    if !has("etcd") {
        return;
    }
    let _ports = take_turn(COMPARISON_PORTS);
    let data = env::temp_dir().join(format!("dkv-baseline-{}", process::id()));
    let dkv = dkv_path();
    let mut compare = program(dkv);
    compare.args([
        "bench",
        "compare",
        "--seconds=1",
        "--rounds=1",
        "--keys=10",
        "--load=put-one-own",
        "--json",
    ]);
    compare.args(["--baseline", dkv, "--max-regression=10000", "--data"]).arg(&data);
    let report: Value = serde_json::from_str(&succeed(&mut compare)).expect("the text is JSON");
    let load = &report["loads"][0];
    let figure = |system: &str, name: &str| load[system][name].as_f64().expect("the value is a number");
    assert_eq!(load["connections"], "own");
    for system in ["dkv", "etcd", "baseline"] {
        // A put is synced by a majority, and a lone client's put shares no sync, packet or wake-up.
        assert!(
            ["log_syncs", "packets", "switches"].iter().all(|name| figure(system, name) >= 2.0),
            "{load}"
        );
    }
    let gain = load["gain"]["cpu_micros"]["median"].as_f64().expect("the value is a number");
    assert!((gain - figure("baseline", "cpu_micros") / figure("dkv", "cpu_micros")).abs() < 1e-6, "{load}");
    fs::remove_dir(&data).unwrap_or_else(|error| panic!("{}: {error}", data.display()));
}

/// A script must be able to tell a usage error from a regression, whose exit code is 1.
#[test]
fn a_comparison_that_cannot_check_for_a_regression_is_a_usage_error() {
    let dkv = dkv_path();
    for (baseline, load, reason) in [
        ("no-such-file", "put", "No such file"),
        (".", "put", "not a dkv program"),
        ("/bin/true", "put", "not a dkv program"),
        (dkv, "idle", "other than idle"),
    ] {
        let arguments = ["bench", "compare", "--max-regression=0", "--baseline", baseline, "--load", load];
        let output = program(dkv).args(arguments).output().expect("dkv runs");
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(2) && error.contains(reason), "{baseline}: {error}");
    }
}

/// A paused process that resumes sees the signal and a progress tick at once. It must not lose the signal.
#[test]
fn a_load_stops_at_ctrl_c() {
    let up = Up::start("interrupted-load");
    let loads = [(); 6].map(|()| {
        let mut load =
            dkv(&["bench", "sget", "--clients=1", "--seconds=90", "--json", "--endpoints", &up.endpoints[0]]);
        load.stdout(Stdio::piped()).spawn().expect("the binary starts")
    });
    for load in &loads {
        let catches_interrupts = || {
            let status =
                fs::read_to_string(format!("/proc/{}/status", load.id())).expect("the load is running");
            let caught = status
                .lines()
                .find_map(|line| line.strip_prefix("SigCgt:"))
                .expect("the status lists the caught signals");
            u64::from_str_radix(caught.trim(), 16).expect("the signal mask is hexadecimal") & 2 != 0
        };
        eventually("a handler of interrupts", catches_interrupts);
    }
    for (signal, pause_ms) in [("-STOP", 1100), ("-INT", 0), ("-CONT", 0)] {
        succeed(kill().arg(signal).args(loads.iter().map(|load| load.id().to_string())));
        delay(Purpose::Fault, Duration::from_millis(pause_ms));
    }
    for load in loads {
        let report: Value = serde_json::from_slice(&load.wait_with_output().expect("the load exits").stdout)
            .expect("the report is JSON");
        assert!(report["seconds"].as_f64() < Some(89.0), "the load ran to its end: {report}");
    }
}
