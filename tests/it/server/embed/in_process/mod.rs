//! Members that `dkv::embed` runs in the test's own process, as `etcdctl` sees them.

mod client;

use std::net::{TcpListener, UdpSocket};
use std::process::Stdio;
use std::time::Duration;
use std::{env, fs};

use dkv::embed::{Builder, ErrorKind, Member};
use dkv::node::EngineKind;
use dkv::tls::Files;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};
use tokio::time::timeout;

use crate::kit::programs::{has, program};
use crate::kit::{
    Fault, Scratch, bind_when_free, despite_async, eventually_async, free_address, succeed, succeed_in,
};

const LIMIT: Duration = Duration::from_secs(60);

async fn ready(member: &Member) {
    timeout(LIMIT, member.ready()).await.expect("it reaches a quorum").expect("it runs");
}

async fn start(builder: Builder) -> Member {
    // Spawning shows that the future and the member can move between threads.
    let member = tokio::spawn(builder.start()).await.expect("it does not panic").expect("it starts");
    ready(&member).await;
    member
}

fn command(member: &Member, line: &str) -> Command {
    let mut command = Command::from(program("etcdctl"));
    command.args(["--endpoints", member.client_url(), "--dial-timeout=20s", "--command-timeout=20s"]);
    command.env("ETCDCTL_API", "3").args(line.split(' ')).kill_on_drop(true);
    command
}

