//! The tools that run members or read their directories, with each engine.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use std::{fs, thread};

use serde_json::Value;

use crate::kit::{
    JSON, Member, Scratch, Up, change_file, dkv, free_address, free_port, get, http, port_of, succeed,
};

/// A value that the store cannot compress, because it has no repetition.
const VALUE: &str = "sphinx-of-black-quartz:judge_my_vow/0123456789";

fn json(arguments: &[&str]) -> Value {
    let output = dkv(arguments).arg("--json").output().expect("the program exists");
    serde_json::from_slice(&output.stdout).unwrap_or_else(|error| panic!("{error}: {output:?}"))
}

fn text(path: &Path) -> &str {
    path.to_str().expect("the path is UTF-8")
}

/// The command for a single member that takes a snapshot after a few entries.
fn serve(directory: &Path) -> (Command, String) {
    let clients = free_address();
    let mut serve = dkv(&["serve", "--data-dir", text(directory), "--listen-client-urls", &clients]);
    serve.args(["--initial-cluster", &format!("default=127.0.0.1:{}", free_port())]);
    serve.args(["--snapshot-count", "4", "--heartbeat-interval", "20", "--election-timeout", "200"]);
    (serve, clients)
}

fn start(directory: &Path, arguments: &[&str]) -> Member {
    let (mut serve, clients) = serve(directory);
    Member::launch(serve.args(arguments), clients)
}

/// Writes until the log names a checkpoint after the key.
fn fill(member: &Member, directory: &Path) {
    let deadline = Instant::now() + Duration::from_secs(60);
    let mut puts = 0;
    while puts < 8 || !succeed(&mut dkv(&["wal", "verify", text(directory)])).contains("a checkpoint") {
        assert!(Instant::now() < deadline, "there is no checkpoint");
        puts += u32::from(member.succeeds(&["put", "key", VALUE]));
    }
}

fn files_below(path: &Path) -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir(path) else { return vec![path.to_owned()] };
    entries.flatten().flat_map(|entry| files_below(&entry.path())).collect()
}

fn store(directory: &Path) -> PathBuf {
    let mut paths =
        fs::read_dir(directory).expect("the directory exists").flatten().map(|entry| entry.path());
    paths.find(|path| text(path).contains("/store-")).expect("there is a store")
}

fn on_disk(test: fn(&str, &Path)) {
    thread::scope(|scope| {
        for engine in ["redb", "fjall"] {
            let name = format!("{}-{engine}", thread::current().name().unwrap_or_default().replace(':', "-"));
            scope.spawn(move || test(engine, &Scratch::new(&name).join("member")));
        }
    });
}

