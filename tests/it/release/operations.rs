//! The commands that show the load and the space, and that convert backups, keep their exit codes and their JSON output.
//! A member with TLS, an alarm or scheduled backups keeps the metrics and the reports of those.

use std::fs;
use std::os::unix::process::CommandExt;
use std::thread;

use super::endpoints::add_metrics;
use super::fixtures::V0_1_2;
use super::program::{eventually, http, initial_cluster, wait_while};
use super::survey::assert_covers;
use super::{get_json, items, json, metric};
use crate::kit::{Fault, await_ready, run};
use crate::server::{free_port, succeed};

#[test]
fn the_reports_of_load_and_space_keep_their_output() {
    assert_covers("operations", |dkv, facts| {
        let flags = "--engine redb --quota-backend-bytes 100000 --backup-to absent/target";
        let member = dkv.serve("a", &format!("{} {flags}", initial_cluster(&[("a", free_port())])), &[]);
        dkv.request(&member, "lease grant 3600");
        let put = || dkv.request(&member, "put app/key value");
        let status = eventually("a period with requests", || {
            put();
            let status = get_json(&member, "/status");
            let has_requests = items(&status["requests"]["p99_us"]).iter().any(|time| time.is_u64());
            (has_requests && status["usage"].is_object()).then_some(status)
        });
        facts.add_json("GET /status, usage", &status["usage"]);
        facts.add_json("GET /status, requests", &status["requests"]);
        let top = eventually("a sample with a put", || {
            thread::scope(|scope| {
                let sampler = scope.spawn(|| json(&dkv.request(&member, "top --interval 200ms --json")));
                while !sampler.is_finished() {
                    put();
                }
                Some(sampler.join().expect("the command succeeds"))
                    .filter(|top| top["prefixes"][0].is_object())
            })
        });
        facts.add_json("top", &top);
        // The status names the problem of the backups only after the first attempt.
        wait_while(|| metric(&member, "dkv_backup_failures_total") == 0.0);
        facts.add_requests(
            dkv,
            &member,
            &[
                ("top (bad interval)", "top --interval 1h"),
                ("du", "du --json"),
                ("get --limit", "get app/ --from-key --limit 1 --json"),
                ("get --count-only", "get app/ --prefix --count-only --json"),
                ("get --keys-only", "get app/ --prefix --keys-only --json"),
                ("status --cluster", "status --cluster --json"),
                ("defrag", "defrag --cluster --json"),
                ("alarm disarm", "alarm disarm --json"),
            ],
        );

        let value = "x".repeat(40_000);
        let mut count = 0;
        let alarms = eventually("the alarm NOSPACE", || {
            count += 1;
            let mut put =
                dkv.command(&format!("put large/{count} {value} --endpoints {}", member.endpoint()));
            drop(Fault::FullDisk.tolerate(run(&mut put)));
            Some(json(&dkv.request(&member, "alarm list --json")))
                .filter(|list| list["alarms"][0].is_object())
        });
        facts.add_json("alarm list", &alarms);
        facts.add_json("GET /status, backups", &get_json(&member, "/status")["backups"]);
        add_metrics(facts, http(member.port, "GET /metrics", "", ""), |sample| sample.contains("_alarms{"));
        facts.add_requests(
            dkv,
            &member,
            &[
                ("alarm disarm (no space)", "alarm disarm --json"),
                ("status (alarm)", "status --json"),
                ("status --cluster (failed backup)", "status --cluster --json"),
                ("endpoint health (alarm)", "endpoint health --json"),
            ],
        );
        facts.add_run(dkv, "doctor (alarm, failed backup)", &format!("doctor --json {}", member.endpoint()));
        let stopped = member.endpoint();
        drop(member);
        facts.add_run(dkv, "defrag (member down)", &format!("defrag --json --endpoints {stopped}"));
    });
}

#[test]
fn the_commands_for_backups_keep_their_output() {
    assert_covers("backups", |dkv, facts| {
        V0_1_2.unpack("schedule", dkv);
        fs::copy(V0_1_2.fixture("backup"), dkv.path("backup")).expect("the directory is writable");
        fs::write(dkv.path("passwords"), "root:new\n").expect("the directory is writable");
        let restore = "snapshot restore backup --initial-cluster-token new";
        for (subject, line) in [
            ("snapshot list", "snapshot list target --json"),
            ("snapshot list (no such directory)", "snapshot list absent --json"),
            ("snapshot verify", "snapshot verify backup --json"),
            ("du --file", "du --file backup --json"),
            ("snapshot export (root would be locked)", "snapshot export backup etcd.db"),
            ("snapshot export", "snapshot export backup etcd.db --passwords-file passwords"),
            ("snapshot verify (etcd)", "snapshot verify etcd.db --json"),
            ("snapshot restore --revision (compacted)", &format!("{restore} --revision 2")),
            ("snapshot restore --revision", &format!("{restore} --revision 10")),
        ] {
            facts.add_run(dkv, subject, line);
        }
        // The program acts as `etcdutl` if it is started under that name.
        let status = succeed(dkv.command("snapshot status backup --write-out json").arg0("etcdutl"));
        facts.add_json_lines("etcdutl snapshot status", status.as_bytes());
        succeed(dkv.command("snapshot restore backup --data-dir restored").arg0("etcdutl"));
        facts.add_run(dkv, "wal verify (restored by etcdutl)", "wal verify restored");
    });
}

#[test]
fn a_member_with_tls_keeps_its_metrics_and_clients_keep_their_variables() {
    assert_covers("tls", |dkv, facts| {
        facts.add_run(dkv, "cert", "cert a=127.0.0.1");
        facts.add_run(dkv, "cert client (exists)", "cert client");
        for file in ["certs/client.crt", "certs/client.key"] {
            fs::remove_file(dkv.path(file)).expect("the first command wrote it");
        }
        facts.add_run(dkv, "cert client", "cert client");
        let metrics = free_port();
        let flags = format!(
            "{} --cert-file certs/a.crt --key-file certs/a.key --trusted-ca-file certs/ca.crt \
             --listen-metrics-urls 127.0.0.1:{metrics}",
            initial_cluster(&[("a", free_port())])
        );
        let member = dkv.serve("a", &flags, &[]);
        let mut put = dkv.command("put key value");
        put.env("DKV_ENDPOINTS", member.endpoint()).env("DKV_CACERT", "certs/ca.crt");
        put.env("DKV_CERT", "certs/client.crt").env("DKV_KEY", "certs/client.key");
        await_ready(metrics);
        succeed(&mut put);
        add_metrics(facts, http(metrics, "GET /metrics", "", ""), |sample| sample.starts_with("dkv_tls_"));
        let status: String = http(metrics, "GET /status", "", "").body.collect();
        facts.add_json("GET /status, certificates", &json(status.as_bytes())["certificates"]);
    });
}
