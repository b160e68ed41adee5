//! Prints the Rust code for one `.proto` file, or with `--descriptors` the encoded descriptors of several.

use std::error::Error;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use prost_build::{Config, Module};

const USAGE: &str = "usage: dkv-protogen FOLDER/FILE.proto | --descriptors FOLDER/FILE.proto...";

/// The messages of `src/api/messages.rs` that generated messages refer to.
const EXTERNAL: [(&str, &str); 3] =
    [("mvccpb", "KeyValue"), ("etcdserverpb", "ResponseHeader"), ("etcdserverpb", "RangeResponse")];

fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<PathBuf> = std::env::args_os().skip(1).map(PathBuf::from).collect();
    let output = match arguments.as_slice() {
        [path] => code(path)?.into_bytes(),
        [flag, paths @ ..] if flag == "--descriptors" => {
            let mut compiler = protox::Compiler::new(paths[0].parent())?;
            compiler.include_imports(true).open_files(paths)?.encode_file_descriptor_set()
        }
        _ => return Err(USAGE.into()),
    };
    Ok(io::stdout().write_all(&output)?)
}

fn code(path: &Path) -> Result<String, Box<dyn Error>> {
    let name = path.file_name().and_then(|name| name.to_str()).ok_or(USAGE)?;
    let files = protox::compile([path], path.parent())?.file;
    let mut config = Config::new();
    for (package, name) in EXTERNAL {
        config.extern_path(format!(".{package}.{name}"), format!("crate::api::messages::{name}"));
    }
    // Each file gets its own module, even if it shares its package with another.
    let module = Module::from_protobuf_package_name;
    let modules = config.generate(files.into_iter().map(|file| (module(file.name()), file)).collect())?;
    // prost-build assumes that the external messages are `Copy`, `Eq` and `Hash`, which they are not.
    Ok(modules
        .get(&module(name))
        .ok_or(USAGE)?
        .replace("Clone, Copy, PartialEq, ", "Clone, PartialEq, ")
        .replace("PartialEq, Eq, Hash, ::prost::", "PartialEq, ::prost::"))
}
