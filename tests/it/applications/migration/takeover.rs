//! `dkv takeover` between single members. Torture adds clusters and faults.

use std::fs;
use std::process::Command;

use serde_json::Value;
use tonic::transport::Endpoint;

use super::{Server, dkv, events, fails, restore, scratch, succeeds};
use crate::kit::grpc::ask;
use crate::kit::requests::put;
use crate::kit::{Fault, Process, despite, eventually, free_address, get, parse, port_of, run};

const FENCED: &str = "etcdserver: corrupt cluster";

fn takeover(target: &Server, line: &str) -> Command {
    dkv(target.directory, &format!("takeover {line} --endpoints {} {}", target.address, target.credentials))
}

fn start(target: &Server, etcd: &Server) {
    succeeds(takeover(target, &format!("start --from {}", etcd.address)));
}

fn finish(target: &Server) {
    succeeds(takeover(target, "finish --timeout 30s"));
}

/// Starts etcd without its data. It has the same flags, and so the same cluster id.
fn wipe(etcd: &mut Server) {
    etcd.process.kill();
    fs::remove_dir_all(etcd.directory.join("etcd")).expect("the directory exists");
    etcd.restart();
}

fn healthy_status(target: &Server) -> Value {
    parse(&eventually("a status without problems", || run(&mut takeover(target, "status --json"))))
}

#[test]
fn a_takeover_keeps_revisions_history_and_leases() {
    let Some(scratch) = scratch("takeover") else { return };
    let mut etcd = Server::etcd(scratch.path(), "etcd");
    let mut target = Server::dkv_with(scratch.path(), "dkv", "--engine redb", "");
    let old_lease = etcd.grant(700);
    etcd.fill("old/");
    for line in ["put a 1", "del old/1 --prefix", &format!("put a 2 --lease {old_lease}"), "compact 4"] {
        etcd.run(line);
    }
    target.run_dkv("quota set new/ --keys 1");
    start(&target, &etcd);

    target.restart();
    target.fill("new/");
    etcd.run("del new/2 --prefix");
    let new_lease = target.grant(800);
    target.run(&format!("put b 1 --lease {new_lease}"));
    assert!(target.run(&format!("lease keep-alive --once {old_lease}")).contains("TTL(700)"));
    assert_eq!(events(&target, 4), events(&etcd, 4));
    fails(target.etcdctl("get a --rev 3"), "compacted");
    etcd.run("compact 6");
    eventually("the compaction", || run(&mut target.etcdctl("get a --rev 5")).is_err());
    assert_eq!(healthy_status(&target)["contents_agree"], true);

    let unused_lease = etcd.grant(900);
    let last = etcd.revision();
    finish(&target);
    target.run("put c 1");
    assert_eq!(target.revision(), last + 1);
    let space = parse(&target.run_dkv("du new/ --json"));
    assert_eq!(space["quotas"][0]["keys"], space["total"]["keys"]);
    fails(target.etcdctl("put new/late 1"), "quota exceeded");
    assert_eq!([target.keys(6), target.keys(last)], [etcd.keys(6), etcd.keys(0)]);
    assert_eq!(target.leases(), etcd.leases());
    assert!(target.run(&format!("lease timetolive {unused_lease}")).contains("TTL(900s)"));
    target.run(&format!("lease revoke {old_lease}"));
    assert_eq!(target.run("get a"), "");

    etcd.restart();
    for line in ["put c 2", "del a", "compact 7", "lease grant 9", &format!("lease revoke {new_lease}")] {
        fails(etcd.etcdctl(line), FENCED);
    }
    fails(takeover(&target, "abort"), "has finished");
    let second = Server::new_dkv(scratch.path(), "second");
    fails(takeover(&second, &format!("start --from {}", etcd.address)), "alarm:CORRUPT");
}

