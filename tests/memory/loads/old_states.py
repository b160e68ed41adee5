"""A load of slow lists and backups, each of which reads another state of the store."""

import asyncio
import math

import messages
from http2 import Call, Connection
from trial import Trial

from . import shares
from .keys import Keys, write
from .shares import FACTOR

# The readers are too slow to finish, and fast enough for the member's timeouts.
STEP_BYTES = 1 << 16
STEP_SECONDS = 0.5


async def read_slowly(connection: Connection, call: Call) -> None:
    while not call.ended.is_set():
        connection.widen(call, STEP_BYTES)
        await asyncio.sleep(STEP_SECONDS)


async def old_states(trial: Trial) -> None:
    """A list and a backup begin before each round of overwrites."""
    # On disk, each list of larger values reserves memory for one, and that budget would refuse most lists first.
    keys = Keys("overwritten", 1350, 30_000)
    rounds = math.ceil(FACTOR * shares.OLD_STATE_BYTES / keys.total_bytes)
    opened = await trial.connect(2 * rounds, window=0)
    await write(trial, keys)
    calls = []
    readers = []
    for lister, copier in zip(opened[0::2], opened[1::2]):
        listing = lister.request(messages.RANGE, messages.prefixed(keys.prefix))
        backup = copier.request(messages.SNAPSHOT, b"")
        calls += [listing, backup]
        readers += [asyncio.create_task(read_slowly(*reader)) for reader in ((lister, listing), (copier, backup))]
        await lister.ping()
        await write(trial, keys)
    trial.count_calls(calls)
    for reader in readers:
        reader.cancel()
    trial.require(sum(call.received_bytes > 0 for call in calls[0::2]) >= rounds / 2, "half of the lists began")
    trial.require(any(call.received_bytes for call in calls[1::2]), "a backup began")
