"""Loads that fill and empty the store."""

import asyncio

import messages
from cgroup import MIB
from http2 import Call, CallError
from trial import Trial
from wire import Outcome

from . import shares
from .keys import DELETE_ERROR, QUOTA_ERROR, Keys, in_parallel, write
from .shares import FACTOR
from .streams import LONG_LEASE_SECONDS

# This exceeds the memory limit, so a store on disk cannot hold it in memory.
FILL_BYTES = 300 * MIB
# A store that has refused so many batches would refuse the others too.
REFUSALS_MAX = 20
LEASES = 500_000


async def fill(trial: Trial, keys: Keys) -> None:
    """Writes at the member, until the keys are written or the store is full."""
    refusals = 0

    async def write_batch(batch: range) -> None:
        nonlocal refusals
        if refusals >= REFUSALS_MAX:
            return
        try:
            await trial.member.call(messages.TXN, keys.transaction(batch), "" if trial.is_together else QUOTA_ERROR)
            trial.count(Outcome.ACCEPTED, times=len(batch))
        except CallError as error:
            refusals += 1
            trial.count(Outcome.REFUSED, str(error), len(batch))

    await in_parallel(6, keys.batches(), write_batch)
    trial.require(refusals or trial.cluster.engine != "memory", "the store reached its quota")


async def store(trial: Trial) -> None:
    await fill(trial, Keys("stored", FILL_BYTES // 8000, 8000))


async def long_keys(trial: Trial) -> None:
    await fill(trial, Keys("long", FILL_BYTES // 30_000, 8, padding_bytes=30_000))


async def leases(trial: Trial) -> None:
    """The peer takes the grants, because the emulated member would need minutes for so many calls."""
    connection = await trial.peer.connection()

    async def grant_batch(_: int) -> None:
        calls = [connection.request(messages.GRANT, messages.grant(LONG_LEASE_SECONDS)) for _ in range(500)]
        for call in calls:
            await call.ended.wait()
        trial.count_calls(calls)
        await trial.catch_up()

    await in_parallel(3, range(LEASES // 500), grant_batch)
    trial.require(trial.outcomes[Outcome.ACCEPTED] >= LEASES / 5, "a fifth of the leases were granted")


async def large_deletes(trial: Trial) -> None:
    """One delete has ten times the allowed keys. Then ten have the allowed number, with and without `prev_kv`."""
    keys = Keys("deleted", FACTOR * shares.DELETED_KEYS, 1)
    await write(trial, keys)
    opened = await trial.connect(FACTOR)

    async def delete_at_once(requests: list[bytes]) -> list[Call]:
        calls = [connection.request(messages.DELETE, request) for connection, request in zip(opened, requests)]
        await asyncio.gather(*(call.ended.wait() for call in calls))
        trial.count_calls(calls)
        return calls

    (whole,) = await delete_at_once([messages.prefixed(keys.prefix)])
    trial.require(DELETE_ERROR in whole.error, "the largest delete exceeded the limit")
    parts = [messages.span(keys.key(part.start), keys.key(part.stop)) for part in keys.batches(shares.DELETED_KEYS)]
    await delete_at_once([part + messages.WITH_PREVIOUS for part in parts])
    await delete_at_once(parts)
    await trial.catch_up()
    left = await trial.peer.call(messages.RANGE, messages.prefixed(keys.prefix) + messages.COUNT_ONLY)
    trial.require(messages.count_of(left) < keys.count, "a delete took effect")
