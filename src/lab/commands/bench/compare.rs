//! `dkv bench compare`: prints and draws the comparison with etcd.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::Duration;

use clap::ValueEnum;

use super::engine::create_directory;
use crate::cli::output::{FAILED, USAGE, fail, json, print};
use crate::lab::bench::compare::{self, Comparison, Idle, Name, Row, Settings, Spreads, Summary};
use crate::lab::bench::engine::rounded;
use crate::lab::bench::rounds::Spread;
use crate::lab::bench::{Error, MEMBERS, svg};
use crate::server::api::Workers;
use crate::server::embed::config;
use crate::server::embed::config::engine::size_in;
use crate::server::node::EngineKind;
use crate::server::node::durations::{Unit, time_in};

#[derive(clap::Args, Debug)]
pub(super) struct Arguments {
    /// Engines to compare with etcd, each in its own cluster: memory, redb or fjall
    #[arg(long, value_name = "ENGINE,…", value_delimiter = ',', default_value = "memory", value_parser = config::engine::engine)]
    engine: Vec<EngineKind>,
    /// Also measure this dkv program, of release 0.1.1 or later
    #[arg(long, value_name = "FILE", value_parser = dkv_program)]
    baseline: Option<PathBuf>,
    /// Fail if a load needs this many percent more CPU time per request than on the baseline, in the median; a whole
    /// number
    #[arg(long, value_name = "PERCENT", requires = "baseline")]
    max_regression: Option<u16>,
    /// Loads to run [default: all]
    #[arg(long, value_name = "NAME,…", value_delimiter = ',')]
    load: Vec<Name>,
    /// Run only the loads put and put-one
    #[arg(long, conflicts_with = "load")]
    puts_only: bool,
    /// Number of rounds; the systems take turns in each
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=100))]
    rounds: u16,
    /// Duration of each load, for each system in each round
    #[arg(long, default_value_t = 5, value_parser = time_in::<u64>(Unit::SECONDS, 1..=3600))]
    seconds: u64,
    /// Size of each value, in bytes
    #[arg(long, default_value_t = 256, value_parser = size_in::<u32>(0..=1_000_000))]
    value_bytes: u32,
    /// Number of distinct keys
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..=100_000_000))]
    keys: u64,
    /// Puts per second that the load put-rate offers
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    rate: u32,
    /// Number of worker threads of each dkv member [default: as for `dkv serve`]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=i64::from(Workers::MAX)))]
    threads: Option<u16>,
    /// Also draw the ratios of CPU time and throughput in this file
    #[arg(long, value_name = "FILE")]
    svg: Option<PathBuf>,
    /// Directory for temporary data, on a disk that honours fsync [default: dkv in the user's data directory]
    #[arg(long, value_name = "DIRECTORY")]
    data: Option<PathBuf>,
    /// Print one JSON object
    #[arg(long)]
    json: bool,
}

/// Checks that `path` names a dkv program. The result is absolute, because a bare name would be looked up in the PATH.
fn dkv_program(path: &str) -> Result<PathBuf, String> {
    let program = fs::canonicalize(path).map_err(|error| error.to_string())?;
    let version = Command::new(&program).arg("--version").output();
    if !version.is_ok_and(|version| version.stdout.starts_with(b"dkv ")) {
        return Err("this is not a dkv program that can run here".to_owned());
    }
    Ok(program)
}

