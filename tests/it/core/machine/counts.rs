//! Bucket counts agree with a sorted set.

use std::collections::BTreeSet;
use std::ops::Bound;

use dkv::kv::{self, Delete, Key, KeyRange, Revision, View};
use dkv::machine::{Counts, Shipped, count_at, range_at};
use dkv::raft::Bytes;
use proptest::collection::{btree_set, vec};
use proptest::prelude::*;

use super::reference::IN_MEMORY;
use super::{put, server, snapshot_of};
use crate::kit::cases::config;
use crate::kit::engines::{apply, raise};

fn key() -> impl Strategy<Value = Bytes> {
    vec(0..4u8, 0..4).prop_map(Bytes::from)
}

fn keys() -> impl Strategy<Value = KeyRange> {
    prop_oneof![
        1 => key().prop_map(KeyRange::One),
        1 => key().prop_map(KeyRange::From),
        4 => (key(), key()).prop_map(|(from, until)| KeyRange::Between(from, until)),
    ]
}

fn keys_from<'a>(keys: &'a BTreeSet<Key>, from: &[u8]) -> impl Iterator<Item = &'a Key> + use<'a> {
    keys.range::<[u8], _>((Bound::Included(from), Bound::Unbounded))
}

proptest! {
    #![proptest_config(config(100))]

    /// Each step inserts some keys, counts a range, and may remove it.
    #[test]
    fn small_buckets_count_as_the_set_does(
        initial in btree_set(key(), 0..40),
        steps in vec((vec(key(), 0..8), keys(), prop::bool::weighted(0.15)), 0..60),
    ) {
        let mut set: BTreeSet<Key> = initial.iter().map(Key::from).collect();
        let mut counts = Counts::<Shipped, 8>::of(set.iter());
        for (added, range, removes) in steps {
            for key in added {
                if set.insert(Key::from(&key)) {
                    counts.insert(&key, |from| keys_from(&set, from));
                }
            }
            let within: Vec<Key> = set.iter().filter(|key| range.contains(key)).cloned().collect();
            prop_assert_eq!(counts.count(&range, |from| keys_from(&set, from)), within.len() as u64);
            for key in within.iter().filter(|_| removes) {
                set.remove(key);
                counts.remove(key, |from| keys_from(&set, from));
            }
            prop_assert_eq!(counts.count(&KeyRange::all(), |from| keys_from(&set, from)), set.len() as u64);
        }
    }
}

#[test]
fn the_server_counts_many_buckets_at_old_revisions_and_after_a_restore() {
    let mut machine = server();
    let name = |number: u32| format!("{number:04}");
    let between = |from, until| KeyRange::Between(name(from).as_str().into(), name(until).as_str().into());
    apply(&mut machine, &raise());
    for number in 0..2000 {
        apply(&mut machine, &put(&name(number * 7 % 2000)));
    }
    apply(&mut machine, &kv::Command::new(kv::Op::Del(Delete::new(between(300, 1100)))).into());
    let mut restored = server();
    restored.restore(snapshot_of(&machine)).expect(IN_MEMORY);
    for view in [machine.engine(), restored.engine()] {
        assert_eq!(count_at(view, &KeyRange::all(), view.position().revision), Ok(1200));
        for keys in [between(0, 2000), between(250, 1700), between(1500, 1510), between(400, 1000)] {
            for revision in [1, 900, 1900, 2001, 2002].map(Revision) {
                let walked = range_at(view, &keys, revision).count() as u64;
                assert_eq!(
                    count_at(view, &keys, revision).expect(IN_MEMORY),
                    walked,
                    "{keys:?} at {revision:?}"
                );
            }
        }
    }
}
