//! Counts requests by client and by prefix. Nothing is counted unless a sample is running.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tokio::time::sleep;
use tonic::{Code, Status};

use super::request::{Ending, Request};
use crate::server::node::breakdown::{Load, Tally};
use crate::server::proto::dkv::{Grouping, LoadRow, TopResponse};

/// How many samples may run at once.
const SAMPLES_MAX: usize = 4;

/// How many rows of each table a response has.
const ROWS_MAX: usize = 1000;

#[derive(Default)]
pub(crate) struct Samples {
    is_running: AtomicBool,
    running: Mutex<BTreeMap<usize, Sample>>,
}

#[derive(Default)]
struct Sample {
    grouping: Grouping,
    hosts: Tally<Load>,
    connections: Tally<Load>,
    prefixes: Tally<Load>,
}

/// The number of a running sample. Dropping it ends the sample.
struct Slot<'a>(&'a Samples, usize);

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        let mut running = self.0.lock();
        running.remove(&self.1);
        self.0.is_running.store(!running.is_empty(), Ordering::Relaxed);
    }
}

impl Samples {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<usize, Sample>> {
        // A `Slot` locks this during unwinding, where a second panic would abort the process.
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Counts for `duration`.
    pub(crate) async fn take(&self, grouping: Grouping, duration: Duration) -> Result<TopResponse, Status> {
        let slot = self.begin(grouping)?;
        let start = Instant::now();
        sleep(duration).await;
        let sample = self.lock().get_mut(&slot.1).map(std::mem::take).expect("the slot is in use");
        let micros = start.elapsed().as_micros() as u64;
        drop(slot);
        let Sample { mut hosts, mut connections, mut prefixes, .. } = sample;
        let clients = |tally: &mut Tally<Load>| {
            tally.take_largest(ROWS_MAX).into_iter().map(|(_, load)| load.row).collect()
        };
        let named = |(name, load): (Box<[u8]>, Load)| LoadRow { name: name.into(), ..load.row };
        Ok(TopResponse {
            micros,
            is_approximate: hosts.is_approximate || connections.is_approximate || prefixes.is_approximate,
            hosts: clients(&mut hosts),
            connections: clients(&mut connections),
            prefixes: prefixes.take_largest(ROWS_MAX).into_iter().map(named).collect(),
            total: Some(hosts.total.row),
        })
    }

    fn begin(&self, grouping: Grouping) -> Result<Slot<'_>, Status> {
        let mut running = self.lock();
        let number = (0..SAMPLES_MAX).find(|number| !running.contains_key(number)).ok_or_else(|| {
            Status::resource_exhausted(format!(
                "{SAMPLES_MAX} other `dkv top` commands are running: stop one"
            ))
        })?;
        running.insert(number, Sample { grouping, ..Sample::default() });
        self.is_running.store(true, Ordering::Relaxed);
        Ok(Slot(self, number))
    }

    /// Counts a unary call, or some traffic of a stream.
    pub(crate) fn count(&self, request: &Request<'_>, requests: u64, ending: Option<&Ending<'_>>) {
        if self.is_running.load(Ordering::Relaxed) {
            let figures = LoadRow {
                requests,
                writes: requests * u64::from(request.is_change()),
                errors: ending.is_some_and(|ending| ending.code != Code::Ok).into(),
                refused: ending.is_some_and(|ending| ending.is_refused).into(),
                received_bytes: request.received_bytes,
                sent_bytes: request.sent_bytes,
                micros: ending.map_or(0, |ending| ending.duration.as_micros() as u64),
                ..LoadRow::default()
            };
            self.lock().values_mut().for_each(|sample| sample.count(request, &figures));
        }
    }
}

impl Sample {
    fn count(&mut self, request: &Request<'_>, figures: &LoadRow) {
        let Sample { grouping, hosts, connections, prefixes } = self;
        let key = request.subject.first.as_ref().map(|keys| &keys.key[..]);
        if !key.unwrap_or_default().starts_with(&grouping.base) {
            return;
        }
        let method = request.method().as_bytes();
        let user = request.origin.user().unwrap_or_default();
        let address = request.origin.address();
        let host = address.rsplit_once(':').map_or(&*address, |(host, _)| host);
        let prefix = key.and_then(|key| grouping.prefixes(key).last()).unwrap_or_default();
        for (tally, name) in [(hosts, host), (connections, &address)] {
            let name = name.as_bytes().to_vec();
            let example = [method, prefix].join(&b' ');
            let row = LoadRow { name, user: user.to_owned(), example, ..figures.clone() };
            tally.add([&[&row.name[..], user.as_bytes()].join(&b' ')[..]], &row.into());
        }
        if let Some(key) = key {
            let row = LoadRow { example: [method, host.as_bytes()].join(&b' '), ..figures.clone() };
            prefixes.add(grouping.prefixes(key), &row.into());
        }
    }
}
