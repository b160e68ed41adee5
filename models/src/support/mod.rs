//! Building blocks that know nothing about Raft: interning, hashing, caching and panic capture.

pub(crate) mod cache;
pub mod guard;
pub mod hashed;
pub mod interned;
