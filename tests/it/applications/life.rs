//! The whole life of a distribution's cluster, under a real API server. Only etcd's own tools and flags are used.

use std::fs;
use std::os::unix::fs::symlink;

use serde_json::{Value, json};

use super::cluster::{Cluster, NAMES};
use super::control_plane::{Api, ControlPlane, revision};
use super::objects::CONFIG_MAPS;
use crate::kit::programs::{has_all, installed};
use crate::kit::{Fault, Process, despite, dkv_path, eventually, isolated, parse, run, succeed};

/// The API server reads ConfigMaps from the store, and Secrets from its watch cache.
const COLLECTIONS: [&str; 2] = [CONFIG_MAPS, "/api/v1/namespaces/default/secrets"];

const BUMP: u64 = 1_000_000_000;

/// Three machines whose program `etcd` is dkv.
struct Distribution {
    members: [Option<Process>; 3],
    cluster: Cluster,
}

impl Distribution {
    fn start(&mut self, member: usize, initial_flags: &str) {
        self.members[member] = None;
        let name = NAMES[member];
        let client = format!("https://{}", self.cluster.endpoint(member));
        let mut flags = format!(
            "--name={name} --data-dir={name}.etcd --listen-client-urls={client} --advertise-client-urls={client} \
             --listen-peer-urls={} --experimental-initial-corrupt-check=true \
             --experimental-watch-progress-notify-interval=5s {initial_flags}",
            self.cluster.peer_url(member)
        );
        for side in ["", "peer-"] {
            flags += &format!(
                " --{side}cert-file=certs/{name}.crt --{side}key-file=certs/{name}.key \
                 --{side}trusted-ca-file=certs/ca.crt --{side}client-cert-auth=true"
            );
        }
        let directory = self.cluster.directory();
        let mut etcd = isolated(directory.join("etcd"), directory);
        // The image sets this variable.
        etcd.env("DKV_SNAPSHOT_FORMAT", "etcd").args(flags.split_whitespace());
        let process = self.members[member].insert(Process::start(name, &mut etcd));
        eventually("the member", || {
            process.assert_running();
            process.errors().contains("ready to serve client requests")
        });
    }

    /// The flags that name a member and all before it.
    fn initial_flags(&self, member: usize) -> String {
        let entries = (0..=member).map(|other| format!("{}={}", NAMES[other], self.cluster.peer_url(other)));
        let url = self.cluster.peer_url(member);
        format!("--initial-cluster={} --initial-advertise-peer-urls={url}", Vec::from_iter(entries).join(","))
    }

    fn etcdctl(&self, member: usize, line: &str) -> String {
        succeed(&mut self.cluster.etcdctl_at(member, line))
    }

    /// Adds the second and the third member as learners, and promotes them.
    fn grow(&mut self) {
        for member in [1, 2] {
            let url = self.cluster.peer_url(member);
            let add = format!("member add {} --learner --peer-urls={url} -w json", NAMES[member]);
            let id = parse(&self.etcdctl(0, &add))["member"]["ID"].as_u64().expect("the member has an id");
            self.start(member, &format!("--initial-cluster-state=existing {}", self.initial_flags(member)));
            let promote = format!("member promote {id:x}");
            despite(Fault::MembershipChange, || run(&mut self.cluster.etcdctl_at(0, &promote)));
        }
        self.await_three_voters();
    }

    fn restart_in_turn(&mut self) {
        for member in [2, 1, 0] {
            self.start(member, "");
        }
        self.await_three_voters();
    }

    fn await_three_voters(&self) {
        let is_voter = |list: &str, member: usize| {
            let url = self.cluster.peer_url(member);
            list.contains(&format!(
                "{}, {url}, https://{}, false",
                NAMES[member],
                self.cluster.endpoint(member)
            ))
        };
        for asked in 0..3 {
            eventually("three voters at their addresses", || {
                let list = run(&mut self.cluster.etcdctl_at(asked, "member list"))?;
                let is_complete = list.lines().count() == 3 && (0..3).all(|member| is_voter(&list, member));
                is_complete.then_some(()).ok_or(list)
            });
        }
    }

