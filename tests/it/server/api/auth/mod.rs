//! Tests of authentication and permissions.

mod clusters;
mod jwt;
mod permissions;
