//! `dkv up --regions`: one cluster for each region, linked through a [`Mesh`] that delays their traffic.
//!
//! `regions/NAME` in the data directory is an ordinary directory of `dkv up`. The mesh has new ports in each run, so each
//! run links the clusters again.

use std::collections::BTreeSet;
use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::time::Duration;

use tokio::sync::watch;

use super::bootstrap::ClusterFile;
use super::{Cluster, Error, Notice, Options, data_directory, kept_in, runtime};
use crate::lab::mesh::{Mesh, Region, RoundTrips};
use crate::server::node::disk::Directory;

/// How long clusters that serve may take to accept their links.
const LINK_TIMEOUT: Duration = Duration::from_secs(60);

/// Passes on a notice with the name of its region.
type Notify<'a> = &'a dyn Fn(&str, Notice<'_>);

/// Runs the clusters until SIGINT or SIGTERM. Calls `linked` with their parent directory once they are linked.
pub(crate) fn run(
    options: &Options,
    round_trips: &RoundTrips,
    prefixes: &[String],
    notify: Notify<'_>,
    linked: &dyn Fn(&Path, &[Region]),
) -> Result<(), Error> {
    let data = data_directory(options.data.as_deref())?.join("regions");
    let names = round_trips.names();
    refuse_omitted(&data, names)?;
    let mut directories = Vec::new();
    for name in names {
        let path = data.join(name);
        super::refuse_bootstrap_with_replace(options, &path)?;
        directories.push((name, Directory::take(&path).map_err(Error::io(&path))?, path));
    }
    // A new region must not take the ports of an existing one.
    directories.sort_by_cached_key(|(_, _, path)| kept_in(path).is_empty());
    let mut clusters = Vec::new();
    let mut regions = Vec::new();
    let mut reserved = Vec::new();
    for &(name, ref directory, ref path) in &directories {
        let notify = |notice: Notice<'_>| notify(name, notice);
        let file = ClusterFile::open(directory, path, options.nodes, None, &notify)?;
        let cluster = Cluster { clusters: names.len(), ..Cluster::prepare(options, path, file, &notify)? };
        let addresses: Vec<_> = cluster.members().map(|member| member.client_address()).collect();
        // No member runs yet, so the next region would find the same ports free.
        reserved.extend(addresses.iter().flat_map(TcpListener::bind));
        regions.push(Region { name: name.clone(), addresses });
        clusters.push((name.as_str(), cluster));
    }
    drop(reserved);
    regions.sort_by_key(|region| names.iter().position(|name| *name == region.name));

    let (serving, mut seen) = watch::channel(BTreeSet::new());
    let notify = |region: &str, notice: Notice<'_>| match notice {
        Notice::Ready(_) => drop(serving.send_if_modified(|serving| serving.insert(region.to_owned()))),
        notice => notify(region, notice),
    };
    let link = async {
        drop(seen.wait_for(|serving| serving.len() == names.len()).await);
        let mesh = Mesh::start(regions.clone(), &|a, b| round_trips.between(a, b)).await?;
        let mesh = mesh.with_login(options.login.clone());
        mesh.link(prefixes, LINK_TIMEOUT).await?;
        linked(&data, &regions);
        std::future::pending().await
    };
    runtime()?.block_on(async {
        tokio::select! {
            stopped = supervise(clusters, &notify) => stopped,
            failed = link => failed,
        }
    })
}

/// Supervises all clusters at once, until all have stopped or one has failed.
async fn supervise(mut clusters: Vec<(&str, Cluster<'_>)>, notify: Notify<'_>) -> Result<(), Error> {
    let Some((name, last)) = clusters.pop() else { return Ok(()) };
    let notify_last = |notice: Notice<'_>| notify(name, notice);
    tokio::try_join!(Box::pin(supervise(clusters, notify)), last.supervise(&notify_last)).map(drop)
}

/// The other regions would keep their links to an omitted one, and could never collect a tombstone.
fn refuse_omitted(data: &Path, names: &[String]) -> Result<(), Error> {
    let entries = fs::read_dir(data).into_iter().flatten().flatten();
    let used = entries.filter(|entry| !kept_in(&entry.path()).is_empty());
    let mut regions: Vec<_> = used.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
    regions.sort();
    if regions.iter().all(|region| names.contains(region)) {
        Ok(())
    } else {
        Err(Error::RegionOmitted { path: data.to_owned(), regions })
    }
}
