//! The commands, `dkv up` and links, against clusters that have authentication on.

use std::fs;
use std::process::{Command, Output};
use std::time::Duration;

use serde_json::Value;

use crate::kit::programs::has;
use crate::kit::{
    Process, Purpose, Scratch, cluster_ports, delay, dkv_path, eventually, free_address, isolated, run,
    succeed,
};

/// The password of all users. No output may contain it.
const PASSWORD: &str = "hunter:2";

/// A working directory for servers and clients.
struct Shell {
    scratch: Scratch,
}

impl Shell {
    fn new(name: &str) -> Option<Shell> {
        has("etcdctl").then(|| Shell { scratch: Scratch::new(&format!("logins-{name}")) })
    }

    fn dkv(&self, line: &str) -> Command {
        let mut dkv = isolated(dkv_path(), self.scratch.path());
        dkv.args(line.split(' ')).env("DKV_PASSWORD", PASSWORD);
        dkv
    }

    /// Runs a command that must succeed.
    #[track_caller]
    fn succeeds(&self, line: &str) {
        let text = succeed(&mut self.dkv(line));
        assert!(!text.contains(PASSWORD), "{text}");
    }

    /// Waits until a command that only reads prints this text.
    #[track_caller]
    fn shows(&self, line: &str, expected: &str) {
        eventually(line, || {
            let text = run(&mut self.dkv(line))?;
            assert!(!text.contains(PASSWORD), "{text}");
            if text.contains(expected) { Ok(()) } else { Err(text) }
        });
    }

    #[track_caller]
    fn fails(&self, line: &str, expected: &str) {
        let text = run(&mut self.dkv(line)).expect_err(line);
        assert!(text.contains(expected) && !text.contains(PASSWORD), "{line}: {text}");
    }

    /// Starts a cluster of one member, and returns its address.
    fn serve(&self, name: &str, flags: &str) -> (Process, String) {
        let [client, peer] = [(); 2].map(|()| free_address());
        let line = format!(
            "serve --name {name} --data-dir {name} --initial-cluster {name}={peer} --listen-client-urls {client} {flags}"
        );
        (Process::start(name, &mut self.dkv(&line)), client)
    }

    /// Runs `dkv up` until it prints its instructions, and returns the members' addresses in order.
    fn up(&self, flags: &str) -> (Process, Vec<String>) {
        self.write_link_user(PASSWORD);
        let mut up =
            Process::start("up", self.dkv(&format!("up --data up {flags}")).env("DKV_GEO_USER_FILE", "user"));
        let text = eventually("the instructions", || {
            up.assert_running();
            Some(up.lines().join("\n")).filter(|text| text.contains("Ctrl-C")).ok_or_else(|| up.errors())
        });
        let words = text.split([' ', ',', '\n']).filter(|word| word.starts_with("127.0.0.1:"));
        (up, std::collections::BTreeSet::from_iter(words.map(str::to_owned)).into_iter().collect())
    }

    fn write_link_user(&self, password: &str) {
        fs::write(self.scratch.join("user"), format!("root:{password}\r\n"))
            .expect("the directory is writable");
    }

    /// Waits until a cluster without authentication has a leader, and the feature level of users.
    fn await_ready(&self, at: &str) {
        for line in ["get ready", "user list"] {
            self.shows(&format!("{line} --endpoints {at}"), "");
        }
    }

    /// Adds `root`, and `app` with the prefix `/app/`.
    fn enable(&self, at: &str) {
        self.await_ready(at);
        self.succeeds(&format!("put ready yes --endpoints {at}"));
        for line in [
            &format!("user add root:{PASSWORD}"),
            &format!("user add app:{PASSWORD}"),
            "role add app",
            "role grant-permission app --prefix readwrite /app/",
            "user grant-role app app",
            "auth enable",
        ] {
            self.etcdctl(at, line);
        }
    }

    fn etcdctl(&self, at: &str, line: &str) {
        let line = format!("--dial-timeout=60s --command-timeout=60s --endpoints {at} {line}");
        succeed(isolated("etcdctl", self.scratch.path()).args(line.split(' ')));
    }
}

fn stop(mut process: Process) {
    process.interrupt();
    assert!(process.wait().success());
    assert!(!(process.errors() + &process.lines().concat()).contains(PASSWORD));
}

