"""What a load works with: a cluster, its clients, and the count of its attempts."""

import asyncio
import collections
import time
from collections.abc import Callable, Iterable
from typing import TypeVar

import messages
from cgroup import Cgroup, Sample
from client import TIMEOUT_SECONDS, Client, Failure
from cluster import Cluster
from http2 import LARGEST_WINDOW, Call, Connection
from wire import Outcome, Wire

# More would overflow the member's queue of new connections, and wait for TCP's retransmissions.
CONNECTING_MAX = 64
# A load holds its pressure until the charge has not risen for this long.
PLATEAU_SECONDS = 2.5
# When all loads run together, each gets this part of its connections, so that all of them are admitted.
PARTS_TOGETHER = 7

AnyWire = TypeVar("AnyWire", bound=Wire)


class Trial:
    def __init__(self, cluster: Cluster, cgroup: Cgroup, limit_mib: int) -> None:
        self.cluster = cluster
        self.cgroup = cgroup
        self.limit_mib = limit_mib
        # These connect before the load begins.
        self.member = Client(cluster.member)
        self.peer = Client(cluster.peers[0])
        self.outcomes: collections.Counter[Outcome] = collections.Counter()
        self.errors: collections.Counter[str] = collections.Counter()
        self.notes: list[str] = []
        self.is_together = False
        self._wires: list[Wire] = []
        self._connecting = asyncio.Semaphore(CONNECTING_MAX)

    def clients(self, alone: int) -> int:
        return alone // PARTS_TOGETHER if self.is_together else alone

    async def open(self, wire: AnyWire) -> AnyWire:
        self._wires.append(wire)
        async with self._connecting:
            await wire.open(self.cluster.member)
        return wire

    async def connect(self, count: int, window: int = LARGEST_WINDOW) -> list[Connection]:
        return await asyncio.gather(*(self.open(Connection(window)) for _ in range(count)))

    def disconnect(self) -> None:
        for wire in self._wires:
            wire.close()
        self._wires.clear()

    async def catch_up(self) -> None:
        """Returns when the member has applied every write so far."""
        await self.member.call(messages.RANGE, messages.key(b"none"))

    def peak(self) -> Sample:
        return max(self.cgroup.samples(), default=Sample())

    async def hold(self) -> None:
        """The member works on after it has read the requests, and a slow machine takes longer for that."""
        highest = -1
        while (charge := self.peak().charge) > highest + 1:
            highest = charge
            await asyncio.sleep(PLATEAU_SECONDS)

    def count(self, outcome: Outcome, error: str = "", times: int = 1) -> None:
        self.outcomes[outcome] += times
        if error and times:
            self.errors[error] += times

    def count_calls(self, calls: Iterable[Call]) -> None:
        for call in calls:
            self.count(call.outcome, call.error)

    def require(self, has_pressure: object, what: str) -> None:
        """Fails a load that has missed its pressure. Together, the loads may crowd each other out."""
        if not has_pressure and not self.is_together:
            raise Failure(f"the load proves nothing, because it is not true that {what}")


async def until(goal: str, is_reached: Callable[[], object], seconds: int = TIMEOUT_SECONDS) -> None:
    deadline = time.monotonic() + seconds
    while not is_reached():
        if time.monotonic() > deadline:
            raise Failure(f"timed out after {seconds} s, waiting until {goal}")
        await asyncio.sleep(0.2)
