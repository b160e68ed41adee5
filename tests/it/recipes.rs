//! Runs the shell recipes of the pages in `docs/operate` on the cluster of `deploy.md`, with TLS.
//!
//! A recipe is a block that follows `<!-- recipe: NAME -->`. The tests change only its addresses, which become loopback
//! addresses, and its paths, which move into a scratch directory.

use std::env;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};

use crate::directory::{Scratch, copy};
use crate::formats::read;
use crate::member::Serve;
use crate::programs::program;
use crate::release::program::eventually;
use crate::server::{free_port, succeed};

/// The lines of a recipe, without the indentation that it has in a list.
pub(crate) fn recipe(name: &str) -> String {
    let pages = ["deploy", "members", "backups", "recovery", "kubernetes"];
    let text = pages.map(|page| read(&format!("docs/operate/{page}.md"))).concat();
    let (_, rest) =
        text.split_once(&format!("<!-- recipe: {name} -->\n")).expect("the manual has the recipe");
    let indentation = rest.len() - rest.trim_start().len();
    let lines = rest.lines().skip(1).map(|line| &line[indentation..]);
    Vec::from_iter(lines.take_while(|line| *line != "```")).join("\n")
}

/// A value of `PATH` in which `dkv` is the program under test.
pub(crate) fn path_with_dkv() -> String {
    let programs = Path::new(env!("CARGO_BIN_EXE_dkv")).parent().expect("the program is in a directory");
    format!("{}:{}", programs.display(), env::var("PATH").unwrap_or_default())
}

/// The member on each machine.
const NAMES: [&str; 4] = ["a", "b", "c", "d"];

/// Machines with loopback addresses. They share a directory, with `NAME.toml` and `NAME.dkv` for each member.
pub(crate) struct Machines {
    pub(crate) scratch: Scratch,
    pub(crate) client_port: u16,
    pub(crate) peer_port: u16,
    engine: String,
}

impl Machines {
    /// Creates the certificates and the configuration files of three members.
    pub(crate) fn configure(name: &str, engine: &str) -> Machines {
        Machines::configure_with_ports(name, engine, free_port(), free_port())
    }

    pub(crate) fn configure_with_ports(
        name: &str,
        engine: &str,
        client_port: u16,
        peer_port: u16,
    ) -> Machines {
        let machines =
            Machines { scratch: Scratch::new(name), client_port, peer_port, engine: engine.to_owned() };
        machines.run("certificates", 0);
        for machine in 0..3 {
            machines.run("configure", machine);
        }
        machines
    }

    /// A text of the manual, with the addresses and paths of these machines.
    fn localize(&self, text: &str) -> String {
        text.replace("10.0.0.", "127.0.0.")
            .replace(":2379", &format!(":{}", self.client_port))
            .replace(":2380", &format!(":{}", self.peer_port))
            .replace("/var/lib/dkv", "$NAME.dkv")
            .replace("/etc/dkv.toml", "$NAME.toml")
            .replace("/etc/dkv/", "certs/")
            .replace("/etc/kubernetes/pki/dkv/", "certs/")
    }

    fn shell(&self, script: &str, machine: usize) -> Command {
        let mut shell = program("sh");
        shell.args(["-e", "-c", &self.localize(script)]).current_dir(&self.scratch.0);
        shell.env("PATH", path_with_dkv());
        shell.env("NAME", NAMES[machine]).env("ADDRESS", format!("127.0.0.{}", machine + 1));
        shell.env("ENGINE", &self.engine);
        shell
    }

    /// Runs a recipe on a member's machine.
    pub(crate) fn run(&self, name: &str, machine: usize) -> String {
        succeed(&mut self.shell(&recipe(name), machine))
    }

    /// The arguments of a recipe that is one command, for a member's machine.
    pub(crate) fn arguments(&self, name: &str, machine: usize) -> Vec<String> {
        let line = self.localize(&recipe(name)).replace("$NAME", NAMES[machine]);
        line.split_whitespace().skip(1).filter(|word| *word != "\\").map(str::to_owned).collect()
    }

    fn start(&self, machine: usize) -> Serve {
        self.start_with(&self.arguments("start", machine), machine).unwrap_or_else(|(_, log)| panic!("{log}"))
    }

    fn start_with(&self, arguments: &[String], machine: usize) -> Result<Serve, (ExitStatus, String)> {
        let mut dkv = Command::new(env!("CARGO_BIN_EXE_dkv"));
        dkv.args(arguments).current_dir(&self.scratch.0);
        let clients = format!("127.0.0.{}:{}", machine + 1, self.client_port);
        Serve::begin(&mut dkv, clients)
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

    /// Repeats a script until it succeeds with output that contains this text.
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
        self.scratch.0.join(format!("{}.dkv", NAMES[machine]))
    }

