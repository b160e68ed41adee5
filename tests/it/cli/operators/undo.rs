//! `dkv undo`, `dkv history` and `dkv ls`, and the history on which they rely.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::ops::Range;
use std::process::{Child, Stdio};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::{Node, await_backup};
use crate::kit::programs::{has, program};
use crate::kit::{
    JSON, Scratch, dkv_path, eventually, http, output_with_input, parse, peak_bytes, printed, succeed,
};

const EARLY: &str = "dkv_history_early_compactions_total";

pub(super) fn put(key: &str, value: &str) -> Value {
    json!({ "request_put": { "key": STANDARD.encode(key), "value": STANDARD.encode(value) } })
}

impl Node {
    /// Runs one transaction, and returns its revision. That is 0 if it spans several groups.
    pub(super) fn transact(&self, operations: &[Value]) -> u64 {
        let answer =
            http(self.port, "POST /v3/kv/txn", JSON, &json!({ "success": operations }).to_string()).text();
        let answer = parse(&answer);
        assert_eq!(answer["succeeded"], true, "{answer}");
        answer["header"]["revision"].as_str().map_or(0, |it| it.parse().expect("it is a number"))
    }

    /// Puts numbered keys below `/app/`.
    fn fill(&self, numbers: Range<usize>, value_bytes: usize) {
        let puts =
            Vec::from_iter(numbers.map(|number| put(&format!("/app/{number:04}"), &"v".repeat(value_bytes))));
        for chunk in puts.chunks((1_000_000 / value_bytes).clamp(1, 100)) {
            self.transact(chunk);
        }
    }

    /// Deletes `/app/`, and returns the command that reverts that.
    fn delete_all(&self) -> String {
        format!("undo /app/ --prefix --mistake {}", self.json("del /app/ --prefix")["revision"])
    }

    fn all(&self, lines: &[&str]) {
        lines.iter().for_each(|line| drop(self.dkv(line)));
    }

    /// The keys and values below `/app/`, on one line.
    fn app(&self) -> String {
        self.dkv("get /app/ --prefix").replace("/app/", "").trim_end().replace('\n', " ")
    }

    /// Starts an undo, and waits until it asks or ends.
    pub(super) fn plan(&self, line: &str) -> Child {
        let mut command = self.command(line);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().expect("dkv runs");
        let errors = child.stderr.as_mut().expect("the errors are piped");
        BufReader::new(errors).skip_until(b'?').expect("the pipe is open");
        child
    }
}

/// Lets an undo go on, and returns what it has printed.
pub(super) fn confirm(mut undo: Child) -> String {
    // An undo with nothing to write has ended already.
    drop(undo.stdin.take().expect("the input is piped").write_all(b"y\n"));
    let output = undo.wait_with_output().expect("the process is a child");
    assert!(output.status.success(), "{}", printed(&output));
    String::from_utf8(output.stdout).expect("the output is text")
}

#[track_caller]
fn assert_has(text: &str, parts: &[&str]) {
    assert!(parts.iter().all(|part| text.contains(part)), "{parts:?} in {text}");
}

