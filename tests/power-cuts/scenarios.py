"""What dkv is doing when the power fails, and what must hold afterwards."""

import abc
import random
import shutil
from pathlib import Path

from guest.machine import Command, Guest, wait_until
from members import DATA, Exited, GuestMember, HostMember, Member, bootstrap, cluster_flags
from workload import Client, Failure, Ledger, Load, RequestError, encode, revision_of

# A member keeps 5,000 entries behind its snapshot or checkpoint, and sends those instead of a copy.
ENTRIES_FOR_A_COPY = 5200
MARKER_KEY = encode(b"marker")


class Scenario(abc.ABC):
    """A phase of a member's life. `set_up` runs once, and the other steps run in their order for each cut."""

    # If the phase has no end of its own, a cut comes within this many flushes.
    flushes: int | None = None

    def __init__(self, guest: Guest, dkv: Path, directory: Path, engine: str, generator: random.Random) -> None:
        self.guest = guest
        self.dkv = dkv
        self.directory = directory
        self.engine = engine
        self.generator = generator
        self.ledger = Ledger()
        self.member = GuestMember(guest, 1, engine)
        self.peers: list[HostMember] = []
        self.load: Load | None = None

    def set_up(self) -> None:
        """Creates what all cuts share."""

    def prepare(self) -> None:
        """Leads up to the phase."""

    @abc.abstractmethod
    def begin(self) -> None:
        """Starts the phase, and does not wait for it."""

    @abc.abstractmethod
    def has_begun(self) -> bool:
        """The disk calls this at each flush, so it must not wait for the guest."""

    @abc.abstractmethod
    def has_ended(self) -> bool: ...

    @abc.abstractmethod
    def check(self, had_ended: bool) -> str:
        """Runs after the next boot. Returns what it found, or raises `Failure`."""

    def start_load(self, *members: Member, pause: float = 0, has_upkeep: bool = False) -> Load:
        addresses = [member.address for member in members]
        self.load = Load(self.ledger, addresses, self.generator.random(), pause, has_upkeep)
        return self.load

    def stop_load(self) -> None:
        if self.load:
            self.load.stop()
        self.load = None

    def write(self, member: Member, count: int) -> None:
        load = self.start_load(member)
        wait_until(f"{member.name} has acknowledged {count} writes", lambda: load.count >= count)
        self.stop_load()

    def add_peer(self) -> HostMember:
        self.peers.append(HostMember(self.dkv, self.directory, len(self.peers) + 2, self.engine))
        return self.peers[-1]

    def remove_peers(self) -> None:
        for peer in self.peers:
            peer.kill()
            shutil.rmtree(peer.directory, ignore_errors=True)
        self.peers = []

    def require_running(self, *members: Member) -> None:
        for member in members:
            if member.has_exited():
                raise Exited(f"{member.name} has exited before the cut: {member.log().strip().splitlines()[-1:]}")


class Writes(Scenario):
    """A single member takes writes, so every acknowledgement rests on its disk. Each cut continues the last one's data."""

    flushes: int | None = 300
    size = 1

    def set_up(self) -> None:
        self.members = [GuestMember(self.guest, number + 1, self.engine) for number in range(self.size)]
        bootstrap(*self.members)

    def begin(self) -> None:
        self.start_load(*self.members, has_upkeep=True)

    def has_begun(self) -> bool:
        load = self.load
        return load is not None and load.count > 0

    def has_ended(self) -> bool:
        self.require_running(*self.members)
        return False

    def check(self, had_ended: bool) -> str:
        for member in self.members:
            member.start()
        for member in self.members:
            member.check(self.ledger)
        return f"has all {self.ledger.count} writes"


class Cluster(Writes):
    """Three members take writes, and lose power together."""

    size = 3


