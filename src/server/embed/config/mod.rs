//! The settings of a member, under the names of etcd's flags.
//!
//! Each setting is declared once, with its name, default, range and help. `dkv serve` and the
//! [`Builder`](super::Builder) both parse their input with these declarations, so they accept the same values.
//! [`Plan::new`](super::Plan::new) then checks how the settings combine.

pub(crate) mod api;
mod auto_tls;
pub(super) mod corruption;
pub(crate) mod engine;
pub(crate) mod history;
pub(super) mod records;
pub(crate) mod tls;
mod traces;

use std::path::PathBuf;

use clap::ArgAction::Set;
use clap::builder::BoolishValueParser;
use clap::error::ContextKind;

use self::api::ApiFlags;
use self::corruption::CorruptionFlags;
use self::engine::EngineFlags;
use self::history::HistoryFlags;
use self::records::RecordFlags;
use self::tls::MemberTls;
use super::join::JoinFlags;
use crate::core::machine::Region;
use crate::core::shard::GROUPS_MAX;
use crate::server::node::durations::{Unit, months_warning, time_in};
use crate::server::node::etcd::layout::member_directory;
pub(crate) use crate::server::node::transport::token::DEFAULT_TOKEN;

#[derive(clap::Args, Debug, Clone)]
pub(crate) struct Config {
    /// Name of this member; with --join, an unnamed one is called member-ID [default: default]
    #[arg(long, value_parser = member_name)]
    pub(super) name: Option<String>,
    /// Region of this member, such as eu: 1 to 32 characters from a-z, 0-9 and -; pass it at every start
    #[arg(long, value_name = "NAME")]
    pub(super) region: Option<Region>,
    /// Data directory, which is created with mode 0700 [default: NAME.dkv]
    #[arg(long, value_name = "DIRECTORY")]
    pub(super) data_dir: Option<PathBuf>,
    /// Where etcd kept its write-ahead log, for a start on etcd's data directory; dkv's own log stays in --data-dir
    #[arg(long, value_name = "DIRECTORY")]
    pub(super) wal_dir: Option<PathBuf>,
    /// Names and peer addresses of all members; pass the same list to every member of a new cluster [default:
    /// only this member]
    #[arg(long, value_name = "NAME=ADDRESS,…", value_delimiter = ',')]
    pub(super) initial_cluster: Vec<String>,
    /// Token from which a new cluster's id is derived, and which a process with --join or --replace must match if it has one; use a different one for each cluster
    #[arg(long, value_name = "TOKEN", default_value = DEFAULT_TOKEN)]
    pub(super) initial_cluster_token: String,
    /// Bootstrap a cluster (new), or join a running one after `dkv member add` (existing)
    #[arg(long, value_name = "STATE", default_value = "new", value_parser = ["new", "existing"])]
    pub(super) initial_cluster_state: String,
    /// Bootstrap a sharded cluster with this many data groups; pass the same number to all initial members [default:
    /// not sharded]
    #[arg(long, value_name = "GROUPS", value_parser = clap::value_parser!(u16).range(1..=i64::from(GROUPS_MAX)))]
    pub(super) shards: Option<u16>,
    #[command(flatten)]
    pub(super) join: JoinFlags,
    /// Addresses to listen on for clients [default: 127.0.0.1:2379]
    #[arg(long, value_name = "ADDRESS,…", value_delimiter = ',')]
    pub(super) listen_client_urls: Vec<String>,
    /// Addresses that serve clients only over HTTP; --listen-client-urls then serves only gRPC
    #[arg(long, value_name = "ADDRESS,…", value_delimiter = ',')]
    pub(super) listen_client_http_urls: Vec<String>,
    /// Client addresses to publish in the member list; set this if you listen on 0.0.0.0 [default: same as --listen-client-urls]
    #[arg(long, value_name = "ADDRESS,…", value_delimiter = ',')]
    pub(super) advertise_client_urls: Vec<String>,
    /// Addresses to listen on for peers; QUIC uses the first [default: this member's address in --initial-cluster]
    #[arg(long, value_name = "ADDRESS,…", value_delimiter = ',')]
    pub(super) listen_peer_urls: Vec<String>,
    /// This member's peer address; optional, and must match its entry in --initial-cluster if it has one
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',')]
    pub(super) initial_advertise_peer_urls: Vec<String>,
    /// Transport between members; quic needs peer certificates, and falls back to TCP for a peer without it
    #[arg(long, value_name = "TRANSPORT", default_value = "tcp", value_parser = ["tcp", "quic"])]
    pub(super) peer_transport: String,
    /// Time between the leader's heartbeats, in milliseconds or as a duration such as 200ms; use the same value on all members
    #[arg(long, value_name = "MS", default_value_t = 100, value_parser = time_in::<u64>(Unit::MILLISECONDS, 1..=60_000))]
    pub(super) heartbeat_interval: u64,
    /// Election timeout, in milliseconds or as a duration such as 2s; at least five times --heartbeat-interval; use
    /// the same value on all members
    #[arg(long, value_name = "MS", default_value_t = 1000, value_parser = time_in::<u64>(Unit::MILLISECONDS, 5..=600_000))]
    pub(super) election_timeout: u64,
    /// Take a snapshot after this many log entries or 64 MiB of them, once they are as large as the previous
    /// snapshot; on disk, take a checkpoint after this many or 32 MiB
    #[arg(long, value_name = "ENTRIES", default_value_t = 100_000)]
    pub(super) snapshot_count: u64,
    /// Reject puts when keys, values, leases and history take more than this, such as 8GiB; -1 means no limit, and 0 a
    /// third of the memory limit, or no limit for an engine on disk. In memory, at most half of the memory limit applies
    #[arg(long, value_name = "SIZE", default_value_t = 0, value_parser = engine::quota_size, allow_negative_numbers = true)]
    pub(super) quota_backend_bytes: i128,
    /// Additional addresses that serve only metrics, health checks and the status page; plain HTTP unless the
    /// scheme is https
    #[arg(long, value_name = "ADDRESS,…", value_delimiter = ',')]
    pub(super) listen_metrics_urls: Vec<String>,
    #[command(flatten)]
    pub(super) engine: EngineFlags,
    #[command(flatten)]
    pub(super) history: HistoryFlags,
    #[command(flatten)]
    pub(super) credentials: MemberTls,
    #[command(flatten)]
    pub(super) corruption: CorruptionFlags,
    /// File with NAME:PASSWORD of a root user in the linked clusters
    #[arg(long, value_name = "FILE")]
    pub(super) geo_user_file: Option<PathBuf>,
    /// File with NAME:PASSWORD of a root user in the etcd to take over from
    #[arg(long, value_name = "FILE")]
    pub(super) takeover_user_file: Option<PathBuf>,
    #[command(flatten)]
    pub(super) api: ApiFlags,
    #[command(flatten)]
    pub(super) records: RecordFlags,
    /// After quorum is lost, make this the only member of a new cluster; writes that it lacks are lost. Restarts that
    /// keep the flag do not repeat this
    #[arg(long, value_name = "BOOL", action = Set, value_parser = BoolishValueParser::new(), num_args = 0..=1, require_equals = true, default_value = "false", default_missing_value = "true")]
    pub(super) force_new_cluster: bool,
    /// Record this member's consensus inputs for `dkv replay`; if FILE is a directory, write NAME.rec in it
    #[arg(long, value_name = "FILE")]
    pub(super) record: Option<PathBuf>,
    /// Stop recording before the file exceeds this size
    #[arg(long, value_name = "SIZE", default_value_t = 1 << 30, value_parser = engine::size)]
    pub(super) record_bytes: u64,
    /// Whether the program runs under the name `etcd`.
    #[arg(skip)]
    pub(super) stands_in_for_etcd: bool,
}