#[test]
#[ignore = "gate"]
fn commands_log_in_and_renew_their_tokens() {
    let Some(shell) = Shell::new("commands") else { return };
    let (server, at) = shell.serve("one", "--auth-token-ttl 2 --log-level debug");
    let [app, root] = ["app", "root"].map(|user| format!("--endpoints {at} --user {user}"));
    shell.await_ready(&at);
    // A user does no harm while authentication is off.
    shell.succeeds(&format!("put /app/a first {app}"));
    shell.enable(&at);
    shell.fails(&format!("get /app/a --endpoints {at}"), "authentication is on");
    shell.fails(&format!("get /app/a {app}:{PASSWORD}x"), "authentication failed");
    shell.fails(&format!("get /other {app}"), "permission denied");
    shell.shows(&format!("get /app/a {app}:{PASSWORD}"), "first");
    shell.shows(&format!("get /app/a {app} --password {PASSWORD}"), "first");
    let granted = run(shell.dkv(&format!("lease grant 12 --json --endpoints {at}")).env("DKV_USER", "app"));
    let granted: Value =
        serde_json::from_str(&granted.expect("users grant leases")).expect("the text is JSON");
    let lease = granted["id"].as_str().expect("a lease has an id");
    let mut renewals =
        Process::start("keep-alive", &mut shell.dkv(&format!("lease keep-alive {lease} {app}")));
    let mut watch = Process::start("watch", &mut shell.dkv(&format!("watch /app/a --rev 1 {app}")));
    watch.wait_for_lines(3);

    shell.shows(&format!("status {app}"), &at);
    shell.shows(&format!("member list {app}"), "one");
    for line in ["snapshot save backup", "config set dead-after 1h", "geo status", "compact 1"] {
        shell.fails(&format!("{line} {app}"), "permission denied");
        shell.succeeds(&format!("{line} {root}"));
    }
    shell.fails(&format!("doctor {at}"), "a user with the role root");
    shell.shows(&format!("doctor {at} --user root"), "open peer port (warning)");

    // A token expires in the pause between two renewals.
    renewals.wait_for_lines(2);
    shell.succeeds(&format!("put /app/a second {app}"));
    assert_eq!(watch.wait_for_lines(6)[5], "second");
    stop(server);
}

#[test]
fn incomplete_credentials_are_refused_without_being_shown() {
    let Some(shell) = Shell::new("flags") else { return };
    fs::write(shell.scratch.join("user"), "hunter\n").expect("the directory is writable");
    let at = free_address();
    for (line, expected) in [
        (format!("get a --endpoints {at} --user hunter"), "set DKV_PASSWORD"),
        (format!("get a --endpoints {at} --user :hunter"), "no user name"),
        (format!("get a --endpoints {at} --password hunter"), "no user name"),
        (format!("serve --listen-client-urls {at} --geo-user-file user"), "expected one line NAME:PASSWORD"),
    ] {
        let Output { status, stderr, .. } =
            shell.dkv(&line).env_remove("DKV_PASSWORD").output().expect("the program starts");
        let text = String::from_utf8_lossy(&stderr);
        assert!(
            status.code() == Some(2) && text.contains(expected) && !text.contains("hunter"),
            "{line}: {text}"
        );
    }
}

#[test]
#[ignore = "gate"]
fn a_sharded_cluster_restarts_and_serves_its_users() {
    let Some(shell) = Shell::new("shards") else { return };
    let ports = format!("--ports {}", cluster_ports());
    let (up, members) = shell.up(&format!("--shards 2 {ports} --peer-transport quic"));
    shell.enable(&members[0]);
    stop(up);
    let (up, members) = shell.up(&ports);
    let [app, root] = ["app", "root"].map(|user| format!("--endpoints {} --user {user}", members[1]));
    shell.shows(&format!("shard list {root}"), "slots");
    // QUIC brings peer certificates.
    shell.shows(&format!("doctor {} --user root", members[2]), "No action is needed");
    let mut watch = Process::start("watch", &mut shell.dkv(&format!("watch /app/ --prefix {app}")));
    eventually("an event", || {
        watch.assert_running();
        shell.succeeds(&format!("put /app/a value {app}"));
        watch.lines().contains(&"value".to_owned()).then_some(()).ok_or_else(|| watch.errors())
    });
    stop(up);
}

