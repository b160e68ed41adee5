//! Runs HAProxy in front of a cluster: with the recipe of `docs/operate/deploy.md`, and in its mode for HTTP.

use std::fs;
use std::path::Path;

use crate::kit::documents::recipe;
use crate::kit::machines::Machines;
use crate::kit::programs::{has, installed};
use crate::kit::{
    Cluster, Fault, Member, Process, Scratch, despite, dkv, eventually, free_port, http, isolated, run,
    try_http,
};

/// A running HAProxy, and the port of its statistics.
struct Haproxy {
    process: Process,
    statistics: u16,
}

impl Haproxy {
    fn start(installation: &Path, directory: &Path, configuration: &str) -> Haproxy {
        let statistics = free_port();
        let page = format!("listen statistics\n mode http\n bind 127.0.0.1:{statistics}\n stats uri /\n");
        let text = format!("global\n maxconn 100\n nbthread 1\n{configuration}\n{page}");
        fs::write(directory.join("test.cfg"), text).expect("the directory is writable");
        let mut haproxy = isolated(installation.join("bin/haproxy"), directory);
        haproxy.env("LD_LIBRARY_PATH", installation.join("lib")).args(["-db", "-f", "test.cfg"]);
        Haproxy { process: Process::start("haproxy", &mut haproxy), statistics }
    }

    /// Waits until exactly these servers of a backend are up, and have passed their latest check.
    fn await_servers(&mut self, backend: &str, expected: &[&str]) {
        const STATUS: usize = 17;
        const CHECK_STATUS: usize = 36;
        eventually(&format!("the servers {expected:?} in {backend}"), || {
            self.process.assert_running();
            let table =
                try_http(self.statistics, "GET /;csv", "", "").map(|it| it.text()).unwrap_or_default();
            let rows = table.lines().map(|line| Vec::from_iter(line.split(',')));
            let servers = rows.filter(|row| row[0] == backend && !["FRONTEND", "BACKEND"].contains(&row[1]));
            let used = Vec::from_iter(servers.filter(|row| row[STATUS] != "DOWN"));
            let have_passed = used.iter().all(|row| row[CHECK_STATUS].ends_with("L7OK"));
            let is_reached = have_passed && used.iter().map(|row| row[1]).eq(expected.iter().copied());
            if is_reached { Ok(()) } else { Err(table.clone()) }
        });
    }
}

#[test]
#[ignore = "gate"]
fn the_recipe_passes_tls_through_and_drops_a_member_that_stops() {
    let Some(installation) = installed("haproxy").filter(|_| has("etcdctl")) else { return };
    let machines = Machines::configure("haproxy-tcp", "memory");
    let directory = machines.scratch.path();
    machines.run("balancer-certificates", 0);
    let mut members = Vec::from_iter((0..3).map(|machine| {
        let address = format!("127.0.0.{}:{}", machine + 1, machines.client_port);
        Member::launch(dkv(&[]).args(machines.arguments("start", machine)).current_dir(directory), address)
    }));
    let configuration = machines.localize(&recipe("haproxy")).replace("/etc/haproxy/", "certs/");
    let mut haproxy = Haproxy::start(&installation, directory, &configuration);
    haproxy.await_servers("dkv", &["a", "b", "c"]);
    let etcdctl = |line: &str| {
        let mut etcdctl = isolated("etcdctl", directory);
        etcdctl.arg(format!("--endpoints=127.0.0.10:{}", machines.client_port));
        etcdctl.args(["--cacert=certs/ca.crt", "--cert=certs/client.crt", "--key=certs/client.key"]);
        etcdctl.args(["--dial-timeout=60s", "--command-timeout=60s"]).args(line.split(' '));
        etcdctl
    };
    // Each command has its own connection, so every member gets one. A lease needs the same feature level as a watch.
    for _ in 0..3 {
        eventually("leases", || run(&mut etcdctl("lease list")));
    }
    assert_eq!(run(&mut etcdctl("put key before")).as_deref(), Ok("OK\n"));

    // Three watches have one member each.
    let mut watches = [(); 3].map(|()| {
        let mut watch = Process::start("watch", &mut etcdctl("watch key --rev 1"));
        watch.wait_for_lines(3);
        watch
    });
    members.remove(0).stop();
    haproxy.await_servers("dkv", &["b", "c"]);
    despite(Fault::Kill, || run(&mut etcdctl("put key after")));
    for watch in &mut watches {
        assert_eq!(watch.wait_for_lines(6)[..6], ["PUT", "key", "before", "PUT", "key", "after"]);
    }
}

/// One backend takes gRPC over HTTP/2, and another JSON over HTTP/1.1 with HAProxy's default check.
#[test]
#[ignore = "gate"]
fn the_mode_for_http_carries_grpc_and_json() {
    let Some(installation) = installed("haproxy").filter(|_| has("etcdctl")) else { return };
    let mut cluster = Cluster::start("haproxy-http", 3, "");
    let scratch = Scratch::new("haproxy-http-proxy");
    let servers = |options: &str| {
        let server = |(at, name)| {
            format!(" server {name} {} check inter 200ms {options}\n", cluster.member(at).address)
        };
        String::from_iter(["a", "b", "c"].into_iter().enumerate().map(server))
    };
    let grpc = free_port();
    let json = free_port();
    let configuration = format!(
        "defaults\n mode http\n timeout connect 60s\n timeout check 60s\n timeout client 1h\n timeout server 1h\n\
         listen grpc\n bind 127.0.0.1:{grpc} proto h2\n option httpchk HEAD /readyz\n{}\
         listen json\n bind 127.0.0.1:{json}\n option httpchk\n http-reuse always\n{}",
        servers("proto h2 check-proto h2"),
        servers("")
    );
    let mut haproxy = Haproxy::start(&installation, scratch.path(), &configuration);
    let etcdctl = |line: &str| {
        let mut etcdctl = isolated("etcdctl", scratch.path());
        etcdctl.arg(format!("--endpoints=127.0.0.1:{grpc}"));
        etcdctl.args(["--dial-timeout=60s", "--command-timeout=60s"]).args(line.split(' '));
        etcdctl
    };
    for names in [&["a", "b", "c"][..], &["a", "b"]] {
        let stopping = cluster.members.get_mut(names.len()).and_then(Option::take);
        if let Some(member) = &stopping {
            member.signal("-TERM");
        }
        haproxy.await_servers("grpc", names);
        haproxy.await_servers("json", names);
        let key = format!("of-{}", names.len());
        let mut watch = Process::start("watch", &mut etcdctl(&format!("watch {key} --rev 1")));
        for (round, name) in names.iter().enumerate() {
            assert_eq!(run(&mut etcdctl(&format!("put {key} {name}"))).as_deref(), Ok("OK\n"));
            assert_eq!(watch.wait_for_lines(3 * round + 3)[3 * round..], ["PUT", key.as_str(), name]);
            assert_eq!(http(json, "POST /v3/kv/put", "", r#"{"key":"anNvbg=="}"#).status, 200);
        }
        for member in cluster.members.iter().flatten() {
            assert_eq!(member.metric_sum(&["dkv_client_connections_closed_total{"]), Some(0));
        }
    }
}
