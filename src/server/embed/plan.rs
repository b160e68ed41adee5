//! Checks how a member's settings combine, and derives what its parts need. This contacts no other member.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use super::addresses::{Clients, Peers};
use super::config::Config;
use super::error::ConfigError;
use super::fit::Fit;
use super::initial_cluster::id;
use super::ports::Ports;
use crate::core::machine::Level;
use crate::core::replica::SnapshotPolicy;
use crate::server::api::Observers;
use crate::server::client::{LinkAccess, UserFile};
use crate::server::node::backups::{Backups, lookalike_warning};
use crate::server::node::links::Links;
use crate::server::node::metadata::Metadata;
use crate::server::node::quota::{MemoryPlan, QuotaRule};
use crate::server::node::server::{Extras, Settings};
use crate::server::node::storage::disk::free_bytes;
use crate::server::node::storage::wal::SEGMENT_BYTES;
use crate::server::node::{EngineKind, Timeouts, recorder};
use crate::server::tls::Credentials;

/// How many entries behind a snapshot stay in the log, for members that lag a little; as many as etcd keeps.
pub(crate) const KEEP_ENTRIES: u64 = 5_000;

/// How many election timeouts a stopping leader spends on transferring leadership.
pub(super) const TRANSFER_ELECTIONS: u32 = 3;

/// The quota that stands for no limit. The API reports sizes as signed numbers, so no quota is larger.
const UNLIMITED_BYTES: u64 = i64::MAX.unsigned_abs();

/// The validated configuration of a member.
pub(crate) struct Plan {
    /// See [`expect_more_disk_space`](Plan::expect_more_disk_space).
    pub(super) expects_disk_space: bool,
    pub(super) config: Config,
    pub(super) settings: Settings,
    pub(super) extras: Extras,
    pub(super) peers: Peers,
    pub(super) clients: Clients,
    pub(super) ports: Ports,
    /// How the member connects to its peers.
    pub(super) links: Links,
    /// The TLS credentials of the client ports.
    pub(super) credentials: Option<Arc<Credentials>>,
    /// How the member logs in to linked clusters.
    pub(super) link_access: LinkAccess,
    /// How it logs in to the etcd of a takeover.
    pub(super) takeover_access: LinkAccess,
    pub(super) observers: Arc<Observers>,
    pub(super) backups: Option<Arc<Backups>>,
    /// What the caller should log before the start.
    pub(crate) warnings: BTreeSet<String>,
}

impl Plan {
    pub(crate) fn new(mut config: Config) -> Result<Plan, ConfigError> {
        let client_urls = [&config.listen_client_urls[..], &config.advertise_client_urls].concat();
        let tls_warnings =
            config.credentials.prepare(&config.directory(), &client_urls, config.uses_quic())?;
        let peer_credentials = config.credentials.for_members()?;
        if config.uses_quic() && peer_credentials.is_none() {
            return Err(ConfigError::QuicNeedsCertificates);
        }
        let mut ports = Ports::default();
        let mut peers = Peers::new(&config, peer_credentials.is_some(), &mut ports)?;
        if let Some(groups) = config.shards {
            peers.check_shards(groups)?;
        }
        let timeouts = timeouts(&config)?;
        let credentials = config.credentials.for_clients()?.map(Arc::new);
        let mut clients = Clients::new(&config, &peers, credentials.is_some(), &mut ports)?;
        let extras = extras(&config)?;

        let mut warnings = BTreeSet::from_iter(tls_warnings);
        warnings.extend(peer_credentials.as_ref().and_then(|credentials| credentials.configs().warning));
        warnings.extend(peers.warnings.drain(..).chain(clients.warnings.drain(..)));
        warnings.extend(config.api.warning().into_iter().chain(config.records.warnings()));
        warnings.extend(config.engine.warning(&extras));
        for (flag, path) in [("--data-dir", &config.data_dir), ("--record", &config.record)] {
            warnings.extend(path.as_ref().and_then(|path| lookalike_warning(flag, path)));
        }
        if config.wal_dir.is_some() {
            warnings.insert(
                "ignoring --wal-dir for dkv's write-ahead log, which stays in the data directory".to_owned(),
            );
        }
        let settings = settings(&config, &peers, &clients, timeouts, &extras);
        warnings.extend(memory_warnings(&config, &settings, &extras));

        let link_access = LinkAccess {
            user: user_file("geo-", config.geo_user_file.as_deref())?,
            tls: config.credentials.for_links()?,
        };
        let takeover_access = LinkAccess {
            user: user_file("takeover-", config.takeover_user_file.as_deref())?,
            tls: config.credentials.for_takeover()?,
        };
        let backups = config.records.backups(config.directory())?;
        let observers = config.records.observers(config.name(), &config.directory())?;
        Ok(Plan {
            expects_disk_space: false,
            settings,
            links: Links::new(peer_credentials),
            link_access,
            takeover_access,
            backups,
            observers,
            config,
            extras,
            peers,
            clients,
            ports,
            credentials,
            warnings,
        })
    }

