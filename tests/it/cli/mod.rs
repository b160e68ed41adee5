//! Tests of `src/cli`: the commands of users and operators.

mod blocked_io;
mod client_commands;
mod doctor;
mod end_to_end;
mod engine_tools;
mod escapes;
mod first_day;
mod history_commands;
mod logins;
mod long_replies;
mod operators;
mod repair_commands;
mod restore;
mod salvage;
mod service;
mod settings;
mod shard_commands;
mod verdict;
