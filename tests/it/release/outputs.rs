//! The commands of each release keep their exit codes and the keys and types of their JSON output.

use std::fs::{self, File};
use std::path::Path;
use std::process::Stdio;

use super::fixtures::{V0_1_0, V0_1_1};
use super::program::{eventually, initial_cluster, start};
use super::stored::unpack;
use super::survey::{Facts, assert_covers};
use super::{items, json, read, text};
use crate::browser::Guest;
use crate::directory::copy;
use crate::kit::Fault;
use crate::programs::kill;
use crate::server::{free_port, succeed};

#[test]
#[ignore = "gate"]
fn client_commands_keep_their_output() {
    assert_covers("clients", |dkv, facts| {
        let [a, b, c, moved] = [(); 4].map(|()| free_port());
        let cluster = initial_cluster(&[("a", a), ("b", b)]);
        let (first, second) = (dkv.serve("a", &cluster, &[]), dkv.serve("b", &cluster, &[]));
        dkv.request_despite(Fault::Transfer, &first, "move-leader a");
        first.await_start();
        second.await_start();
        let ask = |facts: &mut Facts, subject, line: &str| {
            facts.add_run(dkv, subject, &format!("{line} --endpoints {}", first.endpoint()))
        };
        for (subject, line) in [
            ("put", "put key value --json"),
            ("get", "get k --prefix --json"),
            ("get --serializable", "get key --serializable --json"),
            ("get --at-least", "get key --at-least 2 --json"),
            ("get (no such key)", "get absent --json"),
            ("txn", "txn --json if 'version(key) = 1' then 'get key' 'put other 1' 'del absent'"),
            ("txn (compare fails)", "txn --json if 'value(key) = other' then 'del key' else 'get key'"),
            ("txn (bad syntax)", "txn if nonsense"),
            ("del", "del other --json"),
            ("status", "status --json"),
            ("member list", "member list --json"),
            ("member remove (no such member)", "member remove nobody --json"),
            ("move-leader", "move-leader a --json"),
            ("snapshot save", "snapshot save backup"),
            ("bench put", "bench put --clients 1 --seconds 1 --keys 10 --json"),
        ] {
            ask(facts, subject, line);
        }
        fs::write(dkv.path("value"), b"\xff").expect("the directory is writable");
        let value = File::open(dkv.path("value")).expect("the file exists");
        succeed(dkv.command(&format!("put binary --endpoints {}", first.endpoint())).stdin(value));
        ask(facts, "get (binary value)", "get binary --json");
        facts.add_run(dkv, "doctor (healthy cluster)", &format!("doctor --json {}", first.endpoint()));

        ask(facts, "member add", &format!("member add c 127.0.0.1:{c} --learner --json"));
        let cluster = initial_cluster(&[("a", a), ("b", b), ("c", c)]);
        let third = dkv.serve("c", &format!("{cluster} --initial-cluster-state existing"), &[]);
        // A new member gets its name when its first entry is applied.
        eventually("the name of the new member", || {
            let list = json(&dkv.ask(&first, "member list --json"));
            items(&list["members"]).iter().any(|member| member["name"] == "c")
        });
        let promoted = dkv.request_despite(Fault::MembershipChange, &first, "member promote c --json");
        facts.add_json_lines("member promote", &promoted);
        let stopped = third.endpoint();
        drop(third);
        ask(facts, "member update", &format!("member update c 127.0.0.1:{moved} --json"));
        facts.add_run(dkv, "doctor (member down)", &format!("doctor --json {}", second.endpoint()));
        facts.add_run(dkv, "status (member down)", &format!("status --json --endpoints {stopped}"));
        facts.add_run(dkv, "put (member down)", &format!("put key value --endpoints {stopped}"));
        ask(facts, "member remove", "member remove c --json");
    });
}

