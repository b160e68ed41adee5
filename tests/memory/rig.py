"""Runs one load against a new cluster, and checks the guarantees."""

import asyncio
import itertools
import shutil
import time
from dataclasses import dataclass, field
from pathlib import Path

import cgroup
import messages
import polite
from cgroup import Cgroup, Sample
from client import Client, Failure
from cluster import DATA, Cluster
from guest import image
from guest.machine import Guest
from loads import Load
from loads.keys import ROOT, delete_all
from polite import PoliteClient
from trial import Trial

# The longest load needs a fraction of this.
LOAD_TIMEOUT_SECONDS = 3600
# Linux derives these limits on all sockets from the machine's memory. These are the pages of a host with 64 GiB.
TCP_MEMORY = "770000 1030000 1540000"
KILLED = "the kernel has killed a process in the cgroup"
LEASE_LOST = "the polite client has lost its lease"


@dataclass
class Result:
    trial: Trial
    peak: Sample = Sample()
    sock_mib: int = 0
    kills: int = 0
    gap_seconds: float = 0
    seconds: float = 0
    failures: list[str] = field(default_factory=list)


class Rig:
    def __init__(self, dkv: Path, work: Path, limit_mib: int, is_leader: bool) -> None:
        self._dkv = dkv
        self._limit_mib = limit_mib
        self._is_leader = is_leader
        self._peers = work / "peers"
        self._ports = itertools.count(3000, 10)
        files = {"/usr/local/bin/dkv": dkv, "/usr/local/bin/sample": Path(__file__).with_name("sample")}
        root = image.build(work, files, root_bytes=(4096 + 4 * limit_mib) << 20)
        # Only the cgroup may run out of memory, never the guest.
        self._guest = Guest(root, None, work / "console.log", memory_mib=2048 + limit_mib)
        self._guest.niceness = 0
        self._guest.boot()
        cgroup.mount(self._guest)
        self._guest.run(f"echo {TCP_MEMORY} >/proc/sys/net/ipv4/tcp_mem")
        # The program's pages are charged to their first reader, which would make the first load differ from the others.
        self._guest.run("cat /usr/local/bin/dkv >/dev/null")

    def run(self, load: Load, engine: str, evidence: Path) -> Result:
        began = time.monotonic()
        port = next(self._ports)
        self._peers.mkdir()
        group = Cgroup(self._guest, f"load-{port}")
        limit_mib = load.first_limit_mib or self._limit_mib
        group.set(load.limit_file, f"{limit_mib}M")
        cluster = Cluster(self._dkv, self._peers, engine, port)
        cluster.start(group, load.peer_limit_mib or limit_mib)
        result = Result(Trial(cluster, group, self._limit_mib))
        asyncio.run(self._supervise(load, result))
        self._measure(group, result)
        self._save(result.trial, evidence)
        cluster.stop_peers()
        group.remove()
        shutil.rmtree(self._peers)
        self._guest.run(f"rm -rf {DATA}")
        self._guest.commands.clear()
        result.seconds = time.monotonic() - began
        return result

    async def _supervise(self, load: Load, result: Result) -> None:
        """Ends the load as soon as a member exits."""
        trial = result.trial
        deadline = time.monotonic() + LOAD_TIMEOUT_SECONDS * max(1, self._limit_mib // 256)
        task = asyncio.create_task(self._drive(load, result))
        while not task.done() and not trial.cluster.exits() and time.monotonic() < deadline:
            await asyncio.wait([task], timeout=0.3)
        task.cancel()
        try:
            await task
        except Failure as failure:
            result.failures.append(str(failure))
        except asyncio.CancelledError:
            result.failures += trial.cluster.exits() or ["the load has timed out"]
        trial.disconnect()
        trial.member.close()
        trial.peer.close()

    async def _drive(self, load: Load, result: Result) -> None:
        trial = result.trial
        await check_service(trial.cluster)
        await self._choose_leader(trial.cluster)
        await trial.catch_up()
        lease = messages.number(await trial.peer.call(messages.GRANT, messages.grant(polite.LEASE_SECONDS)), 2)
        await trial.peer.call(messages.PUT, messages.put(polite.KEY, b"", lease))
        client = PoliteClient(trial.cluster.member, lease, trial.credentials)
        try:
            await load.run(trial)
            trial.disconnect()
            await delete_all(trial, ROOT)
            await trial.outlast_lag()
            await check_service(trial.cluster)
            has_key = messages.count_of(await trial.peer.call(messages.RANGE, messages.key(polite.KEY)))
        finally:
            client.stop()
            result.gap_seconds = client.longest_gap_seconds
        if client.client.connects > 1:
            trial.notes.append(f"the polite client connected {client.client.connects} times")
        if not has_key or not client.has_kept_lease():
            result.failures.append(LEASE_LOST)
            trial.notes.append(time.strftime("the longest gap ended at %H:%M:%S UTC", client.longest_gap_end))

    async def _choose_leader(self, cluster: Cluster) -> None:
        clients = [Client(address) for address in cluster.addresses]
        while True:
            statuses = [await client.call(messages.STATUS, b"") for client in clients]
            ids = [messages.number(messages.string(status, 1), 2) for status in statuses]
            chosen = ids[0 if self._is_leader else 1]
            leader = messages.number(statuses[1], 4)
            if leader == chosen:
                break
            if leader in ids:
                connection = await clients[ids.index(leader)].connection()
                await connection.request(messages.MOVE_LEADER, messages.field(1, chosen)).ended.wait()
            await asyncio.sleep(0.1)
        for client in clients:
            client.close()

    def _measure(self, group: Cgroup, result: Result) -> None:
        samples = group.samples()
        result.peak = max(samples, default=Sample())
        result.sock_mib = max((sample.sock for sample in samples), default=0)
        result.kills = group.kills()
        if result.kills:
            result.failures.insert(0, KILLED)
        if result.peak.anon == 0:
            result.failures.append("the samples show no member in the cgroup")

    def _save(self, trial: Trial, evidence: Path) -> None:
        evidence.mkdir()
        (evidence / "m0.log").write_text(trial.cluster.member_log())
        (evidence / "samples.log").write_text("".join(f"{sample}\n" for sample in trial.cgroup.samples()))
        (evidence / "kernel.log").write_text(self._guest.run("dmesg -c"))
        for log in self._peers.glob("*.log"):
            shutil.copy(log, evidence)


async def check_service(cluster: Cluster) -> None:
    """Each member must serve a new connection: a large put, a list that returns it, and a watch that reports it."""
    value = bytes(100_000)
    for address in cluster.addresses:
        client = Client(address)
        put = await client.call(messages.PUT, messages.put(b"probe/", value))
        if value not in await client.call(messages.RANGE, messages.sorted_range(b"probe/")):
            raise Failure(f"a list at {address} lacks the last put")
        await client.first_event(b"probe/", messages.revision_of(put))
        client.close()
