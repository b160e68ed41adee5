//! Waits until members are ready, so that a request needs no second attempt. Their client ports must have no TLS.

use super::{Member, eventually, get, try_http};

/// Waits until a quorum confirms a read at this member, in each group of which it has a replica.
///
/// The member then knows a leader that is alive, so this also waits for the recovery from a fault.
#[track_caller]
pub(crate) fn await_ready(port: u16) {
    eventually(&format!("a ready member on port {port}"), || {
        let response = try_http(port, "GET /readyz/linearizable_read", "", "").ok_or("it does not answer")?;
        if response.status == 200 { Ok(()) } else { Err(response.text()) }
    });
}

/// Waits until the cluster has the highest feature level that this member agrees to.
#[track_caller]
pub(crate) fn await_latest_level(port: u16) {
    eventually(&format!("the latest feature level on port {port}"), || {
        let page = get(port, "/metrics").text();
        let level = first_sample(&page, "dkv_feature_level");
        let highest = first_sample(&page, "dkv_max_feature_level");
        if level >= highest { Ok(()) } else { Err(format!("it is {level}, and may be {highest}")) }
    });
}

/// In a sharded cluster, the first sample is that of the meta group.
fn first_sample(page: &str, name: &str) -> u64 {
    let line = page.lines().find(|line| line.split([' ', '{']).next() == Some(name));
    let value = line.and_then(|line| line.rsplit(' ').next()?.parse().ok());
    value.unwrap_or_else(|| panic!("there is no metric {name}"))
}

/// Waits until all these members are ready and at their latest feature level.
#[track_caller]
pub(crate) fn await_cluster<'a>(members: impl IntoIterator<Item = &'a Member>) {
    for member in members {
        member.await_ready();
        await_latest_level(member.port());
    }
}
