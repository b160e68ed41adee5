"""A guest with systemd, its volumes, and further machines inside it. Needs `.ci/install-guest systemd`."""

from collections.abc import Callable
from pathlib import Path

from . import image, machine
from .host import route_to_guest
from .machine import Command, Guest, shell_listens

# A whole system takes minutes for what a real one does in seconds, so this limit only catches hangs.
TIMEOUT_SECONDS = 900
MEMORY_MIB = 3072
MACHINES = "10.0.0.0/24"
GATEWAY = "10.0.0.254"


def wait_until(goal: str, is_reached: Callable[[], object]) -> None:
    """Asks seldom, because each question takes time from the guest."""
    machine.wait_until(goal, is_reached, TIMEOUT_SECONDS, pause=2)


def prepare(directory: Path, files: dict[str, Path], console: Path) -> Guest:
    """Returns a guest that is ready to boot. Its clock will lag, so create its certificates before the boot."""
    guest = Guest(image.build_with_systemd(directory, files), None, console, MEMORY_MIB)
    guest.has_own_clock = True
    guest.timeout_seconds = TIMEOUT_SECONDS
    return guest


def add_volume(guest: Guest, path: str) -> None:
    """Mounts a new ext4 of 8 GiB, which has a lost+found like any real volume."""
    guest.run(f"mkdir -p {path} && mkfs.ext4 -q -J size=16 -T largefile {path}.img 8G")
    guest.run(f"mount -o loop,noinit_itable {path}.img {path}")


def connect_machines(guest: Guest) -> None:
    """Creates the network of the machines."""
    guest.run(f"ip link add machines up type bridge && ip address add {GATEWAY}/24 dev machines")
    route_to_guest(MACHINES)


class Machine:
    """A container with its own systemd, journal, address and copy of the guest's files. Call `connect_machines` first."""

    def __init__(self, guest: Guest, name: str, address: str) -> None:
        self.guest = guest
        self.name = name
        self.address = address
        directory = f"/machines/{name}"
        # An overlay cannot keep its changes inside the tree that it covers.
        add_volume(guest, directory)
        guest.run(f"""set -e
            cd {directory}
            mkdir changes work root
            mount -t overlay -o lowerdir=/,upperdir=changes,workdir=work overlay root
            echo {name} >root/etc/hostname
            : >root/etc/machine-id
            ip netns add {name}
            ip link add name to-{name} up master machines type veth peer eth0 netns {name}
            ip -netns {name} address add {address}/24 dev eth0
            ip -netns {name} link set eth0 up
            ip -netns {name} route add default via {GATEWAY}""")

    def boot(self) -> None:
        self.guest.run(f"systemctl start machine@{self.name}")
        wait_until(f"the machine {self.name} is up", lambda: shell_listens(self.address))

    def shut_down(self) -> None:
        self.guest.run(f"systemctl stop machine@{self.name}")

    def attempt(self, text: str) -> Command:
        """Returns a command that has ended, with any status."""
        command = Command(text, self.address, TIMEOUT_SECONDS)
        command.wait()
        return command

    def run(self, text: str) -> str:
        """Returns the output of a command that must succeed."""
        return self.attempt(text).succeed()

    def journal(self) -> str:
        """Works also while the machine is down."""
        return self.guest.run(f"journalctl --no-pager --directory /machines/{self.name}/root/var/log/journal")
