"""Long tests of several clusters.

    python3 -m tests.python.long.clusters WEFT [STEP...]   STEP: leaders, gateways, away, roots or primary; all by default

Peered clusters use the production profile. Federated datacenters use the plain profile, because `weft init`
cannot give two datacenters the same CA.

The agents and applications use 127.0.93.0/24. Prints one line of measurements per step. If a step fails, the
logs of its agents are kept and the exit code is 1.
"""

import argparse
import asyncio
import contextlib
import itertools
import pathlib
import socket
import struct
import time

from ..harness import Service, reach
from ..harness.applications import answers, start
from .steps import (
    CALL_SECONDS_MAX,
    ORDERS_PORT,
    UPSTREAMS_FROM,
    Load,
    new_cluster,
    run,
    running,
)

GATEWAY_PORT = 8443
# Pause between two changes to the exported services.
CHANGE_SECONDS = 0.1
# Duration of the primary datacenter's outage, in leaf certificate lifetimes of one minute each.
LIVES = 3
# One-minute leaf certificates are renewed within seconds of a root rotation. Three-day certificates would take
# minutes.
SHORT_LEAVES = {"ca_config": {"leaf_cert_ttl": "60s", "unsafe_short_ttl": True}}


def gateway(agent):
    wan = {"address": agent.address, "port": GATEWAY_PORT}
    return {"name": "mesh-gateway", "kind": "mesh-gateway", "port": GATEWAY_PORT, "tagged_addresses": {"wan": wan}}


def shop(agent, *places):
    """Returns a service with one upstream to `orders` per remote cluster, on ports from `UPSTREAMS_FROM` up."""
    upstreams = [
        Service("orders", upstream=place).define_upstream(agent.address, port)
        for port, place in enumerate(places, UPSTREAMS_FROM)
    ]
    sidecar = {"connect": {"sidecar_service": {"proxy": {"upstreams": upstreams}}}}
    return Service("shop", definition=sidecar).define(agent.address, 8081)


class PeeredClusters:
    """Two peered clusters. `west` calls the service `orders` in `east` through the two mesh gateways of `east`."""

    def __init__(self, folder):
        self.east = new_cluster(folder, "east", 1, ["s1", "s2", "s3", "apps", "gate1", "gate2"])
        self.west = new_cluster(folder, "west", 2, ["s1", "s2", "s3", "apps"])
        self.orders, self.shop = self.east.agents["apps"], self.west.agents["apps"]
        self.gateways = [self.east.agents["gate1"], self.east.agents["gate2"]]
        self.target = (self.shop.address, UPSTREAMS_FROM)

    @contextlib.asynccontextmanager
    async def running(self):
        self.east.services[self.orders].append(Service("orders").define(self.orders.address, ORDERS_PORT))
        self.west.services[self.shop].append(shop(self.shop, {"destination_peer": "east"}))
        for agent in self.gateways:
            self.east.services[agent].append(gateway(agent))
        async with running(self.east, self.west), await start(answers(), self.orders.address, ORDERS_PORT):
            await self.configure()
            await self.connect()
            yield self

    async def configure(self):
        retries = {"NumRetries": 3, "RetryOn": ["connect-failure", "reset"]}
        source = {"Name": "shop", "Peer": "west", "Action": "allow"}
        for entry in (
            {"Kind": "service-defaults", "Name": "orders", "Protocol": "http"},
            {"Kind": "service-router", "Name": "orders", "Routes": [{"Destination": retries}]},
            {"Kind": "service-intentions", "Name": "orders", "Sources": [source]},
            exported(["orders"], "west"),
        ):
            await self.orders.put("/config", entry)

    async def connect(self):
        def succeeds(result):
            return result[0] == 0

        _, token = await reach("token", lambda: self.orders.run("weft peering generate-token -name=west"), succeeds)
        establish = f"weft peering establish -name=east -peering-token={token.strip()}"
        await reach("peering", lambda: self.shop.run(establish), succeeds)

    async def is_equal(self):
        """Returns whether each cluster has imported exactly the services that the other exports to it."""
        for exporter, importer in ((self.east, self.west), (self.west, self.east)):
            exports = await shared(exporter, "/exported-services", "/catalog/services")
            imports = await shared(importer, "/imported-services", f"/catalog/services?peer={exporter.name}")
            if exports is None or exports != imports:
                return False
        return True


def exported(services, peer):
    rows = [{"Name": name, "Consumers": [{"Peer": peer}]} for name in services]
    return {"Kind": "exported-services", "Name": "default", "Services": rows}