    /// Follows "Add a member" for `d`, as the fourth voter.
    fn add_member(&self) -> Serve {
        let (succeeded, output) = self.operate(&recipe("add"));
        assert!(succeeded, "{output}");
        let configure = recipe("configure").replace("3:2380\"", "3:2380,d=https://10.0.0.4:2380\"");
        succeed(&mut self.shell(&configure, 3));
        self.run("existing", 3);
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
    machines.await_output("dkv put key before", "OK");
    drop(c);
    fs::remove_dir_all(machines.data(2)).expect("the member has a data directory");
    // This write waits for a new leader, if the lost member was the leader.
    machines.await_output("dkv put key after", "OK");

    let (succeeded, output) = machines.operate(&recipe("replace"));
    assert!(succeeded && output.contains(" --engine redb "), "{output}");
    machines.run("existing", 2);
    let _c = machines.start(2);
    machines.await_voters(3);
    machines.await_output("dkv get key --serializable --endpoints 10.0.0.3:2379", "key\nafter\n");
    machines.await_output(&recipe("doctor"), "\nNo action is needed.\n");

    let d = machines.add_member();
    let (succeeded, output) = machines.operate(&recipe("remove"));
    assert!(succeeded, "{output}");
    let (status, log) = d.ended();
    assert!(status.code() == Some(1) && log.contains("this member was removed from the cluster"), "{log}");
}

#[test]
#[ignore = "slow"]
fn a_cluster_is_backed_up_restored_and_recovered_from_one_member() {
    let machines = Machines::configure("recipes-restore", "memory");
    let members = [0, 1, 2].map(|machine| machines.start(machine));
    machines.await_output("dkv put key saved", "OK");
    // The member that is backed up may apply the write later than the leader.
    machines.await_output("dkv get key --serializable", "saved");
    machines.await_output(&recipe("backup"), "monday.backup is valid");
    machines.await_output("dkv put key lost", "OK");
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
    machines.await_output("dkv put key later", "OK");
    machines.await_output("dkv get key --endpoints 10.0.0.3:2379", "key\nlater\n");

    drop((b, c));
    let (succeeded, output) = machines.operate(&recipe("doctor"));
    assert!(!succeeded && output.contains("lost quorum"), "{output}");
    drop(a);
    let before = machines.scratch.0.join("before");
    let answer = machines.scratch.0.join("answer");
    copy(&machines.data(2), &before);
    fs::write(&answer, "yes\n").expect("there is space");
    succeed(machines.shell(&recipe("recover"), 2).stdin(File::open(answer).expect("the file exists")));
    let _c = machines.start(2);
    machines.await_output("dkv get key", "key\nlater\n");
    machines.await_output("dkv put key alone", "OK");
    // The old files are kept unchanged, except for the empty lock file.
    for entry in fs::read_dir(before).expect("the copy exists").flatten() {
        let kept = machines.data(2).join("before-recovery").join(entry.file_name());
        if entry.file_name() != "lock" {
            assert!(fs::read(entry.path()).ok() == fs::read(&kept).ok(), "{}", kept.display());
        }
    }
    fs::remove_dir_all(machines.data(0)).expect("the member has a data directory");
    let (succeeded, output) = machines.operate(&recipe("regrow"));
    assert!(succeeded && !output.contains("--engine"), "{output}");
    machines.run("existing", 0);
    let _a = machines.start(0);
    machines.await_voters(2);
    machines.await_output("dkv get key --serializable --endpoints 10.0.0.1:2379", "key\nalone\n");
}

#[test]
#[ignore = "slow"]
fn a_spare_joins_only_at_an_address_that_its_certificate_names() {
    let machines = Machines::configure("recipes-join", "memory");
    let _members = [0, 1, 2].map(|machine| machines.start(machine));
    machines.await_output("dkv cert d=10.0.0.4", "");
    machines.await_output("dkv put key value", "OK");
    let configure = recipe("configure");
    let lines = configure.lines().filter(|line| !line.starts_with("initial-cluster ="));
    succeed(&mut machines.shell(&Vec::from_iter(lines).join("\n"), 3));

    // Without its last flag, the process would advertise 127.0.0.1.
    let arguments = machines.arguments("join", 3);
    let Err((_, log)) = machines.start_with(&arguments[..arguments.len() - 2], 3) else {
        panic!("it has joined")
    };
    assert!(log.contains("d.crt is not valid for the peer address 127.0.0.1:"), "{log}");
    assert_eq!(machines.operate("dkv member list --json").1.matches(r#""learner":"#).count(), 3);

    let _spare = machines.start_with(&arguments, 3).unwrap_or_else(|(_, log)| panic!("{log}"));
    machines.await_output("dkv get key --serializable --endpoints 10.0.0.4:2379", "key\nvalue\n");
    machines.await_output("dkv member list", " spare ");
}
