//! Checks that the Rust files in `src/api/proto` are generated from the `.proto` files beside them.
//!
//! The first line of a generated file has a checksum of the `.proto` file, the generator's source and the code, so
//! the check needs no generator. With `DKV_BLESS=1` the test builds `tests/protogen` and rewrites the files.

use std::path::Path;
use std::process::{Command, Stdio};
use std::{env, fs};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

const GENERATED: [&str; 6] = ["mvccpb", "authpb", "etcdserverpb", "auth", "v3lockpb", "v3electionpb"];

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn header(proto: &Path, code: &str) -> String {
    let inputs = [&read(proto), include_str!("../protogen/main.rs"), code].concat();
    let (name, checksum) = (proto.file_name().expect("it is a file"), crc32c::crc32c(inputs.as_bytes()));
    format!("//! Generated from `{}`. Do not edit. Checksum: {checksum:08x}.", name.display())
}

fn generator() -> Command {
    let mut generator = Command::new(env!("CARGO"));
    generator.args(["run", "--quiet", "--locked", "--manifest-path", "tests/protogen/Cargo.toml"]);
    generator.args(["--target-dir", "target/protogen", "--"]).current_dir(ROOT);
    generator
}

fn generate(proto: &Path) -> String {
    let mut generator = generator().arg(proto).stdout(Stdio::piped()).spawn().expect("cargo starts");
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
    for package in GENERATED {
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

#[test]
fn the_descriptors_are_fresh() {
    let folder = Path::new(ROOT).join("src/api/proto");
    let names = GENERATED.into_iter().chain(["messages"]);
    let protos: Vec<_> = names.map(|name| folder.join(name).with_extension("proto")).collect();
    let [descriptors, recorded] = ["descriptors.bin", "descriptors.crc"].map(|name| folder.join(name));
    let checksum = || {
        let files = protos.iter().chain([&descriptors]).map(|path| fs::read(path).expect("the file exists"));
        format!("{:08x}\n", files.fold(0, |sum, bytes| crc32c::crc32c_append(sum, &bytes)))
    };
    if env::var_os("DKV_BLESS").is_some() {
        let output = generator().arg("--descriptors").args(&protos).output().expect("cargo starts");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        fs::write(&descriptors, output.stdout).expect("the file is writable");
        fs::write(&recorded, checksum()).expect("the file is writable");
    }
    assert_eq!(read(&recorded), checksum(), "run DKV_BLESS=1 cargo test --test it proto::");
}
