//! The usual mistakes of a first day get their cause, and what dkv prints can be followed.

use std::fs;
use std::io::{self, Write};
use std::net::TcpListener;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::process::Stdio;
use std::thread;

use crate::kit::etcd::etcd_version;
use crate::kit::programs::{has, program};
use crate::kit::{
    Dkv, Guard, Member, Up, await_cluster, dkv, dkv_path, eventually, free_address, get, parse, port_of,
    printed, run,
};

fn peer_tls(directory: &str, name: &str, trusted: &str) -> String {
    format!(
        "--peer-cert-file {directory}/{name}.crt --peer-key-file {directory}/{name}.key --peer-trusted-ca-file {trusted}/ca.crt"
    )
}

/// The address of a service that greets every connection with these bytes, and keeps it open.
fn other_service(greeting: &'static [u8]) -> String {
    let address = free_address();
    let listener = TcpListener::bind(&address).expect("the port is free");
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            thread::spawn(move || {
                stream.write_all(greeting).and_then(|()| io::copy(&mut stream, &mut io::sink()))
            });
        }
    });
    address
}

#[test]
#[ignore = "gate"]
fn each_unreachable_peer_is_logged_once_with_its_cause() {
    let dkv = Dkv::new("first-day-peers");
    dkv.succeed("cert quic=127.0.0.1");
    let quic = format!("--peer-transport quic {}", peer_tls("certs", "quic", "certs"));
    let members = [("tcp", "", "it gave no answer"), ("quic", &quic, "the remote end uses plain text")].map(
        |(name, flags, wrong_service)| {
            let peers = [
                (free_address(), "connection refused"),
                // The resolver refuses so long a label without asking a server.
                (format!("{}.invalid:2380", "x".repeat(64)), "cannot resolve the host name"),
                (other_service(b"HTTP/1.1 400 Bad Request\r\n\r\n"), wrong_service),
                (other_service(&[0, 0, 0, 4, 0, 0, 0, 0, 0]), wrong_service),
                (other_service(b""), "timed out"),
            ];
            let list =
                String::from_iter(peers.iter().enumerate().map(|(at, (peer, _))| format!(",p{at}={peer}")));
            let flags = format!("--initial-cluster {name}={}{list} {flags}", free_address());
            (name, peers, dkv.serve(name, &flags, &[]))
        },
    );
    for (name, peers, _) in &members {
        let warnings =
            peers.each_ref().map(|(peer, cause)| format!("cannot connect to peer {peer}: {cause}"));
        warnings.iter().for_each(|warning| dkv.await_log(name, warning));
        let log = dkv.log(name);
        assert!(warnings.iter().all(|warning| log.matches(warning).count() == 1), "{log}");
    }
}

#[test]
#[ignore = "gate"]
fn a_member_that_its_peers_cannot_reach_is_told_so() {
    let dkv = Dkv::new("first-day-unreached");
    let [seed, wrong_for_founder, wrong_for_joiner] = [(); 3].map(|()| free_address());
    let cluster = format!("--initial-cluster a={seed},b={},c={wrong_for_founder}", free_address());
    let a = dkv.serve("a", &cluster, &[]);
    let _b = dkv.serve("b", &cluster, &[]);
    await_cluster([&a]);
    dkv.request(&a, "config set open-join on");

    let start = |directory: &str, flags: &str| {
        let clients = free_address();
        let listen = format!("--listen-peer-urls {} --listen-client-urls {clients}", free_address());
        let line = format!("serve --name c --data-dir {directory} {flags} {listen}");
        Member::spawn(&mut dkv.command(&line), &clients)
    };
    // A founder knows its peers, so it opens the connections for them. They report that their dials fail.
    let mut founder = start("founder", &cluster);
    founder.await_log("following leader");
    dkv.await_log("a", &format!("cannot connect to peer {wrong_for_founder}"));
    drop(founder);

    let replace = format!("--replace --join {seed} --initial-advertise-peer-urls {wrong_for_joiner}");
    start("joiner", &replace).await_log_parts(&["has received nothing from its peers", &wrong_for_joiner]);
    assert!(!dkv.log("a").contains("has received nothing"), "{}", dkv.log("a"));
}

