//! Checks that `src/server/proto/generated` is generated from the `.proto` files in `src/server/proto`.
//!
//! A checksum covers the generator's source, its inputs and its outputs, so the check needs no generator. With
//! `DKV_BLESS=1` the test builds `tests/protogen` and rewrites the folder.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

fn files(folder: &str, extension: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(Path::new(ROOT).join(folder)).expect("the folder exists");
    let mut paths: Vec<_> = entries.flatten().map(|entry| entry.path()).collect();
    paths.retain(|path| path.extension().is_some_and(|found| found == extension));
    paths.sort();
    paths
}

fn checksum() -> String {
    let paths = [
        files("tests/protogen", "rs"),
        files("src/server/proto", "proto"),
        files("src/server/proto/generated", "rs"),
        files("src/server/proto/generated", "bin"),
    ];
    let contents = paths.iter().flatten().map(|path| fs::read(path).expect("the file is readable"));
    format!("{:08x}\n", contents.fold(0, |sum, bytes| crc32c::crc32c_append(sum, &bytes)))
}

#[test]
fn the_generated_code_is_fresh() {
    let path = Path::new(ROOT).join("src/server/proto/generated/checksum");
    if env::var_os("DKV_BLESS").is_some() {
        let mut generator = Command::new(env!("CARGO"));
        generator.args(["run", "--quiet", "--locked", "--manifest-path", "tests/protogen/Cargo.toml"]);
        generator.args(["--target-dir", "target/protogen"]).current_dir(ROOT);
        assert!(generator.status().expect("cargo starts").success(), "the generator failed");
        fs::write(&path, checksum()).expect("the file is writable");
    }
    let recorded = fs::read_to_string(path).unwrap_or_default();
    assert_eq!(recorded, checksum(), "run DKV_BLESS=1 cargo test --test it proto::");
}
