"""Upgrades a cluster from the last release to this version, one machine at a time and under load.

All machines are then rolled back and upgraded again, before the upgrade is finalized.

    python3 -m tests.python.long.mixed_versions WEFT RELEASED WEFT-0.1

The arguments are the binaries of this version, of the last release, and of version 0.1. Version 0.1 does not
support namespaces, and runs one client agent at the end of the test.

The test runs in its own network namespace, so that it cannot reach other machines. Prints one line per check. If
a check fails, the logs are kept and the exit code is 1.
"""

import asyncio
import concurrent.futures
import json
import pathlib
import re
import shutil
import subprocess
import sys
import tempfile

from ..harness import SOON, Report, ask, in_own_network, until_async
from .upgrade_features import check_deny_globs, check_tags, check_ttl
from .upgrade_machines import (
    REMOTE,
    SERVERS,
    TOKEN,
    Machine,
    cloud_query,
    start_applications,
)
from .upgrade_namespaces import check_older_agent
from .upgrade_users import Data, Use

JOIN = [f"-retry-join={address}" for address in SERVERS.values()]
# Each blocking query and each call occupies a thread while it waits.
THREADS = 32
CANARY = "weft canary start orders -to=v2 -steps=50,100 -every=1s -min-requests=20 -max-errors=20% -max-latency=30s"
TOKEN_FOR_PEER = "weft peering generate-token -name=remote"
READ_REMOTE = "weft kv get -datacenter=dc2 color"
# Keys of `server_settings` and commands that the last release does not support, each with a part of the expected
# error message. Remove an entry once a release supports it.
NEW_SETTINGS: dict[str, str] = {}
FINALIZE = "weft operator upgrade finalize"
NEW_COMMANDS = {
    "weft join-token create -node=c9 -read-namespace=shop": FINALIZE,
    "weft kv put -ttl=1h lease held": FINALIZE,
    "weft kv delete -purge lease": FINALIZE,
    """echo '{"Kind": "kv-history", "Name": "all", "Prefix": ""}' | weft config write -""": FINALIZE,
    """weft acl policy create -name=globs -rules='key_glob "*/secret" { policy = "deny" }'""": FINALIZE,
    "weft query write -name=everywhere -service=orders -merge-datacenter=dc1": FINALIZE,
}
# IDs of the `weft check` checks that warn while agents run different versions.
VERSION_CHECKS = ("agent.version", "gossip.versions", "mesh.replaced", "servers.version", "views.refused")