async fn attempt(member: &Member, line: &str) -> Result<String, String> {
    let output = command(member, line).output().await.expect("etcdctl runs");
    let [out, error] =
        [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    if output.status.success() { Ok(out) } else { Err(error) }
}

async fn etcdctl(member: &Member, line: &str) -> String {
    attempt(member, line).await.unwrap_or_else(|error| panic!("{line}: {error}"))
}

/// Watches the key `k` from the first revision until these lines are printed. Returns the running watcher.
async fn watch(member: &Member, expected: &[&str]) -> Child {
    let mut watcher =
        command(member, "watch k --rev=1").stdout(Stdio::piped()).spawn().expect("etcdctl runs");
    let mut lines = BufReader::new(watcher.stdout.as_mut().expect("it is piped")).lines();
    for expected in expected {
        let line = timeout(LIMIT, lines.next_line()).await.expect("an event arrives").expect("it is text");
        assert_eq!(line.as_deref(), Some(*expected));
    }
    watcher
}

/// Issues certificates. Returns a member's files, and the flags of a client.
fn certificates(scratch: &Scratch) -> (Files, String) {
    succeed_in(scratch.path(), "cert a=127.0.0.1 --directory .");
    let [certificate, key, ca] = ["a.crt", "a.key", "ca.crt"].map(|name| scratch.join(name));
    let flags =
        format!("--cacert={0}/ca.crt --cert={0}/client.crt --key={0}/client.key", scratch.path().display());
    (Files { certificate, key, authorities: Some(ca) }, flags)
}

#[tokio::test]
async fn a_watcher_sees_a_put_and_the_end_of_its_lease() {
    if !has("etcdctl") {
        return;
    }
    let scratch = Scratch::new("embed-lease");
    let member = start(Builder::new(scratch.path())).await;
    let granted = etcdctl(&member, "lease grant 600").await;
    let lease = granted.split(' ').nth(1).expect("it has an id");
    etcdctl(&member, &format!("put k v --lease={lease}")).await;
    etcdctl(&member, &format!("lease revoke {lease}")).await;
    let _watcher = watch(&member, &["PUT", "k", "v", "DELETE", "k"]).await;
    member.stop().await.expect("an open watch does not hold it");
}

#[tokio::test]
async fn users_must_log_in() {
    if !has("etcdctl") {
        return;
    }
    let scratch = Scratch::new("embed-users");
    let member = start(Builder::new(scratch.path())).await;
    for line in ["user add root:secret", "role add root", "user grant-role root root", "auth enable"] {
        etcdctl(&member, line).await;
    }
    assert!(attempt(&member, "put k v").await.expect_err("it needs a user").contains("user name is empty"));
    etcdctl(&member, "--user=root:secret put k v").await;
}

#[tokio::test]
async fn a_member_joins_over_tls_and_learns_of_its_removal() {
    if !has("etcdctl") {
        return;
    }
    let scratch = Scratch::new("embed-tls");
    let (files, flags) = certificates(&scratch);
    let builder =
        |name| Builder::new(scratch.join(name)).name(name).client_tls(files.clone()).peer_tls(files.clone());
    let first = start(builder("first")).await;
    assert!(first.client_url().starts_with("https://") && first.peer_url().starts_with("https://"));
    etcdctl(&first, &format!("{flags} put k v")).await;
    let anonymous = format!("--cacert={}/ca.crt --command-timeout=1s get k", scratch.path().display());
    attempt(&first, &anonymous).await.expect_err("it needs a certificate");

    let second = start(builder("second").peer_url("127.0.0.1:0").join([first.peer_url()])).await;
    assert_eq!(etcdctl(&second, &format!("{flags} get k")).await, "k\nv\n");
    let list = etcdctl(&first, &format!("{flags} member list")).await;
    let id =
        list.lines().find(|line| line.contains(second.peer_url())).and_then(|line| line.split(',').next());
    let remove = format!("{flags} member remove {}", id.expect("it is listed"));
    // The promotion of the new member may still be under way.
    despite_async(Fault::MembershipChange, async || attempt(&first, &remove).await).await;
    assert_eq!(timeout(LIMIT, second.failed()).await.expect("it stops").kind(), ErrorKind::Removed);
    assert_eq!(second.stop().await.map_err(|error| error.kind()), Err(ErrorKind::Removed));
}

#[tokio::test]
async fn a_member_restarts_on_other_ports_with_each_engine() {
    if !has("etcdctl") {
        return;
    }
    for engine in [EngineKind::Memory, EngineKind::Redb, EngineKind::Fjall] {
        let scratch = Scratch::new("embed-restart");
        let member = start(Builder::new(scratch.path()).engine(engine)).await;
        etcdctl(&member, "put k 1").await;
        etcdctl(&member, "defrag").await;
        member.stop().await.expect("it stops");
        let member = start(Builder::new(scratch.path())).await;
        etcdctl(&member, "put k 2").await;
        drop(member);
        let member = start(Builder::new(scratch.path())).await;
        watch(&member, &["PUT", "k", "1", "PUT", "k", "2"]).await;
        let urls = format!("{}, {}", member.peer_url(), member.client_url());
        eventually_async("the new URLs", async || etcdctl(&member, "member list").await.contains(&urls))
            .await;
    }
}

#[tokio::test]
async fn three_members_outlive_the_stop_of_each() {
    if !has("etcdctl") {
        return;
    }
    let scratch = Scratch::new("embed-three");
    let cluster = ["a", "b", "c"].map(|name| (name, free_address()));
    let builder = |name: &str| Builder::new(scratch.join(name)).name(name).initial_cluster(cluster.clone());
    let mut members = vec![builder("a").start().await.expect("it starts")];
    timeout(Duration::from_millis(200), members[0].ready()).await.expect_err("one member is no quorum");
    members.extend([start(builder("b")).await, start(builder("c")).await]);
    for (name, _) in &cluster {
        members.remove(0).stop().await.expect("it stops");
        despite_async(Fault::Kill, async || attempt(&members[0], &format!("put k {name}")).await).await;
        let restart = async || match builder(name).start().await {
            Err(error) if error.kind() == ErrorKind::Listen => Err(error),
            started => Ok(started.expect("it starts")),
        };
        let restarted = bind_when_free(restart).await;
        ready(&restarted).await;
        members.push(restarted);
        assert_eq!(etcdctl(&members[2], "get k").await, format!("k\n{name}\n"));
    }
}

#[tokio::test]
async fn a_failed_start_names_its_cause_and_holds_nothing() {
    let scratch = Scratch::new("embed-errors");
    let running = start(Builder::new(scratch.join("running"))).await;
    let new = || Builder::new(scratch.join("new"));
    let own = free_address();
    for (builder, kind, text) in [
        (new().set("no-such-flag", "1"), ErrorKind::Config, "--no-such-flag"),
        (new().shards(0), ErrorKind::Config, "--shards"),
        (new().join([""; 0]), ErrorKind::Config, "--join is empty"),
        (new().initial_cluster([("", ""); 0]), ErrorKind::Config, "is not NAME=ADDRESS"),
        (new().set("election-timeout", "100"), ErrorKind::Config, "five times"),
        (new().client_url("https://127.0.0.1:0"), ErrorKind::Config, "needs --cert-file"),
        (new().client_url(running.client_url()), ErrorKind::Listen, "cannot listen on"),
        (Builder::new(scratch.join("running")), ErrorKind::Locked, "locked"),
        (Builder::new(scratch.path()), ErrorKind::Storage, "not a dkv data directory"),
        (new().peer_url(&own).join([&own]), ErrorKind::Join, "own address"),
    ] {
        let error = builder.start().await.expect_err(text);
        assert!(error.kind() == kind && error.to_string().contains(text), "{text}: {error:?}");
    }
    let silent = TcpListener::bind("127.0.0.1:0").expect("there is a free port");
    let waiting = new().peer_url("127.0.0.1:0").join([silent.local_addr().expect("it is bound")]).start();
    timeout(Duration::from_millis(300), waiting).await.expect_err("the start is cancelled");
    drop(start(new()).await);
}

/// The test runs itself in a process of its own, where no other test has threads or files.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_stopped_member_leaves_no_port_thread_or_file() {
    if !has("etcdctl") {
        return;
    }
    const ADDRESSES: &str = "EMBED_TEST_ADDRESSES";
    let Ok(addresses) = env::var(ADDRESSES) else {
        let mut test = std::process::Command::new(env::current_exe().expect("the test has a path"));
        test.env(ADDRESSES, [free_address(), free_address()].join(","));
        let output = succeed(test.args(["--nocapture", "a_stopped_member_leaves_no_port_thread_or_file"]));
        assert!(output.contains(" 1 passed;"), "{output}");
        return;
    };
    let held = || {
        let list = |path| fs::read_dir(path).expect("Linux has it").flatten().map(|entry| entry.path());
        let threads = list("/proc/self/task").flat_map(|task| fs::read_to_string(task.join("comm")));
        let files = list("/proc/self/fd").flat_map(fs::read_link).map(|file| file.display().to_string());
        Vec::from_iter(threads.chain(files))
    };
    let scratch = Scratch::new("embed-release");
    let (files, _) = certificates(&scratch);
    let addresses = Vec::from_iter(addresses.split(',').map(str::to_owned));
    let new = |name| Builder::new(scratch.join(name)).client_url(&addresses[0]).peer_url(&addresses[1]);
    let before = held().len();
    for builder in [
        new("memory"),
        new("quic").engine(EngineKind::Redb).peer_tls(files).set("peer-transport", "quic"),
        new("sharded").engine(EngineKind::Fjall).shards(2),
    ] {
        for is_graceful in [true, false] {
            let member = start(builder.clone()).await;
            etcdctl(&member, "put k v").await;
            let _watcher = watch(&member, &["PUT", "k", "v"]).await;
            if is_graceful {
                member.stop().await.expect("it stops");
            } else {
                drop(member);
            }
            for address in &addresses {
                TcpListener::bind(address).expect("the TCP port is free");
                UdpSocket::bind(address).expect("the UDP port is free");
            }
        }
        let is_released = async || match held() {
            held if held.len() <= before => Ok(()),
            held => Err(format!("{builder:?} left {held:?}")),
        };
        eventually_async("the threads and the files to go", is_released).await;
    }
}
