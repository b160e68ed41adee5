//! Tests of a running member, below its API.

mod corruption;
mod follower_restarts;
mod generated_etcd_files;
mod levels;
mod little_memory;
mod membership;
mod memory_pressure;
mod oversized_entries;
mod panics;
mod regions;
mod shards;
mod storage;
mod transport;
