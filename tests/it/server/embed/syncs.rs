//! The syncs and evictions that a simulated disk cannot show, as `strace` sees them, and system calls that it makes fail.

use std::fs;
use std::path::Path;

use crate::kit::programs::{has, program};
use crate::kit::{Member, Scratch, dkv_path, free_address, output, printed};

/// Runs a command under `strace` with these options. Returns what both have printed.
fn traced(scratch: &Scratch, options: &str, line: &str) -> String {
    let mut strace = program("strace");
    strace.args(["-f", "-y"]).args(options.split(' ')).arg(dkv_path()).args(line.split(' '));
    printed(&output(strace.current_dir(scratch.path())))
}

/// Runs a command that ends by itself, and checks that it has synced these paths and the directory around them.
fn assert_syncs(scratch: &Scratch, line: &str, paths: &[&str]) {
    let trace = traced(scratch, "-e trace=fsync", line);
    for path in paths.iter().chain(&["."]) {
        let path = scratch.join(path).canonicalize().expect("the file exists");
        assert!(trace.contains(&format!("<{}>", path.display())), "{path:?} is not synced: {trace}");
    }
}

#[test]
fn a_start_syncs_the_database_of_etcd_and_its_own_certificates() {
    if !has("strace") {
        return;
    }
    let scratch = Scratch::new("syncs-start");
    // In RKE2's directory, a start creates etcd's files itself.
    fs::create_dir(scratch.join("data")).expect("the directory is writable");
    for name in ["data/config", "data/name"] {
        fs::write(scratch.join(name), "").expect("the directory is writable");
    }
    Member::alone(&scratch.join("data"), &[]).stop();

    // The cluster is not sharded, so this start ends after it has checked the directory.
    let serve = format!("serve --data-dir data --shards 2 --listen-peer-urls {}", free_address());
    let plain = format!("{serve} --listen-client-urls {}", free_address());
    assert_syncs(&scratch, &plain, &["data/member/snap/db", "data/member/snap", "data/dkv/.from-etcd"]);
    let secure = format!("{serve} --listen-client-urls https://{} --auto-tls", free_address());
    assert_syncs(&scratch, &secure, &["data/dkv/.auto-tls"]);
}

#[test]
fn issued_certificates_are_synced() {
    if !has("strace") {
        return;
    }
    let scratch = Scratch::new("syncs-cert");
    assert_syncs(&scratch, "cert a=localhost", &["certs", "certs/a.key", "certs/a.crt"]);
}

/// `sudo -u` keeps the current directory, which may lie below one that the new user cannot enter.
#[test]
fn a_relative_directory_works_below_a_closed_one() {
    if !has("strace") {
        return;
    }
    let scratch = Scratch::new("syncs-closed");
    // Root enters any directory, so the call that resolves the path is made to fail.
    let line = "-o /dev/null -e inject=getcwd:error=EACCES";
    let mut strace = program("strace");
    strace.args(line.split(' ')).args([dkv_path(), "cert", "a=localhost"]);
    let outcome = output(strace.current_dir(scratch.path()));
    assert!(outcome.status.success(), "{}", printed(&outcome));
}

#[test]
fn a_start_forgets_what_a_failed_sync_may_have_left() {
    if !has("strace") {
        return;
    }
    let scratch = Scratch::new("syncs-evict");
    Member::alone(&scratch.join("data"), &["--engine", "redb"]).stop();
    let path = |name: &str| scratch.join("data").join(name).canonicalize().expect("the file exists");
    let store = path(&format!("store-{:020}.redb", 1));
    let log = path(&format!("log-{:020}", 1));
    let serve = format!(
        "serve --data-dir data --listen-peer-urls {} --listen-client-urls {}",
        free_address(),
        free_address()
    );
    let start = |file: &Path, injection: &str| {
        let trace = traced(&scratch, &format!("-P {} -e inject={injection}", file.display()), &serve);
        assert!(trace.contains(">, 0, 0, POSIX_FADV_DONTNEED"), "{trace}");
        trace
    };
    // Both files leave the cache before their first write.
    start(&store, "pwrite64:signal=KILL");
    start(&log, "pwrite64:signal=KILL");

    let trace = start(&log, "fdatasync:error=EIO");
    assert!(trace.contains(&format!("cannot sync {}: Input/output error", log.display())), "{trace}");
    assert!(trace.contains("Keep the data directory"), "{trace}");
}

#[test]
fn a_restore_marks_its_directory_before_it_waits_for_the_disk() {
    if !has("strace") {
        return;
    }
    let scratch = Scratch::new("syncs-restore");
    fs::write(scratch.join("backup"), [0; 4096]).expect("the directory is writable");
    let trace = traced(
        &scratch,
        "-e trace=fsync -e inject=fsync:signal=KILL",
        "snapshot restore backup --data-dir data --initial-cluster-token new",
    );
    assert!(scratch.join("data/dkv-restoring").exists(), "{trace}");
}

#[test]
fn a_recovery_syncs_the_files_that_it_keeps() {
    if !has("strace") {
        return;
    }
    let scratch = Scratch::new("syncs-recover");
    Member::alone(&scratch.join("data"), &[]).stop();
    let trace = traced(&scratch, "-e trace=fsync", "recover --force-new-cluster --yes data");
    assert!(trace.contains(&format!("/data/log-{:020}>", 1)), "{trace}");
}

#[test]
fn a_salvage_repeats_a_failed_read_and_reports_one_that_fails_again() {
    if !has("strace") {
        return;
    }
    for (failing, is_reported) in [("3", false), ("3..4", true), ("4200..4201", true)] {
        let scratch = Scratch::new("syncs-salvage");
        Member::alone(&scratch.join("data"), &[]).stop();
        let log = scratch.join(format!("data/log-{:020}", 1)).canonicalize().expect("the file exists");
        let options = format!("-o /dev/null -P {} -e inject=pread64:error=EIO:when={failing}", log.display());
        let report = traced(&scratch, &options, "recover --force-new-cluster --salvage --yes data");
        assert!(report.contains("Done."), "{report}");
        assert_eq!(report.contains("Input/output error"), is_reported, "{report}");
    }
}
