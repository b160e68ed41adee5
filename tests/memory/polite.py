"""The polite client, which only renews a lease at the loaded member."""

import asyncio
import contextlib
import threading
import time

import messages
from client import Client
from http2 import framed
from wire import Address

LEASE_SECONDS = 10
# etcd's client renews at these intervals, and waits this long before it opens another stream.
RENEWAL_SECONDS = LEASE_SECONDS / 3
RETRY_SECONDS = 0.5
KEY = b"polite"


class PoliteClient:
    """It has a thread of its own, so that a busy load does not delay it. It knows no other member."""

    def __init__(self, address: Address, lease: int, credentials: dict[str, str]) -> None:
        self._credentials = credentials
        self.longest_gap_seconds = 0.0
        # When that gap ended, to find it in the logs.
        self.longest_gap_end = time.gmtime()
        self.has_expired = False
        self.client = Client(address)
        self._lease = lease
        self._renewed = time.monotonic()
        self._should_stop = threading.Event()
        self._thread = threading.Thread(target=lambda: asyncio.run(self._run()), daemon=True)
        self._thread.start()

    def stop(self) -> None:
        self._should_stop.set()
        self._thread.join()

    def has_kept_lease(self) -> bool:
        """etcd's client gives up a lease that it could not renew for its TTL, even if the cluster still has it."""
        return not self.has_expired and self.longest_gap_seconds < LEASE_SECONDS

    async def _run(self) -> None:
        renewals = asyncio.create_task(self._renew())
        while not self._should_stop.is_set():
            await asyncio.sleep(0.1)
        self._measure_gap()
        renewals.cancel()
        self.client.close()

    async def _renew(self) -> None:
        while True:
            connection = await self.client.connection()
            call = connection.start(messages.KEEP_ALIVE, **self._credentials)
            call.receiver = self._on_reply
            while not call.ended.is_set():
                connection.send(call, framed(messages.field(1, self._lease)))
                with contextlib.suppress(TimeoutError):
                    await asyncio.wait_for(call.ended.wait(), RENEWAL_SECONDS)
            await asyncio.sleep(RETRY_SECONDS)

    def _on_reply(self, reply: bytes) -> None:
        self.has_expired |= messages.number(reply, 3) == 0
        self._measure_gap()
        self._renewed = time.monotonic()

    def _measure_gap(self) -> None:
        gap_seconds = time.monotonic() - self._renewed
        if gap_seconds > self.longest_gap_seconds:
            self.longest_gap_seconds = gap_seconds
            self.longest_gap_end = time.gmtime()