#[test]
fn a_wrong_delete_is_found_shown_and_undone() {
    let scratch = Scratch::new("undo-delete");
    let node = Node::start(scratch.path(), "data", "", &[]);
    node.fill(0..300, 1);
    let undo = node.delete_all();
    node.all(&["put /app/0007 new", "put /app/later 1", "put /other 1"]);

    let history = node.dkv("history /app/ --prefix");
    assert_has(
        &history,
        &["\n5           delete  300 keys, from /app/0000 to /app/0299\n", "create  /app/0007  new\n"],
    );
    assert_eq!(history.lines().count(), 7);
    assert_eq!(node.json("history /app/ --prefix --deletes")["deletes"], 300);
    assert_eq!(node.dkv("history /app/ --prefix --rev 5 --all --json").lines().count(), 302);
    assert_eq!(node.dkv("history /app/0007 --json").lines().count(), 3);

    assert_eq!(node.dkv(&format!("{undo} --dry-run")).matches("/app/").count(), 300);
    for answer in ["", "n\n"] {
        let declined = output_with_input(&mut node.command(&undo), answer);
        assert_eq!(declined.status.code(), Some(1));
        assert_has(
            &printed(&declined),
            &["written again  /app/0007", "and 289 more", "Keys to create: 299,"],
        );
    }
    assert_eq!(node.app(), "0007 new later 1");

    assert_has(&confirm(node.plan(&undo)), &["Keys created: 299,", "Left alone: 1 written again"]);
    assert_has(&node.app(), &["0006 v 0007 new 0008 v", "0299 v later 1"]);
    assert_has(&node.dkv(&format!("{undo} --overwrite --yes")), &["Keys created: 0, changed: 1,"]);
    assert_has(&node.dkv(&undo), &["back already"]);
    assert_has(&node.dkv("undo /app/ --mistake 5"), &["no old state"]);

    node.dkv("compact 5");
    assert_has(&node.dkv("status"), &["History: back to revision 5."]);
    assert_eq!(node.json("history /app/ --prefix --deletes")["revision"], 5);
    node.refuses(&undo, "no longer has the keys of revision 4");
    node.refuses("undo k --to 999", "does not exist yet");
    node.refuses("undo k --mistake 9-8", "expected a revision");
    node.refuses("undo k --mistake 6 --shard 1", "is not sharded");
    node.refuses("undo k", "--mistake");
}

#[test]
fn a_key_returns_with_its_lease_or_only_on_request() {
    let scratch = Scratch::new("undo-leases");
    let node = Node::start(scratch.path(), "data", "", &[]);
    let [alive, ended, ending] = ["alive", "ended", "ending"].map(|key| {
        let lease = node.json("lease grant 900")["id"].as_str().expect("the id is a string").to_owned();
        node.dkv(&format!("put /app/{key} v --lease {lease}"));
        lease
    });
    let undo = node.delete_all();
    node.dkv(&format!("lease revoke {ended}"));
    let waiting = node.plan(&undo);
    node.dkv(&format!("lease revoke {ending}"));
    assert_has(
        &confirm(waiting),
        &["lease ended    /app/ended", "lease ended    /app/ending", "created: 1,"],
    );
    assert_eq!(node.app(), "alive v");

    assert_has(&node.dkv(&format!("{undo} --drop-ended-leases --yes")), &["/app/ended  (permanent"]);
    assert_has(&node.dkv(&undo), &["back already"]);
    node.dkv(&format!("lease revoke {alive}"));
    assert_eq!(node.app(), "ended v ending v");
}

#[test]
fn an_undo_obeys_permissions_and_the_limits_of_requests() {
    let scratch = Scratch::new("undo-permissions");
    let node = Node::start(scratch.path(), "data", "--max-txn-ops 3 --max-request-bytes 20000", &[]);
    for number in 0..9 {
        node.fill(number..number + 1, 9000);
    }
    let undo = node.delete_all() + " --yes --user u:p";
    node.all(&["user add root:r", "user add u:p", "role add r", "user grant-role u r"]);
    node.all(&["role grant-permission r read /app/ --prefix", "auth enable"]);
    node.refuses(&undo, "cannot write /app/0000: etcdserver: permission denied");
    node.refuses("history / --prefix --user u:p", "permission denied");
    node.dkv("role grant-permission r readwrite /app/ --prefix --user root:r");
    assert_has(&node.dkv(&undo), &["Keys created: 9,"]);
}

