//! The benchmarks of watchers, listing, leases and authentication run at small sizes.

use std::fs;

use serde_json::Value;

use crate::kit::etcd::etcd_version;
use crate::kit::programs::program;
use crate::kit::releases::assert_keys_remain;
use crate::kit::{Scratch, dkv_path, succeed};

/// Runs a benchmark, checks that it leaves no data, and returns its output.
fn bench(arguments: &str) -> String {
    let data = Scratch::in_memory("bench");
    let mut dkv = program(dkv_path());
    let output = succeed(dkv.arg("bench").args(arguments.split(' ')).arg("--data").arg(data.path()));
    fs::remove_dir(data.path()).unwrap_or_else(|error| panic!("{}: {error}", data.path().display()));
    output
}

/// A figure of dkv and of etcd.
fn figures(arguments: &str, name: &str) -> [f64; 2] {
    let report: Value =
        serde_json::from_str(&bench(&format!("{arguments} --json"))).expect("the text is JSON");
    let command = arguments.split(' ').next().unwrap_or_default();
    assert_keys_remain(&format!("bench-{command}"), &report);
    ["dkv", "etcd"]
        .map(|system| report[system][name].as_f64().unwrap_or_else(|| panic!("no {name} in {report}")))
}

/// One test, because the benchmarks would race for the same ports.
#[test]
#[ignore = "gate"]
fn each_workload_is_measured_on_both_systems() {
    if etcd_version().is_none() {
        return;
    }
    assert_eq!(figures("fan-out --watchers 11 --streams 4 --puts 37", "events"), [11.0 * 37.0; 2]);
    assert_eq!(figures("list --keys 1234 --page-keys 100", "pages"), [13.0; 2]);
    let renewals = figures("leases --leases 50 --streams 4 --ttl 6 --seconds 2", "renewals_per_second");
    assert!(renewals.iter().all(|per_second| *per_second > 0.0), "{renewals:?}");

    let table = bench("watchers --watchers 500 --streams 3");
    let row = table.lines().find_map(|line| line.strip_prefix("MiB with watchers"));
    let cells: Vec<f64> = row.unwrap_or_default().split_whitespace().flat_map(str::parse).collect();
    assert!(cells.len() == 3 && cells.iter().all(|cell| *cell > 0.0), "{table}");
}

#[test]
#[ignore = "gate"]
fn each_load_is_measured_with_and_without_authentication() {
    let report: Value =
        serde_json::from_str(&bench("auth --rounds 1 --seconds 1 --json")).expect("the text is JSON");
    assert_keys_remain("bench-auth", &report);
    for row in [0, 1, 2].map(|load| &report["loads"][load]) {
        let [on, off, ratio, cpu] =
            [&row["on"]["per_second"], &row["off"]["per_second"], &row["ratio"], &row["on"]["cpu_micros"]]
                .map(|figure| figure.as_f64().unwrap_or_else(|| panic!("{report}")));
        assert!((ratio - on / off).abs() < 1e-9 && cpu > 0.0, "{report}");
    }
}