impl Config {
    pub(super) fn name(&self) -> &str {
        self.name.as_deref().unwrap_or("default")
    }

    /// The cluster's token, unless the flag has its default.
    pub(super) fn token(&self) -> Option<&str> {
        Some(self.initial_cluster_token.as_str()).filter(|token| *token != DEFAULT_TOKEN)
    }

    /// The directory of the member's files. In a data directory of etcd, that is a subdirectory.
    pub(super) fn directory(&self) -> PathBuf {
        member_directory(self.data_directory())
    }

    /// The value of `--data-dir`.
    pub(super) fn data_directory(&self) -> PathBuf {
        self.data_dir.clone().unwrap_or_else(|| format!("{}.dkv", self.name()).into())
    }

    pub(super) fn uses_quic(&self) -> bool {
        self.peer_transport == "quic"
    }

    /// Uses etcd's default for the data directory, and its rules for a restart there.
    pub(crate) fn with_etcd_directory(self) -> Config {
        let default = format!("{}.etcd", self.name()).into();
        Config { data_dir: self.data_dir.or(Some(default)), stands_in_for_etcd: true, ..self }
    }
}

fn member_name(text: &str) -> Result<String, &'static str> {
    if text.is_empty() || text.contains('=') {
        Err("a name cannot be empty or contain =")
    } else {
        Ok(text.to_owned())
    }
}

/// The warning for the value of a flag, if it has a duration in months. `place` says where the value is from.
pub(crate) fn duration_warning(flag: &clap::Arg, place: &str, value: &str) -> Option<String> {
    if flag.get_long() == Some("auth-token") {
        let ttl = value.split(',').find_map(|option| option.trim().strip_prefix("ttl="))?;
        return months_warning(&format!("the ttl of {place}"), ttl);
    }
    let takes_duration =
        flag.get_value_names().is_some_and(|names| names == ["DURATION"] || names == ["RETENTION"]);
    months_warning(place, value).filter(|_| takes_duration)
}

/// A clap error on one line, without its prefix and its usage text.
pub(crate) fn headline(error: &clap::Error) -> String {
    let text = error.to_string();
    let paragraph = text.split("\n\n").next().unwrap_or_default();
    let line = paragraph.trim_start_matches("error: ").trim_end().replace("\n  ", " ");
    match error.get(ContextKind::SuggestedArg) {
        Some(nearest) => format!("{line}; the nearest known name is {nearest}"),
        None => line,
    }
}
