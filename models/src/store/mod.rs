//! Models of the key-value store alone, without consensus.

pub mod sequences;
pub mod trees;
