//! Faults that operators meet, one module for each kind.

mod etcd_clients;
mod replies;
mod restarts;
mod stalls;
