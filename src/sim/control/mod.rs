//! An abstract sharded cluster whose members run the production control plane. A stateright model checks a small one.
//! Each sharded seed of the [server simulation](super::servers) takes a random walk through a larger one.
//!
//! Raft is abstracted away. A group is one store and one member list, and is available while a majority of its voters
//! is serving. Members start late, crash, lose directories, die, and read stale maps. No fault permanently destroys a
//! group's majority.
//!
//! | file | content |
//! |---|---|
//! | `state` | the members and the groups, and each member's view of them |
//! | `work` | executes the control plane's work, as `node::shards` does in a server |
//! | `actions` | the faults, the operator and the clients |
//! | `checks` | the properties, and the fair run that checks liveness |
//! | `walk` | the random walk |

mod actions;
mod checks;
mod state;
mod walk;
mod work;

pub use self::actions::Action;
pub use self::state::{Cluster, Setup};
pub use self::walk::walk;
