//! Takes over from a running etcd, without I/O.
//!
//! ```text
//!         Start            End               Hold               Switch
//! None ────────► Copying ───────► Following ───────► Switching ────────► Finished
//!                  ▲ ▲     Begin    │    ▲   Cancel, Open  │
//!            Start │ └──────────────┘    └─────────────────┘
//!               Aborted ◄── Abort, from Copying, Following or Switching
//! ```
//!
//! Until the switch, etcd orders all writes. The leader logs etcd's changes with etcd's revisions, first from a snapshot
//! and then from a watch. Members forward their clients' writes to etcd. To switch, the leader *fences* etcd: it raises
//! a `CORRUPT` alarm, which makes etcd refuse writes. Each attempt has an alarm of its own.
//!
//! The leader works in a *session*. It opens a new one after any failure, which voids all steps that are still under way.
//!
//! | file | content |
//! |---|---|
//! | `state` | the replicated progress, and which fences may be lifted |
//! | `command`, `codec`, `evaluate` | the commands, their encoding and their evaluation |
//! | `batcher` | divides etcd's changes into entries |
//! | `switch` | what the leader does during a switch |
//! | `route` | what a member does with a client's request |
//! | `rules` | the decisions that a checker overrides one at a time |
//!
//! # Guarantees
//!
//! * The cluster applies no write of its own before the switch, and etcd applies none after it.
//! * At the switch, the cluster has etcd's last revision and its leases.
//! * A revision that can be read has the same content in both stores. No view shows a part of a revision.
//! * A forwarded write takes effect at most once.
//!
//! They hold as long as no operator disarms the fence, and etcd's watch omits no event. `cargo model takeover` checks them.

mod batcher;
mod codec;
mod command;
mod evaluate;
mod route;
mod rules;
mod state;
mod switch;

pub use self::batcher::Batcher;
#[cfg(feature = "server")]
pub(crate) use self::batcher::CHANGE_BYTES_MAX;
pub(crate) use self::codec::{is_command, may_revoke};
pub use self::command::{Command, Event, Grant, Step};
pub use self::evaluate::{check_start, detach, suspend};
pub(crate) use self::evaluate::{evaluate, is_local_write};
pub use self::route::{Forwarded, Read, Write, is_read_ready};
pub use self::rules::{Rules, Shipped};
pub use self::state::{AccountsMark, Alarm, Phase, Source, State};
pub use self::switch::{Next, Progress, Survey, lease_step};
pub use crate::core::machine::TakeoverError;