#[test]
#[ignore = "gate"]
fn file_commands_keep_their_output() {
    assert_covers("files", |dkv, facts| {
        unpack(dkv);
        copy(&V0_1_0.fixture("recordings"), &dkv.path("recordings"));
        for name in ["flipped-bit", "torn-tail"] {
            copy(&Path::new("tests/fixtures/v1").join(name), &dkv.path(name));
        }
        let (backup, recording) =
            (read(&V0_1_0.fixture("backup")), read(&V0_1_0.fixture("recordings/a.rec")));
        let mut damaged = recording.clone();
        damaged[recording.len() / 2] ^= 1;
        let files: [(&str, &[u8]); 6] = [
            ("backup", &backup),
            ("short-backup", &backup[..1000]),
            ("damaged.rec", &damaged),
            ("holds.scn", b"# It holds.\ncluster nodes=1\nexpect leader 0\n"),
            ("fails.scn", b"# It fails.\ncluster nodes=3\nexpect leader 1\n"),
            ("bad.toml", b"no-such-setting = 1\n"),
        ];
        for (name, content) in files {
            fs::write(dkv.path(name), content).expect("the directory is writable");
        }
        fs::create_dir(dkv.path("empty")).expect("the directory is writable");
        for (subject, line) in [
            ("--version", "--version"),
            ("(no command)", ""),
            ("(unknown command)", "no-such-command"),
            ("(unknown flag)", "demo --no-such-flag"),
            ("serve (bad settings)", "serve --config-file bad.toml"),
            ("wal verify", "wal verify a --json"),
            ("wal verify (corrupt)", "wal verify flipped-bit --json"),
            ("wal verify (no log)", "wal verify empty --json"),
            ("wal dump", "wal dump c --json"),
            ("wal repair", "wal repair torn-tail --dry-run --json"),
            ("wal repair (corrupt)", "wal repair flipped-bit --json"),
            ("doctor", "doctor a b c --json"),
            ("doctor (corrupt)", "doctor flipped-bit --json"),
            ("snapshot verify", "snapshot verify backup --json"),
            ("snapshot verify (truncated)", "snapshot verify short-backup --json"),
            ("snapshot restore", "snapshot restore backup --initial-cluster-token new"),
            ("snapshot restore (directory in use)", "snapshot restore backup --initial-cluster-token new"),
            ("recover (not confirmed)", "recover a --force-new-cluster"),
            ("recover", "recover a --force-new-cluster --yes"),
            ("replay", "replay recordings/a.rec --json"),
            ("replay (corrupt)", "replay damaged.rec --json"),
            ("replay (no such file)", "replay absent.rec"),
            ("replay (several)", "replay recordings/a.rec recordings/b.rec recordings/c.rec --json"),
            ("replay (one is missing)", "replay recordings/a.rec recordings/c.rec --json"),
            ("scenario", "scenario holds.scn --json"),
            ("scenario (fails)", "scenario fails.scn --json"),
            ("scenario (bad syntax)", "scenario bad.toml"),
            ("cert", "cert a=127.0.0.1"),
            ("completions", "completions bash"),
            ("demo", "demo --json"),
            ("workload", "workload --seed 1 --ops 10 --keys 2 --scenario default"),
            ("workload (unknown scenario)", "workload --seed 1 --ops 10 --keys 2 --scenario other"),
        ] {
            facts.add_run(dkv, subject, line);
        }
        for file in fs::read_dir(dkv.path("certs")).into_iter().flatten().flatten() {
            facts.add("cert", &format!("writes {}", file.file_name().display()));
        }
    });
}

