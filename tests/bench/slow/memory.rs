//! Fills a store to its quota, or with half as much as the memory limit. Then overwrites, lists and deletes it.

use std::fs;
use std::ops::Range;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::cluster::{
    CLIENT_PORTS, Cluster, RETRY_PAUSE, encode, etcdctl, in_parallel, port_for, post, random_value,
};
use crate::members::Result;

const WRITERS: u16 = 12;
const LISTERS: u16 = 2;
const KEYS_PER_BATCH: usize = 50;

/// What the quota counts for a key beside its value.
const KEY_BYTES: usize = 200;

/// For how long a client repeats a write that fails.
const RETRY_TIME: Duration = Duration::from_secs(120);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(10);

/// For how long the samples go on after the deletes.
const SETTLE_TIME: Duration = Duration::from_secs(3);

/// The anonymous memory of a process in bytes, unless the process has ended.
fn anonymous_bytes(id: u32) -> Option<usize> {
    let status = fs::read_to_string(format!("/proc/{id}/status")).ok()?;
    let field = status.lines().find_map(|line| line.strip_prefix("RssAnon:"))?;
    let kibibytes: usize = field.split_whitespace().next()?.parse().ok()?;
    Some(kibibytes << 10)
}

/// Keeps the peak memory of the largest member in the returned counter, until a member ends.
fn sample_peak(ids: Vec<u32>) -> Arc<AtomicUsize> {
    let peak = Arc::new(AtomicUsize::new(0));
    let shared = peak.clone();
    thread::spawn(move || {
        loop {
            for &id in &ids {
                let Some(bytes) = anonymous_bytes(id) else { return };
                shared.fetch_max(bytes, Relaxed);
            }
            sleep(SAMPLE_INTERVAL);
        }
    });
    peak
}

/// Writes numbered batches from several clients.
struct Writer {
    value_bytes: usize,
    /// Whether a refusal at the quota ends the writes. Otherwise it counts as any other failure.
    ends_when_full: bool,
    is_full: AtomicBool,
}

impl Writer {
    fn new(value_bytes: usize, ends_when_full: bool) -> Writer {
        Writer { value_bytes, ends_when_full, is_full: AtomicBool::new(false) }
    }

    fn transaction(&self, batch: usize) -> Value {
        let puts = Vec::from_iter((0..KEYS_PER_BATCH).map(|key| {
            let key = encode(format!("data/{batch:07}/{key}"));
            json!({"request_put": {"key": key, "value": random_value(self.value_bytes)}})
        }));
        json!({"success": puts})
    }

    /// Returns whether the store took the batch.
    fn write(&self, batch: usize) -> Result<bool> {
        let request = self.transaction(batch);
        let deadline = Instant::now() + RETRY_TIME;
        while !self.is_full.load(Relaxed) {
            let Err(error) = post(port_for(batch), "kv/txn", &request) else { return Ok(true) };
            if self.ends_when_full && error.to_string().contains("space exceeded") {
                self.is_full.store(true, Relaxed);
            } else if Instant::now() > deadline {
                return Err(error);
            }
            sleep(RETRY_PAUSE);
        }
        Ok(false)
    }

    /// Writes the first `count` batches. Returns how many the store took.
    fn write_all(&self, count: usize) -> Result<usize> {
        let next = AtomicUsize::new(0);
        let written = in_parallel(WRITERS, |_| -> Result<usize> {
            let mut written = 0;
            loop {
                let batch = next.fetch_add(1, Relaxed);
                if batch >= count || !self.write(batch)? {
                    return Ok(written);
                }
                written += 1;
            }
        });
        written.into_iter().sum()
    }
}

/// Deletes batches with one request, or in halves if that exceeds a limit.
fn delete(batches: Range<usize>) -> Result<()> {
    let Range { start, end } = batches;
    let request =
        json!({"key": encode(format!("data/{start:07}")), "range_end": encode(format!("data/{end:07}"))});
    let deadline = Instant::now() + RETRY_TIME;
    while let Err(error) = post(CLIENT_PORTS.start, "kv/deleterange", &request) {
        if error.to_string().contains("delete smaller ranges") {
            let middle = start.midpoint(end);
            delete(start..middle)?;
            return delete(middle..end);
        }
        // A large delete can outlast the request timeout.
        if Instant::now() > deadline {
            return Err(error);
        }
        sleep(RETRY_PAUSE);
    }
    Ok(())
}

fn start_watchers(cluster: &mut Cluster) -> Result<()> {
    for port in CLIENT_PORTS {
        // Nothing reads the pipe, so the second watcher falls behind.
        for output in [Stdio::null(), Stdio::piped()] {
            cluster.run_beside(etcdctl(port, "watch --prefix --prev-kv data/"), output)?;
        }
    }
    Ok(())
}

fn list_all() -> Result<()> {
    let status = etcdctl(CLIENT_PORTS.start, "get --prefix data/").stdout(Stdio::null()).status()?;
    if status.success() { Ok(()) } else { Err(format!("a list has ended with {status}").into()) }
}

pub(crate) fn measure(mut cluster: Cluster, limit_bytes: usize, value_bytes: usize) -> Result<String> {
    let peak = sample_peak(cluster.process_ids());
    let mut shares = Vec::new();
    let mut end_phase =
        |phase: &str| shares.push(format!("{phase} {}%", 100 * peak.swap(0, Relaxed) / limit_bytes));

    let batches = limit_bytes / 2 / (KEYS_PER_BATCH * (KEY_BYTES + value_bytes));
    let written = Writer::new(value_bytes, true).write_all(batches)?;
    end_phase("filled");

    // A store at its quota refuses puts, even those that overwrite.
    let kept = written * 9 / 10;
    delete(kept..batches)?;
    start_watchers(&mut cluster)?;
    Writer::new(value_bytes, false).write_all(kept)?;
    end_phase("overwritten and watched");

    in_parallel(LISTERS, |_| list_all()).into_iter().collect::<Result<()>>()?;
    end_phase("listed");

    delete(0..kept)?;
    sleep(SETTLE_TIME);
    end_phase("deleted");
    Ok(format!("{} keys; {}", written * KEYS_PER_BATCH, shares.join(", ")))
}
