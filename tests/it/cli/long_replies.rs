//! The commands print a long reply while it arrives: in little memory, and as one state even if it breaks off.

use std::io::{self, BufRead, BufReader, Read};
use std::process::{ChildStdout, Stdio};

use dkv::api::messages::{PutRequest, Request};
use dkv::api::proto::LeaseGrantRequest;
use serde_json::json;

use crate::kit::grpc::ask;
use crate::kit::relay::Relay;
use crate::kit::requests::{fill, put, txn};
use crate::kit::{Guard, Member, dkv_line, output_with_input, parse, peak_bytes, succeed};

const MIB: usize = 1 << 20;

/// This many values of 1 MiB are far more than HTTP/2 and a pipe hold for a command that does not read.
const LARGE_KEYS: usize = 12;

fn start(flags: &str) -> Member {
    Member::launch_in_memory(dkv_line(&format!("serve {flags}")).stderr(Stdio::null()), "").ready()
}

fn request(member: &Member, line: &str) -> String {
    succeed(&mut dkv_line(&format!("{line} --endpoints {}", member.address)))
}

/// A command that has printed its first line, and whose further output is not being read.
struct Paused {
    process: Guard,
    output: BufReader<ChildStdout>,
    text: String,
}

impl Paused {
    fn start(line: &str, port: u16) -> Paused {
        let mut command = dkv_line(&format!("{line} --endpoints 127.0.0.1:{port}"));
        let mut process = Guard::spawn(command.stdout(Stdio::piped()).stderr(Stdio::piped()));
        let output = BufReader::new(process.0.stdout.take().expect("the output is piped"));
        let mut paused = Paused { process, output, text: String::new() };
        paused.read_lines(1);
        paused
    }

    fn read_lines(&mut self, count: usize) {
        for _ in 0..count {
            assert!(self.output.read_line(&mut self.text).expect("the output is text") > 0);
        }
    }

    /// Returns all of the output, or the message if the command fails.
    fn finish(mut self) -> Result<String, String> {
        self.output.read_to_string(&mut self.text).expect("the output is text");
        let errors = self.process.0.stderr.take().expect("the errors are piped");
        let errors = io::read_to_string(errors).expect("they are text");
        match self.process.wait().code() {
            Some(0) => Ok(self.text),
            Some(1) => Err(errors),
            code => panic!("{code:?}: {errors}"),
        }
    }
}

/// Lists the keys, and breaks the connection in the middle, after `meanwhile`.
fn broken_get(member: &Member, meanwhile: impl FnOnce()) -> Result<String, String> {
    let relay = Relay::to(member.port());
    let get = Paused::start("get k/ --prefix", relay.port);
    meanwhile();
    relay.reset();
    get.finish()
}

#[tokio::test]
#[ignore = "gate"]
async fn memory_does_not_grow_with_the_reply() {
    let member = start("");
    let channel = member.connect().await;
    fill(&channel, "k", 48, MIB).await;
    fill(&channel, "k/small", 60_000, 1).await;
    let binary = PutRequest { value: vec![0xff; MIB], ..put("k/binary", 0) };
    ask(&channel, "KV/Put", &binary).await.expect("the key is written");
    let revision = parse(&request(&member, "get none --json"))["revision"].as_u64().expect("it is a number");

    let idle = Paused::start("watch k/small/00000 --rev 1", member.port());
    let bytes_max = idle.process.peak_bytes() + 32 * MIB as u64;
    let check = |arguments: &[&str]| {
        let peak = peak_bytes(dkv_line("").args(arguments).args(["--endpoints", &member.address]));
        assert!(peak < bytes_max, "{arguments:?}: {peak} bytes");
    };
    check(&["get", "k/", "--prefix"]);
    check(&["get", "k/", "--prefix", "--json"]);
    check(&["txn", "then", "get k/ --prefix", "--json"]);
    check(&["history", "k/binary", "--json"]);

    request(&member, "del k/ --prefix");
    let line = format!("watch k/ --prefix --prev-kv --json --rev {}", revision + 1);
    let mut watch = Paused::start(&line, member.port());
    watch.read_lines(48 + 60_000);
    assert!(watch.process.peak_bytes() < bytes_max, "watch: {} bytes", watch.process.peak_bytes());
}