#[test]
fn a_member_reports_its_engine() {
    on_disk(|engine, directory| {
        let member = start(directory, &["--engine", engine]);
        fill(&member, directory);
        assert_eq!(member.metric(&format!("dkv_engine_info{{engine=\"{engine}\"}}")), 1);
        assert!(member.metric("dkv_engine_flush_duration_seconds_count") > 0);
        let used = member.metric("etcd_mvcc_db_total_size_in_use_in_bytes");
        assert!(used > 0 && used < member.metric("etcd_mvcc_db_total_size_in_bytes"));
        assert!(member.get("/status").text().contains(&format!(r#""engine":"{engine}""#)));

        let diagnosis = json(&["doctor", &member.address, text(directory)]);
        let running = &diagnosis["engines"][0];
        let stored = &diagnosis["directories"][0];
        assert_eq!(diagnosis["well"], true, "{diagnosis}");
        assert!(running["engine"] == engine && running["quota_bytes"].is_null(), "{diagnosis}");
        assert!(stored["engine"] == engine && stored["store"] == "in-use", "{diagnosis}");
    });
}

#[test]
fn the_store_of_a_stopped_member_is_verified() {
    on_disk(|engine, directory| {
        let member = start(directory, &["--engine", engine]);
        fill(&member, directory);
        member.stop();
        let diagnosis = json(&["doctor", text(directory)]);
        assert!(
            diagnosis["well"] == true && diagnosis["directories"][0]["store"] == "verified",
            "{diagnosis}"
        );
        assert_eq!(json(&["wal", "verify", text(directory)])["engine"], engine);
        assert!(succeed(&mut dkv(&["wal", "dump", text(directory)])).contains("a checkpoint"));

        let store = store(directory);
        let finds = |problem: &str, reason: &str| {
            let diagnosis = json(&["doctor", text(directory)]);
            let finding = &diagnosis["findings"][0];
            assert!(
                finding["problem"] == problem && finding["reason"].to_string().contains(reason),
                "{diagnosis}"
            );
            assert!(finding["remedy"].to_string().contains("empty data directory"), "{diagnosis}");
            assert_eq!(json(&["wal", "verify", text(directory)])["sound"], false);
        };
        // fjall's journal is large, sparse and unused.
        for file in files_below(&store).iter().filter(|file| !text(file).ends_with(".jnl")) {
            change_file(file, |bytes| {
                let offsets = bytes.windows(6).enumerate().filter(|(_, part)| *part == b"quartz");
                let offsets: Vec<_> = offsets.map(|(at, _)| at).collect();
                offsets.into_iter().for_each(|at| bytes[at] ^= 1);
            });
        }
        finds("damaged-bytes", text(Path::new(store.file_name().expect("the path has a file name"))));
        fs::rename(&store, directory.with_extension("moved")).expect("the directory is writable");
        finds("missing-segment", "the store is missing");
    });
}

#[test]
fn a_store_that_does_not_open_is_reported_before_the_first_checkpoint() {
    let scratch = Scratch::new("doctor-no-checkpoint");
    let directory = scratch.join("member");
    let flags = ["--engine", "redb", "--max-level", "1"];
    let member = start(&directory, &flags);
    member.put("key", VALUE);
    member.stop();
    change_file(&store(&directory), |bytes| bytes.fill(1));
    let finding = &json(&["doctor", text(&directory)])["findings"][0];
    assert!(finding["reason"].to_string().contains(".redb"), "{finding}");
    assert!(finding["remedy"].to_string().contains("Delete the store"), "{finding}");

    fs::remove_file(store(&directory)).expect("the directory is writable");
    let member = start(&directory, &flags);
    assert!(member.request(&["get", "key"]).contains(VALUE));
}

#[test]
#[ignore = "gate"]
fn a_member_on_disk_can_be_recovered() {
    on_disk(|engine, directory| {
        let member = start(directory, &["--engine", engine]);
        fill(&member, directory);
        member.stop();
        let flags = ["--force-new-cluster", "--yes", "--initial-cluster-token", "new"];
        let advice = succeed(dkv(&["recover", text(directory)]).args(flags));
        assert!(advice.contains(&format!("--engine {engine}")), "{advice}");
        assert_eq!(json(&["wal", "verify", text(directory)])["sound"], true);
        let member = start(directory, &["--initial-cluster-token", "new"]);
        assert_eq!(member.metric(&format!("dkv_engine_info{{engine=\"{engine}\"}}")), 1);
        assert!(member.request(&["get", "key"]).contains(VALUE));
    });
}

#[test]
fn the_engine_can_come_from_the_file_and_the_environment() {
    let scratch = Scratch::new("engine-settings");
    let directory = scratch.join("member");
    let file = scratch.join("dkv.toml");
    fs::write(&file, "engine = \"redb\"\ncache-bytes = \"2MiB\"\ndirect-io = false\n")
        .expect("the file is writable");
    let member = start(&directory, &["--config-file", text(&file)]);
    assert_eq!(member.metric("dkv_engine_info{engine=\"redb\"}"), 1);
    member.stop();
    let (mut command, clients) = serve(&directory);
    let refusal =
        Member::try_launch(command.env("DKV_ENGINE", "fjall").env("DKV_DIRECT_IO", "true"), clients);
    let (status, log) = refusal.err().expect("fjall has no direct I/O");
    assert!(status.code() == Some(2) && log.contains("but the engine is fjall"), "{log}");
}

#[test]
#[ignore = "gate"]
fn up_gives_each_member_its_engine_and_converts() {
    let engines = |up: &Up| {
        let engine = |endpoint: &String| {
            let status = get(port_of(endpoint), "/status").text();
            serde_json::from_str::<Value>(&status).expect("the text is JSON")["engine"].clone()
        };
        up.endpoints.iter().map(engine).collect::<Vec<_>>()
    };
    let up = Up::start_with("up-engines", &["--engine", "fjall,memory,disk", "--cache-bytes", "1MiB"]);
    assert_eq!(engines(&up), ["fjall", "memory", "redb"]);
    up.dkv(&["put", "key", VALUE]);
    let port = up.port;
    let up = up.again(port);
    assert_eq!(engines(&up), ["fjall", "memory", "redb"]);
    let up = up.again_with(port, &["--engine", "memory"]);
    assert_eq!(engines(&up), ["memory"; 3]);
    assert!(up.dkv(&["get", "key"]).contains(VALUE));

    let scratch = Scratch::new("up-two-engines");
    for command in [["up", "--data"], ["torture", "--out"]] {
        let output = dkv(&command)
            .args([text(scratch.path()), "--engine", "redb,fjall"])
            .output()
            .expect("the program starts");
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(2) && error.contains("--engine lists 2 engines"), "{error}");
    }
}

#[test]
fn a_restart_without_the_flag_keeps_the_engine_of_every_group() {
    on_disk(|engine, directory| {
        for flags in [&["--engine", engine, "--shards=1"][..], &[]] {
            let member = start(directory, flags);
            member.put("key", VALUE);
            member.stop();
            assert!(
                [directory, &directory.join("groups/1")]
                    .iter()
                    .all(|group| text(&store(group)).ends_with(engine))
            );
        }
        start(directory, &["--engine=memory", "--cache-bytes=1MiB"]).await_log("ignoring --cache-bytes");
    });
}

#[test]
fn a_store_without_keys_has_a_hash_in_json() {
    let scratch = Scratch::new("empty-hash");
    let member = start(scratch.path(), &[]);
    for path in ["/v3/maintenance/hash", "/v3/maintenance/hashkv"] {
        let body = http(member.port(), &format!("POST {path}"), JSON, "{}").text();
        assert!(body.contains(r#""hash":0"#), "{body}");
    }
}

#[test]
fn commits_and_defragmentations_are_timed() {
    for engine in ["memory", "redb"] {
        let scratch = Scratch::new(&format!("timed-{engine}"));
        let member = start(scratch.path(), &["--engine", engine]);
        member.put("key", VALUE);
        let reply = http(member.port(), "POST /v3/maintenance/defragment", JSON, "{}").text();
        assert_eq!(member.metric("etcd_disk_backend_defrag_duration_seconds_count"), 1, "{reply}");
        assert!(member.metric("etcd_disk_backend_commit_duration_seconds_count") > 0);
    }
}
