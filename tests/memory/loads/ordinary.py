"""Fills the store to its quota, or with half as much as the memory limit. Then overwrites, lists and deletes it."""

import asyncio
import dataclasses

import messages
from cgroup import MIB, Sample
from client import Client, Failure
from http2 import CallError, framed
from trial import Trial, until
from wire import Outcome

from .keys import QUOTA_ERROR, Keys, delete, in_parallel

WRITERS = 12
LISTERS = 2
KEYS_PER_BATCH = 50
VALUE_BYTES = 2000
# What the quota counts for a key beside its value.
KEY_BYTES = 200


class Phases:
    """Notes the peak of each phase, as a part of the limit."""

    def __init__(self, trial: Trial) -> None:
        self._trial = trial
        self._first = 0

    def end(self, name: str) -> None:
        samples = self._trial.cgroup.samples()
        peak = max(samples[self._first :], default=Sample())
        self._first = len(samples)
        self._trial.notes.append(f"{name} {100 * peak.charge // self._trial.limit_mib}%")


async def write_all(trial: Trial, keys: Keys, final: str | None) -> int:
    """Writes until an error contains `final`. Returns how many keys the store took."""
    batches = iter(keys.batches(KEYS_PER_BATCH))
    written = 0

    async def writer(_: int) -> None:
        nonlocal written
        client = Client(trial.cluster.member)
        try:
            for batch in batches:
                await client.call(messages.TXN, keys.transaction(batch), final)
                written += len(batch)
        except CallError as error:
            trial.count(Outcome.REFUSED, str(error), KEYS_PER_BATCH)
        finally:
            client.close()

    await in_parallel(WRITERS, range(WRITERS), writer)
    trial.count(Outcome.ACCEPTED, times=written)
    return written


async def start_watchers(trial: Trial, keys: Keys) -> None:
    opened = await trial.connect(2)
    request = framed(messages.watch(keys.prefix, has_previous=True))
    calls = [connection.start(messages.WATCH, request) for connection in opened]
    await until("the watches are created", lambda: all(call.received_bytes for call in calls))
    opened[1].stop_reading()


async def list_all(trial: Trial, keys: Keys) -> None:
    opened = await trial.connect(LISTERS)
    calls = [connection.request(messages.RANGE, messages.prefixed(keys.prefix)) for connection in opened]
    await asyncio.gather(*(call.ended.wait() for call in calls))
    for call in calls:
        if call.error or call.received_bytes < keys.total_bytes:
            raise Failure(f"a list has ended after {call.received_bytes} bytes: {call.error}")


async def ordinary(trial: Trial) -> None:
    phases = Phases(trial)
    keys = Keys("data", trial.limit_mib * MIB // 2 // (KEY_BYTES + VALUE_BYTES), VALUE_BYTES)
    written = await write_all(trial, keys, QUOTA_ERROR)
    trial.require(written >= keys.count / 2, "the store took a quarter of the limit")
    trial.notes.append(f"{written} keys")
    phases.end("filled")

    # A store at its quota refuses puts, even those that overwrite.
    kept = dataclasses.replace(keys, count=written * 9 // 10)
    end = messages.end_of(keys.prefix)
    await delete(trial.member, keys.key(kept.count), end)
    await start_watchers(trial, kept)
    await write_all(trial, kept, None)
    phases.end("overwritten and watched")

    await list_all(trial, kept)
    phases.end("listed")

    await delete(trial.member, keys.prefix, end)
    await trial.hold()
    phases.end("deleted")
