"""Runs the image for distributions as kubeadm's static pod, as docs/operate/kubernetes.md says. An API server uses it."""

import json
import re
import shutil
from typing import Any

from client import Endpoint, require
from deployment import Check, Deployment
from guest import containers
from guest.control_plane import ControlPlane
from guest.host import GUEST_ADDRESS, GUEST_NAME, TOOLS
from guest.node import MANIFESTS, Node
from guest.system import wait_until

POD = f"etcd-{GUEST_NAME}"
MANIFEST = f"{MANIFESTS}/etcd.yaml"
PKI = "/etc/kubernetes/pki/etcd"
ETCDCTL = (
    f"etcdctl --endpoints https://127.0.0.1:2379 --cacert {PKI}/ca.crt"
    f" --cert {PKI}/healthcheck-client.crt --key {PKI}/healthcheck-client.key"
)
# kubeadm chooses the flags by the tag. The tests' etcd is a 3.5.
ETCD_IMAGE = "localhost/real/etcd:3.5.30"
# The liveness probe gives up after eight failures, which are ten seconds apart.
LIVENESS_SECONDS = 90


class StaticPod(Deployment):
    def boot(self) -> None:
        self.plane = ControlPlane(self.work, self.out)
        image = self.release.image("etcd")
        self.image = containers.name_of(image)
        etcd = self.work / "real-etcd.tar"
        libraries = TOOLS / "root/lib/x86_64-linux-gnu"
        files = {
            "usr/local/bin/etcd": TOOLS.parent / "etcd/bin/etcd",
            "lib/libc.so.6": libraries / "libc.so.6",
            "lib64/ld-linux-x86-64.so.2": libraries / "ld-linux-x86-64.so.2",
        }
        containers.build(etcd, ETCD_IMAGE, files, ["etcd"])
        self.write_manifest(ETCD_IMAGE, "etcd.yaml", [])
        self.write_manifest(self.image, "dkv.yaml", [{"name": "memory-limit", "value": "1GiB"}])
        self.endpoint = Endpoint(GUEST_ADDRESS, self.plane.pki / "etcd/ca.crt", self.plane.pki / "etcd/healthcheck-client")
        self.node = Node(self.plane, [image, etcd])
        self.guest = self.node.guest
        self.node.boot()

    def write_manifest(self, image: str, name: str, flags: list[dict[str, str]]) -> None:
        """Leaves kubeadm's manifest beside the directory that the kubelet reads."""
        repository, _, tag = image.partition("/etcd:")
        self.plane.kubeadm("etcd local", {"imageRepository": repository, "imageTag": tag, "extraArgs": flags})
        shutil.move(self.plane.node_root / MANIFEST.lstrip("/"), self.plane.node_root / "etc/kubernetes" / name)

    def install(self) -> None:
        self.writer.start([self.endpoint])
        self.start_control_plane("/etc/kubernetes/dkv.yaml")

    def checks(self, is_brief: bool) -> list[Check]:
        brief = [self.backup_by_exec, self.killed_container]
        return brief if is_brief else [*brief, self.probes, self.restore, self.switch_from_etcd]

    def start_control_plane(self, manifest: str) -> None:
        self.guest.run(f"cp {manifest} /etc/kubernetes/next.yaml && mv /etc/kubernetes/next.yaml {MANIFEST}")
        wait_until("the static pod serves", self.endpoint.is_ready)
        self.plane.start_api_server(f"https://{GUEST_ADDRESS}:2379")
        self.node.wait_until_ready()
        self.members()

    def stop_control_plane(self) -> None:
        self.plane.stop("kube-apiserver")
        self.guest.run(f"mv {MANIFEST} /etc/kubernetes/stopped.yaml")
        wait_until("the static pod has stopped", lambda: not self.guest.run("pidof etcd || true"))

    def container(self) -> dict[str, Any]:
        """Returns the status of the container that runs now, or nothing while the mirror pod lacks that."""
        result = self.plane.attempt(f"kubectl --namespace kube-system get pod {POD} --output json")
        statuses = json.loads(result.stdout or "{}").get("status", {}).get("containerStatuses", [])
        cgroup = self.guest.run("cat /proc/$(pidof etcd)/cgroup || true")
        return next((status for status in statuses if status.get("containerID", "none").split("/")[-1] in cgroup), {})

    def members(self) -> list[Endpoint]:
        wait_until("the static pod passes its probes", lambda: self.container().get("ready"))
        self.plane.wait_until_ready()
        return [self.endpoint]

    def shell(self, script: str) -> str:
        return self.plane.run(f"kubectl --namespace kube-system exec --stdin {POD} -- sh -e", script)

    def versions(self) -> dict[str, str]:
        """Returns the resourceVersion of the objects that the API server creates at its first start."""
        roles = self.plane.get("clusterroles")["items"]
        return {role["metadata"]["name"]: role["metadata"]["resourceVersion"] for role in roles}

    def save_snapshot(self) -> int:
        """Saves /var/lib/etcd/saved.db with the image's shell, as backup scripts do. Returns its revision."""
        before = max(self.writer.acknowledged.copy().values())
        self.shell(f"ETCDCTL_API=3 {ETCDCTL} --command-timeout 5m snapshot save /var/lib/etcd/saved.db")
        revision = json.loads(self.shell("etcdutl snapshot status --write-out json /var/lib/etcd/saved.db"))["revision"]
        require(revision >= before, f"the snapshot has revision {revision}, but {before} was acknowledged before it")
        return revision

    def backup_by_exec(self) -> None:
        self.save_snapshot()
        self.guest.run("rm /var/lib/etcd/saved.db")

    def killed_container(self) -> None:
        restarts = self.container()["restartCount"]
        self.guest.run("kill -KILL $(pidof etcd)")
        wait_until("the kubelet restarts the container", lambda: self.container().get("restartCount", 0) > restarts)

    def probes(self) -> None:
        """kubeadm's probes spare a healthy member, and end one that hangs."""
        manifest = self.guest.run(f"cat {MANIFEST}")
        require(len(re.findall("(startup|liveness|readiness)Probe:", manifest)) == 3, f"a probe is missing:\n{manifest}")
        restarts = self.container()["restartCount"]
        self.guest.run(f"sleep {LIVENESS_SECONDS}")
        require(self.container().get("restartCount") == restarts, "the kubelet has restarted a healthy member")
        self.guest.run("kill -STOP $(pidof etcd)")
        # The API server cannot answer while its store hangs.
        frozen = self.guest.run("pidof etcd")
        wait_until("the liveness probe ends the container", lambda: self.guest.run("pidof etcd || true") != frozen)

    def restore(self) -> None:
        """etcd's own tool restores a snapshot, and the static pod starts on that directory."""
        versions = self.versions()
        revision = self.save_snapshot()
        peer = f"https://{GUEST_ADDRESS}:2380"
        self.shell(
            f"etcdutl snapshot restore /var/lib/etcd/saved.db --data-dir /var/lib/etcd/restored --name {GUEST_NAME}"
            f" --initial-advertise-peer-urls {peer} --initial-cluster {GUEST_NAME}={peer}"
        )
        self.stop_control_plane()
        self.writer.forget_after(revision)
        self.guest.run("cd /var/lib && mv etcd etcd.old && mv etcd.old/restored etcd && rm -r etcd.old")
        self.start_control_plane("/etc/kubernetes/stopped.yaml")
        require(self.versions() == versions, "the restore has changed the versions of objects")

    def switch_from_etcd(self) -> None:
        """A single node that has run etcd changes only the image."""
        self.stop_control_plane()
        self.writer.forget_after(0)
        self.guest.run("rm -r /var/lib/etcd")
        # A kubelet registers its node only when it starts.
        self.guest.run("systemctl restart kubelet")
        self.start_control_plane("/etc/kubernetes/etcd.yaml")
        self.verify()
        versions = self.versions()

        self.stop_control_plane()
        self.guest.run(f"sed -i 's|image: .*|image: {self.image}|' /etc/kubernetes/stopped.yaml")
        self.start_control_plane("/etc/kubernetes/stopped.yaml")
        require(self.container()["image"] == self.image, "the pod still runs etcd")
        require(self.versions() == versions, "the switch has changed the versions of objects")

    def logs(self) -> dict[str, str]:
        return self.node.logs()
