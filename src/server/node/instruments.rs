//! The counter and the histogram from which all metrics are built.
//!
//! They are relaxed atomics: no decision depends on them, so the order of two updates does not matter.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use prometheus_client::encoding::{MetricEncoder, NoLabelSet};

/// A counter that starts at zero with the server.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// Adds `count`.
    pub fn add(&self, count: u64) {
        self.0.fetch_add(count, Ordering::Relaxed);
    }

    /// The current value.
    #[must_use]
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// A histogram of durations. Each bucket's upper bound is twice the previous one.
///
/// It keeps its own counts because the histogram of `prometheus-client` cannot be read back.
#[derive(Debug)]
pub struct Histogram {
    /// The upper bound of the first bucket.
    first: Duration,
    /// Observations per bucket. The last bucket has no upper bound.
    counts: Vec<Counter>,
    total_micros: Counter,
}

impl Histogram {
    /// A histogram with `bounded` buckets that have an upper bound, and one that has none.
    pub(crate) fn new(first: Duration, bounded: usize) -> Histogram {
        let counts = (0..=bounded).map(|_| Counter::default()).collect();
        Histogram { first, counts, total_micros: Counter::default() }
    }

    /// Records one observation.
    pub fn add(&self, time: Duration) {
        let last = self.counts.len() - 1;
        let bucket = (0..last).find(|bucket| time <= self.upper_bound(*bucket));
        self.counts[bucket.unwrap_or(last)].add(1);
        self.total_micros.add(u64::try_from(time.as_micros()).unwrap_or(u64::MAX));
    }

    /// The observations of one or more histograms with the same buckets.
    pub(crate) fn sum(parts: &[&Histogram]) -> Histogram {
        let sum = Histogram::new(parts[0].first, parts[0].counts.len() - 1);
        for part in parts {
            assert!(
                part.first == sum.first && part.counts.len() == sum.counts.len(),
                "the buckets are equal"
            );
            sum.counts.iter().zip(&part.counts).for_each(|(sum, count)| sum.add(count.get()));
            sum.total_micros.add(part.total_micros.get());
        }
        sum
    }

    fn upper_bound(&self, bucket: usize) -> Duration {
        self.first * (1 << bucket)
    }

    /// Each upper bound with its cumulative count. The last item has no bound and counts all observations.
    pub fn counts(&self) -> impl Iterator<Item = (Option<Duration>, u64)> {
        let mut count = 0;
        let last = self.counts.len() - 1;
        self.counts.iter().enumerate().map(move |(bucket, in_bucket)| {
            count += in_bucket.get();
            ((bucket < last).then(|| self.upper_bound(bucket)), count)
        })
    }

    /// The sum of all observations.
    #[must_use]
    pub fn total(&self) -> Duration {
        Duration::from_micros(self.total_micros.get())
    }

    /// Exports the histogram in a unit, of which a second has `per_second`.
    pub(crate) fn encode(&self, per_second: u32, encoder: &mut MetricEncoder<'_>) -> fmt::Result {
        let mut count = 0;
        let buckets = self.counts().map(|(bound, cumulative)| {
            let in_bucket = cumulative - std::mem::replace(&mut count, cumulative);
            (bound.map_or(f64::INFINITY, |bound| (bound * per_second).as_secs_f64()), in_bucket)
        });
        let buckets: Vec<_> = buckets.collect();
        encoder.encode_histogram::<NoLabelSet>(
            (self.total() * per_second).as_secs_f64(),
            count,
            &buckets,
            None,
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn observations_are_sorted_into_buckets() {
        let times = Histogram::new(Duration::from_millis(1), 14);
        [0, 1, 2, 5, 9_000].into_iter().for_each(|millis| times.add(Duration::from_millis(millis)));
        let counts: Vec<_> = times.counts().collect();
        let millis = |millis| Some(Duration::from_millis(millis));
        assert_eq!(counts[..4], [(millis(1), 2), (millis(2), 3), (millis(4), 3), (millis(8), 4)]);
        assert_eq!(counts[13..], [(millis(8192), 4), (None, 5)]);
        assert_eq!(times.total(), Duration::from_millis(9_008));
    }
}