#[test]
fn a_joiner_from_another_ca_is_told_so() {
    let dkv = Dkv::new("first-day-ca");
    dkv.succeed("cert --directory ours a=127.0.0.1");
    dkv.succeed("cert --directory theirs b=127.0.0.1");
    let [seed, own, clients] = [(); 3].map(|()| free_address());
    let _a = dkv.serve(
        "a",
        &format!("--peer-transport quic --initial-cluster a={seed} {}", peer_tls("ours", "a", "ours")),
        &[],
    );
    for (trusted, end) in [("theirs", "remote"), ("ours", "local")] {
        let tls = peer_tls("theirs", "b", trusted);
        let line = format!(
            "serve --name b --join {seed} --listen-peer-urls {own} --listen-client-urls {clients} {tls}"
        );
        Member::spawn(&mut dkv.command(&line), &clients)
            .await_log(&format!("The {end} certificate is from another CA"));
        let added =
            format!("--data-dir added --initial-cluster-state existing --initial-cluster a={seed},b={own}");
        let error = printed(&dkv.run(&format!(
            "serve --name b {added} --peer-transport quic --listen-client-urls {clients} {tls}"
        )));
        assert!(error.contains(&format!("The {end} certificate is from another CA")), "{error}");
    }
}

#[test]
fn the_commands_that_restore_and_recover_print_start_the_member() {
    let dkv = Dkv::new("first-day-printed");
    let peer = free_address();
    let old = dkv.serve("a", &format!("--initial-cluster a={peer}"), &[]);
    dkv.request(&old, "put key value");
    dkv.request(&old, "snapshot save saved");
    dkv.await_log("a", &format!("at feature level {}", dkv::machine::Level::LATEST));
    assert!(!dkv.log("a").contains("roll back"), "a new cluster has no earlier release");
    drop(old);

    let restore = "snapshot restore saved --name a --initial-cluster-token second";
    for line in [
        &format!("{restore} --data-dir 'new data' --initial-cluster a={peer}"),
        "recover 'new data' --force-new-cluster --yes",
    ] {
        let advice = printed(&dkv.run(line));
        let serve = advice.lines().find_map(|line| line.strip_prefix("  dkv ")).expect(&advice);
        assert!(serve.contains("--name a "), "{advice}");
        let clients = free_address();
        let member = Member::launch(dkv.command(serve).env("DKV_LISTEN_CLIENT_URLS", &clients), &clients);
        assert_eq!(dkv.request(&member, "get key"), "key\nvalue\n");
    }
    let advice = printed(&dkv.run(&format!("{restore} --initial-cluster a=https://{peer}")));
    assert!(advice.contains("needs its certificates") && !advice.contains("dkv serve"), "{advice}");
}

#[test]
fn a_member_that_was_restored_differently_is_told_so() {
    let dkv = Dkv::new("first-day-mismatch");
    let old = dkv.serve("old", &format!("--initial-cluster old={}", free_address()), &[]);
    dkv.request(&old, "put key value");
    dkv.request(&old, "snapshot save saved");
    let cluster =
        format!("--initial-cluster a={},b={} --initial-cluster-token new", free_address(), free_address());
    let _members = [("a", ""), ("b", "--bump-revision 9")].map(|(name, bump)| {
        dkv.succeed(&format!("snapshot restore saved --name {name} --data-dir {name} {cluster} {bump}"));
        dkv.serve(name, "", &[])
    });
    dkv.await_log("b", "restore the member that differs again");
}

