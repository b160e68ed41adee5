"""A cgroup v2 in the guest, and what the kernel charges to it."""

import re
from dataclasses import dataclass

from guest.machine import Command, Guest

ROOT = "/sys/fs/cgroup"
MIB = 1 << 20


@dataclass(frozen=True, order=True)
class Sample:
    """The charge leaves out the cache that the kernel can drop. The other fields are parts of it. All are in MiB."""

    charge: int = 0
    anon: int = 0
    sock: int = 0
    kernel: int = 0


def mount(guest: Guest) -> None:
    guest.run(f"mount -t cgroup2 cgroup {ROOT} && echo +memory >{ROOT}/cgroup.subtree_control")


class Cgroup:
    """The guest has no swap."""

    def __init__(self, guest: Guest, name: str) -> None:
        self._guest = guest
        self._path = f"{ROOT}/{name}"
        guest.run(f"mkdir {self._path}")
        self._sampler = guest.start(f"exec sample {self._path}")

    def set(self, file: str, value: object) -> None:
        self._guest.run(f"echo {value} >{self._path}/{file}")

    def start(self, text: str) -> Command:
        return self._guest.start(f"echo 0 >{self._path}/cgroup.procs && {text}")

    def samples(self) -> list[Sample]:
        rows = re.findall(r"^(\d+) (\d+) (\d+) (\d+)\n", self._sampler.output, re.MULTILINE)
        return [Sample(*(int(kibibytes) >> 10 for kibibytes in row)) for row in rows]

    def kills(self) -> int:
        events = dict(line.split() for line in self._guest.run(f"cat {self._path}/memory.events").splitlines())
        return int(events["oom_kill"])

    def remove(self) -> None:
        """Ends the cgroup's processes, and the sampler."""
        self.set("cgroup.kill", 1)
        self._guest.run(f"until rmdir {self._path}; do sleep 0.1; done")
        self._sampler.wait()
