//! Scheduled backups to SeaweedFS, which the tests start on loopback.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fs, thread};

use super::{Node, await_backup, dkv, words};
use crate::kit::programs::{has, installed};
use crate::kit::{Process, Scratch, cluster_ports, eventually, free_port, isolated, parse, run, try_http};

const SECRET: &str = "s3cret+/key";

struct Seaweed {
    _process: Process,
    http: u16,
    https: u16,
}

impl Seaweed {
    /// Starts a store with the bucket `bucket`. Its CA is `certs/ca.crt`.
    fn start(directory: &Path) -> Option<Seaweed> {
        let tool = installed("seaweedfs").filter(|_| has("curl"))?;
        let first = cluster_ports();
        run(dkv(directory).args(["cert", "s3=127.0.0.1"])).expect("the directory is writable");
        let identity = serde_json::json!({ "identities": [{
            "name": "dkv",
            "credentials": [{ "accessKey": "key", "secretKey": SECRET }],
            "actions": ["Read", "Write", "List"],
        }] });
        fs::write(directory.join("s3.json"), identity.to_string()).expect("the directory is writable");
        fs::create_dir(directory.join("weed")).expect("the directory is writable");
        let flags = "server -ip=127.0.0.1 -ip.bind=127.0.0.1 -dir=weed -filer -s3 -s3.config=s3.json -s3.port.iceberg=0 \
                     -s3.cert.file=certs/s3.crt -s3.key.file=certs/s3.key -master.telemetry=false -volume.max=50 \
                     -master.volumeSizeLimitMB=256 -volume.minFreeSpace=0 -master.raftHashicorp \
                     -master.electionTimeout=1s -master.heartbeatInterval=100ms";
        let ports = "s3.port s3.port.https filer.port s3.port.grpc filer.port.grpc master.port master.port.grpc \
                     volume.port volume.port.grpc";
        let ports = words(ports).zip(first..).map(|(flag, port)| format!("-{flag}={port}"));
        let mut weed = isolated(tool.join("bin/weed"), directory);
        let mut process = Process::start("SeaweedFS", weed.args(words(flags)).args(ports));
        eventually("SeaweedFS", || {
            process.assert_running();
            try_http(first, "GET / HTTP/1.1", "", "").ok_or("S3 does not answer")?;
            let mut curl = isolated("curl", directory);
            run(curl.args(["-fsS", "-X", "POST", &format!("http://127.0.0.1:{}/buckets/bucket/", first + 2)]))
        });
        Some(Seaweed { _process: process, http: first, https: first + 1 })
    }
}

fn with_keys<'a>(endpoint: &'a str, secret: &'a str) -> [(&'a str, &'a str); 3] {
    [("AWS_ENDPOINT_URL", endpoint), ("AWS_ACCESS_KEY_ID", "key"), ("AWS_SECRET_ACCESS_KEY", secret)]
}

/// Writes 10 MiB, which is more than one part of an upload. The last write has revision 11.
fn fill(node: &Node) {
    for number in 0..10_u8 {
        assert!(node.pipe(&format!("put /k/{number}"), &vec![number; 1 << 20]));
    }
}

#[test]
fn backups_go_to_a_bucket_over_tls_and_come_back() {
    let scratch = Scratch::new("s3-tls");
    let Some(store) = Seaweed::start(scratch.path()) else { return };
    let file =
        format!("[default]\r\n[backups]\r\naws_access_key_id = key\r\naws_secret_access_key = {SECRET}\r\n");
    fs::write(scratch.join("credentials"), file).expect("the directory is writable");
    let endpoint = format!("https://127.0.0.1:{}", store.https);
    let variables = [
        ("AWS_ENDPOINT_URL", &*endpoint),
        ("AWS_SHARED_CREDENTIALS_FILE", "credentials"),
        ("AWS_PROFILE", "backups"),
        ("AWS_CA_BUNDLE", "certs/ca.crt"),
    ];
    let location = "s3://bucket/a+b/ü";
    let flags = format!("--backup-to {location} --backup-interval 3s --backup-keep 1");
    let mut node = Node::start(scratch.path(), "data", &flags, &variables);
    let offline = |line: &str, count| {
        run(dkv(scratch.path()).args(words(line)).envs(variables[..count].iter().copied()))
    };
    await_backup(&node, location, 1, &variables);
    fill(&node);
    eventually("the pruning of older backups", || {
        let listed = parse(&offline(&format!("snapshot list {location} --json"), 4)?);
        if listed["backups"][0]["revision"] == 11 { Ok(()) } else { Err(listed.to_string()) }
    });
    node.process.kill();
    let backup = await_backup(&node, location, 11, &variables);

    let verified =
        parse(&offline(&format!("snapshot verify {backup} --json"), 4).expect("the backup is valid"));
    assert_eq!((&verified["keys"], &verified["file"]), (&10.into(), &backup.as_str().into()));
    assert!(offline(&format!("du --file {backup}"), 4).is_ok_and(|table| table.contains("10.00 MiB")));
    offline(&format!("snapshot restore {backup} --data-dir restored --initial-cluster-token new"), 4)
        .expect("the backup is valid");
    let restored = Node::start(scratch.path(), "restored", "--initial-cluster-token new", &[]);
    assert_eq!(restored.dkv("get /k/ --prefix --count-only"), "10\n");
    restored.dkv("del /k/ --prefix");
    run(restored.command(&format!("undo /k/ --prefix --yes --backup {backup}")).envs(variables))
        .expect("the backup is valid");
    assert_eq!(restored.dkv("get /k/ --prefix --count-only"), "10\n");

    for (line, count, reason) in [
        (format!("snapshot verify {backup}"), 3, "certificate"),
        (format!("snapshot verify {backup}"), 2, "[default] lacks aws_access_key_id"),
        (format!("snapshot verify {backup}x"), 4, "NoSuchKey"),
        ("snapshot list s3://missing".to_owned(), 4, "NoSuchBucket"),
    ] {
        let error = offline(&line, count).expect_err(&line);
        // Without AWS_CA_BUNDLE, a system that has no CAs at all gives another error.
        assert!(error.contains(reason) || (count < 4 && error.contains("found no CA")), "{line}: {error}");
    }
}

