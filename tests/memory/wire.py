"""A client's TCP connection, which can stop reading."""

import asyncio
import contextlib
import enum
import socket
from typing import cast

Address = tuple[str, int]
TCP_ESTABLISHED = 1


class Outcome(enum.Enum):
    """What has become of an attempt. One that is still in progress counts as accepted."""

    ACCEPTED = "accepted"
    REFUSED = "refused"
    CLOSED = "closed"


class Wire(asyncio.Protocol):
    """A connection that fails is just closed, because most loads expect that."""

    def __init__(self) -> None:
        self.is_closed = False
        self.written_bytes = 0
        self._transport: asyncio.Transport | None = None

    async def open(self, address: Address) -> None:
        try:
            await asyncio.get_running_loop().create_connection(lambda: self, *address)
        except ConnectionError:
            self.is_closed = True

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)

    def connection_lost(self, error: Exception | None) -> None:
        self.is_closed = True

    def _live_transport(self) -> asyncio.Transport | None:
        return self._transport if self._transport and not self._transport.is_closing() else None

    def write(self, data: bytes) -> None:
        if transport := self._live_transport():
            transport.write(data)
            self.written_bytes += len(data)

    def stop_reading(self) -> None:
        if transport := self._live_transport():
            transport.pause_reading()

    def half_close(self) -> None:
        if transport := self._live_transport():
            with contextlib.suppress(OSError):
                transport.write_eof()

    def close(self) -> None:
        if transport := self._live_transport():
            transport.abort()

    def is_established(self) -> bool:
        """Asks the kernel, since a client that does not read sees no end."""
        transport = self._live_transport()
        if transport is None:
            return False
        state = transport.get_extra_info("socket").getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1)
        return bool(state[0] == TCP_ESTABLISHED)

    def unread(self, size: int) -> bytes:
        """Returns the first bytes that wait in the socket, and leaves them there."""
        transport = self._live_transport()
        if transport is None:
            return b""
        with transport.get_extra_info("socket").dup() as duplicate, contextlib.suppress(OSError):
            return bytes(duplicate.recv(size, socket.MSG_PEEK | socket.MSG_DONTWAIT))
        return b""
