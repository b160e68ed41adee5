//! Tests of how members form, join and leave a cluster.

mod changes;
mod crossed_clusters;
mod joining;
mod late_members;
mod refused_starts;
mod routine_steps;
