//! Runs the shell recipes of `docs/operate/operations.md` and `docs/operate/recovery.md`.
//!
//! A recipe is a shell block that follows `<!-- recipe: NAME -->`. The tests change only its addresses, which become
//! loopback addresses, and its directories, which move into one scratch directory per machine.

use std::fs::{self, File};
use std::process::{Command, Output};
use std::thread;
use std::time::Duration;

use crate::directory::{Scratch, copy};
use crate::formats::read;
use crate::member::Serve;
use crate::release::program::{eventually, wait_while};
use crate::server::{Up, free_port};

/// Three machines, simulated by loopback addresses.
struct Machines {
    scratch: Scratch,
    clients: u16,
    peers: u16,
}

/// The member on each machine. Its name is also that of the machine's directory.
const NAMES: [&str; 3] = ["a", "b", "c"];

impl Machines {
    /// The command that runs a recipe on one machine.
    fn shell(&self, recipe: &str, machine: usize) -> Command {
        let text = read("docs/operate/operations.md") + &read("docs/operate/recovery.md");
        let (_, rest) =
            text.split_once(&format!("<!-- recipe: {recipe} -->\n```sh")).expect("the manual has the recipe");
        let script = rest.split("```").next().expect("it has an end");
        let home = self.scratch.0.join(NAMES[machine]);
        fs::create_dir_all(&home).expect("there is room");
        let place = home.to_str().expect("it is text");
        let script = script
            .replace("10.0.0.", "127.0.0.")
            .replace(":2379", &format!(":{}", self.clients))
            .replace(":2380", &format!(":{}", self.peers))
            .replace("/var/lib", place)
            // Killing the shell must kill the member.
            .replace("\ndkv serve", "\nexec dkv serve");
        let programs =
            std::path::Path::new(env!("CARGO_BIN_EXE_dkv")).parent().expect("it is in a directory");
        let mut shell = Command::new("sh");
        shell.args(["-e", "-c", &script]).current_dir(&home);
        shell.env("PATH", format!("{}:{}", programs.display(), std::env::var("PATH").unwrap_or_default()));
        shell.env("NAME", NAMES[machine]).env("ADDRESS", format!("127.0.0.{}", machine + 1));
        shell
    }

    /// Runs a recipe that ends by itself.
    fn run(&self, recipe: &str) -> (Output, String) {
        let output = self.shell(recipe, 0).output().expect("there is a shell");
        let said = [&output.stdout[..], &output.stderr].concat();
        (output, String::from_utf8_lossy(&said).into_owned())
    }

    /// Runs a recipe that starts a member.
    fn serve(&self, recipe: &str, machine: usize) -> Serve {
        let answer = self.scratch.0.join("yes");
        fs::write(&answer, "yes\n").expect("there is room");
        let mut shell = self.shell(recipe, machine);
        shell.stdin(File::open(answer).expect("it is there"));
        let clients = format!("127.0.0.{}:{}", machine + 1, self.clients);
        Serve::begin(&mut shell, clients).unwrap_or_else(|(_, said)| panic!("{recipe}: {said}"))
    }

