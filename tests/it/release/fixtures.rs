//! The releases, and access to the files that each one wrote into `tests/fixtures`.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use serde_json::Value;

use super::program::Program;
use super::{json, read};

/// A release, by its version.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Release(pub(super) &'static str);

pub(super) const V0_1_0: Release = Release("0.1.0");
pub(super) const V0_1_1: Release = Release("0.1.1");
pub(super) const V0_1_2: Release = Release("0.1.2");
pub(super) const V0_1_3: Release = Release("0.1.3");

/// All releases, oldest first.
pub(super) const RELEASES: [Release; 4] = [V0_1_0, V0_1_1, V0_1_2, V0_1_3];

/// The releases that have this feature level, and so have fixtures of its features.
pub(super) fn releases_with_level(level: u8) -> impl Iterator<Item = Release> {
    RELEASES.into_iter().filter(move |release| release.level() >= level)
}

impl Release {
    /// The highest feature level of the release. Its fixtures are at that level.
    pub(super) fn level(self) -> u8 {
        match self {
            V0_1_0 => 1,
            V0_1_1 => 2,
            V0_1_2 => 3,
            _ => 4,
        }
    }

    pub(super) fn fixture(self, name: &str) -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures").join(self.0).join(name)
    }

    /// What the release itself reported about its fixtures.
    pub(super) fn expected(self) -> Value {
        json(&read(&self.fixture("expected.json")))
    }

    /// The flag for the engine that a member of the fixtures had.
    pub(super) fn engine_flag(self, member: &str) -> String {
        format!("--engine {}", self.expected()["engines"][member].as_str().unwrap_or("memory"))
    }

    /// Recreates the content of a folder in the working directory, byte for byte. `sizes.json` lists its files
    /// and directories. The stored files lack their trailing zeros, and the runs of one byte in `holes.json`.
    pub(super) fn unpack(self, folder: &str, dkv: &Program) {
        let folder = self.fixture(folder);
        let sizes = json(&read(&folder.join("sizes.json")));
        let holes = fs::read(folder.join("holes.json")).map_or(Value::Null, |text| json(&text));
        for (name, size) in sizes.as_object().expect("the sizes are an object") {
            let written = match size.as_u64() {
                Some(size) => write_sparse(&dkv.path(name), &read(&folder.join(name)), &holes[name], size),
                None => fs::create_dir_all(dkv.path(name)),
            };
            written.unwrap_or_else(|error| panic!("{name}: {error}"));
        }
    }
}

fn write_sparse(path: &Path, mut content: &[u8], holes: &Value, size: u64) -> std::io::Result<()> {
    fs::create_dir_all(path.parent().expect("a file is in a directory"))?;
    let (file, mut offset) = (File::create(path)?, 0);
    for hole in holes.as_array().into_iter().flatten() {
        let [start, end] = [0, 1].map(|at| hole[at].as_u64().expect("a hole has two offsets"));
        let (before, after) = content.split_at((start - offset) as usize);
        file.write_all_at(before, offset)?;
        if let Some(byte) = hole[2].as_u64() {
            file.write_all_at(&vec![byte as u8; (end - start) as usize], start)?;
        }
        (content, offset) = (after, end);
    }
    file.write_all_at(content, offset)?;
    file.set_len(size)
}
