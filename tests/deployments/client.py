"""A client of the JSON gateway that keeps writing, and later finds every acknowledged write."""

import base64
import http.client
import itertools
import json
import socket
import ssl
import threading
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from guest.system import wait_until

PORT = 2379
PREFIX = "written/"
PREFIX_END = "written0"
# This counts the host's time, in which the guest may be a hundred times slower than it believes.
TIMEOUT_SECONDS = 120
# Faster writes would take the guest's only processor from the members and the kubelet.
PAUSE_SECONDS = 0.2


class Failure(Exception):
    """The release has failed a check."""


class RequestError(Exception):
    """A request has failed. If it was a write, its outcome is unknown."""


def require(is_true: object, message: str) -> None:
    if not is_true:
        raise Failure(message)


def encode(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


@dataclass(frozen=True)
class Endpoint:
    address: str
    ca: Path
    # The path of the client's certificate and key, without the extension.
    pair: Path
    # The name in the server's certificate, if that lacks the address.
    name: str | None = None

    def request(self, path: str, body: dict[str, Any] | None = None) -> str:
        """Each request has a new connection."""
        context = ssl.create_default_context(cafile=self.ca)
        context.load_cert_chain(f"{self.pair}.crt", f"{self.pair}.key")
        connection = http.client.HTTPConnection(self.address, PORT)
        try:
            plain = socket.create_connection((self.address, PORT), TIMEOUT_SECONDS)
            connection.sock = context.wrap_socket(plain, server_hostname=self.name or self.address)
            connection.request("POST" if body else "GET", path, json.dumps(body) if body else None)
            response = connection.getresponse()
            text = response.read().decode()
        except (OSError, http.client.HTTPException) as error:
            raise RequestError(f"{self.address}: {error!r}") from error
        finally:
            connection.close()
        if response.status != 200:
            raise RequestError(f"{self.address}: status {response.status}: {text.strip()}")
        return text

    def is_ready(self) -> bool:
        try:
            self.request("/readyz")
        except RequestError:
            return False
        return True

    def voters(self) -> list[str]:
        members = json.loads(self.request("/v3/cluster/member/list", {"linearizable": True}))["members"]
        return sorted(member.get("name", "") for member in members if not member.get("isLearner"))


class Writer:
    """Writes new keys to its endpoints in turn, and repeats no write."""

    def __init__(self) -> None:
        self.endpoints: list[Endpoint] = []
        # The revision of each key. A key's value is its name.
        self.acknowledged: dict[str, int] = {}
        self.errors: list[str] = []
        self._is_stopped = threading.Event()
        self._thread = threading.Thread(target=self._write, daemon=True)

    def start(self, endpoints: list[Endpoint]) -> None:
        self.endpoints = endpoints
        self._thread.start()

    def stop(self) -> None:
        self._is_stopped.set()

    def _write(self) -> None:
        for number in itertools.count():
            if self._is_stopped.wait(PAUSE_SECONDS):
                return
            key = f"{PREFIX}{number}"
            endpoints = self.endpoints
            try:
                answer = endpoints[number % len(endpoints)].request("/v3/kv/put", {"key": encode(key), "value": encode(key)})
            except RequestError as error:
                self.errors.append(str(error))
                continue
            self.acknowledged[key] = int(json.loads(answer)["header"]["revision"])

    def wait_for_writes(self) -> None:
        goal = len(self.acknowledged) + 5

        def has_written() -> bool:
            require(self._thread.is_alive(), "the client has stopped")
            return len(self.acknowledged) >= goal

        wait_until("the cluster acknowledges writes", has_written)

    def forget_after(self, revision: int) -> None:
        """A restore loses the writes after its backup. No member may be running."""
        self.acknowledged = {key: written for key, written in self.acknowledged.items() if written <= revision}

    def verify(self, endpoint: Endpoint) -> None:
        """The endpoint must have each acknowledged write, at the acknowledged revision."""
        expected = self.acknowledged.copy()
        require(expected, "no write was acknowledged")
        answer = json.loads(endpoint.request("/v3/kv/range", {"key": encode(PREFIX), "range_end": encode(PREFIX_END)}))
        found = {pair["key"]: (pair["value"], int(pair["mod_revision"])) for pair in answer.get("kvs", [])}
        lost = [key for key, revision in expected.items() if found.get(encode(key)) != (encode(key), revision)]
        require(not lost, f"{endpoint.address} lacks {len(lost)} of {len(expected)} acknowledged writes, such as {lost[:5]}")
