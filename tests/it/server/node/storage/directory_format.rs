//! Tests the on-disk format of a data directory, and `dkv wal`.
//!
//! `tests/fixtures` has a valid directory for each format version, corrupted copies of it, and the output of
//! `dkv wal verify` for each. `UPDATE_GOLDENS=1 cargo test --test it directory_format` regenerates those of the
//! current version. After a format change, add a new version with its own folder and keep the old one.

use std::path::{Path, PathBuf};
use std::process::Output;
use std::{env, fs, thread};

use dkv::codec::to_bytes;
use dkv::kv::{self, Op, Put, Store};
use dkv::node::disk::Directory;
use dkv::node::member::{Identity, Incarnation, Record};
use dkv::node::snapshots::Snapshots;
use dkv::node::wal::Wal;
use dkv::raft::{
    Bytes, Configuration, Durable, Entry, EntryId, HardState, Index, NodeId, Payload, Purge, SnapshotMeta,
    Term, Write,
};

use crate::kit::log_files::{batches, write_committed};
use crate::kit::{Scratch, Up, change_file, copy_files, dkv, read_files};

/// The fixtures of the current format version.
const FIXTURES: &str = "tests/fixtures/v1";

/// Small enough that a few writes fill several segments.
const SEGMENT_BYTES: usize = 512;

/// Writes the valid directory of a member that has voted, applied a few puts and taken a snapshot.
fn write_valid(path: &Path, log: u64) {
    let disk = Directory::take(path).expect("the directory is not locked");
    let genesis = Durable::genesis(NodeId(1), Configuration::of_voters([1, 2, 3].map(NodeId)));
    let mut wal = Wal::create(&disk, log, &genesis, SEGMENT_BYTES).expect("the directory is empty");
    let mut append = |write: Write<Bytes>| wal.append(&[write]).expect("the disk works");
    append(Write {
        hard_state: Some(HardState { term: Term(2), voted_for: Some(NodeId(3)) }),
        ..Write::default()
    });
    let mut store: Store = Store::default();
    for index in 1..=16 {
        let id = EntryId::new(Term(2), Index(index));
        let payload = if index == 1 {
            store.advance(id).expect("an engine in memory does not fail");
            Payload::Noop
        } else {
            let put = Put::new(format!("key {}", index % 5).as_str(), format!("value {index}").as_str());
            let command = kv::Command::new(Op::Put(put));
            store.apply(id, &command).expect("an engine in memory does not fail");
            Payload::Command(Bytes::from(to_bytes(&command)))
        };
        append(Write { entries: vec![Entry { id, payload }], ..Write::default() });
        if index == 8 {
            let state = to_bytes(&store.snapshot().expect("an engine in memory does not fail"));
            let configuration = genesis.snapshot.configuration.clone();
            let (size_bytes, checksum) =
                Snapshots::new(&disk).write(id, &configuration, |put| put(&state)).expect("the disk works");
            let to = EntryId::new(Term(2), Index(6));
            append(Write {
                snapshot: Some(SnapshotMeta { last: id, configuration, size_bytes, checksum }),
                purge: Some(Purge { to, keep_suffix: true }),
                ..Write::default()
            });
        }
    }
    wal.mark_end().expect("the disk works");
    let start = |directory, generation| Incarnation { directory, generation, token: 3 };
    let others = [(NodeId(1), start(5, 1)), (NodeId(3), start(6, 4))];
    let identity = Identity { cluster: 0xc1, member: NodeId(2) };
    let record = Record { identity, start: start(4, 9), others: others.into() };
    record.write(&disk).expect("the disk works");
    drop(fs::remove_file(path.join("lock")));
}

/// A function that corrupts a directory.
type Corruption = fn(&Path);

