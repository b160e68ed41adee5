"""Makes a guest the only node of a control plane, with a kubelet, containerd and kube-proxy."""

import json
from pathlib import Path

from . import containers, system
from .control_plane import SERVICES, ControlPlane
from .host import GUEST_NAME, HOST_ADDRESS, TOOLS, route_to_guest
from .system import wait_until

PODS = "10.244.0.0/24"
PAUSE_IMAGE = "localhost/pause:1"
MANIFESTS = "/etc/kubernetes/manifests"

CONTAINERD = f"""version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{PAUSE_IMAGE}"
cni.bin_dir = "/usr/lib/cni"
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"
options.SystemdCgroup = true
"""
BRIDGE = {"type": "bridge", "isDefaultGateway": True, "hairpinMode": True, "ipam": {"type": "host-local", "subnet": PODS}}
KUBELET = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1",
    "kind": "KubeletConfiguration",
    "authentication": {"x509": {"clientCAFile": "/etc/kubernetes/pki/ca.crt"}},
    "authorization": {"mode": "AlwaysAllow"},
    "cgroupDriver": "systemd",
    "clusterDNS": [HOST_ADDRESS],
    "clusterDomain": "cluster.local",
    "staticPodPath": MANIFESTS,
    # Measuring the pods' files is slow under emulation.
    "localStorageCapacityIsolation": False,
}
SETTINGS = {
    "etc/containerd/config.toml": CONTAINERD,
    "etc/cni/net.d/pods.conflist": json.dumps({"cniVersion": "1.0.0", "name": "pods", "plugins": [BRIDGE]}),
    "etc/kubernetes/kubelet.json": json.dumps(KUBELET),
}


class Node:
    def __init__(self, plane: ControlPlane, images: list[Path]) -> None:
        """Builds a guest that has these images, and the files that kubeadm has written."""
        self.plane = plane
        self._volumes = 0
        for path, text in SETTINGS.items():
            (plane.node_root / path).parent.mkdir(parents=True, exist_ok=True)
            (plane.node_root / path).write_text(text)
        pause = plane.directory / "pause.tar"
        containers.build(pause, PAUSE_IMAGE, {"busybox": TOOLS / "root/bin/busybox"}, ["/busybox", "sleep", "365d"])
        files = {"/etc": plane.node_root / "etc"}
        files |= {f"/usr/local/bin/{name}": TOOLS.parent / "kubernetes/bin" / name for name in ("kubelet", "kube-proxy")}
        files |= {f"/images/{image.name}": image for image in [pause, *images]}
        self.guest = system.prepare(plane.directory, files, plane.logs / "console.log")

    def boot(self) -> None:
        """Starts the kubelet, which runs static pods even without an API server."""
        self.guest.boot()
        self.guest.run(f"mkdir -p {MANIFESTS} && systemctl start containerd")
        self.guest.run("for image in /images/*; do ctr --namespace k8s.io images import $image || exit; done")
        self.guest.run("systemctl start kubelet")

    def wait_until_ready(self) -> None:
        command = f"kubectl wait --for condition=Ready --timeout 10s node/{GUEST_NAME}"
        wait_until("the node is ready", lambda: self.plane.attempt(command).returncode == 0)

    def serve_workloads(self) -> None:
        """Lets the host reach pods and Services, and creates the default storage class."""
        self.guest.run("systemctl start kube-proxy")
        route_to_guest(PODS)
        route_to_guest(SERVICES)
        self.plane.create(
            "StorageClass",
            "local",
            "storage.k8s.io/v1",
            metadata={"annotations": {"storageclass.kubernetes.io/is-default-class": "true"}},
            provisioner="kubernetes.io/no-provisioner",
            volumeBindingMode="WaitForFirstConsumer",
        )

    def add_volumes(self, count: int, access_mode: str = "ReadWriteOnce") -> None:
        """Adds empty volumes of the default class. A volume that was released is not used again."""
        this_node = {"key": "kubernetes.io/hostname", "operator": "In", "values": [GUEST_NAME]}
        for _ in range(count):
            self._volumes += 1
            name = f"volume-{self._volumes}"
            system.add_volume(self.guest, f"/volumes/{name}")
            spec = {
                "capacity": {"storage": "8Gi"},
                "accessModes": [access_mode],
                "storageClassName": "local",
                "local": {"path": f"/volumes/{name}"},
                "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [this_node]}]}},
            }
            self.plane.create("PersistentVolume", name, spec=spec)

    def logs(self) -> dict[str, str]:
        """Returns the journal, and the log of each container that the kubelet still has. Needs no API server."""
        paths = self.guest.run("find /var/log -path '/var/log/pods/*.log'").split()
        logs = {"-".join(Path(path).with_suffix("").parts[4:]): self.guest.run(f"cat {path} || true") for path in paths}
        return {"journal": self.guest.run("journalctl --no-pager")} | logs