async def shared(cluster, names, tags):
    """Returns the tags of a cluster's exported or imported services by name, or None if it cannot respond."""
    names, tags = [await cluster.agents["apps"].get(path) for path in (names, tags)]
    if names is None or tags is None:
        return None
    return {row["Service"]: sorted(tags.get(row["Service"], [])) for row in names}


class ExportChanges:
    """Continuously registers, deregisters and exports a cluster's services. Pauses while another task holds `lock`."""

    def __init__(self, cluster, peer):
        self.agent, self.peer = cluster.agents["apps"], peer
        self.lock, self.count = asyncio.Lock(), 0

    async def run(self):
        for number in itertools.count():
            async with self.lock:
                # Writes may fail while there is no leader.
                with contextlib.suppress(RuntimeError):
                    await self.change(number)
                    self.count += 1
            await asyncio.sleep(CHANGE_SECONDS)

    async def change(self, number):
        name = f"part-{number % 10}"
        if number % 3 == 2:
            await self.agent.put("/catalog/deregister", {"Node": "parts", "ServiceID": name})
        else:
            service = {"Service": name, "Port": 80, "Tags": [f"v{number}"]}
            await self.agent.put("/catalog/register", {"Node": "parts", "Address": "192.0.2.1", "Service": service})
        if number % 5 == 0:
            names = [f"part-{(number // 5 + more) % 10}" for more in range(5)]
            await self.agent.put("/config", exported(names, self.peer.name))


async def leaders(folder, options):
    """Kills the leaders of both clusters while the exported services change."""
    async with PeeredClusters(folder).running() as peers:
        changes = [ExportChanges(peers.east, peers.west), ExportChanges(peers.west, peers.east)]
        tasks = [asyncio.create_task(change.run()) for change in changes]
        try:
            seconds = [await replace_leader(peers, changes, number) for number in range(options.kills)]
        finally:
            for task in tasks:
                task.cancel()
        total = sum(change.count for change in changes)
        return f"{len(seconds)} leaders killed during {total} changes; imports equal after {max(seconds):.1f} s at most"


async def replace_leader(peers, changes, number):
    """Kills a leader and later restarts it. Returns the seconds from the kill until imports match exports."""
    cluster = (peers.east, peers.west)[number % 2]
    leader = await reach(f"leader of {cluster.name}", cluster.leader)
    leader.kill()
    began, count = time.monotonic(), changes[number % 2].count

    async def has_changed():
        return changes[number % 2].count > count + 5

    await reach(f"change in {cluster.name} without {leader.node}", has_changed)
    async with changes[0].lock, changes[1].lock:
        await reach(f"equal imports without {leader.node}", peers.is_equal)
        seconds = time.monotonic() - began
    cluster.start(leader)
    await reach(f"response from {leader.node}", lambda: leader.get("/catalog/nodes"))
    return seconds


async def gateways(folder, options):
    """Kills and restarts each of the two mesh gateways in turn, under load."""
    async with PeeredClusters(folder).running() as peers:
        # Both gateways must be in use before one is killed.
        await has_gateways(peers, 2)
        async with Load([peers.target], options.rate) as load:
            for agent in peers.gateways:
                await asyncio.sleep(options.pause)
                agent.kill()
                await has_gateways(peers, 1)
                await asyncio.sleep(options.pause)
                peers.east.start(agent)
                await has_gateways(peers, 2)
            await asyncio.sleep(options.pause)
        return load.figures()


async def has_gateways(peers, count):
    path = "/health/service/mesh-gateway?passing"
    await reach(f"{count} healthy gateways", lambda: peers.orders.get(path), lambda rows: len(rows or []) == count)


async def away(folder, options):
    """Checks that calls and reads of imported services work while the exporting cluster's servers are down."""
    async with PeeredClusters(folder).running() as peers:
        await reach("imports", peers.is_equal)
        async with Load([peers.target], options.rate) as load:
            for server in peers.east.servers:
                server.kill()
            end, reads = time.monotonic() + options.minutes * 60, 0
            while time.monotonic() < end:
                await asyncio.gather(
                    *[read_import(agent, peers.orders.address) for agent in peers.west.agents.values()]
                )
                reads += 1
                await asyncio.sleep(0.5)
        text = f"{options.minutes:g} min without servers: {load.figures()}; {reads} reads by API and DNS at each agent"
        for server in peers.east.servers:
            peers.east.start(server)
        service = {"Service": "orders", "ID": "orders-2", "Tags": ["new"]}
        new = {"Node": "parts", "Address": "192.0.2.1", "Service": service}

        async def is_registered():
            with contextlib.suppress(RuntimeError):
                return await peers.orders.put("/catalog/register", new)

        await reach("change after the return of the servers", is_registered)
        await reach("equal imports after the return of the servers", peers.is_equal)
        return text


