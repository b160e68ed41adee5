//! The names of gRPC metadata. Those that start with `dkv-` are extensions, and the others are etcd's.

/// The token that `Authenticate` returned.
pub(crate) const TOKEN: &str = "token";

/// With the value `true`, a member refuses or ends the call when it has no leader.
pub(crate) const REQUIRE_LEADER: &str = "hasleader";

/// The first two numbers of the version of etcd's Go client.
pub(crate) const CLIENT_API_VERSION: &str = "client-api-version";

/// The revision that a serializable read has to see, in decimal.
pub(crate) const MIN_REVISION: &str = "dkv-min-revision";

/// The one group of a sharded cluster to which a call is limited, in decimal.
pub(crate) const SHARD: &str = "dkv-shard";

/// With the value `dkv`, `Snapshot` sends a backup in dkv's format, whatever `--snapshot-format` the member has.
pub(crate) const SNAPSHOT_FORMAT: &str = "dkv-snapshot-format";

/// In the response to a write of a replicated key, its stamp: `TIME.ORIGIN`, both in decimal.
pub(crate) const STAMP: &str = "dkv-stamp";

/// In an error, the rule that has refused the request: `quota`, or the kind of a rate limit's principal.
pub(crate) const REFUSED_BY: &str = "dkv-refused-by";
