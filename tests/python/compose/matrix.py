"""Probes every name, address and port from every caller.

Results identify addresses by container and network, because the addresses change between runs.
"""

import collections
import concurrent.futures
import json
from typing import NamedTuple

from .host import HOST_ADDRESS, MACHINE_LISTENERS, OUTSIDE, STUB, run
from .project import listeners_in, mount_namespace, transport
from .stub import DNS_NAMES, OUTSIDE_ADDRESS

# Probed on every target. Nothing listens on port 7999.
COMMON_PORTS = {("tcp", 7999), ("udp", 7999), ("ping", 0)}
MACHINE_PORTS = listeners_in(" ".join(MACHINE_LISTENERS)) | COMMON_PORTS
SEPARATED = "no connection"


class NamedAddress(NamedTuple):
    owner: str
    network: str
    version: str

    def __repr__(self):
        return f"{self.owner}@{self.network}/{self.version}"


class ProbeTarget(NamedTuple):
    """A name or address to probe.

    `title` replaces `host` in results, and is empty for a plain address. For a published port, `published` holds
    the container and the port to which the host forwards.
    """

    title: str
    host: str
    ports: set
    published: tuple | None = None


class ProbeCall(NamedTuple):
    """A single call. `target` and `port` are its final destination, even if it goes through a published port."""

    caller: str
    name: str
    address: NamedAddress
    kind: str
    target: str
    port: int

    def __str__(self):
        return f"{self.caller} -> {self.address} {self.kind}:{self.port} ({self.name or 'by address'})"


def ports_of(container):
    listeners = set().union(*(one.listeners for one in container.group))
    return listeners | (
        (container.owner.exposed | COMMON_PORTS) - {(transport(kind), port) for kind, port in listeners}
    )


class CallMatrix:
    def __init__(self, host, project):
        self.containers = project.containers()
        self.running = [one for one in self.containers.values() if one.pid]
        pids = {one.name: one.pid for one in self.running} | {
            name: one.process.pid for name, one in host.machines.items()
        }
        self.namespaces = {mount_namespace(pid): name for name, pid in pids.items()}
        self.addresses = {
            HOST_ADDRESS: NamedAddress("host", "uplink", "IPv4"),
            OUTSIDE_ADDRESS: NamedAddress("outside", "uplink", "IPv4"),
        }
        for one in self.running:
            for network, endpoint in one.networks.items():
                for version, own, gateway in (
                    ("IPv4", "IPAddress", "Gateway"),
                    ("IPv6", "GlobalIPv6Address", "IPv6Gateway"),
                ):
                    self.addresses[endpoint[own]] = NamedAddress(one.name, network, version)
                    self.addresses[endpoint[gateway]] = NamedAddress("host", network, version)
        # Endpoints of an internal network have no gateway, so read the host's address from the network itself.
        for network in json.loads(
            run("docker", "network", "inspect", "bridge", *{name for one in self.running for name in one.networks})
        ):
            for subnet in network["IPAM"]["Config"] or []:
                self.addresses[subnet.get("Gateway", "")] = NamedAddress(
                    "host", network["Name"], "IPv6" if ":" in subnet["Subnet"] else "IPv4"
                )
        self.addresses.pop("", None)

    def probe(self):
        """Runs all probes. Call results are keyed by `ProbeCall`; lookups and container states by a description."""
        direct = [
            ProbeTarget("", address, ports_of(self.containers[one.owner]))
            for address, one in self.addresses.items()
            if one.owner in self.containers
        ]
        published = list(self.published(HOST_ADDRESS))
        callers = [
            ("host", [STUB], [*direct, *published, *self.published("127.0.0.1"), *self.published("::1")]),
            ("outside", [*OUTSIDE, STUB], published),
            *(
                (one.name, ["docker", "exec", "-i", one.id, "stub"], [*self.names(one), *direct, *published])
                for one in self.running
            ),
        ]
        results = {
            f"state of {name}": (one.state["Status"], one.state["ExitCode"], one.health == "unhealthy")
            for name, one in self.containers.items()
        }
        with concurrent.futures.ThreadPoolExecutor(len(callers)) as pool:
            for part in pool.map(lambda caller: dict(self.probe_from(*caller)), callers):
                results |= part
        return results

    def names(self, caller):
        names = collections.defaultdict(set)
        for one in self.running:
            aliases = [alias for endpoint in one.networks.values() for alias in endpoint["Aliases"] or []]
            links = [link.split(":") for endpoint in caller.networks.values() for link in endpoint["Links"] or []]
            aliases += [alias for name, alias in links if name == one.name]
            for name in {one.name, one.labels["com.docker.compose.service"], *aliases}:
                names[name, name] |= ports_of(one)
            if one.owner is one and one.network_mode != "host":
                names[f"hostname of {one.name}", one.config["Hostname"]] |= ports_of(one)
        on_host = MACHINE_PORTS.union(*(one.listeners for one in self.running if one.network_mode == "host"))
        return [
            *(ProbeTarget(*name, ports) for name, ports in names.items()),
            *(ProbeTarget(name, name, MACHINE_PORTS) for name in (*DNS_NAMES, "unknown", *caller.extra_hosts)),
            ProbeTarget("localhost", "localhost", ports_of(caller)),
            ProbeTarget("", HOST_ADDRESS, on_host),
            ProbeTarget("", OUTSIDE_ADDRESS, MACHINE_PORTS),
        ]

    def published(self, address):
        for one in self.running:
            for kind, port in ports_of(one):
                for index, outer in enumerate(
                    sorted({int(binding["HostPort"]) for binding in one.published.get((transport(kind), port), [])})
                ):
                    yield ProbeTarget(
                        f"published by {one.name}, binding {index}", address, {(kind, outer)}, (one.name, port)
                    )

    def probe_from(self, caller, stub, targets):
        output = run(*stub, "probe", stdin=json.dumps([(target.host, sorted(target.ports)) for target in targets]))
        for target, (lookups, calls) in zip(targets, json.loads(output), strict=True):
            if target.title and not target.published:
                for version, found in lookups.items():
                    yield (
                        f"{caller} looks up {target.title} ({version})",
                        found if isinstance(found, str) else sorted(map(self.named, found)),
                    )
            for address, kind, port, result in calls:
                named = self.named(address)
                call = ProbeCall(caller, target.title, named, kind, *(target.published or (named.owner, port)))
                yield call, self.normalized(call, result)

    def named(self, address):
        return self.addresses.get(address) or NamedAddress(address, "none", "IPv6" if ":" in address else "IPv4")

    def normalized(self, call, result):
        if isinstance(result, dict):
            return result | {
                "container": self.namespaces.get(result["container"]),
                "local": self.named(result["local"]),
                "peer": self.named(result["peer"]),
            }
        if result in ("timeout", "unreachable", "refused") and self.is_separated(call):
            return SEPARATED
        # Docker's proxy accepts a connection to a published port before forwarding it. If forwarding fails, the
        # proxy closes or resets the connection depending on timing, so treat both alike.
        return "closed" if result == "reset" and call.target != call.address.owner else result

    def is_separated(self, call):
        caller = self.containers.get(call.caller)
        if (
            not caller
            or caller.owner.network_mode == "host"
            or call.address.network in ("none", *caller.owner.networks)
        ):
            return False
        return call.address.owner in self.containers or not any(
            endpoint["Gateway"] for endpoint in caller.owner.networks.values()
        )
