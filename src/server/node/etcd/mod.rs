//! Reads and writes etcd's files.
//!
//! | module | job |
//! |---|---|
//! | `bolt`, `wal` | the formats of etcd's database and of its write-ahead log |
//! | `snapshot`, `export` | convert a database into a store, and a store into a database |
//! | `extension` | the bucket for what etcd has no place for |
//! | `source` | decides whether a member can start from a data directory of etcd |
//! | `layout` | where dkv's files are in such a directory |
//! | `scratch` | temporary directories for the conversions |
//! | `trial` | runs all readers, for the tests and the fuzzer |

mod bolt;
pub(crate) mod export;
mod extension;
pub(crate) mod layout;
pub(crate) mod scratch;
pub(crate) mod snapshot;
pub(crate) mod source;
pub(crate) mod trial;
mod wal;
