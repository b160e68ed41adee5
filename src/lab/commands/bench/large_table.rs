//! The summary of `dkv bench large`: the systems side by side, and their ratios to etcd.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::cli::output::escape;
use crate::lab::bench::System;
use crate::lab::bench::engine::rounded;
use crate::lab::bench::large::{Cost, Phase, Step, Turn};

const MIB: f64 = (1 << 20) as f64;

/// How many times better than etcd an engine is.
#[derive(Serialize)]
pub(super) struct Advantage {
    /// The phases that succeeded on both.
    phases: BTreeMap<String, Ratios>,
    peak_memory: Option<f64>,
    disk: Option<f64>,
}

/// Each ratio is per operation, and absent if one of its figures is 0.
#[derive(Serialize)]
struct Ratios {
    speed: Option<f64>,
    cpu: Option<f64>,
    written: Option<f64>,
}

fn ratio(a: f64, b: f64) -> Option<f64> {
    (a > 0.0 && b > 0.0).then(|| a / b)
}

fn step(turn: &Turn, phase: Phase) -> Option<&Step> {
    turn.report.phases.iter().find(|step| step.phase == phase)
}

impl Advantage {
    /// `None` for etcd itself, and if etcd did not run.
    pub(super) fn of(turn: &Turn, turns: &[Turn]) -> Option<Advantage> {
        let etcd = turns.iter().find(|other| other.system == System::Etcd && turn.system != System::Etcd)?;
        let ratios = |own: &Step| {
            let dkv = own.cost?;
            let etcd = step(etcd, own.phase)?.cost?;
            let ratios = Ratios {
                speed: ratio(dkv.per_second, etcd.per_second),
                cpu: ratio(etcd.cpu_micros_per_operation, dkv.cpu_micros_per_operation),
                written: ratio(etcd.written_bytes_per_operation, dkv.written_bytes_per_operation),
            };
            Some((own.phase.to_string(), ratios))
        };
        Some(Advantage {
            phases: turn.report.phases.iter().filter_map(ratios).collect(),
            peak_memory: ratio(etcd.report.peak_memory_bytes as f64, turn.report.peak_memory_bytes as f64),
            disk: ratio(etcd.report.disk_bytes as f64, turn.report.disk_bytes as f64),
        })
    }
}

pub(super) fn name(system: System) -> String {
    match system {
        System::Dkv(engine) => engine.to_string(),
        other => other.to_string(),
    }
}

/// The labels of a phase's rows: speed, CPU time and written bytes.
fn labels(phase: Phase) -> [String; 3] {
    let title = match phase {
        Phase::Update => {
            return ["updates per second", "  CPU µs per update", "  KB written per update"]
                .map(str::to_owned);
        }
        Phase::List => "paged list of a quarter".to_owned(),
        Phase::Keys => "all keys without values".to_owned(),
        Phase::Delete => "delete a quarter".to_owned(),
        Phase::LastRestart => "restart".to_owned(),
        other => other.to_string(),
    };
    [format!("{title}, s"), "  CPU s".to_owned(), "  MiB written".to_owned()]
}

fn figures(phase: Phase, cost: &Cost) -> [f64; 3] {
    match phase {
        Phase::Update => {
            [cost.per_second, cost.cpu_micros_per_operation, cost.written_bytes_per_operation / 1e3]
        }
        _ => [cost.seconds, cost.cpu_s, cost.written_bytes as f64 / MIB],
    }
}

pub(super) fn table(turns: &[Turn]) -> String {
    let advantages =
        Vec::from_iter(turns.iter().filter_map(|turn| Some((turn.system, Advantage::of(turn, turns)?))));
    let line = |label: &str, cell: &dyn Fn(&Turn) -> String, ratio: &dyn Fn(System, &Advantage) -> String| {
        let cells = turns.iter().map(|turn| format!("{:>10}", cell(turn)));
        let ratios = advantages.iter().map(|(system, of)| format!("{:>18}", ratio(*system, of)));
        format!("{label:<28}{}\n", String::from_iter(cells.chain(ratios)))
    };
    let mut text = format!(
        "\n{}",
        line("", &|turn| name(turn.system), &|system, _| format!("{} advantage", name(system)))
    );
    let longest = turns.iter().map(|turn| &turn.report.phases).max_by_key(|steps| steps.len());
    for phase in longest.into_iter().flatten().map(|step| step.phase) {
        for (row, label) in labels(phase).iter().enumerate() {
            let cell = |turn: &Turn| match step(turn, phase).map(|step| step.cost) {
                Some(Some(cost)) => {
                    let mark = if row == 0 || cost.settled { "" } else { "*" };
                    format!("{mark}{}", rounded(Some(figures(phase, &cost)[row])))
                }
                Some(None) if row == 0 => "FAILED".to_owned(),
                _ => rounded(None),
            };
            text += &line(label, &cell, &|_, of| {
                rounded(of.phases.get(&phase.to_string()).and_then(|of| [of.speed, of.cpu, of.written][row]))
            });
        }
    }
    let mib = |bytes: u64| rounded(Some(bytes as f64 / MIB));
    text += &line("peak resident memory, MiB", &|turn| mib(turn.report.peak_memory_bytes), &|_, of| {
        rounded(of.peak_memory)
    });
    text +=
        &line("disk space at the end, MiB", &|turn| mib(turn.report.disk_bytes), &|_, of| rounded(of.disk));
    if !advantages.is_empty() {
        text +=
            "\nadvantage: dkv/etcd for updates per second, and etcd/dkv otherwise; above 1, dkv is better\n";
    }
    if turns
        .iter()
        .flat_map(|turn| &turn.report.phases)
        .filter_map(|step| step.cost)
        .any(|cost| !cost.settled)
    {
        text +=
            "*: background work went on after --settle-seconds, and the figure lacks the rest of that work\n";
    }
    for Turn { system, error, .. } in turns {
        text.extend(error.iter().map(|error| format!("{} FAILED: {}\n", name(*system), escape::line(error))));
    }
    text
}
