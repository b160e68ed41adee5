//! `dkv import`, from etcd to dkv and back.

use std::process::Command;

use super::{Server, dkv, fails, scratch, succeeds};
use crate::kit::{Process, eventually, http, parse};

fn import(source: &Server, target: &Server, flags: &str) -> Command {
    let from = source.credentials.replace("--", "--from-");
    let line = format!(
        "import --from {} {from} --endpoints {} {} {flags}",
        source.address, target.address, target.credentials
    );
    dkv(source.directory, &line)
}

#[track_caller]
fn wait_until_caught_up(import: &mut Process, source: &Server) {
    let revision = source.revision();
    eventually("the import", || {
        import.assert_running();
        let last = import.lines().last().map(|line| parse(line)).unwrap_or_default();
        if last["state"] == "caught_up" && last["revision"] == revision {
            Ok(())
        } else {
            Err(last.to_string())
        }
    });
}

#[track_caller]
fn assert_equal(source: &Server, target: &Server) {
    assert!(source.contents() == target.contents(), "the keys differ");
    assert_eq!(source.leases(), target.leases());
}

#[test]
#[ignore = "gate"]
fn an_import_follows_through_restarts_and_leads_back_to_etcd() {
    let Some(scratch) = scratch("follow") else { return };
    succeeds(dkv(scratch.path(), "cert a=127.0.0.1"));
    let flags =
        "--data-dir etcd --cert-file certs/a.crt --key-file certs/a.key --trusted-ca-file certs/ca.crt";
    let credentials = "--cacert certs/ca.crt --cert certs/client.crt --key certs/client.key";
    let mut target = Server::dkv(scratch.path(), "dkv", "");
    let mut etcd = Server::etcd_with(scratch.path(), "https", flags, credentials);
    etcd.enable_auth();
    ["a/", "b/1/", "b/2/"].into_iter().for_each(|prefix| etcd.fill(prefix));
    for key in ["b/large1", "b/large2"] {
        etcd.run_with_input(&format!("put {key}"), &"x".repeat(900_000));
    }
    let [revoked, _without_keys] = [3000, 4000].map(|ttl| etcd.grant(ttl));
    etcd.run(&format!("put brief 1 --lease {revoked}"));
    let mut running = Process::start("the import", &mut import(&etcd, &target, "--json"));
    wait_until_caught_up(&mut running, &etcd);
    assert_equal(&etcd, &target);

    // This revision exceeds one transaction.
    etcd.run("del b/ --prefix");
    wait_until_caught_up(&mut running, &etcd);
    etcd.restart();
    etcd.run(&format!("lease revoke {revoked}"));
    target.process.kill();
    etcd.fill("c/");
    target.restart();
    let lease = etcd.grant(5000);
    etcd.run(&format!("put last 1 --lease {lease}"));
    running.interrupt();
    assert!(running.wait().success());
    assert_equal(&etcd, &target);
    assert!(target.run(&format!("lease timetolive {lease}")).contains("TTL(5000s)"));

    target.run("put after switch");
    let back = Server::etcd(scratch.path(), "back");
    assert!(succeeds(import(&target, &back, "--once")).contains("with 202 keys and 2 leases"));
    assert_equal(&target, &back);
}

#[test]
fn an_import_destroys_data_only_when_told_to() {
    let Some(scratch) = scratch("refusals") else { return };
    let target = Server::dkv(scratch.path(), "dkv", "");
    let etcd = Server::etcd(scratch.path(), "etcd");
    etcd.run("put shared old");
    target.run("put own 1");
    fails(import(&etcd, &target, "--once"), "the target has 1 keys");
    fails(import(&target, &target, "--once --overwrite"), "the same cluster id");
    assert_eq!(target.run("get ! --from-key"), "own\n1\n");

    let mut running = Process::start("the import", &mut import(&etcd, &target, "--overwrite --json"));
    wait_until_caught_up(&mut running, &etcd);
    assert_equal(&etcd, &target);
    target.run("put shared switched");
    etcd.run("put shared late");
    assert_eq!(running.wait().code(), Some(1));
    assert!(running.errors().contains("the target has changed"));
    assert_eq!(target.run("get shared"), "shared\nswitched\n");
}

