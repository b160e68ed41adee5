//! Does a kubelet's work for a real control plane: runs each pod's own command as a process, and reports its probe.
//!
//! The name of a pod becomes a loopback address, and each volume a directory. Pods are bound to no node, so the API server
//! deletes them at once. Their processes then get SIGTERM, and are never killed.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;
use std::{env, fs};

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};

use super::super::cluster::Cluster;
use super::super::control_plane::ControlPlane;
use super::super::deployment::text;
use crate::kit::cases::root;
use crate::kit::documents::recipe;
use crate::kit::programs::{has_all, installed};
use crate::kit::{
    Process, Purpose, delay, dkv_path, eventually, free_port, isolated, parse, path_with_dkv, run, take_turn,
};

const NAMESPACE: &str = "/api/v1/namespaces/default";
const ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// The image in the manifest of release 0.1.2. `DKV_OLD_RELEASE` names its program; without it, this build runs.
const OLD_IMAGE: &str = "dkv:local";

/// A pod with this image never starts.
const MISSING_IMAGE: &str = "localhost/dkv:missing";

pub(super) fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

fn address(pod: &str) -> String {
    format!("127.0.0.1{}", pod.trim_start_matches("dkv-"))
}

struct Running {
    pod: Value,
    process: Process,
    is_deleted: bool,
    is_ready: bool,
}

pub(super) struct Pods {
    running: BTreeMap<String, Running>,
    /// The pods that cannot start, as if their nodes were down.
    pub(super) down: BTreeSet<&'static str>,
    /// The lowest number of ready pods since the test last set this.
    pub(super) ready_min: usize,
    /// The last line in the log of each process that has ended.
    pub(super) last_lines: String,
    /// The ports that stand for 2379, 2380 and 2381.
    ports: [u16; 3],
    path: String,
    control_plane: ControlPlane,
    cluster: Cluster,
    _turn: fs::File,
}

impl Pods {
    /// Starts a control plane that admits only restricted pods, and creates the certificates as the manual does.
    pub(super) fn start(name: &str) -> Option<Pods> {
        let kubernetes = installed("kubernetes").filter(|_| has_all(&["bash", "curl", "etcdctl"]))?;
        let path = format!(
            "{}/bin:{}/bin:{}",
            installed("helm")?.display(),
            installed("kubectl")?.display(),
            path_with_dkv()
        );
        // Several control planes that start at once miss their deadlines on a small machine.
        let turn = take_turn("chart");
        let cluster = Cluster::start(name);
        let control_plane = ControlPlane::start(&kubernetes.join("bin"), &cluster);
        let ports = [(); 3].map(|()| free_port());
        let pods = Pods {
            running: BTreeMap::new(),
            down: BTreeSet::new(),
            ready_min: 0,
            last_lines: String::new(),
            ports,
            path,
            control_plane,
            cluster,
            _turn: turn,
        };
        fs::create_dir(pods.home()).expect("the directory is writable");
        fs::write(pods.home().join("values.yaml"), "{}").expect("there is space");
        pods.succeed("kubectl label namespace default pod-security.kubernetes.io/enforce=restricted");
        pods.succeed(&recipe("pod-certificates").replace("dkv-$n.dkv", "127.0.0.1$n"));
        Some(pods)
    }

    /// The operator's working directory, which also holds the volumes.
    pub(super) fn home(&self) -> PathBuf {
        self.cluster.directory().join("pods")
    }

    pub(super) fn operator(&self, script: &str) -> Command {
        let mut bash = isolated("bash", &self.home());
        bash.args(["-eo", "pipefail", "-c", script]).env("PATH", &self.path).env("HOME", self.home());
        bash.env("KUBECONFIG", self.cluster.directory().join("kubeconfig.json"));
        bash.env("CHART", root().join("docs/deploy/chart")).env("ROOT", root());
        bash
    }

    pub(super) fn shell(&self, script: &str) -> Result<String, String> {
        run(&mut self.operator(script))
    }

    #[track_caller]
    pub(super) fn succeed(&self, script: &str) -> String {
        self.shell(script).unwrap_or_else(|error| panic!("{script}: {error}"))
    }

    pub(super) fn get(&self, path: &str) -> Result<Value, String> {
        self.control_plane.api.get(path)
    }

    /// Creates the directory of a volume. A claim that was created anew gets an empty one.
    fn mount(&self, volume: &Value) -> Result<PathBuf, String> {
        let object = match (
            volume["persistentVolumeClaim"]["claimName"].as_str(),
            volume["secret"]["secretName"].as_str(),
        ) {
            (Some(claim), _) => self.get(&format!("{NAMESPACE}/persistentvolumeclaims/{claim}"))?,
            (_, Some(secret)) => self.get(&format!("{NAMESPACE}/secrets/{secret}"))?,
            _ => panic!("unexpected volume {volume}"),
        };
        // Kubernetes starts no pod on a claim that is being deleted.
        if object["metadata"]["deletionTimestamp"].is_string() {
            return Err(format!("{volume} is being deleted"));
        }
        let directory = self.home().join(text(&object["metadata"]["uid"]));
        if fs::create_dir(&directory).is_ok() {
            if object["kind"] == "PersistentVolumeClaim" {
                self.provision(&object);
            }
            for (name, content) in object["data"].as_object().into_iter().flatten() {
                let content = BASE64_STANDARD.decode(text(content)).expect("a Secret is in Base64");
                fs::write(directory.join(name), content).expect("the directory is writable");
            }
        }
        Ok(directory)
    }

