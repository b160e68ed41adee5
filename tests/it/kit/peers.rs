//! Members that look for each other, for tests of joining and of the peer port.

use std::env;
use std::ops::Deref;
use std::process::Stdio;

use serde_json::Value;

use super::{Dkv, Guard, Member, dkv_path, eventually, free_address, free_port, initial_cluster, parse};

/// Flags that make elections quick.
pub(crate) const SHORT_TIMEOUTS: &str = "--heartbeat-interval 50 --election-timeout 500";

/// Flags for QUIC, with the certificate of `dkv cert all=127.0.0.1`.
pub(crate) const QUIC: &str = "--peer-transport quic --peer-cert-file certs/all.crt --peer-key-file certs/all.key \
                    --peer-trusted-ca-file certs/ca.crt";

/// A [`Member`] that may still be waiting for its cluster.
pub(crate) struct Peer {
    member: Member,
    /// The name of its data directory and of its log.
    pub(crate) name: &'static str,
    pub(crate) peer_port: u16,
}

impl Deref for Peer {
    type Target = Member;

    fn deref(&self) -> &Member {
        &self.member
    }
}

/// Starts a member with short timeouts, and does not wait for it.
pub(crate) fn spawn(dkv: &Dkv, name: &'static str, peer_port: u16, flags: &str) -> Peer {
    spawn_program(dkv_path(), dkv, name, peer_port, flags)
}

/// Like [`spawn`], with the release that `DKV_OLD_RELEASE` names. Without that variable, it runs this build.
pub(crate) fn spawn_old(dkv: &Dkv, name: &'static str, peer_port: u16, flags: &str) -> Peer {
    spawn_program(&env::var("DKV_OLD_RELEASE").unwrap_or(dkv_path().to_owned()), dkv, name, peer_port, flags)
}

fn spawn_program(binary: &str, dkv: &Dkv, name: &'static str, peer_port: u16, flags: &str) -> Peer {
    let member = spawn_member(binary, dkv, name, peer_port, &format!("{SHORT_TIMEOUTS} {flags}"));
    Peer { member, name, peer_port }
}

/// Starts a member with only these flags, and does not wait for it.
pub(crate) fn spawn_member(binary: &str, dkv: &Dkv, name: &str, peer_port: u16, flags: &str) -> Member {
    let address = free_address();
    let flags = format!("--listen-peer-urls 127.0.0.1:{peer_port} {flags}");
    let mut command = dkv.serve_command(binary, name, &address, &flags);
    Member::new(Guard::spawn(command.stdin(Stdio::piped()).stdout(Stdio::null())), address)
}

/// Free peer ports for a [`trio`].
pub(crate) fn three_ports() -> [u16; 3] {
    [(); 3].map(|()| free_port())
}

/// Starts the initial members `a`, `b` and `c` with the flags for each name.
pub(crate) fn trio(dkv: &Dkv, ports: [u16; 3], flags: impl Fn(&str) -> String) -> [Peer; 3] {
    let members = [("a", ports[0]), ("b", ports[1]), ("c", ports[2])];
    let cluster = initial_cluster(&members);
    members.map(|(name, port)| spawn(dkv, name, port, &format!("--name {name} {cluster} {}", flags(name))))
}

/// The flag `--join` for these peer ports.
pub(crate) fn seeds(ports: &[u16]) -> String {
    let addresses: Vec<_> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
    format!("--join {}", addresses.join(","))
}

fn members_of(list: &str) -> Vec<Value> {
    parse(list)["members"].as_array().expect("the document has members").clone()
}

impl Peer {
    /// The output of one [request](Dkv::request).
    #[track_caller]
    pub(crate) fn ask(&self, dkv: &Dkv, line: &str) -> String {
        dkv.request(self, line)
    }

    /// The entries of `dkv member list`.
    pub(crate) fn members(&self, dkv: &Dkv) -> Vec<Value> {
        members_of(&self.ask(dkv, "member list --json"))
    }

    /// Waits until the members have these roles and states, in alphabetical order.
    pub(crate) fn await_members(&self, dkv: &Dkv, expected: &str) {
        let describe = |member: &Value| {
            let role = ["spare", "learner"].into_iter().find(|role| member[role] == true).unwrap_or("voter");
            format!("{role} {}", member["liveness"].as_str().unwrap_or_default())
        };
        eventually(expected, || {
            let list = dkv.try_request(self, "member list --json")?;
            let mut found: Vec<_> = members_of(&list).iter().map(describe).collect();
            found.sort();
            let found = found.join(", ");
            if found == expected { Ok(()) } else { Err(found) }
        });
    }

    /// Waits until the member's log contains this text.
    pub(crate) fn await_log(&self, dkv: &Dkv, text: &str) {
        dkv.await_log(self.name, text);
    }

    /// Waits until the member logs this text and exits with status 1.
    pub(crate) fn await_failure(mut self, dkv: &Dkv, text: &str) {
        dkv.await_log(self.name, text);
        assert_eq!(self.member.process.0.wait().expect("the process is a child").code(), Some(1));
    }
}
