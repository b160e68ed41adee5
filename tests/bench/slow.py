#!/usr/bin/env python3
"""Measures dkv beside etcd on slow disks, on a thin link and in little memory.

Each measurement starts three members on loopback, in a network namespace of its own. It needs root, and `etcd`,
`etcdctl`, `strace`, `ip` and `tc` on the PATH. docs/internals/performance.md has the figures.
"""

import argparse
import base64
import http.client
import itertools
import json
import os
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any

Json = dict[str, Any]

MEMBERS = (0, 1, 2)
CLIENT_PORT, PEER_PORT = 2400, 2500
MIB = 1 << 20


class Refused(Exception):
    """A call failed or timed out."""


def call(member: int, path: str, request: Json, seconds: float = 30) -> Json:
    """Sends one request to the JSON gateway, which both systems have."""
    body = json.dumps(request, default=lambda value: base64.b64encode(value).decode())
    connection = http.client.HTTPConnection("127.0.0.1", CLIENT_PORT + member, timeout=seconds)
    try:
        connection.request("POST", f"/v3/{path}", body)
        reply: Json = json.loads(connection.getresponse().read())
    except (OSError, ValueError, http.client.HTTPException) as error:
        raise Refused(str(error)) from error
    finally:
        connection.close()
    if "error" in reply or "code" in reply:
        raise Refused(str(reply))
    return reply


def succeeds(member: int, path: str, request: Json, seconds: float = 30) -> bool:
    try:
        call(member, path, request, seconds)
    except Refused:
        return False
    return True


class Cluster:
    """Three members of etcd, or of dkv with one engine."""

    def __init__(self, directory: str) -> None:
        self.directory = directory
        self.members: list[subprocess.Popen[bytes]] = []
        self.helpers: list[subprocess.Popen[bytes]] = []

    def start(self, command: list[str]) -> None:
        peers = ",".join(f"m{member}=http://127.0.0.1:{PEER_PORT + member}" for member in MEMBERS)
        for member in MEMBERS:
            client = f"http://127.0.0.1:{CLIENT_PORT + member}"
            peer = f"http://127.0.0.1:{PEER_PORT + member}"
            flags = [f"--name=m{member}", f"--data-dir={self.directory}/m{member}", f"--initial-cluster={peers}"]
            flags += [f"--listen-client-urls={client}", f"--advertise-client-urls={client}"]
            flags += [f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}"]
            with open(f"{self.directory}/m{member}.log", "wb") as log:
                self.members.append(subprocess.Popen(command + flags, stdout=log, stderr=log))
        deadline = time.monotonic() + 60
        while not all(succeeds(member, "kv/put", {"key": b"ready"}, 2) for member in MEMBERS):
            if time.monotonic() > deadline:
                sys.exit(f"the cluster did not start:\n{Path(self.directory, 'm0.log').read_text()}")
            time.sleep(0.2)

    def run_beside(self, *command: str, stdout: int = subprocess.DEVNULL) -> None:
        """Starts a program that ends with the cluster."""
        self.helpers.append(subprocess.Popen(command, stdout=stdout, stderr=subprocess.DEVNULL))

    def stop(self) -> None:
        for process in self.helpers + self.members:
            process.kill()
        for process in self.helpers + self.members:
            process.wait()


@contextmanager
def cluster_of(command: list[str]) -> Iterator[Cluster]:
    with tempfile.TemporaryDirectory() as directory:
        cluster = Cluster(directory)
        try:
            cluster.start(command)
            yield cluster
        finally:
            cluster.stop()


def etcdctl(member: int, *arguments: str) -> list[str]:
    return ["etcdctl", f"--endpoints=127.0.0.1:{CLIENT_PORT + member}", "--command-timeout=600s", *arguments]


def highest_term() -> int:
    return max(int(call(member, "maintenance/status", {})["raftTerm"]) for member in MEMBERS)


def repeat(seconds: float, works: list[Callable[[], float]]) -> list[list[float]]:
    """Repeats each work on its own thread for so long, and returns the results of each."""
    end = time.monotonic() + seconds

    def loop(work: Callable[[], float]) -> list[float]:
        results = []
        while time.monotonic() < end:
            results.append(work())
        return results

    with ThreadPoolExecutor(len(works)) as threads:
        return list(threads.map(loop, works))