    /// Gives a claim a volume, because Helm waits for that.
    fn provision(&self, claim: &Value) {
        let uid = &claim["metadata"]["uid"];
        let spec = json!({
            "accessModes": claim["spec"]["accessModes"],
            "capacity": claim["spec"]["resources"]["requests"],
            "claimRef": { "namespace": "default", "name": claim["metadata"]["name"], "uid": uid },
            "hostPath": { "path": self.home().join(text(uid)) },
        });
        let volume = json!({ "metadata": { "name": uid }, "spec": spec });
        self.control_plane.api.create("/api/v1/persistentvolumes", &volume).expect("the volume is valid");
    }

    /// The token is a real one, so the pod has only the permissions of the chart's role.
    fn mount_account(&self, pod: &Value) -> Result<PathBuf, String> {
        let directory = self.home().join(text(&pod["metadata"]["uid"]));
        if !directory.exists() {
            let path =
                format!("{NAMESPACE}/serviceaccounts/{}/token", text(&pod["spec"]["serviceAccountName"]));
            let token = self.control_plane.api.create(&path, &json!({}))?;
            fs::create_dir(&directory).expect("the directory is writable");
            fs::write(directory.join("token"), text(&token["status"]["token"])).expect("there is space");
            fs::write(directory.join("namespace"), "default").expect("there is space");
            fs::copy(self.cluster.directory().join("certs/ca.crt"), directory.join("ca.crt"))
                .expect("there is space");
        }
        Ok(directory)
    }

