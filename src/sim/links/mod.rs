//! The checks for linked clusters, and the preset of the [server simulation](super::servers) that links three.
//!
//! A *link* here is [replication between two clusters](crate::core::geo), not a network connection between members.

mod region;

use alloc::string::String;
use alloc::vec::Vec;

pub use self::region::{PREFIX, Region, Writes, check_convergence, raise, unlink, write};
use super::servers::Feature;
use super::shards::{self, Report};
use crate::core::geo;

/// The production rules. The batch size is sampled from the seed.
pub type SmallBatches = geo::Shipped;

/// The simulation run of one seed on three linked clusters.
pub struct Run(shards::Run);

impl Run {
    /// Prepares a run. With `is_traced` it keeps a line for every step.
    #[must_use]
    pub fn new(seed: u64, is_traced: bool) -> Run {
        Run(shards::Run::of_preset(seed, Feature::Links, is_traced))
    }

    /// Runs all phases and checks.
    pub fn run(&mut self) -> Report {
        self.0.run()
    }

    /// Takes the lines of a traced run.
    pub fn take_trace(&mut self) -> Vec<String> {
        self.0.take_trace()
    }
}
