//! The checker for list-append histories, and the simulation of sharded clusters that uses it. The crate `adya` is an
//! independent implementation of Elle, and must agree with the checker.

use std::cell::Cell;
use std::collections::BTreeMap;

use dkv::shard::Rules;
use dkv::sim::isolation::{Access, Status, Transaction, check};
use dkv::sim::shards::{Report, Run};
use serde_json::{Value, json};

fn append(key: u64, read: &[u64], appended: &[u64]) -> Access {
    Access { key, read: read.to_vec(), is_gap: false, appended: appended.to_vec() }
}

fn read(key: u64, list: &[u64]) -> Access {
    append(key, list, &[])
}

/// Committed transactions that all overlap in time.
fn concurrent(accesses: &[&[Access]]) -> Vec<Transaction> {
    let transaction = |(accesses, invoked): (&&[Access], u64)| Transaction {
        invoked,
        returned: 100 + invoked,
        status: Status::Committed,
        accesses: accesses.to_vec(),
    };
    accesses.iter().zip(1..).map(transaction).collect()
}

/// Committed transactions, one after another.
fn sequential(accesses: &[&[Access]]) -> Vec<Transaction> {
    let at = |found: Transaction| Transaction {
        invoked: 2 * found.invoked,
        returned: 2 * found.invoked + 1,
        ..found
    };
    concurrent(accesses).into_iter().map(at).collect()
}

fn with_first(status: Status, mut history: Vec<Transaction>) -> Vec<Transaction> {
    history[0].status = status;
    history
}

fn names(history: &[Transaction]) -> Vec<&'static str> {
    check(history).iter().map(|anomaly| anomaly.name).collect()
}

fn adya_accepts(history: &[Transaction]) -> bool {
    let mut lines = BTreeMap::new();
    for (process, Transaction { invoked, returned, status, accesses }) in history.iter().enumerate() {
        let line = |kind: &str| {
            let list = |access: &Access| if kind == "ok" { json!(access.read) } else { Value::Null };
            let mut steps: Vec<_> =
                accesses.iter().map(|access| json!(["r", access.key, list(access)])).collect();
            for Access { key, appended, .. } in accesses {
                steps.extend(appended.iter().map(|element| json!(["append", key, element])));
            }
            json!({"type": kind, "process": process, "value": steps}).to_string()
        };
        lines.insert((*invoked, process), line("invoke"));
        let end = match status {
            Status::Committed => "ok",
            Status::Aborted => "fail",
            Status::Unknown => "info",
        };
        lines.insert((*returned, process), line(end));
    }
    let history =
        adya::History::from_json(&Vec::from_iter(lines.into_values()).join("\n")).expect("it parses");
    let options = adya::Opts { models: vec!["strict-serializable".into()], ..adya::Opts::default() };
    let report = adya::check(&history, adya::Workload::ListAppend, &options);
    assert_ne!(report.valid, adya::Valid::Unknown, "{:?}", report.anomaly_types);
    report.valid == adya::Valid::True
}

#[test]
fn each_anomaly_gets_its_name() {
    let gap = |key| Access { is_gap: true, ..read(key, &[]) };
    let x1 = || append(0, &[], &[1]);
    let y2 = || append(1, &[], &[2]);
    let cases = [
        ("G0", concurrent(&[&[x1(), append(1, &[2], &[3])], &[y2(), append(0, &[1], &[4])]])),
        ("G1a", with_first(Status::Aborted, concurrent(&[&[x1()], &[read(0, &[1])]]))),
        ("G1b", concurrent(&[&[append(0, &[], &[1, 2])], &[read(0, &[1])]])),
        ("G1c", concurrent(&[&[x1(), read(1, &[2])], &[y2(), read(0, &[1])]])),
        ("G-single", concurrent(&[&[x1(), y2()], &[read(0, &[1]), read(1, &[])]])),
        ("G2-item", concurrent(&[&[x1(), read(1, &[])], &[y2(), read(0, &[])]])),
        ("G2", concurrent(&[&[x1(), gap(1)], &[y2(), gap(0)]])),
        ("G1c-realtime", sequential(&[&[read(0, &[1])], &[x1()]])),
        ("G-single-realtime", sequential(&[&[x1()], &[y2()], &[read(0, &[])], &[read(0, &[1])]])),
        ("lost-append", concurrent(&[&[x1()], &[append(0, &[], &[2])]])),
        ("lost-append", sequential(&[&[x1()], &[read(0, &[])]])),
        ("duplicate-append", concurrent(&[&[x1()], &[read(0, &[1, 1])]])),
        ("incompatible-order", concurrent(&[&[x1()], &[append(0, &[1], &[2])], &[read(0, &[2, 1])]])),
        ("garbage", concurrent(&[&[y2()], &[read(0, &[2])]])),
    ];
    for (name, history) in cases {
        assert!(names(&history).contains(&name), "{name}: {:?}", check(&history));
    }
}

