//! The first start of a pod, with a stand-in for Kubernetes' API.

use std::fs;
use std::path::{Path, PathBuf};

use super::super::Node;
use super::{Odd, odd_http, put};
use crate::kit::{Scratch, SmallDisk, eventually, free_address, make_certificates};

pub(super) const ONE_REPLICA: &str = r#"{"kind":"Scale","spec":{"replicas":1},"status":{"replicas":1}}"#;

/// An API server whose StatefulSet has one replica.
pub(super) struct Kubernetes {
    directory: PathBuf,
    port: String,
}

impl Kubernetes {
    /// Each answer about a claim has this status and this body.
    pub(super) fn start(directory: &Path, status: u16, body: &'static str, odd: &Odd) -> Kubernetes {
        make_certificates(directory);
        let account = directory.join("certs");
        for name in ["token", "namespace"] {
            fs::write(account.join(name), "default").expect("the directory is writable");
        }
        let respond = move |request: &str| {
            if request.contains("/persistentvolumeclaims/") { (status, body) } else { (200, ONE_REPLICA) }
        };
        let port = odd_http::serve_over_tls(&account, respond, odd).to_string();
        Kubernetes { directory: directory.to_owned(), port }
    }

    pub(super) fn launch_pod(&self, data: &str, flags: &str) -> Node {
        let variables = [("KUBERNETES_SERVICE_HOST", "127.0.0.1"), ("KUBERNETES_SERVICE_PORT", &*self.port)];
        Node::launch(&self.directory, data, &format!("--statefulset-account certs {flags}"), &variables)
    }
}

/// Starts the first of three seeds on a new volume. The other two do not run.
fn first_pod(scratch: &Scratch, status: u16, body: &'static str) -> Node {
    let api = Kubernetes::start(scratch.path(), status, body, &Odd::new(0));
    let seeds = [(); 3].map(|()| free_address());
    let join = format!("--join {} --bootstrap-expect 3", seeds.join(","));
    api.launch_pod("data", &format!("--name dkv-0 --initial-advertise-peer-urls {} {join}", seeds[0]))
}

#[test]
fn a_pod_creates_no_cluster_alone_while_a_read_of_the_claims_fails() {
    let scratch = Scratch::in_memory("claims-unavailable");
    let mut pod = first_pod(&scratch, 503, "");
    pod.logs(&["cannot read the volumes' claims", "503"]);
    // The kubelet starts it again, and it then repeats the read.
    assert_eq!(pod.process.wait().code(), Some(1));
    pod.logs(&["exiting to start again"]);
}

#[test]
fn an_error_about_the_claims_that_lasts_does_not_prevent_a_small_cluster() {
    for (status, body) in [(403, ""), (200, "{}")] {
        let scratch = Scratch::in_memory(&format!("claims-{status}"));
        let pod = first_pod(&scratch, status, body);
        pod.await_ready();
        pod.logs(&["cannot check whether other volumes hold a cluster"]);
    }
}

#[test]
#[ignore = "gate"]
fn the_data_of_its_removed_member_does_not_keep_a_pod_from_joining() {
    let Some(disk) = SmallDisk::new(400) else { return };
    let scratch = Scratch::in_memory("returning-pod");
    let seed = free_address();
    let first = Node::launch_member(scratch.path(), "dkv-0", &format!("--initial-cluster dkv-0={seed}"));
    first.await_ready();
    first.dkv("config set open-join on");
    for number in 0..60 {
        assert!(first.pipe(&format!("put {number}"), &vec![b'v'; 1_000_000]));
    }

    // With one replica, a pod of the same StatefulSet would leave at once.
    let api = Kubernetes::start(scratch.path(), 404, "", &Odd::new(0));
    let flags = format!("--name other-0 --initial-advertise-peer-urls {} --join {seed}", free_address());
    let data = disk.join("data").display().to_string();
    // That is enough for the files of an empty log.
    disk.leave_free(54);
    let mut pod = api.launch_pod(&data, &flags);
    assert_eq!(pod.process.wait().code(), Some(1));
    pod.logs(&["the store needs 58 MiB of disk space"]);

    let aside = disk.join("data.removed");
    fs::create_dir(&aside).expect("the disk has space");
    fs::rename(disk.join("ballast"), aside.join("ballast")).expect("the file exists");
    let pod = api.launch_pod(&data, &flags);
    pod.await_ready();
    eventually("the deletion of the old data", || !aside.exists());
    put(&pod, "key");
}
