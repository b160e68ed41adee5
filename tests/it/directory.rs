//! Tests the on-disk format of a data directory, and `dkv wal`.
//!
//! `tests/fixtures` has a valid directory for each format version, corrupted copies of it, and the output of
//! `dkv wal verify` for each. `UPDATE_GOLDENS=1 cargo test --test it directory` regenerates those of the
//! current version. After a format change, add a new version with its own folder and keep the old one.

use std::path::{Path, PathBuf};
use std::process::Output;
use std::{env, fs, thread};

use dkv::codec::to_bytes;
use dkv::kv::{self, Op, Put, Store};
use dkv::node::disk::Directory;
use dkv::node::member::{Identity, Record, Start};
use dkv::node::snapshots::Snapshots;
use dkv::node::wal::Wal;
use dkv::raft::{
    Bytes, Configuration, Durable, Entry, EntryId, HardState, Index, NodeId, Payload, Purge, SnapshotMeta,
    Term, Write,
};

use crate::kit::log_files::{batches, write_committed};
use crate::kit::{Up, change_file, copy_files, dkv, read_files};

// `release` never changes, and imports these from here.
pub(crate) use crate::kit::{Scratch, copy_files as copy};

/// The fixtures of the present version.
const FIXTURES: &str = "tests/fixtures/v1";

/// So small that a few writes fill several.
const SEGMENT_BYTES: usize = 512;

