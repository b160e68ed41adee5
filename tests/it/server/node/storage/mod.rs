//! Tests of the data directory, the log and the engines, on healthy and on faulty disks.

mod defragments;
mod directory_format;
mod disk_stalls;
mod engines;
mod lost_directory;
mod power_cuts;
mod reclaimed_space;
mod snapshot_failures;
mod stopped_log;
