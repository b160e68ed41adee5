//! Experiments on fjall's LSM tree. As in a member, every write is the ingestion of a sorted table.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use fjall::compaction::Leveled;
use fjall::config::FilterPolicy;
use fjall::{AbstractTree, Database, Keyspace, KeyspaceCreateOptions};

use super::{Axis, Figure, Lab, Series};
use crate::lab::bench::Error;
use crate::lab::bench::dataset::{absent_key, key};
use crate::server::node::storage::engine::lsm::keyspace_options;
use crate::sim::cluster::random::Random;

/// The numbers of sorted runs in level 0 at which reads are measured. A member's flush waits at 20.
const LEVEL_0_RUNS: [u64; 8] = [0, 2, 4, 8, 12, 16, 20, 32];

/// Each run in level 0 overwrites one in this many keys. So half of the keys are never overwritten.
const RUN_SHARE: u64 = 64;

/// The sizes of the cache, in percent of the data.
const CACHE_PERCENTS: [u64; 7] = [1, 5, 10, 25, 50, 75, 100];

/// The exponent of the Zipf distribution, as in YCSB.
const ZIPF_EXPONENT: f64 = 0.99;

/// The number of points in the figure of flushes, and the most flushes for each.
const FLUSH_POINTS: u64 = 8;
const FLUSHES_PER_POINT: u64 = 100;

const RUNS_LABEL: &str = "sorted runs in level 0";
const HELD_BACK: &str = "cache of 25 %; compaction held back";

struct Tree<'a> {
    keyspace: Keyspace,
    _database: Database,
    lab: &'a Lab,
}

impl<'a> Tree<'a> {
    fn open(
        lab: &'a Lab,
        path: &Path,
        cache_bytes: u64,
        options: KeyspaceCreateOptions,
    ) -> Result<Self, Error> {
        let database = Database::builder(path).cache_size(cache_bytes).worker_threads(1).open()?;
        Ok(Tree { keyspace: database.keyspace("rows", || options)?, _database: database, lab })
    }

    /// Writes keys in ascending order as one sorted run.
    fn ingest(&self, numbers: impl IntoIterator<Item = u64>) -> Result<(), Error> {
        let mut ingestion = self.keyspace.start_ingestion()?;
        for number in numbers {
            self.lab.check_running()?;
            ingestion.write(key(number), self.lab.dataset.value(&mut Random::new(number)))?;
        }
        Ok(ingestion.finish()?)
    }

    /// Writes all keys into an empty tree, and waits until they are in its last level.
    fn fill(&self) -> Result<(), Error> {
        self.ingest(0..self.lab.dataset.keys)?;
        while self.keyspace.l0_table_count() > 0 {
            self.lab.check_running()?;
            thread::sleep(Duration::from_millis(1));
        }
        Ok(())
    }

    /// Reads keys that all exist, or of which none exists.
    fn read(&self, count: u64, exist: bool, mut next: impl FnMut() -> Vec<u8>) -> Result<Times, Error> {
        let mut times = Vec::new();
        let mut actual = 0;
        for _ in 0..count {
            self.lab.check_running()?;
            let key = next();
            let start = Instant::now();
            actual += u64::from(self.keyspace.get(key)?.is_some());
            times.push(start.elapsed());
        }
        let expected = if exist { count } else { 0 };
        if actual == expected {
            Ok(Times::new(times))
        } else {
            Err(Error::Count { what: "keys", expected, actual })
        }
    }
}

/// The median and the 99th percentile of some durations, in microseconds.
struct Times {
    p50: f64,
    p99: f64,
}

impl Times {
    fn new(mut times: Vec<Duration>) -> Times {
        times.sort_unstable();
        let percentile = |percent: usize| times[times.len() * percent / 100].as_secs_f64() * 1e6;
        Times { p50: percentile(50), p99: percentile(99) }
    }
}

/// The reads at one size of level 0.
struct Reads {
    runs: u64,
    times: Times,
    /// The tables per read that a filter ruled out.
    skipped: f64,
    /// The tables per read that were searched in vain although they have a filter.
    false_positives: f64,
}

