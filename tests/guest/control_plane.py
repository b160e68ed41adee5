"""Kubernetes' control plane and DNS. They run on the host, because they would be too slow under emulation."""

import json
import os
import subprocess
from pathlib import Path
from typing import Any

from .host import GUEST_ADDRESS, GUEST_NAME, HOST_ADDRESS, TOOLS
from .machine import GuestError
from .system import TIMEOUT_SECONDS, wait_until

SERVICES = "10.96.0.0/24"
PROGRAMS = [*(TOOLS.parent / name / "bin" for name in ("kubernetes", "kubectl", "helm")), TOOLS / "systemd/coredns/bin"]

# The times are those of kubeadm's Corefile. No other name exists, and a resolver must hear that at once.
COREFILE = """
cluster.local {{
    bind {address}
    errors
    kubernetes {{
        kubeconfig {kubeconfig}
        ttl 30
    }}
    cache 30
}}
. {{
    bind {address}
    template ANY ANY {{
        rcode NXDOMAIN
    }}
}}
"""


class ControlPlane:
    def __init__(self, directory: Path, logs: Path) -> None:
        """Creates the certificates, and starts nothing."""
        self.directory = directory
        self.logs = logs
        # kubeadm writes the node's files here.
        self.node_root = directory / "node"
        self.node_root.mkdir()
        self.pki = self.node_root / "etc/kubernetes/pki"
        self.kubeconfig = self.node_root / "etc/kubernetes/super-admin.conf"
        # Of the caller's variables, a proxy or a kubeconfig would lead the programs elsewhere.
        self.variables = {
            "PATH": os.pathsep.join([*map(str, PROGRAMS), os.environ["PATH"]]),
            "HOME": str(directory),
            "KUBECONFIG": str(self.kubeconfig),
        }
        self._daemons: dict[str, subprocess.Popen[bytes]] = {}
        self.kubeadm("certs all")
        self.kubeadm("kubeconfig super-admin")

    def kubeadm(self, phase: str, etcd: dict[str, Any] | None = None) -> None:
        """Runs a phase of `kubeadm init` for the node. `etcd` has the settings of `etcd.local`."""
        node = {
            "kind": "InitConfiguration",
            "localAPIEndpoint": {"advertiseAddress": GUEST_ADDRESS},
            "nodeRegistration": {"name": GUEST_NAME, "criSocket": "unix:///run/containerd/containerd.sock"},
        }
        cluster = {
            "kind": "ClusterConfiguration",
            "kubernetesVersion": self.run("kubeadm version --output short").strip(),
            "controlPlaneEndpoint": f"{HOST_ADDRESS}:6443",
            # RSA is slow under emulation.
            "encryptionAlgorithm": "ECDSA-P256",
            "networking": {"serviceSubnet": SERVICES},
            "etcd": {"local": etcd or {}},
        }
        documents = [json.dumps({"apiVersion": "kubeadm.k8s.io/v1beta4"} | part) for part in (node, cluster)]
        (self.node_root / "kubeadm.yaml").write_text("".join(f"---\n{document}\n" for document in documents))
        self.run(f"kubeadm init phase {phase} --rootfs {self.node_root} --config /kubeadm.yaml")

    def attempt(self, script: str, text: str = "") -> subprocess.CompletedProcess[str]:
        """Runs bash with kubectl and Helm, and with `text` as its input."""
        try:
            return subprocess.run(
                ["bash", "-e", "-o", "pipefail", "-c", script],
                cwd=self.directory,
                env=self.variables,
                input=text,
                capture_output=True,
                text=True,
                timeout=TIMEOUT_SECONDS,
            )
        except subprocess.TimeoutExpired as timeout:
            raise GuestError(f"`{script}` did not end within {TIMEOUT_SECONDS} s") from timeout

    def run(self, script: str, text: str = "") -> str:
        """Returns the standard output of a script that must succeed."""
        result = self.attempt(script, text)
        if result.returncode != 0:
            raise GuestError(f"`{script}` exited with status {result.returncode}:\n{result.stdout}{result.stderr}")
        return result.stdout

    def get(self, what: str) -> Any:
        return json.loads(self.run(f"kubectl get --output json {what}"))

    def create(self, kind: str, name: str, version: str = "v1", **fields: Any) -> None:
        metadata = {"name": name} | fields.pop("metadata", {})
        manifest = {"apiVersion": version, "kind": kind, "metadata": metadata} | fields
        self.run("kubectl create --filename -", json.dumps(manifest))

    def start(self, name: str, command: list[str]) -> None:
        """Starts a program that runs until `stop`. `name` names its log."""
        with (self.logs / f"{name}.log").open("ab") as log:
            daemon = subprocess.Popen(command, env=self.variables, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        self._daemons[name] = daemon

    def stop(self, name: str) -> None:
        daemon = self._daemons.pop(name)
        daemon.kill()
        daemon.wait()

    def wait_until_ready(self) -> None:
        def is_ready() -> bool:
            for name, daemon in self._daemons.items():
                if daemon.poll() is not None:
                    raise GuestError(f"{name} has exited with status {daemon.returncode}: see {self.logs / name}.log")
            return self.attempt("kubectl get --raw /readyz").returncode == 0

        wait_until("the API server is ready", is_ready)

    def start_api_server(self, etcd_url: str) -> None:
        """For HTTPS, the API server uses kubeadm's certificates of etcd."""
        flags = {
            "etcd-servers": etcd_url,
            "etcd-cafile": self.pki / "etcd/ca.crt",
            "etcd-certfile": self.pki / "apiserver-etcd-client.crt",
            "etcd-keyfile": self.pki / "apiserver-etcd-client.key",
            # These count the host's time, and the store may run in the guest.
            "etcd-healthcheck-timeout": "30s",
            "etcd-readycheck-timeout": "30s",
            "advertise-address": HOST_ADDRESS,
            "bind-address": HOST_ADDRESS,
            "service-cluster-ip-range": SERVICES,
            "authorization-mode": "RBAC",
            "client-ca-file": self.pki / "ca.crt",
            "tls-cert-file": self.pki / "apiserver.crt",
            "tls-private-key-file": self.pki / "apiserver.key",
            "kubelet-preferred-address-types": "InternalIP",
            "kubelet-client-certificate": self.pki / "apiserver-kubelet-client.crt",
            "kubelet-client-key": self.pki / "apiserver-kubelet-client.key",
            "service-account-issuer": "https://kubernetes.default.svc",
            "service-account-key-file": self.pki / "sa.pub",
            "service-account-signing-key-file": self.pki / "sa.key",
        }
        self.start("kube-apiserver", ["kube-apiserver", *(f"--{name}={value}" for name, value in flags.items())])
        self.wait_until_ready()

    def start_controllers(self) -> None:
        """Starts what workloads need: the controllers, the scheduler and DNS."""
        shared = [f"--kubeconfig={self.kubeconfig}", "--leader-elect=false", "--secure-port=0"]
        # The node's heartbeats follow its own clock, so they would seem late.
        controllers = [f"--root-ca-file={self.pki / 'ca.crt'}", "--node-monitor-grace-period=1h"]
        self.start("kube-controller-manager", ["kube-controller-manager", *shared, *controllers])
        self.start("kube-scheduler", ["kube-scheduler", *shared])
        corefile = self.directory / "Corefile"
        corefile.write_text(COREFILE.format(address=HOST_ADDRESS, kubeconfig=self.kubeconfig))
        self.start("coredns", ["coredns", "-conf", str(corefile)])
