//! Prints the Rust code for one `.proto` file, whose package must have the name of the file.

use std::error::Error;
use std::path::PathBuf;

use prost_build::{Config, Module};

/// The messages that `src/api/messages.rs` defines.
const EXTERNAL: [(&str, &str); 4] = [
    ("mvccpb", "KeyValue"),
    ("etcdserverpb", "ResponseHeader"),
    ("etcdserverpb", "RangeRequest"),
    ("etcdserverpb", "RangeResponse"),
];

fn main() -> Result<(), Box<dyn Error>> {
    let usage = "usage: dkv-protogen FOLDER/PACKAGE.proto";
    let path = PathBuf::from(std::env::args_os().nth(1).ok_or(usage)?);
    let package = path.file_stem().and_then(|stem| stem.to_str()).ok_or(usage)?;
    let files = protox::compile([&path], path.parent())?.file;
    let mut config = Config::new();
    for (package, name) in EXTERNAL {
        config.extern_path(format!(".{package}.{name}"), format!("crate::api::messages::{name}"));
    }
    let module = Module::from_protobuf_package_name;
    let modules = config.generate(files.into_iter().map(|file| (module(file.package()), file)).collect())?;
    // prost-build assumes that the external messages are `Copy`, `Eq` and `Hash`, which they are not.
    let code = modules
        .get(&module(package))
        .ok_or(usage)?
        .replace("Clone, Copy, PartialEq, ", "Clone, PartialEq, ")
        .replace("PartialEq, Eq, Hash, ::prost::", "PartialEq, ::prost::");
    print!("{code}");
    Ok(())
}