    pub(crate) fn name(&self) -> &str {
        &self.settings.note.name
    }

    pub(crate) fn is_restart(&self) -> bool {
        self.peers.is_restart
    }

    pub(crate) fn directory(&self) -> &Path {
        &self.settings.directory
    }

    /// Whether the settings have `--join`.
    pub(crate) fn has_seeds(&self) -> bool {
        self.peers.joining.is_some()
    }

    /// Plans a first start after all, because the caller has moved the data directory away.
    pub(crate) fn start_afresh(&mut self) {
        assert!(self.has_seeds(), "only --join means the same at a first start and at a restart");
        self.peers.is_restart = false;
    }

    /// Uses only the first `count` addresses of `--join`.
    pub(crate) fn limit_seeds(&mut self, count: usize) {
        if let Some(joining) = &mut self.peers.joining {
            joining.seeds.truncate(count);
        }
    }

    /// What the member could hold if it joined a cluster.
    pub(super) fn fit(&self) -> Fit {
        let quota_bytes = |is_on_disk| quota_rule(&self.config, is_on_disk).bytes(self.extras.memory.plan());
        Fit {
            engine: self.extras.engine.kind,
            is_engine_named: self.config.engine.names_engine(),
            quota_in_memory_bytes: quota_bytes(false),
            quota_on_disk_bytes: quota_bytes(true),
            free_disk_bytes: free_bytes(self.directory()).filter(|_| !self.expects_disk_space),
        }
    }

    /// Changes the engine of a member that has no store yet, and all that follows from it.
    pub(super) fn take_engine(&mut self, engine: EngineKind) {
        self.extras.engine.kind = engine;
        let quota = quota_rule(&self.config, self.extras.engine.is_on_disk());
        self.extras.quota = Some(quota);
        self.settings.quota_bytes = quota.bytes(self.extras.memory.plan());
        self.settings.snapshots = snapshot_policy(&self.config, &self.extras);
    }

    /// The line that tells an operator how the member divides its memory.
    pub(super) fn describe_memory(&self) -> String {
        let memory = self.extras.memory.plan();
        let engine = self.extras.engine;
        if engine.is_on_disk() {
            format!("memory plan: {memory}, cache {} MiB", engine.cache_bytes >> 20)
        } else {
            format!("memory plan: {memory}, quota {} MiB", self.settings.quota_bytes >> 20)
        }
    }

    /// How long a graceful stop may wait for the transfer of leadership and for open requests.
    pub(crate) fn stop_time(&self) -> Duration {
        (TRANSFER_ELECTIONS + 1) * self.settings.pace.election
    }
}

/// Opens the file of `--geo-user-file` or `--takeover-user-file`, if the flag is set.
fn user_file(prefix: &'static str, path: Option<&Path>) -> Result<Option<UserFile>, ConfigError> {
    let Some(path) = path else { return Ok(None) };
    Ok(Some(UserFile::open(prefix, path.to_owned())?))
}

fn timeouts(config: &Config) -> Result<Timeouts, ConfigError> {
    let Config { heartbeat_interval, election_timeout, .. } = *config;
    if election_timeout < 5 * heartbeat_interval {
        return Err(ConfigError::ElectionTimeoutTooShort(election_timeout, heartbeat_interval));
    }
    Ok(Timeouts::new(Duration::from_millis(heartbeat_interval), Duration::from_millis(election_timeout)))
}

fn extras(config: &Config) -> Result<Extras, ConfigError> {
    let mut extras = config.engine.apply(config.history.extras()?, &config.directory())?;
    extras.quota = Some(quota_rule(config, extras.engine.is_on_disk()));
    // etcd takes any name at a restart, and RKE2 draws a new one whenever it forces a new cluster.
    extras.allows_new_name = config.stands_in_for_etcd || config.force_new_cluster;
    if config.shards.is_some() && extras.max_level < Level::HISTORY {
        return Err(ConfigError::ShardsNeedHistory);
    }
    Ok(extras.spare(config.join.spare).region(config.region.clone()))
}

