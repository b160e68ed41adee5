"""Loads of connections, and of requests that never end."""

import asyncio
import math

import messages
from http2 import Call, Connection, framed
from trial import Trial
from wire import Outcome

from . import shares
from .shares import FACTOR


async def flood(connections: list[Connection], count: int, method: str, body: bytes, **headers: str) -> list[Call]:
    """Starts at least `count` calls that stay open, and returns when the member has read them."""
    calls: list[Call] = []

    async def start(connection: Connection) -> None:
        for _ in range(math.ceil(count / len(connections))):
            calls.append(connection.start(method, body, False, **headers))
        await connection.flush()

    await asyncio.gather(*map(start, connections))
    return calls


async def connections(trial: Trial) -> None:
    """Each connection that is admitted reads a key, and stays."""
    opened = await trial.connect(FACTOR * shares.CONNECTIONS)
    calls = [connection.request(messages.RANGE, messages.key(b"none")) for connection in opened]
    for call in calls:
        await call.ended.wait()
    await trial.hold()
    trial.count_calls(calls)
    admitted = sum(not connection.is_closed for connection in opened)
    trial.require(admitted >= shares.CONNECTIONS * 0.9, "the connections filled their share")


async def unfinished(trial: Trial, clients: int, count: int, value_bytes: int, **headers: str) -> int:
    """Sends puts without their last byte. Returns the bytes that the member has let in."""
    opened = await trial.connect(trial.clients(clients))
    body = framed(messages.put(b"unfinished", bytes(value_bytes)))[:-1]
    calls = await flood(opened, count, messages.PUT, body, **headers)
    await trial.hold()
    trial.count_calls(calls)
    trial.require(any(call.outcome is not Outcome.CLOSED for call in calls), "the member answered or kept a call")
    return sum(connection.written_bytes for connection in opened)


async def calls(trial: Trial) -> None:
    sent_bytes = await unfinished(trial, 400, FACTOR * shares.CALLS, 0)
    trial.require(sent_bytes >= FACTOR * shares.CALLS * 100, "all calls were sent")


async def large_headers(trial: Trial) -> None:
    padding = "x" * 15_000
    sent_bytes = await unfinished(trial, 400, FACTOR * shares.CALLS, 0, padding=padding)
    trial.require(sent_bytes >= shares.CALLS * len(padding), "the calls that were sent filled their share")


async def large_requests(trial: Trial) -> None:
    sent_bytes = await unfinished(trial, 960, 960, 1_400_000)
    trial.require(sent_bytes >= FACTOR * shares.REQUEST_BYTES, "ten times the share was sent")


async def small_requests(trial: Trial) -> None:
    sent_bytes = await unfinished(trial, 400, 2 * shares.CALLS, 16_000)
    trial.require(sent_bytes >= FACTOR * shares.REQUEST_BYTES, "ten times the share was sent")
