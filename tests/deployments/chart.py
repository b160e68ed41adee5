"""Runs the whole life of the Helm chart, with the commands of docs/operate/pods.md."""

import json
import re
import shlex
from typing import Any

from client import Endpoint, Failure, RequestError, require
from deployment import Check, Deployment
from guest.control_plane import ControlPlane
from guest.node import Node
from guest.system import wait_until

STORE = "http://127.0.0.1:2379"
# One small node holds all pods. The probes, the limits and the security context are the chart's own.
VALUES = {"spread": {"nodes": "none"}, "resources": {"requests": {"cpu": "100m", "memory": "256Mi"}}}
BACKUPS = {"backup": {"to": "/backups", "claimName": "backups", "interval": "1m"}}
UPGRADE = 'helm upgrade dkv "$CHART" --values values.yaml'


def is_ready(pod: dict[str, Any]) -> bool:
    conditions = {condition["type"]: condition["status"] for condition in pod["status"].get("conditions", [])}
    return conditions.get("Ready") == "True" and "deletionTimestamp" not in pod["metadata"]


def has_restarted(pod: dict[str, Any]) -> bool:
    return any(container["restartCount"] for container in pod["status"].get("containerStatuses", []))


class Chart(Deployment):
    def boot(self) -> None:
        self.plane = plane = ControlPlane(self.work, self.out)
        plane.variables["CHART"] = str(self.release.chart)
        plane.variables["PATH"] = f"{self.release.program.parent}:{plane.variables['PATH']}"
        plane.start("store", ["dkv", "serve", "--data-dir", str(self.work / "store"), "--listen-client-urls", STORE])
        plane.start_api_server(STORE)
        plane.start_controllers()
        plane.run("kubectl label namespace default pod-security.kubernetes.io/enforce=restricted")
        plane.run(self.release.recipe("pod-certificates"))
        self.node = Node(plane, [self.release.image("dkv")])
        self.node.boot()
        self.node.wait_until_ready()
        self.node.serve_workloads()

    def install(self) -> None:
        """The first installation names an image that does not exist, so no pod starts. An upgrade repairs that."""
        self.node.add_volumes(3)
        self.write_values({"image": {"tag": "wrong"}})
        self.plane.run(self.release.recipe("helm-install"))
        self.writer.start([self.service()])
        wait_until("no pod can pull its image", lambda: len(re.findall("ErrImagePull|ImagePullBackOff", self.table())) == 3)
        self.write_values({})
        # No rollout finishes without a quorum, so the chart must name the commands that repair the cluster.
        refusal = self.plane.attempt(UPGRADE)
        repair = re.search(r"repeat this command with (.*?), and then run: (.*)", refusal.stderr)
        if refusal.returncode == 0 or repair is None:
            raise Failure(f"the upgrade has named no repair:\n{refusal.stdout}{refusal.stderr}")
        self.plane.run(f"{UPGRADE} {repair[1]}")
        self.plane.run(repair[2])

    def checks(self, is_brief: bool) -> list[Check]:
        if is_brief:
            return [self.rollout]
        scaling = [self.scale_up_and_down, self.scale_to_one, self.scale_to_zero]
        return [self.rollout, *scaling, self.lost_volume, self.reinstall, self.restore]

    def write_values(self, values: dict[str, Any]) -> None:
        (self.work / "values.yaml").write_text(json.dumps(VALUES | values))

    def endpoint(self, address: str) -> Endpoint:
        return Endpoint(address, self.work / "certs/ca.crt", self.work / "certs/client", "dkv-client")

    def service(self) -> Endpoint:
        return self.endpoint(self.plane.get("service dkv-client")["spec"]["clusterIP"])

    def table(self) -> str:
        return self.plane.run("kubectl get pods --output wide")

    def pods(self) -> list[dict[str, Any]]:
        return self.plane.get("pods --selector app.kubernetes.io/name=dkv")["items"]

    def identities(self) -> dict[str, str]:
        return {pod["metadata"]["name"]: pod["metadata"]["uid"] for pod in self.pods()}

    def has_settled(self) -> bool:
        """Whether the pods of the StatefulSet are current and ready, and are the cluster's voters."""
        statefulset = self.plane.get("statefulset dkv")
        status = statefulset["status"]
        if status.get("observedGeneration") != statefulset["metadata"]["generation"]:
            return False
        names = [f"dkv-{number}" for number in range(statefulset["spec"]["replicas"])]
        pods = self.pods()
        for pod in pods:
            require(not has_restarted(pod), f"the kubelet had to restart {pod['metadata']['name']}")
        if [pod["metadata"]["name"] for pod in pods] != names:
            return False
        revisions = {pod["metadata"]["labels"]["controller-revision-hash"] for pod in pods}
        if revisions != {status["updateRevision"]} or not all(map(is_ready, pods)):
            return False
        try:
            return all(self.endpoint(pod["status"]["podIP"]).voters() == names for pod in pods)
        except RequestError:
            return False

    def members(self) -> list[Endpoint]:
        wait_until("the pods are current and ready, and are the voters", self.has_settled)
        return [self.endpoint(pod["status"]["podIP"]) for pod in self.pods()]

    def wait_until_stopped(self) -> None:
        wait_until("all pods have stopped", lambda: not self.pods())

    def scale(self, replicas: int) -> None:
        self.plane.run(f"kubectl scale statefulset dkv --replicas {replicas}")

    def rollout(self) -> None:
        """Each request opens a new connection through the Service, and none may fail."""
        before = self.identities()
        errors = len(self.writer.errors)
        self.plane.run(f"{UPGRADE} --set podAnnotations.rollout=yes")
        self.verify()
        require(not set(before.values()) & set(self.identities().values()), "the upgrade has not replaced every pod")
        failed = self.writer.errors[errors:]
        require(not failed, f"{len(failed)} requests failed during the rollout: {failed[:5]}")

    def scale_up_and_down(self) -> None:
        before = self.identities()
        self.node.add_volumes(2)
        self.plane.run(self.release.recipe("helm-scale"))
        self.verify()
        require(len(self.pods()) == 5, "the cluster has not grown to five members")
        self.scale(3)
        self.members()
        require(self.identities() == before, "scaling has replaced a pod")

    def scale_to_one(self) -> None:
        """The last pod also starts again without the others. The pods that return have their old volumes."""
        self.scale(1)
        self.verify()
        self.plane.run("kubectl delete --wait=false pod/dkv-0")
        self.verify()
        self.scale(3)

    def scale_to_zero(self) -> None:
        self.scale(0)
        self.wait_until_stopped()
        self.scale(3)

    def lost_volume(self) -> None:
        def volume() -> str:
            return self.plane.attempt("kubectl get pvc data-dkv-0 --output jsonpath={.spec.volumeName}").stdout

        lost = volume()
        self.node.add_volumes(1)
        self.plane.run(self.release.recipe("lost-volume"))
        wait_until("the pod has a new volume", lambda: volume() not in ("", lost))

    def reinstall(self) -> None:
        """An uninstall leaves only the volumes, and a new installation resumes the cluster."""
        self.plane.run("helm uninstall dkv")
        self.wait_until_stopped()
        kinds = "statefulsets,services,poddisruptionbudgets,networkpolicies,serviceaccounts,roles,rolebindings,jobs"
        left = [name for name in self.plane.run(f"kubectl get {kinds} --output name").split() if "/dkv" in name]
        require(not left, f"the uninstall has left {left}")
        self.plane.run(self.release.recipe("helm-install"))
        self.writer.endpoints = [self.service()]

    def latest_backup(self) -> tuple[int, str]:
        """Returns its revision and its path. The revision is 0 while there is none."""
        listing = self.plane.run("kubectl exec dkv-0 -- dkv snapshot list /backups")
        backups = re.finditer(r"/backups/\S*?-r(\d+)-\S*\.backup", listing)
        return max(((int(backup[1]), backup[0]) for backup in backups), default=(0, ""))

    def restore(self) -> None:
        """The leader's scheduled backup restores the cluster on new volumes."""
        self.node.add_volumes(1, "ReadWriteMany")
        claim = {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "8Gi"}}}
        self.plane.create("PersistentVolumeClaim", "backups", spec=claim)
        self.write_values(BACKUPS)
        self.plane.run(f"{UPGRADE} --force-conflicts")
        self.verify()
        written = max(self.writer.acknowledged.copy().values())
        wait_until("a backup has the writes so far", lambda: self.latest_backup()[0] >= written)
        revision, path = self.latest_backup()

        self.plane.run(self.release.recipe("helm-purge"))
        self.wait_until_stopped()
        self.writer.forget_after(revision)
        self.node.add_volumes(3)
        self.plane.run(f"BACKUP={shlex.quote(path)}\n{self.release.recipe('helm-restore')}")
        self.writer.endpoints = [self.service()]

    def logs(self) -> dict[str, str]:
        events = self.plane.run("kubectl get events --sort-by metadata.resourceVersion")
        return self.node.logs() | {"events": events, "pods": self.table()}
