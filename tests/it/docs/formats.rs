//! Checks the documents against the code. The exam formats are pinned byte by byte. The hex dumps and field lists
//! in `docs/internals/formats.md` must match the encoder, and `docs/internals/protocol.md` must list every message and invariant.

use std::collections::BTreeSet;

use dkv::cluster::workload::Generator;
use dkv::cluster::{Cluster, Outcome, exams};
use dkv::codec::{from_bytes, to_bytes};
use dkv::kv::{Command, Delete, KeyRange, Op, Put, Response, Store};
use dkv::raft::rules::Route;
use dkv::raft::{
    Bytes, Entry, EntryId, Envelope, Index, Invariant, Limits, Message, NodeId, Payload, Raft, RequestId,
    Rules, SnapshotMeta, Term,
};
use dkv::replica::{Forward, Packet, SnapshotPolicy};

use crate::kit::documents::{dump, read};

// --- exam formats ------------------------------------------------------------------------------------

fn run(cluster: &mut Cluster<Store>, op: Op) {
    let request = cluster.propose(Bytes::from(to_bytes(&Command::new(op))));
    assert!(matches!(cluster.outcome(request), Some(Outcome::Applied { .. })));
    cluster.stabilize();
}

fn put(key: Bytes, value: i64) -> Op {
    Op::Put(Put::new(key, &value.to_le_bytes()[..]))
}

fn three_nodes(cluster: &Cluster<Store>) -> Vec<u8> {
    let snapshots = cluster.members().iter().map(|(id, member)| exams::integer_snapshot(*id, member));
    snapshots.flat_map(|snapshot| snapshot.expect("a healthy member has a snapshot")).collect()
}

/// Compares field by field, so that a failure names the offset; the fields must cover all bytes.
fn has_fields(bytes: &[u8], fields: &[(usize, &[u8])]) {
    let mut end = 0;
    for (offset, field) in fields {
        assert_eq!(*offset, end, "the fields leave no gap");
        end += field.len();
        assert_eq!(bytes.get(*offset..end), Some(*field), "at offset {offset}");
    }
    assert_eq!(end, bytes.len(), "the fields cover everything");
}

fn word(value: u64) -> [u8; 8] {
    value.to_le_bytes()
}

#[test]
fn the_string_exam_has_its_38_bytes() {
    for count in [1, 5] {
        let mut cluster = Cluster::<Store>::new(count);
        run(&mut cluster, Op::Put(Put::new("a", "v")));
        for member in cluster.members().values() {
            let bytes = exams::string_snapshot(member).expect("a healthy member has a snapshot");
            assert_eq!(bytes.len(), 38);
            has_fields(
                &bytes,
                &[
                    (0, b"DSEDKV20"),
                    (8, &word(1)),
                    (16, &word(1)),
                    (24, &1u32.to_le_bytes()),
                    (28, &1u32.to_le_bytes()),
                    (32, b"a"),
                    (33, &1u32.to_le_bytes()),
                    (37, b"v"),
                ],
            );
        }
    }
}

#[test]
fn the_string_exam_sorts_keys_by_bytes() {
    let mut cluster = Cluster::<Store>::new(5);
    for (key, value) in [("b", "2"), ("aa", ""), ("c", "3"), ("b", "22")] {
        run(&mut cluster, Op::Put(Put::new(key, value)));
    }
    run(&mut cluster, Op::Del(Delete::new(KeyRange::One("c".into()))));
    let bytes = exams::string_snapshot(&cluster.members()[&NodeId(0)]).expect("a healthy member");
    let keys = b"\x02\0\0\0\x02\0\0\0aa\0\0\0\0\x01\0\0\0b\x02\0\0\x0022";
    has_fields(&bytes, &[(0, b"DSEDKV20"), (8, &word(5)), (16, &word(1)), (24, keys)]);
}