    fn lose(&mut self, member: usize) {
        self.members[member] = None;
        let data = self.cluster.directory().join(format!("{}.etcd", NAMES[member]));
        fs::remove_dir_all(data).expect("the member has a directory");
    }

    fn etcdutl(&self, line: &str) -> String {
        succeed(isolated("etcdutl", self.cluster.directory()).args(line.split(' ')))
    }
}

/// Creates an object in each collection. Each must then list exactly those that were created, with their versions.
/// Returns the latest revision.
fn add_and_check(api: &Api, created: &mut [Vec<Value>; 2], name: &str) -> u64 {
    let mut latest = 0;
    for (collection, expected) in COLLECTIONS.into_iter().zip(created) {
        let metadata = json!({ "name": name, "labels": { "test": "" } });
        let object = json!({ "metadata": metadata, "data": { "key": "a2VwdA==" } });
        let path = format!("{collection}/{name}");
        // The API server may still be connected to a member that has stopped. A failed attempt may take effect.
        let object = despite(Fault::Restart, || {
            api.create(collection, &object).or_else(|error| api.get(&path).or(Err(error)))
        });
        latest = revision(&object);
        let content = |object: &Value| json!([object["metadata"], object["data"]]);
        expected.push(content(&object));
        eventually(name, || {
            let list = api.get(&format!("{collection}?labelSelector=test"))?;
            let listed = Vec::from_iter(list["items"].as_array().into_iter().flatten().map(content));
            (listed == *expected).then_some(()).ok_or(list.to_string())
        });
    }
    latest
}

#[test]
#[ignore = "gate"]
fn an_api_server_keeps_its_objects_through_growth_restarts_and_a_restore() {
    let Some(tools) = installed("kubernetes").filter(|_| has_all(&["curl", "etcdctl", "etcdutl"])) else {
        return;
    };
    let mut machines = Distribution { members: Default::default(), cluster: Cluster::configure("life") };
    symlink(dkv_path(), machines.cluster.directory().join("etcd")).expect("the directory is writable");
    machines.start(0, &machines.initial_flags(0));
    let (api, mut server) = ControlPlane::start_api_server(&tools.join("bin"), &machines.cluster, &[]);
    let mut created = Default::default();
    add_and_check(&api, &mut created, "1-alone");
    machines.grow();
    add_and_check(&api, &mut created, "2-grown");
    machines.restart_in_turn();
    let saved = add_and_check(&api, &mut created, "3-restarted");

    // The API server 1.34 panics if a restore takes this key away (Kubernetes issue 139252). The read also catches up.
    eventually("the compactor's key", || !machines.etcdctl(1, "get compact_rev_key").trim().is_empty());
    machines.etcdctl(1, "snapshot save etcd.db");
    let status = parse(&machines.etcdutl("snapshot status etcd.db -w json"));
    assert!(status["revision"].as_u64() >= Some(saved), "{status}");
    // The restore undoes these, and the bump must make the API server's cache forget them.
    add_and_check(&api, &mut created.clone(), "4-after-the-snapshot");

    machines.lose(1);
    machines.lose(2);
    run(&mut machines.cluster.etcdctl_at(0, "put no quorum --command-timeout=2s")).expect_err("no quorum");
    machines.lose(0);
    let initial = machines.initial_flags(0);
    machines.etcdutl(&format!(
        "snapshot restore etcd.db --name=a --data-dir=a.etcd {initial} --bump-revision={BUMP} --mark-compacted"
    ));
    machines.start(0, "");
    assert!(add_and_check(&api, &mut created, "5-restored") > saved + BUMP);
    machines.grow();
    machines.restart_in_turn();
    // The new members have all data without the restored one.
    machines.lose(0);
    add_and_check(&api, &mut created, "6-grown-again");
    server.assert_running();
}
