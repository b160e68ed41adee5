"""What the runner needs of each way to deploy dkv."""

import abc
from collections.abc import Callable
from pathlib import Path

from client import Endpoint, Writer
from release import Release

Check = Callable[[], None]


class Deployment(abc.ABC):
    def __init__(self, release: Release, work: Path, out: Path) -> None:
        self.release = release
        self.work = work
        self.out = out
        self.writer = Writer()

    @abc.abstractmethod
    def boot(self) -> None:
        """Prepares the guest, which runs no member yet."""

    @abc.abstractmethod
    def install(self) -> None:
        """Starts the cluster and the writer."""

    @abc.abstractmethod
    def checks(self, is_brief: bool) -> list[Check]:
        """Each check needs only the installed cluster, and leaves one that serves."""

    @abc.abstractmethod
    def members(self) -> list[Endpoint]:
        """Waits until all members are ready, and returns them."""

    @abc.abstractmethod
    def logs(self) -> dict[str, str]:
        """Returns what explains a failure, by name."""

    def verify(self) -> None:
        """The cluster takes writes, and each member has all that were acknowledged."""
        members = self.members()
        self.writer.wait_for_writes()
        for member in members:
            self.writer.verify(member)
