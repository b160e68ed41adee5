//! The protobuf messages for compaction, streamed ranges, watches, leases, locks, elections and authentication.
//!
//! Each module is generated from the `.proto` file beside it. After a change to one of those, run
//! `DKV_BLESS=1 cargo test --test it proto::`. The other messages are in [`messages`](super::messages).

mod auth;
mod authpb;
mod etcdserverpb;
mod mvccpb;
mod v3electionpb;
mod v3lockpb;

pub use self::auth::*;
pub use self::authpb::*;
pub use self::etcdserverpb::*;
pub use self::mvccpb::*;
pub use self::v3electionpb::*;
pub use self::v3lockpb::*;

/// The encoded `FileDescriptorSet` of all `.proto` files.
pub(super) const DESCRIPTORS: &[u8] = include_bytes!("descriptors.bin");
