//! `cargo model check --all` runs every model. A cap keeps these runs short.

use std::collections::BTreeSet;
use std::process::Command;

use dkv_models::configurations::{Set, of_set};
use dkv_models::suite::auxiliary;
use dkv_models::{auth, engine, geo, host, machine, shard, takeover};
use serde_json::Value;

fn check_all(arguments: &str) -> (Option<i32>, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_dkv-models"));
    let output =
        command.args(["check", "--all"]).args(arguments.split(' ')).output().expect("the binary runs");
    (output.status.code(), String::from_utf8(output.stdout).expect("it prints text"))
}

#[test]
#[ignore = "gate"]
fn the_deep_run_has_every_configuration_and_scenario_once() {
    let mut expected: Vec<_> = of_set(Set::Deep).iter().map(|it| ("direct", it.name)).collect();
    expected.extend(auxiliary::ALL.map(|it| (it.model(), it.name)));
    macro_rules! scenarios {
        ($($model:ident)*) => { $(expected.extend($model::SCENARIOS.iter().map(|it| (stringify!($model), it.name)));)* };
    }
    scenarios!(host machine engine shard geo auth takeover);
    let (status, output) = check_all("--deep --states-max 1 --json");
    let run: Value = serde_json::from_str(&output).expect("it is one object");
    let reports = run["configurations"].as_array().expect("a list").iter();
    let mut found: Vec<_> =
        reports.map(|it| (it["model"].as_str().expect("text"), it["name"].as_str().expect("text"))).collect();
    found.sort_unstable();
    expected.sort_unstable();
    assert_eq!((status, &run["truncated"], found), (Some(3), &Value::Bool(true), expected));
}

#[test]
#[ignore = "gate"]
fn the_table_has_every_model_and_a_total() {
    let (status, output) = check_all("--states-max 1");
    let rows: Vec<Vec<_>> = output.lines().map(|line| line.split_whitespace().collect()).collect();
    let [head, rows @ .., total] = &rows[..] else { panic!("{output}") };
    assert_eq!(head[..], ["model", "configuration", "states", "seconds", "verdict"]);
    let models = "abstract actors auth direct engine geo host machine servers shard store takeover";
    assert_eq!(rows.iter().map(|row| row[0]).collect::<BTreeSet<_>>(), models.split(' ').collect());
    assert!(!output.contains("servers-lease-wide"), "a deep configuration ran: {output}");
    let states: usize = rows.iter().map(|row| row[2].parse::<usize>().expect("a count")).sum();
    assert_eq!(total[..4].join(" "), format!("total {} configurations {states}", rows.len()));
    assert_eq!((status, total.last()), (Some(3), Some(&"TRUNCATED")));
}

#[test]
fn options_that_select_a_part_are_refused() {
    for option in
        ["--quick", "--config quick", "--bug conflict-kept", "--property no_panic", "--budget crashes=1"]
    {
        assert_eq!(check_all(option).0, Some(2), "{option}");
    }
}
