"""Loads that change the cgroup, or put another process into it."""

import asyncio

import messages
import polite
from client import Failure
from guest.machine import Command
from http2 import CallError
from trial import Trial, until
from wire import Outcome

from . import store, unread
from .keys import Keys, write

NEIGHBOUR_MIB = 200
# The time that a member gets to notice a new limit.
NOTICE_SECONDS = 5


async def fill_and_stall(trial: Trial) -> None:
    """A member that plans with more memory than it has takes too much of both."""
    await unread.stalled_watchers(trial)
    trial.disconnect()
    await store.store(trial)


async def high(trial: Trial) -> None:
    """Above `memory.high` the kernel kills nothing, and slows the member to a halt."""
    load = asyncio.create_task(fill_and_stall(trial))
    while not load.done():
        await asyncio.wait([load], timeout=1)
        if trial.peak().charge > trial.limit_mib:
            raise Failure("the charge exceeds memory.high")
    await load


async def lowered(trial: Trial) -> None:
    await asyncio.to_thread(trial.cgroup.set, "memory.max", f"{trial.limit_mib}M")
    await asyncio.sleep(NOTICE_SECONDS)
    await fill_and_stall(trial)


def take_memory(trial: Trial, mebibytes: int) -> Command:
    """`dd` fills its buffer, and then blocks on a pipe that is never read."""
    return trial.cgroup.start(f"dd if=/dev/zero bs={mebibytes}M count=1 | sleep 1000")


async def neighbour(trial: Trial) -> None:
    """The member is not the cause of the shortage, so it must refuse nothing of a small load."""
    take_memory(trial, NEIGHBOUR_MIB)
    await until("the neighbour has its memory", lambda: trial.peak().anon >= NEIGHBOUR_MIB)
    await trial.hold()
    keys = Keys("small", 20, 1000)
    (connection,) = await trial.connect(1)
    for number in range(200):
        put = messages.put(keys.key(number % keys.count), bytes(keys.value_bytes))
        try:
            await connection.call(messages.PUT, put)
            await connection.call(messages.RANGE, messages.prefixed(keys.prefix))
        except CallError as error:
            raise Failure(f"a small request fails beside the neighbour: {error}") from error
        trial.count(Outcome.ACCEPTED, times=2)


async def get_inside(trial: Trial) -> None:
    """An operator lists a large store from a shell in the member's container."""
    keys = Keys("got", 35_000, 2000)
    await write(trial, keys)
    host, port = trial.cluster.member
    get = f"dkv get --prefix {keys.prefix.decode()} --endpoints {host}:{port} --command-timeout 120s"
    command = trial.cgroup.start(f"{get} | wc -c")
    await until("`dkv get` ends", lambda: command.status is not None)
    printed = command.output.strip()
    if not printed.isdigit() or int(printed) < keys.total_bytes:
        raise Failure(f"`dkv get` has not printed all keys: {printed}")
    trial.count(Outcome.ACCEPTED)


async def control_kill(trial: Trial) -> None:
    """A neighbour takes more than the limit, and the kernel prefers the member as its victim."""
    trial.cgroup.start("echo 1000 >/proc/$(pidof dkv)/oom_score_adj && dd if=/dev/zero of=/dev/null bs=512M count=1")
    await until("the member is killed", lambda: False)


async def control_freeze(trial: Trial) -> None:
    await asyncio.to_thread(trial.cgroup.set, "cgroup.freeze", 1)
    await asyncio.sleep(polite.LEASE_SECONDS + 1)
    await asyncio.to_thread(trial.cgroup.set, "cgroup.freeze", 0)
