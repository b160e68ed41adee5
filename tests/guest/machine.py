"""Boots a guest, runs commands in it, and ends it."""

import contextlib
import os
import re
import socket
import subprocess
import threading
import time
from collections.abc import Callable
from pathlib import Path

from .disk import Disk
from .host import GUEST_ADDRESS, HOST_ADDRESS, TAP, TOOLS, program
from .image import Image

SHELL_PORT = 2000
# An emulated processor on a busy machine is very slow, so this limit only catches hangs.
TIMEOUT_SECONDS = 180
# The name of the data disk in the guest.
DATA_DEVICE = "/dev/vdb"

KERNEL_FLAGS = [
    "console=ttyS0 quiet panic=-1",
    f"address={GUEST_ADDRESS} gateway={HOST_ADDRESS} port={SHELL_PORT}",
    # The kernel's checks of its timers fail when the host does not schedule QEMU for a while.
    "no_timer_check tsc=reliable nowatchdog",
    # These only cost time in a guest that runs nothing but tests.
    "mitigations=off cryptomgr.notests init_on_alloc=0 ipv6.disable=1",
]


class GuestError(Exception):
    """A command failed, or something took too long."""


def wait_until(goal: str, is_reached: Callable[[], object], seconds: int = TIMEOUT_SECONDS, pause: float = 0.04) -> None:
    deadline = time.monotonic() + seconds
    while not is_reached():
        if time.monotonic() > deadline:
            raise GuestError(f"timed out after {seconds} s, waiting until {goal}")
        time.sleep(pause)


class Command:
    """A shell command in the guest. Its output arrives as it is written, so a cut does not lose it."""

    def __init__(self, text: str, address: str = GUEST_ADDRESS, timeout_seconds: int = TIMEOUT_SECONDS) -> None:
        self.text = text
        self._address = address
        self._timeout_seconds = timeout_seconds
        self._received = ""
        self._connection = socket.create_connection((address, SHELL_PORT), timeout_seconds)
        self._connection.settimeout(None)
        self._connection.sendall(f'({text}) </dev/null 2>&1 & echo "<pid $!>"; wait $!; echo "<exit $?>"; exit\n'.encode())
        threading.Thread(target=self._receive, daemon=True).start()

    def _receive(self) -> None:
        with self._connection, contextlib.suppress(OSError):
            while chunk := self._connection.recv(1 << 16):
                self._received += chunk.decode(errors="replace")

    def _number(self, name: str) -> int | None:
        found = re.search(rf"<{name} (\d+)>\n", self._received)
        return int(found[1]) if found else None

    @property
    def output(self) -> str:
        return re.sub(r"<(pid|exit) \d+>\n", "", self._received)

    @property
    def status(self) -> int | None:
        """The exit status, or None if the command has not ended."""
        return self._number("exit")

    def wait(self) -> None:
        wait_until(f"`{self.text}` ends", lambda: self.status is not None, self._timeout_seconds)

    def succeed(self) -> str:
        """Returns the output of a command that must succeed."""
        self.wait()
        if self.status != 0:
            raise GuestError(f"`{self.text}` exited with status {self.status}:\n{self.output}")
        return self.output

    def kill(self) -> None:
        """Kills the command's shell, and so the program that it has started with `exec`."""
        wait_until(f"`{self.text}` starts", lambda: self._number("pid"))
        if self.status is None:
            Command(f"kill -9 {self._number('pid')}", self._address).wait()
        self.wait()

    def disconnect(self) -> None:
        with contextlib.suppress(OSError):
            self._connection.shutdown(socket.SHUT_RDWR)


