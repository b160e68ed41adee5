//! The four exams give their frozen hashes when their logs are applied to any engine.

use dkv::cluster::exams::integer_key;
use dkv::cluster::workload::{Generator, Scenario, Workload};
use dkv::kv::{self, KeyRange, View};
use dkv::raft::Bytes;
use sha2::{Digest, Sha256};

use super::{KINDS, delete, put};
use crate::kit::engines::{DISK_WORKS, Stored};

const EXAMS: [(u64, u64, u64, Scenario, &str); 4] = [
    (42, 500, 32, Scenario::Default, "1febc1252f87f873c315526e9d9c78a622131d700dccca84a6e089244930252b"),
    (7, 2000, 128, Scenario::Partition, "272af5b41b729896a7195a6ea72d19111a96a50b29d5d4cdfaac03a058e1a2dc"),
    (42, 200, 16, Scenario::Normal, "5976b45b9f40f440e8249da27fe4fe752e005f606efc3596bdb25ca4e4f99296"),
    (7, 2000, 128, Scenario::Fault, "d67c36725af65242e985a308db5152af2a3e2525fab33d11ed6e826a252ff792"),
];

fn has_integer_keys(exam: &Workload) -> bool {
    matches!(exam.scenario, Scenario::Normal | Scenario::Fault)
}

/// The committed log of an exam, as `docs/internals/formats.md` defines it.
fn log(exam: &Workload) -> Vec<kv::Command> {
    let mut generator = Generator::new(exam.seed);
    let operation = |_| {
        let [kind, key, value] = [(); 3].map(|()| generator.next_u64());
        let (key, value) = if has_integer_keys(exam) {
            (integer_key((key % exam.keys).cast_signed()), value % 1000)
        } else {
            (Bytes::from(format!("k{}", key % exam.keys).as_str()), value % 10_000)
        };
        if kind >> 62 == 3 { delete(KeyRange::One(key)) } else { put(key, &value.to_le_bytes()[..]) }
    };
    (0..exam.ops).map(operation).collect()
}

/// The bytes of an exam, with Raft's state from `original` and the keys from `view`.
fn with_keys_of(view: &impl View, exam: &Workload, original: &[u8]) -> Vec<u8> {
    let kvs: Vec<_> = view.range(&KeyRange::all()).map(|kv| kv.expect(DISK_WORKS)).collect();
    let mut keys = (kvs.len() as u32).to_le_bytes().to_vec();
    for kv in kvs {
        if has_integer_keys(exam) {
            let key =
                u64::from_be_bytes(kv.key.as_slice().try_into().expect("the key is an integer")) ^ (1 << 63);
            keys.extend([&key.to_le_bytes()[..], &kv.record.value].concat());
        } else {
            for bytes in [kv.key.as_slice(), &kv.record.value] {
                keys.extend([&(bytes.len() as u32).to_le_bytes(), bytes].concat());
            }
        }
    }
    let (members, raft_bytes) =
        if has_integer_keys(exam) { (3, 29 + 33 * exam.ops as usize) } else { (1, 24) };
    original
        .chunks(original.len() / members)
        .flat_map(|member| [&member[..raft_bytes], &keys].concat())
        .collect()
}

#[test]
fn every_engine_passes_the_exams() {
    for (seed, ops, keys, scenario, expected) in EXAMS {
        let exam = Workload { seed, ops, keys, scenario };
        let original = exam.run().expect("the cluster works");
        for kind in KINDS {
            let mut stored = Stored::new(kind, 256 << 10);
            log(&exam).into_iter().for_each(|command| _ = stored.apply(&command.into()));
            stored.reopen();
            let hash = Sha256::digest(with_keys_of(stored.machine.engine(), &exam, &original));
            let hash: String = hash.iter().map(|byte| format!("{byte:02x}")).collect();
            assert_eq!(hash, expected, "{scenario:?} on {kind}");
        }
    }
}
