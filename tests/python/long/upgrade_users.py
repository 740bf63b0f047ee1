"""Simulates users during an upgrade: mesh calls, blocking queries, DNS lookups, locks and writes of all kinds."""

import asyncio
import base64
import contextlib
import itertools
import json
import socket
import struct

from ..harness import SOON, last_result_async, until_async
from ..harness.applications import request, send
from .upgrade_machines import CLIENTS, DENIED_PORT, UPSTREAM_PORT

CALL_SECONDS_MAX = 10
CALL_INTERVAL, WRITE_INTERVAL = 0.02, 0.1
# Short enough to stay within the request timeout, even if the query first waits for a leader.
BLOCKING_QUERY = "wait=1s"
STEP_KEY, LOCK_KEY = "/kv/upgrade-step", "/kv/upgrade-lock"
ENTRIES = (
    {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}},
    {"Kind": "service-intentions", "Name": "orders", "Sources": [{"Name": "shop", "Action": "allow"}]},
    {
        "Kind": "service-router",
        "Name": "orders",
        "Routes": [{"Destination": {"NumRetries": 3, "RetryOn": ["reset", "connect-failure"]}}],
    },
)


class Use:
    """Background tasks that use all machines continuously throughout the test."""

    def __init__(self, report):
        self.report = report
        self.tasks, self.failures = {}, []
        # The number of calls made, and the latest value returned by blocking queries, by node.
        self.calls, self.values = {}, {}
        self.session = None
        self.acknowledged = set()

    async def begin(self, server):
        """Writes the mesh configuration and acquires a lock."""
        for entry in ENTRIES:
            await server.put("/config", entry)
        await server.put(STEP_KEY, "")
        # The session has no node checks, so only its TTL can invalidate it.
        session = await server.put("/session/create", {"TTL": "1h", "NodeChecks": []})
        self.session = session["ID"]
        self.report.check("a session gets a lock", await server.put(f"{LOCK_KEY}?acquire={self.session}"), True)

    async def follow(self, machine):
        """Starts the background tasks for a machine."""
        self.tasks[machine.node, "query"] = asyncio.create_task(self.query(machine))
        if machine.node in CLIENTS:
            await until_async(lambda: call(machine, UPSTREAM_PORT), lambda status: status == 200, SOON)
            self.tasks[machine.node, "call"] = asyncio.create_task(self.call_all_the_time(machine))
            self.tasks[machine.node, "write"] = asyncio.create_task(self.write_all_the_time(machine))

    async def write_all_the_time(self, machine):
        """Writes keys continuously, and records those that were acknowledged.

        A write may fail while its agent or a server of the last release stops, but an acknowledged write must
        never be lost.
        """
        for number in itertools.count():
            key = f"stream/{machine.node}-{number}"
            with contextlib.suppress(OSError, RuntimeError):
                if await machine.put(f"/kv/{key}") is True:
                    self.acknowledged.add(key)
            await asyncio.sleep(WRITE_INTERVAL)

    async def query(self, machine):
        """Watches a key with blocking queries. A query may fail only while its agent is being replaced."""
        index = 0
        while True:
            rows = await machine.get(f"{STEP_KEY}?index={index}&{BLOCKING_QUERY}")
            if rows is None:
                if not machine.is_away:
                    self.failures.append(f"a blocking query at {machine.node} failed")
                await asyncio.sleep(CALL_INTERVAL)
                continue
            if rows[0]["ModifyIndex"] < index:
                self.failures.append(f"the index at {machine.node} went back from {index} to {rows[0]['ModifyIndex']}")
            index = rows[0]["ModifyIndex"]
            self.values[machine.node] = json.loads(base64.b64decode(rows[0]["Value"]))

    async def call_all_the_time(self, machine):
        """Calls through the mesh continuously. No call may fail, whichever machine is being replaced."""
        while True:
            status = await call(machine, UPSTREAM_PORT)
            self.calls[machine.node] = self.calls.get(machine.node, 0) + 1
            if status != 200:
                self.failures.append(f"a call from {machine.node} ended with {status}")
            await asyncio.sleep(CALL_INTERVAL)

    async def verify(self, step, machines):
        """Checks that all background tasks have made progress, and that nothing has failed since the last step."""
        check = self.report.check
        calls = dict(self.calls)
        await machines[0].put(STEP_KEY, step)
        clients = [machine for machine in machines if machine.node in CLIENTS]
        addresses = {client.address for client in clients}
        for machine in machines:
            names_all = await last_result_async(lambda m=machine: resolves_all(m, addresses), seconds=SOON)
            check(f"DNS of {machine.node} has all instances", names_all, True)
            value = await last_result_async(lambda m=machine: self.value(m), lambda value: value == step, SOON)
            check(f"the blocking query at {machine.node} has returned the change", value, step)
            rows = await machine.get(LOCK_KEY)
            check(f"{machine.node} knows who has the lock", rows and rows[0].get("Session"), self.session)
        for client in clients:
            check(f"{client.node} may not call a service without an intention", await call(client, DENIED_PORT), 403)
            went_on = await last_result_async(lambda c=client: self.has_called(c, calls), seconds=SOON)
            check(f"calls from {client.node} go on", went_on, True)
        acknowledged = set(self.acknowledged)
        lost = acknowledged - set(await machines[0].get("/kv/stream/?keys") or [])
        check(f"none of {len(acknowledged)} acknowledged writes is lost", (bool(acknowledged), lost), (True, set()))
        check("no call and no blocking query has failed", self.failures, [])
        self.failures = []

    async def value(self, machine):
        return self.values.get(machine.node)

    async def has_called(self, client, earlier):
        return self.calls[client.node] > earlier[client.node] + 10

    async def end(self):
        for task in self.tasks.values():
            task.cancel()
        # A task that ended with an exception also counts as a failure of the upgrade.
        results = await asyncio.gather(*self.tasks.values(), return_exceptions=True)
        errors = [repr(result) for result in results if not isinstance(result, asyncio.CancelledError)]
        self.report.check("all users went on to the end", errors, [])


