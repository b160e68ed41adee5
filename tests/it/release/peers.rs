//! This build understands the peer traffic of 0.1.0, and answers in a way that 0.1.0 understands.
//!
//! The tests split the captured streams by the layout of 0.1.0, and not with the server's own code:
//!
//! ```text
//! handshake  "DKVPEERS"  lowest version u16  highest version u16  length u32  content
//! address    length u16  text                    sent once the handshake is accepted
//! frame      length u32  crc32c u32  content     a packet, or 0xff and the leader's log position
//! request    "DKVASKS1"  version u32  length u32  content      a peer RPC, on a connection of its own
//! ```

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::{fs, thread};

use dkv::codec::{crc32c, from_bytes, to_bytes};
use dkv::kv::{Command, Response};
use dkv::node::links::Links;
use dkv::node::questions::join;
use dkv::raft::{Bytes, Message, NodeId, Payload};
use dkv::replica::{Forward, Packet};

use super::fixtures::V0_1_0;
use super::program::{Program, connect, eventually, http, initial_cluster};
use super::stored::unpack;
use super::{json, read};
use crate::browser::PATIENCE;
use crate::kit::Fault;
use crate::server::free_port;

const HANDSHAKE_BYTES: usize = 88;

/// What stands before the content of a handshake or a request.
const HEADER_BYTES: usize = 16;

/// Both directions of one connection.
struct Capture {
    sent: Vec<u8>,
    received: Vec<u8>,
}

/// The connections whose names contain `part`, in the order in which they were opened.
fn captures(part: &str) -> Vec<Capture> {
    let files = fs::read_dir(V0_1_0.fixture("peers")).expect("the fixtures exist").flatten();
    let names: BTreeSet<_> = files.map(|file| file.file_name().display().to_string()).collect();
    let names = names.iter().filter_map(|name| name.strip_suffix(".sent")).filter(|name| name.contains(part));
    let direction = |name, extension| read(&V0_1_0.fixture(&format!("peers/{name}.{extension}")));
    let captures: Vec<_> = names
        .map(|name| Capture { sent: direction(name, "sent"), received: direction(name, "received") })
        .collect();
    assert!(!captures.is_empty(), "no connection is named {part}");
    captures
}

impl Capture {
    /// The bytes after the handshake and the address.
    fn frames(&self) -> &[u8] {
        match self.sent[HANDSHAKE_BYTES..].split_first_chunk() {
            Some((length, rest)) => &rest[usize::from(u16::from_le_bytes(*length))..],
            None => &[],
        }
    }
}

fn word(bytes: &[u8]) -> u32 {
    u32::from_le_bytes(*bytes.first_chunk().expect("a word has four bytes"))
}

fn receive(stream: &mut TcpStream, count: usize) -> Vec<u8> {
    let mut bytes = vec![0; count];
    stream.read_exact(&mut bytes).expect("the peer sends this much");
    bytes
}

fn send(stream: &mut TcpStream, bytes: &[u8]) {
    stream.write_all(bytes).expect("the connection is open");
}

/// Sends a peer RPC and returns the response with its length.
fn call(port: u16, request: &[u8]) -> Vec<u8> {
    let mut stream = connect(port);
    send(&mut stream, request);
    let length = receive(&mut stream, 4);
    let content = receive(&mut stream, word(&length) as usize);
    [length, content].concat()
}

/// Plays a 0.1.0 member for one connection: sends `response`, and returns the header and content it got.
fn mock(response: Vec<u8>) -> (u16, thread::JoinHandle<Vec<u8>>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("loopback has free ports");
    let port = listener.local_addr().expect("it is bound").port();
    let peer = thread::spawn(move || {
        let (mut stream, _) = listener.accept().expect("a member connects");
        let header = receive(&mut stream, HEADER_BYTES);
        let content = receive(&mut stream, word(&header[12..]) as usize);
        send(&mut stream, &response);
        [header, content].concat()
    });
    (port, peer)
}

#[test]
fn every_frame_decodes_and_encodes_to_the_same_bytes() {
    let assert_command = |bytes: &Bytes| {
        assert_eq!(to_bytes(&from_bytes::<Command>(bytes).expect("the command decodes")), bytes.as_slice());
    };
    let mut kinds = BTreeSet::new();
    for capture in captures("-packets").into_iter().chain(captures("-chunks")) {
        let mut rest = capture.frames();
        while !rest.is_empty() {
            let (content, later) = rest[8..].split_at(word(rest) as usize);
            assert_eq!(crc32c(content), word(&rest[4..]));
            rest = later;
            // A log position has no public decoder. The next test sends these frames to a member.
            if content[0] == 0xff {
                kinds.insert("LogPosition".to_owned());
                continue;
            }
            let packet: Packet<Bytes, Response> = from_bytes(content).expect("the packet decodes");
            assert_eq!(to_bytes(&packet), content, "{packet:?}");
            kinds.insert(match packet {
                Packet::Raft { envelope, .. } => {
                    if let Message::AppendEntries { entries, .. } = &envelope.message {
                        for entry in entries.iter() {
                            if let Payload::Command(command) = &entry.payload {
                                assert_command(command);
                            }
                        }
                    }
                    format!("{:?}", envelope.message.kind())
                }
                Packet::Forward { forward: Forward::Propose { command, .. }, .. } => {
                    assert_command(&command);
                    "ForwardedProposal".to_owned()
                }
                Packet::Forward { forward: Forward::Answer { .. }, .. } => "ForwardedAnswer".to_owned(),
            });
        }
    }
    let raft = dkv::raft::MessageKind::ALL.map(|kind| format!("{kind:?}"));
    let others = ["LogPosition", "ForwardedProposal", "ForwardedAnswer"].map(str::to_owned);
    assert_eq!(kinds, raft.into_iter().chain(others).collect());
}

