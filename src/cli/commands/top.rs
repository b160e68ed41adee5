//! `dkv top`: shows the busiest clients and prefixes of all members.

use std::cmp::Reverse;
use std::io::{self, IsTerminal, Write};
use std::process::ExitCode;
use std::time::Duration;

use serde::Serialize;
use tokio::task::JoinSet;

use crate::cli::breakdown::{GroupingFlags, ask};
use crate::cli::cluster::{self, Reached};
use crate::cli::output::table::{size, table};
use crate::cli::output::{FAILED, escape, fail, print, warn};
use crate::cli::request::{RequestOptions, TextOrBytes, block_on};
use crate::server::node::breakdown::{Figures, Load, Tally};
use crate::server::node::durations::parse_duration;
use crate::server::proto::dkv::{LoadRow, TopRequest, TopResponse};
use crate::server::proto::method;

const CLEAR_SCREEN: &[u8] = b"\x1b[H\x1b[2J";

#[derive(clap::Args, Debug)]
pub(super) struct Top {
    #[command(flatten)]
    grouping: GroupingFlags,
    /// Length of each sample, from 100ms to 1m
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = interval)]
    interval: Duration,
    /// Print one sample and exit, which is the default unless the output is a table on a terminal
    #[arg(long)]
    once: bool,
    /// Order of the rows
    #[arg(long, value_name = "FIGURE", default_value = "requests")]
    sort: Order,
    /// Number of rows in each table
    #[arg(long, value_name = "ROWS", default_value_t = 10, value_parser = clap::value_parser!(u16).range(1..=1000))]
    limit: u16,
    #[command(flatten)]
    options: RequestOptions,
}

/// In the order of a row's [measures](Figures::measures).
#[derive(clap::ValueEnum, Clone, Copy, Debug)]
enum Order {
    Requests,
    Bytes,
    Time,
}

fn interval(text: &str) -> Result<Duration, &'static str> {
    let is_valid = |time: &Duration| (100..=60_000).contains(&time.as_millis());
    parse_duration(text).ok().filter(is_valid).ok_or("expected a duration from 100ms to 1m")
}

#[derive(Serialize)]
struct TopJson<'a> {
    seconds: f64,
    members: usize,
    approximate: bool,
    total: RowJson<'a>,
    hosts: Vec<RowJson<'a>>,
    connections: Vec<RowJson<'a>>,
    prefixes: Vec<RowJson<'a>>,
}

#[derive(Serialize)]
struct RowJson<'a> {
    name: TextOrBytes<'a>,
    user: Option<&'a str>,
    requests: u64,
    writes: u64,
    errors: u64,
    refused: u64,
    received_bytes: u64,
    sent_bytes: u64,
    micros: u64,
    example: TextOrBytes<'a>,
}

impl<'a> From<&'a LoadRow> for RowJson<'a> {
    fn from(row: &'a LoadRow) -> RowJson<'a> {
        let LoadRow { requests, writes, errors, refused, received_bytes, sent_bytes, micros, .. } = *row;
        let name = TextOrBytes::of(&row.name);
        let example = TextOrBytes::of(row.example.trim_ascii_end());
        let user = Some(row.user.as_str()).filter(|user| !user.is_empty());
        RowJson { name, user, requests, writes, errors, refused, received_bytes, sent_bytes, micros, example }
    }
}

pub(super) fn top(top: &Top) -> ExitCode {
    let repeats = !top.once && !top.options.json && io::stdout().is_terminal();
    block_on(async {
        let members = match cluster::members(&top.options.endpoints).await {
            Ok(members) => members,
            Err(error) => return fail(FAILED, &error),
        };
        loop {
            let (samples, failures) = top.sample(&members).await;
            if repeats && !samples.is_empty() {
                drop(io::stdout().write_all(CLEAR_SCREEN));
            }
            let printed = if samples.is_empty() { Ok(()) } else { print(&top.render(&samples)) };
            failures.iter().for_each(|failure| warn(failure));
            match printed {
                Err(status) => return status,
                Ok(()) if repeats && !samples.is_empty() => {}
                Ok(()) => {
                    return if failures.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(FAILED) };
                }
            }
        }
    })
}

