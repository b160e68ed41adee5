//! Tells the operator how to start a member that was just added.

use crate::cli::output::escape::shell_word;
use crate::cli::text_file::toml_string;
use crate::server::node::Address;
use crate::server::proto::Member;

/// A member that was added, and has not started.
pub(super) struct AddedMember<'a> {
    pub(super) name: &'a str,
    pub(super) peer_url: &'a str,
    pub(super) clients: Option<&'a str>,
    pub(super) engine: Option<String>,
    pub(super) others: &'a [Member],
}

impl AddedMember<'_> {
    /// A command that needs no configuration file.
    pub(super) fn command(&self) -> String {
        let settings = self.settings(format!("{}.dkv", self.name));
        let flags = settings.iter().map(|(flag, value)| format!(" --{flag} {}", shell_word(value)));
        format!("dkv serve{}", String::from_iter(flags))
    }

    /// A configuration file, with the paths of the systemd unit.
    pub(super) fn config_file(&self) -> String {
        let settings = self.settings("/var/lib/dkv".to_owned());
        settings.iter().map(|(key, value)| format!("{key} = {}\n", toml_string(value))).collect()
    }

    pub(super) fn instructions(&self) -> String {
        let name = self.name;
        let first = if self.has_client_tls() || self.has_peer_tls() {
            format!(
                "On its machine, put its certificate {name}.crt, its key {name}.key and the cluster's ca.crt into \
                 /etc/dkv.\nWrite"
            )
        } else {
            format!("Start it with:\n\n  {}\n\nTo run it as a service instead, write", self.command())
        };
        let file = String::from_iter(self.config_file().lines().map(|line| format!("  {line}\n")));
        format!(
            "{first} this to /etc/dkv.toml:\n\n{file}\n\
             Add the other settings that your members share, such as initial-cluster-token and backup-to.\n\
             Then start the service, or run `dkv serve --config-file /etc/dkv.toml`."
        )
    }

    fn has_client_tls(&self) -> bool {
        self.others.iter().flat_map(|member| &member.client_urls).any(|url| url.starts_with("https://"))
    }

    fn has_peer_tls(&self) -> bool {
        self.others.iter().flat_map(|member| &member.peer_urls).any(|url| url.starts_with("https://"))
    }

    fn settings(&self, data_dir: String) -> Vec<(String, String)> {
        let name = self.name;
        let started = self.others.iter().filter(|other| !other.name.is_empty());
        let peers = started.flat_map(|other| other.peer_urls.iter().map(|url| (&*other.name, &**url)));
        let peers = peers.chain([(name, self.peer_url)]).map(|(name, url)| {
            let scheme = if url.starts_with("https://") { "https://" } else { "" };
            format!("{name}={scheme}{}", Address::of(url))
        });
        let mut settings = vec![
            ("name".to_owned(), name.to_owned()),
            ("data-dir".to_owned(), data_dir),
            ("initial-cluster-state".to_owned(), "existing".to_owned()),
            ("initial-cluster".to_owned(), Vec::from_iter(peers).join(",")),
            ("listen-client-urls".to_owned(), self.clients.map_or_else(|| self.client_url(), str::to_owned)),
        ];
        settings.extend(self.engine.clone().map(|engine| ("engine".to_owned(), engine)));
        for (prefix, has_tls) in [("", self.has_client_tls()), ("peer-", self.has_peer_tls())] {
            if has_tls {
                settings.push((format!("{prefix}cert-file"), format!("/etc/dkv/{name}.crt")));
                settings.push((format!("{prefix}key-file"), format!("/etc/dkv/{name}.key")));
                settings.push((format!("{prefix}trusted-ca-file"), "/etc/dkv/ca.crt".to_owned()));
            }
        }
        settings
    }

    /// The host of the peer address, with the usual port unless another member is on that host.
    fn client_url(&self) -> String {
        let peer = Address::of(self.peer_url);
        let (host, port) = peer.as_str().rsplit_once(':').unwrap_or((peer.as_str(), ""));
        let mut taken =
            self.others.iter().flat_map(|member| member.client_urls.iter().chain(&member.peer_urls));
        let is_shared = taken.any(|url| Address::of(url).has_same_host(&peer));
        let next = port.parse::<u16>().ok().and_then(|port| port.checked_add(1));
        let scheme = if self.has_client_tls() { "https://" } else { "" };
        format!("{scheme}{host}:{}", next.filter(|_| is_shared).unwrap_or(2379))
    }
}
