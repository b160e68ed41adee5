//! Released names that dkv itself no longer uses.
//!
//! An alias within a module that is still in use, such as `coverage::Shape`, is a re-export in that module.

use super::Run;
use super::coverage::{Coverage, CoveragePoint};
use super::plan::Plan;
#[doc(hidden)]
pub use super::schedule::{RECOVERY_MS_MAX as CALM_MS_MAX, RECOVERY_STEPS_MAX as CALM_STEPS_MAX};
use super::system::System;
use crate::core::kv;
use crate::core::random::Random;
use crate::sim::cluster::Policies;
#[doc(hidden)]
pub use crate::sim::split as shard;

#[doc(hidden)]
pub mod world {
    pub use crate::sim::replicas::system::{Failure, StoreOf, System as World, Work};
}

impl<P: Policies, K: kv::Rules> Run<P, K> {
    /// The earlier name of [`system`](Run::system).
    #[doc(hidden)]
    #[must_use]
    pub fn world(&self) -> &System<P, K> {
        self.system()
    }
}

impl Plan {
    /// The earlier name of [`sample`](Plan::sample).
    #[doc(hidden)]
    #[must_use]
    pub fn draw(random: &mut Random) -> Plan {
        Plan::sample(random)
    }
}

impl Coverage {
    /// The earlier name of [`points`](Coverage::points).
    #[doc(hidden)]
    pub fn shapes(&self) -> impl Iterator<Item = (CoveragePoint, u64)> + '_ {
        self.points()
    }
}
