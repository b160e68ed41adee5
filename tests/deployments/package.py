"""Installs the Debian package on three machines with systemd, as docs/operate/deploy.md says, and operates it."""

import json
import re
import subprocess
from pathlib import Path

from client import Endpoint, require
from deployment import Check, Deployment
from guest import system
from guest.system import Machine, wait_until

# The manual's example.
ADDRESSES = {"a": "10.0.0.1", "b": "10.0.0.2", "c": "10.0.0.3"}
INSTALL = "dpkg --install /root/dkv.deb"
CLIENT = "DKV_CACERT=/root/certs/ca.crt DKV_CERT=/root/certs/client.crt DKV_KEY=/root/certs/client.key"
AUDIT_LOG = "/var/log/dkv/audit.log"
PRIORITIES = {"ERROR": "3", "WARN": "4", "INFO": "6"}
# The manual promises 90 seconds. The rest is for stopping the old process and the new one.
FAILED_RESTART_SECONDS = 120
FIREWALL = """table ip blocked {
    chain input { type filter hook input priority 0; tcp dport 2380 drop; }
    chain output { type filter hook output priority 0; tcp dport 2380 drop; }
}"""


def unit(machine: Machine, name: str) -> str:
    """Returns a property of the unit."""
    return machine.run(f"systemctl show dkv --value --property {name}").strip()


def edit_unit(machine: Machine, setting: str) -> None:
    machine.run(f"printf '[Service]\\n{setting}\\n' | systemctl edit --stdin dkv")


def uptime(machine: Machine) -> float:
    """The guest's clock does not depend on the host's speed."""
    return float(machine.run("cat /proc/uptime").split()[0])


def dkv(machine: Machine, arguments: str) -> str:
    return machine.run(f"{CLIENT} dkv --endpoints {machine.address}:2379 {arguments}")


