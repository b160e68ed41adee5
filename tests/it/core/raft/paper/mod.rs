//! One test for each statement of the Raft paper and dissertation that the core implements.
//!
//! Each test is named after its statement and cites the section ("§" for the paper, "diss. §" for the
//! dissertation). Most tests give fixed messages to a single node, so a failure points at a statement and not
//! at a schedule. `transitions` tabulates a node's response to every kind of message.
//!
//! Not covered: real disks, and interactions between the statements, which the simulation and the models
//! explore.

mod durability;
mod election;
mod kit;
mod membership;
mod prevention;
mod reads;
mod replication;
mod snapshot;
mod transitions;