#[test]
fn the_integer_exam_has_its_99_and_its_246_bytes() {
    let mut cluster = Cluster::<Store>::new(3);
    let empty = three_nodes(&cluster);
    assert_eq!(empty.len(), 99);
    for (node, bytes) in (0u8..).zip(empty.chunks(33)) {
        let none = 0u32.to_le_bytes();
        let zero = word(0);
        let term = word(1);
        let fields: [(usize, &[u8]); 6] =
            [(0, b"DSEDIST2"), (8, &[node]), (9, &term), (17, &zero), (25, &none), (29, &none)];
        has_fields(bytes, &fields);
    }

    run(&mut cluster, put(exams::integer_key(5), 7));
    let one = three_nodes(&cluster);
    assert_eq!(one.len(), 246);
    for (node, bytes) in (0u8..).zip(one.chunks(82)) {
        let count = 1u32.to_le_bytes();
        let first = word(1);
        let fields: [(usize, &[u8]); 13] = [
            (0, b"DSEDIST2"),
            (8, &[node]),
            (9, &first),
            (17, &first),
            (25, &count),
            (29, &first),
            (37, &first),
            (45, &[0]),
            (46, &word(5)),
            (54, &word(7)),
            (62, &count),
            (66, &word(5)),
            (74, &word(7)),
        ];
        has_fields(bytes, &fields);
    }
}

#[test]
fn the_integer_exam_sorts_signed_keys_and_stores_0_for_a_del() {
    let mut cluster = Cluster::<Store>::new(3);
    for key in [1, -1, i64::MIN] {
        run(&mut cluster, put(exams::integer_key(key), 10 + key.signum()));
    }
    run(&mut cluster, Op::Del(Delete::new(KeyRange::One(exams::integer_key(1)))));
    let bytes = exams::integer_snapshot(NodeId(2), &cluster.members()[&NodeId(2)]).expect("a healthy member");
    let del = 29 + 3 * 33;
    assert_eq!(bytes[del + 16], 1, "the kind of a Del");
    assert_eq!(bytes[del + 17..del + 33], [word(1), word(0)].concat(), "its key, and the value 0");
    let live = [&2u32.to_le_bytes()[..], &word(1 << 63), &word(9), &word(u64::MAX), &word(9)].concat();
    assert_eq!(bytes[del + 33..], live, "ascending as signed integers");
}

#[test]
fn the_generator_starts_as_documented() {
    assert_eq!(Generator::new(0).next_u64(), 0x8b57_dafc_a0ce_e644);
    assert!(read("docs/internals/formats.md").contains("0x8b57dafca0cee644"));
}

// --- dumps ---------------------------------------------------------------------------------------------

fn documented_put() -> Command {
    Command::new(Op::Put(Put::new("color", "red")))
}

#[test]
fn the_dump_of_a_put_is_what_the_code_writes() {
    let bytes = dump(&read("docs/internals/formats.md"), "put");
    assert_eq!(bytes, to_bytes(&documented_put()));
    assert_eq!(from_bytes(&bytes), Ok(documented_put()));
}

#[test]
fn the_dump_of_an_append_is_what_the_code_writes() {
    let entry = |index, payload| Entry { id: EntryId::new(Term(3), Index(index)), payload };
    let command = Payload::Command(Bytes::from(to_bytes(&documented_put())));
    let envelope = Envelope {
        from: NodeId(0),
        to: NodeId(2),
        term: Term(3),
        message: Message::AppendEntries {
            prev: EntryId::new(Term(2), Index(7)),
            entries: vec![entry(8, Payload::Noop), entry(9, command)],
            leader_commit: Index(6),
        },
    };
    let bytes = dump(&read("docs/internals/formats.md"), "append");
    assert_eq!(bytes, to_bytes(&envelope));
    assert_eq!(from_bytes(&bytes), Ok(envelope));
}

// --- field lists ---------------------------------------------------------------------------------------

/// The fields of the line `name  fields` in a document, including its indented continuation lines.
fn layout(document: &str, name: &str) -> String {
    let start = format!("{name}  ");
    let mut lines = document.lines().skip_while(|line| !line.starts_with(&start));
    let first = lines.next().unwrap_or_else(|| panic!("no layout of {name}"));
    lines
        .take_while(|line| line.starts_with(' '))
        .fold(first[start.len()..].to_string(), |all, line| all + line)
}

