"""Tests config entries and denials per pod port, and calls that must not depend on servers or on a selector."""

import time

from .cluster import manifest, resource, workload
from .journey import CLOSED, DENIED_REQUEST, Journey

# Longer than the delay after which a proxy closes its connections to a service that has disappeared.
PAST_THE_DRAIN_SECONDS = 35


class Ports(Journey):
    """Tests with two Services that select the same pod.

    `db` has an HTTP port and a server-first TCP port. `members` is headless and has no ports.
    """

    def run(self):
        cluster = self.cluster
        cluster.namespace("shop", "enabled")
        members = manifest("Service", "members", spec={"clusterIP": "None", "selector": {"app": "db"}})
        cluster.apply(
            "shop",
            *workload("web", "node1"),
            *workload("db", "node2"),
            members,
            resource("ServiceDefaults", "db", protocol="http"),
        )
        cluster.rolled_out("shop", "deployment/web", "deployment/db")
        for step in (self.protocols, self.selector, self.without_servers):
            step()

    def intention(self, destination, source="web", **rule):
        self.cluster.apply(
            "shop",
            resource(
                "ServiceIntentions", destination, destination={"name": destination}, sources=[{"name": source, **rule}]
            ),
        )

    def service(self, name, app):
        self.cluster.apply(
            "shop", manifest("Service", name, spec={"selector": {"app": app}, "ports": [{"port": 5432}]})
        )
        self.intention(name, action="allow")

    def protocols(self):
        cluster, pod = self.cluster, self.cluster.address("db")
        self.soon("the first port has the service's protocol", lambda: cluster.get("web", "db/"), DENIED_REQUEST)
        self.intention("members", "*", action="allow")
        self.soon(
            "a headless Service without ports opens the pod's address",
            lambda: cluster.get("web", f"{pod}:8000/private"),
            ":8000/",
        )
        self.now("but not its other Service", cluster.get("web", "db/"), DENIED_REQUEST)
        self.intention("db", permissions=[{"action": "allow", "http": {"pathPrefix": "/public"}}])
        self.soon(
            "permissions come before a wildcard for another name",
            lambda: cluster.get("web", f"{pod}:8000/private"),
            DENIED_REQUEST,
        )
        self.now("and allow their paths at the pod's address", cluster.get("web", f"{pod}:8000/public"), ":8000/")
        self.now("they open no TCP port", cluster.get("web", f"{pod}:8001/public"), CLOSED)
        self.intention("db", action="allow")
        self.soon("the second port stays TCP", lambda: cluster.run("web", "greeting", "db"), "hello")
        self.now(
            "also for a caller that takes its instances from the catalog",
            cluster.run("web", "greeting", "db.virtual.consul"),
            "hello",
        )

    def selector(self):
        self.service("active", "db")
        self.soon("a new Service is called", lambda: self.cluster.run("web", "greeting", "active"), "hello")
        with self.cluster.meanwhile("web", "keep_calling", "active") as printed:
            self.service("active", "none")
            time.sleep(PAST_THE_DRAIN_SECONDS)
        self.report.check("its connection outlasts a change of the selector", printed, ["enough calls"])

    def without_servers(self):
        cluster = self.cluster
        self.service("redirected", "none")
        cluster.apply("shop", resource("ServiceResolver", "redirected", redirect={"service": "target"}))
        for name in ("target", "unused", "last"):
            self.service(name, "db")
        self.soon("the nodes have all Services", lambda: cluster.run("web", "greeting", "last"), "hello")
        cluster.kubectl("weft", "scale", "statefulset/weft-server", "--replicas=0")
        cluster.kubectl("weft", "wait", "--for=delete", "pod/weft-server-0", "--timeout=120s")
        for name in ("unused", "redirected"):
            self.now(f"without servers, the first call to {name} works", cluster.run("web", "greeting", name), "hello")
