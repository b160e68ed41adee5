"""The programs that run a guest, and the namespaces in which they run."""

import os
import shutil
import subprocess
import sys
from pathlib import Path
from typing import NoReturn

TOOLS = Path(__file__).resolve().parents[2] / ".tools/guest"
# The addresses are reserved for documentation, and exist only in the test's network namespace.
HOST_ADDRESS = "192.0.2.1"
GUEST_ADDRESS = "192.0.2.2"
GUEST_NAME = "guest"
TAP = "guest"

# When the test ends in any way, the kernel ends every process in its PID namespace.
UNSHARE = ["unshare", "--map-root-user", "--net", "--mount", "--pid", "--kill-child", "--mount-proc"]
IS_ISOLATED = "GUEST_IS_ISOLATED"


def program(name: str) -> list[str]:
    """Returns the command that runs an unpacked program with the libraries that were unpacked beside it."""
    root = TOOLS / "host"
    libraries = [root / "lib/x86_64-linux-gnu", root / "usr/lib/x86_64-linux-gnu"]
    loader = libraries[0] / "ld-linux-x86-64.so.2"
    return [str(loader), "--library-path", ":".join(map(str, libraries)), str(root / name)]


def skip(reason: str) -> NoReturn:
    if os.environ.get("CI") == "true":
        sys.exit(f"CI may skip no test, but {sys.argv[0]} {reason}")
    print(f"SKIPPED: {sys.argv[0]} {reason}", file=sys.stderr)
    sys.exit(0)


def isolate() -> None:
    """Restarts this program in namespaces whose only network leads to the guest. Skips the test if it cannot."""
    if IS_ISOLATED in os.environ:
        create_network()
        return
    if not (TOOLS / "installed").exists():
        skip("needs .tools/guest: run .ci/install-guest")
    for name in ("unshare", "ip"):
        if shutil.which(name) is None:
            skip(f"needs `{name}`: run .ci/install")
    probe = subprocess.run([*UNSHARE, "ip", "tuntap", "add", TAP, "mode", "tap"], capture_output=True, text=True)
    if probe.returncode != 0:
        skip(f"needs user namespaces and a tap device: {probe.stderr.strip()}")
    os.environ[IS_ISOLATED] = "yes"
    os.execvp(UNSHARE[0], [*UNSHARE, sys.executable, *sys.argv])


def create_network() -> None:
    for command in (
        "link set lo up",
        f"tuntap add {TAP} mode tap",
        f"address add {HOST_ADDRESS}/24 dev {TAP}",
        f"link set {TAP} up",
    ):
        subprocess.run(["ip", *command.split()], check=True)


def route_to_guest(network: str) -> None:
    subprocess.run(["ip", "route", "replace", network, "via", GUEST_ADDRESS], check=True)


def mount_memory(directory: Path) -> None:
    """Mounts a file system in memory, which vanishes with the namespaces."""
    directory.mkdir(parents=True, exist_ok=True)
    subprocess.run(["mount", "-t", "tmpfs", "guest", directory], check=True)
