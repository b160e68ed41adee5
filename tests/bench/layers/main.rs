//! Counts what a request costs in each layer: instructions, allocations and copied bytes.
//!
//! ```sh
//! cargo bench --bench layers -- [REQUESTS]
//! ```
//!
//! Each row runs this program under Valgrind, with three tools: callgrind counts instructions, and DHAT counts
//! allocations and the bytes that `memcpy` and `memmove` copy. Each tool runs once with the requests and once without,
//! and the row has the difference. So the counts hardly depend on the machine's load, and the server has no counters.
//!
//! | layer | what runs |
//! |---|---|
//! | apply | one state machine in memory, which publishes a view after each batch |
//! | consensus | three hosts, whose packets and log writes are encoded; each has a third of the clients |
//! | member | all threads of a cluster of one, with one client; a serializable read runs only on a worker |
//!
//! Left out: the kernel, cache misses, and mimalloc, because DHAT sees only the C library's allocator.

mod apply;
mod consensus;
mod member;
#[path = "../members.rs"]
mod members;

use std::path::Path;
use std::process::{Command, ExitCode};
use std::{env, fs};

use self::member::Load;
use self::members::{Members, Result, command};

const REQUESTS: u64 = 2000;
const REQUESTS_MAX: u64 = 20_000;
const VALUE_BYTES: usize = 256;

#[derive(Clone, Copy)]
enum Layer {
    Apply { keys: u64 },
    Consensus { batch: u64 },
    Member(Load),
}

const ROWS: [(&str, Layer); 7] = [
    ("apply: a put, 10,000 keys", Layer::Apply { keys: 10_000 }),
    ("apply: a put, 100,000 keys", Layer::Apply { keys: 100_000 }),
    ("consensus: a put, 1 for each turn", Layer::Consensus { batch: 1 }),
    ("consensus: a put, 20 for each turn", Layer::Consensus { batch: 20 }),
    ("member: a serializable read", Layer::Member(Load::SerializableGet)),
    ("member: a put", Layer::Member(Load::Put)),
    ("member: a put of 64 KiB", Layer::Member(Load::LargePut)),
];

#[derive(Clone, Copy)]
enum Count {
    Instructions,
    Allocations,
    CopiedBytes,
}

impl Count {
    /// Runs `program` under the tool that counts, which writes the file `report` in `directory`.
    fn command(self, program: &Path, directory: &Path) -> Command {
        let flags = match self {
            Count::Instructions => "--tool=callgrind --callgrind-out-file=report",
            Count::Allocations => "--tool=dhat --mode=heap --num-callers=2 --dhat-out-file=report",
            Count::CopiedBytes => "--tool=dhat --mode=copy --num-callers=2 --dhat-out-file=report",
        };
        let mut valgrind = command("valgrind", flags);
        valgrind.args(["--quiet", "--fair-sched=yes"]).arg(program).current_dir(directory);
        valgrind
    }

    fn total(self, report: &str) -> Option<u64> {
        let field = match self {
            Count::Instructions => {
                return report.lines().find_map(|line| line.strip_prefix("totals: "))?.parse().ok();
            }
            Count::Allocations => "tbk",
            Count::CopiedBytes => "tb",
        };
        let report: serde_json::Value = serde_json::from_str(report).ok()?;
        report["pps"].as_array()?.iter().map(|place| place[field].as_u64()).sum()
    }
}

/// The total of one run of a row.
fn measure(row: usize, count: Count, requests: u64) -> Result<u64> {
    let mut members = Members::new("layers")?;
    let program = env::current_exe()?;
    let directory = members.directory().to_owned();
    let valgrind = || count.command(&program, &directory);
    let status = match ROWS[row] {
        (_, Layer::Member(load)) => member::run(&mut members, valgrind, load, requests)?,
        _ => valgrind().args(["layer", &row.to_string(), &requests.to_string()]).status()?,
    };
    if !status.success() {
        return Err(format!("the run has ended with {status}").into());
    }
    let report = fs::read_to_string(directory.join("report"))?;
    count.total(&report).ok_or_else(|| "Valgrind has written no total".into())
}

fn print_table(requests: u64) -> Result<()> {
    Command::new("valgrind").arg("--version").output().map_err(|error| format!("valgrind: {error}"))?;
    println!("{:<36}{:>14}{:>14}{:>14}", "for each request", "instructions", "allocations", "copied bytes");
    for (row, (title, _)) in ROWS.iter().enumerate() {
        let per_request = |count| -> Result<f64> {
            let difference = measure(row, count, requests)? as f64 - measure(row, count, 0)? as f64;
            Ok(difference / requests as f64)
        };
        let instructions = per_request(Count::Instructions)?;
        let allocations = per_request(Count::Allocations)?;
        let copied_bytes = per_request(Count::CopiedBytes)?;
        println!("{title:<36}{instructions:>14.0}{allocations:>14.1}{copied_bytes:>14.0}");
    }
    Ok(())
}

/// Runs a layer that has no sockets, in this process.
fn run_layer(row: &str, requests: &str) -> Result<()> {
    match ROWS.get(row.parse::<usize>()?) {
        Some(&(_, Layer::Apply { keys })) => apply::run(keys, requests.parse()?),
        Some(&(_, Layer::Consensus { batch })) => consensus::run(batch, requests.parse()?),
        _ => Err("no such layer".into()),
    }
}

fn parse_requests(text: &str) -> Result<u64> {
    let requests = text.parse().ok().filter(|requests| (1..=REQUESTS_MAX).contains(requests));
    requests.ok_or_else(|| format!("REQUESTS must be a number from 1 to {REQUESTS_MAX}").into())
}

fn main() -> ExitCode {
    // Cargo adds the flag `--bench`.
    let arguments = Vec::from_iter(env::args().skip(1).filter(|argument| argument != "--bench"));
    let outcome = match Vec::from_iter(arguments.iter().map(String::as_str))[..] {
        ["serve", ..] => return dkv::cli::run(),
        ["layer", row, requests] => run_layer(row, requests),
        [] => print_table(REQUESTS),
        [requests] => parse_requests(requests).and_then(print_table),
        _ => Err("usage: cargo bench --bench layers -- [REQUESTS]".into()),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::from(2)
        }
    }
}
