"""A disk with a volatile write cache, which QEMU reaches over the NBD protocol.

Killing QEMU loses the guest's page cache. In every cache mode of QEMU, however, it keeps each write that the guest has
sent to an image file, even without a flush. This disk remembers the writes since the last flush, so it can lose them.
"""

import contextlib
import enum
import os
import random
import socket
import struct
import threading
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

# The constants of the NBD protocol.
OPTION_MAGIC = b"IHAVEOPT"
OPTION_REPLY_MAGIC = 0x3E889045565A9
REPLY_MAGIC = 0x67446698
FIXED_NEWSTYLE_WITHOUT_ZEROES = 0b11
HAS_FLAGS_AND_FLUSH = 0b101
OPTION_EXPORT_NAME = 1
UNSUPPORTED_OPTION = 0x80000001
READ, WRITE, DISCONNECT, FLUSH = range(4)


class Survivors(enum.Enum):
    """Which of the unflushed writes reach the medium."""

    NONE = "nothing"
    ALL = "everything"
    REQUESTS = "half of the requests"
    BLOCKS = "half of the blocks"
    SECTORS = "half of the sectors"


@dataclass(frozen=True)
class Write:
    offset: int
    old: bytes
    new: bytes


class Disk:
    """The image file has all writes, so that reads see them. `lose_cache` undoes the unflushed ones."""

    def __init__(self, path: Path, size_bytes: int) -> None:
        self.path = path
        self.socket_path = path.with_suffix(".socket")
        self.size_bytes = size_bytes
        self.has_failed = threading.Event()
        # The number of flushes that `count_flushes` has counted.
        self.flushes = 0
        self.ignores_flushes = False
        self._should_count: Callable[[], bool] = lambda: False
        self._fatal_flush: int | None = None
        self._unflushed: list[Write] = []
        self._lock = threading.Lock()
        self._disconnected = threading.Event()
        self._disconnected.set()
        self._file = os.open(path, os.O_RDWR | os.O_CREAT)
        self.erase()
        self._listener = socket.socket(socket.AF_UNIX)
        # The address of a Unix socket has at most 107 bytes, and the directory's path may be longer.
        directory = os.open(path.parent, os.O_RDONLY)
        self.address = f"/proc/{os.getpid()}/fd/{directory}/{self.socket_path.name}"
        self._listener.bind(self.address)
        self._listener.listen()
        threading.Thread(target=self._accept, daemon=True).start()

    def erase(self) -> None:
        """Fills the disk with zeros. No guest may be running."""
        self.lose_cache(Survivors.NONE, random.Random(0))
        os.ftruncate(self._file, 0)
        os.ftruncate(self._file, self.size_bytes)

    def count_flushes(self, should_count: Callable[[], bool], fail_at: int | None) -> None:
        """Counts the flushes for which `should_count` holds. The power fails before number `fail_at` completes."""
        with self._lock:
            self.flushes = 0
            self._should_count = should_count
            self._fatal_flush = fail_at

    def is_cached(self, data: bytes) -> bool:
        """Whether an unflushed write contains these bytes."""
        return any(data in write.new for write in self._unflushed)

    def fail(self) -> None:
        """Cuts the disk's power. It executes and answers no further request."""
        with self._lock:
            self.has_failed.set()

    def lose_cache(self, survivors: Survivors, generator: random.Random) -> int:
        """Keeps only the survivors of the unflushed writes, and restores the power. No guest may be running.

        Returns the number of bytes that were unflushed.
        """
        self._disconnected.wait()
        writes, self._unflushed = self._unflushed, []
        for write in reversed(writes):
            os.pwrite(self._file, write.old, write.offset)
        if survivors is not Survivors.NONE:
            for write in writes:
                self._write_partly(write, survivors, generator)
        self.count_flushes(lambda: False, None)
        self.ignores_flushes = False
        self.has_failed.clear()
        return sum(len(write.new) for write in writes)

    def _write_partly(self, write: Write, survivors: Survivors, generator: random.Random) -> None:
        unit = {Survivors.SECTORS: 512, Survivors.BLOCKS: 4096}.get(survivors, len(write.new))
        for start in range(0, len(write.new), unit):
            if survivors is Survivors.ALL or generator.random() < 0.5:
                os.pwrite(self._file, write.new[start : start + unit], write.offset + start)

    def _accept(self) -> None:
        while True:
            connection, _ = self._listener.accept()
            self._disconnected.clear()
            try:
                # A killed QEMU closes the connection at any point.
                with connection, contextlib.suppress(ConnectionError):
                    self._negotiate(connection)
                    self._serve(connection)
            finally:
                self._disconnected.set()

    def _negotiate(self, connection: socket.socket) -> None:
        connection.sendall(b"NBDMAGIC" + OPTION_MAGIC + struct.pack(">H", FIXED_NEWSTYLE_WITHOUT_ZEROES))
        receive(connection, 4)
        while True:
            _, option, length = struct.unpack(">8sII", receive(connection, 16))
            receive(connection, length)
            if option == OPTION_EXPORT_NAME:
                connection.sendall(struct.pack(">QH", self.size_bytes, HAS_FLAGS_AND_FLUSH))
                return
            connection.sendall(struct.pack(">QIII", OPTION_REPLY_MAGIC, option, UNSUPPORTED_OPTION, 0))

    def _serve(self, connection: socket.socket) -> None:
        while True:
            _, _, command, cookie, offset, length = struct.unpack(">IHHQQI", receive(connection, 28))
            if command == DISCONNECT:
                return
            data = receive(connection, length) if command == WRITE else b""
            with self._lock:
                reply = self._execute(command, offset, length, data)
            if reply is not None:
                connection.sendall(struct.pack(">IIQ", REPLY_MAGIC, 0, cookie) + reply)

    def _execute(self, command: int, offset: int, length: int, data: bytes) -> bytes | None:
        """Returns the data of the reply, or None if the disk has no power."""
        if self.has_failed.is_set():
            return None
        if command == READ:
            return os.pread(self._file, length, offset)
        if command == WRITE:
            self._unflushed.append(Write(offset, os.pread(self._file, length, offset), data))
            os.pwrite(self._file, data, offset)
            return b""
        assert command == FLUSH, f"the disk did not offer command {command}"
        if self._should_count():
            self.flushes += 1
            if self.flushes == self._fatal_flush:
                self.has_failed.set()
                return None
        if not self.ignores_flushes:
            self._unflushed.clear()
        return b""


def receive(connection: socket.socket, length: int) -> bytes:
    data = bytearray()
    while len(data) < length:
        chunk = connection.recv(length - len(data), socket.MSG_WAITALL)
        if not chunk:
            raise ConnectionResetError
        data += chunk
    return bytes(data)
