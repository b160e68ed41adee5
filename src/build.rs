//! Sets `DKV_SOURCE_DIGEST` to a digest of a package's source. The reports of shards carry it, so that a merge
//! can refuse shards of different code. Unlike a commit id, it covers uncommitted changes and needs no git.
//!
//! `dkv` and `dkv-models` share this script. Cargo rebuilds a package when a file in its digest changes, so
//! each digest leaves out the files that the package's library does not compile.

use std::hash::{DefaultHasher, Hasher};
use std::path::Path;
use std::{env, fs, io};

/// What the models compile of `dkv`: the modules that need no `std`. The `tidy` test compares this with `lib.rs`.
const PURE_SOURCES: &[&str] = &["src/core", "src/lib.rs", "src/sim"];

/// The models' binary, which adds its own files to the digest.
const MODELS_BINARY: &[&str] = &["models/src/cli", "models/src/main.rs"];

fn main() -> io::Result<()> {
    let mut inputs = ["Cargo.toml", "Cargo.lock"].map(str::to_owned).to_vec();
    if env::var("CARGO_PKG_NAME").is_ok_and(|name| name == "dkv-models") {
        env::set_current_dir("..")?;
        inputs.extend(["models/Cargo.toml", "models/counts.txt"].map(str::to_owned));
        inputs.extend(PURE_SOURCES.iter().copied().map(str::to_owned));
        inputs.extend(entries("models/src")?);
        inputs.retain(|input| !MODELS_BINARY.contains(&input.as_str()));
    } else if env::var_os("CARGO_FEATURE_STD").is_some() {
        inputs.push("src".to_owned());
    } else {
        // The core alone writes no reports. Without this line, cargo would watch the whole repository.
        println!("cargo::rerun-if-changed=src/build.rs");
        return Ok(());
    }
    let mut hasher = DefaultHasher::new();
    // A vendored copy may have no lock file.
    for input in inputs.iter().filter(|input| Path::new(input).exists()) {
        add(input, &mut hasher)?;
    }
    println!("cargo::rustc-env=DKV_SOURCE_DIGEST={:016x}", hasher.finish());
    Ok(())
}

/// The sorted paths in a folder, without hidden files, editors' backups and the models' guides.
fn entries(folder: &str) -> io::Result<Vec<String>> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(folder)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if !name.starts_with(['.', '#']) && !name.ends_with('~') && name != "README.md" {
            paths.push(format!("{folder}/{name}"));
        }
    }
    paths.sort();
    Ok(paths)
}

fn add(path: &str, hasher: &mut DefaultHasher) -> io::Result<()> {
    if Path::new(path).is_dir() {
        return entries(path)?.iter().try_for_each(|entry| add(entry, hasher));
    }
    // Watching a whole folder would rebuild the package after an edit of a guide in it. A new file needs no watch,
    // because it is compiled only once a watched file names it.
    println!("cargo::rerun-if-changed={}", env::current_dir()?.join(path).display());
    let bytes = fs::read(path)?;
    hasher.write(format!("{path} {}\n", bytes.len()).as_bytes());
    hasher.write(&bytes);
    Ok(())
}
