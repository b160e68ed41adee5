"""Three members: the loaded one in the guest's cgroup, and two peers outside, where they need no emulation."""

import os
import shlex
import subprocess
from pathlib import Path

from cgroup import Cgroup
from guest.host import GUEST_ADDRESS, HOST_ADDRESS
from guest.machine import Command

# No setting or proxy of the caller reaches dkv.
ENVIRONMENT = {"PATH": os.environ["PATH"]}
DATA = "/data"
HOSTS = [GUEST_ADDRESS, HOST_ADDRESS, HOST_ADDRESS]


class Cluster:
    """Each cluster has its own ports, so that no socket of an earlier load reaches it."""

    def __init__(self, dkv: Path, directory: Path, engine: str, first_port: int) -> None:
        self.engine = engine
        self.addresses = [(host, first_port + number) for number, host in enumerate(HOSTS)]
        self.member, *self.peers = self.addresses
        self._dkv = dkv
        self._directory = directory
        self._command: Command | None = None
        self._processes: list[subprocess.Popen[bytes]] = []

    def _arguments(self, number: int, directory: str) -> list[str]:
        peer_addresses = [f"{host}:{port + len(HOSTS)}" for host, port in self.addresses]
        host, port = self.addresses[number]
        return [
            "serve",
            *("--name", f"m{number}"),
            *("--data-dir", f"{directory}/m{number}"),
            *("--listen-client-urls", f"{host}:{port}"),
            *("--initial-advertise-peer-urls", peer_addresses[number]),
            *("--initial-cluster", ",".join(f"m{other}={address}" for other, address in enumerate(peer_addresses))),
            *("--engine", self.engine),
        ]

    def start(self, cgroup: Cgroup, peer_limit_mib: int) -> None:
        """The member in the guest has no flag for its memory, so it must find the limit itself."""
        # The guest's default of open files would limit the connections before the memory does.
        self._command = cgroup.start(f"ulimit -n 65536 && exec dkv {shlex.join(self._arguments(0, DATA))}")
        for number in (1, 2):
            words = [str(self._dkv), *self._arguments(number, str(self._directory)), f"--memory-limit={peer_limit_mib}MiB"]
            with (self._directory / f"m{number}.log").open("wb") as log:
                self._processes.append(subprocess.Popen(words, env=ENVIRONMENT, stdout=log, stderr=log))

    def exits(self) -> list[str]:
        """Describes each member that has exited."""
        statuses = [self._command.status if self._command else None, *(peer.poll() for peer in self._processes)]
        return [f"m{number} has exited with status {status}" for number, status in enumerate(statuses) if status is not None]

    def member_log(self) -> str:
        return self._command.output if self._command else ""

    def stop_peers(self) -> None:
        for process in self._processes:
            process.kill()
            process.wait()