async def read_import(agent, address):
    """Raises unless the agent accepts a write and returns the peer's service through the API and DNS."""
    await agent.put("/kv/still", "here")
    rows = await agent.get("/health/service/orders?peer=east")
    if [row["Service"]["Port"] for row in rows or []] != [ORDERS_PORT]:
        raise RuntimeError(f"the API of {agent.node} returns {rows!r}")
    found = await asyncio.to_thread(resolve, agent.address, "orders.service.east.peer.consul")
    if found != address:
        raise RuntimeError(f"DNS of {agent.node} returns {found!r}")


def resolve(agent, name):
    """Returns the address if `name` has exactly one A record, and a description of the response otherwise."""
    labels = b"".join(bytes([len(label)]) + label.encode() for label in name.split("."))
    query = struct.pack(">6H", 1, 0x0100, 1, 0, 0, 0) + labels + struct.pack(">B2H", 0, 1, 1)
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client:
        client.settimeout(CALL_SECONDS_MAX)
        client.sendto(query, (agent, 8600))
        try:
            response = client.recv(512)
        except TimeoutError:
            return "no response"
    code, count = response[3] & 15, struct.unpack_from(">H", response, 6)[0]
    return socket.inet_ntoa(response[-4:]) if (code, count) == (0, 1) else f"code {code} with {count} records"


async def roots(folder, options):
    """Rotates the root certificate in the primary of three datacenters, under load."""
    names = ["dc1", "dc2", "dc3"]
    settings = {"primary_datacenter": "dc1", "connect": SHORT_LEAVES}
    clusters = [
        new_cluster(folder, name, number, ["s1"], plain=True, **settings) for number, name in enumerate(names, 3)
    ]
    primary = clusters[0].agents["s1"]
    targets = []
    async with contextlib.AsyncExitStack() as stack:
        for cluster in clusters:
            agent = cluster.agents["s1"]
            others = [{"datacenter": name} for name in names if name != cluster.name]
            orders = Service("orders").define(agent.address, ORDERS_PORT)
            cluster.services[agent] = [orders, gateway(agent), shop(agent, *others)]
            cluster.settings["retry_join_wan"] = [primary.address]
            targets += [(agent.address, UPSTREAMS_FROM + number) for number in range(len(others))]
            await stack.enter_async_context(await start(answers(), agent.address, ORDERS_PORT))
        await stack.enter_async_context(running(*clusters))
        await configure_primary(primary)
        async with Load(targets, options.rate) as load:
            for _ in range(3):
                await rotate(primary, clusters)
                await asyncio.sleep(options.pause)
            reads = sum([await compare_reads(clusters, there) for there in clusters])
        refused = await counted(clusters, "weft_proxy_handshakes_refused_total")
        forwarded = await counted(clusters, "weft_proxy_connections_opened_total", "mesh-gateway")
        if refused:
            raise RuntimeError(f"{refused} failed handshakes; {load.figures()}")
        text = f"3 rotations, no failed handshake, {forwarded} connections through gateways"
        return f"{text}; {load.figures()}; {reads} reads with dc= are equal"


async def configure_primary(primary):
    defaults = {"Config": {"protocol": "http"}, "MeshGateway": {"Mode": "local"}}
    sources = [{"Name": "shop", "Action": "allow"}]
    await primary.put("/config", {"Kind": "proxy-defaults", "Name": "global"} | defaults)
    await primary.put("/config", {"Kind": "service-intentions", "Name": "orders", "Sources": sources})


async def rotate(primary, clusters):
    """Rotates the root, and waits until all services have certificates from the new root."""
    root = (await primary.put("/operator/ca/rotate"))["ActiveRootID"]

    async def is_used():
        lists = await asyncio.gather(*[cluster.agents["s1"].get("/operator/ca/leaves") for cluster in clusters])
        leaves = [leaf for found in lists for leaf in (found or {}).get("Leaves", [{"RootID": "unknown"}])]
        return all(leaf["RootID"] == root for leaf in leaves)

    await reach("certificates of the new root", is_used)


