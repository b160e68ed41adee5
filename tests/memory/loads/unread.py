"""Loads of replies and events that their clients do not read."""

import asyncio
import base64
import json
from collections.abc import Sequence

import messages
from http2 import Call, Connection, framed
from trial import Trial, until
from wire import Outcome, Wire

from . import shares
from .keys import Keys, write

# Nearly all connections that the member admits.
CLIENTS = 960
VALUE_BYTES = 8000
# Linux lets a socket's unsent bytes grow to this size.
OWED_BYTES = 4 << 20
READERS_MIN = shares.FACTOR * shares.UNSENT_BYTES // OWED_BYTES
# More than a refusal takes.
BEGUN_BYTES = 4096
WAVES = 3
CALLS_PER_CLIENT = 4


def owed_keys(name: str) -> Keys:
    return Keys(name, OWED_BYTES // VALUE_BYTES, VALUE_BYTES)


def has_begun(wire: Wire) -> bool:
    return len(wire.unread(BEGUN_BYTES)) == BEGUN_BYTES


async def hold_stalled(trial: Trial, wires: Sequence[Wire]) -> None:
    """A client that does not read can only see how much waits for it, and whether it was reset."""
    await until("a reply begins", lambda: trial.is_together or any(map(has_begun, wires)))
    await trial.hold()
    for wire in wires:
        if not wire.is_established():
            trial.count(Outcome.CLOSED)
        else:
            trial.count(Outcome.ACCEPTED if has_begun(wire) else Outcome.REFUSED)


async def stall_lists(trial: Trial, request: bytes) -> list[Connection]:
    opened = await trial.connect(trial.clients(CLIENTS))
    async for connection in trial.in_turns(opened):
        connection.stop_reading()
        connection.request(messages.RANGE, request)
    await hold_stalled(trial, opened)
    return opened


async def sorted_ranges(trial: Trial) -> None:
    """Several of these replies fit into the share, and all of them are over a hundred times as large."""
    keys = Keys("sorted", shares.REPLY_BYTES // 4 // VALUE_BYTES, VALUE_BYTES)
    await write(trial, keys)
    await stall_lists(trial, messages.sorted_range(keys.prefix))


async def stalled_lists(trial: Trial) -> None:
    keys = owed_keys("listed")
    await write(trial, keys)
    await stall_lists(trial, messages.prefixed(keys.prefix))


async def stall_watchers(trial: Trial, keys: Keys) -> list[Connection]:
    opened = await trial.connect(trial.clients(CLIENTS))
    calls = [connection.start(messages.WATCH, framed(messages.watch(keys.prefix))) for connection in opened]
    await until("the watches are answered", lambda: all(call.received_bytes or call.ended.is_set() for call in calls))
    for connection in opened:
        connection.stop_reading()
    await write(trial, keys, is_watched=True)
    await hold_stalled(trial, opened)
    return opened


async def stalled_watchers(trial: Trial) -> None:
    await stall_watchers(trial, owed_keys("watched"))


async def departures(trial: Trial) -> None:
    """Waves of clients stall and leave. The member's kernel keeps the unsent bytes of a socket that it has closed."""
    keys = owed_keys("departed")
    await write(trial, keys)
    for _ in range(WAVES):
        opened = await stall_lists(trial, messages.prefixed(keys.prefix))
        for number, connection in enumerate(opened):
            if number % 8:
                connection.half_close()
            else:
                connection.close()
    await trial.hold()


async def without_window(trial: Trial, method: str, request: bytes) -> list[Call]:
    """The clients read their sockets, but allow no byte of any reply."""
    opened = await trial.connect(trial.clients(CLIENTS), window=0)
    is_complete = method != messages.WATCH
    turns = trial.in_turns(opened * CALLS_PER_CLIENT)
    calls = [connection.start(method, framed(request), is_complete) async for connection in turns]
    await asyncio.gather(*(connection.flush() for connection in opened))
    await trial.hold()
    trial.require(sum(not call.ended.is_set() for call in calls) >= READERS_MIN, f"{READERS_MIN} calls wait at once")
    return calls


async def windowless_lists(trial: Trial) -> None:
    keys = owed_keys("windowless-lists")
    await write(trial, keys)
    trial.count_calls(await without_window(trial, messages.RANGE, messages.prefixed(keys.prefix)))


async def windowless_watchers(trial: Trial) -> None:
    keys = owed_keys("windowless-watchers")
    calls = await without_window(trial, messages.WATCH, messages.watch(keys.prefix))
    await write(trial, keys, is_watched=True)
    await trial.hold()
    trial.count_calls(calls)


async def stall_gateway(trial: Trial, path: str, request: object) -> list[Wire]:
    body = json.dumps(request)
    text = f"POST /v3/{path} HTTP/1.1\r\nHost: dkv\r\nContent-Length: {len(body)}\r\n\r\n{body}"

    wires = []
    async for _ in trial.in_turns(range(trial.clients(CLIENTS))):
        wire = await trial.open(Wire())
        wire.stop_reading()
        wire.write(text.encode())
        wires.append(wire)
    return wires


def json_range(keys: Keys) -> dict[str, str]:
    ends = {"key": keys.prefix, "range_end": messages.end_of(keys.prefix)}
    return {name: base64.b64encode(key).decode() for name, key in ends.items()}


async def gateway_lists(trial: Trial) -> None:
    keys = owed_keys("gateway-lists")
    await write(trial, keys)
    await hold_stalled(trial, await stall_gateway(trial, "kv/range", json_range(keys)))


async def gateway_watchers(trial: Trial) -> None:
    keys = owed_keys("gateway-watchers")
    wires = await stall_gateway(trial, "watch", {"create_request": json_range(keys)})
    await until("the watches are answered", lambda: all(wire.unread(1) or not wire.is_established() for wire in wires))
    await write(trial, keys, is_watched=True)
    await hold_stalled(trial, wires)
