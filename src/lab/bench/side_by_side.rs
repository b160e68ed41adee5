//! Runs one workload against three etcd members and then against three dkv members.
//!
//! Only one cluster runs at a time, so that an idle cluster takes no CPU time from the measured one.

use serde::Serialize;

use super::cluster::{Cluster, System, wait_for_history};
use super::{Error, Setup};
use crate::cli::up::data_directory;

/// The first member's client port, if it is free.
const FIRST_PORT: u16 = 22_779;

/// The results of a workload.
#[derive(Serialize)]
pub(crate) struct SideBySide<T> {
    pub(crate) etcd_version: String,
    pub(crate) dkv: T,
    pub(crate) etcd: T,
}

pub(super) async fn run<T>(
    setup: Setup<'_>,
    workload: impl AsyncFn(&Cluster) -> Result<T, Error>,
) -> Result<SideBySide<T>, Error> {
    let data = data_directory(setup.data)?;
    let measure = async |system| {
        let mut cluster = Cluster::start(system, &data, FIRST_PORT)?;
        let leader = cluster.wait_for_leader().await?;
        wait_for_history(&cluster.connect(0).await?).await?;
        let version = cluster.status(leader).await?.version;
        let result = workload(&cluster).await;
        cluster.stop().await;
        result
            .map(|result| (version, result))
            .map_err(|error| Error::Workload { system, source: error.into() })
    };
    let (etcd_version, etcd) = measure(System::Etcd).await?;
    let (_, dkv) = measure(System::Dkv(setup.engine)).await?;
    Ok(SideBySide { etcd_version, dkv, etcd })
}
