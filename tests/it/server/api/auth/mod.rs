//! Tests of authentication and permissions.

mod clusters;
mod floods;
mod jwt;
mod permissions;
