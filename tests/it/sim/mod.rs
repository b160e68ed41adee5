//! Tests of `src/sim`: the simulators, their checkers and the recordings.

mod linearizability;
mod recording;
mod scenarios;
mod servers;
