//! Runs the shell recipes of the pages in `docs/operate` on the cluster of `deploy.md`, with TLS.
//!
//! A recipe is a block that follows `<!-- recipe: NAME -->`. The tests change only its addresses, which become loopback
//! addresses, and its paths, which move into a scratch directory.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::ExitStatus;

use crate::kit::documents::recipe;
use crate::kit::machines::{Machines, NAMES};
use crate::kit::{Member, copy_files, dkv, eventually, succeed};

impl Machines {
    fn start(&self, machine: usize) -> Member {
        self.start_with(&self.arguments("start", machine), machine).unwrap_or_else(|(_, log)| panic!("{log}"))
    }

    fn start_with(&self, arguments: &[String], machine: usize) -> Result<Member, (ExitStatus, String)> {
        let mut dkv = dkv(&[]);
        dkv.args(arguments).current_dir(self.scratch.path());
        let clients = format!("127.0.0.{}:{}", machine + 1, self.client_port);
        Member::try_launch(&mut dkv, clients)
    }

    /// Runs a script on the operator's machine. Returns whether it succeeded, and all its output.
    fn operate(&self, script: &str) -> (bool, String) {
        let output =
            self.shell(&format!("{}\n{script}", recipe("connect")), 0).output().expect("there is a shell");
        (
            output.status.success(),
            String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned(),
        )
    }

    /// Runs a script once. It must succeed with output that contains this text.
    #[track_caller]
    fn assert_output(&self, script: &str, expected: &str) {
        let (succeeded, output) = self.operate(script);
        assert!(succeeded && output.contains(expected), "{script}: {output}");
    }

    /// Waits until the cluster has a leader, and then puts the key.
    #[track_caller]
    fn put(&self, value: &str) {
        self.await_output("dkv get key", "");
        self.assert_output(&format!("dkv put key {value}"), "OK");
    }

    /// Repeats a script that only reads, until it succeeds with output that contains this text.
    fn await_output(&self, script: &str, expected: &str) {
        eventually(&format!("{expected:?} from {script}"), || {
            let (succeeded, output) = self.operate(script);
            (succeeded && output.contains(expected)).then_some(())
        });
    }

