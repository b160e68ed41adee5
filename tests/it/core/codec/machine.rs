//! The encoding of the state machine's commands, responses and snapshots of level 2.

use dkv::codec::{from_bytes, to_bytes};
use dkv::kv::{
    self, Delete, DeleteOutcome, KeyRange, LeaseId, Put, PutOutcome, Range, RangeOutcome, Revision,
    TXN_OPS_MAX,
};
use dkv::machine::{
    Command, Level, LimitChange, Machine, Mode, Op, OpOutcome, Outcome, Principal, Quota, RateLimit, Refusal,
    Response, Setting, Snapshot, Txn, TxnOutcome, check_txn,
};
use dkv::raft::{Index, Term};
use proptest::collection::vec;
use proptest::prelude::*;

use super::{damage, damaged, harmless, lossless};
use crate::kit::cases::config;
use crate::kit::engines::{apply, raise};
use crate::kit::random_commands::command;

const IN_MEMORY: &str = "an engine in memory does not fail";

/// A snapshot is either rejected at an offset within it, or a member can load it, sweep, and write one that loads
/// again.
pub(super) fn all_harmless(bytes: &[u8]) {
    harmless::<Command>(bytes);
    harmless::<Response>(bytes);
    match Snapshot::from_bytes(bytes) {
        Ok(snapshot) => {
            let written = rewritten(snapshot);
            assert_eq!(Snapshot::from_bytes(&written).map(rewritten), Ok(written));
        }
        Err(error) => assert!(error.offset <= bytes.len(), "{error} of {}", bytes.len()),
    }
}

fn rewritten(snapshot: Snapshot) -> Vec<u8> {
    let mut machine: Machine = Machine::default();
    let revision = snapshot.position().revision;
    machine.restore(snapshot).expect(IN_MEMORY);
    machine.sweep(revision, usize::MAX).expect(IN_MEMORY);
    machine.snapshot().expect(IN_MEMORY)
}

/// The responses to these commands at level 2, and the snapshot after them.
fn run(commands: &[Command]) -> (Vec<Response>, Vec<u8>) {
    let mut machine: Machine = Machine::default();
    apply(&mut machine, &raise());
    let responses = commands.iter().map(|command| apply(&mut machine, command)).collect();
    (responses, machine.snapshot().expect(IN_MEMORY))
}

proptest! {
    #![proptest_config(config(300))]

    #[test]
    #[ignore = "gate"]
    fn commands_and_their_responses_survive(commands in vec(command(), 0..20)) {
        commands.iter().for_each(lossless);
        run(&commands).0.iter().for_each(lossless);
    }

    #[test]
    fn damaged_bytes_are_harmless(commands in vec(command(), 0..20), damages in vec(damage(), 1..4)) {
        let (responses, snapshot) = run(&commands);
        prop_assert_eq!(Snapshot::from_bytes(&snapshot).map(rewritten), Ok(snapshot.clone()));
        for bytes in commands.iter().map(to_bytes).chain(responses.iter().map(to_bytes)).chain([snapshot]) {
            all_harmless(&damaged(bytes, &damages));
        }
    }
}

/// Parses bytes in hexadecimal. `N:W` is the decimal number N in W little-endian bytes, and `'text` has a length in front.
fn bytes_of(text: &str) -> Vec<u8> {
    let field = |word: &str| match (word.split_once(':'), word.strip_prefix('\'')) {
        (Some((number, width)), _) => {
            number.parse::<u64>().expect("a number").to_le_bytes()[..width.parse().expect("a width")].to_vec()
        }
        (_, Some(text)) => [&(text.len() as u32).to_le_bytes(), text.as_bytes()].concat(),
        _ => (0..word.len())
            .step_by(2)
            .map(|at| u8::from_str_radix(&word[at..at + 2], 16).expect("hex"))
            .collect(),
    };
    text.split_whitespace().flat_map(field).collect()
}

fn always(then: Vec<Op>) -> Txn {
    Txn { compares: Vec::new(), then, otherwise: Vec::new() }
}

fn leased_put(value: &str) -> Put {
    Put { lease: LeaseId(7), ..Put::new("k", value) }
}

