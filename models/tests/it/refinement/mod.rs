//! Cross-checks the abstract cluster, the actor model and the direct model. Also compares the abstract
//! cluster with the simulated cluster, in both directions.

mod actors;
mod replayed;
mod servers;
mod simulated;
mod spec;