/// Grows level 0 above a full last level. Reads keys that are only in the last level, or keys that do not exist.
fn grow(lab: &Lab, has_filters: bool, exist: bool) -> Result<Vec<Reads>, Error> {
    let options =
        keyspace_options().compaction_strategy(Arc::new(Leveled::default().with_l0_threshold(u8::MAX)));
    let options = if has_filters { options } else { options.filter_policy(FilterPolicy::disabled()) };
    let tree = Tree::open(lab, &lab.empty_directory()?, lab.cache_bytes(), options)?;
    tree.fill()?;
    let dataset = lab.dataset;
    let mut random = Random::new(0);
    let metrics = tree.keyspace.metrics();
    let run_keys = dataset.keys / RUN_SHARE;
    let count = dataset.keys.div_ceil(25);
    let mut written = 0;
    let mut points = Vec::new();
    for runs in LEVEL_0_RUNS {
        lab.progress.show(format_args!("reading with {runs} runs in level 0"));
        for run in written..runs {
            let mut numbers: Vec<_> =
                (run * run_keys..(run + 1) * run_keys).map(|at| dataset.number_at(at)).collect();
            numbers.sort_unstable();
            tree.ingest(numbers)?;
        }
        written = runs;
        let mut next = || {
            let number = dataset.number_at(random.between(dataset.keys / 2, dataset.keys - 1));
            if exist { key(number) } else { absent_key(number) }
        };
        // The first round warms the cache.
        tree.read(count, exist, &mut next)?;
        let before = [metrics.io_skipped_by_filter(), metrics.filter_queries()];
        let times = tree.read(count, exist, &mut next)?;
        let skipped = metrics.io_skipped_by_filter() - before[0];
        let queries = metrics.filter_queries() - before[1];
        points.push(Reads {
            runs: tree.keyspace.tree.l0_run_count() as u64,
            times,
            skipped: skipped as f64 / count as f64,
            false_positives: (queries - skipped) as f64 / count as f64,
        });
    }
    Ok(points)
}

fn runs(points: &[Reads]) -> Axis {
    Axis::Numbers(points.iter().map(|reads| reads.runs).collect())
}

pub(super) fn level_0(lab: &Lab) -> Result<Figure, Error> {
    let points = grow(lab, true, true)?;
    Ok(Figure {
        name: "level-0",
        title: "fjall: point reads as level 0 grows",
        conditions: lab.conditions(HELD_BACK),
        x_label: RUNS_LABEL,
        x: runs(&points),
        y_label: "latency (µs)",
        series: vec![
            Series::new("p50", points.iter().map(|reads| reads.times.p50)),
            Series::new("p99", points.iter().map(|reads| reads.times.p99)),
        ],
    })
}

pub(super) fn bloom(lab: &Lab) -> Result<[Figure; 2], Error> {
    let with = grow(lab, true, false)?;
    let without = grow(lab, false, false)?;
    let figure = |name, title, y_label, series| Figure {
        name,
        title,
        conditions: lab.conditions(HELD_BACK),
        x_label: RUNS_LABEL,
        x: runs(&with),
        y_label,
        series,
    };
    let tables = vec![
        Series::new("skipped", with.iter().map(|reads| reads.skipped)),
        Series::new("searched in vain", with.iter().map(|reads| reads.false_positives)),
    ];
    let latencies = vec![
        Series::new("with filters", with.iter().map(|reads| reads.times.p50)),
        Series::new("without filters", without.iter().map(|reads| reads.times.p50)),
    ];
    Ok([
        figure(
            "bloom-tables",
            "fjall: tables that Bloom filters skip for an absent key",
            "tables per read",
            tables,
        ),
        figure("bloom-latency", "fjall: reads of an absent key", "median latency (µs)", latencies),
    ])
}

/// A Zipf distribution of ranks, as the running sum of their weights.
struct Zipf(Vec<f64>);

impl Zipf {
    fn new(ranks: u64) -> Zipf {
        let sums = (1..=ranks).scan(0.0, |sum, rank| {
            *sum += (rank as f64).powf(-ZIPF_EXPONENT);
            Some(*sum)
        });
        Zipf(sums.collect())
    }

