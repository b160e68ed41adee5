//! Machines on loopback that follow the manual's recipes.

use std::process::Command;

use super::documents::recipe;
use super::programs::program;
use super::{Scratch, free_port, path_with_dkv, succeed};

/// The member on each machine.
pub(crate) const NAMES: [&str; 4] = ["a", "b", "c", "d"];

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
    pub(crate) fn localize(&self, text: &str) -> String {
        text.replace("10.0.0.", "127.0.0.")
            .replace(":2379", &format!(":{}", self.client_port))
            .replace(":2380", &format!(":{}", self.peer_port))
            .replace("/var/lib/dkv", "$NAME.dkv")
            .replace("/etc/dkv.toml", "$NAME.toml")
            .replace("/etc/dkv/", "certs/")
            .replace("/etc/kubernetes/pki/dkv/", "certs/")
    }

    pub(crate) fn shell(&self, script: &str, machine: usize) -> Command {
        let mut shell = program("sh");
        shell.args(["-e", "-c", &self.localize(script)]).current_dir(self.scratch.path());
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
}
