//! The latency that a client in each region sees. Only one request is in flight, so none waits for another.

use std::time::Duration;

use serde::Serialize;
use tokio::time::{Instant, sleep};
use tonic::transport::Channel;

use super::linked::Linked;
use super::stretched::{Layout, Stretched};
use super::{Lab, PREFIX, REGIONS, Report, Summary, Target, VALUE_BYTES, millis};
use crate::lab::bench::engine::{Axis, Figure, Series};
use crate::lab::bench::{Error, request};
use crate::lab::mesh::RoundTrips;
use crate::server::proto::{PutRequest, PutResponse, RangeRequest, RangeResponse, method};

/// The pause after each request.
const PAUSE: Duration = Duration::from_millis(2);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Operation {
    Put,
    Get,
    SerializableGet,
}

impl Operation {
    /// Makes one request, and returns its latency.
    pub(super) async fn time(self, client: &Channel) -> Result<Duration, Error> {
        let key = format!("{PREFIX}latency").into_bytes();
        let start = Instant::now();
        if self == Operation::Put {
            put(client.clone(), key, Vec::new()).await?;
        } else {
            let serializable = self == Operation::SerializableGet;
            let range = RangeRequest { key, serializable, ..RangeRequest::default() };
            let _: RangeResponse = request(client, method::kv::RANGE, range).await?;
        }
        let latency = start.elapsed();
        sleep(PAUSE).await;
        Ok(latency)
    }
}

/// Puts a value that is padded to [`VALUE_BYTES`].
pub(super) async fn put(client: Channel, key: Vec<u8>, mut value: Vec<u8>) -> Result<(), Error> {
    value.resize(VALUE_BYTES, 0);
    let put = PutRequest { key, value, ..PutRequest::default() };
    request(&client, method::kv::PUT, put).await.map(|PutResponse { .. }| ())
}

/// One deployment, seen from each region.
#[derive(Serialize)]
pub(crate) struct Row {
    layout: String,
    learners: bool,
    lease: bool,
    regions: Vec<Medians>,
}

#[derive(Serialize)]
struct Medians {
    region: &'static str,
    put_ms: f64,
    get_ms: f64,
    sget_ms: f64,
}

impl Row {
    fn name(&self) -> String {
        let parts = [Some(&*self.layout), self.learners.then_some("learners"), self.lease.then_some("lease")];
        Vec::from_iter(parts.into_iter().flatten()).join(", ")
    }

    /// Adds the medians of the next region.
    async fn measure(&mut self, lab: &Lab<'_>, client: &Channel) -> Result<(), Error> {
        let region = REGIONS[self.regions.len()];
        let median = async |operation: Operation| {
            // The first request opens the connection, or makes the leader take its lease.
            operation.time(client).await?;
            let mut times = Vec::new();
            for _ in 0..lab.settings.samples {
                lab.progress.show(format_args!("{}: latency from {region}", self.name()));
                times.push(operation.time(client).await?);
            }
            Ok::<_, Error>(Summary::of(times).p50_ms)
        };
        let put_ms = median(Operation::Put).await?;
        let get_ms = median(Operation::Get).await?;
        let sget_ms = median(Operation::SerializableGet).await?;
        self.regions.push(Medians { region, put_ms, get_ms, sget_ms });
        Ok(())
    }
}

/// Measures a layout with and without learners and a read lease.
pub(super) async fn stretched(lab: &Lab<'_>, layout: Layout, report: &mut Report) -> Result<(), Error> {
    let mut cluster = Stretched::start(lab, 0, layout).await?;
    let layout = layout.map(|voters| voters.to_string()).join("+");
    let mut slowest_ms = 0.0_f64;
    for learners in [false, true] {
        if learners {
            cluster.add_learners().await?;
        }
        for lease in [false, true] {
            cluster.set_lease(lease).await?;
            let mut row = Row { layout: layout.clone(), learners, lease, regions: Vec::new() };
            for region in 0..REGIONS.len() {
                cluster.place_leader().await?;
                row.measure(lab, &cluster.client(region).await?).await?;
            }
            slowest_ms = slowest_ms.max(row.regions[0].put_ms);
            report.latency.push(row);
        }
    }
    let quorum_ms = millis(cluster.quorum_round_trip());
    let detail = format!("at the leader, slowest row; the quorum's round trip is {quorum_ms:.0} ms");
    report.targets.push(Target::new(
        format!("put in {layout}, median"),
        slowest_ms,
        1.1 * quorum_ms + 2.0,
        detail,
    ));
    cluster.stop().await;
    Ok(())
}

pub(super) async fn linked(lab: &Lab<'_>, report: &mut Report) -> Result<(), Error> {
    let clusters = Linked::start(lab).await?;
    let mut row = Row { layout: "linked".to_owned(), learners: false, lease: false, regions: Vec::new() };
    for client in &clusters.clients {
        row.measure(lab, client).await?;
    }
    report.latency.push(row);
    clusters.stop().await;
    Ok(())
}

/// A figure for each operation, with a series for each row.
pub(crate) fn figures(rows: &[Row], round_trips: &RoundTrips) -> [Figure; 3] {
    let figure = |name, title, median: fn(&Medians) -> f64| Figure {
        name,
        title,
        conditions: format!("by the client's region; leader in {}; round trips {round_trips}", REGIONS[0]),
        x_label: "region",
        x: Axis::Names(round_trips.names().to_vec()),
        y_label: "ms",
        series: rows.iter().map(|row| Series::new(row.name(), row.regions.iter().map(median))).collect(),
    };
    [
        figure("regions-put", "Median put, ms", |of| of.put_ms),
        figure("regions-get", "Median linearizable get, ms", |of| of.get_ms),
        figure("regions-sget", "Median serializable get, ms", |of| of.sget_ms),
    ]
}