class Data:
    """Records of each kind, which every machine writes at each step and all machines must be able to read."""

    def __init__(self):
        # The names of the written records, by the API path that lists them and the field that holds the name.
        self.written = {}

    async def write(self, machine, name):
        service = {"Node": name, "Address": "192.0.2.1", "Service": {"Service": name, "Port": 80}}
        intention = {"Kind": "service-intentions", "Name": name, "Sources": [{"Name": "shop", "Action": "allow"}]}
        for path, body, *place in (
            (f"/kv/upgrade/{name}", name, "/kv/upgrade/?recurse", "Key"),
            ("/catalog/register", service, "/catalog/nodes", "Node"),
            (
                "/config",
                {"Kind": "service-defaults", "Name": name, "Protocol": "http"},
                "/config/service-defaults",
                "Name",
            ),
            ("/config", intention, "/config/service-intentions", "Name"),
            ("/acl/policy", {"Name": name, "Rules": 'key_prefix "" { policy = "read" }'}, "/acl/policies", "Name"),
        ):
            await machine.put(path, body)
            self.written.setdefault(tuple(place), set()).add(name)

    async def missing(self, machine):
        """Returns the written records that `machine` cannot read."""
        missing = []
        for (path, member), names in self.written.items():
            rows = await machine.get(path) or []
            seen = {row[member].removeprefix("upgrade/") for row in rows}
            missing += [f"{path}: {name}" for name in sorted(names - seen)]
        return missing


async def call(machine, port):
    """Calls an upstream of `shop` on this machine. Returns the status, or 0 if there is no response."""
    return await send(machine.address, port, request("GET /", {}), CALL_SECONDS_MAX)


async def resolves_all(machine, addresses):
    """Returns whether the agent's DNS returns exactly these instances of `orders`.

    Queries repeatedly, because each response contains only a random subset.
    """
    responses = [await asyncio.to_thread(query_dns, machine.address, "orders.service.consul") for _ in range(20)]
    return set().union(*responses) == addresses


def query_dns(server, name):
    """Returns the IPv4 addresses of a name, or an empty set if there is no response."""
    labels = b"".join(bytes([len(label)]) + label.encode() for label in name.split("."))
    question = struct.pack(">HHHHHH", 1, 0x0100, 1, 0, 0, 0) + labels + struct.pack(">BHH", 0, 1, 1)
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        sock.settimeout(2)
        try:
            sock.sendto(question, (server, 8600))
            response = sock.recv(4096)
        except OSError:
            return set()
    # Each record consists of a pointer to the name, 10 bytes with type, class, TTL and length, and the address.
    count = struct.unpack_from(">H", response, 6)[0]
    records = response[len(question) :]
    return {socket.inet_ntoa(records[at + 12 : at + 16]) for at in range(0, 16 * count, 16)}
