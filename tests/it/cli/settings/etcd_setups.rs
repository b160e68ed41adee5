//! Runs the setups in `tests/fixtures/etcd-setups`. Each starts a member under the name `etcd`, or must be refused.
//!
//! Empty lines separate the setups. The first line of each is its title, and the others are:
//!
//! | line | meaning |
//! |---|---|
//! | `-flag …` | arguments |
//! | `ETCD_NAME=value …` | variables |
//! | `> text` | a line of the file `db/config` |
//! | `files a b` | other files in the data directory `db`, which must stay as they are |
//! | `restart` | the directory has a member already |
//! | `logs text` | the log has this text once |
//! | `refused text` | the member does not start, and says this |
//!
//! `$C`, `$P`, `$M` and `$H` are free ports for clients, peers, metrics and HTTP. [`PHRASES`] has the other placeholders.

use std::fs;

use crate::kit::documents::read;
use crate::kit::etcd_link::dkv_as_etcd;
use crate::kit::{Member, SELDOM, Scratch, free_port, make_certificates, poll, run_in, succeed_in};

const PHRASES: [(&str, &str); 5] = [
    (
        "--$PLAIN",
        "--data-dir=db --listen-client-urls=http://$IP:$C --advertise-client-urls=http://$IP:$C \
         --listen-peer-urls=http://$IP:$P --initial-advertise-peer-urls=http://$IP:$P",
    ),
    (
        "--$CLIENT_TLS",
        "--cert-file=certs/a.crt --key-file=certs/a.key --trusted-ca-file=certs/ca.crt --client-cert-auth=true",
    ),
    (
        "--$PEER_TLS",
        "--peer-cert-file=certs/a.crt --peer-key-file=certs/a.key --peer-trusted-ca-file=certs/ca.crt \
         --peer-client-cert-auth=true",
    ),
    (
        "$TLS_KEYS",
        "cert-file: certs/a.crt, key-file: certs/a.key, trusted-ca-file: certs/ca.crt, client-cert-auth: true",
    ),
    ("$IP", "127.0.0.1"),
];

fn run_setup(setup: &str) {
    let scratch = Scratch::in_memory("etcd-setup");
    let ports = ["$C", "$P", "$M", "$H"].map(|name| (name, free_port().to_string()));
    let placeholders = PHRASES.into_iter().chain(ports.iter().map(|(name, port)| (*name, port.as_str())));
    let setup = placeholders.fold(setup.to_owned(), |text, (name, value)| text.replace(name, value));
    let after = |prefix: &'static str| setup.lines().filter_map(move |line| line.strip_prefix(prefix));
    let words = |prefix: &'static str| {
        setup.lines().filter(move |line| line.starts_with(prefix)).flat_map(str::split_whitespace)
    };

    let directory = scratch.join("db");
    fs::create_dir(&directory).expect("there is space");
    if after("restart").next().is_some() {
        Member::alone(&directory, &[]).put("key", "earlier");
    }
    let config = Vec::from_iter(after("> ")).join("\n");
    let mut files = Vec::from_iter(words("files ").skip(1).map(|name| (name, "mine")));
    files.push(("config", &config));
    for (name, text) in &files {
        fs::write(directory.join(name), text).expect("there is space");
    }
    let clients = format!("127.0.0.1:{}", ports[0].1);
    let mut connection = format!("--endpoints={clients}");
    if setup.contains("certs/") {
        make_certificates(scratch.path());
        connection += " --cacert=certs/ca.crt --cert=certs/client.crt --key=certs/client.key";
    }

    let mut command = dkv_as_etcd(scratch.path());
    command.args(words("-")).envs(words("ETCD_").filter_map(|word| word.split_once('=')));
    let mut member = Member::spawn(&mut command, clients);
    let mut serves = false;
    poll(SELDOM, &setup, || {
        serves = run_in(scratch.path(), &format!("get key {connection}")).0 == Some(0);
        serves || member.process.0.try_wait().expect("the process is a child").is_some()
    });
    if serves {
        succeed_in(scratch.path(), &format!("put key value {connection}"));
        member.signal("-TERM");
    }
    let (_, log) = member.await_exit();
    assert_eq!(serves, after("refused ").next().is_none(), "{setup}\n{log}");
    for text in after("logs ").chain(after("refused ")) {
        assert_eq!(log.matches(text).count(), 1, "{text}\n{setup}\n{log}");
    }
    for (name, text) in files {
        assert_eq!(fs::read_to_string(directory.join(name)).ok().as_deref(), Some(text), "{setup}");
    }
}

#[test]
fn the_settings_of_distributions_and_charts_start_a_member() {
    read("tests/fixtures/etcd-setups/distributions.txt").split("\n\n").for_each(run_setup);
}

#[test]
fn what_etcd_tolerates_gets_at_most_a_warning() {
    read("tests/fixtures/etcd-setups/tolerated.txt").split("\n\n").for_each(run_setup);
}

#[test]
fn what_could_weaken_security_or_lose_data_is_refused() {
    read("tests/fixtures/etcd-setups/refused.txt").split("\n\n").for_each(run_setup);
}
