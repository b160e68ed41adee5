//! The methods and messages of `dkv.Geo`. The status messages are also the JSON of `dkv geo status`.

use prost::Message;
use serde::Serialize;
use tonic::Status;

use crate::api::errors;
use crate::api::grpc::repeated::Bounded;
pub(crate) use crate::node::monitor::links::LinkStatus;

/// Takes a [`LinkRequest`], and returns a [`ChangeResponse`].
pub(crate) const LINK: &str = "/dkv.Geo/Link";
/// Takes an [`UnlinkRequest`], and returns a [`ChangeResponse`].
pub(crate) const UNLINK: &str = "/dkv.Geo/Unlink";
/// Takes a [`ForgetRequest`], and returns a [`ChangeResponse`].
pub(crate) const FORGET: &str = "/dkv.Geo/Forget";
/// Takes a [`GeoStatusRequest`], and returns a [`GeoStatus`].
pub(crate) const STATUS: &str = "/dkv.Geo/Status";
/// Takes a [`StampsRequest`], and returns a [`StampsResponse`]. The read is linearizable.
pub(crate) const STAMPS: &str = "/dkv.Geo/Stamps";
/// Takes an empty request, and returns a [`Hello`].
pub(crate) const HELLO: &str = "/dkv.Geo/Hello";
/// Takes a [`PullRequest`], and returns a stream of [`Pulled`].
pub(crate) const PULL: &str = "/dkv.Geo/Pull";

/// The response header of a write to a replicated key: `TIME.ORIGIN`, both in decimal.
pub(crate) const STAMP_HEADER: &str = "dkv-stamp";

#[derive(Clone, PartialEq, Message)]
pub(crate) struct LinkRequest {
    #[prost(string, tag = "1")]
    pub(crate) name: String,
    /// Client URLs of the other cluster.
    #[prost(string, repeated, tag = "2")]
    pub(crate) urls: Vec<String>,
    #[prost(string, repeated, tag = "3")]
    pub(crate) prefixes: Vec<String>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct UnlinkRequest {
    #[prost(string, tag = "1")]
    pub(crate) name: String,
    /// `None` for all prefixes of the link.
    #[prost(string, optional, tag = "2")]
    pub(crate) prefix: Option<String>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ForgetRequest {
    #[prost(string, tag = "1")]
    pub(crate) prefix: String,
}

#[derive(Clone, PartialEq, Message, Serialize)]
pub(crate) struct ChangeResponse {
    /// The prefixes that the change concerned.
    #[prost(string, repeated, tag = "1")]
    pub(crate) prefixes: Vec<String>,
    /// What the operator should know or do next.
    #[prost(string, repeated, tag = "2")]
    pub(crate) notes: Vec<String>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct GeoStatusRequest {
    /// Whether to hash the keys of each prefix.
    #[prost(bool, tag = "1")]
    pub(crate) hash: bool,
}

#[derive(Clone, PartialEq, Message, Serialize)]
pub(crate) struct GeoStatus {
    /// This cluster's id for links, in hexadecimal. It is zero before its first link.
    #[prost(string, tag = "1")]
    pub(crate) id: String,
    #[prost(message, repeated, tag = "2")]
    pub(crate) prefixes: Vec<PrefixStatus>,
    /// One for each link and prefix.
    #[prost(message, repeated, tag = "3")]
    pub(crate) links: Vec<LinkStatus>,
}

#[derive(Clone, PartialEq, Message, Serialize)]
pub(crate) struct PrefixStatus {
    #[prost(string, tag = "1")]
    pub(crate) prefix: String,
    #[prost(uint64, tag = "2")]
    pub(crate) tombstones: u64,
    /// The hash of the keys and values, if it was requested. It is equal in clusters that have converged.
    #[prost(string, optional, tag = "3")]
    pub(crate) hash: Option<String>,
    /// The number of keys that were hashed.
    #[prost(uint64, optional, tag = "4")]
    pub(crate) keys: Option<u64>,
    /// `stamping`, `active` or `forgetting`.
    #[prost(string, tag = "5")]
    pub(crate) phase: String,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct StampsRequest {
    #[prost(string, tag = "1")]
    pub(crate) prefix: String,
    /// The last key of the previous page. Empty for the first page.
    #[prost(bytes = "vec", tag = "2")]
    pub(crate) after: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct StampsResponse {
    /// In the order of the keys.
    #[prost(message, repeated, tag = "1")]
    pub(crate) keys: Vec<StampedKey>,
    /// Whether another page follows.
    #[prost(bool, tag = "2")]
    pub(crate) more: bool,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct StampedKey {
    #[prost(bytes = "vec", tag = "1")]
    pub(crate) key: Vec<u8>,
    #[prost(uint64, tag = "2")]
    pub(crate) time: u64,
    #[prost(uint64, tag = "3")]
    pub(crate) origin: u64,
    #[prost(bool, tag = "4")]
    pub(crate) is_deleted: bool,
    #[prost(bytes = "vec", tag = "5")]
    pub(crate) value: Vec<u8>,
}

/// What a cluster tells another before they are linked.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Hello {
    #[prost(uint64, tag = "1")]
    pub(crate) id: u64,
    /// The member's time in microseconds since 1970.
    #[prost(uint64, tag = "2")]
    pub(crate) clock: u64,
    #[prost(bool, tag = "3")]
    pub(crate) is_sharded: bool,
    #[prost(message, repeated, tag = "4")]
    pub(crate) prefixes: Vec<HelloPrefix>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct HelloPrefix {
    #[prost(string, tag = "1")]
    pub(crate) prefix: String,
    /// The ids of the clusters to which it is linked.
    #[prost(uint64, repeated, tag = "2")]
    pub(crate) peers: Vec<u64>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct PullRequest {
    /// An encoded [`Pull`](crate::geo::Pull).
    #[prost(bytes = "vec", tag = "1")]
    pub(crate) pull: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Pulled {
    /// An encoded [`Batch`](crate::geo::Batch).
    #[prost(bytes = "vec", tag = "1")]
    pub(crate) batch: Vec<u8>,
    /// When the batch was read, in microseconds since 1970.
    #[prost(uint64, tag = "2")]
    pub(crate) clock: u64,
}

impl Bounded for UnlinkRequest {}
impl Bounded for ForgetRequest {}
impl Bounded for GeoStatusRequest {}
impl Bounded for StampsRequest {}
impl Bounded for PullRequest {}

impl Bounded for LinkRequest {
    fn decode_bounded(encoded: &[u8]) -> Result<Self, Status> {
        /// More than any valid request. It also bounds the number of elements.
        const BYTES_MAX: usize = 16 << 10;
        if encoded.len() > BYTES_MAX {
            return Err(errors::too_large());
        }
        Self::decode(encoded).map_err(|error| errors::malformed(&error.to_string()))
    }
}
