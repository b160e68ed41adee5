//! The etcd v3 API, for unmodified etcd clients.
//!
//! It serves `KV`, `Watch`, `Lease`, `Cluster`, `Maintenance`, `Auth`, `Lock`, `Election` and gRPC's health service. Other
//! methods return `Unimplemented`. A follower forwards what needs the leader. At feature level 1 the store keeps only
//! the latest revision, like an etcd that is compacted after every write. `docs/reference/limits.md` lists the limits.
//!
//! A request goes down through these layers. A part uses only the rows below its own, which the `tidy` test enforces.
//!
//! | parts | job |
//! |---|---|
//! | `compat` | released items that dkv no longer uses |
//! | `listen` | ports, connections and worker threads |
//! | `web`, `backstop`, `verdict` | probes, metrics, the status page and the JSON gateway; the thread that watches the memory; the API's observations for the verdict |
//! | `router` | passes a call through the guards to its handler |
//! | `options` | the settings of all parts |
//! | `locks`, `maintenance` | the services that build on other services |
//! | `kv`, `watch`, `lease`, `cluster`, `auth`, `health`, `geo`, `takeover`, `admin` | the other services |
//! | `backend` | runs an operation in this member's group, or in the groups of a sharded cluster |
//! | `grpc` | reads requests and sends replies, within deadlines and a budget of memory |
//! | `observe` | logs and traces requests, and counts them by client |
//! | `member` | this member's Raft group, the caller, and the guards |
//! | `source` | the contact with the etcd of a takeover |
//! | `errors` | the status of each failure |
//! | `limits`, `headers` | the limits and the names of metadata that several parts share |

mod admin;
mod auth;
mod backend;
mod backstop;
mod cluster;
mod compat;
pub(crate) mod errors;
mod geo;
mod grpc;
mod headers;
mod health;
mod kv;
mod lease;
mod limits;
mod listen;
mod locks;
mod maintenance;
mod member;
mod observe;
mod options;
mod router;
mod source;
mod takeover;
mod verdict;
mod watch;
mod web;

pub(crate) use self::admin::settings::is_replicated_setting;
pub(crate) use self::auth::Jwt;
pub(crate) use self::backend::EtcdSnapshots;
pub use self::compat::{LEAST_REVISION, messages, proto, read_refusal};
pub(crate) use self::limits::RequestLimits;
pub use self::listen::Api;
pub(crate) use self::listen::connections::serve_on;
pub use self::listen::connections::{Port, serve};
pub(crate) use self::listen::sockets::Listener;
pub(crate) use self::listen::starting::{Reason, StartingPort};
pub(crate) use self::listen::workers::Workers;
pub(crate) use self::listen::{Service, floor};
pub(crate) use self::observe::{Audit, Collector, Observers, Spans};
pub(crate) use self::options::Options;
pub use self::web::page;
