"""Sets up the cluster in the production profile.

Callers and the gateway run on a server agent, and remote services run on a client agent.
"""

import asyncio
import contextlib
import itertools
import os
import pathlib
import subprocess

from ..harness import Cluster, print_logs, until
from .route import ServiceRoute
from .scenarios import PROTOCOLS

PATHS = ("direct", "two-agents", "one-agent", "gateway")
SERVICE_PROTOCOLS = {"http1": "http", "websocket": "http", "events": "http"}
# Longer than three ping intervals of a tunnel.
OUTAGE_SECONDS = 33
# The outage part has its own services, so that it can run concurrently with the other parts.
ROUTES = [
    ServiceRoute(number, *key)
    for number, key in enumerate(
        [
            *itertools.product(PROTOCOLS, PATHS, ["main"]),
            *itertools.product(PROTOCOLS, PATHS[:2], ["outage"]),
        ]
    )
]


@contextlib.contextmanager
def start_cluster(folder, weft):
    # Starts the cluster with two threads per proxy and small socket buffers.
    #
    # With these limits, a few paused readers are enough to fill every buffer that callers share.
    os.sched_setaffinity(0, sorted(os.sched_getaffinity(0))[:2])
    for name in ("tcp_rmem", "tcp_wmem"):
        pathlib.Path("/proc/sys/net/ipv4", name).write_text("4096 131072 131072")
    # Lower the MTU, because the small buffers would hold too few packets of loopback's default size.
    subprocess.run(["ip", "link", "set", "lo", "mtu", "9000"], check=True)
    (folder / "weft").symlink_to(weft)
    with Cluster(folder, "dc1", {"s1": "127.0.66.1", "remote": "127.0.66.2"}) as cluster:
        try:
            cluster.start_all()
            configure(cluster, [route for route in ROUTES if route.path != "direct"])
            yield cluster
        except Exception:
            print_logs(folder)
            raise


def configure(cluster, routes):
    local, upstreams, listeners, entries = cluster.agents["s1"], [], [], []
    for route in routes:
        name, protocol = route.service, SERVICE_PROTOCOLS.get(route.protocol, route.protocol)
        source = "edge" if route.path == "gateway" else "caller"
        local.api.put(
            "/config",
            {"Kind": "service-defaults", "Name": name, "Protocol": protocol, "LocalRequestTimeoutMs": 600_000},
        )
        local.api.put(
            "/config", {"Kind": "service-intentions", "Name": name, "Sources": [{"Name": source, "Action": "allow"}]}
        )
        agent = local if route.path == "one-agent" else cluster.agents["remote"]
        # Replace the default check of the sidecar's port, which would fail during the outage.
        sidecar = {"Port": route.sidecar_port, "Checks": [{"Name": "up", "TTL": "24h", "Status": "passing"}]}
        agent.api.put(
            "/agent/service/register", {"Name": name, "Port": route.port, "Connect": {"SidecarService": sidecar}}
        )
        if route.path == "gateway":
            listeners.append({"Name": name, "Port": route.entry[1], "Protocol": protocol})
            entries.append(gateway_route(name, protocol))
        else:
            upstreams.append({"DestinationName": name, "LocalBindPort": route.entry[1]})
    for entry in [{"Kind": "api-gateway", "Name": "edge", "Listeners": listeners}, *entries]:
        local.api.put("/config", entry)
    sidecar = {"Port": 20_999, "Proxy": {"Upstreams": upstreams}}
    local.api.put("/agent/service/register", {"Name": "caller", "Port": 8_999, "Connect": {"SidecarService": sidecar}})
    local.api.put(
        "/agent/service/register",
        {"Kind": "api-gateway", "Name": "edge", "Address": "127.0.0.1", "Port": listeners[0]["Port"]},
    )
    until(lambda: ready_services(cluster), {route.service for route in routes})


def ready_services(cluster):
    """Returns the services that have a working proxy and have an endpoint in another proxy's upstreams."""
    proxies = [proxy for agent in cluster.agents.values() for proxy in agent.api.get("/agent/connect/proxies")]
    proxies = [
        one
        for one in proxies
        if one["LeafSerial"] and one["IntentionsKnown"] and one["AppliedIndex"] == one["Index"] and not one["Problems"]
    ]
    return {proxy["Service"] for proxy in proxies} & {
        one["Name"] for proxy in proxies for one in proxy["Upstreams"] if one["Endpoints"]
    }


def gateway_route(name, protocol):
    entry, services = {"Name": name, "Parents": [{"Name": "edge", "SectionName": name}]}, {"Services": [{"Name": name}]}
    return entry | (
        {"Kind": "tcp-route"} | services if protocol == "tcp" else {"Kind": "http-route", "Rules": [services]}
    )


async def cut_links(routes):
    """Drops these routes' packets for `OUTAGE_SECONDS` at the point where they would cross between machines."""
    ports = ", ".join(str(route.port if route.path == "direct" else route.sidecar_port) for route in routes)
    rules = "".join(f"tcp {field} {{ {ports} }} drop; " for field in ("sport", "dport"))
    # Wait for delayed ACKs, so that the connections are idle when the outage begins.
    await asyncio.sleep(1)
    nft(f"table ip outage {{ chain input {{ type filter hook input priority 0; {rules}}}; }}")
    await asyncio.sleep(OUTAGE_SECONDS)
    nft("delete table ip outage")


def nft(command):
    subprocess.run(["nft", "-f", "-"], input=command, text=True, check=True)
