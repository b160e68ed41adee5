//! Released names that dkv itself no longer uses.
//!
//! An alias within a module that is still in use, such as `coverage::Shape`, is a re-export in that module.

use super::Run;
use super::coverage::{Coverage, CoveragePoint};
use super::plan::Plan;
use super::system::System;
#[doc(hidden)]
pub use super::{
    schedule::{RECOVERY_MS_MAX as CALM_MS_MAX, RECOVERY_STEPS_MAX as CALM_STEPS_MAX},
    split as shard,
};
use crate::cluster::Policies;
use crate::kv;
use crate::random::Random;

#[doc(hidden)]
pub mod world {
    pub use crate::sim::system::{Failure, StoreOf, System as World, Work};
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