#[test]
fn an_import_recovers_from_a_compaction() {
    let Some(scratch) = scratch("compaction") else { return };
    let mut target = Server::dkv(scratch.path(), "dkv", "");
    let etcd = Server::etcd(scratch.path(), "etcd");
    etcd.fill("key/");
    let mut running = Process::start("the import", &mut import(&etcd, &target, "--json"));
    wait_until_caught_up(&mut running, &etcd);
    // The import waits for the target, and has no watch yet.
    target.process.kill();
    let has_printed =
        |running: &Process, state| running.lines().iter().any(|line| parse(line)["state"] == state);
    eventually("the outage", || has_printed(&running, "reconnecting").then_some(()).ok_or(String::new()));
    etcd.run("del key/1 --prefix");
    etcd.run(&format!("compaction {} --physical", etcd.revision()));
    target.restart();
    wait_until_caught_up(&mut running, &etcd);
    assert!(has_printed(&running, "compacted"));
    assert_equal(&etcd, &target);

    // Finishing needs the source, so only a second signal ends the import.
    drop(etcd);
    running.interrupt();
    eventually("the notice", || running.errors().contains("finishing").then_some(()).ok_or(String::new()));
    running.interrupt();
    assert_eq!(running.wait().code(), Some(130));
}

fn grant_with_id(server: &Server, id: u8, ttl_seconds: u32) {
    let port =
        server.address.rsplit(':').next().and_then(|port| port.parse().ok()).expect("the address has a port");
    let body = format!(r#"{{"ID":{id},"TTL":{ttl_seconds}}}"#);
    assert_eq!(http(port, "POST /v3/lease/grant", "", &body).status, 200);
}

#[test]
#[ignore = "gate"]
fn an_import_compares_the_leases_themselves() {
    let Some(scratch) = scratch("leases") else { return };
    let target = Server::dkv(scratch.path(), "dkv", "");
    let etcd = Server::etcd(scratch.path(), "etcd");
    (1..=4).for_each(|id| grant_with_id(&etcd, id, 1000));
    etcd.run("put first value --lease 1");
    grant_with_id(&target, 1, 2000);
    let mut running = Process::start("the import", &mut import(&etcd, &target, "--overwrite --json"));
    wait_until_caught_up(&mut running, &etcd);
    for id in [2, 3] {
        etcd.run(&format!("lease revoke {id}"));
        grant_with_id(&etcd, id, 3000);
    }
    etcd.run("put second value --lease 2");
    target.run("lease revoke 4");
    running.interrupt();
    assert!(running.wait().success(), "{}", running.errors());
    assert_equal(&etcd, &target);
    let granted = |id| parse(&target.run(&format!("lease timetolive {id} -w json")))["granted-ttl"].clone();
    assert_eq!([1, 2, 3, 4].map(granted), [1000, 3000, 3000, 1000]);

    // A lease without keys takes no revision.
    let mut running = Process::start("the import", &mut import(&etcd, &target, "--overwrite --json"));
    wait_until_caught_up(&mut running, &etcd);
    target.grant(1000);
    running.interrupt();
    assert_eq!(running.wait().code(), Some(1));
    assert!(running.errors().contains("the target has changed"));
}

#[test]
#[ignore = "gate"]
fn long_responses_of_etcd_are_read_in_parts() {
    let Some(scratch) = scratch("parts") else { return };
    let etcd = Server::etcd(scratch.path(), "etcd");
    let target = Server::dkv(scratch.path(), "dkv", "");
    let mut running = Process::start("the import", &mut import(&etcd, &target, "--json"));
    wait_until_caught_up(&mut running, &etcd);
    let long = "k".repeat(8000);
    for round in 0..3 {
        let puts = String::from_iter((0..60).map(|at| format!("put k/{round}/{at}/{long} v\n")));
        etcd.run_with_input("txn", &format!("\n{puts}\n\n"));
    }
    wait_until_caught_up(&mut running, &etcd);
    assert_equal(&etcd, &target);

    // etcd sends the count after the keys.
    let listed = parse(&etcd.run_dkv("get k/ --prefix --limit 100 --json"));
    assert_eq!(listed["count"], 180);
    assert_eq!(listed["kvs"].as_array().map(Vec::len), Some(100));

    etcd.run("del k/ --prefix");
    etcd.run("put last 1");
    running.interrupt();
    assert!(running.wait().success());
    assert_equal(&etcd, &target);
}
