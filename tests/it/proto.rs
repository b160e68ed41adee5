//! Checks that the Rust files in `src/api/proto` are generated from the `.proto` files beside them.
//!
//! The first line of a generated file has a checksum of the `.proto` file, the generator's source and the code, so
//! the check needs no generator. With `DKV_BLESS=1` the test builds `tests/protogen` and rewrites the files.

use std::path::Path;
use std::process::{Command, Stdio};
use std::{env, fs};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn header(proto: &Path, code: &str) -> String {
    let inputs = [&read(proto), include_str!("../protogen/main.rs"), code].concat();
    let (name, checksum) = (proto.file_name().expect("it is a file"), crc32c::crc32c(inputs.as_bytes()));
    format!("//! Generated from `{}`. Do not edit. Checksum: {checksum:08x}.", name.display())
}

fn generate(proto: &Path) -> String {
    let mut generator = Command::new(env!("CARGO"))
        .args(["run", "--quiet", "--locked", "--manifest-path", "tests/protogen/Cargo.toml"])
        .args(["--target-dir", "target/protogen", "--"])
        .arg(proto)
        .current_dir(ROOT)
        .stdout(Stdio::piped())
        .spawn()
        .expect("cargo starts");
    let code = generator.stdout.take().expect("it is piped");
    let formatted =
        Command::new("rustfmt").args(["--edition", "2024"]).current_dir(ROOT).stdin(code).output();
    assert!(generator.wait().expect("it was started").success(), "the generator failed");
    let formatted = formatted.expect("rustfmt starts");
    assert!(formatted.status.success(), "{}", String::from_utf8_lossy(&formatted.stderr));
    String::from_utf8(formatted.stdout).expect("Rust code is UTF-8")
}

#[test]
fn the_generated_code_is_fresh() {
    for package in ["mvccpb", "etcdserverpb", "v3lockpb", "v3electionpb"] {
        let proto = Path::new(ROOT).join(format!("src/api/proto/{package}.proto"));
        let rust = proto.with_extension("rs");
        if env::var_os("DKV_BLESS").is_some() {
            let code = generate(&proto);
            fs::write(&rust, format!("{}\n\n{code}", header(&proto, &code))).expect("the file is writable");
        }
        let text = read(&rust);
        let (found, code) = text.split_once("\n\n").unwrap_or_default();
        assert_eq!(found, header(&proto, code), "run DKV_BLESS=1 cargo test --test it proto::");
    }
}