/// The name of each fixture, and the corruption that produces it.
const VARIANTS: [(&str, Corruption); 12] = [
    ("sound", |_| ()),
    ("torn-tail", |path| {
        let batches = batches(path);
        let [.., (file, last), _] = &batches[..] else { panic!("the log has several batches") };
        change_file(file, |bytes| bytes[last + 24..].fill(0));
    }),
    ("damaged-tail", |path| {
        let batches = batches(path);
        let [.., (file, last), _] = &batches[..] else { panic!("the log has several batches") };
        change_file(file, |bytes| bytes[last + 24] ^= 1);
    }),
    ("flipped-bit", |path| {
        let (file, at) = batches(path).swap_remove(2);
        change_file(&file, |bytes| bytes[at + 20] ^= 1);
    }),
    ("missing-segment", |path| {
        fs::remove_file(&segments(path)[1]).expect("the file exists");
    }),
    // The member had applied the whole log, so only a lost file explains the missing entries.
    ("lost-end", |path| {
        write_committed(path, 7, EntryId::new(Term(2), Index(16)));
        fs::remove_file(segments(path).pop().expect("the log has segments")).expect("the file exists");
    }),
    ("foreign-segment", |path| {
        let other = Scratch::new("foreign");
        write_valid(other.path(), 8);
        fs::copy(&segments(other.path())[1], &segments(path)[1]).expect("both segments exist");
    }),
    ("later-version", |path| {
        let last = segments(path).pop().expect("the log has segments");
        change_file(&last, |bytes| bytes[..8].copy_from_slice(b"DKVLOG99"));
    }),
    ("short-snapshot", |path| {
        let (name, _) = read_files(path)
            .into_iter()
            .rfind(|(name, _)| name.starts_with("snapshot-"))
            .expect("there is a snapshot");
        change_file(&path.join(name), |bytes| bytes.truncate(100));
    }),
    ("damaged-member", |path| {
        change_file(&path.join("member"), |bytes| bytes.iter_mut().for_each(|byte| *byte ^= 1));
    }),
    ("half-damaged-member", |path| {
        change_file(&path.join("member"), |bytes| bytes[..4096].fill(0));
    }),
    ("no-log", |path| {
        segments(path).into_iter().for_each(|file| fs::remove_file(file).expect("the file exists"));
    }),
];

fn segments(path: &Path) -> Vec<PathBuf> {
    let names = read_files(path).into_iter().map(|(name, _)| name);
    names.filter(|name| name.starts_with("log-")).map(|name| path.join(name)).collect()
}

fn wal(arguments: &[&str]) -> Output {
    dkv(&["wal"]).args(arguments).output().unwrap_or_else(|error| panic!("{error}"))
}

/// The standard output, standard error and exit status of a command.
fn transcript(arguments: &[&str]) -> String {
    let output = wal(arguments);
    let [out, error] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    let status = output.status.code().expect("the command is not killed");
    format!("$ dkv wal {}\n{out}{error}status {status}\n\n", arguments.join(" "))
}

/// The code writes exactly the bytes of each fixture, and `dkv wal verify` prints the expected output for it.
#[test]
fn directories_of_every_version_are_read_or_refused() {
    let fixtures = Path::new(FIXTURES);
    let answers = Path::new(FIXTURES).join("answers.txt");
    let updates = env::var_os("UPDATE_GOLDENS").is_some();
    let made = Scratch::new("fixtures");
    for (name, corrupt) in VARIANTS {
        let path = made.join(name);
        write_valid(&path, 7);
        corrupt(&path);
        if updates {
            drop(fs::remove_dir_all(fixtures.join(name)));
            copy_files(&path, &fixtures.join(name));
        }
        assert!(
            read_files(&path) == read_files(&fixtures.join(name)),
            "{name}: the bytes differ from the fixture"
        );
    }
    let found: String = VARIANTS
        .iter()
        .flat_map(|(name, _)| {
            let place = format!("{FIXTURES}/{name}");
            [transcript(&["verify", &place]), transcript(&["verify", &place, "--json"])]
        })
        .collect();
    if updates {
        fs::write(&answers, &found).unwrap_or_else(|error| panic!("{error}"));
    }
    let expected = fs::read_to_string(&answers).unwrap_or_default();
    for (found, expected) in found.split("\n\n").zip(expected.split("\n\n")) {
        assert_eq!(found, expected, "UPDATE_GOLDENS=1 rewrites the answers for review");
    }
    assert_eq!(found.len(), expected.len());
}

