//! Runs a whole dkv server inside a program, as etcd's `embed` package does.
//!
//! A [`Builder`] starts a [`Member`]. It is the server of `dkv serve`, with watches, leases, users, TLS and shards. The
//! program uses it through a [`Client`], and any etcd client can connect to its [URL](Member::client_url). The
//! [first page](crate) has an example.
//!
//! A member runs on its own threads, so the caller may use any runtime, and one process may run several members. It
//! installs no signal handler, prints nothing and never exits the process. It logs through `tracing`, and raises the
//! soft limit on open files to the hard limit.
//!
//! A panic in one of its threads or tasks stops the member, and [`Member::failed`] returns it. For that, the first member
//! installs a panic hook, which passes every panic on to the program's own hook. The exception is a panic in a member's
//! client of an outside service, such as S3. That only fails the client's job, and is logged.
//!
//! # How a member starts
//!
//! | step | modules | what happens |
//! |---|---|---|
//! | parse | `config` | Each setting is checked by itself. |
//! | plan | `plan`, `addresses`, `restart`, `ports`, `seeds` | The settings are checked together, certificates are loaded, and free ports are chosen. |
//! | listen | `sockets`, `listen`, `stage` | All sockets are bound. If the next steps take long, the client ports say why. |
//! | identify | `directory`, `from_etcd`, `foreign`, `join`, `fit`, `files` | The data directory is locked, and converted if it is etcd's. The member resumes, bootstraps a cluster or joins one. |
//! | serve | `server` | The Raft groups and the API start, and run until they stop together. |
//!
//! `dkv serve` takes these steps on its main thread, and a [`Member`] takes them on a thread of its own.
//!
//! # Invariants
//!
//! * A member joins a cluster only after it has bound all its sockets. A busy port therefore adds no dead member.
//! * A member checks that it can hold the store before it asks the cluster to change.
//! * An identity in the data directory overrides the settings. A restart never bootstraps or joins a second time.
//! * The thread that serves the peers reads no store after the start, so a slow disk delays no heartbeat.

mod addresses;
mod builder;
mod client;
pub(crate) mod config;
mod directory;
mod error;
mod files;
mod fit;
mod foreign;
mod from_etcd;
pub(crate) mod initial_cluster;
mod join;
mod listen;
mod member;
mod plan;
mod ports;
pub(crate) mod recover;
mod restart;
mod seeds;
mod server;
mod sockets;
mod stage;
pub(crate) mod stored_peers;
mod urls;

pub use self::builder::Builder;
pub use self::client::{Client, Event, Lease, Reply, RequestError, RequestErrorKind, Watcher};
pub(crate) use self::config::Config;
pub(crate) use self::error::ServeError;
pub use self::error::{Error, ErrorKind};
pub use self::member::Member;
pub(crate) use self::plan::{KEEP_ENTRIES, Plan};
pub(crate) use self::server::{Replicas, Server, Stop};
pub(crate) use self::stage::Stage;