#[test]
#[ignore = "gate"]
fn an_abort_leaves_etcd_alone_and_a_compaction_starts_the_copy_again() {
    let Some(scratch) = scratch("takeover-abort") else { return };
    let mut etcd = Server::etcd(scratch.path(), "etcd");
    let target = Server::new_dkv(scratch.path(), "dkv");
    etcd.fill("old/");
    start(&target, &etcd);
    succeeds(takeover(&target, "abort"));
    fails(target.etcdctl("put a 1"), "aborted");
    assert_eq!(get(port_of(&target.address), "/readyz").status, 503);
    target.run_dkv("snapshot save aborted");
    for line in ["del old/1 --prefix", "put a 1", "put a 2", "compact 5 --physical"] {
        etcd.run(line);
    }
    start(&target, &etcd);
    assert_eq!(target.keys(0), etcd.keys(0));

    etcd.process.kill();
    let mut read = Process::start(
        "the read",
        &mut dkv(scratch.path(), &format!("get a --endpoints {}", target.address)),
    );
    fails(target.etcdctl("put a 3"), "etcdserver: request timed out");
    assert!(!read.wait().success());
    assert_eq!(target.run("get a --consistency s --print-value-only").trim(), "2");

    // A backup is the way out if etcd never returns.
    target.run_dkv("snapshot save backup");
    succeeds(restore(scratch.path(), "backup", "restored"));
    Server::dkv(scratch.path(), "restored", "").run("put a 4");

    etcd.restart();
    despite(Fault::Restart, || run(&mut target.etcdctl("put b 1")));
    assert_eq!(etcd.run("get a c --print-value-only").trim(), "2\n1");
}

#[test]
#[ignore = "gate"]
fn a_takeover_does_not_resume_with_another_history() {
    let Some(scratch) = scratch("takeover-differ") else { return };
    let mut etcd = Server::etcd(scratch.path(), "etcd");
    let target = Server::new_dkv(scratch.path(), "dkv");
    etcd.run("put a 1");
    start(&target, &etcd);
    succeeds(takeover(&target, "abort"));

    wipe(&mut etcd);
    fails(takeover(&target, &format!("start --from {}", etcd.address)), "earlier revision");
    etcd.run("put a 2");
    fails(takeover(&target, &format!("start --from {}", etcd.address)), "the key \"a\" has another value");
    fails(target.etcdctl("put a 3"), "aborted");
}

#[test]
#[ignore = "gate"]
fn stores_that_differ_are_not_switched() {
    let Some(scratch) = scratch("takeover-rewritten") else { return };
    let mut etcd = Server::etcd(scratch.path(), "etcd");
    let mut target = Server::new_dkv(scratch.path(), "dkv");
    etcd.run("put a 1");
    etcd.run("put b 1");
    start(&target, &etcd);
    let mut rewrite = |target: &mut Server, lines: [&str; 2]| {
        target.process.kill();
        wipe(&mut etcd);
        for line in lines {
            etcd.run(line);
        }
        target.process = Process::start(&target.address, &mut target.command);
    };

    // The last revisions agree, so only the comparison of all keys finds this.
    rewrite(&mut target, ["put a 2", "put b 1"]);
    target.wait_until_ready();
    fails(takeover(&target, "finish"), "the key \"a\" has another value");
    target.run("del nothing");

    rewrite(&mut target, ["put a 1", "put b 2"]);
    eventually("the abort", || target.process.errors().contains("the phase is aborted"));
}

#[test]
#[ignore = "gate"]
fn an_unfit_source_or_target_is_refused() {
    let Some(scratch) = scratch("takeover-refused") else { return };
    let etcd = Server::etcd(scratch.path(), "etcd");
    let from_etcd = format!("start --from {}", etcd.address);
    let target = Server::new_dkv(scratch.path(), "dkv");
    fails(takeover(&target, &format!("start --from {}", free_address())), "refused");
    fails(takeover(&target, &format!("start --from {}", target.address)), "is a member of dkv");
    fails(takeover(&target, "finish"), "no takeover was started");
    fails(takeover(&etcd, &from_etcd), "belong in --from");
    target.run("put a 1");
    target.run("del a");
    fails(takeover(&target, &from_etcd), "has had keys");

    let linked = Server::new_dkv(scratch.path(), "linked");
    linked.run_dkv(&format!("geo link other {} --prefix g/", target.address));
    fails(takeover(&linked, &from_etcd), "without links");
    for (name, flags, reason) in
        [("old", "--max-level 3", "level 4"), ("sharded", "--shards 2", "has shards")]
    {
        fails(takeover(&Server::dkv_with(scratch.path(), name, flags, ""), &from_etcd), reason);
    }
}

