"""A gRPC client that can also leave requests unfinished and replies unread, which no library allows."""

import asyncio
import collections
import functools
import struct
import urllib.parse
from collections.abc import Callable

import hpack
from wire import Address, Outcome, Wire

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
DATA, HEADERS, RESET, SETTINGS, PING, WINDOW_UPDATE = 0, 1, 3, 4, 6, 8
END_STREAM = ACK = 1
END_HEADERS = 4
HEADER_TABLE_SIZE, INITIAL_WINDOW_SIZE = 1, 4
REFUSED_STREAM = 7
FRAME_BYTES = 16_384
DEFAULT_WINDOW = 65_535
LARGEST_WINDOW = (1 << 31) - 1


class CallError(Exception):
    """A call has ended without a reply."""


def frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    return struct.pack(">IBI", len(payload) << 8 | kind, flags, stream) + payload


def framed(message: bytes) -> bytes:
    """Adds gRPC's prefix to a message."""
    return struct.pack(">BI", 0, len(message)) + message


@functools.cache
def header_block(method: str, extra: tuple[tuple[str, str], ...]) -> bytes:
    pseudo = {":method": "POST", ":scheme": "http", ":path": method, ":authority": "dkv"}
    return hpack.encode(pseudo | {"content-type": "application/grpc", "te": "trailers"} | dict(extra))


@functools.lru_cache(maxsize=256)
def status_of(block: bytes) -> str:
    """Returns the error in a call's last headers, or nothing."""
    headers = hpack.decode(block)
    if headers.get("grpc-status") == "0":
        return ""
    return urllib.parse.unquote(headers.get("grpc-message", "no status"))


class Call:
    def __init__(self, stream: int, headers: bytes, window: int) -> None:
        self.stream = stream
        self.outcome = Outcome.ACCEPTED
        self.error = ""
        self.ended = asyncio.Event()
        self.received_bytes = 0
        # Without a receiver, the replies are only counted.
        self.receiver: Callable[[bytes], None] | None = None
        self.unsent_headers = headers
        self.unsent = memoryview(b"")
        self.is_complete = False
        self.window = window
        self._partial = bytearray()

    def receive(self, data: bytes) -> None:
        self.received_bytes += len(data)
        if self.receiver is None:
            return
        self._partial += data
        while len(self._partial) >= (end := 5 + int.from_bytes(self._partial[1:5])):
            self.receiver(bytes(self._partial[5:end]))
            del self._partial[:end]

    def end(self, outcome: Outcome, error: str) -> None:
        self.outcome = outcome
        self.error = error
        self.ended.set()


