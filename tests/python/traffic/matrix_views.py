"""Extracts each proxy's configuration for requests to each place, from a weft plan or from Envoy's resources."""

import json

from .paths import ENVOY_ADMIN, PLACES, SIDECARS, upstream_port
from .tools import send

IDS = {"sidecar": "one-proxy", "own process": "two-proxy", "ingress": "ingress", "API": "edge", "terminating": "out"}
PROXIES = [*IDS, "Envoy"]
ADMIN_PORTS = {"three-proxy": ENVOY_ADMIN, "ingress-envoy": 19002, "out-envoy": 19003, "mesh-envoy": 19004}
# Prefix of virtual IPs. A transparent proxy has such an upstream for every service. These upstreams are ignored,
# because unrelated settings change them too.
VIRTUAL = "240."
# Fields that are ignored, because they change even if no setting changes.
VOLATILE = {"IntentionsIndex", "LeafSerial", "version_info", "last_updated", "draining_state"}


def views(world, envoy):
    """Returns the configuration as text, by proxy and place. The view for a peer includes the peer's mesh gateway."""
    documents = {proxy: (plan(world.here, name), plan_for) for proxy, name in IDS.items()} | {
        "Envoy": (resources(world.here, envoy), resources_for)
    }
    peers = {proxy: plan(world.east, "mesh-gateway") for proxy in ["sidecar"]} | {
        "Envoy": resources_for(resources(world.east, "mesh-envoy"), "peer")
    }
    return {
        (proxy, place): json.dumps(
            [
                select(document, place),
                place == "peer" and proxy != "terminating" and peers.get(proxy, peers["sidecar"]),
            ],
            sort_keys=True,
        )
        for proxy, (document, select) in documents.items()
        for place in PLACES
    }


def parse(text, volatile=VOLATILE):
    return json.loads(
        text, object_hook=lambda members: {key: value for key, value in members.items() if key not in volatile}
    )


def plan(host, name):
    answer = send(host.address, 8500, f"/v1/agent/connect/proxies/config/{name}")
    return parse(answer.body)["Config"] if answer.status == 200 else {}


def other_ports(place):
    return {
        upstream_port(service, other) + shift
        for service in SIDECARS.values()
        for other in PLACES
        if other != place
        for shift in (0, 100)
    }


def plan_for(whole, place):
    """Returns the plan without the upstreams and hosts of other places."""
    others = [other for other in PLACES if other != place]
    whole = json.loads(json.dumps(whole))
    unused = set()
    for listener in (listener for port in whole.get("GatewayPorts", []) for listener in port["Listeners"]):
        unused |= {host["Upstream"] for host in listener["Hosts"] if host["Host"] in others}
        listener["Hosts"] = [host for host in listener["Hosts"] if host["Host"] not in others]
    ports = tuple(f":{port}" for port in other_ports(place))
    return whole | {
        "Upstreams": [
            one
            for one in whole.get("Upstreams", [])
            if one["Name"] not in unused and not one["Listen"].endswith(ports) and not one["Listen"].startswith(VIRTUAL)
        ]
    }


def resources(host, name):
    """Returns the listeners that an Envoy has accepted, and its other resources by name."""
    # An ingress gateway gets a new certificate when its hosts change.
    volatile = VOLATILE | ({"tls_certificates"} if name == "ingress-envoy" else set())
    dump = parse(send(host.address, ADMIN_PORTS[name], "/config_dump?include_eds").body, volatile)
    listeners, named = [], {}
    for section in dump["configs"]:
        listeners += [
            one["active_state"]["listener"] for one in section.get("dynamic_listeners", []) if "active_state" in one
        ]
        for key, member in [
            ("dynamic_active_clusters", "cluster"),
            ("dynamic_route_configs", "route_config"),
            ("dynamic_endpoint_configs", "endpoint_config"),
        ]:
            for resource in (one[member] for one in section.get(key, [])):
                kind = "route" if member == "route_config" else "cluster"
                named.setdefault(f"{kind} {resource.get('name') or resource['cluster_name']}", {})[member] = resource
    return sorted(listeners, key=lambda listener: listener["name"]), named


def resources_for(whole, place):
    """Returns the listeners for `place`, and the resources that are reachable from them."""
    listeners, named = whole
    reached = {}

    def visit(value, key=""):
        if isinstance(value, list):
            return [visit(item, key) for item in value if not (isinstance(item, dict) and is_for_others(item))]
        if isinstance(value, dict):
            # In a weighted split, the `name` of each item in `clusters` refers to a cluster.
            return {
                inner: visit(member, "cluster" if (key, inner) == ("clusters", "name") else inner)
                for inner, member in value.items()
            }
        name = {
            "cluster": f"cluster {value}",
            "cluster_name": f"cluster {value}",
            "route_config_name": f"route {value}",
        }.get(key)
        if name in named and name not in reached:
            reached[name] = None
            reached[name] = visit(named[name])
        return value

    def is_for_others(item):
        address = item.get("address")
        port = isinstance(address, dict) and address.get("socket_address", {}).get("port_value")
        is_virtual = "prefix_ranges" in item.get("filter_chain_match", {})
        return (
            is_virtual
            or port in other_ports(place)
            or any(other in item.get("domains", []) for other in PLACES if other != place)
        )

    return visit(listeners), reached
