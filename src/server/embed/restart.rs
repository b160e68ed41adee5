//! Decides which peer address a member has when it restarts. Each `--initial-*` flag may then be missing or stale.

use std::path::Path;

use super::config::Config;
use super::from_etcd::Unconverted;
use super::initial_cluster::{DEFAULT_PEER_ADDRESS, InitialClusterError, Url};
use super::stored_peers::{StoredPeers, logged_url};
use crate::server::node::Address;
use crate::server::node::disk::Directory;
use crate::server::node::storage::contents::{Contents, contents};

/// Whether a directory has a member. A corrupt or unfinished one counts, so that the start reports that and not a flag.
pub(super) fn has_member(directory: &Path) -> bool {
    Directory::look_at(directory)
        .is_ok_and(|disk| matches!(contents(&disk), Ok(Contents::Member | Contents::Unfinished(_)) | Err(_)))
}

/// What the flags say about a member's own peer address.
pub(super) struct OwnFlags<'a> {
    pub(super) advertised: Option<Url>,
    /// Its entry in `--initial-cluster`.
    pub(super) listed: Option<Url>,
    pub(super) listen: &'a [Url],
    pub(super) uses_tls: bool,
}

impl OwnFlags<'_> {
    /// The URL to advertise, if the flags or the directory have one.
    pub(super) fn choose(
        &self,
        config: &Config,
        unconverted: Option<Unconverted>,
        warnings: &mut Vec<String>,
    ) -> Result<Option<Url>, InitialClusterError> {
        let directory = config.directory();
        let flagged = self.advertised.clone().or_else(|| self.listed.clone());
        // With `dkv serve`, changing the flags is the way to move a member.
        let flags_decide = config.force_new_cluster || (self.agree() && !config.stands_in_for_etcd);
        if flags_decide && flagged.as_ref().is_some_and(|url| url.uses_tls == self.uses_tls) {
            return Ok(flagged);
        }
        let stored = match unconverted {
            Some(member) => member.peer_url,
            None => StoredPeers::read(&directory).map(|stored| stored.url).or_else(|| logged_url(&directory)),
        };
        let stored = stored.map(|url| Url::parse(&url, self.uses_tls)).transpose()?;
        let (Some(new), Some(old)) = (&flagged, &stored) else { return Ok(flagged.or(stored)) };
        if new == old || self.show_a_move(old, new) {
            return Ok(flagged);
        }
        warnings.push(format!(
            "ignoring {new} in the --initial-* flags: this member keeps its stored peer address, which `member \
             update` changes"
        ));
        Ok(stored)
    }

    fn agree(&self) -> bool {
        self.advertised.is_none() || self.listed.is_none() || self.advertised == self.listed
    }

    /// Whether other settings show that `new` is meant. etcd ignores it at a restart, so it may be a leftover.
    fn show_a_move(&self, old: &Url, new: &Url) -> bool {
        let listens_at = |url: &Url| self.listen.iter().any(|listener| listener.parsed() == url.parsed());
        let has_moved_listener = match self.listen {
            [] => self.agree(),
            _ => listens_at(new) && !listens_at(old),
        };
        // A restore without flags stores the default, which no other machine can reach.
        let was_default = old.parsed() == Address::of(DEFAULT_PEER_ADDRESS);
        new.uses_tls == self.uses_tls && (has_moved_listener || was_default || old.uses_tls != self.uses_tls)
    }
}