def slow_disks(command: list[str], sync_seconds: float, seconds: float) -> str:
    """One client for each member puts keys, while every sync of every member is delayed."""

    def put(member: int) -> Callable[[], float]:
        def once() -> float:
            time.sleep(0.2)
            return succeeds(member, "kv/put", {"key": b"k%d" % member, "value": b"v"})

        return once

    with cluster_of(command) as cluster:
        term = highest_term()
        delay = f"inject=fsync,fdatasync:delay_enter={int(sync_seconds * 1e6)}"
        for member in cluster.members:
            cluster.run_beside("strace", "-f", "-e", "trace=fsync,fdatasync", "-e", delay, "-p", str(member.pid))
        time.sleep(1)
        puts = list(itertools.chain(*repeat(seconds, [put(member) for member in MEMBERS])))
        return f"{sum(puts)} of {len(puts)} puts acknowledged, {highest_term() - term} new terms"


@contextmanager
def thin_link() -> Iterator[None]:
    """All traffic between the members shares 40 Mbit/s. Clients are not slowed."""
    lines = ["qdisc add dev lo root handle 1: htb", "class add dev lo parent 1: classid 1:1 htb rate 40mbit quantum 60000"]
    lines.append("qdisc add dev lo parent 1:1 bfifo limit 500000")
    for member, end in itertools.product(MEMBERS, ("sport", "dport")):
        lines.append(f"filter add dev lo parent 1: protocol ip u32 match ip {end} {PEER_PORT + member} 0xffff flowid 1:1")
    subprocess.run(["tc", "-batch", "-"], input="\n".join(lines).encode(), check=True)
    try:
        yield
    finally:
        subprocess.run(["tc", "qdisc", "del", "dev", "lo", "root"], check=True)


def flood(command: list[str], seconds: float) -> str:
    """33 clients put values of 1 MB. At each member, a polite client reads a key and keeps a lease of 5 s alive."""

    def put(client: int) -> Callable[[], float]:
        request = {"key": b"bulk/%d" % client, "value": base64.b64encode(os.urandom(10**6)).decode()}

        def once() -> float:
            is_acknowledged = succeeds(client % len(MEMBERS), "kv/put", request)
            time.sleep(0 if is_acknowledged else 0.5)
            return is_acknowledged

        return once

    def read(member: int) -> Callable[[], float]:
        def once() -> float:
            time.sleep(0.1)
            start = time.monotonic()
            while not succeeds(member, "kv/range", {"key": b"ready"}) and time.monotonic() < start + seconds:
                time.sleep(0.1)
            return time.monotonic() - start

        return once

    with cluster_of(command) as cluster:
        for member in MEMBERS:
            lease = int(call(member, "lease/grant", {"TTL": 5})["ID"])
            call(member, "kv/put", {"key": b"owner/%d" % member, "lease": lease})
            cluster.run_beside(*etcdctl(member, "lease", "keep-alive", f"{lease:x}"))
        term = highest_term()
        with thin_link():
            results = repeat(seconds, [read(member) for member in MEMBERS] + [put(client) for client in range(33)])
        # A lease whose client has given up needs this long to end.
        time.sleep(10)
        owners = call(0, "kv/range", {"key": b"owner/", "range_end": b"owner0", "count_only": True})
        lost = len(MEMBERS) - int(owners.get("count", 0))
        slowest = max(itertools.chain(*results[: len(MEMBERS)]))
        puts = sum(itertools.chain(*results[len(MEMBERS) :]))
        return f"{lost} leases lost, {highest_term() - term} new terms, slowest read {slowest:.2f} s, {puts} large puts"


class Peak:
    """Samples the anonymous memory of the largest member."""

    def __init__(self, cluster: Cluster) -> None:
        self.bytes = 0
        self.statuses = [Path(f"/proc/{member.pid}/status") for member in cluster.members]
        threading.Thread(target=self.sample, daemon=True).start()

    def sample(self) -> None:
        while all(status.exists() for status in self.statuses):
            for status in self.statuses:
                try:
                    kibibytes = status.read_text().split("RssAnon:")[1].split()[0]
                except (OSError, IndexError):
                    return
                self.bytes = max(self.bytes, int(kibibytes) << 10)
            time.sleep(0.01)

    def take(self) -> int:
        """Returns the peak since the last call."""
        peak, self.bytes = self.bytes, 0
        return peak


KEYS_PER_BATCH = 50

# What the quota counts for a key beside its value.
KEY_BYTES = 200


