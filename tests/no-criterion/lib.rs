//! An empty replacement for `criterion`. The library of `porcupine-rs` depends on it and never uses it.
