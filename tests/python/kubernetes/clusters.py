"""Follows the guide "Connect Kubernetes clusters" with two clusters that have the same node, pod and Service addresses.

The hosts `control` of the clusters are joined by one link. Each host acts as its cluster's load balancer, and forwards
only port 443 of its address on that link, so calls can pass only through the gateways.
"""

import base64
import json
import subprocess

from ..harness.report import TextChecks
from .cluster import NODES, PATIENCE, KubeCluster, guide_blocks, manifest, resource, workload

BALANCERS = {"east": "198.51.100.1", "west": "198.51.100.2"}
PODS = "weft/gateway-kind=mesh-gateway"
ORDERS = "orders.virtual.shop.ns.east.peer.consul/"
RULES = """table ip balancer {{
  set senders {{
    type ipv4_addr
    flags interval
  }}
  chain prerouting {{
    type nat hook prerouting priority dstnat
    iifname wan tcp dport 443 dnat to {node}:{port}
  }}
  chain forward {{
    type filter hook forward priority filter
    iifname wan ct state new ct status & dnat == 0 drop
    oifname wan ct state new ip saddr != @senders drop
  }}
  chain postrouting {{
    type nat hook postrouting priority srcnat
    oifname wan masquerade
    iifname wan masquerade
  }}
}}"""


