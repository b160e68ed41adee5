//! How the commands find their cluster and log in: contexts, variables, prompts and time limits.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::thread;

use nix::pty::openpty;
use nix::sys::termios::{LocalFlags, tcgetattr};

use super::{Node, dkv, words};
use crate::kit::{
    self, Member, Process, Scratch, eventually, free_address, make_certificates, output, parse, printed,
    succeed,
};

/// A command line that may start with variables. Its contexts are in `home`.
fn command(home: &Path, line: &str) -> Command {
    let mut command = dkv(home);
    let variables = Vec::from_iter(words(line).map_while(|word| word.split_once('=')));
    command.args(words(line).skip(variables.len())).envs(variables).env("HOME", home);
    command
}

#[track_caller]
fn expect(home: &Path, line: &str, code: i32, part: &str) {
    let output = output(&mut command(home, line));
    let text = printed(&output);
    assert!(output.status.code() == Some(code) && text.contains(part), "{line}: {}: {text}", output.status);
}

fn address(node: &Node) -> String {
    format!("127.0.0.1:{}", node.port)
}

fn protected(home: &Path) -> Node {
    let node = Node::start(home, "protected", "", &[]);
    for line in ["put k secret", "user add root:pw", "user grant-role root root", "auth enable"] {
        node.dkv(line);
    }
    node
}

#[test]
fn credentials_go_only_to_the_cluster_that_they_were_set_for() {
    let scratch = Scratch::new("contexts");
    let home = scratch.path();
    let node = protected(home);
    let at = address(&node);
    let down = free_address();
    let anonymous = "user name is empty";
    for (line, code, part) in [
        (&*format!("context set prod --endpoints {at} --user root"), 0, "Saved"),
        (&format!("context set guest --endpoints {at}"), 0, "Saved"),
        (&format!("context set down --endpoints {down}"), 0, "Saved"),
        ("context use down", 0, "down"),
        ("get k", 1, &down),
        ("DKV_ENDPOINTS= get k", 2, "DKV_ENDPOINTS is empty"),
        ("DKV_CONTEXT= get k", 2, "unset it to use context down"),
        ("DKV_CONTEXT=prod DKV_PASSWORD=pw get k", 0, "secret"),
        ("DKV_CONTEXT=down --context prod get k --password pw", 0, "secret"),
        (&format!("DKV_ENDPOINTS={at} DKV_USER=root:pw get k"), 0, "secret"),
        (&format!("get k --context prod --password pw --endpoints {down}"), 1, &down),
        ("DKV_CONTEXT=down DKV_PASSWORD=pw get k --context prod", 2, "with DKV_CONTEXT=prod"),
        ("DKV_PASSWORD=pw get k --context prod", 0, "secret"),
        ("DKV_PASSWORD=pw get k --context guest --user root", 0, "secret"),
        ("DKV_PASSWORD=wrong get k --context prod --password pw", 0, "secret"),
        ("DKV_PASSWORD=pw DKV_CACERT=x get k --context prod", 2, "ignoring DKV_CACERT, DKV_PASSWORD"),
        (&format!("DKV_ENDPOINT={down} DKV_PASSWORD=pw get k --context prod"), 2, "ignoring DKV_PASSWORD"),
        ("DKV_USERNAME=other DKV_PASSWORD=pw get k --context prod", 2, "ignoring DKV_PASSWORD"),
        ("DKV_PASSWORD=pw get k --context guest", 1, "ignoring DKV_PASSWORD"),
        ("DKV_USER=other DKV_PASSWORD=pw get k --context prod", 2, "ignoring DKV_USER, DKV_PASSWORD"),
        (&format!("DKV_ENDPOINTS={down} DKV_PASSWORD=pw get k --context prod"), 2, "ignoring DKV_PASSWORD"),
        ("get k --context prod", 2, "set DKV_PASSWORD, or pass --password"),
        (&format!("DKV_ENDPOINTS={down} DKV_USER=root:pw DKV_CACERT=x get k --context guest"), 1, anonymous),
        (&format!("DKV_CONTEXT=down DKV_USER=root:pw get k --endpoints {at}"), 1, anonymous),
        (&format!("DKV_CONTEXT=prod DKV_ENDPOINTS={at} get k"), 2, "both name a cluster"),
        ("get k --context prd", 2, "no context \"prd\""),
        ("DKV_CONTEXT=prd get k", 2, "no context"),
        ("DKV_CONTEXT=prd get --help", 0, "--context"),
        ("DKV_CONTEXT=prod\rDKV_PASSWORD=pw get k", 2, "DKV_CONTEXT has several lines"),
        ("context use prd", 2, "no context"),
        (&format!("DKV_ENDPOINT={at} put k v"), 2, "did you mean DKV_ENDPOINTS?"),
        (&format!("DKV_USERNAME=root get k --endpoints {at}"), 1, "did you mean DKV_USER?"),
        ("context use prod", 0, "prod"),
        ("DKV_PASSWORD=pw get k", 2, "ignoring DKV_PASSWORD"),
        (&format!("get k --endpoints {at}"), 1, anonymous),
        (&format!("doctor {at}"), 1, anonymous),
        (&format!("context set prod --endpoints {at}"), 0, "Replaced"),
        ("DKV_USER=root:pw get k", 1, anonymous),
        ("context remove prod", 0, "Removed"),
        ("context list --json", 0, "\"current\":null"),
    ] {
        expect(home, line, code, part);
    }
}