#[test]
fn commands_keep_their_bytes() {
    let id = LeaseId(7);
    let one = || KeyRange::One("k".into());
    let then = vec![Op::Range(Range::new(one()), Some(Revision(9))), Op::Put(leased_put("v"))];
    let otherwise =
        vec![Op::Delete(Delete::new(one())), Op::Txn(always(vec![Op::Range(Range::new(one()), None)]))];
    let pinned = [
        (kv::Command::new(kv::Op::NoOp).into(), "01 00 00"),
        (Command::Raise { level: Level::HISTORY, digest: 5 }, "02 00 02 5:4"),
        (Command::Put(leased_put("v")), "02 01 'k 'v 7:8 00"),
        (
            Command::Txn(Txn { otherwise, ..always(then) }),
            "02 02 0:4
             2:4  00 00 'k 0:8 00 01 9:8  01 'k 'v 7:8 00
             2:4  02 00 'k 00  03 0:4 1:4 00 00 'k 0:8 00 00 0:4",
        ),
        (Command::Compact(Revision(9)), "02 03 9:8"),
        (Command::Grant { id, ttl_seconds: 60 }, "02 04 7:8 60:8"),
        (Command::Revoke(id), "02 05 7:8"),
        (Command::Renew(vec![id, LeaseId(-1)]), "02 06 2:4 7:8 ffffffffffffffff"),
        (Command::Expire { term: Term(3), leases: vec![(id, Index(4))] }, "02 07 3:8 1:4 7:8 4:8"),
        (Command::Tick(6), "02 08 6:8"),
        (Command::Configure(Setting::LeaderRegion("eu".parse().ok())), "02 09 03 01 2:4 6575"),
        (Command::Configure(Setting::ReadLeaseMillis(500)), "02 09 04 500:4"),
        (Command::ReadLease { term: Term(3), millis: 500 }, "02 0a 3:8 500:4"),
        (Command::ReleaseReadLease(Term(3)), "02 0b 3:8"),
        (
            Command::Limit(LimitChange::SetQuota(Quota::new("a".into(), Some(5), None, Mode::LogOnly))),
            "02 0c 00 1:4 61 01 5:8 00 01",
        ),
        (Command::Limit(LimitChange::RemoveQuota("a".into())), "02 0c 01 1:4 61"),
        (
            Command::Limit(LimitChange::SetRate(RateLimit::new(Principal::User("a".into()), Mode::Enforce))),
            "02 0c 02 00 1:4 61 00 00 00 00",
        ),
        (
            Command::Limit(LimitChange::RemoveRate(Principal::Address([10, 0, 0, 7].into()))),
            "02 0c 03 02 0:8 0000ffff0a000007",
        ),
        (Command::CountQuota, "02 0d"),
    ];
    for (command, text) in pinned {
        assert_eq!(to_bytes(&command), bytes_of(text), "{command:?}");
        lossless(&command);
    }
    assert_eq!(raise(), Command::Raise { level: Level::HISTORY, digest: 0 });
}

#[test]
fn responses_keep_their_bytes() {
    let outcomes = vec![
        OpOutcome::Range(RangeOutcome { kvs: Vec::new(), more: true, count: 3 }),
        OpOutcome::Put(PutOutcome::default()),
        OpOutcome::Deleted(DeleteOutcome { deleted: 4, prev_kvs: Vec::new() }),
        OpOutcome::Txn(TxnOutcome { succeeded: false, outcomes: Vec::new() }),
    ];
    let pinned = [
        (Outcome::Store(kv::Outcome::NoOp), "01 9:8 00"),
        (
            Outcome::Txn(TxnOutcome { succeeded: true, outcomes }),
            "02 9:8 00 01 4:4  00 0:4 01 3:8  01 00  02 4:8 0:4  03 00 0:4",
        ),
        (Outcome::Renewed(vec![60, 0]), "02 9:8 01 2:4 60:8 0:8"),
        (Outcome::Refused(Refusal::Store(kv::Refusal::KeyNotFound)), "02 9:8 02 00 02"),
        (Outcome::Refused(Refusal::LevelTooLow), "02 9:8 02 01"),
        (Outcome::Refused(Refusal::Compacted), "02 9:8 02 02"),
        (Outcome::Refused(Refusal::FutureRevision), "02 9:8 02 03"),
        (Outcome::Refused(Refusal::LeaseNotFound), "02 9:8 02 04"),
        (Outcome::Refused(Refusal::LeaseExists), "02 9:8 02 05"),
        (Outcome::Refused(Refusal::InvalidTtl), "02 9:8 02 06"),
        (Outcome::Refused(Refusal::TooManyKeys), "02 9:8 02 08"),
        (Outcome::Refused(Refusal::TooManyBytes), "02 9:8 02 09"),
        (Outcome::Refused(Refusal::LeaseFull), "02 9:8 02 0a"),
        (Outcome::Refused(Refusal::TooManyRules), "02 9:8 02 0c"),
        (Outcome::Refused(Refusal::RuleNotFound), "02 9:8 02 0d"),
    ];
    for (outcome, text) in pinned {
        let response = from_bytes::<Response>(&bytes_of(text)).expect(text);
        assert_eq!((response.revision, &response.outcome), (Revision(9), &outcome));
        lossless(&response);
    }
}

