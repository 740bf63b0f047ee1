"""Makes everyday changes under continuous traffic, first without weft and then with weft. No request may fail.

With weft, each change is also made while the agent of the calling or the called node is paused.
"""

import contextlib
import json
import time

from ..harness import until
from ..harness.report import TextChecks
from .cluster import PATIENCE, manifest, resource, workload

CALLER, CALLED = "node1", "node2"
PAUSE_SECONDS = 4


class Changes(TextChecks):
    """`web` calls the Service `live`, which selects `blue` or `green`, and the Service `api`."""

    def __init__(self, cluster, report):
        self.cluster, self.report = cluster, report
        self.colours = ["blue", "green"]
        self.setting = "without weft"
        self.revision = 0

    def steps(self):
        return [
            self.deploy,
            self.without_weft,
            self.install,
            self.labels,
            self.with_weft,
            self.silent_node,
            self.upgrades,
        ]

    def deploy(self):
        cluster = self.cluster
        cluster.namespace("shop")
        account, deployment, service = workload("api", replicas=2)
        spec = deployment["spec"]["template"]["spec"]
        # As production workloads do, keep serving until kube-proxy has removed the pod.
        spec["containers"][0]["lifecycle"] = {"preStop": {"sleep": {"seconds": 5}}}
        preference = {"matchFields": [{"key": "metadata.name", "operator": "In", "values": [CALLED]}]}
        preferred = [{"weight": 100, "preference": preference}]
        spec["affinity"] = {"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": preferred}}
        budget = {"maxUnavailable": 1, "selector": {"matchLabels": {"app": "api"}}}
        live = {"selector": {"app": "blue"}, "ports": [{"name": "http", "port": 80, "targetPort": 8000}]}
        cluster.apply(
            "shop",
            *workload("web", CALLER),
            *workload("blue", CALLER),
            *workload("green", CALLED),
            *(account, deployment, service),
            manifest("PodDisruptionBudget", "api", "policy/v1", spec=budget),
            manifest("Service", "live", spec=live),
        )
        cluster.rolled_out("shop", *(f"deployment/{name}" for name in ("web", "blue", "green", "api")))
        for name in ("live", "api"):
            until(lambda name=name: ":8000/" in cluster.get("web", f"{name}/"))

    def install(self):
        cluster = self.cluster
        cluster.helm("install", "--create-namespace", "--set", "server.replicas=1,namespaces=true")
        sources = [{"name": "web", "action": "allow"}]
        cluster.apply("shop", resource("ServiceIntentions", "all", destination={"name": "*"}, sources=sources))
        cluster.kubectl("shop", "wait", "--for=condition=Synced", "serviceintentions/all", PATIENCE)
        self.setting = "with weft"

    def check(self, name, url, change, paused=None):
        """Checks that no request to `url` fails. `change` starts a change, and returns a function that awaits it."""
        with self.cluster.meanwhile("web", "keep_calling", "", url) as printed:
            with self.cluster.paused_agent(paused) if paused else contextlib.nullcontext():
                wait = change()
                time.sleep(PAUSE_SECONDS if paused else 1)
            wait()
        self.report.check(f"no request fails: {name}, {self.described(paused)}", printed, ["enough calls"])

    def described(self, paused):
        return f"{self.setting}, the agent of {paused} paused" if paused else self.setting

    def without_weft(self):
        self.check("a new selector", "live/", self.switch)
        self.check("a rolling update", "api/", self.roll)
        self.check("a node drain", "api/", self.drain)
        self.scale_to_zero()

    def with_weft(self):
        # The pod of the paused node is selected, deselected, and selected while its caller's node is paused.
        for paused in (None, CALLED, CALLED, CALLER, CALLER):
            self.check("a new selector", "live/", self.switch, paused)
        for paused in (None, CALLED, CALLER):
            self.check("a rolling update", "api/", self.roll, paused)
        for paused in (None, CALLER):
            self.check("a node drain", "api/", self.drain, paused)
        for paused in (None, CALLED, CALLER):
            self.scale_to_zero(paused)

    def upgrades(self):
        for paused in (None, CALLED, CALLER):
            self.check("an upgrade of weft", "api/", self.upgrade, paused)

    def upgrade(self):
        """Replaces all pods of weft. The scenario `upgrade` starts from an earlier release instead."""
        self.revision += 1
        values = f"podAnnotations.revision=r{self.revision}"
        self.cluster.helm("upgrade", "--reuse-values", "--set", values, "--wait=hookOnly")
        workloads = (
            "statefulset/weft-server",
            "deployment/weft-controller",
            "daemonset/weft-agent",
            "daemonset/weft-proxy",
        )
        return lambda: self.cluster.rolled_out("weft", *workloads)

    def labels(self):
        for paused in (CALLED, CALLER):
            for value in ("enabled", "disabled"):
                self.check(f"the label {value}", "green/", lambda value=value: self.label(value), paused)
        self.check("the label enabled", "green/", lambda: self.label("enabled"))

    def records(self):
        """Returns the mesh settings in the records of the pods in `shop`."""
        lines = self.cluster.weft("kv", "get", "-recurse", "weft/kubernetes/clusters/kubernetes/nodes/").splitlines()
        records = [json.loads(line.partition(":")[2]) for line in lines]
        return [one.get("NamespacedMesh") or one["Mesh"] for one in records if one["Name"].startswith("shop/")]

    def label(self, value):
        def has_ended(mesh):
            if value == "enabled":
                return mesh and not mesh["IsPermissive"]
            return not mesh or mesh.get("IsDraining")

        def wait():
            until(lambda: all(map(has_ended, self.records())))
            outside = f"{self.cluster.address('green')}:8001/"
            until(lambda: ":8001/" in self.cluster.get_from(CALLER, outside), value != "enabled")

        self.cluster.kubectl("shop", "label", "--overwrite", "namespace", "shop", f"weft/mesh={value}")
        return wait

    def switch(self):
        self.colours.reverse()
        patch = json.dumps({"spec": {"selector": {"app": self.colours[0]}}})
        self.cluster.kubectl("shop", "patch", "service", "live", "-p", patch)

        def wait():
            until(lambda: self.cluster.get("web", "live/").startswith(self.colours[0]))
            if self.setting == "with weft":
                until(lambda: json.dumps(self.records()).count('"shop/live"'), 1)

        return wait

    def api_settled(self):
        self.cluster.rolled_out("shop", "deployment/api")
        until(lambda: len(self.cluster.kubectl("shop", "get", "pods", "-l", "app=api", "-o", "name").split()), 2)

    def roll(self):
        self.cluster.kubectl("shop", "rollout", "restart", "deployment/api")
        return self.api_settled

    def drain(self):
        node = self.cluster.pods("shop", "app=api")[0]["spec"]["nodeName"]
        self.cluster.kubectl("shop", "cordon", node)
        first = self.cluster.pods("shop", "app=api")[0]["metadata"]["name"]
        eviction = json.dumps(manifest("Eviction", first, "policy/v1"))
        path = f"/api/v1/namespaces/shop/pods/{first}/eviction"
        self.cluster.kubectl("shop", "create", "--raw", path, "-f", "-", text=eviction)

        def wait():
            self.cluster.kubectl("shop", "drain", node, "--pod-selector=app=api", PATIENCE)
            self.api_settled()
            self.cluster.kubectl("shop", "uncordon", node)

        return wait

    def scale_to_zero(self, paused=None):
        """Calls fail while there is no pod, so traffic starts once kube-proxy routes to the first pod again."""
        cluster = self.cluster
        cluster.kubectl("shop", "scale", "deployment/api", "--replicas=0")
        cluster.kubectl("shop", "wait", "--for=delete", "pods", "-l", "app=api", PATIENCE)
        address = cluster.kubectl("shop", "get", "service/api", "-o", "jsonpath={.spec.clusterIP}")

        def kube_proxy_refuses():
            return "Refused" in cluster.get_from(CALLER, f"{address}/")

        until(kube_proxy_refuses)
        self.now(f"a Service without pods refuses calls, {self.setting}", cluster.get("web", "api/"), "Refused")
        # A pod cannot start while the agent of its own node is paused.
        with cluster.paused_agent(paused) if paused == CALLER else contextlib.nullcontext():
            cluster.kubectl("shop", "scale", "deployment/api", "--replicas=1")
            cluster.rolled_out("shop", "deployment/api")
            until(kube_proxy_refuses, False)
            name = f"the first call after scaling up from zero succeeds, {self.described(paused)}"
            self.now(name, cluster.get("web", "api/"), ":8000/")

        def scale():
            cluster.kubectl("shop", "scale", "deployment/api", "--replicas=2")
            return self.api_settled

        self.check("scaling up", "api/", scale, paused)

    def silent_node(self):
        cluster = self.cluster
        if self.colours[0] == "green":
            self.switch()()
        with cluster.paused_agent(CALLED):
            wait = self.switch()
            self.soon("a node that does not acknowledge is reported", lambda: cluster.events("shop"), "NotAcknowledged")
        wait()