    /// A rank from 0 on.
    fn sample(&self, random: &mut Random) -> u64 {
        let point = random.next_u64() as f64 / u64::MAX as f64 * self.0[self.0.len() - 1];
        self.0.partition_point(|sum| *sum < point) as u64
    }
}

pub(super) fn cache(lab: &Lab) -> Result<Figure, Error> {
    let path = lab.empty_directory()?;
    let dataset = lab.dataset;
    Tree::open(lab, &path, lab.cache_bytes(), keyspace_options())?.fill()?;
    let zipf = Zipf::new(dataset.keys);
    let mut all = Vec::new();
    let mut data = Vec::new();
    for percent in CACHE_PERCENTS {
        lab.progress.show(format_args!("reading with a cache of {percent} %"));
        let tree = Tree::open(lab, &path, lab.data_bytes() * percent / 100, keyspace_options())?;
        let metrics = tree.keyspace.metrics();
        let mut random = Random::new(0);
        // The popular keys are scattered over the blocks.
        let mut next = || key(dataset.number_at(zipf.sample(&mut random)));
        let counts = || {
            let all = [metrics.block_load_cached_count(), metrics.block_loads()];
            [all, [metrics.data_block_load_cached_count(), metrics.data_block_load_count()]]
        };
        // The first round warms the cache.
        tree.read(2 * dataset.keys, true, &mut next)?;
        let before = counts();
        tree.read(dataset.keys / 2, true, &mut next)?;
        for ((rates, [hits, loads]), old) in [&mut all, &mut data].into_iter().zip(counts()).zip(before) {
            rates.push(100.0 * (hits - old[0]) as f64 / (loads - old[1]) as f64);
        }
    }
    Ok(Figure {
        name: "cache",
        title: "fjall: the block cache under a Zipf load",
        conditions: lab.conditions(&format!("exponent {ZIPF_EXPONENT}; after two reads per key")),
        x_label: "cache (% of the data)",
        x: Axis::Numbers(CACHE_PERCENTS.into()),
        y_label: "hit rate (%)",
        series: vec![Series::new("data blocks", data), Series::new("with index and filter blocks", all)],
    })
}

/// The keys ascend, so compaction moves the tables and never merges them.
pub(super) fn flush(lab: &Lab) -> Result<Figure, Error> {
    let tree = Tree::open(lab, &lab.empty_directory()?, lab.cache_bytes(), keyspace_options())?;
    let flushes = (lab.dataset.keys / FLUSH_POINTS / 16).clamp(1, FLUSHES_PER_POINT);
    let flush_keys = lab.dataset.keys / FLUSH_POINTS / flushes;
    let numbers = |flush: u64| -> Range<u64> { flush * flush_keys..(flush + 1) * flush_keys };
    let mut tables = Vec::new();
    let mut points = Vec::new();
    for point in 0..FLUSH_POINTS {
        lab.progress.show(format_args!("flushing with {} tables", tree.keyspace.table_count()));
        let mut times = Vec::new();
        for flush in point * flushes..(point + 1) * flushes {
            let start = Instant::now();
            tree.ingest(numbers(flush))?;
            times.push(start.elapsed());
        }
        tables.push(tree.keyspace.table_count() as u64);
        points.push(Times::new(times));
    }
    Ok(Figure {
        name: "flush",
        title: "fjall: flushes as the number of tables grows",
        conditions: lab.conditions(&format!("{flush_keys} keys per flush, {flushes} flushes per point")),
        x_label: "live tables",
        x: Axis::Numbers(tables),
        y_label: "time of a durable flush (ms)",
        series: vec![
            Series::new("p50", points.iter().map(|times| times.p50 / 1e3)),
            Series::new("p99", points.iter().map(|times| times.p99 / 1e3)),
        ],
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rank_is_sampled_in_proportion_to_its_weight() {
        let zipf = Zipf::new(10);
        let mut random = Random::new(1);
        let mut counts = [0.0_f64; 10];
        (0..100_000).for_each(|_| counts[zipf.sample(&mut random) as usize] += 1.0);
        for (rank, count) in (1..).zip(counts) {
            let expected = counts[0] / f64::from(rank).powf(ZIPF_EXPONENT);
            assert!((count / expected - 1.0).abs() < 0.06, "{counts:?}");
        }
    }
}
