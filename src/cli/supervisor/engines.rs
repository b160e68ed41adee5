//! The engines of the members of a local cluster.

use tokio::process::Command;

use crate::server::node::EngineKind;

/// The value of `--engine` and `--cache-bytes`. Members take the engines in turn. Without any, they are in memory.
#[derive(Clone, Debug, Default)]
pub(crate) struct Engines {
    pub(crate) kinds: Vec<EngineKind>,
    pub(crate) cache_bytes: Option<u64>,
}

#[derive(Debug, thiserror::Error)]
#[error(
    "--engine lists {engines} engines, but the cluster's size is {nodes}: give one engine, or one for each member"
)]
pub(crate) struct WrongEngineCount {
    engines: usize,
    nodes: usize,
}

impl Engines {
    /// Checks that the list suits a cluster of this size.
    pub(crate) fn check(&self, nodes: usize) -> Result<(), WrongEngineCount> {
        let engines = self.kinds.len();
        if engines <= 1 || engines == nodes { Ok(()) } else { Err(WrongEngineCount { engines, nodes }) }
    }

    /// The engine of a member. The first member has the number 0.
    pub(crate) fn of(&self, member: usize) -> EngineKind {
        member.checked_rem(self.kinds.len()).map_or(EngineKind::Memory, |at| self.kinds[at])
    }

    pub(crate) fn any_on_disk(&self) -> bool {
        self.kinds.iter().any(|kind| *kind != EngineKind::Memory)
    }

    /// Passes a member its settings. They are variables, because release 0.1.0 rejects unknown flags.
    pub(crate) fn configure(&self, member: usize, command: &mut Command) {
        command.env("DKV_ENGINE", self.of(member).to_string());
        let cache_bytes = self.cache_bytes.filter(|_| self.of(member) != EngineKind::Memory);
        command.envs(cache_bytes.map(|bytes| ("DKV_CACHE_BYTES", bytes.to_string())));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::node::EngineKind::{Fjall, Memory, Redb};

    #[test]
    fn members_take_the_engines_in_turn() {
        let engines = |kinds: &[EngineKind]| Engines { kinds: kinds.to_vec(), cache_bytes: None };
        let first_three = |kinds| [0, 1, 2].map(|member| engines(kinds).of(member));
        assert_eq!(first_three(&[]), [Memory; 3]);
        assert_eq!(first_three(&[Redb]), [Redb; 3]);
        assert_eq!(first_three(&[Redb, Fjall]), [Redb, Fjall, Redb]);
        assert_eq!([1, 2, 3].map(|nodes| engines(&[Redb, Fjall]).check(nodes).is_ok()), [false, true, false]);
    }
}