class Clusters(TextChecks):
    def __init__(self, cluster, report):
        self.report = report
        (cluster.folder / "west").mkdir()
        self.east, self.west = cluster, KubeCluster(cluster.folder / "west", cluster.program)
        self.clusters = {"east": self.east, "west": self.west}
        blocks = guide_blocks("kubernetes-clusters.md")
        self.values, self.modes, self.acceptor, self.dialer, self.export, self.failover = blocks

    def install(self):
        east, west = ((cluster.dir / "pid").read_text().strip() for cluster in self.clusters.values())
        link = ["ip", "link", "add", "wan", "netns", east, "type", "veth", "peer", "name", "wan", "netns", west]
        subprocess.run(link, check=True)
        for name, cluster in self.clusters.items():
            cluster.on("control", "ip", "address", "add", f"{BALANCERS[name]}/24", "dev", "wan", check=True)
            cluster.on("control", "ip", "link", "set", "wan", "up", check=True)
            cluster.helm("install", "--create-namespace", "--set", "server.replicas=1,namespaces=true")
            # Helm would wait for the load balancer, which this test provides later.
            cluster.upgrade_with(self.values, "--wait=hookOnly")
            cluster.namespace("shop", "enabled")
        self.east.apply("shop", *workload("orders", "node2"))
        self.west.apply("shop", *workload("web", "node1"), *workload("mail", "node2"))
        for cluster in self.clusters.values():
            cluster.rolled_out("weft", "deployment/weft-mesh-gateway")
            cluster.kubectl("shop", "wait", "--for=condition=Available", "deployments", "--all", PATIENCE)

    def add_load_balancer(self, name):
        cluster, service = self.clusters[name], "service/weft-mesh-gateway"
        port = cluster.kubectl("weft", "get", service, "-o", "jsonpath={.spec.ports[0].nodePort}")
        cluster.on("control", "nft", "-f", "-", text=RULES.format(node=NODES["node1"], port=port), check=True)
        status = json.dumps({"status": {"loadBalancer": {"ingress": [{"ip": BALANCERS[name]}]}}})
        cluster.kubectl("weft", "patch", service, "--subresource=status", "-p", status)

    def allow_only_gateways(self):
        """Lets only the gateways' current pods connect to the other cluster, as a network policy would."""
        for cluster in self.clusters.values():
            addresses = ", ".join(pod["status"]["podIP"] for pod in cluster.pods("weft", PODS))
            self.set_senders(cluster, addresses)

    def set_senders(self, cluster, addresses):
        commands = f"flush set ip balancer senders\nadd element ip balancer senders {{ {addresses} }}"
        cluster.on("control", "nft", "-f", "-", text=commands, check=True)

    def token(self):
        encoded = self.east.kubectl(
            "weft", "get", "secret/peering-token", "--ignore-not-found", "-o", "jsonpath={.data.data}"
        )
        return base64.b64decode(encoded).decode()

    def peer(self):
        """Applies all resources before the load balancers exist, as a GitOps tool does."""
        east, west = self.east, self.west
        self.soon("a gateway without a load balancer is reported", lambda: east.events("weft"), "NoAddress")
        for cluster in self.clusters.values():
            cluster.apply_ready(self.modes)
        east.kubectl("weft", "apply", "-f", "-", text=self.acceptor)
        for name in self.clusters:
            self.add_load_balancer(name)
        self.allow_only_gateways()
        self.soon(
            "the token names the load balancer", lambda: base64.b64decode(self.token()), f"{BALANCERS['east']}:443"
        )
        west.apply("weft", manifest("Secret", "peering-token", stringData={"data": self.token()}))
        west.apply_ready(self.dialer)
        self.soon("the servers peer through the gateways", lambda: west.weft("peering", "list"), "ACTIVE")

    def calls(self):
        east, west = self.east, self.west
        east.apply_ready(self.export)
        self.soon("a pod calls a service of the other cluster", lambda: west.get("web", ORDERS), "orders-")
        self.now("a caller without an intention is denied", west.get("mail", ORDERS), "failed: closed")
        exported = {"name": "web", "namespace": "shop", "consumers": [{"peer": "east"}]}
        west.apply("weft", resource("ExportedServices", "default", services=[exported]))
        source = {"name": "orders", "peer": "east", "action": "allow"}
        west.apply("shop", resource("ServiceIntentions", "web", destination={"name": "web"}, sources=[source]))
        back = "web.virtual.shop.ns.west.peer.consul/"
        self.soon("calls also work in the other direction", lambda: east.get("orders", back), "web-")
        for name, cluster in self.clusters.items():
            self.report.soon(f"weft check finds no failure in {name}", cluster.failed_checks, [])

    def fail_over(self):
        self.west.apply("shop", *workload("orders", replicas=0))
        self.west.apply_ready(self.failover)
        self.soon("a Service without pods fails over to the peer", lambda: self.west.get("web", "orders/"), "orders-")

    def routes(self):
        match = {"http": {"pathPrefix": "/old"}}
        self.east.apply(
            "shop",
            resource("ServiceDefaults", "orders", protocol="http"),
            resource("ServiceRouter", "orders", routes=[{"match": match, "destination": {"prefixRewrite": "/new"}}]),
        )
        self.soon("the routes of an exported service apply", lambda: self.west.get("web", f"{ORDERS}old"), ":8000/new")

    def roll(self):
        before = {cluster: cluster.pods("weft", PODS) for cluster in self.clusters.values()}
        with self.west.meanwhile("web", "keep_calling", "", ORDERS) as printed:
            for cluster in before:
                self.set_senders(cluster, "10.244.0.0/16")
                cluster.kubectl("weft", "rollout", "restart", "deployment/weft-mesh-gateway")
            for cluster, pods in before.items():
                cluster.kubectl(
                    "weft", "wait", "--for=delete", *(f"pod/{pod['metadata']['name']}" for pod in pods), PATIENCE
                )
        self.report.check("a rollout of both gateways fails no request", printed, ["enough calls"])
        self.soon("and the peering stays active", lambda: self.west.weft("peering", "list"), "ACTIVE")

    def end_peering(self):
        self.west.kubectl("weft", "delete", "peeringdialer/east")
        self.soon("deleting the dialer ends the calls", lambda: self.west.get("web", ORDERS), "failed")

    def run(self):
        try:
            self.west.start()
            for step in (self.install, self.peer, self.calls, self.fail_over, self.roll, self.routes, self.end_peering):
                step()
                if self.report.failed:
                    self.west.print_state()
                    return
        finally:
            self.west.script("down")