#[test]
fn variables_lose_their_quotes_and_comments_and_sizes_have_units() {
    let dkv = Dkv::new("first-day-variables");
    let clients = free_address();
    let cluster = format!("'a={}' # alone", free_address());
    let variables = [
        ("ETCD_NAME", "\"a\"\r"),
        ("ETCD_DATA_DIR", "data "),
        ("ETCD_INITIAL_CLUSTER", &cluster),
        ("ETCD_QUOTA_BACKEND_BYTES", "8MB  # small"),
        ("DKV_QUOTA_BACKEND_BYTES", "\"\""),
    ];
    let line = format!("serve --listen-client-urls {clients} --max-request-bytes 2MiB --record-bytes 1TB");
    let start = || Member::launch(dkv.command(&line).envs(variables), &clients);
    assert_eq!(start().metric("etcd_server_quota_backend_bytes"), 8_000_000);

    // An earlier release has taken the name of the directory literally.
    fs::rename(dkv.path("data"), dkv.path("data ")).expect("the member has created the directory");
    start().await_log_parts(&["ETCD_DATA_DIR has", "they count as part of it"]);
    assert!(!dkv.path("data").exists());
}

#[test]
fn a_directory_that_the_member_may_not_write_gets_a_remedy() {
    if !has("setpriv") {
        return;
    }
    let dkv = Dkv::new("first-day-access");
    let closed = dkv.path("closed");
    fs::create_dir(&closed).expect("there is space");
    fs::set_permissions(&closed, PermissionsExt::from_mode(0o500)).expect("the test owns it");
    let is_root = closed.metadata().expect("it exists").uid() == 0;
    let clients = free_address();
    let serve = |flags: &str| {
        let mut command = program("setpriv");
        command.args(is_root.then_some("--bounding-set=-dac_override")).current_dir(dkv.path("."));
        command.args([dkv_path(), "serve", "--listen-client-urls", &clients]).args(flags.split(' '));
        command
    };
    let error = run(&mut serve("--data-dir closed/data")).expect_err("it cannot create the directory");
    assert!(error.contains("chown -R"), "{error}");
    let mut member =
        Member::launch(&mut serve("--data-dir data --backup-to closed --backup-interval 1s"), &clients);
    member.await_log_parts(&["the backup to", "chown -R"]);
}

#[test]
#[ignore = "gate"]
fn up_announces_a_cluster_that_has_a_leader_and_replaces_a_lost_member() {
    let mut up = Up::start("first-day");
    for endpoint in &up.endpoints {
        assert!(get(port_of(endpoint), "/metrics").text().contains("\netcd_server_has_leader 1"));
    }
    up.dkv(&["put", "key", "value"]);
    up.stop();
    fs::remove_dir_all(up.data.join("n3")).expect("the directory exists");
    let mut mistyped = dkv(&["up", "--replace", "--ports", &up.port.to_string(), "--data"]);
    assert!(run(mistyped.arg(up.data.join("typo"))).is_err_and(|error| error.contains("no cluster to join")));
    up.begin_with(up.port, &["--replace"]);
    let mut read = dkv(&["get", "key", "--endpoints", &up.endpoints[2]]);
    assert_eq!(eventually("n3 serves", || run(&mut read)), "key\nvalue\n");
}

#[test]
#[ignore = "gate"]
fn the_doctor_calls_etcd_by_its_name() {
    if etcd_version().is_none() {
        return;
    }
    let dkv = Dkv::new("first-day-etcd");
    let [clients, peers] = [(); 2].map(|()| format!("http://{}", free_address()));
    let mut etcd = program("etcd");
    etcd.args(["--listen-client-urls", &clients, "--advertise-client-urls", &clients]);
    etcd.args(["--listen-peer-urls", &peers, "--data-dir"]).arg(dkv.path("etcd"));
    let _etcd = Guard::spawn(etcd.stderr(Stdio::null()));
    let report =
        parse(&eventually("etcd is well", || run(&mut dkv.command(&format!("doctor --json {clients}")))));
    assert_eq!(report["findings"][0]["problem"], "not-dkv");
    assert!(report["levels"].is_null() && report["engines"][0].is_null(), "{report}");
}
