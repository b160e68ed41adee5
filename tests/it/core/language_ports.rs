//! The Go and C++ ports, which share no code with this crate, produce the same snapshot bytes as dkv on the
//! frozen workloads (exams).
//!
//! These tests check that the three programs agree. Each program's own tests check the expected hashes. See
//! `tests/ports/README.md`.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::{env, fs};

use crate::kit::dkv;
use crate::kit::programs::{has, has_all, program, skip};

#[test]
fn go_leaves_the_same_bytes() {
    if !has("go") {
        return;
    }
    let build = build_dir("go");
    let go = |arguments: &[&OsStr]| {
        let mut command = program("go");
        command.args(arguments).current_dir(sources("go"));
        // The build ignores the user's Go settings, caches and version control, and does not use the network.
        command.env("GOCACHE", build.join("cache")).env("GOPATH", build.join("path"));
        command.env("GOENV", "off").env("GOFLAGS", "-mod=mod -buildvcs=false");
        command.env("GOPROXY", "off").env("GOTOOLCHAIN", "local").env("CGO_ENABLED", "0");
        command
    };
    let workload = build.join("workload");
    must_succeed(go(&["vet".as_ref(), "./...".as_ref()]));
    must_succeed(go(&["test".as_ref(), "./...".as_ref()]));
    must_succeed(go(&["build".as_ref(), "-o".as_ref(), workload.as_ref(), ".".as_ref()]));
    compare_with(&workload, &build);
}

#[test]
fn cpp_leaves_the_same_bytes() {
    if !has_all(&["make", "g++"]) {
        return;
    }
    let build = build_dir("cpp");
    let mut preprocess = program("g++");
    preprocess.args(["-std=c++20", "-E", "-x", "c++", "-include", "openssl/evp.h", "-"]);
    if !succeeds(preprocess) {
        return skip("needs a `g++` that knows C++20, and the headers of OpenSSL");
    }
    let mut make = program("make");
    make.args(["--silent", "--jobs=2", "all", "test"]).current_dir(sources("cpp"));
    make.arg(format!("BUILD={}", build.display()));
    must_succeed(make);
    compare_with(&build.join("workload"), &build);
}

/// The arguments of one run, which all three programs accept.
struct Workload {
    seed: u64,
    ops: u64,
    keys: u64,
    scenario: &'static str,
}

const SCENARIOS: [&str; 4] = ["default", "partition", "normal", "fault"];

const EXAMS: [Workload; 4] = [
    Workload { seed: 42, ops: 500, keys: 32, scenario: "default" },
    Workload { seed: 7, ops: 2000, keys: 128, scenario: "partition" },
    Workload { seed: 42, ops: 200, keys: 16, scenario: "normal" },
    Workload { seed: 7, ops: 2000, keys: 128, scenario: "fault" },
];

/// The frozen workloads, followed by variations of each scenario. The operation counts are random, or so small that the
/// steps of an outage coincide. The key counts are one, a few, and `u64::MAX`, where signed and unsigned order differ.
fn workloads() -> Vec<Workload> {
    let mut random = Random(0x5EED);
    let mut workloads = Vec::from(EXAMS);
    for round in 0..12 {
        for scenario in SCENARIOS {
            let seed = [0, u64::MAX, random.next(), random.next()][round as usize % 4];
            let ops = if round < 6 { round } else { random.next() % 1000 };
            let keys = [1 + random.next() % 200, u64::MAX, 1][round as usize % 3];
            workloads.push(Workload { seed, ops, keys, scenario });
        }
    }
    workloads
}

/// Marsaglia's xorshift, which is independent of the generator under test.
struct Random(u64);

impl Random {
    fn next(&mut self) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0
    }
}

impl Workload {
    fn arguments(&self) -> Vec<String> {
        let Self { seed, ops, keys, scenario } = self;
        let line = format!("--seed {seed} --ops {ops} --keys {keys} --scenario {scenario}");
        line.split(' ').map(str::to_owned).collect()
    }
}

fn compare_with(port: &Path, build: &Path) {
    let programs =
        || [(dkv(&["workload"]), build.join("dkv.snapshot")), (program(port), build.join("port.snapshot"))];
    for workload in workloads() {
        let arguments = workload.arguments();
        let [ours, theirs] = programs().map(|(mut command, file)| {
            command.args(&arguments).arg("--out").arg(&file);
            let hash = must_succeed(command).stdout;
            (hash, fs::read(&file).expect("--out has written the file"))
        });
        let run = arguments.join(" ");
        assert!(ours.0 == theirs.0 && ours.0.len() == 65, "the hashes of dkv and {port:?} differ for {run}");
        assert!(ours.1 == theirs.1, "the snapshots of dkv and {port:?} differ for {run}");
    }
    for wrong in [
        "--keys 0 --ops 1 --scenario normal",
        "--keys 1 --ops -1 --scenario normal",
        "--keys 1 --ops 1 --scenario chaos",
    ] {
        for (mut command, _) in programs() {
            let output =
                command.args(["--seed", "1"]).args(wrong.split(' ')).output().expect("the program starts");
            assert_eq!(output.status.code(), Some(2), "{command:?} is not refused");
            assert!(
                output.stdout.is_empty() && !output.stderr.is_empty(),
                "{command:?} must print its error only to standard error"
            );
        }
    }
}

fn sources(port: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/ports").join(port)
}

/// The build directory of a port. It is kept between runs, as a cache for both build tools.
fn build_dir(port: &str) -> PathBuf {
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join("ports").join(port);
    fs::create_dir_all(&dir).expect("the build directory can be created");
    dir
}

fn succeeds(mut command: Command) -> bool {
    let command = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    command.status().is_ok_and(|status| status.success())
}

fn must_succeed(mut command: Command) -> Output {
    let output = command.stdin(Stdio::null()).output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    if !output.status.success() {
        let [stdout, stderr] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
        panic!("{command:?} failed, {}\n{stdout}{stderr}", output.status);
    }
    output
}