#[test]
fn every_command_that_connects_reads_the_context() {
    let scratch = Scratch::new("context-commands");
    let home = scratch.path();
    let source = Node::start(home, "source", "", &[]);
    let down = free_address();
    expect(home, &format!("context set down --endpoints {down}"), 0, "");
    let [import, takeover] =
        ["import", "takeover check"].map(|it| format!("{it} --from {}", address(&source)));
    for line in
        ["doctor", "snapshot save f", "top", "du", "bench get", "watch k", "lock l", &import, &takeover]
    {
        expect(home, &format!("DKV_CONTEXT=down {line}"), 1, &down);
    }
    expect(home, &format!("DKV_ENDPOINTS={down} doctor"), 1, &down);
}

#[test]
fn the_file_of_contexts_is_private_and_has_absolute_paths_and_no_password() {
    let scratch = Scratch::new("context-file");
    let home = scratch.path();
    make_certificates(home);
    let set = |name: &str| format!("context set {name} --endpoints {} --cacert certs/ca.crt", free_address());
    for mut writer in ["a", "b.c", "d"].map(|name| Process::start(name, &mut command(home, &set(name)))) {
        assert!(writer.wait().success());
    }
    expect(home, &set("a --user root:pw"), 2, "stores no password");
    expect(home, "context set a --endpoints 127.0.0.1", 2, "has no port");
    let file = home.join(".config/dkv/contexts.toml");
    assert_eq!(file.metadata().expect("the file exists").permissions().mode() & 0o777, 0o600);

    let text = fs::read_to_string(&file).expect("the file exists");
    fs::write(&file, format!("\u{feff}{}", text.replace('\n', " \r\n"))).expect("there is space");
    let listed = parse(&succeed(&mut command(home, "context list --json")));
    assert!(listed["contexts"][2]["cacert"].as_str().is_some_and(|path| path.starts_with('/')), "{listed}");
    for (text, error) in
        [("user = 'root'", "line 1: the context has no endpoints"), ("ca = '/x'", "line 2: ca is not")]
    {
        fs::write(&file, format!("[contexts.a]\n{text}")).expect("there is space");
        expect(home, &set("b"), 2, error);
    }
}

#[test]
fn a_password_is_read_as_people_save_or_type_it() {
    let scratch = Scratch::new("saved-passwords");
    let home = scratch.path();
    let node = protected(home);
    node.dkv("user add odd:'pw' --user root:pw");
    for (user, password) in
        [("root\r", "\u{feff}pw \r"), ("'root'", "\"pw\" # prod"), ("\"root:pw\"", ""), ("odd", "'pw'")]
    {
        let mut health = command(home, "endpoint health");
        health.env("DKV_ENDPOINTS", format!("\"{0}, {0}\" # prod\r", address(&node)));
        succeed(health.env("DKV_USER", user).env("DKV_PASSWORD", password));
    }
    node.refuses("get k --user root:'pw'", "authentication failed");

    for (typed, code) in [("pw\n", 0), ("pw\u{3}", 130)] {
        let pty = openpty(None, None).expect("there is a terminal");
        let mut keyboard = File::from(pty.master);
        let input = pty.slave.try_clone().expect("a descriptor is free");
        let mut get = Process::start("get", node.command("get k --user root").stdin(input));
        let echoes =
            || tcgetattr(&pty.slave).expect("it is a terminal").local_flags.contains(LocalFlags::ECHO);
        eventually("the prompt", || !echoes());
        keyboard.write_all(typed.as_bytes()).expect("the terminal is open");
        assert_eq!(get.wait().code(), Some(code));
        let mut shown = [0; 19];
        keyboard.read_exact(&mut shown).expect("the terminal is open");
        assert!(echoes() && shown == *b"Password of root: \r", "{shown:?}");
    }
}

#[test]
fn a_wrong_port_or_file_and_a_time_limit_are_named() {
    let scratch = Scratch::new("client-causes");
    let home = scratch.path();
    make_certificates(home);
    let [peers, metrics, silent] = [(); 3].map(|()| free_address());
    let flags = format!("--initial-cluster default={peers} --listen-metrics-urls http://{metrics}");
    let node = Node::launch(home, "data", &flags, &[]);
    node.await_ready();
    for wrong in [peers, metrics] {
        expect(home, &format!("get k --endpoints {wrong}"), 1, "not its peer or metrics port");
    }
    node.refuses("get k --cacert certs/ca.key", "holds a private key, but must hold the CA's certificate");
    node.refuses(
        "get k --cacert certs/ca.crt --cert certs/client.crt --key certs/a.key",
        "another certificate",
    );

    let _listener = TcpListener::bind(&silent).expect("the port is free");
    expect(home, &format!("--command-timeout 1s put k v --endpoints {silent}"), 1, "within 1 s:");
    node.refuses("get k --command-timeout 0s", "from 1ms");
    expect(home, "version", 0, env!("CARGO_PKG_VERSION"));
}

/// The kernel still accepts connections for a member that has just been killed.
#[test]
fn a_command_skips_an_endpoint_that_closes_its_connections() {
    let member = Member::in_memory("");
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let closing = listener.local_addr().expect("it listens").to_string();
    thread::spawn(move || {
        listener.incoming().flatten().for_each(|mut stream| drop(stream.read(&mut [0; 4096])))
    });

    let endpoints = format!("{closing},{}", member.address);
    assert_eq!(succeed(&mut kit::dkv(&["put", "key", "value", "--endpoints", &endpoints])), "OK\n");
    assert_eq!(succeed(&mut kit::dkv(&["get", "key", "--endpoints", &endpoints])), "key\nvalue\n");
}