/// The head and the live key, the `Meta` row, the other rows, and the end.
const SNAPSHOT: [&str; 4] = [
    "03 2:8 7:8 3:8 1048576:8 0:4 1:4 1:8 'n
     01 'k 'w 2:8 3:8 2:8 7:8",
    "02 00 'state 2:8 0:8 1:8 1:8 '",
    "02 01 12:4 0000000000000002 00000000 0:8 0:8 0:8 0:8 'k
     02 01 12:4 0000000000000003 00000000 1:8 0:8 0:8 0:8 'k
     02 02 15:4 6b0000 0000000000000003 00000000 2:8 2:8 1:8 7:8 'v
     02 03 8:4 0000000000000007 60:8 4:8 1:8 0:8 '
     02 04 9:4 0000000000000007 6b 0:8 0:8 0:8 0:8 '",
    "00",
];

#[test]
fn a_snapshot_keeps_its_bytes() {
    let note = kv::MemberNote { member: dkv::raft::NodeId(1), known: None, note: "n".into() };
    let (_, bytes) = run(&[
        kv::Command::new(kv::Op::Note(note)).into(),
        Command::Tick(0),
        Command::Grant { id: LeaseId(7), ttl_seconds: 60 },
        Command::Put(leased_put("v")),
        Command::Put(leased_put("w")),
        Command::Compact(Revision(4)),
    ]);
    assert_eq!(bytes, bytes_of(&SNAPSHOT.join(" ")));
    for length in 0..bytes.len() {
        assert!(
            Snapshot::from_bytes(&bytes[..length]).is_err_and(|error| error.offset <= length),
            "{length}"
        );
    }
    assert!(Snapshot::from_bytes(&[&bytes[..], &[0]].concat()).is_err());
    for bit in 0..bytes.len() * 8 {
        let mut flipped = bytes.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        all_harmless(&flipped);
    }
}

#[test]
fn impossible_snapshots_and_later_levels_are_refused_with_their_reason() {
    let [head, meta, rows, end] = SNAPSHOT;
    let refused = [
        ([head, "", "", end], "lacks its feature level"),
        ([head, "", rows, end], "out of order"),
        ([head, meta, "01 'l 'w 2:8 3:8 2:8 7:8", end], "out of order"),
        ([head, meta, "02 02 'k 0:8 0:8 0:8 0:8 '", end], "malformed"),
        ([head, "02 00 'state 5:8 0:8 1:8 1:8 '", rows, end], "needs a later release"),
        ([head, "02 00 'state 1:8 0:8 1:8 1:8 '", rows, end], "below feature level 2"),
        ([head, "02 00 'state 2:8 5:8 1:8 1:8 '", rows, end], "compacted beyond"),
        ([head, "02 00 'state 2:8 0:8 5:8 1:8 '", rows, end], "compacted beyond"),
        (["03 2:8 7:8 ffffffffffffffff 1:8 0:4 0:4", meta, "", end], "out of range"),
    ];
    for (parts, reason) in refused {
        let error = Snapshot::from_bytes(&bytes_of(&parts.join(" "))).expect_err(reason);
        assert!(error.to_string().contains(reason), "{error}");
    }
    let error = from_bytes::<Command>(&bytes_of("02 00 05 0:4")).expect_err("level 5 is unknown");
    assert!(error.to_string().contains("needs a later release"), "{error}");
}

#[test]
fn the_deepest_valid_transaction_decodes_and_deeper_ones_do_not() {
    let nest = |depth| (0..depth).fold(always(Vec::new()), |inner, _| always(vec![Op::Txn(inner)]));
    assert!(check_txn(&nest(TXN_OPS_MAX)).is_ok() && check_txn(&nest(TXN_OPS_MAX + 1)).is_err());
    let deepest = [Command::Txn(nest(TXN_OPS_MAX))];
    let response = run(&deepest).0.remove(0);
    assert!(matches!(response.outcome, Outcome::Txn(_)));
    assert_eq!(from_bytes(&to_bytes(&response)), Ok(response));

    let too_deep = |error: dkv::codec::DecodeError| error.to_string().contains("nested too deeply");
    assert!(from_bytes::<Command>(&to_bytes(&Command::Txn(nest(TXN_OPS_MAX + 1)))).is_err_and(too_deep));
    let endless = |start, level| [bytes_of(start), bytes_of(level).repeat(100_000)].concat();
    assert!(from_bytes::<Command>(&endless("02 02", "0:4 1:4 03")).is_err_and(too_deep));
    assert!(from_bytes::<Response>(&endless("02 9:8 00", "01 1:4 03")).is_err_and(too_deep));
}
