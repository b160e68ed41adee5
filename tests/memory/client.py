"""A client that behaves: it repeats what fails, and reconnects."""

import asyncio
import time

import messages
from http2 import CallError, Connection, framed
from wire import Address

# The emulated member is slow on a busy machine, so this limit only catches hangs.
TIMEOUT_SECONDS = 120
RETRY_PAUSE_SECONDS = 0.2


class Failure(Exception):
    """dkv has broken a guarantee, or a load has missed its pressure."""


class Client:
    def __init__(self, address: Address) -> None:
        self.address = address
        self.connects = 0
        self._connection: Connection | None = None
        self._connecting = asyncio.Lock()

    async def connection(self) -> Connection:
        async with self._connecting:
            if self._connection is None or self._connection.is_closed:
                self.connects += 1
                self._connection = Connection()
                await self._connection.open(self.address)
            return self._connection

    async def call(self, method: str, message: bytes, final: str | None = None, **headers: str) -> bytes:
        """Repeats a call until it succeeds. Raises `CallError` if its error contains `final`."""
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while True:
            connection = await self.connection()
            try:
                return await connection.call(method, message, **headers)
            except CallError as error:
                if final is not None and final in str(error):
                    raise
                if time.monotonic() > deadline:
                    raise Failure(f"{method} at {self.address[0]} fails for {TIMEOUT_SECONDS} s: {error}") from error
            await asyncio.sleep(RETRY_PAUSE_SECONDS)

    async def first_event(self, prefix: bytes, revision: int) -> None:
        """Watches until an event arrives."""
        deadline = time.monotonic() + TIMEOUT_SECONDS
        replies: list[bytes] = []
        while not any(messages.events_of(reply) for reply in replies):
            if time.monotonic() > deadline:
                raise Failure(f"a watch at {self.address[0]} has no event for {TIMEOUT_SECONDS} s")
            connection = await self.connection()
            call = connection.start(messages.WATCH, framed(messages.watch_since(prefix, revision)))
            call.receiver = replies.append
            await asyncio.sleep(RETRY_PAUSE_SECONDS)

    def close(self) -> None:
        if self._connection:
            self._connection.close()