#[test]
#[ignore = "gate"]
fn clients_have_their_rights_of_etcd_over_tls() {
    let Some(scratch) = scratch("takeover-users") else { return };
    succeeds(dkv(scratch.path(), "cert a=127.0.0.1"));
    let tls = "--cert-file certs/a.crt --key-file certs/a.key --trusted-ca-file certs/ca.crt";
    let client = "--cacert certs/ca.crt --cert certs/client.crt --key certs/client.key";
    let mut etcd = Server::etcd_with(scratch.path(), "https", &format!("--data-dir etcd {tls}"), client);
    for line in ["user add app:one", "role add app", "user grant-role app app"] {
        etcd.run(line);
    }
    etcd.run("role grant-permission app readwrite app/ --prefix");
    etcd.enable_auth();
    fs::write(scratch.join("user"), "root:secret\r\n").expect("the directory is writable");
    let flags = format!(
        "{tls} --takeover-trusted-ca-file certs/ca.crt --takeover-cert-file certs/client.crt \
         --takeover-key-file certs/client.key --takeover-user-file user"
    );
    let target = Server::dkv_with(scratch.path(), "dkv", &flags, &etcd.credentials);
    start(&target, &etcd);

    let as_app = |password: &str, line: &str| target.etcdctl(&format!("--user app:{password} {line}"));
    succeeds(as_app("one", "put app/a 1"));
    let lease = etcd.grant(600);
    etcd.run(&format!("put other 1 --lease {lease}"));
    for line in ["put other 2", "get other", "del other", &format!("lease revoke {lease}"), "compact 2"] {
        fails(as_app("one", line), "permission denied");
    }
    fails(target.etcdctl("role add new"), "change users and roles in etcd");

    etcd.run("role grant-permission app read app/ --prefix");
    etcd.run_with_input("user passwd app --interactive=false", "two\n");
    eventually("the new password", || run(&mut as_app("two", "get app/a")));
    fails(as_app("two", "put app/a 2"), "permission denied");
    fails(as_app("one", "get app/a"), "authentication failed");

    let status = healthy_status(&target).to_string();
    target.run("snapshot save backup");
    let backup = fs::read(scratch.join("backup")).expect("the backup exists");
    finish(&target);
    succeeds(as_app("two", "get app/a"));
    for text in [status, target.process.errors(), String::from_utf8_lossy(&backup).into_owned()] {
        assert!(!text.contains("secret") && !text.contains("PRIVATE KEY"));
    }
}

#[test]
#[ignore = "gate"]
fn a_takeover_stops_before_an_oversized_value_until_etcd_has_dropped_it() {
    let Some(scratch) = scratch("takeover-oversized") else { return };
    let etcd = Server::etcd_with(scratch.path(), "http", "--data-dir etcd --max-request-bytes 33554432", "");
    let usual_etcd = Server::etcd(scratch.path(), "usual");
    let target = Server::new_dkv(scratch.path(), "dkv");
    for (source, warns) in [(&etcd, true), (&usual_etcd, false)] {
        let report = succeeds(takeover(&target, &format!("check --from {}", source.address)));
        assert_eq!(report.contains("--max-request-bytes"), warns, "{report}");
    }
    etcd.run("put a 1");
    start(&target, &etcd);

    // etcdctl sends at most 2 MiB.
    let channel = Endpoint::from_shared(format!("http://{}", etcd.address)).expect("the URL is valid");
    let put_large = async {
        let channel = channel.connect().await.expect("etcd listens");
        ask(&channel, "KV/Put", &put("large", 17 << 20)).await.expect("etcd takes the value");
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("the runtime starts").block_on(put_large);
    let await_problem = || {
        eventually("the problem", || {
            let status = takeover(&target, "status --quick").output().expect("dkv runs");
            String::from_utf8_lossy(&status.stdout).contains("at revision 3 it has 17825797 bytes")
        })
    };
    await_problem();

    // A compaction keeps the current value, so the copy meets it too.
    succeeds(takeover(&target, "abort"));
    etcd.run("put b 1");
    etcd.run("compact 4 --physical");
    let resume = &mut takeover(&target, &format!("start --from {}", etcd.address));
    let _resuming = Process::start("the takeover", resume);
    await_problem();

    etcd.run("del large");
    etcd.run("compact 5 --physical");
    healthy_status(&target);
    eventually("the copy", || run(&mut target.etcdctl("get b")));
    assert_eq!(target.keys(0), etcd.keys(0));
}
