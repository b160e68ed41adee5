//! `dkv.Diagnostics/Problems`: what a member knows to be wrong, as data for programs such as `dkv doctor`.

use std::collections::BTreeMap;

use crate::core::machine::{Level, Meta};
use crate::server::api::backend::Backend;
use crate::server::api::member::Member;
use crate::server::node::PeerRefusal;
use crate::server::node::client::Client;
use crate::server::node::metrics::slowness::Part;
use crate::server::node::monitor::verdict::Reader;
use crate::server::node::quota::{Pressure, QuotaUsage};
use crate::server::proto::dkv::{Levels, MemberState, Problems, RefusalKind, RefusedPeer};

/// The problems with the verdict. Older commands read only the problems.
pub(crate) fn report(member: &Member, backend: &Backend) -> Problems {
    Problems { verdict: Some(member.client.verdict(Reader::Operator)), ..problems(member, backend) }
}

pub(crate) fn problems(member: &Member, backend: &Backend) -> Problems {
    let client = &member.client;
    let refused_peers = client.refusals().into_iter().map(|(member, refusal)| {
        let kind = match refusal {
            PeerRefusal::OtherCluster => RefusalKind::OtherCluster,
            PeerRefusal::Admission(_) => RefusalKind::NotAdmitted,
        };
        RefusedPeer { member_id: member.0, kind: kind.into(), message: refusal.to_string() }
    });
    let number = |level: Level| u32::from(level.number());
    let advertised = client.advertised_levels().into_iter();
    let levels = Levels {
        cluster: number(client.level()),
        highest: number(client.max_level()),
        advertised: advertised.map(|(member, level)| (member.0, number(level))).collect(),
    };
    let members = client.liveness().into_iter().map(|(id, liveness)| {
        let is_spare = client.is_spare(id);
        let region = client.region(id);
        (id.0, MemberState { liveness: liveness.to_string(), is_spare, region })
    });
    let settings = client.settings();
    let mut slow = slow_parts(client, backend);
    let slow_disk_millis = slow.remove(&Part::Disk);
    let slow_links = slow.into_iter().filter_map(|(part, millis)| match part {
        Part::Link(peer) => Some((peer.0, millis)),
        Part::Disk => None,
    });
    let health = client.metrics().backups.get();
    let backups = health.map(|health| health.status());
    let meta = Meta::of(&client.view()).ok().filter(|_| backend.shards().is_none());
    let memory = client.memory_gauge().latest();
    Problems {
        slow_disk_millis,
        slow_link_millis: slow_links.collect(),
        memory_limit_bytes: Some(client.memory().limit_bytes()),
        memory_plan: Some(client.memory().to_string()),
        short_memory_bytes: (memory.pressure == Pressure::Short).then_some(memory.used_bytes),
        reached_leases_max: client.reached_leases_max(),
        holds_history: client.holds_history(),
        smallest_quota_bytes: Some(client.cluster_quota_bytes())
            .filter(|bytes| *bytes < client.quota_bytes()),
        members: members.collect(),
        auto_replace: settings.auto_replace,
        open_join: settings.open_join,
        has_open_peer_port: member.has_open_peer_port(),
        levels: Some(levels),
        corruption: client.integrity().alarm().map(|alarm| alarm.to_string()),
        links: client.link_statuses(),
        is_sharded: backend.shards().is_some(),
        engine: Some(client.engine().kind.to_string()),
        used_bytes: Some(client.used_bytes(&client.view())),
        conversion_needs_bytes: backend
            .local_groups()
            .iter()
            .filter_map(|(_, client)| client.engine_monitor().conversion_needs_bytes())
            .max(),
        is_disk_full: !client.has_space(),
        stalls: client.stalls().iter().map(ToString::to_string).collect(),
        is_store_full: client.quota_usage() == QuotaUsage::Full,
        snapshot_faults: client.metrics().snapshot_faults.current(),
        refused_peers: refused_peers.collect(),
        backup_failure: backups.as_ref().and_then(|backups| backups.problem.clone()),
        backups,
        backup_directories: health.iter().flat_map(|health| health.directories()).collect(),
        oldest_revision: meta.map(|meta| meta.oldest_revision().0),
        release: Some(env!("CARGO_PKG_VERSION").to_owned()),
        verdict: None,
        own_quota_bytes: Some(client.quota_bytes()),
    }
}

/// The slow parts of all groups on this member, each with the milliseconds of a slow operation.
fn slow_parts(first: &Client, backend: &Backend) -> BTreeMap<Part, u64> {
    let mut slow = first.slow_parts();
    for (_, client) in backend.local_groups() {
        slow.extend(client.slow_parts());
    }
    slow.into_iter().map(|(part, took)| (part, took.as_millis() as u64)).collect()
}