class Join(Scenario):
    """A new member joins under writes. The phase lasts from its start until it is a voter."""

    def prepare(self) -> None:
        self.member.kill()
        self.remove_peers()
        self.guest.run(f"rm -rf {self.member.directory} && sync")
        self.ledger = Ledger()
        self.member = GuestMember(self.guest, 1, self.engine)
        self.leader = self.add_peer()
        bootstrap(self.leader)
        self.write(self.leader, 60)
        self.way = self.generator.choice(["--join", "member add"])
        if self.way == "--join":
            self.leader.command("config", "set", "open-join", "on")
            self.member.flags += ["--join", self.leader.peer_address]
        else:
            self.leader.command("member", "add", self.member.name, self.member.peer_address)
            self.member.flags += ["--initial-cluster-state", "existing", *cluster_flags(self.leader, self.member)]

    def begin(self) -> None:
        self.member.start()
        # A faster load would keep the emulated member from catching up.
        self.start_load(self.leader, pause=0.2)

    def has_begun(self) -> bool:
        return "memory plan" in self.member.log()

    def has_ended(self) -> bool:
        self.require_running(self.member)
        return any(f"{self.member.name} was {change} voter" in self.leader.log() for change in ("promoted to", "added as a"))

    def check(self, had_ended: bool) -> str:
        self.member.start()

        def has_two_voters() -> bool:
            # The list is empty until the member has applied an entry.
            members = self.member.call("cluster/member/list").get("members", [])
            return [member.get("isLearner", False) for member in members] == [False, False]

        wait_until("the new member is the second of two voters", has_two_voters)
        self.member.check(self.ledger)
        return f"joined by {self.way}, and has all {self.ledger.count} writes"


class Copy(Scenario):
    """A member that lags behind the leader's log gets a snapshot or copies the store, under writes.

    The phase lasts until the member has applied a later entry, so it includes the installation of the copy.
    """

    def set_up(self) -> None:
        bootstrap(self.add_peer(), self.add_peer(), self.member)
        self.write(self.peers[0], 100)

    def prepare(self) -> None:
        self.member.kill()
        # The peers purge this write from their logs, so only a snapshot or a copy can bring it to the member.
        self.marker = self.generator.randbytes(16)
        self.peers[0].call("kv/put", key=MARKER_KEY, value=encode(self.marker))
        self.has_marker_arrived = False
        self.copied_revision = 0
        self.observer = Client(self.member.address, timeout=2)
        self.leave_member_behind()

    def leave_member_behind(self) -> None:
        peer = self.peers[0]
        first_index = int(peer.call("maintenance/status")["raftIndex"])

        def has_purged_after_more_writes() -> bool:
            peer.command("bench", "put", "--seconds", "1", "--clients", "8", "--keys", "100", "--value-bytes", "16")
            # The history would make the copy large, and slow under emulation.
            peer.call("kv/compaction", revision=revision_of(peer.read_all()))
            return self.is_purged(first_index)

        wait_until("the peers have purged their logs", has_purged_after_more_writes)
        self.write(peer, 100)

    def is_purged(self, index: int) -> bool:
        """Whether both peers have purged their logs beyond an entry."""
        if self.engine == "memory":
            # Snapshots are rarer than `--snapshot-count` says, and only their files tell of them.
            names = [[file.name for file in Path(peer.directory).glob("snapshot-*[0-9]")] for peer in self.peers]
            ends = [max((int(name.split("-")[-1]) for name in own), default=0) for own in names]
        else:
            ends = [int(peer.call("maintenance/status")["raftAppliedIndex"]) for peer in self.peers]
        return min(ends) > index + ENTRIES_FOR_A_COPY

    def begin(self) -> None:
        self.member.start()
        self.start_load(self.peers[0], pause=0.2)

    def has_begun(self) -> bool:
        if self.engine != "memory":
            return "copying the store" in self.member.log()
        # The receiver of a snapshot logs nothing, so the marker's arrival at the disk is the only sign.
        self.has_marker_arrived = self.has_marker_arrived or self.guest.disk.is_cached(self.marker)
        return self.has_marker_arrived

    def has_ended(self) -> bool:
        self.require_running(self.member)
        try:
            reply = self.observer.call("kv/range", key=MARKER_KEY, serializable=True)
        except RequestError:
            return False
        if [kv["value"] for kv in reply.get("kvs", [])] != [encode(self.marker)]:
            return False
        self.copied_revision = self.copied_revision or revision_of(reply)
        return revision_of(reply) > self.copied_revision

    def check(self, had_ended: bool) -> str:
        self.member.start()
        self.member.check(self.ledger)
        return f"has all {self.ledger.count} writes"


class OfflineCommand(Scenario):
    """The phase is the run of a command on the directory of a stopped member."""

    command: Command | None = None

    @abc.abstractmethod
    def command_line(self) -> str: ...

    def begin(self) -> None:
        self.command = self.guest.start(f"exec {self.command_line()}")

    def has_begun(self) -> bool:
        # `prepare` has synced, so only the command causes flushes.
        return True

    def has_ended(self) -> bool:
        assert self.command
        if self.command.status not in (None, 0):
            raise Failure(f"`{self.command.text}` failed: {self.command.output}")
        return self.command.status == 0

    def repeat(self) -> None:
        self.member.kill()
        self.begin()
        wait_until("the repeated command ends", self.has_ended)
        self.member.start()


