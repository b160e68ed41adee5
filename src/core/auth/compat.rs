//! Released items that dkv itself does not use.

pub use crate::core::state_machine::compat::auth_apply_entry as apply_entry;
