//! The vocabulary of the client port: protobuf messages, method paths and metadata names.
//!
//! The `.proto` files in this folder define and document every message and service. `tests/protogen` turns them into
//! the folder `generated`, which is checked in, so a build needs no protobuf compiler. After a change, run
//! `DKV_BLESS=1 cargo test --test it proto::`.
//!
//! etcd's messages are at the top of this module, and those of dkv's own services are in [`dkv`]. [`method`] has the path
//! of each method, such as `method::kv::PUT`. The server and the client share this module, and it uses no other.
//!
//! Members and clients of different releases talk to each other, so a field never changes its number or its type.

#[allow(dead_code, missing_docs, unreachable_pub, reason = "the generator treats all definitions alike")]
mod generated;
mod groups;
mod limits;
pub(crate) mod metadata;
pub(crate) mod sentences;
mod verdict;
mod version;

pub use self::generated::auth::*;
pub use self::generated::authpb::*;
pub use self::generated::cluster::*;
pub use self::generated::header::*;
pub use self::generated::health::health_check_response::ServingStatus;
pub use self::generated::health::*;
pub use self::generated::kv::compare::{CompareResult, CompareTarget, TargetUnion};
pub use self::generated::kv::range_request::{SortOrder, SortTarget};
pub use self::generated::kv::request_op::Request;
pub use self::generated::kv::response_op::Response;
pub use self::generated::kv::*;
pub use self::generated::lease::*;
pub(crate) use self::generated::leasepb::StoredLease;
pub use self::generated::maintenance::alarm_request::AlarmAction;
pub use self::generated::maintenance::*;
pub use self::generated::mvccpb::*;
pub use self::generated::v3electionpb::*;
pub use self::generated::v3lockpb::*;
pub use self::generated::watch::*;
pub(crate) use self::generated::{counting, method};
pub(crate) use self::version::EtcdVersion;

/// The messages of the services that etcd lacks.
pub(crate) mod dkv {
    pub(crate) use super::generated::diagnostics::*;
    pub(crate) use super::generated::geo::*;
    pub(crate) use super::generated::limits::*;
    pub(crate) use super::generated::settings::*;
    pub(crate) use super::generated::shards::change_request::Action;
    pub(crate) use super::generated::shards::*;
    pub(crate) use super::generated::takeover::*;
}

/// The encoded `FileDescriptorSet` of etcd's services, for the JSON gateway.
pub(crate) const DESCRIPTORS: &[u8] = include_bytes!("generated/descriptors.bin");

/// JSON has member ids as strings, because not every program can read all 64 bits of a number.
fn hexadecimal<S: serde::Serializer>(id: &u64, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(&format_args!("{id:x}"))
}