#[test]
#[ignore = "gate"]
fn commands_of_feature_level_2_keep_their_output() {
    assert_covers("level-2", |dkv, facts| {
        let [member, target] = ["a", "b"].map(|name| {
            dkv.serve(name, &format!("{} --region eu", initial_cluster(&[(name, free_port())])), &[])
        });
        let granted = json(&dkv.request(&member, "lease grant 3600 --json"));
        facts.add_json("lease grant", &granted);
        let lease = text(&granted["id"]);
        for value in ["first", "second"] {
            dkv.request(&member, &format!("put key {value} --lease {lease}"));
        }
        facts.add_watch(dkv, &member, "watch key --rev 3 --prev-kv --json");
        dkv.request(&target, "lease grant 3600");
        let import = format!("import --from {} --once --json", member.endpoint());
        facts.add_requests(
            dkv,
            &target,
            &[("import (target in use)", &import), ("import", &format!("{import} --overwrite"))],
        );
        facts.add_requests(
            dkv,
            &member,
            &[
                ("get --rev", "get key --rev 2 --json"),
                ("compact", "compact 3 --physical --json"),
                ("get (compacted)", "get key --rev 2"),
                ("watch (compacted)", "watch key --rev 2"),
                ("lease list", "lease list --json"),
                ("lease keep-alive", &format!("lease keep-alive {lease} --once --json")),
                ("lease timetolive", &format!("lease timetolive {lease} --keys --json")),
                ("lease revoke", &format!("lease revoke {lease} --json")),
                ("lease timetolive (no such lease)", &format!("lease timetolive {lease} --json")),
                ("lease keep-alive (no such lease)", &format!("lease keep-alive {lease}")),
                ("config set", "config set dead-after 7m --json"),
                ("config set (bad value)", "config set dead-after soon"),
                ("config get", "config get --json"),
                ("member list (with a region)", "member list --json"),
                ("shard list (no shards)", "shard list"),
            ],
        );
    });
}

#[test]
fn the_commands_for_past_revisions_keep_their_output() {
    assert_covers("history", |dkv, facts| {
        let member = dkv.serve("a", &initial_cluster(&[("a", free_port())]), &[]);
        member.await_ready();
        let puts = String::from_iter((0..11).map(|number| format!(" 'put many/{number} value'")));
        for line in
            ["put key first", "put key second", "del key", &format!("txn then {puts}"), "put top value"]
        {
            dkv.ask(&member, line);
        }
        dkv.ask(&member, "snapshot save backup");
        facts.add_run(dkv, "history --backup", "history key --backup backup --json");
        facts.add_requests(
            dkv,
            &member,
            &[
                ("ls", "ls --json"),
                ("ls --long", "ls --long --json"),
                ("history", "history key --json"),
                ("history (large revision)", "history many/ --prefix --json"),
                ("undo --dry-run", "undo many/ --prefix --to 4 --dry-run --json"),
                ("undo (not confirmed)", "undo key --mistake 4"),
                ("undo", "undo key --mistake 4 --yes --json"),
                ("undo (written again)", "undo key --mistake 3 --yes --json"),
                ("undo --to", "undo key --to 2 --yes --json"),
                ("undo --backup", "undo key --backup backup --yes --json"),
                ("del (range)", "del many/ many0 --json"),
                ("compact", "compact 5 --json"),
                ("undo (compacted)", "undo key --to 2 --yes"),
            ],
        );
    });
}

#[test]
fn the_commands_for_locks_and_endpoints_keep_their_output() {
    assert_covers("locks", |dkv, facts| {
        let member = dkv.serve("a", &initial_cluster(&[("a", free_port())]), &[]);
        member.await_ready();
        let lock = format!("lock name --endpoints {}", member.endpoint());
        facts.add_run(dkv, "lock (command exits with 7)", &format!("{lock} -- sh -c 'exit 7'"));
        facts.add_run(dkv, "lock (no such command)", &format!("{lock} ./absent"));
        let variables =
            dkv.succeed(&format!("{lock} -- sh -c 'echo ${{ETCD_LOCK_KEY:+KEY}} ${{ETCD_LOCK_REV:+REV}}'"));
        for variable in String::from_utf8_lossy(&variables).split_whitespace() {
            facts.add("lock", &format!("sets ETCD_LOCK_{variable}"));
        }
        let (holder, held) =
            start(&mut dkv.command(&format!("{lock} --json")), "").expect("the lock is free");
        facts.add_json("lock", &json(held.as_bytes()));
        facts.add_run(dkv, "lock --wait (held)", &format!("{lock} --wait 100ms"));
        drop(holder);

        facts.add_run(dkv, "version", "version");
        facts.add_requests(
            dkv,
            &member,
            &[
                ("endpoint health", "endpoint health --cluster --json"),
                ("endpoint status", "endpoint status --cluster --json"),
            ],
        );
        let health = format!("endpoint health --json --endpoints {}", member.endpoint());
        drop(member);
        facts.add_run(dkv, "endpoint health (member down)", &health);
    });
}

