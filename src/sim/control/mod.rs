//! A sharded cluster whose members run the shipped control plane. A stateright model searches it, and each sharded seed
//! of the [simulation of servers](super::servers) takes a random walk through a larger one.
//!
//! Raft is left out. A group is one store and one list of members, and it works while a majority of its voters serves.
//! Members start late, crash, lose directories, die, and read stale maps. No fault takes a group's last majority.
//!
//! | file | content |
//! |---|---|
//! | `state` | the members and the groups, and what a member sees of them |
//! | `work` | does what the control plane asks. This is the counterpart of `node::shards` |
//! | `actions` | the faults, the operator and the clients |
//! | `checks` | the properties, and the fair run |

mod actions;
mod checks;
mod state;
mod walk;
mod work;

pub use self::actions::Action;
pub use self::state::{Cluster, Setup};
pub use self::walk::walk;
