//! The metadata that every call is searched for. A search by a string would parse the name each time.

use http::HeaderName;

use crate::server::proto::metadata;

pub(crate) static CLIENT_API_VERSION: HeaderName = HeaderName::from_static(metadata::CLIENT_API_VERSION);
pub(crate) static MIN_REVISION: HeaderName = HeaderName::from_static(metadata::MIN_REVISION);
pub(crate) static REQUIRE_LEADER: HeaderName = HeaderName::from_static(metadata::REQUIRE_LEADER);
pub(crate) static SHARD: HeaderName = HeaderName::from_static(metadata::SHARD);
pub(crate) static TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");
pub(crate) static TOKEN: HeaderName = HeaderName::from_static(metadata::TOKEN);