class Package(Deployment):
    def boot(self) -> None:
        self.machines: list[Machine] = []
        files = {
            "/root/dkv.deb": self.release.package,
            "/root/certs": self.create_certificates(self.work),
            "/root/foreign": self.create_certificates(self.work / "foreign"),
        }
        self.guest = system.prepare(self.work, files, self.out / "console.log")
        self.guest.boot()
        system.connect_machines(self.guest)
        for name, address in ADDRESSES.items():
            self.machines.append(Machine(self.guest, name, address))
            self.machines[-1].boot()

    def create_certificates(self, directory: Path) -> Path:
        directory.mkdir(exist_ok=True)
        recipe = ["/bin/sh", "-c", self.release.recipe("certificates")]
        variables = {"PATH": str(self.release.program.parent)}
        subprocess.run(recipe, cwd=directory, env=variables, stdout=subprocess.DEVNULL, check=True, timeout=60)
        return directory / "certs"

    def install(self) -> None:
        """Each start must return before the next member exists."""
        self.writer.start([self.endpoint(machine) for machine in self.machines])
        for machine in self.machines:
            machine.run(INSTALL)
            require(unit(machine, "ActiveState") == "inactive", "the package has started a member without settings")
            machine.run(f"cd /root/certs && cp ca.crt {machine.name}.crt {machine.name}.key /etc/dkv")
            machine.run(f"NAME={machine.name} ADDRESS={machine.address} ENGINE=disk\n{self.release.recipe('configure')}")
            machine.run("chown -R dkv /etc/dkv && systemctl enable --now dkv")

    def checks(self, is_brief: bool) -> list[Check]:
        brief = [self.rolling_restart, self.findings]
        if is_brief:
            return brief
        starts = [self.restart_behind_firewall, self.restart_with_foreign_certificate, self.stopped_cluster, self.reboot]
        return [*brief, *starts, self.hangup, self.watchdog, self.audit_log, self.removed_member, self.upgrade, self.purge]

    def endpoint(self, machine: Machine) -> Endpoint:
        return Endpoint(machine.address, self.work / "certs/ca.crt", self.work / "certs/client")

    def members(self) -> list[Endpoint]:
        members = [self.endpoint(machine) for machine in self.machines]
        wait_until("all members are ready", lambda: all(member.is_ready() for member in members))
        return members

    def restart(self, machine: Machine) -> None:
        machine.run("systemctl restart dkv")
        require(self.endpoint(machine).is_ready(), f"the restart of {machine.name} has succeeded before it serves")

    def rolling_restart(self) -> None:
        for machine in self.machines:
            self.restart(machine)

    def findings(self) -> None:
        """A member that has lost the others says so in the unit's status, and with a warning in the journal."""
        first, *others = self.machines
        for machine in others:
            machine.run("systemctl stop dkv")
        wait_until("the status has the finding", lambda: "lost quorum" in first.run("systemctl status --lines 0 dkv"))
        for machine in others:
            machine.run("systemctl start dkv")
        wait_until("the status is healthy again", lambda: re.match("healthy|warning", unit(first, "StatusText")))

        levels = set()
        for line in first.run("journalctl --identifier dkv --output json --output-fields MESSAGE,PRIORITY").splitlines():
            entry = json.loads(line)
            if level := re.match(r"\S+ (ERROR|WARN|INFO) ", entry["MESSAGE"]):
                require(entry["PRIORITY"] == PRIORITIES[level[1]], f"the journal has the wrong priority: {line}")
                levels.add(level[1])
        require({"WARN", "INFO"} <= levels, f"the journal has only the levels {levels}")

    def fail_to_restart(self, machine: Machine) -> None:
        began = uptime(machine)
        restart = machine.attempt("systemctl restart dkv")
        seconds = uptime(machine) - began
        require(restart.status != 0, f"the restart of {machine.name} has succeeded, but the member cannot rejoin")
        require(seconds <= FAILED_RESTART_SECONDS, f"the restart has failed only after {seconds:.0f} s")
        self.writer.wait_for_writes()

    def restart_behind_firewall(self) -> None:
        """Once the firewall is gone, systemd brings the member back by itself."""
        machine = self.machines[2]
        machine.run(f"nft '{FIREWALL}'")
        self.fail_to_restart(machine)
        machine.run("nft delete table ip blocked")

    def restart_with_foreign_certificate(self) -> None:
        machine = self.machines[1]
        edit_unit(machine, "TimeoutStartSec=20")
        machine.run("cp /root/foreign/b.crt /root/foreign/b.key /root/foreign/ca.crt /etc/dkv")
        self.fail_to_restart(machine)
        machine.run("cp /root/certs/b.crt /root/certs/b.key /root/certs/ca.crt /etc/dkv && systemctl revert dkv")
        self.restart(machine)

    def stopped_cluster(self) -> None:
        for machine in self.machines:
            machine.run("systemctl stop dkv")
        for machine in self.machines:
            machine.run("systemctl start dkv")

    def reboot(self) -> None:
        """All machines go down. Each finishes its boot before the next one begins."""
        for machine in self.machines:
            machine.shut_down()
        for machine in self.machines:
            machine.boot()
            machine.run("systemctl is-system-running --wait && systemctl is-active dkv")

    def require_same_process(self, machine: Machine, script: str) -> None:
        process = unit(machine, "MainPID")
        machine.run(script)
        require(unit(machine, "MainPID") == process != "0", f"the member has not survived `{script}`")

    def hangup(self) -> None:
        self.require_same_process(self.machines[0], "systemctl kill --signal HUP dkv && sleep 5")

    def watchdog(self) -> None:
        """The watchdog spares a healthy member, and restarts one that hangs."""
        machine = self.machines[0]
        edit_unit(machine, "WatchdogSec=10")
        self.restart(machine)
        self.require_same_process(machine, "sleep 25")
        machine.run("systemctl kill --signal STOP dkv")
        wait_until("the watchdog has restarted the member", lambda: unit(machine, "NRestarts") != "0")
        machine.run("systemctl revert dkv")
        self.restart(machine)

    def audit_log(self) -> None:
        machine = self.machines[0]
        machine.run(f"""echo 'audit-log = "{AUDIT_LOG}"' >>/etc/dkv.toml""")
        self.restart(machine)
        dkv(machine, "put audited yes")
        wait_until("the audit log has the write", lambda: '"audited"' in machine.run(f"cat {AUDIT_LOG}"))

    def removed_member(self) -> None:
        """A removed member stays stopped. Its machine can then join as a new member."""
        first, _, removed = self.machines
        dkv(first, f"member remove {removed.name}")
        wait_until("the removed member has exited", lambda: unit(removed, "MainPID") == "0")
        run = unit(removed, "InvocationID")
        # That is three times the unit's RestartSec.
        removed.run("sleep 15")
        require(unit(removed, "InvocationID") == run, "systemd has started the removed member again")

        dkv(first, f"member add {removed.name} https://{removed.address}:2380")
        removed.run("""rm -r /var/lib/dkv/* && echo 'initial-cluster-state = "existing"' >>/etc/dkv.toml""")
        removed.run("systemctl start dkv")
        wait_until("the new member votes", lambda: self.endpoint(first).voters() == list(ADDRESSES))

    def upgrade(self) -> None:
        """dpkg runs the scripts of an upgrade, which leave the restart to the operator."""
        for machine in self.machines:
            self.require_same_process(machine, INSTALL)
            self.restart(machine)

    def purge(self) -> None:
        """All machines lose the package at once, so the writes can only come back from their own disks."""
        for machine in self.machines:
            machine.run("dpkg --remove dkv")
            require(machine.attempt("pidof dkv").status != 0, "the member has outlived its package")
            machine.run("dpkg --purge dkv")
        for machine in self.machines:
            machine.run(f"{INSTALL} && systemctl enable --now dkv")

    def logs(self) -> dict[str, str]:
        return {f"journal-{machine.name}": machine.journal() for machine in self.machines}