    fn await_voters(&self, count: usize) {
        eventually("the voters", || {
            let (_, members) = self.operate("dkv member list --json");
            (members.matches(r#""learner":false"#).count() == count).then_some(())
        });
    }

    fn data(&self, machine: usize) -> PathBuf {
        self.scratch.join(format!("{}.dkv", NAMES[machine]))
    }

    fn replace(&self, machine: usize) -> Member {
        self.start_with(&self.arguments("replace", machine), machine).expect("the member starts")
    }

    /// Follows "Add a member" for `d`, as the fourth voter.
    fn add_member(&self) -> Member {
        let (succeeded, output) = self.operate(&recipe("add"));
        assert!(succeeded && output.contains(r#"engine = "redb""#), "{output}");
        let configure = recipe("configure").replace("3:2380\"", "3:2380,d=https://10.0.0.4:2380\"");
        succeed(&mut self.shell(&configure, 3));
        succeed(&mut self.shell(r#"echo 'initial-cluster-state = "existing"' >> /etc/dkv.toml"#, 3));
        let member = self.start(3);
        self.await_voters(4);
        // The member publishes its name after it has joined.
        self.await_output("dkv member list --json", r#""name":"d""#);
        member
    }
}

#[test]
fn a_cluster_is_deployed_and_a_lost_member_is_replaced() {
    let machines = Machines::configure("recipes-replace", "disk");
    let [_a, _b, c] = [0, 1, 2].map(|machine| machines.start(machine));
    machines.await_output(&recipe("doctor"), "\nNo action is needed.\n");
    machines.put("before");
    drop(c);
    fs::remove_dir_all(machines.data(2)).expect("the member has a data directory");
    // This write waits for a new leader, if the lost member was the leader.
    machines.put("after");

    let _c = machines.replace(2);
    machines.await_voters(3);
    machines.await_output("dkv get key --serializable --endpoints 10.0.0.3:2379", "key\nafter\n");
    machines.await_output(&recipe("doctor"), "\nNo action is needed.\n");

    let d = machines.add_member();
    let (succeeded, output) = machines.operate(&recipe("remove"));
    assert!(succeeded, "{output}");
    let (status, log) = d.await_exit();
    assert!(status.code() == Some(1) && log.contains("this member was removed from the cluster"), "{log}");
}

#[test]
#[ignore = "gate"]
fn a_cluster_is_backed_up_restored_and_recovered_from_one_member() {
    let machines = Machines::configure("recipes-restore", "memory");
    let members = [0, 1, 2].map(|machine| machines.start(machine));
    machines.put("saved");
    // The member that is backed up may apply the write later than the leader.
    machines.await_output("dkv get key --serializable", "saved");
    machines.assert_output(&recipe("backup"), "monday.backup is valid");
    machines.put("lost");
    drop(members);

    let refused = machines.shell(&recipe("restore"), 0).output().expect("there is a shell");
    assert!(String::from_utf8_lossy(&refused.stderr).contains("is not empty (it contains"), "{refused:?}");
    for machine in 0..3 {
        fs::remove_dir_all(machines.data(machine)).expect("the member has a data directory");
        machines.run("restore", machine);
    }
    let [a, b, c] = [0, 1, 2].map(|machine| machines.start(machine));
    machines.await_output("dkv get key", "key\nsaved\n");
    machines.await_output(&recipe("doctor"), "\nNo action is needed.\n");
    machines.put("later");
    machines.await_output("dkv get key --endpoints 10.0.0.3:2379", "key\nlater\n");

    drop((b, c));
    let (succeeded, output) = machines.operate(&recipe("doctor"));
    assert!(!succeeded && output.contains("lost quorum"), "{output}");
    drop(a);
    let before = machines.scratch.join("before");
    let answer = machines.scratch.join("answer");
    copy_files(&machines.data(2), &before);
    fs::write(&answer, "yes\n").expect("there is space");
    succeed(machines.shell(&recipe("recover"), 2).stdin(File::open(answer).expect("the file exists")));
    let _c = machines.start(2);
    machines.await_output("dkv get key", "key\nlater\n");
    machines.put("alone");
    // The old files are kept unchanged, except for the empty lock file.
    for entry in fs::read_dir(before).expect("the copy exists").flatten() {
        let kept = machines.data(2).join("before-recovery").join(entry.file_name());
        if entry.file_name() != "lock" {
            assert!(fs::read(entry.path()).ok() == fs::read(&kept).ok(), "{}", kept.display());
        }
    }
    fs::remove_dir_all(machines.data(0)).expect("the member has a data directory");
    let _a = machines.replace(0);
    machines.await_voters(2);
    machines.await_output("dkv get key --serializable --endpoints 10.0.0.1:2379", "key\nalone\n");
    let (succeeded, output) = machines.operate(&recipe("add"));
    assert!(succeeded && !output.contains("engine ="), "{output}");
}

#[test]
#[ignore = "gate"]
fn a_spare_joins_only_at_an_address_that_its_certificate_names() {
    let machines = Machines::configure("recipes-join", "memory");
    let _members = [0, 1, 2].map(|machine| machines.start(machine));
    machines.assert_output("dkv cert d=10.0.0.4", "");
    machines.put("value");
    let configure = recipe("configure");
    let lines = configure.lines().filter(|line| !line.starts_with("initial-cluster ="));
    succeed(&mut machines.shell(&Vec::from_iter(lines).join("\n"), 3));

    // Without its last flag, the process would advertise 127.0.0.1.
    let arguments = machines.arguments("join", 3);
    let Err((_, log)) = machines.start_with(&arguments[..arguments.len() - 2], 3) else {
        panic!("the member joined without an advertised address")
    };
    assert!(log.contains("d.crt is not valid for the peer address 127.0.0.1:"), "{log}");
    assert_eq!(machines.operate("dkv member list --json").1.matches(r#""learner":"#).count(), 3);

    let _spare = machines.start_with(&arguments, 3).unwrap_or_else(|(_, log)| panic!("{log}"));
    machines.await_output("dkv get key --serializable --endpoints 10.0.0.4:2379", "key\nvalue\n");
    machines.await_output("dkv member list", " spare ");
}
