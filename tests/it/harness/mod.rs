//! Tests of the kit and of the script that reports skipped tests.

mod retries;
mod skips;