#[test]
#[ignore = "gate"]
fn links_log_in_to_the_other_cluster() {
    let Some(shell) = Shell::new("links") else { return };
    let (up, eu) = shell.up(&format!("--ports {}", cluster_ports()));
    let (server, us) = shell.serve("us", "--geo-user-file user --auth-token-ttl 2");
    shell.enable(&eu[0]);
    shell.enable(&us);
    let link = |name, from: &str, to: &str| {
        format!("geo link {name} {to} --prefix /app/ --user root --endpoints {from}")
    };
    shell.write_link_user(&format!("{PASSWORD}x"));
    shell.fails(&link("us", &eu[0], &us), "--geo-user-file");
    shell.write_link_user(PASSWORD);
    shell.succeeds(&link("us", &eu[0], &us));
    shell.succeeds(&link("eu", &us, &eu[0]));
    // The second round outlasts a token.
    for pause in [0, 3] {
        delay(Purpose::Subject, Duration::from_secs(pause));
        for (here, there) in [(&eu[1], &us), (&us, &eu[2])] {
            shell.succeeds(&format!("put /app/{here} round-{pause} --user app --endpoints {here}"));
            shell
                .shows(&format!("get /app/{here} --user app --endpoints {there}"), &format!("round-{pause}"));
        }
    }
    // Two of them are followers, which ask their leader.
    for member in &eu {
        shell.shows(&format!("geo status --json --user root --endpoints {member}"), r#""state":"streaming""#);
    }
    stop(up);
    stop(server);
}

#[test]
#[ignore = "gate"]
fn regions_are_linked_again_after_a_restart() {
    let Some(shell) = Shell::new("regions") else { return };
    let flags = &format!("--regions eu,us --rtt eu-us=0 --nodes 1 --ports {}", cluster_ports());
    let (up, members) = shell.up(flags);
    members.iter().for_each(|member| shell.enable(member));
    stop(up);
    let (up, members) = shell.up(&format!("{flags} --user root"));
    shell.succeeds(&format!("put /global/a value --user root --endpoints {}", members[0]));
    shell.shows(&format!("get /global/a --user root --endpoints {}", members[1]), "value");
    stop(up);
}

#[test]
#[ignore = "gate"]
fn the_first_login_needs_no_quorum() {
    let Some(shell) = Shell::new("quorum") else { return };
    let [a, b, at, other] = [(); 4].map(|()| free_address());
    let [_survivor, lost] = [("a", &at), ("b", &other)].map(|(name, client)| {
        let flags = format!("--initial-cluster a={a},b={b} --listen-client-urls {client}");
        Process::start(name, &mut shell.dkv(&format!("serve --name {name} --data-dir {name} {flags}")))
    });
    shell.enable(&at);
    drop(lost);
    shell.shows(&format!("get ready --serializable --user root --endpoints {at}"), "yes");
    shell.fails(&format!("doctor {at} --user root"), "1 of 2 voters reachable");
}

#[test]
#[ignore = "gate"]
fn a_certificate_names_the_user_of_a_client_and_of_a_link() {
    let Some(shell) = Shell::new("certificates") else { return };
    shell.succeeds("cert member=127.0.0.1 --directory certs");
    let flags = "--cert-file certs/member.crt --key-file certs/member.key --trusted-ca-file certs/ca.crt --client-cert-auth \
                 --geo-trusted-ca-file certs/ca.crt --geo-cert-file certs/client.crt --geo-key-file certs/client.key";
    let [(_eu, eu), (_us, us)] = ["eu", "us"].map(|name| shell.serve(name, flags));
    let tls = "--cacert certs/ca.crt --cert certs/client.crt --key certs/client.key";
    let [at_eu, at_us] = [&eu, &us].map(|address| format!("{address} {tls}"));
    let as_root = |line: &str| shell.etcdctl(&at_eu, &format!("--user root:{PASSWORD} {line}"));
    shell.enable(&at_eu);
    let put = format!("put /app/a value --endpoints {at_eu}");
    shell.fails(&put, "permission denied");
    as_root("user add client --no-password");
    as_root("user grant-role client app");
    shell.succeeds(&put);
    shell.fails(&format!("get ready --endpoints {at_eu}"), "permission denied");
    // A token takes precedence.
    shell.shows(&format!("get ready --user root --endpoints {at_eu}"), "yes");

    shell.await_ready(&at_us);
    let link = format!("geo link eu {eu} --prefix /app/ --endpoints {at_us}");
    shell.fails(&link, "a link needs a user with the role root");
    as_root("user grant-role client root");
    shell.succeeds(&link);
    shell.succeeds(&format!("geo link us {us} --prefix /app/ --endpoints {at_eu}"));
    shell.shows(&format!("get /app/a --endpoints {at_us}"), "value");
    as_root("user revoke-role client root");
    shell.shows(&format!("geo status --endpoints {at_us}"), "permission denied");
}

#[test]
fn a_certificate_replaces_the_password_only_with_client_cert_auth() {
    let Some(shell) = Shell::new("user-certificates") else { return };
    shell.succeeds("cert member=127.0.0.1 --directory certs");
    assert!(succeed(&mut shell.dkv("cert user:root --directory certs")).contains("certs/root.crt"));
    let flags = "--cert-file certs/member.crt --key-file certs/member.key --trusted-ca-file certs/ca.crt";
    let [(_on, on), (_off, off)] = ["true", "false"].map(|value| {
        let (member, address) = shell.serve(value, &format!("{flags} --client-cert-auth={value}"));
        let at = format!("{address} --cacert certs/ca.crt --cert certs/root.crt --key certs/root.key");
        shell.enable(&at);
        (member, format!("get ready --endpoints {at}"))
    });
    shell.shows(&on, "yes");
    shell.fails(&off, "user name is empty");
}
