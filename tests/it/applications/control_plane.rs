//! Starts `kube-apiserver` and `kube-controller-manager` on loopback, and calls the Kubernetes API with curl.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};

use super::cluster::Cluster;
use crate::kit::{Process, eventually, free_port, isolated, parse, run};

pub(super) const EVENT_TTL: Duration = Duration::from_secs(5);

/// The administrator's bearer token.
const TOKEN: &str = "test-token";

/// The flags that a test needs besides those in the manual. Member a's key also serves the API server.
const API_SERVER_FLAGS: &[&str] = &[
    "--bind-address=127.0.0.1",
    "--advertise-address=127.0.0.1",
    // The `kubernetes` Service cannot have a loopback endpoint.
    "--endpoint-reconciler-type=none",
    "--service-cluster-ip-range=192.0.2.0/24",
    "--tls-cert-file=certs/a.crt",
    "--tls-private-key-file=certs/a.key",
    "--token-auth-file=tokens.csv",
    "--authorization-mode=RBAC",
    "--service-account-issuer=https://127.0.0.1",
    "--service-account-key-file=certs/a.crt",
    "--service-account-signing-key-file=certs/a.key",
    "--etcd-compaction-interval=10s",
    // Events share a lease for this long, and it is added to their TTL.
    "--lease-reuse-duration-seconds=1",
    // Lists and watches of ConfigMaps go to dkv. For most other resources, the watch cache answers them.
    "--watch-cache-sizes=configmaps#0",
];

const CONTROLLER_MANAGER_FLAGS: &[&str] = &[
    "--kubeconfig=kubeconfig.json",
    "--secure-port=0",
    // A busy machine could make it lose the election, and then it exits.
    "--leader-elect=false",
    // The default is a system directory, which it would create.
    "--flex-volume-plugin-dir=plugins",
];

pub(super) struct ControlPlane {
    pub(super) api: Api,
    pub(super) processes: [Process; 2],
}

impl ControlPlane {
    /// Starts the programs in `bin`, and waits until the API server is ready.
    pub(super) fn start(bin: &Path, cluster: &Cluster) -> ControlPlane {
        let (api, server) = ControlPlane::start_api_server(bin, cluster, &[]);
        ControlPlane { api, processes: [server, ControlPlane::start_controllers(bin, cluster)] }
    }

    pub(super) fn start_api_server(bin: &Path, cluster: &Cluster, flags: &[&str]) -> (Api, Process) {
        let directory = cluster.directory();
        let port = free_port();
        let api = Api { url: format!("https://127.0.0.1:{port}"), directory: directory.to_owned() };
        let kubeconfig = json!({
            "clusters": [{
                "name": "test",
                "cluster": { "server": api.url, "certificate-authority": "certs/ca.crt" },
            }],
            "users": [{ "name": "admin", "user": { "token": TOKEN } }],
            "contexts": [{ "name": "test", "context": { "cluster": "test", "user": "admin" } }],
            "current-context": "test",
        });
        let write = |name, text| fs::write(directory.join(name), text).expect("the directory is writable");
        write("kubeconfig.json", kubeconfig.to_string());
        write("tokens.csv", format!("{TOKEN},admin,admin,system:masters\n"));

        let mut server = isolated(bin.join("kube-apiserver"), directory);
        server.args(cluster.recipe("apiserver")).args(API_SERVER_FLAGS).args(flags);
        server.args([format!("--secure-port={port}"), format!("--event-ttl={}s", EVENT_TTL.as_secs())]);
        let mut server = Process::start("kube-apiserver", &mut server);
        eventually("the API server", || {
            server.assert_running();
            api.get_text("/readyz")
        });
        // The API server creates this Service last, after its namespace and the range of its address.
        eventually("the default Service", || api.get("/api/v1/namespaces/default/services/kubernetes"));
        (api, server)
    }

