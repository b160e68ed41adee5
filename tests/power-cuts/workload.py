"""Clients of the JSON gateway, and the record of the writes that they were promised."""

import base64
import contextlib
import http.client
import itertools
import json
import random
import socket
import threading
from dataclasses import dataclass
from typing import Any

PREFIX = b"cut/"
PREFIX_END = b"cut0"
WRITERS = 3
KEYS_PER_WRITER = 30
# An engine on disk stores the largest size apart from its index.
VALUE_SIZES = (20, 20, 200, 200, 200, 3000, 3000, 40_000)

Json = dict[str, Any]


class Failure(Exception):
    """dkv has broken a guarantee."""


class Loss(Failure):
    """A member serves without a write that was acknowledged."""


class RequestError(Exception):
    """A request has no reply or an error, so its effect is unknown."""


def encode(data: bytes) -> str:
    return base64.b64encode(data).decode()


def revision_of(reply: Json) -> int:
    return int(reply["header"]["revision"])


class Client:
    def __init__(self, address: str, timeout: float = 30) -> None:
        self._connection = http.client.HTTPConnection(address, timeout=timeout)

    def call(self, method: str, **request: object) -> Json:
        try:
            self._connection.request("POST", f"/v3/{method}", json.dumps(request))
            response = self._connection.getresponse()
            body = response.read()
        except (OSError, http.client.HTTPException) as error:
            self._connection.close()
            raise RequestError(f"{method}: {error!r}") from error
        if response.status != 200:
            raise RequestError(f"{method}: {body.decode(errors='replace')}")
        reply: Json = json.loads(body)
        return reply

    def interrupt(self) -> None:
        """Fails the call of another thread. A guest without power resets no connection."""
        if connection := self._connection.sock:
            with contextlib.suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)


@dataclass(frozen=True)
class Version:
    revision: int
    value: str


class Ledger:
    """The last acknowledged write of each key. A key whose write has failed is never written again."""

    def __init__(self) -> None:
        # None stands for a deleted key, here and in `unknown`.
        self.acknowledged: dict[str, Version | None] = {}
        self.unknown: dict[str, str | None] = {}
        self.revision = 0
        self.count = 0
        self._lock = threading.Lock()
        self._numbers = itertools.count()
        self._keys = [[self._new_key() for _ in range(KEYS_PER_WRITER)] for _ in range(WRITERS)]

    def _new_key(self) -> str:
        return encode(b"%s%d" % (PREFIX, next(self._numbers)))

    def write(self, client: Client, writer: int, generator: random.Random) -> None:
        """Puts or deletes a key. Each writer has its own keys, so the order of a key's writes is known."""
        keys = self._keys[writer]
        slot = generator.randrange(len(keys))
        key = keys[slot]
        is_delete = generator.random() < 0.1
        value = None if is_delete else encode(generator.randbytes(generator.choice(VALUE_SIZES)))
        try:
            reply = client.call("kv/deleterange", key=key) if is_delete else client.call("kv/put", key=key, value=value)
        except RequestError:
            self.unknown[key] = value
            keys[slot] = self._new_key()
            raise
        with self._lock:
            self.acknowledged[key] = None if value is None else Version(revision_of(reply), value)
            self.revision = max(self.revision, revision_of(reply))
            self.count += 1

    def check(self, name: str, reply: Json) -> None:
        """Compares a member's reply to a range over all keys with the record."""
        revision = revision_of(reply)
        if revision < self.revision:
            raise Loss(f"{name} is at revision {revision}, but revision {self.revision} was acknowledged")
        found = {kv["key"]: Version(int(kv["mod_revision"]), kv["value"]) for kv in reply.get("kvs", [])}
        for key in found.keys() | self.acknowledged.keys():
            actual, expected = found.get(key), self.acknowledged.get(key)
            has_unknown_write = key in self.unknown and self.unknown[key] == (actual.value if actual else None)
            if actual != expected and not has_unknown_write:
                raise Loss(f"{name} has {describe(actual)} of {base64.b64decode(key)!r}, not {describe(expected)}")


def describe(version: Version | None) -> str:
    return f"the value {version.value[:12]} at revision {version.revision}" if version else "no value"


class Load:
    """Concurrent writers, which run until `stop`. They go on after an error, such as that of an election."""

    def __init__(self, ledger: Ledger, addresses: list[str], seed: float, pause: float, has_upkeep: bool) -> None:
        self._ledger = ledger
        self._first_count = ledger.count
        self._pause = pause
        self._has_upkeep = has_upkeep
        self._is_stopped = threading.Event()
        self._clients = [Client(addresses[writer % len(addresses)]) for writer in range(WRITERS)]
        self._threads = [
            threading.Thread(target=self._write, args=(writer, random.Random(f"{seed} {writer}")), daemon=True)
            for writer in range(WRITERS)
        ]
        for thread in self._threads:
            thread.start()

    @property
    def count(self) -> int:
        """The number of writes that this load has had acknowledged."""
        return self._ledger.count - self._first_count

    def _write(self, writer: int, generator: random.Random) -> None:
        client = self._clients[writer]
        while not self._is_stopped.wait(self._pause):
            try:
                self._ledger.write(client, writer, generator)
                # Compactions and rewrites replace files, so some cuts should hit them.
                if self._has_upkeep and writer == 0 and generator.random() < 0.05:
                    client.call("kv/compaction", revision=self._ledger.revision)
                    client.call("maintenance/defragment")
            except RequestError:
                self._is_stopped.wait(0.2)

    def stop(self) -> None:
        self._is_stopped.set()
        for client, thread in zip(self._clients, self._threads):
            # A reply that has arrived must still be read, because the last acknowledgements are the likeliest to be lost.
            thread.join(0.1)
            while thread.is_alive():
                client.interrupt()
                thread.join(0.05)
