//! Malformed and excessive traffic does not crash a member, exhaust its memory or block other clients.
//!
//! The traffic goes to the client port and the peer port of one member, while that member serves a
//! well-behaved client. No process may restart during the test.
//!
//! Not covered: well-formed peer messages with false content. Members trust each other.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::{self, Stdio};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use std::{env, fs};

use dkv::api::messages::{PutRequest, RangeRequest};
use dkv::cluster::random::Random;
use dkv::codec::crc32c;
use dkv::tls::{Credentials, Files};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use prost::Message;
use sha2::{Digest, Sha256};
use tokio::io::AsyncReadExt;
use tokio::net::TcpListener;

use crate::kit::{Fault, Up, dkv, free_address, run, succeed};

/// The number of simultaneous connections, if the limit on file descriptors allows it.
const CONNECTIONS: u64 = 10_000;

/// The limit on a member's resident memory. Requests may hold 256 MiB, and the rest is for the allocator and sockets.
const RESIDENT_BYTES_MAX: u64 = 512 << 20;

/// The number of attempts for each request of the well-behaved client.
const ATTEMPTS: u32 = 10;

/// The member that receives the traffic, with its client address and its peer address.
struct Target {
    up: Up,
    clients: SocketAddr,
    members: SocketAddr,
}

impl Target {
    fn start(name: &str, arguments: &[&str]) -> Target {
        let up = Up::start_with(name, arguments);
        let clients: SocketAddr = up.endpoints[0].parse().expect("the address is valid");
        let members = SocketAddr::new(clients.ip(), clients.port() + 1);
        Target { up, clients, members }
    }

    /// Asserts that the member serves a client and stays within its memory limit.
    fn assert_healthy(&self, phase: &str) {
        // With thousands of other connections, a request may exceed the client's timeout.
        let dkv = |arguments: &[&str]| {
            let mut dkv = dkv(arguments);
            dkv.args(["--endpoints", &self.up.endpoints[0]]).args(&self.up.credentials);
            let served = (0..ATTEMPTS).find_map(|_| Fault::Flood.tolerate(run(&mut dkv)).ok());
            served.unwrap_or_else(|| panic!("{phase}: the member serves no client"))
        };
        assert_eq!(dkv(&["put", "well", phase]), "OK\n", "{phase}");
        assert_eq!(dkv(&["get", "well"]), format!("well\n{phase}\n"));
        let bytes = resident_bytes(&self.up.members[0].process);
        println!("{phase}: {} MiB", bytes >> 20);
        assert!(bytes <= RESIDENT_BYTES_MAX, "{phase}: the member uses {} MiB", bytes >> 20);
    }
}

/// The resident memory of a process. Fails if the process has exited.
fn resident_bytes(process: &str) -> u64 {
    let file = format!("/proc/{process}/status");
    let status = fs::read_to_string(&file).unwrap_or_else(|error| panic!("{file}: {error}"));
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix("VmRSS:"))
        .expect("the status has the resident size");
    let kibibytes = line.split_whitespace().next().and_then(|number| number.parse::<u64>().ok());
    kibibytes.expect("the value is a number") << 10
}

/// Connects, and sends as many of the bytes as the server accepts.
fn send(to: SocketAddr, bytes: &[u8]) -> Option<TcpStream> {
    let mut stream = TcpStream::connect_timeout(&to, Duration::from_secs(5)).ok()?;
    stream.set_write_timeout(Some(Duration::from_secs(5))).expect("the timeout is not zero");
    // The server may close the connection before the write ends.
    drop(stream.write_all(bytes));
    Some(stream)
}

fn frame(kind: u8, flags: u8, stream: u8, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).expect("frames are short").to_be_bytes();
    [&length[1..], &[kind, flags, 0, 0, 0, stream], payload].concat()
}

/// The HTTP/2 connection preface, with an empty SETTINGS frame.
fn preface() -> Vec<u8> {
    [&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &frame(4, 0, 0, &[])].concat()
}

/// Opens an HTTP/2 connection, and waits for the server's flow-control windows.
fn connect(to: SocketAddr) -> Option<TcpStream> {
    let mut stream = send(to, &preface())?;
    let mut header = [0; 9];
    // SETTINGS carries the window of each stream. The WINDOW_UPDATE (type 8) for the connection follows it.
    while header[3] != 8 {
        stream.read_exact(&mut header).ok()?;
        let length = u64::from(u32::from_be_bytes([0, header[0], header[1], header[2]]));
        io::copy(&mut (&mut stream).take(length), &mut io::sink()).ok()?;
    }
    stream.write_all(&frame(4, 1, 0, &[])).ok()?;
    Some(stream)
}

/// The frames of a call that announces a message of `length` bytes, and sends `message`.
fn call(stream: u8, method: &str, length: u32, message: &[u8]) -> Vec<u8> {
    let path = format!("/etcdserverpb.KV/{method}");
    let mut fields = vec![0x83, 0x86, 0x44, path.len() as u8];
    fields.extend(path.bytes());
    fields.extend(b"\x41\x01x\x5f\x10application/grpc");
    let body = [&[0][..], &length.to_be_bytes(), message].concat();
    let data = body.chunks(16 << 10).flat_map(|part| frame(0, 0, stream, part));
    frame(1, 4, stream, &fields).into_iter().chain(data).collect()
}

