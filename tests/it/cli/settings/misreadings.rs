//! A value that dkv reads otherwise than the operator may mean it gets a warning.

use std::fs;

use crate::kit::{Member, Scratch, dkv, free_address, serve_command};

#[test]
fn months_and_paths_that_look_remote_get_a_warning() {
    let scratch = Scratch::new("misreadings");
    fs::write(scratch.path().join("dkv.toml"), "backup-to = \"s3:backups\"\nbackup-interval = \"10M\"\n")
        .expect("the directory exists");
    let address = free_address();
    let mut serve = serve_command(scratch.path(), &address, &free_address());
    serve.args(["--config-file=dkv.toml", "--auto-compaction-retention=1M", "--cluster-name=2M"]);
    let member = Member::launch(serve.env("ETCD_CORRUPT_CHECK_TIME", "3M"), &address).ready();

    for (line, warning) in [
        (["config", "set", "dead-after", "5M"], "dead-after is 5M, which is 152 days"),
        (["get", "k", "--command-timeout", "1M"], "--command-timeout is 1M, which is 30 days"),
        (["snapshot", "save", "host:saved", "--command-timeout=1m"], "is host:saved, which is a local path"),
    ] {
        let output = dkv(&line)
            .args(["--endpoints", &address])
            .current_dir(scratch.path())
            .output()
            .expect("dkv runs");
        let text = String::from_utf8([output.stdout, output.stderr].concat()).expect("the output is UTF-8");
        assert!(output.status.success() && text.contains(warning), "{text}");
    }

    member.signal("-TERM");
    let (_, log) = member.await_exit();
    for warning in [
        "is 10M, which is 304 days",
        "--auto-compaction-retention is 1M",
        "ETCD_CORRUPT_CHECK_TIME is 3M",
        "--backup-to is s3:backups, which is a local path",
    ] {
        assert!(log.lines().any(|line| line.contains("WARN") && line.contains(warning)), "{warning}: {log}");
    }
    assert!(!log.contains("2M"), "{log}");
}
