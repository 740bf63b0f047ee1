"""Upgrades client agents of an earlier release while their server is down. They must keep serving traffic.

    python3 -m tests.python.long.offline_start WEFT EARLIER   the binaries of this version and of that release

Unlike tests/e2e/cluster/offline_upgrade.rs, this test has valid certificates, so it also covers calls between
machines. It runs in its own network namespace. If a check fails, the logs are kept and the exit code is 1.
"""

import asyncio
import pathlib
import shutil
import sys
import tempfile

from ..harness import SOON, Report, in_own_network, last_result_async
from .oldest_version import DENY_VAULT, ENTRIES_WITHOUT_RETRIES, WITHOUT_ACLS
from .upgrade_machines import (
    DENIED_PORT,
    SERVERS,
    UPSTREAM_PORT,
    Machine,
    start_applications,
)
from .upgrade_users import call, resolves_all

# The proxies stop with the agent, as in a reboot, so that only the data directory survives.
SETTINGS = WITHOUT_ACLS | {"proxy": {"in_process": True}}
CALLS = 20


async def verify(check, step, clients):
    addresses = {client.address for client in clients}
    for client in clients:
        for port, wanted in ((UPSTREAM_PORT, {200}), (DENIED_PORT, {403})):

            async def statuses(machine=client, port=port):
                return {await call(machine, port) for _ in range(CALLS)}

            check(
                f"{step}: calls to port {port} of {client.node}",
                await last_result_async(statuses, wanted.__eq__, SOON),
                wanted,
            )
        check(
            f"{step}: DNS of {client.node}",
            await last_result_async(lambda c=client: resolves_all(c, addresses), bool, SOON),
            True,
        )


async def upgrade(folder, weft, earlier, check):
    listeners = await start_applications()
    server = Machine(folder, "s1", "-server", "-bootstrap-expect=1")
    clients = [Machine(folder, node, f"-retry-join={SERVERS['s1']}") for node in ("c1", "c2")]
    for machine in (server, *clients):
        await machine.install(earlier, SETTINGS)
    for entry in (*ENTRIES_WITHOUT_RETRIES, DENY_VAULT):
        await server.put("/config", entry)
    await verify(check, "before the upgrade", clients)

    # Stop the server first, so that the agents' views keep the instances of both machines.
    for machine in (server, *clients):
        await machine.stop()
    for client in clients:
        client.launch(weft, SETTINGS)
    await verify(check, "without the server", clients)
    for listener in listeners:
        listener.close()


def main():
    in_own_network()
    weft, earlier = (str(pathlib.Path(program).resolve()) for program in sys.argv[1:])
    folder, report = pathlib.Path(tempfile.mkdtemp(prefix="weft-offline-")), Report("offline")
    asyncio.run(upgrade(folder, weft, earlier, report.check))
    if report.failed:
        sys.exit(f"offline: {report.failed} failed; logs: {folder}")
    shutil.rmtree(folder)
    print("offline: all passed")


if __name__ == "__main__":
    main()
