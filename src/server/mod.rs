//! The server: it gives the [core](crate::core) disks, sockets, clocks and threads.
//!
//! | module | job |
//! |---|---|
//! | [`embed`] | starts and stops the whole server, for `dkv serve` and for other programs |
//! | [`api`] | serves clients: etcd's gRPC services, logins, the HTTP routes and the request logs |
//! | [`node`] | runs Raft groups: their threads, their log and stores on disk, and their connections to peers |
//! | [`client`] | calls etcd's API, for the commands, the links and a takeover |
//! | [`handoff`] | the queues between the threads |
//! | [`proto`], [`tls`], [`http1`] | the gRPC definitions; TLS; the HTTP/1 client |
//! | [`threads`] | starts threads, and reports their panics |
//! | [`outside`] | confines a panic in the client of an outside service to its job |

#[doc(hidden)]
pub mod api;
pub(crate) mod client;
pub mod embed;
#[doc(hidden)]
pub mod handoff;
pub(crate) mod http1;
pub mod node;
pub(crate) mod outside;
pub(crate) mod proto;
pub(crate) mod threads;
pub mod tls;