async def counted(clusters, name, source=None):
    """Returns the sum of a counter over all servers, restricted to the calling service `source` if given."""
    total = 0
    for agent in [server for cluster in clusters for server in cluster.servers]:
        metrics = await reach(f"metrics of {agent.node}", lambda agent=agent: agent.get("/agent/metrics"))
        rows = [row for row in metrics["Counters"] if row["Name"] == name]
        total += sum(row["Count"] for row in rows if source in (None, row["Labels"].get("source")))
    return total


async def compare_reads(clusters, there):
    """Checks that reads in the datacenter `there` give the same result from other datacenters with `dc`.

    Returns the number of non-empty reads. Agent endpoints are skipped, because they do not support `dc`.
    """
    agent = there.agents["s1"]
    await agent.put("/kv/orders", there.name)
    document = await reach("description of the API", lambda: agent.get("/openapi.json"))
    samples = {"config": "service-defaults", "node": agent.node, "node-services": agent.node, "state": "any"}
    count = 0
    for path, methods in document["paths"].items():
        parameters = {parameter["name"] for parameter in methods.get("get", {}).get("parameters", [])}
        # Only reads of replicated state accept `consistent`. The replication endpoints do not return JSON.
        if "consistent" not in parameters or path.startswith(("/v1/agent/", "/v1/internal/replication/")):
            continue
        family = path.removesuffix("/{name}").rsplit("/", 1)[-1]
        path = path.removeprefix("/v1").replace("{name}", samples.get(family, "orders"))
        for cluster in clusters:
            if cluster is not there:
                count += await is_same_read(agent, cluster.agents["s1"], path, f"{path}?dc={there.name}")
    return count


async def is_same_read(there, here, path, remote_path):
    """Waits until the local and the remote read are equal, or raises. Returns whether the result is non-empty."""

    async def read():
        return await asyncio.gather(there.get(path), here.get(remote_path))

    results = await reach(f"equal {remote_path} at {here.node}", read, lambda results: results[0] == results[1])
    return results[0] is not None


async def primary(folder, options):
    """Keeps the primary datacenter down for several leaf certificate lifetimes of the secondary datacenters."""
    names = ["dc1", "dc2", "dc3"]
    settings = {"primary_datacenter": "dc1", "connect": SHORT_LEAVES}
    clusters = [
        new_cluster(folder, name, number, ["s1"], plain=True, **settings) for number, name in enumerate(names, 3)
    ]
    first, *others = [cluster.agents["s1"] for cluster in clusters]
    async with contextlib.AsyncExitStack() as stack:
        for cluster, called in ((clusters[1], "dc3"), (clusters[2], "dc2")):
            agent = cluster.agents["s1"]
            orders = Service("orders").define(agent.address, ORDERS_PORT)
            cluster.services[agent] = [orders, gateway(agent), shop(agent, {"datacenter": called})]
            await stack.enter_async_context(await start(answers(), agent.address, ORDERS_PORT))
        for cluster in clusters:
            cluster.settings["retry_join_wan"] = [agent.address for agent in (first, *others)]
        await stack.enter_async_context(running(*clusters))
        await configure_primary(first)
        async with Load([(agent.address, UPSTREAMS_FROM) for agent in others], options.rate) as load:
            before = await serials(others)
            first.kill()
            await asyncio.sleep(LIVES * 60)
            after = await serials(others)
        if kept := before & after:
            raise RuntimeError(f"certificates were not renewed: {kept}; {load.figures()}")
        return f"{LIVES} lives of the certificates without the primary datacenter, all renewed; {load.figures()}"


async def serials(agents):
    """Returns the serial numbers of the certificates in use."""
    lists = [await reach("certificates", lambda agent=agent: agent.get("/operator/ca/leaves")) for agent in agents]
    return {leaf["SerialNumber"] for found in lists for leaf in found["Leaves"]}


STEPS = {step.__name__: step for step in (leaders, gateways, away, roots, primary)}


def parse():
    parser = argparse.ArgumentParser(description="Long tests of several clusters.")
    parser.add_argument("weft", type=pathlib.Path, help="the program")
    parser.add_argument("steps", nargs="*", metavar="STEP", help=f"{', '.join(STEPS)}; all by default")
    parser.add_argument("--minutes", type=float, default=1, help="time without the peer's servers; 10 before a release")
    parser.add_argument("--kills", type=int, default=20, help="number of leaders that are killed")
    parser.add_argument("--rate", type=float, default=200, help="requests per second")
    parser.add_argument("--pause", type=float, default=5, help="seconds between two events")
    options = parser.parse_args()
    if unknown := set(options.steps) - set(STEPS):
        parser.error(f"unknown steps: {', '.join(sorted(unknown))}")
    return options


if __name__ == "__main__":
    run(STEPS, parse())
