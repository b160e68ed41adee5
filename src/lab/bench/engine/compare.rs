//! The same work on every engine, on one thread. Puts include the flushes that make them durable.

use std::io;
use std::time::Instant;

use super::{Axis, Figure, Lab, Series};
use crate::core::kv::{Batch, Change, Engine, KeyRange, KeyValue, LeaseId, Record, View};
use crate::lab::bench::Error;
use crate::lab::bench::dataset::{Dataset, absent_key, key};
use crate::lab::bench::scratch::disk_bytes;
use crate::server::node::disk::{Directory, Disk};
use crate::server::node::{EngineKind, EngineOptions, StoredEngine};
use crate::sim::cluster::random::Random;

/// The number of puts in a commit.
const BATCH_KEYS: u64 = 100;

/// The results of one engine. Rates are in thousands of keys per second.
struct Results {
    scattered_puts: f64,
    sequential_puts: f64,
    reads: f64,
    misses: f64,
    scan: f64,
    disk_over_data: Option<f64>,
    open_ms: Option<f64>,
}

pub(super) fn engines(lab: &Lab) -> Result<Figure, Error> {
    let options = |kind| EngineOptions { cache_bytes: lab.cache_bytes(), ..EngineOptions::new(kind) };
    let mut subjects = Vec::from([EngineKind::Memory, EngineKind::Redb, EngineKind::Fjall].map(options));
    match try_direct_io(lab) {
        Ok(()) => subjects.push(EngineOptions { direct_io: true, ..options(EngineKind::Redb) }),
        Err(error) => lab.progress.suspend(|| eprintln!("dkv: skipping redb with direct I/O: {error}")),
    }
    let results = subjects.iter().map(|options| measure(lab, *options)).collect::<Result<Vec<_>, _>>()?;
    let series = |name, value: fn(&Results) -> Option<f64>| Series::new(name, results.iter().map(value));
    Ok(Figure {
        name: "engines",
        title: "The engines side by side, without a server",
        conditions: lab.conditions("cache of 25 %; one thread"),
        x_label: "engine",
        x: Axis::Names(subjects.iter().map(name).collect()),
        y_label: "",
        series: vec![
            series("scattered puts (1000/s)", |of| Some(of.scattered_puts)),
            series("sequential puts (1000/s)", |of| Some(of.sequential_puts)),
            series("point reads (1000/s)", |of| Some(of.reads)),
            series("reads of absent keys (1000/s)", |of| Some(of.misses)),
            series("scan (1000 keys/s)", |of| Some(of.scan)),
            series("disk space (× data)", |of| of.disk_over_data),
            series("time to open (ms)", |of| of.open_ms),
        ],
    })
}

fn name(options: &EngineOptions) -> String {
    format!("{}{}", options.kind, if options.direct_io { ", direct I/O" } else { "" })
}

fn try_direct_io(lab: &Lab) -> io::Result<()> {
    let directory = Directory::take(&lab.scratch.path.join("probe"))?;
    directory.create("file")?;
    directory.open_direct("file").map(drop)
}

/// Reads and sizes are those of the store with scattered puts, after it was opened again.
fn measure(lab: &Lab, options: EngineOptions) -> Result<Results, Error> {
    let name = name(&options);
    let keys = lab.dataset.keys;
    let failed = |error| lab.scratch.failed(error);
    let open =
        |path: &_| Directory::take(path).and_then(|disk| StoredEngine::open(disk, options)).map_err(failed);
    let sequential_puts = fill(lab, &name, &mut open(&lab.empty_directory()?)?, lab.dataset.sequential())?;
    let path = lab.empty_directory()?;
    let mut engine = open(&path)?;
    let scattered_puts = fill(lab, &name, &mut engine, lab.dataset)?;
    let mut disk_over_data = None;
    let mut open_ms = None;
    if options.is_on_disk() {
        drop(engine);
        disk_over_data = Some(disk_bytes(&path) as f64 / lab.data_bytes() as f64);
        let start = Instant::now();
        engine = open(&path)?;
        open_ms = Some(start.elapsed().as_secs_f64() * 1e3);
    }

    lab.progress.show(format_args!("{name}: reading"));
    let count = keys / 4;
    let mut random = Random::new(0);
    let mut get = |key: fn(u64) -> Vec<u8>, expected| {
        let found = (0..count).map(|_| Ok(engine.get(&key(random.below(keys)))?.is_some()));
        rate(lab, found, expected)
    };
    let reads = get(key, count)?;
    let misses = get(absent_key, 0)?;
    let all = KeyRange::all();
    let scan = rate(lab, engine.range(&all).map(|pair| Ok(pair.map(|_| true)?)), keys)?;
    Ok(Results { scattered_puts, sequential_puts, reads, misses, scan, disk_over_data, open_ms })
}

/// Puts all keys, and returns the rate.
fn fill(lab: &Lab, name: &str, engine: &mut StoredEngine, dataset: Dataset) -> Result<f64, Error> {
    let start = Instant::now();
    let mut random = Random::new(0);
    let mut position = engine.position();
    for first in (0..dataset.keys).step_by(BATCH_KEYS as usize) {
        lab.check_running()?;
        lab.progress.show(format_args!("{name}: {first} of {} keys written", dataset.keys));
        position.revision.0 += 1;
        let changes = (first..dataset.keys.min(first + BATCH_KEYS)).map(|at| {
            let record =
                Record::created(dataset.value(&mut random).into(), LeaseId::default(), position.revision);
            Change::Put(KeyValue { key: key(dataset.number_at(at)).as_slice().into(), record })
        });
        engine.commit(Batch { changes, sessions: Vec::new(), note: None, position })?;
    }
    engine.flush().map_err(|error| lab.scratch.failed(error))?;
    Ok(dataset.keys as f64 / start.elapsed().as_secs_f64() / 1e3)
}

/// The rate of some reads, of which `expected` must find a key.
fn rate(lab: &Lab, reads: impl Iterator<Item = Result<bool, Error>>, expected: u64) -> Result<f64, Error> {
    let start = Instant::now();
    let mut count = 0.0;
    let mut actual = 0;
    for is_found in reads {
        lab.check_running()?;
        actual += u64::from(is_found?);
        count += 1.0;
    }
    let rate = count / start.elapsed().as_secs_f64() / 1e3;
    if actual == expected { Ok(rate) } else { Err(Error::Count { what: "keys", expected, actual }) }
}
