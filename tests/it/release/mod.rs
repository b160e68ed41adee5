//! Compatibility with release 0.1.0. `docs/library.md` states the promise that these tests enforce.

mod api;
