"""A mesh on loopback addresses into which faults are injected."""

import asyncio
import functools

from ..harness import Agent, reach
from ..harness.applications import accepts, request, send, start
from .planting import ADDRESSES, CALLER, SERVER, Service

APPLICATIONS_FROM, UPSTREAMS_FROM = 9_000, 5_000
CALL_SECONDS_MAX = 5
TOKEN = "5f0c1d52-93c1-4d0e-8c6c-2a4e7a1b9f10"
# As in a cluster created by `weft init`, calls without an intention are denied. The proxies run inside the agent
# process, so that they exit with it.
SETTINGS = {
    "acl": {
        "enabled": True,
        "default_policy": "deny",
        "tokens": {"initial_management": TOKEN, "agent": TOKEN, "config_file_service_registration": TOKEN},
    },
    "proxy": {"in_process": True},
}


class Mesh:
    """Agents and applications, and the local ports at which `shop` reaches each service."""

    def __init__(self, folder, faults):
        self.faults = faults
        self.services = [service for fault in faults for service in fault.services]
        nodes = {SERVER} | {service.node for service in self.services} | {fault.asking_node for fault in faults}
        self.agents = {node: Agent(folder, node, ADDRESSES[node], token=TOKEN) for node in sorted(nodes, reverse=True)}
        self.server = self.agents[SERVER]
        self.ports, self.listeners = {}, []

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for agent in self.agents.values():
            agent.kill()

    async def plant(self):
        """Starts the applications and agents, and then injects the faults through config entries and API requests."""
        definitions = await self.start_applications()
        for node, port in [taken for fault in self.faults for taken in fault.taken]:
            await self.listen(accepts, ADDRESSES[node], port)
        for node, agent in self.agents.items():
            join = [f"-retry-join={self.server.address}", f"-data-dir={agent.data_dir}"]
            options = ["-dev"] if agent is self.server else join
            agent.start(*options, settings=SETTINGS | {"services": definitions[node]})
        await reach("leader", lambda: self.server.get("/operator/raft/configuration"))
        defaults = {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}}
        await self.server.put("/config", defaults)
        await asyncio.gather(*[self.write_entries(fault) for fault in self.faults])
        await reach("ready mesh", self.is_ready)
        await asyncio.gather(*[self.send_requests(fault) for fault in self.faults])

    async def start_applications(self):
        """Starts the applications and returns the service definitions, keyed by node."""
        definitions = {node: [] for node in self.agents}
        upstreams = []
        # The loop below fills `upstreams`. The caller is defined last, when the list is complete.
        proxy = {"upstreams": upstreams}
        caller = Service(CALLER, definition={"connect": {"sidecar_service": {"proxy": proxy}}}, upstream=None)
        for number, service in enumerate([*self.services, caller]):
            address, port = ADDRESSES[service.node], APPLICATIONS_FROM + number
            if service.application:
                await self.listen(service.application, service.address or address, port)
            definitions[service.node].append(service.define(address, port))
            if service.upstream is not None:
                self.ports[service.name] = UPSTREAMS_FROM + number
                upstreams.append(service.define_upstream(self.server.address, UPSTREAMS_FROM + number))
        return definitions

    async def listen(self, behaviour, address, port):
        # Keep a reference, so that the listener is not garbage-collected.
        self.listeners.append(await start(behaviour, address, port))

    async def write_entries(self, fault):
        for entry in fault.entries:
            await self.server.put("/config", entry)
        for service in fault.services:
            if service.sources:
                entry = {"Kind": "service-intentions", "Name": service.name, "Sources": service.sources}
                await self.server.put("/config", entry)

    async def send_requests(self, fault):
        for node, port in fault.listening:
            call = functools.partial(send, ADDRESSES[node], port, request("GET /", {}), CALL_SECONDS_MAX)
            await reach(f"response at port {port} of {node}", call)
        response = {}
        for path, body, node in fault.requests:
            response = await self.agents[node].put(path.format_map(response), body)

    async def is_ready(self):
        """Returns whether all nodes have joined and the server's proxies have applied the latest configuration."""
        nodes = await self.server.get("/catalog/nodes") or []
        proxies = await self.server.get("/agent/connect/proxies") or []
        is_current = all(proxy["Index"] == proxy["AppliedIndex"] for proxy in proxies)
        return len(nodes) == len(self.agents) and proxies and is_current

    async def crash(self, node):
        """Kills an agent once its services are in the catalog, which may be later than the node itself."""
        agent = self.agents[node]
        services = set(await agent.get("/agent/services"))
        await reach(f"registration of {sorted(services)}", lambda: self.services_in_catalog(node), services)
        agent.kill()

    async def services_in_catalog(self, node):
        return set((await self.server.get(f"/catalog/node/{node}"))["Services"])

    async def has_failed(self, node):
        checks = await self.server.get(f"/health/node/{node}")
        return checks and checks[0]["Status"] == "critical"

    async def call(self, fault):
        """Makes the fault's calls and returns the status of each response, or 0 if there was no response."""
        name, calls = fault.services[0].name, fault.calls
        payload = calls.payload or request(calls.line, {"X-Request-Id": f"{name}-request"})
        sent = [send(self.server.address, self.ports[name], payload, CALL_SECONDS_MAX) for _ in range(calls.count)]
        return await asyncio.gather(*sent)
