//! A member's status in JSON. The client port serves it as `/status`, and peers ask for it over the peer port.

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::Value;
use x509_parser::time::ASN1Time;

use super::digest::{Digests, is_too_large_to_hash};
use super::verdict::Reader;
use crate::core::kv::View;
use crate::core::takeover::Phase;
use crate::server::node::Liveness;
use crate::server::node::client::Client;
use crate::server::node::metrics::activity::recent::{Requests, Usage};
use crate::server::node::quota::QuotaUsage;
use crate::server::node::status::Follower;
use crate::server::proto::dkv::{BackupStatus, Finding, LinkStatus};
use crate::server::tls::expiry::{self, Kind};

/// The body of `/status`.
#[derive(Serialize)]
struct MemberStatus {
    id: u64,
    /// The cluster's id in hexadecimal. Releases up to 0.1.2 lack it.
    cluster: String,
    role: String,
    votes: bool,
    spare: bool,
    term: u64,
    leader: Option<u64>,
    last: u64,
    commit: u64,
    applied: u64,
    snapshot: u64,
    revision: u64,
    /// The cluster's feature level, and the highest one that this member agrees to.
    level: u8,
    max_level: u8,
    /// The terms of the last entries, up to index `last`.
    terms: Vec<u64>,
    /// By member id. Empty unless this member leads.
    followers: BTreeMap<u64, FollowerStatus>,
    /// All current members, including this one.
    members: Vec<ListedMember>,
    /// The links to other clusters.
    links: Vec<LinkStatus>,
    engine: String,
    has_room: bool,
    is_store_full: bool,
    is_corrupt: bool,
    hash: Option<StoreHash>,
    is_too_large_to_hash: bool,
    is_hash_hidden: bool,
    /// The version of dkv. Release 0.1.1 lacks this field and the following ones.
    version: &'static str,
    usage: Option<Usage>,
    requests: Requests,
    /// `None` without a target for backups. Releases up to 0.1.2 lack this field and the following ones.
    backups: Option<BackupStatus>,
    /// The value of `--cluster-name`.
    cluster_name: Option<String>,
    uptime_seconds: Option<u64>,
    /// Empty without TLS.
    certificates: Vec<Expiry>,
    /// `healthy`, or the highest severity of a finding. Releases up to 0.1.3 lack this field and the following ones.
    verdict: String,
    findings: Vec<Finding>,
    /// The phase of a takeover from etcd, if one was started.
    takeover: Option<&'static str>,
}

/// The earliest expiry in a TLS file.
#[derive(Serialize)]
struct Expiry {
    file: String,
    kind: &'static str,
    /// Negative after the expiry. It is relative, because the member's clock decides and not the browser's.
    expires_in_seconds: i64,
}

/// The name of a TLS file's kind in the status and in the metrics.
pub(crate) fn kind_label(kind: Kind) -> &'static str {
    match kind {
        Kind::Certificate => "certificate",
        Kind::Authority => "ca",
        Kind::RevocationList => "crl",
    }
}

fn expiries() -> Vec<Expiry> {
    let now = ASN1Time::now().timestamp();
    Vec::from_iter(expiry::earliest().into_iter().map(|((file, kind), end)| Expiry {
        file: file.display().to_string(),
        kind: kind_label(kind),
        expires_in_seconds: end - now,
    }))
}

#[derive(Serialize)]
struct ListedMember {
    id: u64,
    name: String,
    /// What gossip has told this member.
    liveness: String,
    region: Option<String>,
    spare: bool,
    /// Releases up to 0.1.2 lack it.
    votes: bool,
    /// Releases up to 0.1.3 lack the URLs.
    peer_urls: Vec<String>,
    client_urls: Vec<String>,
}

#[derive(Serialize)]
struct FollowerStatus {
    matched: u64,
    heard: bool,
    takes_snapshot: bool,
}

/// The hash of all keys and values at an applied index.
#[derive(Serialize)]
struct StoreHash {
    applied: u64,
    keys: u32,
}

