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

use crate::kit::{Up, dkv, free_address, succeed};

/// How many connections are open at once, if the system lets a process have them.
const CONNECTIONS: u64 = 10_000;

/// What a member may hold after all of this. It lets requests hold 256 MiB; allocating and sockets take the rest.
const RESIDENT_BYTES_MAX: u64 = 512 << 20;

/// How often a client asks before he gives up.
const ATTEMPTS: u32 = 10;

/// A member that is not treated well.
struct Victim {
    up: Up,
    clients: SocketAddr,
    members: SocketAddr,
}

impl Victim {
    fn start(name: &str, arguments: &[&str]) -> Victim {
        let up = Up::start_with(name, arguments);
        let clients: SocketAddr = up.endpoints[0].parse().expect("it is an address");
        let members = SocketAddr::new(clients.ip(), clients.port() + 1);
        Victim { up, clients, members }
    }

    /// The member serves a client, and holds no more than it may.
    fn is_well(&self, after: &str) {
        // Among thousands who want something it may take longer than a client waits by itself.
        let dkv = |arguments: &[&str]| {
            let mut dkv = dkv(arguments);
            dkv.args(["--endpoints", &self.up.endpoints[0]]).args(&self.up.credentials);
            let mut outputs = (0..ATTEMPTS).filter_map(|_| dkv.output().ok());
            let served = outputs.find(|output| output.status.success());
            let served = served.unwrap_or_else(|| panic!("{after}, nobody is served"));
            String::from_utf8(served.stdout).expect("it is text")
        };
        assert_eq!(dkv(&["put", "well", after]), "OK\n", "{after}");
        assert_eq!(dkv(&["get", "well"]), format!("well\n{after}\n"));
        let bytes = resident_bytes(&self.up.members[0].process);
        println!("{after}: {} MiB", bytes >> 20);
        assert!(bytes <= RESIDENT_BYTES_MAX, "{after}, it holds {} MiB", bytes >> 20);
    }
}

/// What a process has in memory, as long as it is the one that was started.
fn resident_bytes(process: &str) -> u64 {
    let file = format!("/proc/{process}/status");
    let status = fs::read_to_string(&file).unwrap_or_else(|error| panic!("{file}: {error}"));
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).expect("it has a size");
    let kibibytes = line.split_whitespace().next().and_then(|number| number.parse::<u64>().ok());
    kibibytes.expect("it is a number") << 10
}

/// A connection that has sent this, or as much as was taken.
fn send(to: SocketAddr, bytes: &[u8]) -> Option<TcpStream> {
    let mut stream = TcpStream::connect_timeout(&to, Duration::from_secs(5)).ok()?;
    stream.set_write_timeout(Some(Duration::from_secs(5))).expect("it is not zero");
    // It may be closed before all is written.
    drop(stream.write_all(bytes));
    Some(stream)
}

fn frame(kind: u8, flags: u8, stream: u8, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).expect("frames are short").to_be_bytes();
    [&length[1..], &[kind, flags, 0, 0, 0, stream], payload].concat()
}

/// The beginning of a connection over HTTP/2.
fn preface() -> Vec<u8> {
    [&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &frame(4, 0, 0, &[])].concat()
}

/// A connection on which the server has said how much it takes.
fn connect(to: SocketAddr) -> Option<TcpStream> {
    let mut stream = send(to, &preface())?;
    let mut header = [0; 9];
    // It says so of streams first, and of the connection then.
    while header[3] != 8 {
        stream.read_exact(&mut header).ok()?;
        let length = u64::from(u32::from_be_bytes([0, header[0], header[1], header[2]]));
        io::copy(&mut (&mut stream).take(length), &mut io::sink()).ok()?;
    }
    stream.write_all(&frame(4, 1, 0, &[])).ok()?;
    Some(stream)
}

/// A call whose message is to have `length` bytes, of which these come.
fn call(stream: u8, method: &str, length: u32, message: &[u8]) -> Vec<u8> {
    let path = format!("/etcdserverpb.KV/{method}");
    let mut fields = vec![0x83, 0x86, 0x44, path.len() as u8];
    fields.extend(path.bytes());
    fields.extend(b"\x41\x01x\x5f\x10application/grpc");
    let body = [&[0][..], &length.to_be_bytes(), message].concat();
    let data = body.chunks(16 << 10).flat_map(|part| frame(0, 0, stream, part));
    frame(1, 4, stream, &fields).into_iter().chain(data).collect()
}

