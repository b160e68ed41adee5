//! The benchmarks of the engines run at tiny sizes, report sane figures, and leave no data behind.

use std::fs;
use std::io::{BufRead, BufReader};
use std::process::{Command, Output, Stdio};

use serde_json::Value;

use crate::kit::etcd::etcd_version;
use crate::kit::programs::{kill, program};
use crate::kit::releases::assert_keys_remain;
use crate::kit::{Scratch, dkv, dkv_path, free_port, parse, succeed, take_turn};

fn new_scratch() -> Scratch {
    Scratch::new(&format!("bench-{}", free_port()))
}

/// Runs a benchmark through `run`, and checks that no data is left.
fn bench<T>(arguments: &str, run: impl FnOnce(&mut Command) -> T) -> T {
    // Two runs of `dkv bench large` would race for the same ports.
    let _ports = arguments.starts_with("large").then(|| take_turn("bench-large"));
    let directory = new_scratch();
    let result = run(dkv(&["bench"]).args(arguments.split(' ')).arg("--directory").arg(directory.path()));
    fs::remove_dir(directory.path())
        .unwrap_or_else(|error| panic!("{}: {error}", directory.path().display()));
    result
}

fn number(value: &Value) -> f64 {
    value.as_f64().unwrap_or_else(|| panic!("{value} is not a number"))
}

fn list(value: &Value) -> &[Value] {
    value.as_array().unwrap_or_else(|| panic!("{value} is not an array"))
}

