//! Measures the put rate with QUIC between the members, against that with TCP and TLS.
//!
//! The two clusters take turns in short rounds, so both meet the same conditions. Only one runs at a time. Loopback has
//! no loss and no delay, so the ratio shows the cost in CPU time, and none of the benefits of QUIC.

use std::time::Duration;

use serde::Serialize;

use super::cluster::{Cluster, System, wait_for_history};
use super::load::{Connections, Load, Operation, measure};
use super::rounds::Spread;
use super::{Error, Setup};
use crate::cli::up::data_directory;

/// The first member's client port, if it is free.
const FIRST_PORT: u16 = 27_400;

pub(crate) const ROUNDS: usize = 3;
pub(crate) const LOAD: Load = Load {
    operation: Operation::Put,
    clients: 64,
    connections: Connections::Shared,
    value_bytes: 256,
    keys: 10_000,
};

/// The median put rates.
#[derive(Serialize)]
pub(crate) struct Transports {
    pub(crate) quic_per_second: f64,
    pub(crate) tcp_per_second: f64,
    /// QUIC's rate divided by TCP's.
    pub(crate) ratio: f64,
}

/// Runs each round of each transport for `duration`. Fails if a request fails.
pub(crate) async fn run(setup: Setup<'_>, duration: Duration) -> Result<Transports, Error> {
    let data = data_directory(setup.data)?;
    let mut rates = [Vec::new(), Vec::new()];
    for _ in 0..ROUNDS {
        for (transport, rates) in ["quic", "tcp"].into_iter().zip(&mut rates) {
            let mut cluster =
                Cluster::start(System::PeerTls { engine: setup.engine, transport }, &data, FIRST_PORT)?;
            cluster.wait_for_leader().await?;
            wait_for_history(&cluster.connect(0).await?).await?;
            let measurement = measure(LOAD, &cluster.endpoints(), duration).await?;
            cluster.stop().await;
            measurement.check()?;
            rates.push(measurement.per_second);
        }
    }
    let [quic_per_second, tcp_per_second] = rates.map(|rates| Spread::of(rates).median);
    Ok(Transports { quic_per_second, tcp_per_second, ratio: quic_per_second / tcp_per_second })
}
