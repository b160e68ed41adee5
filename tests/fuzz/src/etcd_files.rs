//! Reads data directories of etcd that have the faults which the input describes.

#![no_main]

#[path = "../../it/server/node/generated_etcd_files/mutant.rs"]
mod mutant;

use std::{env, fs, process};

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let data = env::temp_dir().join(format!("dkv-fuzz-{}", process::id()));
    mutant::check(input, &data);
    // The files of a failure stay.
    fs::remove_dir_all(data).expect("the disk works");
});
