"""Cuts the power of the guest in a scenario's phase, and boots it again."""

import random
import shutil
import subprocess
import time
from dataclasses import dataclass
from pathlib import Path

from guest import image
from guest.disk import Disk, Survivors
from guest.machine import DATA_DEVICE, Guest, wait_until
from members import DATA
from scenarios import Scenario

DISK_BYTES = 1 << 30
# Without these options, ext4 would initialise its tables in the background of the first cuts.
FORMAT = {"ext4": "mkfs.ext4 -q -E lazy_itable_init=0,lazy_journal_init=0", "xfs": "mkfs.xfs -q"}
# A member logs a change in its cluster up to a quarter of a second late.
LOG_DELAY_SECONDS = 0.3


@dataclass(frozen=True)
class Cut:
    # The number of flushes from the beginning of the phase to the cut.
    flushes: int
    is_inside: bool
    had_ended: bool
    unflushed_bytes: int


class Rig:
    def __init__(self, dkv: Path, work: Path) -> None:
        self.dkv = dkv
        self.work = work
        self.disk = Disk(work / "data.img", DISK_BYTES)
        self.guest = Guest(image.build(work, {"/usr/local/bin/dkv": dkv}), self.disk, work / "console.log")
        # The logs of the current scenario, and the disk as its last cut left it.
        self.evidence = work / "evidence"
        self.file_system: str | None = None

    def new_scenario(self, kind: type[Scenario], file_system: str, engine: str, generator: random.Random) -> Scenario:
        """Returns a scenario that has an empty file system."""
        shutil.rmtree(self.evidence, ignore_errors=True)
        self.evidence.mkdir()
        if file_system == self.file_system:
            self.guest.run(f"killall -9 dkv; while pidof dkv; do sleep 0.1; done; rm -rf {DATA}/* && sync")
            self.guest.commands.clear()
        else:
            self.guest.cut()
            self.disk.erase()
            self.guest.boot()
            self.guest.run(f"{FORMAT[file_system]} {DATA_DEVICE}")
            self.file_system = file_system
            self.mount()
        return kind(self.guest, self.dkv, self.evidence, engine, generator)

    def mount(self) -> None:
        self.guest.run(f"mkdir {DATA} && mount -t {self.file_system} {DATA_DEVICE} {DATA}")
        # The listing goes into the evidence.
        self.guest.run(f"ls -lA {DATA}/m? || true")

    def set_writeback(self, is_eager: bool) -> None:
        """A phase is over before Linux would write unsynced pages back. With eager writeback, some reach the disk."""
        interval, age = (20, 20) if is_eager else (500, 3000)
        self.guest.run(f"cd /proc/sys/vm; echo {interval} >dirty_writeback_centisecs; echo {age} >dirty_expire_centisecs")

    def cut(self, scenario: Scenario, flush: int | None, survivors: Survivors, is_eager: bool) -> Cut:
        """Cuts the power at a flush of the phase, or at its end if that comes first. Boots the guest again."""
        scenario.prepare()
        self.set_writeback(is_eager)
        self.disk.count_flushes(scenario.has_begun, flush)
        scenario.begin()
        wait_until("the phase ends", lambda: self.disk.has_failed.is_set() or scenario.has_ended())
        self.disk.fail()
        # The processor outlives the disk for a moment, so that all output from before the cut arrives.
        # A cut counts as inside only if the phase has not ended even then.
        self.guest.run("true")
        time.sleep(LOG_DELAY_SECONDS)
        had_ended = scenario.has_ended()
        flushes = self.disk.flushes
        self.power_off()
        scenario.stop_load()
        unflushed_bytes = self.disk.lose_cache(survivors, scenario.generator)
        self.note(f"== the cut came at flush {flushes}, and kept {survivors.value} of {unflushed_bytes} bytes\n")
        subprocess.run(["cp", "--sparse=always", self.disk.path, self.evidence / "after-cut.img"], check=True)
        self.guest.boot()
        self.mount()
        return Cut(flushes, flushes == flush and not had_ended, had_ended, unflushed_bytes)

    def power_off(self) -> None:
        self.guest.cut()
        for command in self.guest.commands:
            self.note(f"$ {command.text}\n{command.output}")
        self.note(f"== console\n{self.guest.console.read_text(errors='replace')}")

    def note(self, text: str) -> None:
        with (self.evidence / "guest.log").open("a") as log:
            log.write(text)

    def abandon(self, target: Path) -> None:
        """Ends the guest after a failed check, and saves the evidence. The next scenario formats the disk."""
        self.power_off()
        self.file_system = None
        subprocess.run(["cp", "-r", "--sparse=always", self.evidence, target], check=True)
