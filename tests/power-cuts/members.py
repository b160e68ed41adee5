"""Members in the guest, which lose power, and members outside it, which do not."""

import abc
import os
import shlex
import subprocess
from pathlib import Path

from guest.host import GUEST_ADDRESS, HOST_ADDRESS
from guest.machine import Command, Guest, GuestError, wait_until
from workload import PREFIX, PREFIX_END, Client, Failure, Json, Ledger, RequestError, encode

# No setting or proxy of the caller reaches dkv.
ENVIRONMENT = {"PATH": os.environ["PATH"]}
# The mount point of the data disk in the guest.
DATA = "/data"


class Exited(Failure):
    """A member has exited by itself."""


class Member(abc.ABC):
    def __init__(self, host: str, number: int, directory: str, engine: str) -> None:
        self.name = f"m{number}"
        self.directory = f"{directory}/{self.name}"
        self.address = f"{host}:{3000 + number}"
        self.peer_address = f"{host}:{4000 + number}"
        self.flags = [
            *("--name", self.name),
            *("--data-dir", self.directory),
            *("--listen-client-urls", self.address),
            *("--initial-advertise-peer-urls", self.peer_address),
            *("--engine", engine),
        ]
        if engine != "memory":
            # The smallest cache flushes most often. Without an archive, a follower that lags needs a copy.
            self.flags += ["--cache-bytes", "1MiB", "--archive-bytes", "0"]
        self.snapshot_count = 40

    def arguments(self) -> list[str]:
        return ["serve", *self.flags, "--snapshot-count", str(self.snapshot_count)]

    @abc.abstractmethod
    def start(self) -> None: ...

    @abc.abstractmethod
    def kill(self) -> None: ...

    @abc.abstractmethod
    def has_exited(self) -> bool: ...

    @abc.abstractmethod
    def log(self) -> str:
        """Returns the output since the last start."""

    def call(self, method: str, **request: object) -> Json:
        """Repeats a request until it succeeds. Fails if the member exits, or does not serve in time."""
        replies: list[Json] = []
        errors: list[RequestError] = []

        def has_reply() -> bool:
            if self.has_exited():
                raise Exited(f"{self.name} has exited: {self.log().strip().splitlines()[-1:]}")
            try:
                replies.append(Client(self.address).call(method, **request))
            except RequestError as error:
                errors.append(error)
            return bool(replies)

        try:
            wait_until(f"{self.name} serves", has_reply)
        except GuestError as timeout:
            raise Failure(f"{timeout}: {errors[-1]}") from timeout
        return replies[0]

    def read_all(self) -> Json:
        """The read is linearizable, and is answered from this member's own store."""
        return self.call("kv/range", key=encode(PREFIX), range_end=encode(PREFIX_END))

    def check(self, ledger: Ledger) -> None:
        """The member must have every acknowledged write, and accept another."""
        ledger.check(self.name, self.read_all())
        self.call("kv/put", key=encode(b"probe"), value=encode(b"1"))


class GuestMember(Member):
    def __init__(self, guest: Guest, number: int, engine: str) -> None:
        super().__init__(GUEST_ADDRESS, number, DATA, engine)
        self.variables = ""
        self._guest = guest
        self._command: Command | None = None

    def start(self) -> None:
        self._command = self._guest.start(f"{self.variables} exec dkv {shlex.join(self.arguments())}")

    def kill(self) -> None:
        if self._command:
            self._command.kill()
        self._command = None

    def has_exited(self) -> bool:
        return self._command is None or self._command.status is not None

    def log(self) -> str:
        return self._command.output if self._command else ""


class HostMember(Member):
    """It runs without emulation, so it costs little."""

    def __init__(self, dkv: Path, directory: Path, number: int, engine: str) -> None:
        super().__init__(HOST_ADDRESS, number, str(directory), engine)
        self._dkv = dkv
        self._log = directory / f"{self.name}.log"
        self._process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        with self._log.open("wb") as log:
            self._process = subprocess.Popen([self._dkv, *self.arguments()], env=ENVIRONMENT, stdout=log, stderr=log)

    def kill(self) -> None:
        if self._process:
            self._process.kill()
            self._process.wait()

    def has_exited(self) -> bool:
        return self._process is None or self._process.poll() is not None

    def log(self) -> str:
        return self._log.read_text(errors="replace")

    def command(self, *arguments: str) -> str:
        """Returns the output of a client command against this member."""
        words = [str(self._dkv), *arguments, "--endpoints", self.address]
        done = subprocess.run(words, env=ENVIRONMENT, capture_output=True, text=True)
        if done.returncode != 0:
            raise Failure(f"`{shlex.join(words)}` failed: {done.stderr}")
        return done.stdout


def cluster_flags(*members: Member) -> list[str]:
    return ["--initial-cluster", ",".join(f"{member.name}={member.peer_address}" for member in members)]


def bootstrap(*members: Member) -> None:
    """Starts the members as a new cluster, and waits until all serve."""
    for member in members:
        member.flags += cluster_flags(*members)
        member.start()
    for member in members:
        member.read_all()