class Guest:
    """Only the data disk, if there is one, keeps its contents from one boot to the next. Call `host.isolate` first."""

    def __init__(self, image: Image, disk: Disk | None, console: Path, memory_mib: int = 768) -> None:
        self.image = image
        self.disk = disk
        self.console = console
        self.memory_mib = memory_mib
        # A guest yields to the machine's other work, unless its test has deadlines.
        self.niceness = 10
        self.timeout_seconds = TIMEOUT_SECONDS
        # With this, the guest's clock counts its instructions. Its programs see a processor of 1 GHz however slowly
        # QEMU runs, so their timeouts need no change. The clock then lags behind the host's.
        self.has_own_clock = False
        # The commands since the last boot.
        self.commands: list[Command] = []
        self._qemu: subprocess.Popen[bytes] | None = None

    def boot(self) -> None:
        assert self._qemu is None, "the guest is running"
        self.commands = []
        settings = {
            "PATH": os.environ["PATH"],
            "QEMU_MODULE_DIR": str(TOOLS / "host/usr/lib/x86_64-linux-gnu/qemu"),
            # QEMU keeps the changes to the root disk here.
            "TMPDIR": str(self.image.root.parent),
        }
        with self.console.open("wb") as console:
            qemu = subprocess.Popen(self._arguments(), env=settings, stdin=subprocess.DEVNULL, stdout=console, stderr=console)
        self._qemu = qemu

        def is_up() -> bool:
            text = self.console.read_text(errors="replace")
            if qemu.poll() is not None:
                raise GuestError(f"QEMU has exited:\n{text}")
            return "the guest is up" in text and shell_listens()

        wait_until("the guest is up", is_up, self.timeout_seconds)

    def _arguments(self) -> list[str]:
        options = [
            # Without KVM, the guest runs alike on every machine, including those that are virtual themselves.
            ("-accel", "tcg"),
            *([("-icount", "shift=0")] if self.has_own_clock else []),
            # This processor has instructions for CRC32C and random numbers, and none of the AVX that is slow to emulate.
            ("-cpu", "Westmere,+rdrand"),
            ("-m", str(self.memory_mib)),
            ("-L", str(TOOLS / "host/usr/share/qemu")),
            ("-bios", "qboot.rom"),
            ("-display", "none"),
            ("-serial", "stdio"),
            ("-kernel", str(self.image.kernel)),
            ("-initrd", str(self.image.initrd)),
            ("-append", " ".join(KERNEL_FLAGS)),
            ("-drive", f"id=root,if=none,format=raw,snapshot=on,file={self.image.root}"),
            ("-device", "virtio-blk-pci,drive=root"),
            *self._data_disk_options(),
            ("-netdev", f"tap,id=net,ifname={TAP},script=no,downscript=no"),
            ("-device", "virtio-net-pci,netdev=net,romfile="),
        ]
        words = [word for option in options for word in option]
        qemu = [*program("usr/bin/qemu-system-x86_64"), "-nodefaults", "-no-user-config", "-no-reboot", *words]
        return ["nice", "-n", str(self.niceness), *qemu]

    def _data_disk_options(self) -> list[tuple[str, str]]:
        if self.disk is None:
            return []
        return [
            # In this mode, the guest sees a write cache, and QEMU passes each flush on.
            ("-drive", f"id=data,if=none,format=raw,cache=writeback,file=nbd:unix:{self.disk.address}"),
            ("-device", "virtio-blk-pci,drive=data,discard=off,write-zeroes=off"),
        ]

    def start(self, text: str) -> Command:
        command = Command(text, timeout_seconds=self.timeout_seconds)
        self.commands.append(command)
        return command

    def run(self, text: str) -> str:
        """Returns the output of a command that must succeed."""
        return self.start(text).succeed()

    def cut(self) -> None:
        """Ends the guest without a shutdown. `Disk.lose_cache` must follow before the next boot."""
        if self.disk is not None:
            self.disk.fail()
        if self._qemu is not None:
            self._qemu.kill()
            self._qemu.wait()
            self._qemu = None
        for command in self.commands:
            command.disconnect()


def shell_listens(address: str = GUEST_ADDRESS) -> bool:
    try:
        socket.create_connection((address, SHELL_PORT), 1).close()
    except OSError:
        return False
    return True
