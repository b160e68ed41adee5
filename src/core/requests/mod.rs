//! What a server decides about the request of a client or a peer, before it reads or proposes.
//!
//! Each decision is a value, or a procedure over a trait that has only the I/O. The server implements those traits with
//! sockets, and the simulation and the models implement them with maps.
//!
//! | file | decides |
//! |---|---|
//! | [`access`] | who may call a method, and which accounts decide that |
//! | [`rates`] | whether a request is within the rate limit of its client |
//! | [`logins`] | whose password is hashed next, and whether a client may guess again |
//! | [`routing`] | which replica of a group gets a request, as whom, and whether it is sent again |
//! | [`reads`] | whether a request is a read, and which view answers it |
//! | [`freshness`] | whether a member may answer without asking its leader |
//! | [`quota`] | whether a put fits |
//! | [`handshakes`] | which peers a group accepts, and which of their requests it serves |
//! | [`joins`] | whether a process has the token of a cluster, and whether it is added |

pub mod access;
pub mod freshness;
pub mod handshakes;
pub mod joins;
pub mod logins;
pub mod quota;
pub mod rates;
pub mod reads;
pub mod routing;
