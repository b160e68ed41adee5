//! The deterministic simulators and their checkers. They run the production core without I/O.
//!
//! | module | job |
//! |---|---|
//! | [`servers`] | simulates whole servers, with users, leases, watches, stores on disk, shards and links |
//! | [`shards`], [`links`] | presets and checks of that simulation, for shards and for linked clusters |
//! | [`control`] | an abstract sharded cluster, for the control plane |
//! | `replicas` | simulates Raft and the store of feature level 1, with disks that lose what was not synced: see [`Run`] |
//! | [`recording`] | replays what a real server recorded |
//! | [`cluster`] | replicas, disks and links in one value, which `replicas` and scenarios step |
//! | [`history`], [`linearizable`], [`isolation`] | what clients saw, and the checkers of that |
//! | [`permissions`], [`quotas`] | naive references for authorization and for quotas |
//! | [`split`], [`variants`] | divides a run among machines; lists the commands that a checker must issue |

#[warn(missing_docs)]
pub mod cluster;
pub mod control;
pub mod history;
pub mod isolation;
pub mod linearizable;
pub mod links;
pub mod permissions;
pub mod quotas;
pub mod recording;
pub(crate) mod replicas;
pub mod servers;
pub mod shards;
pub mod split;
pub mod variants;

// The released paths of this simulator begin with `dkv::sim`.
pub use self::replicas::*;
