//! The readers of etcd's files do not panic, hang or allocate without bound, whatever the files hold.

mod mutant;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::process::Command;
use std::{env, thread};

use dkv::cluster::random::Random;
use dkv::policy::EtcdReadings;
use nix::sys::resource::{Resource, setrlimit};

use self::mutant::Database;
use crate::kit::cases::caught;
use crate::kit::generated::{rounds, seed};
use crate::kit::{Guard, Scratch, change_file};

/// A round has this many mutants, and a process of its own.
const MUTANTS: u64 = 500;

/// The limits of that process. Its files have at most a few hundred KiB, and a round takes a few seconds.
const DATA_BYTES_MAX: u64 = 128 << 20;
const CPU_SECONDS_MAX: u64 = 120;

/// Tells the test that it runs in such a process, and has the seed of the round.
const ROUND: &str = "DKV_ROUND_OF_ETCD_FILES";

#[test]
fn the_files_without_a_fault_are_accepted() {
    let readings = mutant::check(&[], Scratch::in_memory("etcd-files").path());
    assert!(readings.is_continued && readings.has_status && readings.converted.is_ok(), "{readings:?}");
}

fn run_round(seed: u64) {
    setrlimit(Resource::RLIMIT_DATA, DATA_BYTES_MAX, DATA_BYTES_MAX).expect("a limit can be lowered");
    setrlimit(Resource::RLIMIT_CPU, CPU_SECONDS_MAX, CPU_SECONDS_MAX).expect("a limit can be lowered");
    let data = env::current_dir().expect("the directory exists");
    let mut random = Random::new(seed);
    let mut continued = 0;
    let mut converted = 0;
    let mut failures = BTreeMap::new();
    for number in 0..MUTANTS {
        let input = Vec::from_iter((0..128).map(|_| random.next_u64() as u8));
        // A limit ends the process without a word.
        fs::write("latest", format!("mutant {number}, with the input {input:?}")).expect("the disk works");
        match caught(|| mutant::check(&input, &data)) {
            Ok(readings) => {
                continued += u64::from(readings.is_continued);
                converted += u64::from(readings.converted.is_ok());
            }
            Err(panic) => _ = failures.entry(panic).or_insert(number),
        }
    }
    assert!(failures.is_empty(), "each panic, with its first mutant: {failures:#?}");
    for accepted in [continued, converted] {
        assert!((MUTANTS / 10..MUTANTS * 9 / 10).contains(&accepted), "a reader accepts {accepted} mutants");
    }
    println!("{continued} of {MUTANTS} mutants are continued, and {converted} are converted");
}

#[test]
#[ignore = "gate"]
fn no_fault_in_a_file_harms_its_reader() {
    if let Ok(seed) = env::var(ROUND) {
        return run_round(seed.parse().expect("the seed is a number"));
    }
    let test = thread::current().name().expect("a test's thread has its name").to_owned();
    for round in 0..rounds(2) {
        let seed = seed().wrapping_add(round);
        let scratch = Scratch::in_memory("etcd-files");
        let output = File::create(scratch.join("output")).expect("the disk works");
        let mut command = Command::new(env::current_exe().expect("the test has a file"));
        command.args(["--exact", &test, "--ignored", "--nocapture"]).env(ROUND, seed.to_string());
        command.stdout(output.try_clone().expect("there are descriptors")).stderr(output);
        let status = Guard::spawn(command.current_dir(scratch.path())).wait();
        let read = |name| fs::read_to_string(scratch.join(name)).unwrap_or_default();
        let is_done = status.success() && read("output").contains("mutants are continued");
        assert!(is_done, "DKV_SEED={seed}: {status} after {}\n{}", read("latest"), read("output"));
    }
}

/// The bytes of each of these rows begin with a count, or for the links with two ids and a count.
#[test]
fn a_malformed_row_of_dkv_fails_the_conversion() {
    for (key, count_offset) in
        [("state/settings", 0), ("state/rates", 0), ("state/quotas", 0), ("state/geo", 16)]
    {
        let data = Scratch::in_memory("etcd-files");
        mutant::check(&[], data.path());
        change_file(&data.join("member/snap/db"), |bytes| {
            let start = bytes.windows(key.len()).position(|found| found == key.as_bytes());
            // Four words and a length follow the key.
            bytes[start.expect("the row exists") + key.len() + 36 + count_offset] = 0x77;
        });
        let converted = EtcdReadings::of(data.path()).expect("the disk works").converted;
        let error = converted.expect_err(key).to_string();
        assert!(error.contains("the etcd database is corrupt") && error.contains("malformed"), "{error}");
    }
}

/// The time to describe such a file would grow with the square of its size.
#[test]
fn buckets_that_share_their_pages_are_refused() {
    let mut database = Database::new(512);
    let shared = database.bucket(&[(b"a".to_vec(), Vec::new()), (b"b".to_vec(), Vec::new())]);
    database.end(&[(b"first".to_vec(), shared.clone()), (b"second".to_vec(), shared)]);
    let data = Scratch::in_memory("etcd-files");
    assert!(mutant::check(&[], data.path()).has_status);
    fs::write(data.join("member/snap/db"), database.seal()).expect("the disk works");
    assert!(!EtcdReadings::of(data.path()).expect("the disk works").has_status);
}
