//! Client ports and their connections.

pub(crate) mod authority;
pub(crate) mod connections;
pub(crate) mod cork;
pub(crate) mod floor;
pub(crate) mod log;
pub(crate) mod sockets;
pub(crate) mod workers;
