"""Builds what a guest boots from: the packages of `.ci/install-guest`, and the files that a test adds."""

import shutil
import struct
import subprocess
from dataclasses import dataclass
from pathlib import Path

from .host import GUEST_NAME, TOOLS, program

SOURCES = Path(__file__).parent
# The kernel needs these modules to reach the root disk.
BOOT_MODULES = ("virtio_pci.ko", "virtio_blk.ko")


@dataclass(frozen=True)
class Image:
    kernel: Path
    initrd: Path
    root: Path


def build(directory: Path, files: dict[str, Path], root_bytes: int = 1 << 30) -> Image:
    """Builds an image with BusyBox in an existing directory. `files` maps paths in the guest to their sources."""
    tree = directory / "root.tree"
    lay_out_busybox(tree)
    add_files(tree, files)
    return pack(directory, tree, root_bytes)


def build_with_systemd(directory: Path, files: dict[str, Path], root_bytes: int = 16 << 30) -> Image:
    """Builds an image of a Debian system, as `build` does."""
    tree = directory / "root.tree"
    lay_out_systemd(tree)
    add_files(tree, files)
    return pack(directory, tree, root_bytes)


def pack(directory: Path, tree: Path, root_bytes: int) -> Image:
    image = Image(directory / "vmlinux", directory / "initrd", directory / "root.img")
    build_root(image.root, tree, root_bytes)
    decompress_kernel(image.kernel)
    build_initrd(image.initrd)
    return image


def decompress_kernel(target: Path) -> None:
    """An emulated processor would spend a part of every boot on this."""
    packed = (TOOLS / "vmlinuz").read_bytes()
    # The offsets are those of Linux's x86 boot protocol.
    setup_sectors = packed[0x1F1]
    offset, length = struct.unpack_from("<II", packed, 0x248)
    start = (setup_sectors + 1) * 512 + offset
    # The last four bytes hold the size, and are not a part of the LZ4 stream.
    stream = packed[start : start + length - 4]
    with target.open("wb") as output:
        subprocess.run([*program("usr/bin/lz4"), "-d", "-c"], input=stream, stdout=output, check=True)


def build_initrd(target: Path) -> None:
    tree = target.with_suffix(".tree")
    busybox = TOOLS / "root/bin/busybox"
    (modules,) = (TOOLS / "root/lib/modules").iterdir()
    names = ["modules.dep"]
    for line in (modules / "modules.dep").read_text().splitlines():
        module, _, dependencies = line.partition(":")
        if Path(module).name in BOOT_MODULES:
            names += [module, *dependencies.split()]
    files = {f"lib/modules/{modules.name}/{name}": modules / name for name in names}
    add_files(tree, files | {"bin/busybox": busybox, "init": SOURCES / "mount-root"})
    listing = "".join(f"{path.relative_to(tree)}\n" for path in sorted(tree.rglob("*")))
    with target.open("wb") as output:
        subprocess.run([busybox, "cpio", "-o", "-H", "newc"], cwd=tree, input=listing.encode(), stdout=output, check=True)
    shutil.rmtree(tree)


def lay_out_busybox(tree: Path) -> None:
    shutil.copytree(TOOLS / "root", tree, symlinks=True)
    add_files(tree, {"sbin/init": SOURCES / "init"})
    for name in ("dev", "proc", "sys", "run", "tmp"):
        (tree / name).mkdir(exist_ok=True)
    applets = subprocess.run([tree / "bin/busybox", "--list"], capture_output=True, text=True, check=True)
    for applet in applets.stdout.split():
        link = tree / "bin" / applet
        if not link.exists():
            link.symlink_to("busybox")


def lay_out_systemd(tree: Path) -> None:
    shutil.copytree(TOOLS / "systemd/root", tree, symlinks=True)
    units = tree / "etc/systemd/system"
    # A test starts what else it needs. Without udev, a login on the console would wait for its device.
    for wanted in units.glob("*.wants"):
        shutil.rmtree(wanted)
    for name in ("getty.target", "timers.target"):
        (units / name).symlink_to("/dev/null")
    add_files(units, {unit.name: unit for unit in (SOURCES / "units").iterdir()})
    (units / "multi-user.target.wants").mkdir()
    (units / "multi-user.target.wants/guest-shell.service").symlink_to("../guest-shell.service")
    # The installation has copied the host's name and name servers.
    (tree / "etc/hostname").write_text(f"{GUEST_NAME}\n")
    (tree / "etc/hosts").write_text(f"127.0.0.1 localhost {GUEST_NAME}\n")
    (tree / "etc/resolv.conf").write_text("")


def build_root(target: Path, tree: Path, size_bytes: int) -> None:
    """Turns the tree into a disk."""
    # Every boot starts from this file, so a journal would have nothing to repair.
    options = ["-q", "-t", "ext4", "-O", "^has_journal", "-d", str(tree)]
    with target.open("wb") as output:
        output.truncate(size_bytes)
    settings = {"MKE2FS_CONFIG": str(TOOLS / "host/etc/mke2fs.conf")}
    subprocess.run([*program("sbin/mke2fs"), *options, target], env=settings, check=True)
    shutil.rmtree(tree)


def add_files(tree: Path, files: dict[str, Path]) -> None:
    for name, source in files.items():
        target = tree / name.lstrip("/")
        target.parent.mkdir(parents=True, exist_ok=True)
        if source.is_dir():
            shutil.copytree(source, target, dirs_exist_ok=True)
        else:
            shutil.copy(source, target)
