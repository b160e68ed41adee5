//! `dkv bench regions`: measures clusters over three regions, and prints or draws the results.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::ValueEnum;

use super::LocalArguments;
use super::engine::{create_directory, write_plots};
use crate::cli::output::{USAGE, fail, json, print};
use crate::lab::bench::Error;
use crate::lab::bench::engine::{Figure, rounded};
use crate::lab::bench::regions::{self, Part, REGIONS, Settings, Target, latency};
use crate::lab::mesh::RoundTrips;
use crate::server::node::durations::{Unit, time_in};

#[derive(clap::Args, Debug)]
pub(super) struct Arguments {
    /// Parts to run [default: all, which takes about four minutes]
    #[arg(value_name = "PART")]
    parts: Vec<Part>,
    /// Round trips between eu, us and ap, from 0 to 500 milliseconds [default: eu-us=80,us-ap=120,eu-ap=200]
    #[arg(long, value_name = "A-B=MS,…", value_delimiter = ',')]
    rtt: Vec<String>,
    /// Number of requests for each median latency
    #[arg(long, default_value_t = 7, value_parser = clap::value_parser!(u16).range(1..=10_000))]
    samples: u16,
    /// Number of leaders to kill with a lease, and without one
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u16).range(2..=1000))]
    rounds: u16,
    /// Puts per second in all regions together, for the parts lag and partition
    #[arg(long, default_value_t = 2000, value_parser = clap::value_parser!(u32).range(3..=20_000))]
    rate: u32,
    /// Duration of the parts lease and lag
    #[arg(long, default_value_t = 10, value_parser = time_in::<u64>(Unit::SECONDS, 1..=60))]
    seconds: u64,
    /// Duration of the partition
    #[arg(long, value_name = "SECONDS", default_value_t = 60, value_parser = time_in::<u64>(Unit::SECONDS, 1..=600))]
    partition_seconds: u64,
    /// Number of distinct keys that are written during the partition
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    keys: u32,
    /// Also draw the latencies as regions-put.svg, regions-get.svg and regions-sget.svg in this directory
    #[arg(long, value_name = "DIRECTORY")]
    svg: Option<PathBuf>,
    #[command(flatten)]
    local: LocalArguments,
}

pub(super) async fn run(arguments: &Arguments) -> Result<ExitCode, Error> {
    let Arguments { ref parts, samples, rounds, rate, keys, ref svg, ref local, .. } = *arguments;
    let round_trips = &match RoundTrips::parse(&REGIONS.map(str::to_owned), &arguments.rtt) {
        Ok(round_trips) => round_trips,
        Err(error) => return Ok(fail(USAGE, &error)),
    };
    let is_chosen = |part: &Part| parts.is_empty() || parts.contains(part);
    let parts: Vec<_> = Part::value_variants().iter().copied().filter(is_chosen).collect();
    let has_latency = parts
        .iter()
        .any(|part| matches!(part, Part::OneRegion | Part::ThreeVoters | Part::FiveVoters | Part::Linked));
    if svg.is_some() && !has_latency {
        return Ok(fail(
            USAGE,
            &"--svg draws latencies: add one of the parts 3+0+0, 1+1+1, 2+2+1 and linked",
        ));
    }
    create_directory(svg.as_deref())?;
    let [duration, partition] = [arguments.seconds, arguments.partition_seconds].map(Duration::from_secs);
    let settings =
        Settings { setup: local.setup(), round_trips, samples, rounds, rate, duration, partition, keys };
    let report = regions::run(&settings, &parts).await?;
    let figures = latency::figures(&report.latency, round_trips);
    let output = if local.json {
        json::line(&report)
    } else {
        let latencies = if has_latency { latency_table(&figures, samples) } else { String::new() };
        let targets = target_table(&report.targets);
        let engine = local.engine;
        format!(
            "{latencies}{targets}All members on this machine, engine {engine}; round trips {round_trips}\n"
        )
    };
    let status = print(&output).err().unwrap_or(ExitCode::SUCCESS);
    write_plots(svg.as_deref(), &figures).map(|()| status)
}

/// The figures side by side.
fn latency_table(figures: &[Figure; 3], samples: u16) -> String {
    let line = |name: &str, cells: &dyn Fn(&Figure) -> String| {
        format!("{name:<22}{}\n", figures.each_ref().map(|figure| format!("{:>29}", cells(figure))).concat())
    };
    let mut text = line("", &|figure| figure.title.to_owned());
    text += &line("client in", &|_| REGIONS.map(|region| format!("{region:>8}")).concat());
    for (row, series) in figures[0].series.iter().enumerate() {
        text += &line(&series.name, &|figure| {
            figure.series[row].values.iter().map(|value| format!("{:>8}", rounded(*value))).collect()
        });
    }
    format!(
        "{text}\nMedians of {samples}. A layout counts the voters in eu+us+ap. Its leader is in eu, and its learners \
         are in us and ap.\nA get in a linked cluster is linearizable only within its region.\n\n"
    )
}

fn target_table(targets: &[Target]) -> String {
    if targets.is_empty() {
        return String::new();
    }
    let mut text = format!("{:<26}{:>8}{:>8}\n", "Measurement", "ms", "bound");
    for Target { name, measured_ms, limit_ms, met, detail } in targets {
        let [measured, limit] = [*measured_ms, *limit_ms].map(Some).map(rounded);
        text +=
            &format!("{name:<26}{measured:>8}{limit:>8}  {:<8}{detail}\n", if *met { "ok" } else { "SLOW" });
    }
    text + "\n"
}