    /// The image's program in the environment of a pod.
    fn command<'a>(&self, pod: &Value, arguments: impl Iterator<Item = &'a str>) -> Result<Command, String> {
        let container = &pod["spec"]["containers"][0];
        let mut replacements = Vec::new();
        for variable in items(&container["env"]) {
            if let Some(field) = variable["valueFrom"]["fieldRef"]["fieldPath"].as_str() {
                let value = field.split('.').fold(pod, |object, key| &object[key]);
                replacements.push((format!("$({})", text(&variable["name"])), text(value).to_owned()));
            }
        }
        replacements.push(("0.0.0.0".to_owned(), address(text(&pod["metadata"]["name"]))));
        replacements.extend((0..9).map(|n| (format!("dkv-{n}.dkv"), address(&format!("dkv-{n}")))));
        // In two steps, because a free port may begin with 2380.
        replacements.extend((2379..=2381).map(|port| (format!(":{port}"), format!(":<{port}>"))));
        replacements
            .extend((2379..).zip(self.ports).map(|(port, free)| (format!("<{port}>"), free.to_string())));
        for mount in items(&container["volumeMounts"]) {
            let volume = items(&pod["spec"]["volumes"]).iter().find(|volume| volume["name"] == mount["name"]);
            let directory = match text(&mount["mountPath"]) {
                ACCOUNT => self.mount_account(pod)?,
                _ => self.mount(volume.expect("the pod has the volume"))?,
            };
            replacements.push((text(&mount["mountPath"]).to_owned(), directory.display().to_string()));
        }
        let localize =
            |word: &str| replacements.iter().fold(word.to_owned(), |word, (from, to)| word.replace(from, to));

        let old = env::var("DKV_OLD_RELEASE").ok().filter(|_| container["image"] == OLD_IMAGE);
        let mut command = isolated(old.as_deref().unwrap_or(dkv_path()), &self.home());
        command.args(arguments.map(localize));
        for variable in items(&container["env"]).iter().filter(|variable| variable["value"].is_string()) {
            command.env(text(&variable["name"]), localize(text(&variable["value"])));
        }
        let (_, port) = self.control_plane.api.url.rsplit_once(':').expect("the URL has a port");
        command.env("KUBERNETES_SERVICE_HOST", "127.0.0.1").env("KUBERNETES_SERVICE_PORT", port);
        Ok(command)
    }

    fn is_ready(&self, pod: &Value) -> bool {
        let probe = &pod["spec"]["containers"][0]["readinessProbe"]["httpGet"];
        let url = format!(
            "http://{}:{}{}",
            address(text(&pod["metadata"]["name"])),
            self.ports[2],
            text(&probe["path"])
        );
        run(isolated("curl", &self.home()).args(["--disable", "-sf", "--max-time", "2", &url])).is_ok()
    }

    fn report(&self, pod: &Value, status: Value) -> Result<(), String> {
        let mut pod = pod.clone();
        pod["status"] = status;
        let path = format!("{NAMESPACE}/pods/{}/status", text(&pod["metadata"]["name"]));
        self.control_plane.api.update(&path, &pod).map(drop)
    }

    /// Stops, starts and probes the processes once.
    fn sync(&mut self) -> Result<(), String> {
        let list = self.get(&format!("{NAMESPACE}/pods"))?;
        let pods = items(&list["items"]);
        self.running.retain(|name, running| {
            if let Some(status) = running.process.status() {
                eprintln!("{name} has ended with {status}: {:?}", running.process.errors().lines().last());
                self.last_lines.extend(running.process.errors().lines().last());
                assert!(matches!(status.code(), Some(0 | 1)), "{name} has crashed, or has invalid settings");
                return false;
            }
            let exists = pods.iter().any(|pod| pod["metadata"]["uid"] == running.pod["metadata"]["uid"]);
            if !exists && !running.is_deleted {
                running.process.terminate();
                running.is_deleted = true;
                running.is_ready = false;
            }
            !self.down.contains(name.as_str())
        });
        self.ready_min = self.ready_min.min(self.running.values().filter(|it| it.is_ready).count());
        pods.iter().try_for_each(|pod| self.sync_pod(pod))
    }

    fn sync_pod(&mut self, pod: &Value) -> Result<(), String> {
        let name = text(&pod["metadata"]["name"]);
        if pod["spec"]["containers"][0]["image"] == MISSING_IMAGE {
            return Ok(());
        }
        let arguments = items(&pod["spec"]["containers"][0]["args"]).iter().map(text);
        if pod["spec"]["restartPolicy"] == "Never" {
            if pod["status"]["phase"] == "Pending" {
                let outcome = run(&mut self.command(pod, arguments)?);
                eprintln!("{name}: {outcome:?}");
                self.report(pod, json!({ "phase": if outcome.is_ok() { "Succeeded" } else { "Failed" } }))?;
            }
            return Ok(());
        }
        match self.running.get(name) {
            None if !self.down.contains(name) => {
                let process = Process::start(name, &mut self.command(pod, arguments)?);
                let running = Running { pod: pod.clone(), process, is_deleted: false, is_ready: false };
                self.running.insert(name.to_owned(), running);
            }
            None if !items(&pod["status"]["conditions"]).is_empty() => {
                self.report(pod, json!({ "phase": "Running" }))?;
            }
            Some(Running { is_deleted: false, is_ready: false, .. }) if self.is_ready(pod) => {
                self.report(
                    pod,
                    json!({ "phase": "Running", "conditions": [{ "type": "Ready", "status": "True" }] }),
                )?;
                self.running.get_mut(name).expect("it runs").is_ready = true;
            }
            _ => {}
        }
        Ok(())
    }

    /// Runs the pods until `attempt` succeeds.
    #[track_caller]
    pub(super) fn until<T>(&mut self, goal: &str, mut attempt: impl FnMut(&Pods) -> Result<T, String>) -> T {
        eventually(goal, || {
            // Each round starts several programs.
            delay(Purpose::Pacing, Duration::from_millis(400));
            self.sync()?;
            attempt(self)
        })
    }

    /// Does what `kubectl exec POD -- dkv LINE` does.
    pub(super) fn exec(&self, pod: &str, line: &str) -> Result<String, String> {
        let running = self.running.get(pod).ok_or(format!("{pod} does not run"))?;
        run(&mut self.command(&running.pod, line.split(' '))?)
    }

    /// Runs a client command outside the pods, with the certificate for clients.
    pub(super) fn ask(&self, pod: &str, line: &str) -> Result<String, String> {
        let tls = "--cacert certs/ca.crt --cert certs/client.crt --key certs/client.key";
        self.shell(&format!("dkv {line} {tls} --endpoints {}:{}", address(pod), self.ports[0]))
    }

    /// The logs of all running processes.
    pub(super) fn logs(&self) -> String {
        self.running.values().map(|running| running.process.errors() + "\n").collect()
    }

    /// Waits until exactly `count` pods run, all of them ready, and they are the voters. Returns the ids by name.
    #[track_caller]
    pub(super) fn await_voters(&mut self, count: usize) -> BTreeMap<String, String> {
        self.until(&format!("{count} voters"), |pods| {
            if pods.running.len() != count || pods.running.values().any(|running| !running.is_ready) {
                return Err(format!(
                    "{:?}",
                    Vec::from_iter(pods.running.iter().map(|(name, it)| (name, it.is_ready)))
                ));
            }
            let list =
                if count == 0 { Value::Null } else { parse(&pods.ask("dkv-0", "member list --json")?) };
            let members = items(&list["members"]);
            let voters = members.iter().filter(|member| member["learner"] == false);
            let ids =
                BTreeMap::from_iter(voters.map(|it| (text(&it["name"]).to_owned(), it["id"].to_string())));
            let is_complete = members.len() == count && ids.keys().eq(pods.running.keys());
            if is_complete { Ok(ids) } else { Err(list.to_string()) }
        })
    }
}