/// The standard output and standard error of a benchmark that must fail.
fn failure(arguments: &str) -> [String; 2] {
    let Output { status, stdout, stderr } = bench(arguments, |dkv| dkv.output().expect("the binary starts"));
    let texts = [stdout, stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    assert_eq!(status.code(), Some(1), "{texts:?}");
    texts
}

#[test]
#[ignore = "gate"]
fn the_large_benchmark_runs_all_phases() {
    // A key and its value take 4096 bytes.
    let sizes = "--data-bytes 768KiB --first-bytes 512KiB --value-bytes 4052 --delete-bytes 256KiB";
    let report = parse(&bench(
        &format!("large {sizes} --cache-bytes 1MiB --rate 20 --settle-seconds 1 --json"),
        succeed,
    ));
    assert_keys_remain("bench-large", &report);
    let growth = list(&report["growth"]);
    assert_eq!(growth.iter().map(|point| &point["data_bytes"]).collect::<Vec<_>>(), [512 << 10, 768 << 10]);
    for point in growth {
        assert!(number(&point["disk_bytes"]) >= number(&point["data_bytes"]), "{point}");
        for name in ["fill_bytes_per_second", "peak_memory_bytes", "restart_s"] {
            assert!(number(&point[name]) > 0.0, "{point}");
        }
    }
    assert!(number(&report["catch_up"]["puts"]["answered"]) > 0.0, "{report}");
    let [seconds, copy, ratio] =
        ["seconds", "file_copy_s", "over_file_copy"].map(|name| number(&report["catch_up"][name]));
    assert!(copy > 0.0 && (ratio * copy / seconds - 1.0).abs() < 1e-9, "{report}");
    assert_eq!(report["catch_up"]["data_bytes"], 768 << 10);
    assert!(number(&report["catch_up"]["revision"]) > 1.0, "{report}");
    assert_eq!(report["shrink"]["live_bytes"], (768 << 10) / 4);
    assert!(number(&report["shrink"]["probes"]["answered"]) > 0.0, "{report}");
    assert_eq!(list(&report["shrink"]["members"]).len(), 2);
    assert_eq!(report["error"], Value::Null);
}

/// 256 keys, with the Kubernetes phases.
const KUBERNETES: &str = "large --data-bytes 1MiB --value-bytes 4052 --phases kubernetes --update-seconds 1";

#[test]
#[ignore = "gate"]
fn the_large_benchmark_compares_each_engine_with_etcd() {
    if etcd_version().is_none() {
        return;
    }
    let mut dkv = program(dkv_path());
    let arguments = format!("{KUBERNETES} --etcd --engine redb,fjall --settle-seconds 1 --json");
    let report = parse(&bench(&arguments, |plain| succeed(dkv.args(plain.get_args()))));
    let systems = list(&report["systems"]);
    assert_eq!(Vec::from_iter(systems.iter().map(|of| &of["system"])), ["etcd", "redb", "fjall"]);
    assert_eq!(report["phases"], systems[1]["phases"]);
    for system in systems {
        let phases = list(&system["phases"]);
        let names = Vec::from_iter(phases.iter().map(|of| &of["phase"]));
        assert_eq!(names, ["fill", "update", "list", "keys", "delete", "compact", "last-restart"]);
        assert_eq!([0, 2, 3, 4].map(|at| number(&phases[at]["operations"])), [256.0, 64.0, 256.0, 64.0]);
        assert!(
            phases.iter().all(|of| number(&of["per_second"]) > 0.0 && number(&of["cpu_s"]) > 0.0),
            "{system}"
        );
    }
    let [etcd, redb] = [0, 1].map(|at| number(&systems[at]["phases"][1]["per_second"]));
    assert!((number(&systems[1]["advantage"]["phases"]["update"]["speed"]) - redb / etcd).abs() < 1e-9);
}

#[test]
#[ignore = "gate"]
fn the_large_benchmark_reports_a_refused_phase_and_goes_on() {
    // The fill is one transaction, which takes the store beyond its quota.
    let arguments = "large --data-bytes 64KiB --value-bytes 4052 --phases update,keys --update-seconds 1 --settle-seconds 1";
    let Output { status, stdout, .. } = bench(arguments, |dkv| {
        dkv.env("DKV_QUOTA_BACKEND_BYTES", "60000").output().expect("the binary starts")
    });
    let table = String::from_utf8_lossy(&stdout);
    let cell = |label| table.lines().find_map(|line| line.strip_prefix(label)).unwrap_or_default().trim();
    assert_eq!((status.code(), cell("updates per second")), (Some(1), "FAILED"), "{table}");
    assert!(cell("all keys without values, s").parse::<f64>().is_ok(), "{table}");
}

#[test]
#[ignore = "gate"]
fn the_large_benchmark_fails_if_a_member_exceeds_its_memory() {
    let [output, errors] = failure("large --engine fjall --data-bytes 1MiB --memory-bytes 1MiB --json");
    assert!(errors.contains("MiB of memory, and the limit is 1 MiB"), "{errors}");
    assert!(parse(&output)["error"].is_string(), "{output}");
}

#[test]
#[ignore = "gate"]
fn the_large_benchmark_refuses_more_data_than_the_disk_holds() {
    let [_, errors] = failure("large --data-bytes 1048576GiB");
    assert!(errors.contains("MiB free, and the benchmark needs"), "{errors}");
}

#[test]
fn an_interrupted_large_benchmark_removes_its_data() {
    let status = bench("large --engine fjall --data-bytes 128MiB --first-bytes 64KiB --sequential", |dkv| {
        let mut child = dkv.stdout(Stdio::piped()).spawn().expect("the binary starts");
        let mut lines =
            BufReader::new(child.stdout.take().expect("the output is piped")).lines().map_while(Result::ok);
        assert!(lines.any(|line| line.contains("data MiB")));
        succeed(kill().args(["-INT", &child.id().to_string()]));
        child.wait().expect("the process is a child")
    });
    assert_eq!(status.code(), Some(130));
}

#[test]
#[ignore = "gate"]
fn the_engine_benchmark_measures_and_draws_every_figure() {
    let plots = new_scratch();
    let report =
        parse(&bench("engine --data-bytes 512KiB --json", |dkv| succeed(dkv.arg("--svg").arg(plots.path()))));
    assert_keys_remain("bench-engine", &report);
    let figures = list(&report["figures"]);
    let names: Vec<_> = figures.iter().map(|figure| &figure["name"]).collect();
    assert_eq!(names, ["level-0", "cache", "bloom-tables", "bloom-latency", "flush", "engines"]);
    for figure in figures {
        let text = |value: &Value| value.as_str().expect("the value is a string").to_owned();
        let svg = fs::read_to_string(plots.join(text(&figure["name"]) + ".svg")).expect("the file exists");
        assert!(svg.contains(&text(&figure["title"])) && svg.contains(&text(&figure["y_label"])), "{svg}");
        assert!(!svg.contains("NaN") && !svg.contains("inf") && svg.len() < 10_000, "{svg}");
        for series in list(&figure["series"]) {
            assert_eq!(list(&series["values"]).len(), list(&figure["x"]).len());
            assert!(svg.contains(&text(&series["name"])), "{svg}");
        }
    }

    let values = |figure: usize, series: usize| -> Vec<f64> {
        list(&figures[figure]["series"][series]["values"]).iter().map(number).collect()
    };
    assert_eq!(list(&figures[0]["x"]), [0, 2, 4, 8, 12, 16, 20, 32]);
    let hit_rates = values(1, 0);
    assert!(hit_rates[0] < 50.0 && hit_rates[6] > 80.0 && hit_rates[6] <= 100.0, "{hit_rates:?}");
    // At this size a run covers only most of the keys.
    let skipped = values(2, 0);
    let false_positives = values(2, 1);
    assert!(skipped[0] <= 1.0 && skipped[7] > 16.0 && skipped[7] <= 33.0, "{skipped:?}");
    assert!(false_positives.iter().all(|tables| *tables < 1.0), "{false_positives:?}");
    assert_eq!(list(&figures[4]["x"]), [4, 8, 12, 16, 20, 24, 28, 32]);
    assert_eq!(&list(&figures[5]["x"])[..3], ["memory", "redb", "fjall"]);
    assert!((0..5).flat_map(|series| values(5, series)).all(|rate| rate > 0.0), "{report}");
    let space = list(&figures[5]["series"][5]["values"]);
    assert!(space[0].is_null() && space[1..].iter().all(|factor| number(factor) >= 1.0), "{space:?}");
}

#[test]
fn one_experiment_is_chosen_by_its_name() {
    let table = bench("engine flush --data-bytes 256KiB", succeed);
    assert!(table.lines().count() == 5 && table.contains("live tables"), "{table}");
}