/// How member 2 greets member 1, as `src/node/transport/handshake.rs` has it, and that it is found nowhere.
fn greeting(cluster: u64) -> Vec<u8> {
    let words = [cluster, 2, 1, 4, 1, 6, 0, 0, 0].map(u64::to_le_bytes).concat();
    [&b"DKVPEERS\x02\0\x02\0\x48\0\0\0"[..], &words, &[0, 0]].concat()
}

/// Good beginnings, cut off, with bytes changed, and with more of them.
fn spoilt(random: &mut Random, good: &[Vec<u8>]) -> Vec<u8> {
    let mut bytes = random.pick(good).clone();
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
#[ignore = "slow"]
fn nobody_can_harm_a_server_or_its_clients() {
    let victim = Victim::start("hostile", &[]);
    victim.is_well("at first");
    let put =
        PutRequest { key: b"a".to_vec(), value: vec![b'v'; 100], ..PutRequest::default() }.encode_to_vec();
    let get = RangeRequest { key: b"a".to_vec(), ..RangeRequest::default() }.encode_to_vec();
    let good = [
        [preface(), call(1, "Put", put.len() as u32, &put), call(3, "Range", get.len() as u32, &get)]
            .concat(),
        b"GET /health HTTP/1.1\r\nhost: x\r\n\r\n".to_vec(),
        greeting(0),
        // Who is at this address?
        b"DKVASKS1\x01\0\0\0\x06\0\0\0\0\x01\0\0\0x".to_vec(),
        Vec::new(),
    ];
    let mut random = Random::new(0);
    let mut open = Vec::new();
    for _ in 0..3_000 {
        let to = *random.pick(&[victim.clients, victim.members]);
        open.push(send(to, &spoilt(&mut random, &good)));
        if random.chance(900) {
            open.swap_remove(random.below(open.len() as u64) as usize);
        }
    }
    victim.is_well("after nonsense");
    drop(open);

    // Requests that never end, more than there is room for; a message that is said to be larger than any.
    let large = vec![b'v'; 900 << 10];
    let calls: Vec<u8> =
        [1, 3, 5, 7].iter().flat_map(|stream| call(*stream, "Put", 1 << 20, &large)).collect();
    let too_large = [preface(), call(1, "Put", u32::MAX, &large)].concat();
    let mut open: Vec<_> = (0..100).map(|_| connect(victim.clients)).collect();
    for stream in open.iter_mut().flatten() {
        // What is refused meanwhile need not be sent.
        drop(stream.write_all(&calls));
    }
    open.extend((0..20).map(|_| send(victim.clients, &too_large)));
    victim.is_well("among requests that never end");
    drop(open);

    // Answers that nobody reads, each as large as the store.
    let put = |number: u8| {
        let key = vec![b'l', number];
        let value = vec![b'v'; 1 << 20];
        PutRequest { key, value, ..PutRequest::default() }.encode_to_vec()
    };
    for number in 0..16 {
        let put = put(number);
        let mut stream = connect(victim.clients).expect("it takes one more");
        stream.write_all(&call(1, "Put", put.len() as u32, &put)).expect("it reads");
        // The answer's first byte.
        stream.read_exact(&mut [0]).expect("it answers");
    }
    let all = RangeRequest { key: vec![0], range_end: vec![0], ..RangeRequest::default() }.encode_to_vec();
    let mut open: Vec<_> = (0..100).map(|_| connect(victim.clients)).collect();
    for stream in open.iter_mut().flatten() {
        stream.write_all(&call(1, "Range", all.len() as u32, &all)).expect("it reads");
    }
    victim.is_well("among answers that nobody reads");
    drop(open);

    many_connect(&victim, [b"", b"P", b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"]);
}

/// As many connections as there may be, which begin in these ways and do not go on.
fn many_connect(victim: &Victim, begin: [&[u8]; 3]) {
    // Tests are threads of one process, which may not have descriptors for two such crowds.
    static TURN: Mutex<()> = Mutex::new(());
    let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    let (_, most) = getrlimit(Resource::RLIMIT_NOFILE).expect("there is a limit");
    setrlimit(Resource::RLIMIT_NOFILE, most, most).expect("a process may have what it may have");
    // Both this process and the member need some for other things.
    let count = CONNECTIONS.min(most.saturating_sub(500));
    if count < CONNECTIONS {
        writeln!(io::stderr(), "ONLY {count} CONNECTIONS: the system lets a process have {most} descriptors")
            .expect("standard error is open");
    }
    let to = [victim.clients, victim.clients, victim.clients, victim.members];
    let mut open = Vec::new();
    for at in 0..count as usize {
        open.push(send(to[at % 4], begin[at % 3]).expect("whoever comes may connect"));
        if at % 2_000 == 0 {
            victim.is_well("while many connect");
        }
    }
    victim.is_well("among many connections");
}

/// How a client begins that goes on to encrypt his connection.
async fn hello(certificates: &Path) -> Vec<u8> {
    let file = |name: &str| certificates.join(name);
    let files =
        Files { certificate: file("client.crt"), key: file("client.key"), authorities: Some(file("ca.crt")) };
    let credentials = Credentials::read(files, &[]).expect("they are there");
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("there are free ports");
    let address = listener.local_addr().expect("it is bound").to_string();
    let stream = tokio::net::TcpStream::connect(&address).await.expect("it listens");
    let mut hello = vec![0; 4096];
    tokio::select! {
        _ = credentials.connect(&address, stream) => unreachable!("nobody answers"),
        count = async {
            let (mut stream, _) = listener.accept().await.expect("somebody connects");
            stream.read(&mut hello).await.expect("he says something")
        } => hello.truncate(count),
    }
    hello
}

/// Whoever begins a handshake has a server do much more than he does himself.
#[tokio::test]
#[ignore = "slow"]
async fn handshakes_that_do_not_end_harm_nobody() {
    let victim = Victim::start("hostile-tls", &["--tls"]);
    let hello = hello(&victim.up.data.join("certs")).await;
    victim.is_well("at first");
    let mut random = Random::new(0);
    for _ in 0..2_000 {
        let to = *random.pick(&[victim.clients, victim.members]);
        drop(send(to, &spoilt(&mut random, std::slice::from_ref(&hello))));
    }
    victim.is_well("after nonsense");
    many_connect(&victim, [b"\x16", &hello[..hello.len() / 2], &hello]);
}

/// The test plays the other member of a cluster of two, so that there is nobody to lead and nothing to lose.
#[test]
fn a_member_survives_another_that_talks_nonsense() {
    let data = env::temp_dir().join(format!("dkv-nonsense-{}", process::id()));
    let addresses = [(); 2].map(|()| free_address());
    let [clients, members] = addresses.each_ref().map(String::as_str);
    let mut serve =
        dkv(&["serve", "--until-input-ends", "--name=a", "--listen-client-urls", clients, "--data-dir"]);
    serve.arg(&data).args(["--initial-cluster", &format!("a={members},b=127.0.0.1:1")]);
    let mut server =
        serve.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("the program is there");
    let mut said = BufReader::new(server.stdout.take().expect("it is piped")).lines();
    assert!(said.next().is_some_and(|line| line.is_ok_and(|line| line.contains("serves clients on"))));

    let mut hash = Sha256::new_with_prefix("dkv");
    ["a", "b"].iter().for_each(|name| hash.update([b"\0", name.as_bytes()].concat()));
    let digest = hash.finalize();
    let greeting = greeting(u64::from_be_bytes(std::array::from_fn(|at| digest[at])));
    let greet = || {
        let mut stream = send(members.parse().expect("it is an address"), &greeting).expect("it listens");
        let mut answer = [0; 5];
        stream.read_exact(&mut answer).expect("it answers");
        assert_eq!(answer[0], 1, "it is welcome");
        stream
    };
    let mut random = Random::new(0);
    for _ in 0..300 {
        let packet = spoilt(&mut random, &[vec![0; 40], vec![1; 3], vec![0, 1, 1]]);
        let header = [packet.len() as u32, crc32c(&packet)].map(u32::to_le_bytes).concat();
        // It closes the connection as soon as something is wrong.
        drop(greet().write_all(&[header, packet].concat()));
    }
    let endless = [&(16_u32 << 20).to_le_bytes()[..], &[0; 4], &vec![0; 15 << 20]].concat();
    let send_endlessly = |_| {
        let mut stream = greet();
        stream.write_all(&endless).expect("so much may come");
        stream
    };
    let open: Vec<_> = (0..10).map(send_endlessly).collect();

    let status = succeed(&mut dkv(&["status", "--endpoints", clients]));
    assert!(status.lines().nth(1).is_some_and(|line| line.contains(" 1 ")), "{status}");
    assert!(resident_bytes(&server.id().to_string()) <= RESIDENT_BYTES_MAX);
    drop(open);
    drop(server.stdin.take());
    assert!(server.wait().is_ok_and(|status| status.success()), "it has ended before");
    drop(fs::remove_dir_all(data));
}
