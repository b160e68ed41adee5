//! The flags for the corruption checks. Before etcd 3.6, their names began with `experimental-`.

use std::time::Duration;

use clap::ArgAction::Set;
use clap::builder::BoolishValueParser;

use crate::server::node::durations::parse_duration;
use crate::server::node::integrity::Checks;

#[derive(clap::Args, Debug, Clone)]
pub(crate) struct CorruptionFlags {
    /// Compare this member's keys with its peers' at startup; requests wait up to 3 s for the result
    #[arg(long, value_name = "BOOL", action = Set, value_parser = BoolishValueParser::new(), num_args = 0..=1, require_equals = true, default_value = "false", default_missing_value = "true")]
    initial_corrupt_check: bool,
    /// Time between comparisons of this member's keys with its peers'; 0s means never
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = parse_duration)]
    corrupt_check_time: Duration,
    /// Compare this member's keys with its peers' after a compaction
    #[arg(long, value_name = "BOOL", action = Set, value_parser = BoolishValueParser::new(), num_args = 0..=1, require_equals = true, default_value = "false", default_missing_value = "true")]
    compact_hash_check_enabled: bool,
    /// Shortest time between a comparison and one that follows a compaction
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = parse_duration)]
    compact_hash_check_time: Duration,
}

impl CorruptionFlags {
    pub(crate) fn checks(&self) -> Checks {
        Checks {
            initial: self.initial_corrupt_check,
            periodic: Some(self.corrupt_check_time).filter(|time| !time.is_zero()),
            after_compaction: self.compact_hash_check_enabled.then_some(self.compact_hash_check_time),
        }
    }
}
