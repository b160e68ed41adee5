"""Loads of streams and watchers that only wait."""

import asyncio
import math

import messages
from http2 import Call, framed
from trial import Trial, until
from wire import Outcome

from . import shares
from .keys import ROOT
from .requests import flood
from .shares import FACTOR

LONG_LEASE_SECONDS = 3600


async def grant(trial: Trial) -> int:
    return messages.number(await trial.peer.call(messages.GRANT, messages.grant(LONG_LEASE_SECONDS)), 2)


def require_full(trial: Trial, calls: list[Call]) -> None:
    waiting = sum(not call.ended.is_set() for call in calls)
    trial.require(waiting >= shares.STREAMS / 2, f"the {waiting} open streams are half of their share")


async def streams(trial: Trial) -> None:
    """Half of the streams have one watcher, and the others have renewed a lease once."""
    half = FACTOR * shares.STREAMS // 2
    opened = await trial.connect(trial.clients(200))
    renewal = framed(messages.field(1, await grant(trial)))
    watches, renewals = await asyncio.gather(
        flood(opened[0::2], half, messages.WATCH, framed(messages.watch(ROOT + b"idle/"))),
        flood(opened[1::2], half, messages.KEEP_ALIVE, renewal),
    )
    await trial.hold()
    trial.count_calls(watches + renewals)
    require_full(trial, watches + renewals)


async def locks(trial: Trial) -> None:
    """Each client has its own lease, and waits for every lock."""
    opened = await trial.connect(trial.clients(200))
    names = [ROOT + b"lock/%d" % number for number in range(math.ceil(FACTOR * shares.STREAMS / len(opened)))]
    holder = await grant(trial)
    for name in names:
        await trial.peer.call(messages.LOCK, messages.lock(name, holder))
    leases = [await grant(trial) for _ in opened]
    calls = []
    for connection, lease in zip(opened, leases):
        calls += [connection.request(messages.LOCK, messages.lock(name, lease)) for name in names]
        await asyncio.sleep(0)
    await asyncio.gather(*(connection.flush() for connection in opened))
    await trial.hold()
    trial.count_calls(calls)
    require_full(trial, calls)


async def watchers(trial: Trial) -> None:
    opened = await trial.connect(trial.clients(160))
    each = math.ceil(FACTOR * shares.WATCHERS / len(opened))
    replies: list[list[bytes]] = [[] for _ in opened]
    calls = []
    for client, connection in enumerate(opened):
        requests = (messages.watch(ROOT + b"idle/%d/%d/" % (client, number)) for number in range(each))
        call = connection.start(messages.WATCH, b"".join(map(framed, requests)))
        call.receiver = replies[client].append
        calls.append(call)
        await asyncio.sleep(0)
    for call, received in zip(calls, replies):
        await until("the watches are answered", lambda: call.ended.is_set() or len(received) >= each)
    await trial.hold()
    created = 0
    for call, received in zip(calls, replies):
        cancelled = sum(map(messages.is_cancelled, received))
        created += len(received) - cancelled
        trial.count(Outcome.REFUSED, "the watch is cancelled", cancelled)
        trial.count(call.outcome, call.error, each - cancelled)
    trial.require(created >= shares.WATCHERS * 0.8, f"the {created} watchers filled their share")
