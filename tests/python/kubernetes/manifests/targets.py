"""Every name, address and port that can be called, derived from the objects in the cluster."""

import dataclasses
import json
from typing import NamedTuple

from .objects import CLOSED_PORT, MESH_LABEL, NAMESPACE, VM_ADDRESS, VM_LISTENER

# Routes that the machine outside the cluster cannot use, because it has no resolver or IP route for them.
INTERNAL_ROUTES = ("name", "ClusterIP")


@dataclasses.dataclass
class Workload:
    """A pod, or the machine outside the cluster.

    `mesh` is its mode once the namespace has the label. `listeners` maps each port to the stub's protocol.
    """

    name: str
    addresses: list
    listeners: dict
    mesh: str = "disabled"
    account: str = ""
    annotations: dict = dataclasses.field(default_factory=dict)


class Endpoint(NamedTuple):
    pod: str
    port: int | None


class CallTarget(NamedTuple):
    """An address and port to call.

    `owner` is the name of a Service or a pod, and `host` is the HTTP Host header. `service` is empty if the
    address identifies a single pod.
    """

    owner: str
    route: str
    kind: str
    host: str
    address: str
    port: int
    endpoints: frozenset
    service: str = ""


def version_of(address):
    return "IPv6" if ":" in address else "IPv4"


def listeners_of(arguments):
    return {int(one.split(":")[-1]): one.split(":")[0] for one in arguments}


def workload_of(pod):
    metadata, spec = pod["metadata"], pod["spec"]
    return Workload(
        name=metadata["name"],
        addresses=[one["ip"] for one in pod["status"].get("podIPs", [])],
        listeners=listeners_of(spec["containers"][0].get("args", [])),
        mesh="disabled" if spec.get("hostNetwork") else metadata["labels"].get(MESH_LABEL, "enabled"),
        account=spec["serviceAccountName"],
        annotations=metadata.get("annotations", {}),
    )


class LiveObjects:
    def __init__(self, cluster):
        items = json.loads(cluster.kubectl(NAMESPACE, "get", "nodes,pods,services,endpointslices", "-o", "json"))[
            "items"
        ]
        nodes, self.pods, self.services, slices = (
            {one["metadata"]["name"]: one for one in items if one["kind"] == kind}
            for kind in ("Node", "Pod", "Service", "EndpointSlice")
        )
        self.nodes = {
            name: [one["address"] for one in node["status"]["addresses"] if one["type"] == "InternalIP"]
            for name, node in nodes.items()
        }
        self.workloads = {name: workload_of(pod) for name, pod in self.pods.items()}
        self.workloads["vm"] = Workload("vm", [VM_ADDRESS, "fd00:77::100"], listeners_of([VM_LISTENER]))
        owners = {address: one.name for one in self.workloads.values() for address in one.addresses}
        # Endpoints by Service and port name, including unready ones. A Service without ports uses the port name
        # None.
        self.endpoints = {name: {} for name in self.services}
        for one in slices.values():
            by_port = self.endpoints[one["metadata"]["labels"]["kubernetes.io/service-name"]]
            for port in one["ports"] or [{}]:
                found = {
                    Endpoint(owners[endpoint["addresses"][0]], port.get("port")) for endpoint in one["endpoints"] or []
                }
                by_port.setdefault(port.get("name"), set()).update(found)

    def services_of(self, endpoint):
        return {
            name for name, by_port in self.endpoints.items() if any(endpoint in found for found in by_port.values())
        }

    def pod_names(self):
        return {
            name: f"{name}.{pod['spec']['subdomain']}" for name, pod in self.pods.items() if "subdomain" in pod["spec"]
        }

    def names(self):
        return [*self.services, *self.pod_names().values()]

    def targets(self):
        found = [target for name in self.workloads for target in self.pod_targets(name)]
        found += [target for name in self.services for target in self.service_targets(name)]
        # Skip Redis, which does not speak the stub's protocols.
        return [target for target in found if all(self.workloads[one.pod].listeners for one in target.endpoints)]

    def pod_targets(self, name):
        workload, spec = self.workloads[name], self.pods.get(name, {}).get("spec")
        declared = spec["containers"][0].get("ports", []) if spec else []
        for port, kind in (workload.listeners | {CLOSED_PORT: "tcp"}).items():
            endpoints = frozenset([Endpoint(name, port)])
            for address in workload.addresses:
                yield CallTarget(name, "pod address", kind, address, address, port, endpoints)
            for outer in (one["hostPort"] for one in declared if one["containerPort"] == port and "hostPort" in one):
                for address in self.nodes[spec["nodeName"]]:
                    yield CallTarget(name, "hostPort", kind, address, address, outer, endpoints)

    def service_targets(self, owner):
        """Yields the targets of a Service. A headless Service has none, because its addresses are those of its
        pods.
        """
        name = self.services[owner]["spec"].get("externalName", owner).split(".")[0]
        spec, balancer = self.services[name]["spec"], self.services[name]["status"]["loadBalancer"]
        if spec["clusterIP"] == "None":
            return
        routes = {
            "ClusterIP": spec["clusterIPs"],
            "external IP": spec.get("externalIPs", []),
            "load balancer": [one["ip"] for one in balancer.get("ingress", [])],
        }
        # Only Services with more than two ports are also called on an undefined port. Such packets may be
        # dropped, which is slow to observe.
        for port in spec["ports"] + [{"name": "", "port": CLOSED_PORT}] * (len(spec["ports"]) > 2):
            endpoints = frozenset(self.endpoints[name].get(port["name"], []))
            fallback = "http" if port.get("appProtocol") == "http" else "tcp"
            kind = next((self.workloads[one.pod].listeners.get(one.port, fallback) for one in endpoints), fallback)
            # A call by name differs from a call by address only in HTTP, through the Host header.
            if kind == "http":
                yield CallTarget(owner, "name", kind, owner, spec["clusterIP"], port["port"], endpoints, name)
            if owner != name:
                continue
            for route, addresses in routes.items():
                for address in addresses:
                    yield CallTarget(name, route, kind, address, address, port["port"], endpoints, name)
            if "nodePort" in port:
                for address in (address for addresses in self.nodes.values() for address in addresses):
                    yield CallTarget(name, "NodePort", kind, address, address, port["nodePort"], endpoints, name)