def write_batches(count: int, value_bytes: int, ends_when_full: bool) -> int:
    """Writes batches from twelve clients. Returns how many the store took."""
    is_full = threading.Event()

    def write(batch: int) -> bool:
        keys = (b"data/%07d/%d" % (batch, key) for key in range(KEYS_PER_BATCH))
        puts = [{"request_put": {"key": key, "value": os.urandom(value_bytes)}} for key in keys]
        deadline = time.monotonic() + 120
        while not is_full.is_set():
            try:
                call(batch % len(MEMBERS), "kv/txn", {"success": puts})
                return True
            except Refused as error:
                if ends_when_full and "space exceeded" in str(error):
                    is_full.set()
                elif time.monotonic() > deadline:
                    raise
                time.sleep(0.1)
        return False

    with ThreadPoolExecutor(12) as threads:
        return sum(threads.map(write, range(count)))


def delete_batches(first: int, end: int) -> None:
    """Deletes with one request, or in halves if that exceeds a limit."""
    request = {"key": b"data/%07d" % first, "range_end": b"data/%07d" % end}
    deadline = time.monotonic() + 120
    while True:
        try:
            call(0, "kv/deleterange", request)
            return
        except Refused as error:
            if "delete smaller ranges" in str(error):
                break
            # A large delete can outlast the request timeout.
            if time.monotonic() > deadline:
                raise
            time.sleep(0.1)
    delete_batches(first, (first + end) // 2)
    delete_batches((first + end) // 2, end)


def little_memory(command: list[str], limit: int, value_bytes: int) -> str:
    """Fills the store to its quota, or with half as much as the memory. Then overwrites, lists and deletes it."""
    with cluster_of(command) as cluster:
        peak, peaks = Peak(cluster), {}
        batches = limit // 2 // (KEYS_PER_BATCH * (KEY_BYTES + value_bytes))
        written = write_batches(batches, value_bytes, ends_when_full=True)
        peaks["filled"] = peak.take()

        # A store at its quota refuses puts, even those that overwrite.
        kept = written * 9 // 10
        delete_batches(kept, batches)
        for member in MEMBERS:
            watch = etcdctl(member, "watch", "--prefix", "--prev-kv", "data/")
            cluster.run_beside(*watch)
            # Nobody reads this pipe, so the watcher falls behind.
            cluster.run_beside(*watch, stdout=subprocess.PIPE)
        write_batches(kept, value_bytes, ends_when_full=False)
        peaks["overwritten and watched"] = peak.take()

        lists = [etcdctl(0, "get", "--prefix", "data/")] * 2
        with ThreadPoolExecutor(len(lists)) as threads:
            list(threads.map(lambda line: subprocess.run(line, stdout=subprocess.DEVNULL, check=True), lists))
        peaks["listed"] = peak.take()

        delete_batches(0, kept)
        time.sleep(3)
        peaks["deleted"] = peak.take()
    shares = ", ".join(f"{phase} {100 * size // limit}%" for phase, size in peaks.items())
    return f"{written * KEYS_PER_BATCH} keys; {shares}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("dkv", help="a release build")
    parser.add_argument("parts", nargs="+", choices=("disks", "link", "memory"))
    parser.add_argument("--seconds", type=float, default=60, help="the length of a run on slow disks or the thin link")
    parser.add_argument("--limits", default="256,512,2048", help="the memory limits, in MiB")
    parser.add_argument("--stores", default="memory,redb,fjall,etcd", help="the stores that run in little memory")
    parser.add_argument("--value-bytes", type=int, default=2000, help="the size of the values that fill them")
    options = parser.parse_args()
    if "DKV_OWN_NETWORK" not in os.environ:
        os.execvp("unshare", ["unshare", "--net", "env", "DKV_OWN_NETWORK=1", sys.executable, *sys.argv])
    subprocess.run(["ip", "link", "set", "lo", "up", "mtu", "1500"], check=True)

    systems = {"dkv": [options.dkv, "serve"], "etcd": ["etcd", f"--quota-backend-bytes={8 << 30}"]}
    if "disks" in options.parts:
        for sync_seconds, (name, command) in itertools.product((0.5, 2, 5), systems.items()):
            print(f"syncs of {sync_seconds} s, {name}: {slow_disks(command, sync_seconds, options.seconds)}", flush=True)
    if "link" in options.parts:
        for name, command in systems.items():
            print(f"40 Mbit/s, {name}: {flood(command, options.seconds)}", flush=True)
    if "memory" in options.parts:
        for limit, store in itertools.product(options.limits.split(","), options.stores.split(",")):
            command = systems.get(store) or [*systems["dkv"], f"--engine={store}", f"--memory-limit={limit}MiB"]
            result = little_memory(command, int(limit) * MIB, options.value_bytes)
            print(f"{limit} MiB, {store}: {result}", flush=True)


if __name__ == "__main__":
    main()
