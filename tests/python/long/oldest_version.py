"""Upgrades machines from the oldest released version, commit 61eeadb, to this version in one step.

    python3 -m tests.python.long.oldest_version WEFT OLDEST   the binaries of this version and of that commit

Checks that this version takes over the data directories, a snapshot and the running proxy processes. The oldest
version has no ACLs and few of the features that mixed_versions.py uses.

The test runs in its own network namespace. If a check fails, the logs are kept and the exit code is 1.
"""

import asyncio
import pathlib
import shutil
import sys
import tempfile

from ..harness import SOON, Report, in_own_network, last_result_async
from ..harness.applications import read_head, request
from .upgrade_machines import (
    DENIED_PORT,
    SERVERS,
    UPSTREAM_PORT,
    Machine,
    start_applications,
)
from .upgrade_users import ENTRIES, call

WITHOUT_ACLS = {"acl": {"enabled": False}}
DENY_VAULT = {"Kind": "service-intentions", "Name": "vault", "Sources": [{"Name": "shop", "Action": "deny"}]}
# The router's retries would hide a failed call.
ENTRIES_WITHOUT_RETRIES = [entry for entry in ENTRIES if entry["Kind"] != "service-router"]


class Caller:
    """Calls `orders` continuously, alternating between a new connection and a persistent connection."""

    def __init__(self, machine):
        self.machine, self.statuses = machine, []

    async def run(self):
        reader, writer = await asyncio.open_connection(self.machine.address, UPSTREAM_PORT)
        while True:
            self.statuses.append(await call(self.machine, UPSTREAM_PORT))
            writer.write(request("GET /", {}))
            head = await read_head(reader)
            self.statuses.append(int(head.split(b" ")[1]) if head else 0)
            await reader.readexactly(len(b"yes"))
            # A proxy that has been replaced sends `Connection: close`, so that its clients reconnect.
            if b"connection: close" in head.lower():
                writer.close()
                reader, writer = await asyncio.open_connection(self.machine.address, UPSTREAM_PORT)
            await asyncio.sleep(0.02)

    async def count(self):
        return len(self.statuses)


async def proxy_pids(machine):
    """Returns the IDs of the processes that run this machine's proxies."""
    rows = await machine.get("/agent/connect/proxies") or []
    return {(row.get("Process") or {}).get("PID") for row in rows}


async def upgrade(folder, weft, oldest, check):
    listeners = await start_applications()
    server = Machine(folder, "s1", "-server", "-bootstrap-expect=1")
    client = Machine(folder, "c1", f"-retry-join={SERVERS['s1']}")
    for machine in (server, client):
        await machine.install(oldest, WITHOUT_ACLS)
    for entry in (*ENTRIES_WITHOUT_RETRIES, DENY_VAULT):
        await server.put("/config", entry)
    await server.put("/kv/in-snapshot", "yes")
    check("a snapshot is saved", (await server.run(f"weft snapshot save {folder}/oldest.snap"))[0], 0)
    await server.put("/kv/after-snapshot", "yes")

    async def verify(step):
        for port, wanted in ((UPSTREAM_PORT, 200), (DENIED_PORT, 403)):
            status = await last_result_async(lambda p=port: call(client, p), lambda status, w=wanted: status == w, SOON)
            check(f"{step}: a call to port {port}", status, wanted)

    await verify("at first")
    caller, old_pids = Caller(client), await proxy_pids(client)
    check("one process runs the proxies", len(old_pids - {None}), 1)
    calling = asyncio.create_task(caller.run())
    for machine in (server, client):
        await machine.install(weft, WITHOUT_ACLS)
        await verify(f"{machine.node} runs this version")
    new_pids = await last_result_async(
        lambda: proxy_pids(client), lambda pids: pids and not pids & (old_pids | {None}), SOON
    )
    check("another process has taken over the proxies", len(new_pids - old_pids - {None}), 1)
    wanted = await caller.count() + 100
    check("calls go on", await last_result_async(caller.count, lambda count: count >= wanted, SOON) >= wanted, True)
    calling.cancel()
    check(f"all {len(caller.statuses)} calls succeeded", set(caller.statuses), {200})

    check("the data directory is taken over", await client.get("/kv/?keys"), ["after-snapshot", "in-snapshot"])
    check("the snapshot is restored", (await server.run(f"weft snapshot restore {folder}/oldest.snap"))[0], 0)
    check("it has the keys of its time", await client.get("/kv/?keys"), ["in-snapshot"])
    await verify("after the restore")
    for listener in listeners:
        listener.close()


def main():
    in_own_network()
    weft, oldest = (str(pathlib.Path(program).resolve()) for program in sys.argv[1:])
    folder, report = pathlib.Path(tempfile.mkdtemp(prefix="weft-oldest-")), Report("oldest")
    asyncio.run(upgrade(folder, weft, oldest, report.check))
    if report.failed:
        sys.exit(f"oldest: {report.failed} failed; logs: {folder}")
    shutil.rmtree(folder)
    print("oldest: all passed")


if __name__ == "__main__":
    main()