#[test]
fn file_commands_keep_their_output_for_stores_and_shards() {
    assert_covers("stores", |dkv, facts| {
        V0_1_1.unpack("members", dkv);
        V0_1_1.unpack("shards", dkv);
        for (subject, line) in [
            ("wal verify (redb)", "wal verify b --json"),
            ("wal verify (fjall)", "wal verify c --json"),
            ("wal verify (sharded)", "wal verify s1 --json"),
            ("wal dump", "wal dump b --json"),
            ("wal dump (data group)", "wal dump s1/groups/1 --json"),
            ("doctor", "doctor a b c --json"),
            ("doctor (sharded)", "doctor s1 --json"),
            ("recover (redb)", "recover b --force-new-cluster --yes"),
            ("recover (sharded)", "recover s1 --force-new-cluster --yes"),
        ] {
            facts.add_run(dkv, subject, line);
        }
    });
}

#[test]
#[ignore = "gate"]
fn the_simulations_of_servers_keep_their_output() {
    assert_covers("sim-servers", |dkv, facts| {
        for command in ["sim servers", "sim shards", "sim links"] {
            facts.add_run(dkv, command, &format!("{command} --seed 1 --seeds 1 --json"));
        }
    });
}

#[test]
#[ignore = "gate"]
fn the_simulation_keeps_its_output() {
    assert_covers("sim", |dkv, facts| {
        for (subject, line) in [
            ("sim", "sim --seeds 2 --steps 200 --threads 1 --coverage --json"),
            ("sim --replay", "sim --replay 1 --steps 200"),
            ("sim (no such directory)", "sim --out absent"),
            ("sim logs", "sim logs --seeds 1 --steps 200 --json"),
            ("sim bench", "sim bench --steps 100 --seeds 1 --repetitions 1 --json"),
        ] {
            facts.add_run(dkv, subject, line);
        }
        let mut sim = dkv.command("sim --seeds 1000000 --threads 1 --json");
        let mut sim = Guest(sim.stdout(Stdio::null()).spawn().expect("the binary starts"));
        let id = sim.0.id().to_string();
        eventually("a handler for SIGINT", || {
            let status = fs::read_to_string(format!("/proc/{id}/status")).ok()?;
            let caught = status.lines().find_map(|line| line.strip_prefix("SigCgt:"))?;
            u64::from_str_radix(caught.trim(), 16).ok().filter(|signals| signals & 0b10 != 0)
        });
        succeed(kill().args(["-INT", &id]));
        let code = sim.0.wait().expect("it was started").code();
        facts.add("sim (interrupted)", &format!("exit code {}", code.unwrap_or(-1)));
    });
}

#[test]
#[ignore = "gate"]
fn torture_keeps_its_output_and_its_files() {
    assert_covers("torture", |dkv, facts| {
        let line = "torture --minutes 0.06 --seed 1 --faults kill --clients 6 --record --out run --json";
        let summary = json(&facts.add_run(dkv, "torture", line).stdout);
        for file in ["history.jsonl", "report.html", "recordings"] {
            if dkv.path("run").join(file).exists() {
                facts.add("torture", &format!("writes {file}"));
            }
        }
        let history = summary["history"].as_str().expect("the summary names the history");
        facts.add_json_lines("history.jsonl", &read(&dkv.path(history)));
        facts.add_run(dkv, "torture (harness fails)", "torture --server ./absent --out failed");
    });
}

#[test]
#[ignore = "gate"]
fn the_failover_benchmark_keeps_its_output() {
    assert_covers("bench-failover", |dkv, facts| {
        facts.add_run(dkv, "bench failover", "bench failover --rounds 1 --data data --json");
    });
}

#[test]
#[ignore = "gate"]
fn the_catch_up_benchmark_keeps_its_output() {
    assert_covers("bench-catch-up", |dkv, facts| {
        let line = "bench catch-up --misses 10 --clients 1 --keys 10 --data data --json";
        facts.add_run(dkv, "bench catch-up", line);
    });
}
