"""Writes and deletes the keys that the loads need."""

import asyncio
import random
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass
from typing import TypeVar

import messages
from cgroup import MIB
from client import Client
from http2 import CallError
from trial import Trial

# All keys of all loads have this prefix.
ROOT = b"load/"
QUOTA_ERROR = "space exceeded"
DELETE_ERROR = "delete smaller ranges"
BATCH_BYTES = MIB // 2
BATCH_KEYS = 128
WATCHED_BATCH_KEYS = 4

Item = TypeVar("Item")


@dataclass(frozen=True)
class Keys:
    name: str
    count: int
    value_bytes: int
    padding_bytes: int = 0

    @property
    def prefix(self) -> bytes:
        return ROOT + self.name.encode() + b"/"

    @property
    def total_bytes(self) -> int:
        return self.count * (self.value_bytes + self.padding_bytes)

    def key(self, number: int) -> bytes:
        return b"%s%08d" % (self.prefix, number)

    def batches(self, size: int | None = None) -> list[range]:
        size = size or max(1, min(BATCH_KEYS, BATCH_BYTES // (self.value_bytes + self.padding_bytes)))
        return [range(first, min(self.count, first + size)) for first in range(0, self.count, size)]

    def transaction(self, batch: range) -> bytes:
        """The bytes are random, so that no store can compress them."""
        names = (self.key(number) + random.randbytes(self.padding_bytes) for number in batch)
        return messages.transaction([messages.put(name, random.randbytes(self.value_bytes)) for name in names])


async def in_parallel(workers: int, items: Iterable[Item], work: Callable[[Item], Awaitable[None]]) -> None:
    remaining = iter(items)

    async def worker() -> None:
        for item in remaining:
            await work(item)

    await asyncio.gather(*(worker() for _ in range(workers)))


async def write(trial: Trial, keys: Keys, is_watched: bool = False) -> None:
    """Writes at a peer, which the member's overload does not stop, and no faster than the member applies.

    A watched key costs the member's processor as much as hundreds of others, so those come a few at a time.
    """

    async def write_batch(batch: range) -> None:
        try:
            await trial.peer.call(messages.TXN, keys.transaction(batch), QUOTA_ERROR if trial.is_together else None)
        except CallError:
            # Another load has filled the store.
            return
        await trial.catch_up()

    if is_watched:
        await in_parallel(1, keys.batches(WATCHED_BATCH_KEYS), write_batch)
    else:
        await in_parallel(6, keys.batches(), write_batch)


async def delete(client: Client, first: bytes, end: bytes) -> None:
    """Deletes with one request, or in parts if that exceeds a limit."""
    try:
        await client.call(messages.DELETE, messages.span(first, end), DELETE_ERROR)
    except CallError:
        middle = await middle_key(client, first, end)
        await delete(client, first, middle)
        await delete(client, middle, end)


async def middle_key(client: Client, first: bytes, end: bytes) -> bytes:
    count = messages.count_of(await client.call(messages.RANGE, messages.span(first, end) + messages.COUNT_ONLY))
    half = messages.span(first, end) + messages.limit(count // 2 + 1) + messages.KEYS_ONLY
    last = messages.string(await client.call(messages.RANGE, half), 2)
    return messages.string(last, 1)


async def delete_all(trial: Trial, prefix: bytes) -> None:
    """Ends a load as an operator would: deletes its keys, and compacts their history."""
    await delete(trial.peer, prefix, messages.end_of(prefix))
    revision = messages.revision_of(await trial.peer.call(messages.RANGE, messages.key(prefix)))
    connection = await trial.peer.connection()
    # The leader may have compacted already, so the outcome does not matter.
    await connection.request(messages.COMPACT, messages.field(1, revision)).ended.wait()
