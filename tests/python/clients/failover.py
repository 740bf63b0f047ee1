"""Tests Patroni and PostgreSQL with weft as the store for leader election.

DNS must resolve to the new primary after a switchover, and after a kill -9 of the primary.
Usage: failover.py WEFT PYTHON, where PYTHON is an interpreter that has Patroni installed.

The test runs in its own Linux namespaces, so it can use 127.0.0.1 without conflicts.
"""

import contextlib
import json
import os
import pathlib
import pwd
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from typing import Any

from ..harness import (
    SOON,
    Agent,
    Program,
    Report,
    ask,
    in_own_network,
    last_result,
    print_logs,
)

IS_ROOT = in_own_network()
SCOPE = "books"
IN_DNS = 5  # Maximum seconds until DNS resolves to the new primary.


def as_nobody_special() -> tuple[list[str], pwd.struct_passwd | None]:
    """Returns a command prefix that runs PostgreSQL as a non-root user, which PostgreSQL requires.

    The second value is the user who must own the files, or None if their owner can stay.
    """
    if not IS_ROOT:
        return ["unshare", "--user", "--map-user=1000", "--map-group=1000"], None
    user = pwd.getpwnam("postgres")
    # Patroni may be installed in root's home directory.
    reading = ["--inh-caps=+dac_read_search", "--ambient-caps=+dac_read_search"]
    return ["setpriv", f"--reuid={user.pw_uid}", f"--regid={user.pw_gid}", "--clear-groups", *reading], user


class Member:
    """A PostgreSQL server and the Patroni process that manages it."""

    def __init__(self, name: str, address: str, folder: pathlib.Path, python: str, stack: contextlib.ExitStack) -> None:
        self.name, self.address, self.folder = name, address, folder
        prefix, owner = as_nobody_special()
        (folder / name).mkdir()
        configuration = folder / name / "patroni.json"
        configuration.write_text(json.dumps(self.configuration()))
        if owner:
            for path in (folder, folder / name, configuration):
                os.chown(path, owner.pw_uid, owner.pw_gid)
        command = [*prefix, python, "-m", "patroni", str(configuration)]
        self.program = stack.enter_context(Program(command, folder / f"{name}.log"))

    def configuration(self) -> dict[str, Any]:
        home = self.folder / self.name
        programs = max(pathlib.Path("/usr/lib/postgresql").glob("*/bin"))
        users = {"superuser": {"username": "postgres"}, "replication": {"username": "replicator"}}
        return {
            "scope": SCOPE,
            "name": self.name,
            "restapi": {"listen": f"{self.address}:8008", "connect_address": f"{self.address}:8008"},
            "consul": {"host": "127.0.0.1:8500", "register_service": True},
            "bootstrap": {
                "dcs": {"ttl": 20, "loop_wait": 2, "retry_timeout": 8},
                "initdb": [{"encoding": "UTF8"}, {"auth": "trust"}, "no-sync"],
            },
            "postgresql": {
                "listen": f"{self.address}:5432",
                "connect_address": f"{self.address}:5432",
                "data_dir": str(home / "data"),
                "bin_dir": str(programs),
                "pgpass": str(home / "pgpass"),
                "authentication": users,
                "basebackup": [{"checkpoint": "fast"}, "no-sync"],
                "parameters": {"unix_socket_directories": str(home), "fsync": "off", "shared_buffers": "16MB"},
                "pg_hba": [
                    "local all all trust",
                    "host all all 127.0.0.0/8 trust",
                    "host replication all 127.0.0.0/8 trust",
                ],
            },
        }

    def role(self) -> str | None:
        """Returns the member's role, or None if the member is not running yet."""
        try:
            state = json.loads(ask(f"http://{self.address}:8008/patroni") or "{}")
        except RuntimeError:  # Patroni responds with 503 while it starts.
            return None
        works = state.get("state") == "running" or state.get("replication_state") == "streaming"
        return state.get("role") if works else None

    def kill(self) -> None:
        """Sends SIGKILL to Patroni and PostgreSQL to simulate the loss of the machine."""
        home = str(self.folder / self.name)
        postmaster = int((self.folder / self.name / "data/postmaster.pid").read_text().split()[0])
        for pid in (self.program.process.pid, *children(home), postmaster):
            try:
                os.kill(pid, signal.SIGKILL)
            except ProcessLookupError:
                pass


def children(word: str) -> list[int]:
    """Returns the ids of the processes whose command line contains `word`."""
    found = []
    for line in pathlib.Path("/proc").glob("[0-9]*/cmdline"):
        try:
            if word in line.read_text():
                found.append(int(line.parent.name))
        except OSError:  # The process has just exited.
            pass
    return found


def named(role: str) -> list[str]:
    """Returns the addresses that DNS resolves for a role."""
    question = ["dig", "+short", "+tries=1", "+time=2", "@127.0.0.1", "-p", "8600", f"{role}.{SCOPE}.service.consul"]
    return sorted(subprocess.run(question, stdout=subprocess.PIPE, text=True, check=False).stdout.split())


def writes(address: str) -> str:
    """Attempts a write to PostgreSQL at `address`. Returns "yes" on success, and otherwise the error message."""
    query = ["psql", "-h", address, "-U", "postgres", "-qAtXc", "CREATE TABLE t (n int); DROP TABLE t; SELECT 'yes'"]
    return subprocess.run(
        query, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False
    ).stdout.strip()


def is_primary(report: Report, what: str, member: Member, seconds: int = IN_DNS) -> None:
    """Checks that the member becomes primary, is the only address of the primary's DNS name, and accepts writes."""
    report.check(f"{what}: {member.name} is primary", last_result(member.role, "primary", SOON), "primary")
    began = time.monotonic()
    found = last_result(lambda: named("primary"), [member.address], seconds)
    report.check(f"{what}: DNS names it, after {time.monotonic() - began:.1f} s", found, [member.address])
    report.check(f"{what}: it takes writes", writes(member.address), "yes")


def run_scenario(report: Report, folder: pathlib.Path, python: str, stack: contextlib.ExitStack) -> None:
    """Starts two members, performs a switchover, and then kills the primary."""
    first = Member("a", "127.0.0.11", folder, python, stack)
    is_primary(report, "start", first, SOON)
    second = Member("b", "127.0.0.12", folder, python, stack)
    report.check("a replica follows", last_result(second.role, "replica", SOON), "replica")
    report.check("DNS names it", last_result(lambda: named("replica"), [second.address], SOON), [second.address])

    wish = {"leader": first.name, "candidate": second.name}
    ask(f"http://{first.address}:8008/switchover", "POST", wish)
    is_primary(report, "switchover", second)
    report.check("the old one follows", last_result(first.role, "replica", SOON), "replica")
    report.check("DNS names it", last_result(lambda: named("replica"), [first.address], SOON), [first.address])

    second.kill()
    is_primary(report, "kill -9", first)


def main() -> None:
    weft, python = sys.argv[1:]
    report = Report("Patroni")
    folder = pathlib.Path(tempfile.mkdtemp(prefix="weft-patroni-"))
    try:
        with contextlib.ExitStack() as stack:
            agent = Agent(folder, "here", "127.0.0.1", weft)
            stack.callback(agent.kill)
            agent.start("-dev")
            agent.wait_ready()
            run_scenario(report, folder, python, stack)
    finally:
        if report.failed or sys.exc_info()[0]:
            print_logs(folder)
        shutil.rmtree(folder, ignore_errors=True)
    sys.exit(1 if report.failed else 0)


if __name__ == "__main__":
    main()
