//! A member takes etcd's flags and its YAML file, and can run under etcd's name.

#[path = "../../../../src/cli/settings/etcd.rs"]
mod table;

use std::fs;
use std::io::{Read, Write};
use std::process::Command;

use dkv::api::messages::Request;
use tonic::Code;
use tonic::transport::Endpoint;

use self::table::{FLAGS, GATES, Treatment, stable, treatment};
use crate::kit::documents::{assert_generated, read};
use crate::kit::etcd::{REFERENCE, etcd_version};
use crate::kit::etcd_link::dkv_as_etcd;
use crate::kit::grpc::{ask, assert_refused};
use crate::kit::programs::{has, program};
use crate::kit::requests::{prefix, put, txn};
use crate::kit::{
    Member, Scratch, await_cluster, await_ready, dkv, free_address, free_port, make_certificates, port_of,
    serve_command, succeed, try_http,
};

fn flags_in(help: &str) -> Vec<&str> {
    help.lines().filter_map(|line| line.trim().strip_prefix("--")?.split([' ', '[']).next()).collect()
}

#[track_caller]
fn assert_stops(command: &mut Command, code: i32, expected: &str) {
    let (status, log) = Member::try_launch(command, String::new()).err().expect(expected);
    assert!(status.code() == Some(code) && log.contains(expected), "{command:?}: {status}: {log}");
}

/// The output of a command that must succeed.
#[track_caller]
fn answer(member: &Member, line: &str) -> String {
    member.request(&Vec::from_iter(line.split(' ')))
}

#[test]
fn the_table_has_every_flag_of_etcd_and_ignores_none_about_security() {
    let Some(version) = etcd_version() else { return };
    let output = program("etcd").arg("--help").output().expect("etcd runs");
    let help = String::from_utf8([output.stdout, output.stderr].concat()).expect("the output is UTF-8");
    assert!(flags_in(&help).len() > 70, "{help}");
    for section in help.split("\n\n") {
        // A later release may add flags, which dkv refuses.
        for flag in
            flags_in(section).into_iter().filter(|flag| version <= REFERENCE || treatment(flag).is_some())
        {
            let is_security = section.starts_with("Security:") || section.starts_with("Auth:");
            assert!(
                !(matches!(treatment(flag).expect(flag), Treatment::Ignored(_)) && is_security),
                "{flag}"
            );
        }
    }
}

