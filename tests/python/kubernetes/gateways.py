"""Operates a Gateway as a workload: parameters, quotas, rollouts, evictions, TCP routes and backends outside the mesh.

Calls are denied by default. The definitions of the Gateway API are stubs, so this test needs no checkout.
"""

import json

from ..harness import until
from ..harness.report import TextChecks
from .cluster import APPLICATION, PATIENCE, manifest, workload
from .journey import gateway_definition

GROUP = "gateway.networking.k8s.io"
PARAMETERS = {"group": "mesh.weft", "kind": "GatewayParameters", "name": "edge"}
LISTENERS = [{"name": "http", "port": 80, "protocol": "HTTP"}, {"name": "db", "port": 5432, "protocol": "TCP"}]
CHALLENGE = "/.well-known/acme-challenge/token"
PODS = f"{GROUP}/gateway-name=edge"


def gateway(listeners=LISTENERS, **infrastructure):
    infrastructure["parametersRef"] = PARAMETERS
    spec = {"gatewayClassName": "weft", "listeners": listeners, "infrastructure": infrastructure}
    return manifest("Gateway", "edge", f"{GROUP}/v1", spec=spec)


def parameters(**spec):
    return manifest("GatewayParameters", "edge", "mesh.weft/v1alpha1", spec=spec)


def route(kind, name, port, backends=(), **rule):
    rule["backendRefs"] = [{"name": backend, "port": port} for backend in backends or [name]]
    return manifest(kind, name, f"{GROUP}/v1", spec={"parentRefs": [{"name": "edge"}], "rules": [rule]})


