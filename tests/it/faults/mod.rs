//! Faults that operators meet, one module for each kind.

mod etcd_clients;
mod restarts;
mod stalls;