pub(super) async fn run(arguments: &Arguments) -> Result<ExitCode, Error> {
    let Arguments { rounds, seconds, value_bytes, keys, rate, threads, ref svg, .. } = *arguments;
    let chosen = if arguments.puts_only { &[Name::Put, Name::PutOne] } else { &arguments.load[..] };
    let is_chosen = |name: &Name| chosen.is_empty() || chosen.contains(name);
    let loads = &Vec::from_iter(Name::value_variants().iter().copied().filter(is_chosen));
    if svg.is_some() && loads == &[Name::Idle] {
        return Ok(fail(USAGE, &"--svg draws ratios per request: add a load other than idle"));
    }
    if arguments.max_regression.is_some() && loads == &[Name::Idle] {
        return Ok(fail(
            USAGE,
            &"--max-regression compares CPU time per request: add a load other than idle",
        ));
    }
    if svg.as_deref().is_some_and(Path::is_dir) {
        return Ok(fail(USAGE, &"--svg names a directory: give the name of a file"));
    }
    create_directory(svg.as_deref().and_then(Path::parent))?;
    let data = arguments.data.as_deref();
    let engines = &arguments.engine;
    let duration = Duration::from_secs(seconds);
    let baseline = arguments.baseline.as_deref();
    let settings =
        Settings { data, engines, baseline, loads, rounds, duration, value_bytes, keys, rate, threads };
    let comparison = &compare::run(&settings).await?;
    let output = if arguments.json { json::line(comparison) } else { text(comparison, arguments) };
    let status = print(&output).err().unwrap_or(ExitCode::SUCCESS);
    if let Some(path) = svg {
        fs::write(path, plot(comparison, seconds))
            .map_err(|source| Error::File { path: path.clone(), source })?;
    }
    let rows = comparison.loads.iter();
    let regressed =
        Vec::from_iter(rows.filter_map(|row| {
            regression(&title(row), row.gain.as_ref()?.cpu_micros, arguments.max_regression?)
        }));
    if regressed.is_empty() {
        return Ok(status);
    }
    Ok(fail(FAILED, &format_args!("more CPU time per request than the baseline: {}", regressed.join("; "))))
}

/// Describes a load whose median is beyond the limit. `gain` is the baseline's CPU time divided by dkv's.
fn regression(title: &str, gain: Spread, percent_max: u16) -> Option<String> {
    let percent = 100.0 / gain.median - 100.0;
    (percent > percent_max.into()).then(|| format!("{title}: +{percent:.0} %"))
}

fn conditions(Comparison { cores, sync_ms, rounds, .. }: &Comparison, seconds: u64) -> String {
    format!(
        "{MEMBERS} members each on one {cores}-core machine, fsync {sync_ms:.2} ms; median and range of {rounds} × {seconds} s"
    )
}

fn title(Row { load, engine, .. }: &Row) -> String {
    if *engine == EngineKind::Memory.to_string() { load.clone() } else { format!("{load}, {engine}") }
}

fn plot(comparison: &Comparison, seconds: u64) -> String {
    let bars = |row: &Row| {
        // The throughput of an open loop is the offered rate.
        let throughput = (row.name != Name::PutRate).then_some(row.advantage.per_second);
        (title(row), [Some(row.advantage.cpu_micros), throughput])
    };
    svg::draw_ratios(
        &format!("dkv compared with etcd {}: above 1, dkv is better", comparison.etcd_version),
        &conditions(comparison, seconds),
        ["server CPU per request, etcd / dkv", "throughput, dkv / etcd"],
        &Vec::from_iter(comparison.loads.iter().map(bars)),
    )
}

fn cell(Spread { median, min, max }: Spread) -> String {
    // Only Linux has figures of CPU time.
    let [median, min, max] = [median, min, max].map(|value| rounded((value > 0.0).then_some(value)));
    format!("{median:>6} ({min}-{max})")
}

fn cells(of: &Spreads) -> [String; 4] {
    [of.per_second, of.p50_ms, of.p99_ms, of.cpu_micros].map(cell)
}

/// The headings of the columns without a range.
const COUNTS: [&str; 5] = ["switches", "packets", "syncs", "MiB", "consensus"];

fn line(name: &str, [rate, p50, p99, cpu]: [String; 4], counts: [String; COUNTS.len()]) -> String {
    let mut line = format!("  {name:<11}{rate:<22} {p50:<20} {p99:<20} {cpu:<19}");
    for (count, heading) in counts.iter().zip(COUNTS) {
        line += &format!("{count:>width$}", width = heading.len() + 2);
    }
    format!("{}\n", line.trim_end())
}