/// The handshake from member 2 to member 1, with an empty address. `src/server/node/transport/handshake.rs` has the format.
fn handshake(cluster: u64) -> Vec<u8> {
    let words = [cluster, 2, 1, 4, 1, 6, 0, 0, 0].map(u64::to_le_bytes).concat();
    [&b"DKVPEERS\x02\0\x02\0\x48\0\0\0"[..], &words, &[0, 0]].concat()
}

/// Picks one of the valid inputs, and randomly truncates it, changes bytes and appends bytes.
fn mutate(random: &mut Random, valid: &[Vec<u8>]) -> Vec<u8> {
    let mut bytes = random.pick(valid).clone();
    if random.chance(500) {
        bytes.truncate(random.below(bytes.len() as u64 + 1) as usize);
    }
    for _ in 0..random.below(4) {
        if !bytes.is_empty() {
            let at = random.below(bytes.len() as u64) as usize;
            bytes[at] = random.next_u64() as u8;
        }
    }
    let more = random.below(300);
    bytes.extend((0..more).map(|_| random.next_u64() as u8));
    bytes
}

#[test]
#[ignore = "gate"]
fn nobody_can_harm_a_server_or_its_clients() {
    let target = Target::start("hostile", &[]);
    target.assert_healthy("at the start");
    let put =
        PutRequest { key: b"a".to_vec(), value: vec![b'v'; 100], ..PutRequest::default() }.encode_to_vec();
    let get = RangeRequest { key: b"a".to_vec(), ..RangeRequest::default() }.encode_to_vec();
    let valid = [
        [preface(), call(1, "Put", put.len() as u32, &put), call(3, "Range", get.len() as u32, &get)]
            .concat(),
        b"GET /health HTTP/1.1\r\nhost: x\r\n\r\n".to_vec(),
        handshake(0),
        // A peer RPC that asks which member has an address.
        b"DKVASKS1\x01\0\0\0\x06\0\0\0\0\x01\0\0\0x".to_vec(),
        Vec::new(),
    ];
    let mut random = Random::new(0);
    let mut open = Vec::new();
    for _ in 0..3_000 {
        let to = *random.pick(&[target.clients, target.members]);
        open.push(send(to, &mutate(&mut random, &valid)));
        if random.chance(900) {
            open.swap_remove(random.below(open.len() as u64) as usize);
        }
    }
    target.assert_healthy("after malformed input");
    drop(open);

    // Unfinished requests that together exceed the memory for requests, and messages that announce 4 GiB.
    let large = vec![b'v'; 900 << 10];
    let calls: Vec<u8> =
        [1, 3, 5, 7].iter().flat_map(|stream| call(*stream, "Put", 1 << 20, &large)).collect();
    let too_large = [preface(), call(1, "Put", u32::MAX, &large)].concat();
    let mut open: Vec<_> = (0..100).map(|_| connect(target.clients)).collect();
    for stream in open.iter_mut().flatten() {
        // The write may fail, because the server may refuse the requests.
        drop(stream.write_all(&calls));
    }
    open.extend((0..20).map(|_| send(target.clients, &too_large)));
    target.assert_healthy("during unfinished requests");
    drop(open);

    // Unread responses, each as large as the store.
    let put = |number: u8| {
        let key = vec![b'l', number];
        let value = vec![b'v'; 1 << 20];
        PutRequest { key, value, ..PutRequest::default() }.encode_to_vec()
    };
    for number in 0..16 {
        let put = put(number);
        let mut stream = connect(target.clients).expect("the member accepts a connection");
        stream.write_all(&call(1, "Put", put.len() as u32, &put)).expect("the member reads the request");
        // Waits for the first byte of the response.
        stream.read_exact(&mut [0]).expect("the member responds");
    }
    let all = RangeRequest { key: vec![0], range_end: vec![0], ..RangeRequest::default() }.encode_to_vec();
    let mut open: Vec<_> = (0..100).map(|_| connect(target.clients)).collect();
    for stream in open.iter_mut().flatten() {
        stream.write_all(&call(1, "Range", all.len() as u32, &all)).expect("the member reads the request");
    }
    target.assert_healthy("during unread responses");
    drop(open);

    open_many_connections(&target, [b"", b"P", b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"]);
}

/// Opens as many connections as allowed. Each sends one of the prefixes, and then stalls.
fn open_many_connections(target: &Target, prefixes: [&[u8]; 3]) {
    // The tests share one process, which may not have enough descriptors to run this twice at once.
    static TURN: Mutex<()> = Mutex::new(());
    let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    let (_, limit) = getrlimit(Resource::RLIMIT_NOFILE).expect("the descriptor limit is readable");
    setrlimit(Resource::RLIMIT_NOFILE, limit, limit)
        .expect("a process may raise its soft limit to the hard limit");
    // Both this process and the member need descriptors for other purposes.
    let count = CONNECTIONS.min(limit.saturating_sub(500));
    if count < CONNECTIONS {
        writeln!(io::stderr(), "ONLY {count} CONNECTIONS: a process may have only {limit} descriptors")
            .expect("standard error is open");
    }
    let to = [target.clients, target.clients, target.clients, target.members];
    let mut open = Vec::new();
    for at in 0..count as usize {
        open.push(send(to[at % 4], prefixes[at % 3]).expect("the member accepts every connection"));
        if at % 2_000 == 0 {
            target.assert_healthy("while connections open");
        }
    }
    target.assert_healthy("with all connections open");
}

/// Captures the TLS ClientHello of a real client.
async fn hello(certificates: &Path) -> Vec<u8> {
    let file = |name: &str| certificates.join(name);
    let files =
        Files { certificate: file("client.crt"), key: file("client.key"), authorities: Some(file("ca.crt")) };
    let credentials = Credentials::read(files, &[]).expect("the certificates are valid");
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
    let address = listener.local_addr().expect("the socket is bound").to_string();
    let stream = tokio::net::TcpStream::connect(&address).await.expect("the listener accepts connections");
    let mut hello = vec![0; 4096];
    tokio::select! {
        _ = credentials.connect(&address, stream) => unreachable!("the listener never responds"),
        count = async {
            let (mut stream, _) = listener.accept().await.expect("the client connects");
            stream.read(&mut hello).await.expect("the client sends its hello")
        } => hello.truncate(count),
    }
    hello
}

/// A TLS handshake costs the server much more than the client that starts it.
#[tokio::test]
#[ignore = "gate"]
async fn handshakes_that_do_not_end_harm_nobody() {
    let target = Target::start("hostile-tls", &["--tls"]);
    let hello = hello(&target.up.data.join("certs")).await;
    target.assert_healthy("at the start");
    let mut random = Random::new(0);
    for _ in 0..2_000 {
        let to = *random.pick(&[target.clients, target.members]);
        drop(send(to, &mutate(&mut random, std::slice::from_ref(&hello))));
    }
    target.assert_healthy("after malformed input");
    open_many_connections(&target, [b"\x16", &hello[..hello.len() / 2], &hello]);
}

/// The test plays the second member of a cluster of two, so the cluster has no leader and no data to lose.
#[test]
fn a_member_survives_another_that_talks_nonsense() {
    let data = env::temp_dir().join(format!("dkv-nonsense-{}", process::id()));
    let addresses = [(); 2].map(|()| free_address());
    let [clients, members] = addresses.each_ref().map(String::as_str);
    let mut serve =
        dkv(&["serve", "--until-input-ends", "--name=a", "--listen-client-urls", clients, "--data-dir"]);
    serve.arg(&data).args(["--initial-cluster", &format!("a={members},b=127.0.0.1:1")]);
    let mut server = serve.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("the program exists");
    let mut stdout = BufReader::new(server.stdout.take().expect("the output is piped")).lines();
    assert!(stdout.next().is_some_and(|line| line.is_ok_and(|line| line.contains("serves clients on"))));

    let mut hash = Sha256::new_with_prefix("dkv");
    for name in ["a", "b"] {
        hash.update([b"\0", name.as_bytes()].concat());
    }
    let digest = hash.finalize();
    let handshake = handshake(u64::from_be_bytes(std::array::from_fn(|at| digest[at])));
    let connect_as_peer = || {
        let mut stream =
            send(members.parse().expect("the address is valid"), &handshake).expect("the member listens");
        let mut answer = [0; 5];
        stream.read_exact(&mut answer).expect("the member responds to the handshake");
        assert_eq!(answer[0], 1, "the member accepts the handshake");
        stream
    };
    let mut random = Random::new(0);
    for _ in 0..300 {
        let packet = mutate(&mut random, &[vec![0; 40], vec![1; 3], vec![0, 1, 1]]);
        let header = [packet.len() as u32, crc32c(&packet)].map(u32::to_le_bytes).concat();
        // The write may fail, because the member closes the connection at the first error.
        drop(connect_as_peer().write_all(&[header, packet].concat()));
    }
    let unfinished = [&(16_u32 << 20).to_le_bytes()[..], &[0; 4], &vec![0; 15 << 20]].concat();
    let send_unfinished = |_| {
        let mut stream = connect_as_peer();
        stream.write_all(&unfinished).expect("the frame is within the size limit");
        stream
    };
    let open: Vec<_> = (0..10).map(send_unfinished).collect();

    let status = succeed(&mut dkv(&["status", "--endpoints", clients]));
    assert!(status.lines().nth(1).is_some_and(|line| line.contains(" 1 ")), "{status}");
    assert!(resident_bytes(&server.id().to_string()) <= RESIDENT_BYTES_MAX);
    drop(open);
    drop(server.stdin.take());
    assert!(server.wait().is_ok_and(|status| status.success()), "the member has crashed");
    drop(fs::remove_dir_all(data));
}
