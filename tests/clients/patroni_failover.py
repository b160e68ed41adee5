"""Patroni elects a PostgreSQL primary through three dkv members with authentication on, and fails over.

usage: /usr/bin/python3 patroni_failover.py DKV

Needs Debian's patroni, python3-etcd, postgresql and etcd-client. `.ci/nightly patroni` installs them.
"""

import contextlib
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from pathlib import Path

TIMEOUT_SECONDS = 180
# Short, so that Patroni has to log in again.
TOKEN_SECONDS = 5
PASSWORD = os.urandom(12).hex()
# No proxy or cluster setting of the caller reaches the programs.
ENVIRONMENT = {"PATH": os.environ["PATH"], "LANG": "C.UTF-8", "PGPASSWORD": PASSWORD}
# PostgreSQL refuses to run as root.
OWNER = {"user": "postgres", "group": "postgres", "extra_groups": []} if os.getuid() == 0 else {}
POSTGRES = max(Path("/usr/lib/postgresql").glob("*/bin/postgres")).parent


def free_addresses():
    """Yields loopback addresses below the range of ephemeral ports."""
    for port in range(29500, 30000):
        with socket.socket() as probe:
            try:
                probe.bind(("127.0.0.1", port))
            except OSError:
                continue
        yield f"127.0.0.1:{port}"


def run(*command):
    """Returns the output of a command, or raises RuntimeError with its errors."""
    done = subprocess.run(command, env=ENVIRONMENT, capture_output=True, text=True, timeout=TIMEOUT_SECONDS)
    if done.returncode != 0:
        raise RuntimeError(done.stderr)
    return done.stdout.strip()


def eventually(goal, attempt):
    """Repeats an attempt until it returns something."""
    deadline, last = time.monotonic() + TIMEOUT_SECONDS, None
    while time.monotonic() < deadline:
        try:
            if last := attempt():
                print(f"ok: {goal}", flush=True)
                return last
        except RuntimeError as error:
            last = error
        time.sleep(0.5)
    raise TimeoutError(f"{goal}: {last}")


class Server:
    """A process with a log file. It is killed when the test ends."""

    def __init__(self, cleanup, name, command, **owner):
        self.name = name
        with open(f"{name}.log", "w") as log:
            self.process = subprocess.Popen(command, env=ENVIRONMENT, stdout=log, stderr=log, **owner)
        cleanup.callback(self.kill)

    def kill(self):
        self.process.kill()
        self.process.wait()


class Database(Server):
    """Patroni and its PostgreSQL."""

    def __init__(self, cleanup, name, endpoints, addresses):
        self.address, api = next(addresses), next(addresses)
        self.data = Path(name).absolute()
        settings = {
            "scope": "test",
            "name": name,
            "restapi": {"listen": api, "connect_address": api},
            # Without use_proxies, Patroni 3.0 lists the members before it logs in.
            "etcd3": {"hosts": endpoints, "use_proxies": True, "username": "patroni", "password": PASSWORD},
            "watchdog": {"mode": "off"},
            "bootstrap": {"dcs": {"ttl": 20, "loop_wait": 2, "retry_timeout": 9}, "initdb": ["no-sync"]},
            "postgresql": {
                "listen": self.address,
                "connect_address": self.address,
                "data_dir": str(self.data),
                "bin_dir": str(POSTGRES),
                "pgpass": f"{self.data}.pgpass",
                "authentication": {
                    "superuser": {"username": "postgres", "password": PASSWORD},
                    "replication": {"username": "replicator", "password": PASSWORD},
                },
                "pg_hba": [f"host {database} all 127.0.0.1/32 md5" for database in ("all", "replication")],
                "parameters": {"unix_socket_directories": "", "shared_buffers": "16MB"},
                "basebackup": {"checkpoint": "fast"},
            },
        }
        Path(f"{name}.yml").write_text(json.dumps(settings))
        super().__init__(cleanup, name, ["patroni", f"{name}.yml"], **OWNER)

    def sql(self, statement):
        return run(POSTGRES / "psql", f"postgresql://postgres@{self.address}/postgres", "-XAtc", statement)

    def kill(self):
        """Patroni gets no chance to give up its key, so its lease has to expire."""
        super().kill()
        if (self.data / "postmaster.pid").exists():
            subprocess.run([POSTGRES / "pg_ctl", "stop", "-s", "-m", "immediate", "-D", self.data], **OWNER)


def check(dkv, cleanup):
    addresses = free_addresses()
    peers = ",".join(f"{name}={next(addresses)}" for name in "abc")
    members = {}
    for name, address in zip("abc", addresses):
        flags = f"--name {name} --data-dir {name} --initial-cluster {peers} --listen-client-urls {address}"
        members[address] = Server(cleanup, name, [dkv, "serve", f"--auth-token-ttl={TOKEN_SECONDS}", *flags.split()])
    endpoints = ",".join(members)

    def client(line):
        return run(dkv, *line.split(), "--endpoints", endpoints, "--user", f"root:{PASSWORD}")

    def primary_name():
        return client("get /service/test/leader").partition("\n")[2]

    eventually("dkv serves leases", lambda: client("lease grant 5"))
    for line in [
        f"user add root:{PASSWORD}",
        f"user add patroni:{PASSWORD}",
        "role add patroni",
        "role grant-permission patroni --prefix readwrite /service/",
        "user grant-role patroni patroni",
        "auth enable",
    ]:
        run("etcdctl", "--endpoints", endpoints, "--command-timeout=60s", *line.split())

    databases = {name: Database(cleanup, name, endpoints, addresses) for name in ("pg1", "pg2")}
    primary = databases.pop(eventually("Patroni elects a primary", primary_name))
    (standby,) = databases.values()
    eventually("the primary accepts a write", lambda: primary.sql("create table t as select 1 as n"))
    eventually("the standby has the row", lambda: standby.sql("select n from t") == "1")
    assert standby.sql("select pg_is_in_recovery()") == "t"

    statuses = json.loads(client("status --json"))
    members[next(status["endpoint"] for status in statuses if status["member"] == status["leader"])].kill()
    eventually("the primary keeps its key without dkv's leader", lambda: primary_name() == primary.name)

    primary.kill()
    eventually("the standby takes the key", lambda: primary_name() == standby.name)
    eventually("the new primary accepts a write", lambda: standby.sql("insert into t values (2)"))
    assert standby.sql("select sum(n) from t") == "3"
    assert not any(PASSWORD in Path(f"{member.name}.log").read_text() for member in members.values())


def main():
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    dkv = Path(sys.argv[1]).absolute()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with tempfile.TemporaryDirectory(prefix="dkv-patroni-") as directory, contextlib.ExitStack() as cleanup:
        os.chdir(directory)
        if OWNER:
            shutil.chown(directory, OWNER["user"])
        try:
            check(dkv, cleanup)
        except BaseException:
            for log in sorted(Path().glob("*.log")):
                print(f"---- the end of {log}", *log.read_text().splitlines()[-30:], sep="\n", file=sys.stderr)
            raise


if __name__ == "__main__":
    main()