/// The directory of a member that has elected somebody, taken a few puts, and a snapshot.
fn write_sound(path: &Path, log: u64) {
    let disk = Directory::take(path).expect("it is ours");
    let genesis = Durable::genesis(NodeId(1), Configuration::of_voters([1, 2, 3].map(NodeId)));
    let mut wal = Wal::create(&disk, log, &genesis, SEGMENT_BYTES).expect("it is empty");
    let mut append = |write: Write<Bytes>| wal.append(&[write]).expect("the disk works");
    append(Write {
        hard_state: Some(HardState { term: Term(2), voted_for: Some(NodeId(3)) }),
        ..Write::default()
    });
    let mut store: Store = Store::default();
    for index in 1..=16 {
        let id = EntryId::new(Term(2), Index(index));
        let payload = if index == 1 {
            store.advance(id).expect("it is in memory");
            Payload::Noop
        } else {
            let put = Put::new(format!("key {}", index % 5).as_str(), format!("value {index}").as_str());
            let command = kv::Command::new(Op::Put(put));
            store.apply(id, &command).expect("it is in memory");
            Payload::Command(Bytes::from(to_bytes(&command)))
        };
        append(Write { entries: vec![Entry { id, payload }], ..Write::default() });
        if index == 8 {
            let state = to_bytes(&store.snapshot().expect("it is in memory"));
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
    let start = |directory, generation| Start { directory, generation, token: 3 };
    let others = [(NodeId(1), start(5, 1)), (NodeId(3), start(6, 4))];
    let identity = Identity { cluster: 0xc1, member: NodeId(2) };
    let record = Record { identity, start: start(4, 9), others: others.into() };
    record.write(&disk).expect("the disk works");
    drop(fs::remove_file(path.join("lock")));
}

/// Something that happens to a directory.
type Mishap = fn(&Path);

/// What may happen, by the name of the fixture that shows it.
const TWINS: [(&str, Mishap); 12] = [
    ("sound", |_| ()),
    ("torn-tail", |path| {
        let batches = batches(path);
        let [.., (file, last), _] = &batches[..] else { panic!("there are several") };
        change_file(file, |bytes| bytes[last + 24..].fill(0));
    }),
    ("damaged-tail", |path| {
        let batches = batches(path);
        let [.., (file, last), _] = &batches[..] else { panic!("there are several") };
        change_file(file, |bytes| bytes[last + 24] ^= 1);
    }),
    ("flipped-bit", |path| {
        let (file, at) = batches(path).swap_remove(2);
        change_file(&file, |bytes| bytes[at + 20] ^= 1);
    }),
    ("missing-segment", |path| {
        fs::remove_file(&segments(path)[1]).expect("it is there");
    }),
    // It had applied everything, and nothing but a file that is gone can take that away.
    ("lost-end", |path| {
        write_committed(path, 7, EntryId::new(Term(2), Index(16)));
        fs::remove_file(segments(path).pop().expect("there are some")).expect("it is there");
    }),
    ("foreign-segment", |path| {
        let other = Scratch::new("foreign");
        write_sound(other.path(), 8);
        fs::copy(&segments(other.path())[1], &segments(path)[1]).expect("both are there");
    }),
    ("later-version", |path| {
        let last = segments(path).pop().expect("there are some");
        change_file(&last, |bytes| bytes[..8].copy_from_slice(b"DKVLOG99"));
    }),
    ("short-snapshot", |path| {
        let (name, _) =
            read_files(path).into_iter().rfind(|(name, _)| name.starts_with("snapshot-")).expect("one");
        change_file(&path.join(name), |bytes| bytes.truncate(100));
    }),
    ("damaged-member", |path| {
        change_file(&path.join("member"), |bytes| bytes.iter_mut().for_each(|byte| *byte ^= 1));
    }),
    ("half-damaged-member", |path| {
        change_file(&path.join("member"), |bytes| bytes[..4096].fill(0));
    }),
    ("no-log", |path| {
        segments(path).into_iter().for_each(|file| fs::remove_file(file).expect("it is there"));
    }),
];

fn segments(path: &Path) -> Vec<PathBuf> {
    let names = read_files(path).into_iter().map(|(name, _)| name);
    names.filter(|name| name.starts_with("log-")).map(|name| path.join(name)).collect()
}

fn wal(arguments: &[&str]) -> Output {
    dkv(&["wal"]).args(arguments).output().unwrap_or_else(|error| panic!("{error}"))
}

/// What a command prints, to whichever end, and its status.
fn transcript(arguments: &[&str]) -> String {
    let output = wal(arguments);
    let [out, error] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    let status = output.status.code().expect("it ends by itself");
    format!("$ dkv wal {}\n{out}{error}status {status}\n\n", arguments.join(" "))
}

/// The code writes what the fixtures hold, byte by byte, and says of each what it should.
#[test]
fn directories_of_every_version_are_read_or_refused() {
    let fixtures = Path::new(FIXTURES);
    let answers = Path::new(FIXTURES).join("answers.txt");
    let updates = env::var_os("UPDATE_GOLDENS").is_some();
    let made = Scratch::new("fixtures");
    for (name, happens) in TWINS {
        let path = made.join(name);
        write_sound(&path, 7);
        happens(&path);
        if updates {
            drop(fs::remove_dir_all(fixtures.join(name)));
            copy_files(&path, &fixtures.join(name));
        }
        assert!(
            read_files(&path) == read_files(&fixtures.join(name)),
            "{name}: the code writes other bytes than before"
        );
    }
    let found: String = TWINS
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
    let place = scratch.path().to_str().expect("it is text");
    copy_files(&Path::new(FIXTURES).join("torn-tail"), scratch.path());
    let before = read_files(scratch.path());
    let says = |arguments: &[&str], status: i32, expected: &str| {
        let said = transcript(arguments);
        assert!(said.contains(expected) && said.ends_with(&format!("status {status}\n\n")), "{said}");
    };
    says(&["verify", place], 0, "torn ");
    says(&["repair", place, "--dry-run"], 0, "would truncate the incomplete batch 23 at byte ");
    assert!(read_files(scratch.path()) == before, "a dry run changes nothing");
    says(&["repair", place], 0, "was never acknowledged");
    assert!(!transcript(&["verify", place]).contains("torn"), "it is gone");
    says(&["repair", place], 0, "there is nothing to repair");

    for (damaged, remedy) in [
        ("flipped-bit", "Nothing was changed. This member may have lost votes"),
        ("lost-end", "Nothing was changed. This member has lost entries"),
    ] {
        let scratch = Scratch::new(&format!("repair-{damaged}"));
        copy_files(&Path::new(FIXTURES).join(damaged), scratch.path());
        let before = read_files(scratch.path());
        says(&["repair", scratch.path().to_str().expect("it is text")], 1, remedy);
        let after = read_files(scratch.path());
        assert!(before.iter().all(|file| after.contains(file)), "damage is not repaired");
    }
    let nobodys = Scratch::new("repair-nobodys");
    copy_files(&Path::new(FIXTURES).join("sound"), nobodys.path());
    fs::remove_file(nobodys.join("member")).expect("it is there");
    says(&["verify", nobodys.path().to_str().expect("it is text")], 1, "the file `member` is missing");
    says(&["verify", "nowhere"], 2, "nowhere: ");
    says(&["repair", "nowhere"], 2, "nowhere: ");
    assert!(!Path::new("nowhere").exists());
}

/// A log that is read while it is written never looks damaged.
#[test]
#[ignore = "slow"]
fn a_log_is_read_beside_its_member() {
    let up = Up::start("beside");
    let place = up.data.join("n1");
    let place = place.to_str().expect("it is text");
    thread::scope(|scope| {
        let load = scope.spawn(|| {
            (0..60).for_each(|round| assert_eq!(up.dkv(&["put", "beside", &round.to_string()]), "OK\n"));
        });
        let mut looks = 0;
        while looks < 20 || !load.is_finished() {
            let said = transcript(&["verify", place]);
            assert!(said.contains("is valid"), "{said}");
            looks += 1;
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