class Connection(Wire):
    """`window` is what the member may send on each call before `widen`."""

    def __init__(self, window: int = LARGEST_WINDOW) -> None:
        super().__init__()
        self._receive_window = window
        self._send_window = DEFAULT_WINDOW
        self._initial_send_window = DEFAULT_WINDOW
        self._next_stream = 1
        self._calls: dict[int, Call] = {}
        self._sendable: collections.deque[Call] = collections.deque()
        self._pings: collections.deque[asyncio.Event] = collections.deque()
        self._input = bytearray()
        self._is_congested = False

    async def open(self, address: Address) -> None:
        await super().open(address)
        settings = struct.pack(">HIHI", HEADER_TABLE_SIZE, 0, INITIAL_WINDOW_SIZE, self._receive_window)
        self.write(PREFACE + frame(SETTINGS, 0, 0, settings))
        self.write(frame(WINDOW_UPDATE, 0, 0, struct.pack(">I", LARGEST_WINDOW - DEFAULT_WINDOW)))
        await self.ping()

    async def ping(self) -> None:
        """Returns when the member has read all that was written, or the connection is closed."""
        if self.is_closed:
            return
        answered = asyncio.Event()
        self._pings.append(answered)
        self.write(frame(PING, 0, 0, bytes(8)))
        await answered.wait()

    async def flush(self) -> None:
        """Returns when the member has read all that its windows allow."""
        await self.ping()
        while not self.is_closed and (self._is_congested or self._sendable and self._send_window > 0):
            await self.ping()
        await self.ping()

    def start(self, method: str, body: bytes = b"", is_complete: bool = False, **headers: str) -> Call:
        call = Call(self._next_stream, header_block(method, tuple(headers.items())), self._initial_send_window)
        self._next_stream += 2
        if self.is_closed:
            call.end(Outcome.CLOSED, "the connection is closed")
            return call
        self._calls[call.stream] = call
        call.is_complete = is_complete
        self.send(call, body)
        return call

    def request(self, method: str, message: bytes, **headers: str) -> Call:
        return self.start(method, framed(message), True, **headers)

    async def call(self, method: str, message: bytes, **headers: str) -> bytes:
        replies: list[bytes] = []
        call = self.request(method, message, **headers)
        call.receiver = replies.append
        await call.ended.wait()
        if call.error:
            raise CallError(call.error)
        return replies[0]

    def send(self, call: Call, data: bytes) -> None:
        call.unsent = memoryview(bytes(call.unsent) + data if call.unsent else data)
        self._sendable.append(call)
        self._pump()

    def widen(self, call: Call, size: int) -> None:
        self.write(frame(WINDOW_UPDATE, 0, call.stream, struct.pack(">I", size)))

    def _pump(self) -> None:
        while self._sendable and not self._is_congested:
            call = self._sendable[0]
            if call.ended.is_set() or not call.unsent_headers and (not call.unsent or call.window <= 0):
                self._sendable.popleft()
            elif call.unsent and self._send_window <= 0:
                return
            else:
                self.write(self._next_frames(call))

    def _next_frames(self, call: Call) -> bytes:
        frames = frame(HEADERS, END_HEADERS, call.stream, call.unsent_headers) if call.unsent_headers else b""
        call.unsent_headers = b""
        size = min(len(call.unsent), call.window, self._send_window, FRAME_BYTES)
        if size <= 0:
            return frames
        payload = bytes(call.unsent[:size])
        call.unsent = call.unsent[size:]
        call.window -= size
        self._send_window -= size
        is_last = call.is_complete and not call.unsent
        return frames + frame(DATA, END_STREAM if is_last else 0, call.stream, payload)

    def pause_writing(self) -> None:
        self._is_congested = True

    def resume_writing(self) -> None:
        self._is_congested = False
        self._pump()

    def data_received(self, data: bytes) -> None:
        self._input += data
        position = 0
        while len(self._input) >= position + 9:
            length_and_kind, flags, stream = struct.unpack_from(">IBI", self._input, position)
            end = position + 9 + (length_and_kind >> 8)
            if len(self._input) < end:
                break
            payload = bytes(self._input[position + 9 : end])
            if stream == 0:
                self._on_connection_frame(length_and_kind & 255, flags, payload)
            elif call := self._calls.get(stream):
                self._on_call_frame(call, length_and_kind & 255, flags, payload)
            position = end
        del self._input[:position]
        self._pump()

    def _on_connection_frame(self, kind: int, flags: int, payload: bytes) -> None:
        if kind == SETTINGS and not flags & ACK:
            # The member sends its settings once, and `open` waits for them.
            settings = dict(struct.iter_unpack(">HI", payload))
            self._initial_send_window = settings.get(INITIAL_WINDOW_SIZE, self._initial_send_window)
            self.write(frame(SETTINGS, ACK, 0))
        elif kind == PING and flags & ACK:
            self._pings.popleft().set()
        elif kind == PING:
            self.write(frame(PING, ACK, 0, payload))
        elif kind == WINDOW_UPDATE:
            self._send_window += int.from_bytes(payload)

    def _on_call_frame(self, call: Call, kind: int, flags: int, payload: bytes) -> None:
        if kind == DATA:
            call.receive(payload)
        elif kind == WINDOW_UPDATE:
            call.window += int.from_bytes(payload)
            self._sendable.append(call)
        elif kind == RESET:
            code = int.from_bytes(payload)
            self._end(call, Outcome.REFUSED if code == REFUSED_STREAM else Outcome.CLOSED, f"reset with code {code}")
        elif kind == HEADERS and flags & END_STREAM:
            error = status_of(payload)
            self._end(call, Outcome.REFUSED if error else Outcome.ACCEPTED, error)

    def _end(self, call: Call, outcome: Outcome, error: str) -> None:
        del self._calls[call.stream]
        call.end(outcome, error)

    def connection_lost(self, error: Exception | None) -> None:
        super().connection_lost(error)
        for call in list(self._calls.values()):
            self._end(call, Outcome.CLOSED, "the connection is closed")
        for answered in self._pings:
            answered.set()