#[tokio::test]
async fn the_parts_of_a_reply_make_one_output() {
    let member = start("");
    let channel = member.connect().await;
    ask(&channel, "Lease/LeaseGrant", &LeaseGrantRequest { ttl: 3600, id: 7 }).await.expect("it is granted");
    let keys = Vec::from_iter((0..100).map(|at| format!("k/{at:03}{}", "k".repeat(8000))));
    let puts = keys.iter().map(|key| Request::Put(PutRequest { lease: 7, ..put(key, 1) }));
    ask(&channel, "KV/Txn", &txn(puts)).await.expect("the keys are written");
    let lease = "0000000000000007";
    let kv = |key| json!({"key": key, "value": "v", "version": 1, "create_revision": 2, "mod_revision": 2, "lease": lease});
    let kvs = Vec::from_iter(keys.iter().map(kv));
    let text = String::from_iter(keys.iter().map(|key| format!("{key}\nv\n")));

    assert!(request(&member, "get k/ --prefix") == text);
    let limited = json!({ "count": 100, "kvs": kvs[..99], "revision": 2 });
    assert!(request(&member, "get k/ --prefix --limit 99 --json") == format!("{limited}\n"));

    let steps = "then get k/ --prefix\nget none\nget k/ --prefix\ndel none";
    let txn = |flags: &str| {
        output_with_input(&mut dkv_line(&format!("txn {flags} --endpoints {}", member.address)), steps).stdout
    };
    assert!(txn("") == format!("SUCCESS\n\n{text}\n\n{text}\n0\n").as_bytes());
    let responses = json!([{ "get": kvs }, { "get": [] }, { "get": kvs }, { "del": 0 }]);
    let object = json!({ "succeeded": true, "revision": 2, "responses": responses });
    assert!(txn("--json") == format!("{object}\n").as_bytes());

    assert!(parse(&request(&member, "lease timetolive 7 --keys --json"))["keys"] == json!(keys));
    assert!(request(&member, "lease timetolive 7 --keys").lines().skip(1).eq(&keys));

    let Paused { mut process, output, .. } = Paused::start("get k/ --prefix", member.port());
    drop(output);
    assert!(process.wait().success(), "a closed pipe is no failure");
}

#[tokio::test]
#[ignore = "gate"]
async fn a_get_that_breaks_off_prints_one_state_or_fails() {
    let member = start("");
    fill(&member.connect().await, "k", LARGE_KEYS, MIB).await;
    let current = || Ok(request(&member, "get k/ --prefix"));
    let put_and_compact = |key: &str| {
        let revision = &parse(&request(&member, &format!("put {key} new --json")))["revision"];
        request(&member, &format!("compact {revision}"));
    };

    let before = current();
    assert!(broken_get(&member, || member.put("k/last", "old")) == before, "the history has the revision");
    assert!(broken_get(&member, || put_and_compact("k/last")) == current(), "the printed keys are the same");
    let error = broken_get(&member, || put_and_compact("k/00000")).map(drop).expect_err("they have changed");
    assert!(error.contains("the output is incomplete"), "{error}");

    let get = Paused::start("get k/ --prefix --command-timeout 2s", member.port());
    drop(member);
    let error = get.finish().map(drop).expect_err("no member is left");
    assert!(error.contains("the output is incomplete"), "{error}");
}

#[tokio::test]
#[ignore = "gate"]
async fn a_get_continues_without_a_history_unless_the_printed_keys_have_changed() {
    for flags in ["--max-level 1", "--shards 2"] {
        let member = start(flags);
        fill(&member.connect().await, "k", LARGE_KEYS, MIB).await;
        let listed = broken_get(&member, || member.put("k/last", "new"));
        assert!(listed == Ok(request(&member, "get k/ --prefix")), "{flags}: {:?}", listed.err());
        let error = broken_get(&member, || member.put("k/00000", "new")).map(drop).expect_err(flags);
        assert!(error.contains("the output is incomplete"), "{flags}: {error}");
    }
}

#[tokio::test]
#[ignore = "gate"]
async fn a_watch_continues_in_the_middle_of_a_revision() {
    let member = start("");
    fill(&member.connect().await, "k", LARGE_KEYS, MIB).await;
    let revision = &parse(&request(&member, "del k/ --prefix --json"))["revision"];
    member.put("k/last", "new");

    let relay = Relay::to(member.port());
    let mut watch =
        Paused::start(&format!("watch k/ --prefix --prev-kv --json --rev {revision}"), relay.port);
    relay.reset();
    watch.read_lines(LARGE_KEYS);
    let keys = Vec::from_iter(watch.text.lines().map(|line| parse(line)["kv"]["key"].take()));
    let deleted = (0..LARGE_KEYS).map(|at| format!("k/{at:05}"));
    assert_eq!(keys, Vec::from_iter(deleted.chain(["k/last".to_owned()])));
}