fn system_line(name: &str, Summary { overall, spread, .. }: &Summary) -> String {
    let name = format!("{name}{}", if overall.settled { "" } else { " *" });
    let [switches, packets, syncs] = [overall.switches, overall.packets, overall.log_syncs]
        .map(|count| count.map(|count| format!("{count:.2}")).unwrap_or_default());
    let consensus = overall.consensus_percent.map(|percent| format!("{percent:.0} %")).unwrap_or_default();
    line(&name, cells(spread), [switches, packets, syncs, format!("{:.0}", overall.peak_mib), consensus])
}

fn load_table(rows: &[Row]) -> String {
    let headings = ["requests/s", "p50 ms", "p99 ms", "CPU µs/request"].map(|heading| format!("  {heading}"));
    let mut text = format!("\n{}", line("", headings, COUNTS.map(str::to_owned)));
    for row in rows {
        text +=
            &format!("{}\n{}{}", title(row), system_line("dkv", &row.dkv), system_line("etcd", &row.etcd));
        text += &line("advantage", cells(&row.advantage), Default::default());
        if let Some((baseline, gain)) = row.baseline.as_ref().zip(row.gain.as_ref()) {
            text += &system_line("baseline", baseline);
            text += &line("gain", cells(gain), Default::default());
        }
        if let Some((floor, ratio)) = row.floor.as_ref().zip(row.cpu_over_floor) {
            text += &system_line("floor", floor);
            text += &line(
                "dkv/floor",
                [String::new(), String::new(), String::new(), cell(ratio)],
                Default::default(),
            );
        }
    }
    text += "\nadvantage  dkv/etcd for requests/s and etcd/dkv otherwise, round by round; above 1, dkv is better\n\
             CPU, MiB   CPU time of all members, and peak resident memory of the largest\n\
             switches   context switches of all members per request\n\
             packets    TCP segments on this machine per request\n\
             syncs      syncs of all members' logs per request\n\
             consensus  the share of consensus and peers in the leader's CPU time\n";
    if rows.iter().any(|row| row.gain.is_some()) {
        text += "gain       the advantage over the baseline\n";
    }
    if rows.iter().any(|row| row.floor.is_some()) {
        text += "floor      dkv's server stack without consensus and disk\n";
    }
    let mut summaries = rows.iter().flat_map(|row| [&row.dkv, &row.etcd].into_iter().chain(&row.baseline));
    if summaries.any(|summary| !summary.overall.settled) {
        text += "*          stopped during background work, so the CPU time lacks the rest of that work\n";
    }
    text
}

fn text(comparison: &Comparison, Arguments { seconds, value_bytes, keys, .. }: &Arguments) -> String {
    let Comparison { etcd_version, threads, loads, idle, .. } = comparison;
    let threads = threads.map(|threads| format!(" with --threads {threads}")).unwrap_or_default();
    let mut text = format!(
        "dkv{threads} and etcd {etcd_version}; by default {keys} keys with values of {value_bytes} bytes\n{}\n",
        conditions(comparison, *seconds)
    );
    if !loads.is_empty() {
        text += &load_table(loads);
    }
    if !idle.is_empty() {
        text += &format!("\n{:<22}{:<23}% of a core\n", "idle member", "resident MiB");
    }
    for Idle { system, resident_mib, cpu_percent } in idle {
        text += &format!("  {system:<18}{:<23}{}\n", cell(*resident_mib), cell(*cpu_percent));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_median_beyond_the_limit_is_a_regression() {
        let of = |median| regression("puts", Spread { median, min: 0.1, max: 9.0 }, 20);
        assert_eq!([of(2.0), of(0.9), of(0.8)], [None, None, Some("puts: +25 %".to_owned())]);
    }
}
