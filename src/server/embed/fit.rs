//! Decides whether a new member can hold the store of the cluster that it joins, and with which engine.

use crate::server::node::EngineKind;
use crate::server::node::transport::survey::{Demand, Survey};

/// What a new member can hold, and the engine that it will use.
#[derive(Clone, Copy, Debug)]
pub(super) struct Fit {
    pub(super) engine: EngineKind,
    /// Whether `--engine` names it.
    pub(super) is_engine_named: bool,
    /// The quota that the member would have with the memory engine, and with one on disk.
    pub(super) quota_in_memory_bytes: u64,
    pub(super) quota_on_disk_bytes: u64,
    /// The free space of the data directory's disk, if that is known.
    pub(super) free_disk_bytes: Option<u64>,
}

/// Why a member cannot hold the store.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum TooSmall {
    #[error(
        "the store needs a quota of {} MiB, and this member has {} MiB with the {engine} engine. Nothing was changed. {}",
        .needed_bytes.div_ceil(1 << 20),
        .quota_bytes >> 20,
        if *.is_quota_set { "Raise or omit --quota-backend-bytes" } else { "Pass --engine disk, or give the member more memory" }
    )]
    Quota { needed_bytes: u64, quota_bytes: u64, engine: EngineKind, is_quota_set: bool },
    #[error(
        "the store needs {} MiB of disk space, and the data directory has {} MiB free. Nothing was changed. Free some \
         space, or choose another --data-dir",
        .needed_bytes.div_ceil(1 << 20),
        .free_bytes >> 20
    )]
    Disk { needed_bytes: u64, free_bytes: u64 },
}

impl Fit {
    fn quota_bytes(&self, engine: EngineKind) -> u64 {
        if engine == EngineKind::Memory { self.quota_in_memory_bytes } else { self.quota_on_disk_bytes }
    }

    /// The engine with which the member holds a store.
    pub(super) fn engine_for(&self, survey: Survey) -> Result<EngineKind, TooSmall> {
        let Demand { needed_bytes, .. } = survey.demand;
        // A store that fills nine tenths of the quota would stop the puts of all members soon.
        let with_margin =
            Demand { needed_bytes: needed_bytes.saturating_add(needed_bytes / 9), ..survey.demand };
        let is_settled = self.is_engine_named || self.engine != EngineKind::Memory;
        let keeps_engine = is_settled || with_margin.is_met_by(self.quota_in_memory_bytes);
        let engine = if keeps_engine { self.engine } else { survey.engine };
        if !survey.is_required {
            return Ok(engine);
        }

        let quota_bytes = self.quota_bytes(engine);
        if !survey.demand.is_met_by(quota_bytes) {
            // Only the flag limits a member on disk.
            let is_quota_set = quota_bytes == self.quota_on_disk_bytes;
            return Err(TooSmall::Quota { needed_bytes, quota_bytes, engine, is_quota_set });
        }
        match self.free_disk_bytes {
            Some(free_bytes) if free_bytes < survey.disk_bytes => {
                Err(TooSmall::Disk { needed_bytes: survey.disk_bytes, free_bytes })
            }
            _ => Ok(engine),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::EngineKind::{Fjall, Memory};
    use super::*;

    const FIT: Fit = Fit {
        engine: Memory,
        is_engine_named: false,
        quota_in_memory_bytes: 1000,
        quota_on_disk_bytes: u64::MAX,
        free_disk_bytes: Some(5000),
    };

    fn store(size_bytes: u64, engine: EngineKind) -> Survey {
        let demand = Demand { needed_bytes: size_bytes, binding_bytes: u64::MAX };
        Survey { is_current: true, demand, disk_bytes: size_bytes, is_required: true, engine }
    }

    #[test]
    fn the_default_engine_stays_while_the_store_leaves_a_margin() {
        let engines = [900, 901, 5000].map(|size_bytes| FIT.engine_for(store(size_bytes, Fjall)));
        assert_eq!(engines, [Ok(Memory), Ok(Fjall), Ok(Fjall)]);
        assert_eq!(Fit { is_engine_named: true, ..FIT }.engine_for(store(1000, Fjall)), Ok(Memory));
    }

    #[test]
    fn a_member_that_cannot_hold_the_store_is_refused() {
        let too_small = |engine, is_quota_set| {
            Err(TooSmall::Quota { needed_bytes: 1001, quota_bytes: 1000, engine, is_quota_set })
        };
        assert_eq!(FIT.engine_for(store(1001, Memory)), too_small(Memory, false));
        assert_eq!(
            Fit { is_engine_named: true, ..FIT }.engine_for(store(1001, Fjall)),
            too_small(Memory, false)
        );
        assert_eq!(
            Fit { quota_on_disk_bytes: 1000, ..FIT }.engine_for(store(1001, Fjall)),
            too_small(Fjall, true)
        );
        assert_eq!(
            FIT.engine_for(store(5001, Fjall)),
            Err(TooSmall::Disk { needed_bytes: 5001, free_bytes: 5000 })
        );
        assert_eq!(FIT.engine_for(Survey { is_required: false, ..store(5001, Memory) }), Ok(Memory));
    }
}