/// Forwards connections to `port`. While `stalls` is set, it stops reading in the middle of each large request.
fn proxy(port: u16, stalls: Arc<AtomicBool>, has_stalled: Arc<AtomicBool>) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let own = listener.local_addr().expect("the socket is bound").port();
    thread::spawn(move || {
        let mut stalled = Vec::new();
        for mut client in listener.incoming().flatten() {
            let Ok(mut server) = TcpStream::connect(("127.0.0.1", port)) else { return };
            let mut from = server.try_clone().expect("the socket is open");
            let mut to = client.try_clone().expect("the socket is open");
            thread::spawn(move || io::copy(&mut from, &mut to));
            let limit = if stalls.load(Ordering::Relaxed) { 1 << 20 } else { u64::MAX };
            if io::copy(&mut (&mut client).take(limit), &mut server).is_ok_and(|bytes| bytes == limit) {
                has_stalled.store(true, Ordering::Relaxed);
                stalled.push((client, server));
            } else {
                drop(server.flush().and_then(|()| server.shutdown(Shutdown::Both)));
            }
        }
    });
    own
}

#[test]
#[ignore = "gate"]
fn wrong_credentials_a_stalled_store_and_a_kill_cost_no_backup_and_no_request() {
    let scratch = Scratch::new("s3-faults");
    let Some(store) = Seaweed::start(scratch.path()) else { return };
    let stalls = Arc::<AtomicBool>::default();
    let has_stalled = Arc::<AtomicBool>::default();
    let direct = format!("http://127.0.0.1:{}", store.http);
    let proxied =
        format!("http://127.0.0.1:{}", proxy(store.http, Arc::clone(&stalls), Arc::clone(&has_stalled)));
    let flags = "--backup-to s3://bucket --backup-interval 1s --backup-keep 1";
    let variables = with_keys(&direct, SECRET);

    let refused = Node::start(scratch.path(), "refused", flags, &with_keys(&direct, "s3cret-wrong"));
    refused.logs(&["the backup to s3://bucket/ failed", "403", "Check the credentials"]);
    assert!(!refused.process.errors().contains("s3cret") && !refused.process.errors().contains("X-Amz"));
    let nowhere = format!("http://127.0.0.1:{}", free_port());
    Node::start(scratch.path(), "unreachable", flags, &with_keys(&nowhere, SECRET))
        .logs(&["failed", "Connection refused"]);
    let variables_without_keys = [variables[0], ("AWS_SHARED_CREDENTIALS_FILE", "missing")];
    Node::start(scratch.path(), "anonymous", flags, &variables_without_keys)
        .logs(&["will fail: no credentials for S3"]);
    drop(refused);

    stalls.store(true, Ordering::Relaxed);
    let mut node = Node::start(scratch.path(), "data", flags, &with_keys(&proxied, SECRET));
    node.logs(&["saved and verified"]);
    fill(&node);
    eventually("a stalled upload", || has_stalled.load(Ordering::Relaxed).then_some(()).ok_or(String::new()));
    node.dkv("put k v");
    node.process.kill();
    let earlier = await_backup(&node, "s3://bucket", 1, &variables);
    run(dkv(scratch.path()).args(["snapshot", "verify", &earlier]).envs(variables))
        .expect("the backup is intact");

    stalls.store(false, Ordering::Relaxed);
    node.restart();
    await_backup(&node, "s3://bucket", 12, &variables);
}
