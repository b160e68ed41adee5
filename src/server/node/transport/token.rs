//! The tokens that a cluster goes by. [`Origin::judge`] compares the `--initial-cluster-token` of a process with them.
//!
//! The token keeps clusters apart by name. It is no secret, because a process without one is admitted too.
//!
//! A member knows a token in two ways. Its directory records each token that it was founded, restored or started with,
//! and those that it was told when it joined. And the id of a cluster that began with `--initial-cluster` is a hash of
//! the token and the first names, which covers the directories of earlier releases.
//!
//! ```text
//! file   an empty file `dkv-token-DIGEST` for each token, with 16 hexadecimal digits
//! ```

use std::collections::BTreeSet;
use std::io;

use sha2::{Digest, Sha256};

use crate::core::codec::{DecodeError, Reader, Writer};
pub(crate) use crate::core::requests::joins::DEFAULT_TOKEN;
use crate::core::requests::joins::{Match, Origin};
use crate::server::node::storage::disk::Disk;
use crate::server::node::storage::layout::{token_name, token_of_file};

/// How many tokens a member remembers.
const TOKENS_MAX: usize = 16;

/// What a member logs when a process that wants to join has another token.
pub(super) const REMEDY: &str = "Correct its --initial-cluster-token, or the peer addresses that it was given. \
    A member that `member add` has added joins nevertheless";

/// The id of a cluster with these initial members, in the order of their names. The number of groups counts too, so
/// that initial members that disagree on it do not accept each other.
pub(crate) fn derived_id(token: &str, groups: Option<u16>, names: &[impl AsRef<str>]) -> u64 {
    let mut hash = Sha256::new_with_prefix(token);
    if let Some(groups) = groups {
        hash.update(format!("\0{groups} shards"));
    }
    for name in names {
        hash.update([0]);
        hash.update(name.as_ref());
    }
    let digest = hash.finalize();
    u64::from_be_bytes(std::array::from_fn(|at| digest[at])).max(1)
}

fn digest(token: &str) -> u64 {
    derived_id(token, None, &[] as &[&str])
}

/// Decodes the response to a token.
pub(super) fn match_of(response: &[u8]) -> Match {
    match response {
        [1] => Match::Other,
        [2] => Match::Same,
        _ => Match::Unknown,
    }
}

/// The digests of the tokens that a cluster goes by.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Tokens(BTreeSet<u64>);

impl Tokens {
    /// These tokens and one more, if there is room for it.
    #[must_use]
    pub(crate) fn with(mut self, token: Option<&str>) -> Tokens {
        if self.0.len() < TOKENS_MAX {
            self.0.extend(token.map(digest));
        }
        self
    }

    pub(super) fn judge(&self, token: &str, origin: &Origin) -> Match {
        origin.judge(token, &self.0, derived_id)
    }

    /// The tokens that a directory has recorded.
    pub(crate) fn read(disk: &impl Disk) -> io::Result<Tokens> {
        Ok(Tokens(disk.names()?.iter().filter_map(|name| token_of_file(name)).collect()))
    }

    /// Durably makes these the tokens of a directory.
    pub(crate) fn write(&self, disk: &impl Disk) -> io::Result<()> {
        let recorded = Tokens::read(disk)?;
        if recorded == *self {
            return Ok(());
        }
        for digest in recorded.0.difference(&self.0) {
            disk.remove(&token_name(*digest))?;
        }
        for digest in self.0.difference(&recorded.0) {
            disk.create(&token_name(*digest))?;
        }
        disk.sync_names()
    }

    pub(super) fn encode(&self, bytes: &mut Vec<u8>) {
        bytes.put_count(self.0.len());
        self.0.iter().for_each(|digest| bytes.put_u64(*digest));
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Tokens, DecodeError> {
        let count = reader.counted(8)?.min(TOKENS_MAX);
        (0..count).map(|_| reader.u64()).collect::<Result<_, _>>().map(Tokens)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A cluster that began with `a` and `b`, which `c` has joined.
    fn founded(token: &str, groups: Option<u16>) -> Origin {
        let names = ["a", "b", "c"].map(str::to_owned).to_vec();
        Origin { cluster: derived_id(token, groups, &names[..2]), is_sharded: groups.is_some(), names }
    }

    #[test]
    fn the_id_tells_a_token_that_no_directory_has_recorded() {
        let none = Tokens::default();
        for groups in [None, Some(7)] {
            assert_eq!(none.judge("production", &founded("production", groups)), Match::Same);
            assert_eq!(none.judge("staging", &founded(DEFAULT_TOKEN, groups)), Match::Other);
            assert_eq!(none.judge("staging", &founded("production", groups)), Match::Unknown);
        }
    }

    #[test]
    fn recorded_tokens_decide_for_any_id() {
        let restored = Origin { cluster: 5, ..founded("first", None) };
        let tokens = Tokens::default().with(Some("second")).with(None);
        assert_eq!(tokens.judge("second", &restored), Match::Same);
        assert_eq!(tokens.judge("first", &restored), Match::Other);
    }
}
