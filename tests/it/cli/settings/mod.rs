//! Tests of a member's settings: flags, variables and configuration files.

mod config_files;
mod etcd_flags;
mod etcd_setups;
mod etcd_variables;
mod misreadings;