fn settings(
    config: &Config,
    peers: &Peers,
    clients: &Clients,
    timeouts: Timeouts,
    extras: &Extras,
) -> Settings {
    let metadata = |name: &str| {
        let url = peers.members[name].to_string();
        Metadata { name: name.to_owned(), peer_urls: vec![url.clone()], told: url, ..Metadata::default() }
    };
    let initial_members = peers.members.keys().enumerate().filter(|_| peers.bootstraps);
    let client_urls = clients.advertised.iter().map(ToString::to_string).collect();
    Settings {
        identity: peers.identity,
        members: initial_members.map(|(position, name)| (id(position), metadata(name))).collect(),
        is_founder: peers.bootstraps,
        note: Metadata { client_urls, ..metadata(config.name()) },
        addresses: peers.members.iter().map(|(name, url)| (name.clone(), url.address.clone())).collect(),
        directory: config.directory(),
        pace: timeouts,
        snapshots: snapshot_policy(config, extras),
        segment_bytes: SEGMENT_BYTES,
        quota_bytes: quota_rule(config, extras.engine.is_on_disk()).bytes(extras.memory.plan()),
        recording: config.record.clone().map(|path| recorder::Settings {
            file: if path.is_dir() { path.join(format!("{}.rec", config.name())) } else { path },
            bytes_max: config.record_bytes,
        }),
    }
}

fn snapshot_policy(config: &Config, extras: &Extras) -> SnapshotPolicy {
    let is_on_disk = extras.engine.is_on_disk();
    let mut policy = SnapshotPolicy {
        every_entries: config.snapshot_count,
        // A member that misses the log copies the whole store, which costs much more on disk.
        keep_entries: if is_on_disk { config.snapshot_count.max(KEEP_ENTRIES) } else { KEEP_ENTRIES },
        by_size: true,
        log_bytes: 0,
    };
    extras.memory.plan().limit_log(&mut policy, is_on_disk);
    policy
}

/// The quota that the settings name, unless they leave it to the default.
fn asked_quota_bytes(config: &Config) -> Option<u64> {
    match i64::try_from(config.quota_backend_bytes) {
        Ok(0) => None,
        Ok(bytes) if bytes > 0 => Some(bytes.unsigned_abs()),
        // As in etcd, a negative quota means no limit.
        _ => Some(UNLIMITED_BYTES),
    }
}

fn quota_rule(config: &Config, is_on_disk: bool) -> QuotaRule {
    let asked_bytes = asked_quota_bytes(config);
    if is_on_disk {
        QuotaRule::Fixed(asked_bytes.unwrap_or(UNLIMITED_BYTES))
    } else {
        QuotaRule::InMemory(asked_bytes)
    }
}

/// The warnings about settings that do not fit into the memory.
fn memory_warnings(config: &Config, settings: &Settings, extras: &Extras) -> Vec<String> {
    let limit_bytes = extras.memory.plan().limit_bytes();
    let limit = format!("the memory limit of {} MiB", limit_bytes >> 20);
    let mut warnings = Vec::new();
    if limit_bytes < MemoryPlan::LIMIT_BYTES_MIN {
        let least = MemoryPlan::LIMIT_BYTES_MIN >> 20;
        warnings.push(format!("{limit} is below the {least} MiB that a member needs: give it more memory"));
    }
    if asked_quota_bytes(config).is_some_and(|asked_bytes| asked_bytes > settings.quota_bytes) {
        warnings.push(format!(
            "--quota-backend-bytes {} does not fit into {limit}, so puts are refused at {} bytes: give the member twice \
             its quota in memory, or pass --engine disk",
            config.quota_backend_bytes, settings.quota_bytes
        ));
    }
    if let Some(request_bytes) = config.api.raised_request_bytes()
        && let needed_bytes = MemoryPlan::limit_bytes_for(request_bytes)
        && needed_bytes > limit_bytes
    {
        warnings.push(format!(
            "--max-request-bytes {request_bytes} does not fit into {limit}, so the member may run out of memory: lower \
             it, or give the member {} MiB",
            needed_bytes.div_ceil(1 << 20)
        ));
    }
    if let Some(asked_bytes) = extras.memory.asked_bytes().filter(|bytes| *bytes > limit_bytes) {
        warnings.push(format!(
            "--memory-limit {} MiB exceeds the {} MiB that this process may use, so the lower limit applies",
            asked_bytes >> 20,
            limit_bytes >> 20
        ));
    }
    // kubeadm sets no limit, and runs the API server on the same machine.
    if extras.memory.is_machine && std::env::var_os("KUBERNETES_SERVICE_HOST").is_some() {
        warnings.push(format!(
            "this pod has no memory limit, so the member plans with all {} MiB of its node, which other pods need too: \
             set a limit for the pod, or pass --memory-limit",
            limit_bytes >> 20
        ));
    }
    let cache_bytes = extras.engine.cache_bytes;
    if extras.engine.is_on_disk() && cache_bytes > limit_bytes / 3 {
        warnings.push(format!(
            "--cache-bytes {} MiB takes more than a third of {limit}, so the member may run out of memory: lower it",
            cache_bytes >> 20
        ));
    }
    warnings
}