impl Top {
    /// Samples all members at once. Also returns a message for each one that fails.
    async fn sample(&self, members: &[Reached]) -> (Vec<TopResponse>, Vec<String>) {
        let interval = self.interval;
        let grouping = Some(self.grouping.grouping());
        let request = TopRequest { millis: interval.as_millis() as u32, grouping };
        let calls = members.iter().map(|Reached { name, address }| {
            let name = name.clone();
            let member = self.options.endpoints.only(address);
            let request = request.clone();
            async move {
                let sample =
                    ask(&member, method::diagnostics::TOP, request, interval, Some::<TopResponse>).await;
                sample.map_err(|error| format!("member {name} is not counted: {error}"))
            }
        });
        let mut samples = Vec::new();
        let mut failures = Vec::new();
        for outcome in calls.collect::<JoinSet<_>>().join_all().await {
            match outcome {
                Ok(sample) => samples.push(sample),
                Err(failure) => failures.push(failure),
            }
        }
        (samples, failures)
    }

    /// Adds up one table of all members, and keeps its first rows.
    fn merge(&self, samples: &[TopResponse], rows: fn(&TopResponse) -> &Vec<LoadRow>) -> Vec<LoadRow> {
        let mut tally = Tally::<Load>::default();
        for row in samples.iter().flat_map(rows) {
            tally.add([&[&row.name[..], row.user.as_bytes()].join(&b' ')[..]], &row.clone().into());
        }
        let mut rows = tally.take_largest(usize::MAX);
        rows.sort_by_cached_key(|(name, load)| (Reverse(load.measures()[self.sort as usize]), name.clone()));
        rows.into_iter().take(self.limit.into()).map(|(_, load)| load.row).collect()
    }

    fn render(&self, samples: &[TopResponse]) -> Vec<u8> {
        let hosts = self.merge(samples, |sample| &sample.hosts);
        let connections = self.merge(samples, |sample| &sample.connections);
        let prefixes = self.merge(samples, |sample| &sample.prefixes);
        let mut total = Load::default();
        samples.iter().flat_map(|sample| sample.total.clone()).for_each(|row| total.add(&row.into()));
        let total = LoadRow { example: Vec::new(), ..total.row };
        let members = samples.len();
        let seconds = samples.iter().map(|sample| sample.micros as f64 / 1e6).sum::<f64>() / members as f64;
        let approximate = samples.iter().any(|sample| sample.is_approximate);

        let rate = |count: u64| format!("{:.1}", count as f64 / seconds);
        let traffic = |bytes: u64| size((bytes as f64 / seconds) as u64);
        let cells = |row: &LoadRow| {
            let user = if row.user.is_empty() { String::new() } else { format!(" ({})", row.user) };
            [
                escape::lines(&row.name) + &user,
                rate(row.requests),
                rate(row.writes),
                rate(row.errors),
                rate(row.refused),
                traffic(row.received_bytes),
                traffic(row.sent_bytes),
                format!("{:.0}%", row.micros as f64 / 1e4 / seconds),
                escape::lines(&row.example),
            ]
        };
        let [_, requests, writes, errors, refused, received, sent, ..] = cells(&total);
        let mut text = format!(
            "{requests} requests/s, {writes} writes/s, {errors} errors/s, {refused} refused/s, {received}/s in, \
             {sent}/s out (members: {members}, sample: {seconds:.1} s)\n"
        );
        for (name, rows) in [("host", &hosts), ("connection", &connections), ("prefix", &prefixes)] {
            let header = [
                name,
                "requests/s",
                "writes/s",
                "errors/s",
                "refused/s",
                "in/s",
                "out/s",
                "time",
                "typical request",
            ];
            text += &format!("\n{}", table(header, rows.iter().map(cells)));
        }
        if approximate {
            text +=
                "\nThere are too many clients or prefixes to count all, so a row may lack a few requests.\n";
        }
        let [hosts, connections, prefixes] =
            [&hosts, &connections, &prefixes].map(|rows| rows.iter().map(RowJson::from).collect());
        let object =
            TopJson { seconds, members, approximate, total: (&total).into(), hosts, connections, prefixes };
        self.options.output(&object, text)
    }
}