    /// Adds a fourth member, starts it with the command that `member add` prints, and removes it.
    fn joins_and_leaves(&self, member: &Serve) {
        let (output, said) = self.run("add");
        assert!(output.status.success(), "{said}");
        let start = said.lines().find_map(|line| line.trim().strip_prefix("dkv serve "));
        let start = start.unwrap_or_else(|| panic!("{said}")).replace(":2379", &format!(":{}", self.clients));
        let mut serve = Command::new(env!("CARGO_BIN_EXE_dkv"));
        serve.arg("serve").args(start.split(' ')).current_dir(&self.scratch.0);
        let joined = Serve::begin(&mut serve, format!("127.0.0.4:{}", self.clients));
        let joined = joined.unwrap_or_else(|(_, said)| panic!("{start}: {said}"));
        // The member publishes its name after it has joined.
        wait_while(|| !member.asked(&["member", "list", "--json"]).1.contains(r#""name":"d""#));
        let (output, said) = self.run("remove");
        assert!(output.status.success(), "{said}");
        let (status, said) = joined.ended();
        assert!(
            status.code() == Some(1) && said.contains("this member was removed from the cluster"),
            "{said}"
        );
    }
}

fn puts(member: &Serve, value: &str) {
    assert!((0..5).any(|_| member.asked(&["put", "key", value]).0), "{value}");
}

#[test]
fn a_cluster_is_started_and_a_lost_member_is_replaced() {
    let machines =
        Machines { scratch: Scratch::new("recipes-replace"), clients: free_port(), peers: free_port() };
    let [a, _b, c] = [0, 1, 2].map(|machine| machines.serve("start", machine));
    puts(&c, "before");
    drop(c);
    fs::remove_dir_all(machines.scratch.0.join("c/dkv")).expect("the member has a data directory");
    // This write waits for a new leader, if the lost member was the leader.
    puts(&a, "after");
    let (output, said) = machines.run("replace");
    assert!(output.status.success(), "{said}");

    let c = machines.serve("rejoin", 2);
    assert!((0..5).any(|_| c.asked(&["get", "key"]) == (true, "key\nafter\n".to_owned())));
    let all_vote = |_| {
        thread::sleep(Duration::from_millis(50));
        a.asked(&["member", "list", "--json"]).1.matches(r#""learner":false"#).count() == 3
    };
    assert!((0..600).any(all_vote), "the new member was not promoted");
}

#[test]
fn a_cluster_is_saved_restored_and_begun_anew_by_the_book() {
    let mut machines = Machines { scratch: Scratch::new("recipes"), clients: 0, peers: free_port() };
    let up = Up::start("recipes-first");
    up.dkv(&["put", "key", "saved"]);
    up.dkv(&["get", "key"]);
    machines.clients = up.endpoints[0].rsplit(':').next().and_then(|port| port.parse().ok()).expect("a port");
    // The member that is backed up may apply the write later than the leader.
    eventually("the write is applied", || {
        up.dkv(&["get", "key", "--serializable"]).contains("saved").then_some(())
    });
    let (output, said) = machines.run("backup");
    assert!(output.status.success() && said.contains("monday.backup is valid"), "{said}");
    drop(up);

    machines.clients = free_port();
    let home = |machine: usize| machines.scratch.0.join(NAMES[machine]);
    let backup = home(0).join("monday.backup");
    for machine in [1, 2] {
        fs::create_dir_all(home(machine)).expect("there is room");
        fs::copy(&backup, home(machine).join("monday.backup")).expect("it is there");
    }
    let members = [0, 1, 2].map(|machine| machines.serve("restore", machine));
    assert!((0..5).any(|_| members[1].asked(&["get", "key"]) == (true, "key\nsaved\n".to_owned())));
    let (output, said) = machines.run("doctor");
    assert!(output.status.success() && said.ends_with("\nNo action is needed.\n"), "{said}");
    assert!((0..50).any(|_| machines.run("move-leader").0.status.success()));
    machines.joins_and_leaves(&members[0]);
    let refused = machines.shell("restore", 0).output().expect("there is a shell");
    assert!(String::from_utf8_lossy(&refused.stderr).contains("is not empty (it contains"), "{refused:?}");
    puts(&members[0], "later");
    assert!((0..5).any(|_| members[2].asked(&["get", "key"]) == (true, "key\nlater\n".to_owned())));

    let [a, b, c] = members;
    drop((b, c));
    let (output, said) = machines.run("doctor");
    assert!(output.status.code() == Some(1) && said.contains("lost quorum"), "{said}");
    drop(a);
    copy(&home(2).join("dkv"), &home(2).join("copy"));
    let c = machines.serve("recover", 2);
    assert!((0..5).any(|_| c.asked(&["get", "key"]) == (true, "key\nlater\n".to_owned())));
    puts(&c, "alone");
    // The old files are kept unchanged, except for the empty lock file.
    for entry in fs::read_dir(home(2).join("copy")).expect("it is there").flatten() {
        let kept = home(2).join("dkv/before-recovery").join(entry.file_name());
        if entry.file_name() != "lock" {
            assert!(fs::read(entry.path()).ok() == fs::read(&kept).ok(), "{}", kept.display());
        }
    }
}