class Upgrade:
    """The upgrade scenario, with its cluster, binaries and checks."""

    def __init__(self, folder, weft, released, without_namespaces):
        self.folder, self.weft, self.released, self.without_namespaces = folder, weft, released, without_namespaces
        self.report = Report("upgrade")
        self.use, self.data = Use(self.report), Data()
        self.servers = [Machine(folder, node, "-server", "-bootstrap-expect=3", *JOIN) for node in SERVERS]
        self.clients, self.steps = [], 0
        self.remote = Machine(folder, "r1", "-server", "-bootstrap-expect=1", "-datacenter=dc2")
        self.client_settings = {"retry_join": [cloud_query(folder)]}
        self.server_settings = self.client_settings | {"performance": {"lease_reads": True}, "retry_join_wan": [REMOTE]}
        # Only servers of this version get the recovery key, so the CA record changes during the upgrade.
        key = folder / "recovery-key.pem"
        subprocess.run(
            ["openssl", "genpkey", "-algorithm=EC", "-pkeyopt=ec_paramgen_curve:P-256", f"-out={key}"], check=True
        )
        self.server_settings["recovery_key_file"] = str(key)

    @property
    def machines(self):
        return [*self.servers, *self.clients]

    async def run(self):
        asyncio.get_running_loop().set_default_executor(concurrent.futures.ThreadPoolExecutor(THREADS))
        listeners = await start_applications()
        await self.begin()
        await self.replace_servers()
        await self.use_new_features()
        for client in self.clients:
            if client.program == self.released:
                await self.install(client, self.weft)
        await self.add_client("c4", self.released, "an old client agent joins new servers")
        await self.install(self.clients[-1], self.weft)
        await self.go_back_and_forward()
        await self.succeed(self.clients[0], FINALIZE)
        await self.verify("the upgrade is finalized")
        for machine in self.machines:
            self.report.check(f"{machine.node} finds one version", await machine.problems(*VERSION_CHECKS), [])
        await self.finish_new_features()
        await self.install(self.clients[0], self.without_namespaces)
        await self.install(self.clients[1], self.released)
        await check_deny_globs(self.report, self.clients[1], self.clients[2])
        await check_ttl(self.report, self.clients[1])
        await check_older_agent(self.report, self.clients[0], self.clients[2])
        await self.verify("a namespace has the same names")
        await self.refuse_downgrade()
        await self.use.end()
        for listener in listeners:
            listener.close()

    async def begin(self):
        """Starts a cluster of the last release, then adds a client agent and a second datacenter of this version."""
        await asyncio.gather(*[server.install(self.released, {}) for server in self.servers])
        await self.use.begin(self.servers[0])
        await self.succeed(self.servers[0], "weft namespace create -name shop")
        for server in self.servers:
            await self.use.follow(server)
        for node in ("c1", "c2"):
            await self.add_client(node, self.released, f"{node} joins")
        code, output = await self.servers[0].run(f"weft snapshot save -verify {self.folder}/before.snap")
        self.report.check("a snapshot before the upgrade", (code, output if code else ""), (0, ""))
        await self.refuse_settings()
        await self.add_client("c3", self.weft, "a new client agent joins old servers")
        await self.remote.install(self.weft, {})
        await self.remote.put("/kv/color", "red")

    async def replace_servers(self):
        """Upgrades the followers, and then the leader.

        Before that, one upgraded server leads the old servers and is rolled back to the release.
        """
        leader = await self.servers[0].get("/status/leader")
        order = sorted(self.servers, key=lambda server: leader.startswith(f"{server.address}:"))
        await self.install(order[0], self.weft)
        await self.lead(order[0])
        await self.refuse_new_features(order[0])
        await self.install(order[0], self.released)
        await self.lead(order[-1])
        for server in order:
            await self.install(server, self.weft)
            if server is not order[-1]:
                await self.refuse_new_features(server)

    async def go_back_and_forward(self):
        """Rolls all machines back and upgrades them again. The release must read all new data and snapshots."""
        await self.refuse_new_features(self.servers[0])
        await self.succeed(self.servers[0], f"weft snapshot save -verify {self.folder}/upgraded.snap")
        await self.succeed(self.clients[0], "weft services update orders -add-tag=updated")
        await check_tags(self.report, self.clients[0], ["updated"])
        for machine in reversed(self.machines):
            await self.install(machine, self.released)
        await check_tags(self.report, self.clients[0], [])
        await self.succeed(self.servers[0], "weft revoke -list | grep lost")
        await self.succeed(self.servers[0], f"weft snapshot inspect {self.folder}/upgraded.snap")
        for machine in self.machines:
            await self.install(machine, self.weft)
            if machine is self.servers[0]:
                await self.refuse(machine, FINALIZE, "s2 supports only version")

    async def lead(self, server):
        """Makes a server the leader."""
        address = f"{server.address}:8300"
        peers = await server.get("/operator/raft/configuration")
        peer = next(peer["ID"] for peer in peers["Servers"] if peer["Address"] == address)
        if await server.get("/status/leader") != address:
            await self.succeed(server, f"weft operator raft transfer-leader -id={peer}")
        await until_async(lambda: server.get("/status/leader"), lambda leader: leader == address, SOON)
        await self.verify(f"{server.node} leads")

    async def add_client(self, node, program, step):
        client = Machine(self.folder, node, *(JOIN if program == self.released else []))
        self.clients.append(client)
        await client.install(program, self.settings(client, program))
        await self.use.follow(client)
        await self.verify(step)

    async def install(self, machine, program):
        await machine.install(program, self.settings(machine, program))
        await self.verify(f"{machine.node} runs {'this version' if program == self.weft else 'a release'}")

    def settings(self, machine, program):
        new_settings = self.server_settings if machine in self.servers else self.client_settings
        return new_settings if program == self.weft else {}

    async def verify(self, step):
        """Checks that writes, reads, calls and `weft check` work on all machines after a step."""
        self.steps += 1
        print(f"== {self.steps}. {step}", flush=True)
        for machine in self.machines:
            await self.data.write(machine, f"step-{self.steps}-{machine.node}")
        for machine in self.machines:
            missing = await until_async(lambda m=machine: self.data.missing(m), lambda missing: not missing, SOON)
            self.report.check(f"{machine.node} reads what all have written", missing, [])
            self.report.check(f"weft check on {machine.node}", await machine.problems(), [])
        await self.use.verify(step, self.machines)

    async def refuse_settings(self):
        """Checks that the release rejects unknown settings instead of silently ignoring them."""
        for key, reason in NEW_SETTINGS.items():
            file = self.folder / f"{key}.json"
            file.write_text(json.dumps({key: self.server_settings[key]}))
            await self.refuse(self.servers[0], f"weft validate {file} 2>&1 | grep -v valid!; false", reason)

    async def refuse_new_features(self, server):
        """Checks that new commands are rejected, as they must be until the upgrade is finalized."""
        for command, reason in NEW_COMMANDS.items():
            await self.refuse(server, command, reason)

    async def refuse(self, machine, command, reason):
        code, output = await machine.run(command)
        is_refused = code != 0 and reason in output
        self.report.check(f"{machine.node} refuses: {command[:60]}", "" if is_refused else output, "")

    async def use_new_features(self):
        """Uses several features while all servers are upgraded but some client agents are not."""
        await self.succeed(self.servers[0], CANARY)
        # The release must be able to read this revocation after the rollback.
        await self.servers[0].put("/catalog/register", {"Node": "lost", "Address": "127.0.97.99"})
        await self.succeed(self.servers[0], "weft revoke lost")
        token = await self.succeed(self.servers[0], TOKEN_FOR_PEER)
        await self.succeed(self.remote, f"weft peering establish -name=main -peering-token={token}")
        await self.succeed(self.servers[0], "weft services export -name=orders -consumer-peers=remote")

    async def finish_new_features(self):
        for machine in self.machines:
            if machine.program == self.weft:
                await self.succeed(machine, READ_REMOTE)
        imported = await until_async(lambda: self.remote.get("/health/service/orders?peer=main"), seconds=SOON)
        self.report.check("the peer has all instances", len(imported or []), len(self.clients))
        await self.succeed(self.servers[0], "weft canary status orders | grep completed")
        found = await until_async(self.has_lease_reads, seconds=SOON)
        self.report.check("the leader reads by its lease", found, True)

    async def has_lease_reads(self):
        await asyncio.gather(*[server.get("/kv/upgrade-step") for server in self.servers])
        return any([await reads_by_lease(server) for server in self.servers])

    async def succeed(self, machine, command):
        """Retries a command until it succeeds, and returns its output."""
        code, output = await until_async(lambda: machine.run(command), lambda result: result[0] == 0, SOON)
        self.report.check(f"{machine.node}: {command[:60]}", (code, output if code else ""), (0, ""))
        return output.strip()

    async def refuse_downgrade(self):
        """Checks that the release refuses to start on newer state, and that this version can still use the data."""
        server, refusal = self.servers[0], ""
        try:
            await server.install(self.released, {})
        except RuntimeError as error:
            refusal = str(error)
        # The second reason applies if the server has taken a Raft snapshot since the upgrade was finalized.
        reasons = r"the cluster (to|is at) version \d+, this b|a record this version does not know"
        is_clear = re.search(reasons, refusal)
        self.report.check("the release refuses a newer state", "" if is_clear else refusal or "it has started", "")
        await self.install(server, self.weft)


async def reads_by_lease(server):
    """Returns whether this server has served any reads under its leader lease."""
    url = f"http://{server.address}:8500/v1/agent/metrics?format=prometheus&token={TOKEN}"
    metrics = await asyncio.to_thread(ask, url)
    return 'weft_server_lease_reads_total{outcome="answered"}' in (metrics or "")


def main():
    in_own_network()
    programs = [str(pathlib.Path(program).resolve()) for program in sys.argv[1:]]
    folder = pathlib.Path(tempfile.mkdtemp(prefix="weft-upgrade-"))
    upgrade = Upgrade(folder, *programs)
    asyncio.run(upgrade.run())
    if upgrade.report.failed:
        sys.exit(f"upgrade: {upgrade.report.failed} failed; logs: {folder}")
    shutil.rmtree(folder)
    print("upgrade: all passed")


if __name__ == "__main__":
    main()