    pub(super) fn start_controllers(bin: &Path, cluster: &Cluster) -> Process {
        let mut controllers = isolated(bin.join("kube-controller-manager"), cluster.directory());
        Process::start("kube-controller-manager", controllers.args(CONTROLLER_MANAGER_FLAGS))
    }
}

/// A client of the API server. The error of a call contains the body of the response.
#[derive(Clone)]
pub(super) struct Api {
    pub(super) url: String,
    directory: PathBuf,
}

impl Api {
    fn curl(&self, path: &str) -> Command {
        let mut curl = isolated("curl", &self.directory);
        curl.args(["--disable", "--silent", "--show-error", "--fail-with-body", "--cacert", "certs/ca.crt"]);
        curl.args(["--oauth2-bearer", TOKEN]).arg(format!("{}{path}", self.url));
        curl
    }

    pub(super) fn call(&self, method: &str, path: &str, arguments: &[&str]) -> Result<String, String> {
        run(self.curl(path).args(["--max-time", "60", "--request", method]).args(arguments))
    }

    pub(super) fn get_text(&self, path: &str) -> Result<String, String> {
        self.call("GET", path, &[])
    }

    pub(super) fn get(&self, path: &str) -> Result<Value, String> {
        self.get_text(path).map(|body| parse(&body))
    }

    pub(super) fn create(&self, collection: &str, object: &Value) -> Result<Value, String> {
        let arguments = ["--header", "Content-Type: application/json", "--data", &object.to_string()];
        self.call("POST", collection, &arguments).map(|body| parse(&body))
    }

    /// Fails unless the stored object still has the resource version of `object`.
    pub(super) fn update(&self, path: &str, object: &Value) -> Result<Value, String> {
        let arguments = ["--header", "Content-Type: application/json", "--data", &object.to_string()];
        self.call("PUT", path, &arguments).map(|body| parse(&body))
    }

    pub(super) fn delete(&self, path: &str) -> Result<String, String> {
        self.call("DELETE", path, &[])
    }

    /// Watches the objects that a query selects, for changes after a revision.
    pub(super) fn watch(&self, query: &str, after: u64) -> Watch {
        Watch {
            api: self.clone(),
            query: query.to_owned(),
            after,
            earlier: Vec::new(),
            curl: self.stream(query, after),
        }
    }

    fn stream(&self, query: &str, after: u64) -> Process {
        let path = format!("{query}&watch=true&resourceVersion={after}");
        Process::start(&format!("the watch of {query}"), self.curl(&path).arg("--no-buffer"))
    }
}

/// A watch that resumes after its last event if the API server ends it, as Kubernetes' own clients do.
pub(super) struct Watch {
    api: Api,
    query: String,
    after: u64,
    /// The events of the streams that have ended.
    earlier: Vec<Value>,
    curl: Process,
}

impl Watch {
    /// Chooses the API server at which the watch resumes when its stream ends.
    pub(super) fn resume_at(&mut self, api: Api) {
        self.api = api;
    }

    /// All events so far.
    pub(super) fn events(&mut self) -> Vec<Value> {
        let has_ended = self.curl.status().is_some();
        let mut events = self.earlier.clone();
        for event in self.curl.lines().iter().map(|line| parse(line)) {
            assert_ne!(event["object"]["code"], 410, "the watch cannot resume: {event}");
            if event["object"]["metadata"]["name"].is_string() {
                events.push(event);
            }
        }
        if has_ended {
            let after = events.last().map_or(self.after, |event| revision(&event["object"]));
            self.curl = self.api.stream(&self.query, after);
            self.earlier.clone_from(&events);
        }
        events
    }
}

/// The resource version of an object or a list, which is a revision of dkv.
pub(super) fn revision(object: &Value) -> u64 {
    let version = object["metadata"]["resourceVersion"].as_str().and_then(|text| text.parse().ok());
    version.unwrap_or_else(|| panic!("no resource version in {object}"))
}