class Gateways(TextChecks):
    def __init__(self, cluster, report):
        self.cluster, self.report = cluster, report
        self.address = ""

    def field(self, name, path):
        return self.cluster.kubectl("shop", "get", name, "-o", f"jsonpath={path}", check=False)

    def conditions(self, name):
        return self.field(name, "{range ..conditions[*]}{.type}={.status} {.reason} {.message}; {end}")

    def get(self, path):
        return self.cluster.get_from("node1", f"{self.address}{path}")

    def greeting(self):
        return self.cluster.on("node1", "/usr/bin/python3", APPLICATION, "greeting", self.address)

    def install(self):
        cluster = self.cluster
        kinds = ("GatewayClass", "Gateway", "HTTPRoute", "TCPRoute")
        cluster.apply("default", *(gateway_definition(kind, GROUP) for kind in kinds))
        cluster.helm("install", "--create-namespace", "--set", "server.replicas=1")
        cluster.namespace("shop", "enabled")
        solver = workload("solver")
        solver[1]["spec"]["template"]["metadata"]["labels"]["acme.cert-manager.io/http01-solver"] = "true"
        outside = workload("old", metadata={"labels": {"app": "old", "weft/mesh": "disabled"}})
        cluster.apply("shop", *workload("db", "node2"), *solver, *outside)
        cluster.rolled_out("shop", "deployment/db", "deployment/solver", "deployment/old")

    def deploy(self):
        cluster = self.cluster
        hard = {"requests.cpu": "2", "requests.memory": "2Gi", "limits.cpu": "2", "limits.memory": "2Gi"}
        cluster.apply("shop", manifest("ResourceQuota", "team", spec={"hard": hard}))
        until(lambda: "2Gi" in self.field("quota/team", "{.status.hard}"))
        cluster.apply("shop", parameters(replicas=2, service={"annotations": {"team": "shop"}}), gateway())
        self.soon(
            "a Gateway gets its replicas in a namespace with a quota",
            lambda: "ready=" + self.field("deployment/weft-edge", "{.status.readyReplicas}"),
            "ready=2",
        )
        cluster.kubectl("shop", "wait", "--for=condition=Programmed", "gateway/edge", PATIENCE)
        self.address = self.field("gateway/edge", "{.status.addresses[0].value}")
        self.now("and its Service's annotations", self.field("service/weft-edge", "{.metadata.annotations}"), "shop")
        self.now("a TCP listener without a route is closed", self.greeting(), "ConnectionRefusedError")
        self.now("the class lists its features", self.field("gatewayclass/weft", "{.status}"), "GRPCRoute")

    def routes(self):
        cluster = self.cluster
        cluster.apply(
            "shop",
            route("HTTPRoute", "db", 80),
            route("TCPRoute", "db", 5432),
            route("HTTPRoute", "old", 80, matches=[{"path": {"value": "/old"}}]),
            route("HTTPRoute", "solver", 80, matches=[{"path": {"type": "Exact", "value": CHALLENGE}}]),
        )
        self.soon("a backend outside the mesh needs no intention", lambda: self.get("/old"), "old-")
        self.soon("nor does cert-manager's solver", lambda: self.get(CHALLENGE), "solver-")
        self.soon("but a backend in the mesh does", lambda: self.get("/"), "403 intention.")
        self.report.check("also behind a TCPRoute", "hello" in self.greeting(), False)
        cluster.weft("intention", "create", "-allow", "edge", "db")
        self.soon("with an intention, the HTTPRoute works", lambda: self.get("/"), "db-")
        self.soon("and the TCPRoute", self.greeting, "hello")
        self.soon(
            "weft explain agrees",
            lambda: self.get("/") and cluster.weft("explain", "call", "edge", "db", check=False),
            "is a gateway and needs no upstream",
        )
        self.report.soon("and weft check", cluster.failed_checks, [])

    def invalid_input(self):
        cluster = self.cluster
        cluster.apply("shop", route("TCPRoute", "db", 5432, ["db", "missing"]))
        self.soon("a TCPRoute reports a missing backend", lambda: self.conditions("tcproute/db"), "BackendNotFound")
        self.report.soon("whose share of the connections fails", lambda: "hello" in self.greeting(), False)
        self.soon("while the other backend keeps its share", self.greeting, "hello")
        cluster.apply("shop", route("TCPRoute", "db", 5432, ["old"]))
        more = [*LISTENERS, {"name": "new", "port": 81, "protocol": "HTTP"}]
        cluster.apply("shop", parameters(replicas=2, tolerations=[{"operator": "Exists"}]), gateway(more))
        self.soon("a Gateway may not set tolerations", lambda: self.conditions("gateway/edge"), "spec.tolerations")
        self.soon("an Event names the field too", lambda: cluster.events("shop"), "spec.tolerations")
        self.now("the Gateway keeps serving", self.get("/"), "db-")
        pod = cluster.pods("shop", PODS)[0]["status"]["podIP"]
        self.now("and opens no port", cluster.get_from("node1", f"{pod}:81/"), "ConnectionRefusedError")
        cluster.apply("shop", gateway(), parameters(replicas=2, service={"loadBalancerSourceRanges": ["all"]}))
        self.soon(
            "a value that Kubernetes rejects is reported",
            lambda: self.conditions("gateway/edge").lower(),
            "loadbalancersourceranges",
        )
        cluster.apply("shop", parameters(replicas=2))
        self.soon("until it is corrected", lambda: self.conditions("gateway/edge"), "Programmed=True")
        self.now("a TCPRoute reaches a backend outside the mesh", self.greeting(), "hello")

    def roll(self):
        cluster = self.cluster
        cluster.kubectl("shop", "scale", "deployment/weft-edge", "--replicas=1")
        with (
            cluster.meanwhile("node1", "keep_requesting", self.address) as kept_alive,
            cluster.meanwhile("node2", "keep_calling", "", self.address) as reconnected,
        ):
            before = [f"pod/{pod['metadata']['name']}" for pod in cluster.pods("shop", PODS)]
            cluster.apply("shop", gateway(labels={"revision": "2"}))
            cluster.kubectl("shop", "wait", "--for=delete", *before, PATIENCE)
        self.report.check("a rollout fails no request on kept-alive connections", kept_alive, ["enough calls"])
        self.report.check("nor on new connections", reconnected, ["enough calls"])
        self.report.check("and keeps a manual scale", self.field("deployment/weft-edge", "{.spec.replicas}"), "1")

    def evict(self):
        name = self.cluster.pods("shop", PODS)[0]["metadata"]["name"]
        eviction = manifest("Eviction", name, "policy/v1", deleteOptions={"dryRun": ["All"]})
        path = f"/api/v1/namespaces/shop/pods/{name}/eviction"
        return self.cluster.kubectl("shop", "create", "--raw", path, "-f", "-", text=json.dumps(eviction), check=False)

    def budget(self):
        self.report.check("a Gateway has a budget", self.field("pdb/weft-edge", "{.spec.maxUnavailable}"), "1")
        self.soon("which allows evicting the only replica", self.evict, "Success")
        selector = {"matchLabels": {"revision": "2"}}
        self.cluster.apply(
            "shop",
            manifest("PodDisruptionBudget", "own", "policy/v1", spec={"maxUnavailable": 1, "selector": selector}),
        )
        self.soon("a user's budget replaces it", lambda: self.field("pdb/weft-edge", "{.kind}"), "NotFound")
        self.soon("so that evictions still work", self.evict, "Success")

    def run(self):
        for step in (self.install, self.deploy, self.routes, self.invalid_input, self.roll, self.budget):
            step()