#[test]
fn a_witness_names_the_transactions_and_their_keys() {
    let history = sequential(&[&[append(7, &[], &[1])], &[read(8, &[])], &[read(7, &[])], &[read(7, &[1])]]);
    let expected = "each of these transactions must precede the next:\n  T2 was answered before T6 began\n  \
        T6 read key 7 without 1, which T2 appended";
    assert_eq!(check(&history)[0].witness, expected);
}

#[test]
fn an_unknown_transaction_takes_effect_wholly_at_any_later_time_or_never() {
    let both = [append(0, &[], &[1]), append(1, &[], &[2])];
    let after = |later: &[&[Access]]| {
        names(&with_first(Status::Unknown, sequential(&[&[&both[..]], later].concat())))
    };
    assert_eq!(after(&[&[read(0, &[])], &[append(1, &[], &[3])]]), [""; 0]);
    assert_eq!(after(&[&[read(0, &[])], &[read(0, &[1])], &[read(1, &[2])]]), [""; 0]);
    assert_eq!(after(&[&[read(0, &[1])], &[read(1, &[])]]), ["G-single-realtime"]);
}

#[test]
fn a_long_history_needs_no_deep_stack() {
    let link = |key: u64| [read(key - 1, &[key - 1][..usize::from(key > 1)]), append(key, &[], &[key])];
    let links: Vec<_> = (1..=30_000).map(link).collect();
    let mut history = sequential(&links.iter().map(|link| &link[..]).collect::<Vec<_>>());
    assert_eq!(check(&history), []);
    history[0].accesses.push(read(30_000, &[30_000]));
    assert_eq!(names(&history), ["G1c"]);
}

thread_local! {
    /// The rule that is off. It is chosen at run time, so that the simulation is compiled only once.
    static BUG: Cell<&'static str> = const { Cell::new("") };
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Injected;

impl Rules for Injected {
    fn locks_reads() -> bool {
        BUG.get() != "locks_reads"
    }

    fn locks_ranges() -> bool {
        BUG.get() != "locks_ranges"
    }

    fn write_checks_locks() -> bool {
        BUG.get() != "write_checks_locks"
    }

    fn read_checks_locks() -> bool {
        BUG.get() != "read_checks_locks"
    }
}

fn simulate(bug: &'static str, seed: u64) -> Report {
    BUG.set(bug);
    Run::<Injected>::new(seed, false).run()
}

/// Some seed must show the bug as this anomaly, with or without real time. `adya` must reject that history too.
fn assert_detected(bug: &'static str, anomaly: &str) {
    let shows = |(seed, history): &(u64, Vec<Transaction>)| {
        let names = names(history);
        println!("without {bug}, seed {seed} shows {names:?}");
        names.iter().any(|name| name.trim_end_matches("-realtime") == anomaly)
    };
    let found = (0..200).map(|seed| (seed, simulate(bug, seed).history)).find(shows);
    let (_, history) = found.unwrap_or_else(|| panic!("no seed shows {anomaly} without {bug}"));
    assert!(!adya_accepts(&history), "{:?}", check(&history));
}

#[test]
#[ignore = "gate"]
fn unlocked_reads_show_as_write_skew() {
    assert_detected("locks_reads", "G2-item");
}

#[test]
fn unlocked_ranges_show_as_phantoms() {
    assert_detected("locks_ranges", "G2");
}

#[test]
fn a_write_that_ignores_locks_loses_an_append() {
    assert_detected("write_checks_locks", "lost-append");
}

#[test]
#[ignore = "gate"]
fn a_read_that_ignores_locks_sees_half_a_transaction() {
    assert_detected("read_checks_locks", "G-single");
}

#[test]
fn the_production_rules_pass_both_checkers_and_a_seed_repeats() {
    for seed in 0..3 {
        let report = simulate("", seed);
        assert_eq!(report.violations, [], "seed {seed}");
        assert!(adya_accepts(&report.history), "seed {seed}");
        assert!(seed > 0 || report == simulate("", seed), "seed {seed} differs between two runs");
    }
}

#[test]
#[ignore = "gate"]
fn a_few_seeds_reach_every_fault_and_situation() {
    let reports: Vec<_> = (0..12).map(|seed| simulate("", seed)).collect();
    reports.iter().for_each(|report| assert_eq!(report.violations, []));
    let expected = "appends transfers audits cross_group_commits unknown_outcomes conflicts queued_readers \
        killed_coordinators killed_movers_and_recoveries recoveries commits_found_by_asking moves added_groups \
        removed_groups cancelled_moves requests_at_the_wrong_group crashes_of_groups crashes_of_replicas partitions \
        one_way_partitions lost_messages duplicated_requests";
    for name in expected.split(' ') {
        assert!(reports.iter().any(|report| report.counts.get(name) > Some(&0)), "no seed has {name}");
    }
}
