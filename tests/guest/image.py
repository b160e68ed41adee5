"""Builds what a guest boots from: the packages of `.ci/install-guest`, and the files that a test adds."""

import shutil
import struct
import subprocess
from dataclasses import dataclass
from pathlib import Path

from .host import TOOLS, program

SOURCES = Path(__file__).parent
# The kernel needs these modules to reach the root disk.
BOOT_MODULES = ("virtio_pci.ko", "virtio_blk.ko")


@dataclass(frozen=True)
class Image:
    kernel: Path
    initrd: Path
    root: Path


def build(directory: Path, files: dict[str, Path], root_bytes: int = 1 << 30) -> Image:
    """Builds an image in an existing directory. `files` maps paths in the guest to their sources."""
    image = Image(directory / "vmlinux", directory / "initrd", directory / "root.img")
    decompress_kernel(image.kernel)
    build_initrd(image.initrd)
    build_root(image.root, files, root_bytes)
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


def build_root(target: Path, files: dict[str, Path], size_bytes: int) -> None:
    tree = target.with_suffix(".tree")
    shutil.copytree(TOOLS / "root", tree, symlinks=True)
    add_files(tree, files | {"sbin/init": SOURCES / "init"})
    for name in ("dev", "proc", "sys", "run", "tmp"):
        (tree / name).mkdir(exist_ok=True)
    applets = subprocess.run([tree / "bin/busybox", "--list"], capture_output=True, text=True, check=True)
    for applet in applets.stdout.split():
        link = tree / "bin" / applet
        if not link.exists():
            link.symlink_to("busybox")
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
        shutil.copy(source, target)