class Recover(OfflineCommand):
    """`dkv recover` is atomic: the directory holds the old member or the new one, and starts either way."""

    def set_up(self) -> None:
        # Of two voters, each has every acknowledged write.
        peer = self.add_peer()
        bootstrap(peer, self.member)
        self.write(peer, 100)
        self.old_cluster = self.cluster_id()
        self.member.kill()
        self.remove_peers()
        self.guest.run(f"mv {self.member.directory} {DATA}/survivor")

    def cluster_id(self) -> str:
        return str(self.member.call("maintenance/status")["header"]["cluster_id"])

    def prepare(self) -> None:
        self.member.kill()
        self.guest.run(f"rm -rf {self.member.directory} && cp -a {DATA}/survivor {self.member.directory} && sync")

    def command_line(self) -> str:
        return f"dkv recover --force-new-cluster --yes {self.member.directory}"

    def check(self, had_ended: bool) -> str:
        self.member.start()
        is_old = self.cluster_id() == self.old_cluster
        if is_old and had_ended:
            raise Failure("the recovery had succeeded, but the member is in its old cluster")
        if is_old:
            self.repeat()
        self.member.check(self.ledger)
        return "started as the old member, and recovered again" if is_old else "started as the new member"


class Restore(OfflineCommand):
    """After `dkv snapshot restore`, a member serves the whole backup, or refuses until the restore is repeated."""

    def set_up(self) -> None:
        source = self.add_peer()
        bootstrap(source)
        self.write(source, 100)
        self.guest.run(f"dkv snapshot save {DATA}/backup --endpoints {source.address}")
        self.remove_peers()
        self.member.flags += cluster_flags(self.member)

    def prepare(self) -> None:
        self.member.kill()
        self.guest.run(f"rm -rf {self.member.directory} && sync")

    def command_line(self) -> str:
        place = f"--name {self.member.name} --data-dir {self.member.directory} {' '.join(cluster_flags(self.member))}"
        return f"dkv snapshot restore {DATA}/backup {place} --initial-cluster-token second"

    def check(self, had_ended: bool) -> str:
        names = self.guest.run(f"ls -A {self.member.directory} 2>/dev/null || true").split()
        # No program can tell such a directory from that of a new member, so there is no start to check.
        if not had_ended and set(names) <= {"lock"}:
            self.repeat()
            self.member.check(self.ledger)
            return "left no trace, and restored again"
        self.member.start()
        try:
            self.member.read_all()
        except Exited:
            if had_ended or "did not finish" not in self.member.log().strip().rpartition("\n")[2]:
                raise
            self.repeat()
            self.member.check(self.ledger)
            return "refused to start, and restored again"
        self.member.check(self.ledger)
        return "serves the whole backup"


class Control(Writes):
    """Syncs stop working after a first series of writes. The check must find the loss of the second."""

    def set_up(self) -> None:
        self.members = [self.member]
        # With half of a snapshot, the member might refuse to start, which would not test the check of the writes.
        self.member.snapshot_count = 100_000
        bootstrap(self.member)
        self.write(self.member, 20)
        self.member.kill()

    @abc.abstractmethod
    def disable_syncs(self) -> None: ...

    def prepare(self) -> None:
        self.guest.run("sync")
        self.disable_syncs()
        self.member.start()
        self.member.variables = ""
        self.member.read_all()

    def begin(self) -> None:
        self.start_load(self.member)

    def has_ended(self) -> bool:
        return self.load is not None and self.load.count >= 20


class IgnoredSyncs(Control):
    """The member's syncs return at once. This shows that a cut loses the guest's page cache."""

    def disable_syncs(self) -> None:
        self.member.variables = "LD_PRELOAD=libeatmydata.so"


class IgnoredFlushes(Control):
    """The disk's flushes return at once. This shows that a cut loses the disk's cache."""

    def disable_syncs(self) -> None:
        self.guest.disk.ignores_flushes = True


SCENARIOS: dict[str, type[Scenario]] = {
    "writes": Writes,
    "cluster": Cluster,
    "join": Join,
    "copy": Copy,
    "recover": Recover,
    "restore": Restore,
}
CONTROLS: dict[str, type[Scenario]] = {"ignored-syncs": IgnoredSyncs, "ignored-flushes": IgnoredFlushes}