#[test]
fn a_member_exchanges_handshakes_with_the_release_and_takes_its_frames() {
    let dkv = Program::current("handshake");
    unpack(&dkv);
    let outgoing = captures("c-to-a-packets").remove(0);
    let ((a, peer), c) = (mock(outgoing.received), free_port());
    let member = dkv.serve("c", &initial_cluster(&[("a", a), ("b", free_port()), ("c", c)]), &[]);

    // 0.1.0 speaks versions 2 and 3, and ignores content that it does not know.
    let handshake = peer.join().expect("the mock gets a handshake");
    let [lowest, highest] = [8, 10].map(|at| u16::from_le_bytes([handshake[at], handshake[at + 1]]));
    assert!(handshake.starts_with(b"DKVPEERS") && (lowest..=highest).contains(&3), "{handshake:?}");
    assert!(handshake.len() >= HANDSHAKE_BYTES);
    let identity = HEADER_BYTES..HEADER_BYTES + 32;
    assert_eq!(handshake[identity.clone()], outgoing.sent[identity], "cluster, from, to and directory");

    // Member a led first: it sent c log positions, entries and a snapshot.
    let (mut streams, mut total) = (Vec::new(), 0);
    for capture in captures("a-to-c") {
        let mut stream = connect(c);
        send(&mut stream, &capture.sent[..HANDSHAKE_BYTES]);
        assert_eq!(receive(&mut stream, capture.received.len()), capture.received);
        let address = format!("127.0.0.1:{a}");
        send(
            &mut stream,
            &[&(address.len() as u16).to_le_bytes(), address.as_bytes(), capture.frames()].concat(),
        );
        total += capture.frames().len();
        streams.push(stream);
    }
    // A member closes the connection at the first frame that it rejects, and counts nothing after it.
    let counted = format!("etcd_network_peer_received_bytes_total{{From=\"1\"}} {total}");
    eventually(&counted, || http(member.port, "GET /metrics", "", "").body.find(|line| *line == counted));
}

#[test]
#[ignore = "gate"]
fn a_member_answers_a_join_request_of_the_release() {
    let dkv = Program::current("join");
    unpack(&dkv);
    let a = free_port();
    // Without a quorum it cannot record new addresses, so it still knows c by the captured one.
    let cluster = initial_cluster(&[("a", a), ("b", free_port()), ("c", free_port())]);
    let _member = dkv.serve("a", &format!("{cluster} --heartbeat-interval 20 --election-timeout 200"), &[]);
    let Capture { sent, received } = captures("join-to-a").remove(0);
    let start = 4..4 + 1 + 8 + 8 + 4;
    assert_eq!(call(a, &sent)[start.clone()], received[start], "success, cluster, member and member count");
}

#[test]
fn a_joining_member_sends_the_request_of_the_release_and_reads_its_response() {
    let Capture { sent, received } = captures("join-to-a").remove(0);
    let own = String::from_utf8_lossy(&sent[HEADER_BYTES + 1 + 4..]).into_owned();
    let (port, peer) = mock(received);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("it starts");
    let joined = runtime.block_on(join(&Links::default(), &own, &[format!("127.0.0.1:{port}")], PATIENCE));
    assert_eq!(peer.join().expect("the mock gets a request"), sent);
    let joined = joined.expect("the response decodes");
    assert_eq!(joined.identity.member, NodeId(3));
    assert_eq!(
        joined.members.values().map(|member| member.name.as_str()).collect::<Vec<_>>(),
        ["a", "b", ""]
    );
    assert_eq!(joined.members[&NodeId(3)].peer_urls, [own]);
}

#[test]
fn a_leader_answers_a_membership_change_as_the_release_did() {
    let dkv = Program::current("change");
    let a = free_port();
    let cluster = initial_cluster(&[("a", a), ("b", free_port())]);
    let members = ["a", "b"].map(|name| dkv.serve(name, &cluster, &[]));
    dkv.request_despite(Fault::Transfer, &members[0], "move-leader a");
    dkv.request(&members[0], "put key value");
    let status = json(&dkv.request(&members[0], "status --json"));
    let id = status[0]["cluster"].as_str().and_then(|id| u64::from_str_radix(id, 16).ok());
    // The first captured change adds the learner 3 to the voters 1 and 2. Only the cluster id differs here.
    let Capture { mut sent, received } = captures("change-to-a").remove(0);
    sent[HEADER_BYTES + 1..][..8].copy_from_slice(&id.expect("the status names the cluster").to_le_bytes());
    assert_eq!(call(a, &sent), received);
}