/// Encodes values in the order and with the types of a documented field list, such as `term u64, command bytes`.
fn encode_as_documented(fields: &str, values: &[(&str, &[u8])]) -> Vec<u8> {
    let words: Vec<&str> = fields.split([' ', ',']).filter(|word| !word.is_empty()).collect();
    let mut bytes = Vec::new();
    for field in words.chunks(2) {
        let [name, kind] = *field else { panic!("{field:?} has no type") };
        let (_, value) =
            values.iter().find(|(known, _)| *known == name).unwrap_or_else(|| panic!("unknown field {name}"));
        match (kind, value.len()) {
            ("bool", 1) | ("u32", 4) | ("u64", 8) => {}
            ("bytes", length) => bytes.extend(u32::try_from(length).expect("a short value").to_le_bytes()),
            (_, length) => panic!("{name} is documented as {kind}, but has {length} bytes"),
        }
        bytes.extend_from_slice(value);
    }
    bytes
}

#[test]
fn a_forwarded_proposal_has_the_documented_fields() {
    let command = to_bytes(&documented_put());
    let forward =
        Forward::Propose { request: RequestId(5), term: Term(3), command: Bytes::from(command.clone()) };
    let packet = Packet::<Bytes, Response>::Forward { from: NodeId(1), to: NodeId(2), forward };

    let formats = read("docs/internals/formats.md");
    let documented = row(&formats, 1, "propose");
    let tag: u8 = documented[0].parse().expect("a tag");
    let values: [(&str, &[u8]); 3] = [("request", &word(5)), ("term", &word(3)), ("command", &command)];
    let fields = encode_as_documented(documented[2], &values);
    has_fields(&to_bytes(&packet), &[(0, &[1]), (1, &word(1)), (9, &word(2)), (17, &[tag]), (18, &fields)]);
}

#[test]
fn the_snapshot_policy_has_the_documented_fields() {
    let policy = SnapshotPolicy { every_entries: 2, keep_entries: 3, by_size: true, log_bytes: 4 };
    let values: [(&str, &[u8]); 4] =
        [("every_entries", &word(2)), ("keep_entries", &word(3)), ("by_size", &[1]), ("log_bytes", &word(4))];
    let fields = layout(&read("docs/internals/formats.md"), "policy");
    assert_eq!(encode_as_documented(&fields, &values), to_bytes(&policy));
}

#[test]
fn the_limits_have_the_documented_fields() {
    let limits = Limits {
        append_entries_max: 2,
        append_bytes_max: 3,
        inflight_appends_max: 4,
        inflight_bytes_max: 5,
        unapplied_entries_max: 6,
        waiting_reads_max: 7,
        remembered_forwards_max: 8,
        chunk_bytes_max: 9,
        eager_commit: true,
    };
    let values: [(&str, &[u8]); 9] = [
        ("append_entries_max", &2u32.to_le_bytes()),
        ("append_bytes_max", &word(3)),
        ("inflight_appends_max", &4u32.to_le_bytes()),
        ("inflight_bytes_max", &word(5)),
        ("unapplied_entries_max", &word(6)),
        ("waiting_reads_max", &7u32.to_le_bytes()),
        ("remembered_forwards_max", &8u32.to_le_bytes()),
        ("chunk_bytes_max", &9u32.to_le_bytes()),
        ("eager_commit", &[1]),
    ];
    let fields = layout(&read("docs/internals/formats.md"), "limits");
    assert_eq!(encode_as_documented(&fields, &values), to_bytes(&limits));
}

// --- names ---------------------------------------------------------------------------------------------