#[test]
fn an_undo_takes_the_best_backup_of_a_target() {
    let scratch = Scratch::new("undo-target");
    let node = Node::start(
        scratch.path(),
        "data",
        "--backup-to backups --backup-interval 1s --backup-keep 999",
        &[],
    );
    node.all(&["put /app/a old", "put /app/b old", "put /app/c old"]);
    let older = await_backup(&node, "backups", 4, &[]);
    node.all(&["put /app/c newer", "put /app/d newer", "del /app/a", "put /app/d wrong", "put /app/e wrong"]);
    node.dkv("put /app/b later");
    let newer = await_backup(&node, "backups", 10, &[]);
    for history in ["history /app/b --from-key --rev 4 --json", "history /app/ --prefix --deletes"] {
        assert_eq!(node.dkv(&format!("{history} --backup {newer}")), node.dkv(history));
    }
    node.dkv("compact 10");

    let undo = "undo /app/ --prefix --yes";
    node.refuses(&format!("{undo} --to 6 --backup {older}"), "has revisions 1 to 4, and not 6");
    node.refuses(
        &format!("{undo} --mistake 7 --overwrite --backup {older}"),
        "a backup from after the mistake",
    );
    assert_has(&node.dkv(&format!("{undo} --mistake 7-9 --backup {older}")), &["not in backup  /app/d"]);
    assert_eq!(node.app(), "a old b later c newer d wrong");
    node.dkv(&format!("{undo} --mistake 7-9 --backup backups"));
    assert_eq!(node.app(), "a old b later c newer d newer");
    node.dkv(&format!("{undo} --backup {older}"));
    assert_eq!(node.app(), "a old b old c old");

    let twin = Node::start(scratch.path(), "twin", "--backup-to backups", &[]);
    twin.logs(&["saved and verified"]);
    assert!(!twin.dkv("undo /app/ --prefix --backup backups").contains("/app/"), "both clusters have one id");
    let stranger = Node::start(scratch.path(), "stranger", "", &[]);
    stranger.refuses(&format!("{undo} --backup backups"), "which backups are its own");
    let names = fs::read_dir(scratch.path()).expect("it exists").flatten().map(|it| it.file_name());
    assert_eq!(names.filter(|name| name.to_string_lossy().starts_with(".dkv")).count(), 0);
}

#[test]
fn a_sharded_cluster_is_undone_by_group_or_from_a_backup() {
    let scratch = Scratch::new("undo-shards");
    let node = Node::start(scratch.path(), "data", "--shards 2", &[]);
    node.dkv("del /app/ --prefix");
    node.fill(0..60, 1);
    let before = node.app();
    node.all(&["snapshot save saved", "del /app/ --prefix"]);
    node.refuses("undo /app/ --prefix --mistake 3", "pass --shard");
    node.refuses("undo /app/ --prefix --mistake 3 --backup saved", "none of the revisions");
    for line in node.dkv("history /app/ --prefix --deletes --json").lines().map(parse) {
        node.dkv(&format!(
            "undo /app/ --prefix --yes --shard {} --mistake {}",
            line["group"], line["revision"]
        ));
    }
    assert_eq!(node.app(), before);
    assert_eq!(node.dkv("history /app/0001 --json").lines().count(), 3);

    node.all(&["del /app/ --prefix", "put /app/0001 new"]);
    let waiting = node.plan("undo /app/ --prefix --backup saved --only-missing");
    node.all(&["put /app/0002 brief", "del /app/0002"]);
    assert_has(&confirm(waiting), &["exists         /app/0001", "conflict       /app/0002"]);
    assert_eq!(node.app(), before.replace("0001 v 0002 v", "0001 new"));
    assert_eq!(node.json("ls"), json!({ "type": "folder", "name": "/app/", "keys": 59 }));

    node.dkv("del /app/ --prefix");
    let deletes = node.dkv("history /app/ --prefix --deletes --shard 2 --json");
    let last = parse(deletes.lines().last().expect("the group had keys"));
    let waiting = node.plan(&format!("undo /app/ --prefix --shard 2 --mistake {}", last["revision"]));
    node.all(&["shard remove 2", "shard wait"]);
    assert_has(&confirm(waiting), &[&format!("Keys created: {},", last["deletes"])]);
}

#[test]
fn an_undo_survives_the_loss_of_its_member() {
    let scratch = Scratch::new("undo-failover");
    let mut nodes = Node::cluster_of(scratch.path(), &["a", "b", "c"], "");
    nodes[0].dkv("put /app/a 1");
    nodes[0].dkv("del /app/a");
    let waiting = nodes[0].plan(&format!("undo /app/a --to 2 --endpoints=127.0.0.1:{}", nodes[1].port));
    nodes[0].process.kill();
    confirm(waiting);
    nodes[1].await_ready();
    assert_eq!(nodes[1].dkv("get /app/a"), "/app/a\n1\n");
}

