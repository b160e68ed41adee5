//! The [actor model](crate::actors) over whole servers: each actor runs the host, the apply loop and the state machine
//! of `dkv serve`, in the simulator's [server](dkv::sim::servers::Member).
//!
//! | file | contents |
//! |---|---|
//! | `server.rs` | one server as a member, and its clock |
//! | `requests.rs` | what clients propose |
//! | `setup.rs` | the elected cluster from which the search starts |
//! | `configurations.rs` | the bounds and the witnesses |
//! | `bugs.rs` | the injected bugs |
//!
//! The actions, the properties and the refinement are those of the actor model. Each distinct step of a server runs
//! once.
//!
//! Left out: crashes, slow workers, handshakes, answers to clients, reads, watches and membership changes. The
//! [host model](crate::host) has those.

pub mod bugs;
pub(crate) mod configurations;
mod requests;
mod server;
mod setup;

use self::bugs::ServerBug;
pub use self::requests::Request;
pub use self::server::Server;
pub use self::setup::Workload;
use crate::actors::configurations::Restrictions;
use crate::actors::{Budgets, Sometimes, System};

/// The actor model over three servers.
pub type Servers = System<Server>;

fn model(
    workload: Workload,
    budgets: Budgets,
    restrictions: Restrictions,
    witnesses: &[Sometimes<Server>],
    bug: Option<ServerBug>,
) -> Servers {
    let setup = workload.setup(bug);
    System::of(setup.servers.len(), &setup, budgets, restrictions, witnesses.to_vec()).with_step_cache()
}

/// A model without restrictions or witnesses. The proposals that follow those of the workload are puts.
#[must_use]
pub fn unrestricted(workload: Workload, budgets: Budgets) -> Servers {
    model(workload, budgets, Restrictions::NONE, &[], None)
}
