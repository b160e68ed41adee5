"""What a load works with: a cluster, its clients, and the count of its attempts."""

import asyncio
import collections
import time
from collections.abc import AsyncIterator, Callable, Iterable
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
# When all loads run together, each spreads over so many connections, so that all of them are admitted.
CLIENTS_TOGETHER = 50
CLIENTS_PER_TURN = 16

Item = TypeVar("Item")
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
        # The headers with which the polite client opens its next stream.
        self.credentials: dict[str, str] = {}
        self.is_together = False
        self._wires: list[Wire] = []
        self._connecting = asyncio.Semaphore(CONNECTING_MAX)

    def clients(self, alone: int) -> int:
        return CLIENTS_TOGETHER if self.is_together else alone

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

    async def outlast_lag(self) -> None:
        """Returns when the member has applied what its peer has. It may need minutes for what they did in seconds."""
        goal = await applied_index(self.peer)
        reached = 0
        deadline = 0.0
        while (applied := await applied_index(self.member)) < goal:
            if applied > reached:
                reached = applied
                deadline = time.monotonic() + TIMEOUT_SECONDS
            if time.monotonic() > deadline:
                raise Failure(f"the member has applied nothing for {TIMEOUT_SECONDS} s")
            await asyncio.sleep(1)

    async def pace(self) -> None:
        """Returns when the member has worked through its queue. It need not accept the call."""
        connection = await self.member.connection()
        await connection.request(messages.RANGE, messages.key(b"none")).ended.wait()

    async def in_turns(self, items: Iterable[Item]) -> AsyncIterator[Item]:
        """Lets clients arrive as fast as the member serves them.

        What a stalled client holds does not depend on when it came. All at once, they would keep the emulated processor
        busy for longer than a lease.
        """
        for number, item in enumerate(items, 1):
            yield item
            if number % (1 if self.is_together else CLIENTS_PER_TURN) == 0:
                await self.pace()

    def peak(self) -> Sample:
        return max(self.cgroup.samples(), default=Sample())

    async def hold(self) -> None:
        """The member works on after it has read the requests, and a slow machine takes longer for that."""
        highest = -1
        while (charge := self.peak().charge) > highest + 1:
            highest = charge
            await asyncio.sleep(PLATEAU_SECONDS)
            await self.pace()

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


async def applied_index(client: Client) -> int:
    return messages.number(await client.call(messages.STATUS, b""), 7)


async def until(goal: str, is_reached: Callable[[], object], seconds: int = TIMEOUT_SECONDS) -> None:
    deadline = time.monotonic() + seconds
    while not is_reached():
        if time.monotonic() > deadline:
            raise Failure(f"timed out after {seconds} s, waiting until {goal}")
        await asyncio.sleep(0.2)