#[test]
fn the_table_agrees_with_the_help_and_the_manual() {
    let help = succeed(&mut dkv(&["serve", "--help"]));
    let mut own = Vec::from_iter(flags_in(&help).into_iter().map(stable));
    assert_eq!(own[..3], ["name", "data-dir", "listen-client-urls"]);
    own.push("feature-gates");
    let mut rows = Vec::new();
    for (names, expected) in FLAGS {
        for name in names.split(' ') {
            assert_eq!(treatment(name), Some(*expected), "{name} is listed twice");
            assert_eq!(own.contains(&stable(name)), *expected == Treatment::Works, "{name}");
        }
        let effect = match expected {
            Treatment::Works => "works".to_owned(),
            Treatment::Ignored(reason) => format!("notice: {reason}"),
            Treatment::OnlyAtRestart { advice } => {
                format!("notice at a restart, and otherwise refused: {advice}")
            }
            Treatment::Refused { unless: None, advice } => format!("refused: {advice}"),
            Treatment::Refused { unless: Some(value), advice } => {
                format!("refused unless `{value}`: {advice}")
            }
        };
        rows.push(format!("| `--{}` | {effect} |", names.replace(' ', "`, `--")));
    }
    let mut gates = Vec::new();
    for (gate, flag) in GATES {
        assert!(treatment(flag).is_some(), "{flag}");
        gates.push(format!("| `{gate}` | `--{flag}` |"));
    }
    let rows = rows.join("\n");
    let gates = gates.join("\n");
    let page = format!(
        "<!-- Generated from the table of flags by `UPDATE_GOLDENS=1 cargo test --test it etcd_flags`. -->

# etcd's flags

`dkv serve` takes etcd's command line, its `ETCD_*` variables and its YAML file. The table has every flag in the help of
etcd 3.4 and 3.5.30. It also has those of 3.6 and 3.7, which were read in its source and its manual. The prefix
`experimental-` is optional. A few flags that work [behave differently](etcd-differences.md).

A notice is one warning in the log at startup, and the flag has no other effect. A refused flag stops the member with
status 2, unless its value is empty. A flag about security either works or is refused.

| Flags | In dkv |
|---|---|
{rows}

A `--bcrypt-cost` below 10 or above 31 gets a notice. So do `--ca-file` and `--peer-ca-file` beside their successors.

These gates in `--feature-gates=GATE=true,…` stand for flags. Any other is an [unknown
setting](configuration.md#unknown-settings).

| Gate | Flag |
|---|---|
{gates}
"
    );
    assert_generated("docs/reference/etcd-flags.md", &page);
}

#[test]
fn a_refusal_is_the_same_for_a_flag_a_variable_and_a_key() {
    let scratch = Scratch::new("refused-flags");
    let clients = free_address();
    let peers = free_address();
    let member = || serve_command(scratch.path(), &clients, &peers);
    for (names, treatment) in FLAGS {
        let (Treatment::Refused { advice, .. } | Treatment::OnlyAtRestart { advice }) = treatment else {
            continue;
        };
        for name in names.split(' ') {
            assert_stops(member().arg(format!("--{name}=x")), 2, advice);
            assert_stops(
                member().env(format!("ETCD_{}", name.replace('-', "_").to_uppercase()), "x"),
                2,
                advice,
            );
            fs::write(scratch.join("file"), format!("{name}: x")).expect("there is space");
            assert_stops(member().arg("--config-file=file"), 2, advice);
        }
    }
    for (flag, expected) in [
        ("--feature-gates=StrictTLS=true", "may be about security"),
        ("--experimental-peer-auth", "may be about security"),
        ("--feature-gates=Other", "is not GATE=true"),
        ("--certfile=a.crt", "--cert-file"),
    ] {
        assert_stops(member().arg(flag), 2, expected);
    }
    for (text, expected) in [
        ("peer-transport-security:\n  certfile: a", "line 2: peer-certfile: there is no such setting"),
        ("peer-transport-security:\n  cert-file: a", "--peer-key-file"),
        ("client-transport-security: {client-cert-auth: yes}", "--cert-file"),
        ("name: &a soon\nheartbeat-interval: *a", "line 2: heartbeat-interval: invalid value 'soon'"),
        ("max-request-bytes = 10485761", "1..=10485760"),
        ("max-txn-ops = 16385", "1..=16384"),
        ("watch-progress-notify-interval = '5us'", "invalid value '5us'"),
        ("name: {a: b}", "line 1: name: the value must be"),
    ] {
        fs::write(scratch.join("file"), text).expect("there is space");
        assert_stops(member().arg("--config-file=file"), 2, expected);
    }
}

#[test]
fn the_sample_file_starts_a_member_however_it_was_saved() {
    let scratch = Scratch::new("sample-file");
    let clients = format!("localhost:{}", free_port());
    let text = read("tests/fixtures/etcd.conf.yml").replace("localhost:2379", &clients);
    let text = text.replace("localhost:2380", &format!("localhost:{}", free_port()));
    let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    let utf16 = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for bytes in [[b"# caf\xe9\n", text.as_bytes()].concat(), text.into_bytes(), windows.into_bytes(), utf16]
    {
        fs::write(scratch.join("etcd.conf"), bytes).expect("there is space");
        let member = Member::launch(
            dkv_as_etcd(scratch.path()).args(["--config-file", "etcd.conf", "--log-format=text"]),
            &clients,
        );
        assert_eq!(answer(&member, "put k v"), "OK\n");
        member.signal("-TERM");
        let (_, log) = member.await_exit();
        assert_eq!(log.matches("ignoring etcd.conf").count(), 11, "{log}");
    }
    assert!(scratch.join("default.etcd").is_dir());
}

#[test]
fn a_link_named_etcd_takes_the_spellings_of_etcd() {
    let scratch = Scratch::new("etcd-link");
    let clients = free_address();
    let peers = free_address();
    assert!(succeed(dkv_as_etcd(scratch.path()).arg("--version")).starts_with("etcd Version: 3.7."));
    let replaced = free_port();
    let http = free_port();
    let line = format!(
        "-name x --name=a -listen-client-urls=http://127.0.0.1:{replaced} --listen-client-urls http://{clients} \
         --listen-client-http-urls http://127.0.0.1:{http} -initial-advertise-peer-urls {peers} -enable-pprof \
         --enable-pprof=true --proxy=F --cert-file= --log-outputs log,stderr"
    );
    let mut command = dkv_as_etcd(scratch.path());
    command.args(line.split(' ')).envs([("ETCD_ENABLE_PPROF", "1"), ("ETCD_ELECTION_TIMEOUT", "500\r")]);
    let mut member = Member::launch(&mut command, &clients);
    member.await_log("a: ready to serve client requests");
    // The client port serves only gRPC, so the member is probed at the other one.
    await_ready(http);
    assert_eq!(member.try_request(&["put", "k", "v"]).as_deref(), Ok("OK\n"));
    let grpc = port_of(&clients);
    let codes = [replaced, grpc, http].map(|port| try_http(port, "GET /version", "", "").map(|it| it.status));
    assert_eq!(codes, [None, Some(404), Some(200)]);
    let log = fs::read_to_string(scratch.join("log")).expect("the member writes it");
    assert_eq!(log.matches("ignoring").count(), 1, "{log}");
}

#[test]
fn clients_connect_over_unix_sockets() {
    if !has("etcdctl") {
        return;
    }
    let scratch = Scratch::new("unix-sockets");
    let peers = free_address();
    make_certificates(scratch.path());
    let mut command = serve_command(scratch.path(), "unix://plain:0,unixs://127.0.0.1:0", &peers);
    command.args(["--cert-file=certs/a.crt", "--key-file=certs/a.key", "--engine=disk"]);
    // A member that is killed leaves its sockets behind.
    drop(Member::launch(&mut command, ""));
    let member = Member::launch(&mut command, "");
    for path in ["plain:0", "certs/ca.crt"] {
        assert_stops(
            &mut serve_command(scratch.path(), &format!("unix://{path}"), &free_address()),
            1,
            "already in use",
        );
    }
    let etcdctl = |line: &str| {
        let long_timeouts = ["--dial-timeout=60s", "--command-timeout=60s"];
        succeed(program("etcdctl").args(long_timeouts).args(line.split(' ')).current_dir(scratch.path()))
    };
    assert_eq!(etcdctl("--endpoints=unix://plain:0 put k v"), "OK\n");
    assert_eq!(etcdctl("--endpoints=unixs://127.0.0.1:0 --cacert=certs/ca.crt get k"), "k\nv\n");
    member.stop();
    assert!(!scratch.join("plain:0").exists());
}

/// Member `b` keeps the default limits. It reaches `a` at the second of its peer listeners.
#[tokio::test]
async fn a_member_applies_what_another_accepted_under_raised_limits() {
    let scratch = Scratch::new("raised-limits");
    let [a, unused, b] = [(); 3].map(|()| free_address());
    let cluster = format!("--initial-cluster=a={a},a={unused},b={b}");
    let raised =
        format!("--name=a --listen-peer-urls={unused},{a} --max-request-bytes=10485760 --max-txn-ops=500");
    let members = [(format!("{unused},{a}"), &*raised), (b, "--name=b")].map(|(peers, flags)| {
        let clients = free_address();
        Member::launch(
            serve_command(scratch.path(), &clients, &peers).arg(&cluster).args(flags.split(' ')),
            &clients,
        )
    });
    await_cluster(&members);
    let connect = |member: &Member| Endpoint::from_shared(format!("http://{}", member.address));
    let [a, b] = members.each_ref().map(|member| connect(member).expect("the URL is valid").connect_lazy());
    let wide = |count| txn((0..count).map(|at| Request::Put(put(&format!("k{at}"), 1))));
    for (channel, ops, bytes) in [(&a, 501, 10 << 20), (&b, 129, 3 << 19)] {
        assert_refused(
            ask(channel, "KV/Txn", &wide(ops)).await,
            Code::InvalidArgument,
            "too many operations",
        );
        assert_refused(
            ask(channel, "KV/Put", &put("large/key", bytes)).await,
            Code::InvalidArgument,
            "too large",
        );
    }
    let bytes = (10 << 20) - 32;
    ask(&a, "KV/Txn", &wide(500)).await.expect("the request is within the limits");
    ask(&a, "KV/Put", &put("large/key", bytes)).await.expect("the request is within the limits");
    assert!(ask(&b, "KV/Range", &prefix("large")).await.expect("replies may be large") > bytes);
    assert_eq!(answer(&members[1], "get k --prefix").lines().count(), 2 * 500);
}

#[test]
fn the_limit_on_streams_reaches_the_client() {
    const MAX_CONCURRENT_STREAMS: u8 = 3;
    let scratch = Scratch::new("stream-limit");
    let clients = free_address();
    let peers = free_address();
    for (flag, expected) in [("7", 7_u32), ("4294967295", 8192)] {
        let _member = Member::launch(
            serve_command(scratch.path(), &clients, &peers).args(["--max-concurrent-streams", flag]),
            &clients,
        );
        let mut stream = std::net::TcpStream::connect(&clients).expect("the member listens");
        stream.set_read_timeout(Some(std::time::Duration::from_secs(60))).expect("the connection is open");
        stream
            .write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0")
            .expect("the connection is open");
        let mut header = [0; 9];
        stream.read_exact(&mut header).expect("the member sends its settings");
        let mut settings = vec![0; header[2].into()];
        stream.read_exact(&mut settings).expect("the frame is complete");
        let limit = settings.chunks(6).find(|setting| setting[1] == MAX_CONCURRENT_STREAMS);
        assert_eq!(limit.expect("there is a limit")[2..], expected.to_be_bytes());
    }
}

#[test]
#[ignore = "gate"]
fn a_new_cluster_is_forced_once_even_if_the_flag_stays() {
    let scratch = Scratch::new("force-new-cluster");
    let [a, b, c] = [(); 3].map(|()| free_address());
    let member = |peers: &str, flags: &str| {
        let clients = free_address();
        Member::launch(serve_command(scratch.path(), &clients, peers).args(flags.split(' ')), &clients)
    };
    let plain = format!("--initial-cluster=a={a},b={b} --name=b");
    let forced = format!("{plain} --force-new-cluster");
    let peers = |member: &Member| {
        assert_eq!(answer(member, "get k"), "k\nv\n");
        let list = answer(member, "member list");
        [&a, &b, &c].map(|address| list.contains(address))
    };
    let lost = member(&a, &format!("{plain} --name=a"));
    let survivor = member(&b, &forced);
    answer(&survivor, "put k v");
    drop(survivor);
    assert_eq!(peers(&member(&b, &forced)), [true, true, false], "the flag was there from the start");
    drop((lost, member(&b, &plain)));

    let survivor = member(&b, &forced);
    assert_eq!(peers(&survivor), [false, true, false]);
    answer(&survivor, "config set open-join on");
    let joined = member(&c, &format!("--name=c --join={b}"));
    assert_eq!(peers(&joined), [false, true, true]);
    drop(survivor);
    let mut survivor = member(&b, &forced);
    survivor.await_log("ignoring --force-new-cluster");
    assert_eq!(peers(&survivor), [false, true, true]);
}
