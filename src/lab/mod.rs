//! The tools that test and measure dkv, and their commands. No server runs this code.
//!
//! | module | job |
//! |---|---|
//! | [`commands`] | `dkv bench`, `torture`, `sim`, `scenario`, `demo`, `replay` and `workload` |
//! | [`torture`] | injects faults into real processes, and checks the history of their clients |
//! | [`bench`](mod@bench) | measures real processes of dkv and of etcd |
//! | [`campaign`] | runs the [simulators](crate::sim), and the server's log and stores on a simulated disk, with many seeds |
//! | [`mesh`], [`proxy`] | delay and cut the traffic between clusters and between members, also for `dkv up` |
//! | [`metrics`] | reads a member's metrics |

mod bench;
mod campaign;
pub(crate) mod commands;
pub(crate) mod mesh;
mod metrics;
pub(crate) mod proxy;
mod torture;
