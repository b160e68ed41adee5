//! Collects the settings of an embedded member. The common ones have a method, and all have the name of their flag.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fmt::Display;
use std::path::Path;

use clap::{Args, Command, FromArgMatches};

use super::config::{Config, duration_warning, headline};
use super::error::{Error, ErrorKind};
use super::member::Member;
use crate::server::node::EngineKind;
use crate::server::tls::Files;

const FREE_PORT: &str = "127.0.0.1:0";

/// The settings of a [`Member`].
///
/// By default the member is a cluster of its own, on free ports of `127.0.0.1`. The other defaults are those of
/// `dkv serve`. A later value for a setting replaces an earlier one, and [`start`](Builder::start) checks them all.
#[derive(Clone, Debug)]
#[must_use]
pub struct Builder {
    flags: BTreeMap<String, OsString>,
}

impl Builder {
    /// A member with this data directory, which is created if it does not exist.
    pub fn new(data_dir: impl AsRef<Path>) -> Builder {
        Builder { flags: BTreeMap::new() }.set("data-dir", data_dir.as_ref()).client_url(FREE_PORT)
    }

    /// Sets the member's name, which must be unique in its cluster.
    pub fn name(self, name: &str) -> Builder {
        self.set("name", name)
    }

    /// Sets where the member listens for clients, such as `127.0.0.1:2379` or `unix://PATH`. Port 0 means a free port.
    pub fn client_url(self, url: &str) -> Builder {
        self.set("listen-client-urls", url)
    }

    /// Sets where the member listens for its peers, and where they reach it. Port 0 means a free port. Members that
    /// restart together need fixed ports to find each other again.
    pub fn peer_url(self, url: &str) -> Builder {
        self.set("initial-advertise-peer-urls", url)
    }

    /// Sets the names and peer URLs of all members of a new cluster, including this one.
    pub fn initial_cluster(self, members: impl IntoIterator<Item = (impl Display, impl Display)>) -> Builder {
        self.set_list("initial-cluster", members.into_iter().map(|(name, url)| format!("{name}={url}")))
    }

    /// Joins the running cluster that has a member at one of these peer URLs.
    pub fn join(self, peer_urls: impl IntoIterator<Item = impl Display>) -> Builder {
        self.set_list("join", peer_urls)
    }

    /// Chooses where the keys are kept. By default a data directory keeps its engine, and a new one uses memory. Writes
    /// are durable with every engine.
    pub fn engine(self, engine: EngineKind) -> Builder {
        self.set("engine", engine.to_string())
    }

    /// Shards a new cluster over this many data groups. All initial members need the same number.
    pub fn shards(self, groups: u16) -> Builder {
        self.set("shards", groups.to_string())
    }

    /// Serves clients over TLS. With [`Files::authorities`], they must present a certificate.
    pub fn client_tls(self, files: Files) -> Builder {
        self.set_tls("", files)
    }

    /// Uses TLS between members. [`Files::authorities`] should be the CA of their certificates.
    pub fn peer_tls(self, files: Files) -> Builder {
        self.set_tls("peer-", files)
    }

    /// Sets a flag that `dkv serve --help` lists, as in `set("auto-compaction-retention", "1h")`. The flags for logging
    /// and `config-file` belong to that command, and are refused.
    pub fn set(mut self, flag: &str, value: impl AsRef<OsStr>) -> Builder {
        self.flags.insert(flag.trim_start_matches('-').to_owned(), value.as_ref().to_owned());
        self
    }

    /// Starts the member, and returns when it accepts connections. [`Member::ready`] waits for a quorum. Cancelling the
    /// start has the effect of dropping the member.
    ///
    /// # Errors
    /// A setting, an address or the data directory is unusable, or the member cannot join. See [`ErrorKind`].
    pub async fn start(self) -> Result<Member, Error> {
        let config = self.parse().map_err(|error| Error::new(ErrorKind::Config, headline(&error)))?;
        Member::start(config).await
    }

    fn set_list(self, flag: &str, items: impl IntoIterator<Item = impl Display>) -> Builder {
        self.set(flag, Vec::from_iter(items.into_iter().map(|item| item.to_string())).join(","))
    }

    fn set_tls(mut self, prefix: &str, files: Files) -> Builder {
        let ca_flag = format!("{prefix}trusted-ca-file");
        self.flags.remove(&ca_flag);
        self.flags.extend(files.authorities.map(|file| (ca_flag, file.into())));
        self.set(&format!("{prefix}cert-file"), files.certificate)
            .set(&format!("{prefix}key-file"), files.key)
    }

    pub(super) fn parse(mut self) -> Result<Config, clap::Error> {
        // Each of these determines the peer address.
        if !["initial-advertise-peer-urls", "initial-cluster", "join"]
            .iter()
            .any(|flag| self.flags.contains_key(*flag))
        {
            self = self.peer_url(FREE_PORT);
        }
        let parser = Config::augment_args(Command::new("dkv").no_binary_name(true));
        for flag in parser.get_arguments() {
            let Some((name, value)) = flag.get_long().and_then(|name| self.flags.get_key_value(name)) else {
                continue;
            };
            if let Some(warning) = duration_warning(flag, name, &value.to_string_lossy()) {
                tracing::warn!("{warning}");
            }
        }
        let arguments = self
            .flags
            .into_iter()
            .map(|(flag, value)| OsString::from_iter([format!("--{flag}=").into(), value]));
        Config::from_arg_matches(&parser.try_get_matches_from(arguments)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_setting_is_parsed_like_its_flag() {
        let builder = Builder::new("data").set("election-timeout", "2s").set("heartbeat-interval", "0.2s");
        let config = builder.set("quota-backend-bytes", "1.5GiB").parse().expect("the values are valid");
        assert_eq!(config.election_timeout, 2000);
        assert_eq!(config.heartbeat_interval, 200);
        assert_eq!(config.quota_backend_bytes, 3 << 29);
    }

    #[test]
    fn an_unknown_setting_gets_a_hint() {
        let error =
            Builder::new("data").set("backup_to", "backups").parse().expect_err("the name is unknown");
        assert!(headline(&error).ends_with("the nearest known name is --backup-to"), "{error}");
    }
}
