//! etcd's `KV` service.

pub(crate) mod range;
pub(crate) mod range_stream;
pub(crate) mod translate;