/// The smallest message of each kind. A test compares the list with the source, so a new kind must be added here.
fn smallest() -> Vec<Message<Bytes>> {
    let id = EntryId::new(Term(1), Index(1));
    let request = RequestId(1);
    let snapshot = SnapshotMeta { last: id, ..SnapshotMeta::default() };
    vec![
        Message::PreVote { last_log: id },
        Message::PreVoteResponse { asked_in: Term(1), granted: true },
        Message::RequestVote { last_log: id, transfer: false },
        Message::RequestVoteResponse { granted: true },
        Message::AppendEntries { prev: id, entries: vec![], leader_commit: Index(1) },
        Message::AppendAccepted { matched: Index(1) },
        Message::AppendRefused { prev: Index(1), conflict_term: None, conflict_index: Index(1) },
        Message::Heartbeat { commit: Index(1), round: 0 },
        Message::HeartbeatResponse { round: 0 },
        Message::InstallSnapshot { snapshot, offset: 0, length: 0 },
        Message::InstallSnapshotResponse { last: id, next_offset: 0, installed: true },
        Message::TimeoutNow,
        Message::ReadIndex { request },
        Message::ReadIndexResponse { request, index: None },
    ]
}

/// The cells of the table row in which `cell` names `name`.
fn row<'a>(document: &'a str, cell: usize, name: &str) -> Vec<&'a str> {
    let quoted = format!("`{name}`");
    let rows = document.lines().filter(|line| line.starts_with("| "));
    let mut cells = rows.map(|line| line[1..line.len() - 1].split('|').map(str::trim).collect::<Vec<_>>());
    cells.find(|cells| cells.get(cell) == Some(&&*quoted)).unwrap_or_else(|| panic!("no row of {quoted}"))
}

#[test]
fn every_message_has_its_rows_and_they_are_true() {
    let protocol = read("docs/internals/protocol.md");
    let formats = read("docs/internals/formats.md");
    let source = read("src/core/raft/message.rs");
    let kinds = source.split("pub enum MessageKind {").nth(1).and_then(|rest| rest.split('}').next());
    let kinds = kinds.unwrap_or_default().split(',').map(|kind| kind.trim().to_string());
    let kinds: BTreeSet<String> = kinds.filter(|kind| !kind.is_empty()).collect();
    let messages = smallest();
    assert_eq!(
        messages.iter().map(|message| format!("{:?}", message.kind())).collect::<BTreeSet<_>>(),
        kinds
    );
    for message in messages {
        let name = format!("{:?}", message.kind());
        let route = match Raft::route(message.kind()) {
            Route::Now => "now",
            Route::AfterSync => "after sync",
        };
        assert_eq!(row(&protocol, 0, &name).last(), Some(&route), "{name} in docs/internals/protocol.md");
        let bytes = to_bytes(&message);
        let documented = row(&formats, 1, &name);
        assert_eq!(documented[0].parse(), Ok(bytes[0]), "the tag of {name} in docs/internals/formats.md");
        let size = documented[2].trim_end_matches(" +");
        assert_eq!(size.parse(), Ok(bytes.len()), "the size of {name} in docs/internals/formats.md");
        let envelope = Envelope { from: NodeId(1), to: NodeId(2), term: Term(1), message };
        assert_eq!(to_bytes(&envelope)[25..], bytes, "a message starts at offset 25");
        assert_eq!(from_bytes(&to_bytes(&envelope)), Ok(envelope), "{name} decodes");
    }
}

#[test]
fn every_invariant_has_its_row() {
    let protocol = read("docs/internals/protocol.md");
    for invariant in Invariant::ALL {
        assert!(row(&protocol, 0, invariant.name()).len() >= 3, "{}", invariant.name());
    }
}

#[test]
fn the_checks_of_documents_can_fail() {
    let document = "<!-- dump: x -->\n```\n0000  01 ff | words\n0002  02\n```\n| `a` | | b |\n";
    assert_eq!(dump(document, "x"), [1, 255, 2]);
    assert_eq!(row(document, 0, "a"), ["`a`", "", "b"]);
    let fields = layout("x  b bytes\n   a bool\ny  c u64\n", "x");
    assert_eq!(encode_as_documented(&fields, &[("a", &[1]), ("b", &[7])]), [1, 0, 0, 0, 7, 1]);
}
