//! Tests a server's TLS certificates, health probes, metrics and logs as an operator uses them.

use std::collections::BTreeMap;
use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use crate::kit::programs::{has, program};
use crate::kit::{
    Cluster, Member, Scratch, Up, dkv, eventually, free_port, http, move_leader, parse, port_of, succeed,
};

/// Asserts that a command fails, and that its standard error contains `reason`.
fn assert_refused(command: &mut Command, reason: &str) {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && stderr.contains(reason), "{command:?}: {stderr}");
}

/// The status of a plain HTTP/1.1 response, and its text with the headers.
fn get(address: &str, path: &str, headers: &str) -> (u16, String) {
    let response = http(port_of(address), &format!("GET {path} HTTP/1.1"), headers, "");
    let status = response.status;
    let head = response.head.clone();
    (status, format!("{head}\r\n{}", response.text()))
}

/// Starts the member `name`, whose flags make it serve clients on `address`. It does not wait for the member.
fn spawn_member(name: &str, address: &str, flags: &[String]) -> Member {
    let directory = Scratch::in_memory(name);
    let mut serve = dkv(&["serve", "--name", name, "--data-dir"]);
    Member::spawn(serve.arg(directory.path()).args(flags), address).owning(directory)
}

#[test]
#[ignore = "gate"]
fn a_cluster_speaks_tls_with_clients_that_have_a_certificate() {
    let up = Up::start_with("tls", &["--tls"]);
    assert_eq!(up.dkv(&["put", "secret", "1"]), "OK\n");
    assert_eq!(up.dkv(&["get", "secret"]), "secret\n1\n");
    let member = &up.endpoints[0];
    let authority = &up.credentials[..2];
    assert_refused(&mut dkv(&["get", "secret", "--endpoints", member]), "this port requires TLS");
    assert_refused(dkv(&["get", "secret", "--endpoints", member]).args(authority), "a client certificate");
    assert_refused(&mut dkv(&["get", "secret", "--endpoints", &format!("https://{member}")]), "--cacert");
    let (status, response) = get(member, "/health", "");
    assert!(status == 400 && response.contains("this port requires TLS"), "{response}");

    if has("curl") {
        let curl = |arguments: &[String]| {
            let mut curl = program("curl");
            curl.args(["--silent", "--show-error", "--fail-with-body"])
                .arg(format!("https://{member}/readyz"));
            curl.args(arguments);
            curl
        };
        assert_eq!(succeed(&mut curl(&up.credentials)), "ok\n");
        assert_refused(&mut curl(authority), "curl: ");
    }
    if !has("etcdctl") {
        return;
    }
    let output = up.etcdctl(&["get", "secret"]);
    assert_eq!(String::from_utf8_lossy(&output.stdout), "secret\n1\n", "{output:?}");
    // etcdctl finds the members by their advertised URLs, so these must use https.
    let output = up.etcdctl(&["endpoint", "health", "--cluster"]);
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn nobody_joins_without_a_certificate_of_the_members() {
    let certificates = Scratch::in_memory("certificates");
    let [ours, theirs] = ["ours", "theirs"].map(|name| certificates.join(name).display().to_string());
    let hosts = ["a=127.0.0.1", "b=127.0.0.1", "c=127.0.0.1"];
    for directory in [&ours, &theirs] {
        succeed(dkv(&["cert", "--directory", directory]).args(hosts));
    }
    let names = ["a", "b", "c"];
    let peers = names.map(|_| free_port());
    let clients = names.map(|_| free_port());
    let start = |at: usize, certificate: Option<String>| {
        let scheme = if certificate.is_some() { "https" } else { "http" };
        let members =
            names.iter().zip(peers).map(|(name, port)| format!("{name}={scheme}://127.0.0.1:{port}"));
        let mut arguments = vec![
            format!("--initial-cluster={}", members.collect::<Vec<_>>().join(",")),
            format!("--listen-client-urls=127.0.0.1:{}", clients[at]),
        ];
        arguments.extend(certificate.into_iter().flat_map(|certificate| {
            [
                format!("--peer-cert-file={certificate}.crt"),
                format!("--peer-key-file={certificate}.key"),
                format!("--peer-trusted-ca-file={ours}/ca.crt"),
                "--peer-client-cert-auth".to_owned(),
            ]
        }));
        let mut member = spawn_member(names[at], &format!("127.0.0.1:{}", clients[at]), &arguments);
        member.process.await_output("serves clients on").expect("the member starts");
        member
    };
    let _members = [0, 1].map(|at| start(at, Some(format!("{ours}/{}", names[at]))));
    let [first, outsider] = [clients[0], clients[2]].map(|port| format!("127.0.0.1:{port}"));
    assert_eq!(succeed(&mut dkv(&["put", "a", "1", "--endpoints", &first])), "OK\n");
    for (certificate, reason) in [
        (Some(format!("{theirs}/c")), "received fatal alert"),
        (Some(format!("{ours}/client")), "its certificate is one for clients alone"),
        (None, "members there speak TLS"),
    ] {
        let mut member = start(2, certificate);
        member.await_log_parts(&["cannot connect to peer ", &format!(": {reason}")]);
        let (status, response) = get(&outsider, "/readyz", "");
        assert!(
            status == 503 && response.contains("[-]linearizable_read failed: etcdserver: no leader"),
            "{response}"
        );
        assert_eq!(get(&outsider, "/livez", "").0, 200);
    }
}

/// A paused server accepts connections, but never finishes a handshake.
#[test]
#[ignore = "gate"]
fn who_never_ends_a_handshake_holds_up_nobody() {
    let certificates = Scratch::in_memory("handshakes");
    let directory = certificates.path().display().to_string();
    succeed(&mut dkv(&["cert", "--directory", &directory, "a=127.0.0.1"]));
    let silent = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let silent = silent.local_addr().expect("the socket is bound").to_string();
    let [authority, certificate, key] =
        ["ca.crt", "client.crt", "client.key"].map(|name| format!("{directory}/{name}"));
    let credentials = ["--cacert", &authority, "--cert", &certificate, "--key", &key];
    for command in [&["doctor", &silent][..], &["get", "key", "--endpoints", &silent]] {
        let output = dkv(command).args(credentials).output().expect("the program exists");
        let stderr = String::from_utf8_lossy(&output.stderr);
        let stdout = String::from_utf8_lossy(&output.stdout);
        assert_eq!(output.status.code(), Some(1), "{stderr}");
        assert!(format!("{stderr}{stdout}").contains("(timed out)"), "{stderr}{stdout}");
    }
}

#[test]
fn nobody_founds_a_member_among_other_things() {
    let directory = Scratch::in_memory("strange");
    fs::write(directory.join("letters.txt"), "dear").expect("the disk has space");
    let path = directory.path().to_str().expect("the path is UTF-8");
    let mut serve = dkv(&["serve", "--data-dir", path, "--listen-client-urls=127.0.0.1:0"]);
    assert_refused(
        serve.arg("--initial-cluster=default=127.0.0.1:0"),
        "is not a dkv data directory (it contains \"letters.txt\")",
    );
    assert_eq!(fs::read_dir(directory.path()).expect("the directory exists").count(), 1, "nothing was added");
}

#[test]
fn certificates_are_made_once() {
    let directory = Scratch::in_memory("once");
    let path = directory.path().to_str().expect("the path is UTF-8");
    let cert = |members: &[&str]| {
        let mut cert = dkv(&["cert", "--directory", path]);
        cert.args(members);
        cert
    };
    succeed(&mut cert(&["a=10.0.0.1,a.example"]));
    let content =
        |name: &str| fs::read(directory.join(name)).unwrap_or_else(|error| panic!("{name}: {error}"));
    let before = ["ca.crt", "ca.key", "client.crt", "a.crt"].map(content);
    assert_refused(&mut cert(&["b=10.0.0.2", "a=10.0.0.1"]), "is not overwritten");
    assert!(!directory.join("b.crt").exists(), "a refused command writes no certificate");
    succeed(&mut cert(&["b=10.0.0.2"]));
    assert_eq!(["ca.crt", "ca.key", "client.crt", "a.crt"].map(content), before);
    assert_refused(&mut cert(&["client"]), "is not overwritten");
    for name in ["client.crt", "client.key"] {
        fs::remove_file(directory.join(name)).expect("the file exists");
    }
    assert!(succeed(&mut cert(&["client"])).starts_with("A client connects with"));
    assert!(content("client.crt") != before[2] && content("ca.crt") == before[0]);
    for key in ["ca.key", "a.key", "b.key", "client.key"] {
        let mode = fs::metadata(directory.join(key)).expect("the key exists").permissions().mode();
        assert_eq!(mode & 0o777, 0o600, "{key}");
    }
    for (member, reason) in [("a", "is not NAME=HOST"), ("../a=b", "invalid name"), ("c=", "empty host")] {
        let output = cert(&[member]).output().expect("the program exists");
        assert_eq!(output.status.code(), Some(2), "{member}");
        assert!(String::from_utf8_lossy(&output.stderr).contains(reason), "{output:?}");
    }
}

/// The values of `/metrics`, by name and labels. Each metric must have a type.
fn metrics(address: &str) -> BTreeMap<String, f64> {
    let (status, answer) = get(address, "/metrics", "");
    assert_eq!(status, 200);
    let mut types = BTreeMap::new();
    let mut values = BTreeMap::new();
    for line in answer.split_once("\r\n\r\n").expect("the response has headers").1.lines() {
        let words: Vec<_> = line.splitn(4, ' ').collect();
        match words[..] {
            ["#", "HELP", _, _] => {}
            ["#", "TYPE", name, kind] => {
                assert!(["counter", "gauge", "histogram"].contains(&kind), "{line}");
                assert!(types.insert(name.to_owned(), kind.to_owned()).is_none(), "{name} has two types");
            }
            [key, value] => {
                let name = key.split('{').next().expect("the line starts with a name");
                let of_histogram =
                    ["_bucket", "_sum", "_count"].iter().find_map(|part| name.strip_suffix(part));
                let has_type = types.contains_key(name)
                    || of_histogram
                        .is_some_and(|name| types.get(name).is_some_and(|kind| kind == "histogram"));
                assert!(has_type, "{line}");
                values.insert(key.to_owned(), value.parse().unwrap_or_else(|_| panic!("{line}")));
            }
            _ => panic!("{line:?} is not in Prometheus's text format"),
        }
    }
    values
}

#[test]
fn metrics_count_what_happens() {
    let up = Up::start("metrics");
    let member = &up.endpoints[0];
    // After a write, this member knows the leader.
    up.dkv(&["put", "a", "1"]);
    let before = metrics(member);
    up.dkv(&["put", "a", "2"]);
    up.dkv(&["get", "a"]);
    let after = metrics(member);
    let put = "grpc_server_handled_total{grpc_type=\"unary\",grpc_service=\"etcdserverpb.KV\",grpc_method=\"Put\",grpc_code=\"OK\"}";
    assert_eq!((before[put], after[put]), (1.0, 2.0));
    for counter in [
        "etcd_server_proposals_committed_total",
        "etcd_server_proposals_applied_total",
        "etcd_disk_wal_fsync_duration_seconds_count",
        "etcd_disk_wal_fsync_duration_seconds_bucket{le=\"+Inf\"}",
        "etcd_network_client_grpc_received_bytes_total",
        "etcd_debugging_mvcc_current_revision",
    ] {
        assert!(after[counter] > before[counter], "{counter}: {} to {}", before[counter], after[counter]);
    }
    for (gauge, value) in [
        ("etcd_server_has_leader", 1.0),
        ("etcd_server_is_learner", 0.0),
        ("etcd_server_proposals_pending", 0.0),
        ("etcd_server_proposals_failed_total", 0.0),
        ("dkv_disk_has_room", 1.0),
    ] {
        assert_eq!(after[gauge], value, "{gauge}");
    }
    assert!(after["etcd_server_leader_changes_seen_total"] >= 1.0);
    assert!(after["process_resident_memory_bytes"] > 1e6 && after["process_open_fds"] > 3.0);
    let exchanged = |name: &str, label: &str| {
        (2..=3)
            .map(|other| after[&format!("etcd_network_peer_{name}_bytes_total{{{label}=\"{other}\"}}")])
            .sum::<f64>()
    };
    assert!(exchanged("sent", "To") > 0.0 && exchanged("received", "From") > 0.0);
    let members: Vec<_> = up.endpoints.iter().map(|member| metrics(member)).collect();
    let leaders: Vec<_> = members.iter().filter(|member| member["etcd_server_is_leader"] == 1.0).collect();
    let [leader] = leaders[..] else { panic!("{} members are leaders", leaders.len()) };
    let is_round_trip =
        |(name, _): &(&String, &f64)| name.starts_with("etcd_network_peer_round_trip_time_seconds_count{To=");
    let round_trips: Vec<_> = leader.iter().filter(is_round_trip).collect();
    assert!(round_trips.len() == 2 && round_trips.iter().all(|(_, count)| **count > 0.0), "{round_trips:?}");
    let answers = leader.iter().filter(|(name, _)| name.starts_with("dkv_peer_answers{To="));
    assert_eq!(answers.map(|(_, answers)| *answers).collect::<Vec<_>>(), [1.0, 1.0]);
}

#[test]
fn the_log_names_every_leader_however_short_its_term() {
    let cluster = Cluster::steady("short-terms", 3, "");
    let ports = [0, 1, 2].map(|at| cluster.member(at).port());
    let mut terms = Vec::new();
    for _ in 0..5 {
        move_leader("b", &ports);
        terms.push(cluster.metric(1, "dkv_raft_term"));
        move_leader("a", &ports);
    }
    for term in terms {
        let line = format!("became leader in term {term}\n");
        eventually(&line, || cluster.dkv.log("b").contains(&line));
    }
}

#[test]
fn a_member_tells_how_it_is_and_names_each_request() {
    let [clients, peers, monitoring] =
        [free_port(), free_port(), free_port()].map(|port| format!("127.0.0.1:{port}"));
    let mut member = spawn_member(
        "alone",
        &clients,
        &[
            format!("--initial-cluster=alone={peers}"),
            format!("--listen-client-urls={clients}"),
            format!("--listen-metrics-urls=http://{monitoring}"),
            "--log-level=debug".to_owned(),
            "--log-format=json".to_owned(),
        ],
    );
    let mut next = |words: &str| parse(&member.await_log(words));
    assert_eq!(next("serves clients on")["level"], "info");
    assert_eq!(next("became leader in term")["level"], "info");
    assert_eq!(succeed(&mut dkv(&["put", "a", "1", "--endpoints", &clients])), "OK\n");
    let put = next("KV/Put");
    assert_eq!(
        (&put["member"], &put["outcome"], &put["level"]),
        (&"alone".into(), &"OK".into(), &"debug".into())
    );
    assert!(put["id"].as_str().is_some_and(|id| id.len() == 16) && put["micros"].is_u64(), "{put}");
    let (_, answer) = get(&clients, "/version", "x-request-id: shop-17\r\n");
    assert!(answer.contains("x-request-id: shop-17\r\n"), "{answer}");
    assert_eq!(next("shop-17")["method"], "/version");

    let ready = "[+]data_corruption ok\n[+]serializable_read ok\n[+]linearizable_read ok\n[+]non_learner ok\n[+]thread_progress ok\n[+]snapshot_transfer ok\nok\n";
    let (status, answer) = get(&monitoring, "/readyz?verbose", "");
    assert!(status == 200 && answer.ends_with(&format!("\r\n\r\n{ready}")), "{answer}");
    assert_eq!(get(&monitoring, "/readyz/linearizable_read", "").0, 200);
    assert_eq!(get(&monitoring, "/livez", "").0, 200);
    assert!(metrics(&monitoring).len() > 20);
    let elsewhere = dkv(&["get", "a", "--endpoints", &monitoring]).output().expect("the program exists");
    assert!(!elsewhere.status.success(), "the metrics port must not serve keys: {elsewhere:?}");
}

#[test]
fn an_idle_member_returns_freed_memory() {
    const VALUES: u64 = 48;
    let member = Member::in_memory("");
    let resident_megabytes = || member.metric("process_resident_memory_bytes") / 1_000_000;
    let empty = resident_megabytes();
    for key in 0..VALUES {
        member.put_large(&format!("large/{key}"));
    }
    assert!(resident_megabytes() >= empty + VALUES);

    member.request(&["del", "large/", "--prefix"]);
    member.request(&["compact", &(VALUES + 2).to_string()]);
    member.request(&["defrag"]);
    eventually("the return of the memory", || match resident_megabytes() {
        now if now < empty + VALUES / 2 => Ok(()),
        now => Err(format!("the member uses {now} MB, and used {empty} MB when it was empty")),
    });
}