#[test]
fn a_torn_batch_is_cut_off_and_nothing_else() {
    let scratch = Scratch::new("repair");
    let place = scratch.path().to_str().expect("the path is UTF-8");
    copy_files(&Path::new(FIXTURES).join("torn-tail"), scratch.path());
    let before = read_files(scratch.path());
    let assert_prints = |arguments: &[&str], status: i32, expected: &str| {
        let output = transcript(arguments);
        assert!(output.contains(expected) && output.ends_with(&format!("status {status}\n\n")), "{output}");
    };
    assert_prints(&["verify", place], 0, "torn ");
    assert_prints(&["repair", place, "--dry-run"], 0, "would truncate the incomplete batch 23 at byte ");
    assert!(read_files(scratch.path()) == before, "a dry run changes nothing");
    assert_prints(&["repair", place], 0, "was never acknowledged");
    assert!(!transcript(&["verify", place]).contains("torn"), "the torn batch is removed");
    assert_prints(&["repair", place], 0, "there is nothing to repair");

    for (damaged, remedy) in [
        ("flipped-bit", "Nothing was changed. This member may have lost votes"),
        ("lost-end", "Nothing was changed. This member has lost entries"),
    ] {
        let scratch = Scratch::new(&format!("repair-{damaged}"));
        copy_files(&Path::new(FIXTURES).join(damaged), scratch.path());
        let before = read_files(scratch.path());
        assert_prints(&["repair", scratch.path().to_str().expect("the path is UTF-8")], 1, remedy);
        let after = read_files(scratch.path());
        assert!(before.iter().all(|file| after.contains(file)), "damage is not repaired");
    }
    let no_member = Scratch::new("repair-nobodys");
    copy_files(&Path::new(FIXTURES).join("sound"), no_member.path());
    fs::remove_file(no_member.join("member")).expect("the file exists");
    assert_prints(
        &["verify", no_member.path().to_str().expect("the path is UTF-8")],
        1,
        "the file `member` is missing",
    );
    assert_prints(&["verify", "nowhere"], 2, "nowhere: ");
    assert_prints(&["repair", "nowhere"], 2, "nowhere: ");
    assert!(!Path::new("nowhere").exists());
}

/// Reading a log while its member writes to it never reports corruption.
#[test]
#[ignore = "gate"]
fn a_log_is_read_beside_its_member() {
    let up = Up::start("beside");
    let place = up.data.join("n1");
    let place = place.to_str().expect("the path is UTF-8");
    thread::scope(|scope| {
        let load = scope.spawn(|| {
            (0..60).for_each(|round| assert_eq!(up.dkv(&["put", "beside", &round.to_string()]), "OK\n"));
        });
        let mut checks = 0;
        while checks < 20 || !load.is_finished() {
            let output = transcript(&["verify", place]);
            assert!(output.contains("is valid"), "{output}");
            checks += 1;
        }
    });
    let dumped = transcript(&["dump", place]);
    assert!(dumped.contains(" put \"beside\", 2 bytes\n"), "{dumped}");
    let lines = wal(&["dump", place, "--json"]).stdout;
    let last = lines.trim_ascii_end().rsplit(|byte| *byte == b'\n').next().expect("there is a line");
    assert!(last.starts_with(b"{\"batch\":"), "{}", last.escape_ascii());
    let refused = transcript(&["repair", place]);
    assert!(refused.contains("locked by another process") && refused.ends_with("status 1\n\n"), "{refused}");
}