#[test]
fn a_large_delete_stays_in_the_history_across_a_restart() {
    for (name, flags) in [("default", ""), ("retention", "--auto-compaction-retention 8 --engine redb")] {
        let scratch = Scratch::new(&format!("undo-kept-{name}"));
        let mut node =
            Node::start(scratch.path(), "data", &format!("--quota-backend-bytes 1000000 {flags}"), &[]);
        node.fill(0..40, 10_000);
        let undo = node.delete_all();
        node.all(&["put later 1", "defrag"]);
        node.restart();
        node.dkv("put later 2");
        assert_has(&node.dkv(&format!("{undo} --yes")), &["Keys created: 40,"]);
        assert_eq!((node.json("status")[0]["oldest_revision"].as_u64(), node.metric(EARLY)), (Some(1), 0.0));
    }
}

#[test]
fn a_restarted_member_remembers_a_delete_that_is_below_the_limit() {
    let scratch = Scratch::new("undo-remembered");
    let mut node = Node::start(scratch.path(), "data", "--quota-backend-bytes 1000000", &[]);
    node.fill(0..20, 10_000);
    let undo = node.delete_all();
    eventually("the saved size", || scratch.join("data/timers").exists());
    node.dkv("defrag");
    node.restart();
    for _ in 0..15 {
        node.transact(&[put("later", &"v".repeat(10_000))]);
    }
    assert_has(&node.dkv(&format!("{undo} --yes")), &["Keys created: 20,"]);
}

#[test]
fn an_undo_finishes_although_its_writes_force_the_history_out() {
    let scratch = Scratch::new("undo-forced");
    let node = Node::start(
        scratch.path(),
        "data",
        "--quota-backend-bytes 8000000 --auto-compaction-retention 8",
        &[],
    );
    node.fill(0..60, 100_000);
    let output = output_with_input(&mut node.command(&node.delete_all()), "yes\r\n");
    assert_has(&printed(&output), &["may push the old values out", "Keys created: 60,"]);
    node.logs(&["WARN", "compacting the history early"]);
    assert!(node.metric(EARLY) > 0.0);
    eventually("a shorter history", || node.json("status")[0]["oldest_revision"] != 1);
}

#[test]
#[ignore = "gate"]
fn an_undo_needs_less_memory_than_its_values_and_can_be_killed() {
    let scratch = Scratch::new("undo-memory");
    let node = Node::start(scratch.path(), "data", "", &[]);
    node.fill(0..400, 500_000);
    let undo = node.delete_all() + " --yes";
    let mut first = node.command(&undo).stdout(Stdio::null()).spawn().expect("dkv runs");
    eventually("the first keys", || node.dkv("get /app/ --prefix --count-only") != "0\n");
    first.kill().and_then(|()| first.wait()).expect("the process is a child");
    let peak = peak_bytes(&mut node.command(&undo));
    assert!(peak < 100 << 20, "{peak}");
    assert_eq!(node.dkv("get /app/ --prefix --count-only"), "400\n");
}

#[test]
fn ls_shows_folders_and_names_objects() {
    let scratch = Scratch::new("undo-ls");
    let node = Node::start(scratch.path(), "data", "", &[]);
    node.fill(0..100, 1);
    let pod = "k8s\0\n\t\n\x02v1\x12\x03Pod\x12\r\n\x0b\n\x03web\x1a\x04shop";
    node.transact(&[put("/app0", "1"), put("/pods/web", pod), put("/pods/x/y", "1"), put("a:b", "1")]);
    assert_eq!(node.dkv("ls"), "/app/\n/app0\n/pods/\na:b\n");
    assert_eq!(node.dkv("ls /pods"), "/pods/web\n/pods/x/\n");
    assert_eq!(node.dkv("ls /app/").lines().count(), 100);
    assert_eq!(node.dkv("ls /ap --rev 2"), "/app/\n");
    assert_eq!(node.dkv("ls a --separator :"), "a:b\n");
    assert_has(&node.dkv("ls /pods/ --long"), &["  Pod shop/web (", "  1 key\n"]);
    assert_eq!(node.dkv("get /pods/web"), format!("/pods/web\n{pod}\n"));
    if has("script") {
        let get = format!("'{}' get /pods/web --endpoints 127.0.0.1:{}", dkv_path(), node.port);
        let shown = succeed(program("script").args(["-qec", &get, "/dev/null"]).stdin(Stdio::null()));
        assert_has(&shown, &["Pod shop/web ("]);
    }
}