impl Client {
    /// Whether this replica has the alarm `SNAPSHOT`. A full disk has an alarm of its own.
    pub(crate) fn has_failing_snapshot(&self) -> bool {
        self.has_space() && !self.metrics().snapshot_faults.current().is_empty()
    }
}

/// Reports the status of the local member.
#[derive(Clone)]
pub struct Reporter {
    client: Client,
    cluster: u64,
    digests: Digests,
}

impl Reporter {
    pub(crate) fn new(client: Client, cluster: u64) -> Reporter {
        Reporter { digests: Digests::start(client.clone()), client, cluster }
    }

    /// The member's [`MemberStatus`], or `None` if the member is stopping or overloaded.
    pub(crate) async fn report(&self) -> Option<Value> {
        let status = self.client.status().await?;
        let view = self.client.view();
        let position = view.position();
        // Anyone may read the status, and could test guesses of a value against the hash.
        let is_hash_hidden = self.client.accounts().is_enabled;
        let shows_hash = self.client.is_open();
        let digest = shows_hash.then(|| self.digests.latest(position.applied.index));
        let followers = status.followers.iter().map(|(id, follower)| {
            let Follower { matched, heard, takes_snapshot } = *follower;
            (id.0, FollowerStatus { matched: matched.0, heard, takes_snapshot })
        });
        let liveness = self.client.liveness();
        let members = self.client.members().into_iter().map(|member| ListedMember {
            id: member.id.0,
            name: member.note.name,
            region: self.client.region(member.id),
            liveness: liveness.get(&member.id).unwrap_or(&Liveness::Unknown).to_string(),
            spare: self.client.is_spare(member.id),
            votes: !member.is_learner,
            peer_urls: member.note.peer_urls,
            client_urls: member.note.client_urls,
        });
        let recent = &self.client.metrics().activity.recent;
        let mut backups = self.client.metrics().backups.get().map(|health| health.status());
        // The cause names the target, and may name the account for it.
        if !shows_hash && let Some(BackupStatus { problem: Some(problem), .. }) = &mut backups {
            "backups are failing, and `dkv doctor` shows why".clone_into(problem);
        }
        let verdict = self.client.verdict(Reader::Anyone);
        let phase = self.client.phase();
        let report = MemberStatus {
            verdict: verdict.name,
            findings: verdict.findings,
            takeover: (phase != Phase::None).then(|| phase.name()),
            backups,
            members: members.collect(),
            links: self.client.link_statuses(),
            spare: self.client.is_spare(status.id),
            id: status.id.0,
            cluster: format!("{:016x}", self.cluster),
            role: status.role,
            votes: status.configuration.is_voter(status.id),
            term: status.term.0,
            leader: status.leader.map(|leader| leader.0),
            last: status.last.index.0,
            commit: status.commit.0,
            applied: position.applied.index.0,
            snapshot: status.snapshot.0,
            revision: position.revision.0,
            level: self.client.level().number(),
            max_level: self.client.max_level().number(),
            terms: status.listed.iter().map(|id| id.term.0).collect(),
            followers: followers.collect(),
            engine: self.client.engine().kind.to_string(),
            is_too_large_to_hash: is_too_large_to_hash(view.is_on_disk(), view.size_bytes()),
            is_corrupt: self.client.integrity().alarm().is_some(),
            has_room: self.client.has_space(),
            is_store_full: self.client.quota_usage() == QuotaUsage::Full,
            hash: digest.and_then(|(applied, keys)| Some(StoreHash { applied: applied.0, keys: keys? })),
            is_hash_hidden,
            version: env!("CARGO_PKG_VERSION"),
            usage: recent.usage(),
            requests: recent.requests(),
            cluster_name: recent.cluster_name(),
            uptime_seconds: recent.uptime().map(|uptime| uptime.as_secs()),
            certificates: expiries(),
        };
        Some(serde_json::to_value(report).expect("a status is valid JSON"))
    }
}
