"""Tests operator tasks on a running mesh of pods: waiting for changes, tap, explain, metrics and backups."""

import json
import subprocess

from ..harness import until
from .cluster import NODES, manifest, pod_spec
from .journey import CLOSED, Journey

NAMESPACE = "office"
METRICS_PORT = 20200


def pod(name, node):
    return [
        manifest("ServiceAccount", name),
        manifest("Pod", name, metadata={"labels": {"app": name}}, spec=pod_spec(name, node)),
    ]


def service(name, *ports):
    return manifest("Service", name, spec={"selector": {"app": "archive"}, "ports": ports})


class Operation(Journey):
    """Operator tasks for a chart that is installed with `metrics.enabled=true`.

    The pod `archive` has two Services, and nothing listens on its port 8009.
    """

    def run(self):
        cluster = self.cluster
        cluster.namespace(NAMESPACE, "enabled")
        pages = service("pages", {"port": 80, "targetPort": 8000, "appProtocol": "http"})
        files = service(
            "files",
            {"name": "open", "port": 80, "targetPort": 8001},
            {"name": "unused", "port": 81, "targetPort": 8009},
        )
        cluster.apply(NAMESPACE, pages, files, *pod("clerk", "node1"), *pod("archive", "node2"))
        cluster.kubectl(NAMESPACE, "wait", "--for=condition=Ready", "pods", "--all", "--timeout=400s")
        for step in (self.wait, self.tap, self.explain, self.audit, self.metrics, self.firewall_reload, self.snapshots):
            step()
        cluster.kubectl(NAMESPACE, "delete", "namespace", NAMESPACE)

    def call(self, url):
        return self.cluster.get("clerk", url, NAMESPACE)

    def in_server(self, *arguments):
        return self.cluster.command(
            "control", "kubectl", "-n", "weft", "exec", "-i", "weft-server-0", "--", "/weft", *arguments
        )

    def allow(self, name):
        return json.loads(self.cluster.weft("intention", "create", "-wait=60s", "-o", "json", "-allow", "clerk", name))[
            "proxies"
        ]

    def wait(self):
        self.soon("a new pod is denied", lambda: self.call("pages/"), "403")
        proxies = self.allow("pages")
        self.report.check("-wait sees the proxies of pods", (proxies["current"] > 0, proxies["behind"]), (True, []))
        self.now("and the next call passes", self.call("pages/"), ":8000/")

    def tap(self):
        with subprocess.Popen(
            self.in_server("tap", "pages", "-limit=1"),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        ) as tap:
            try:
                until(lambda: self.call("pages/tapped") and tap.poll() is not None)
            finally:
                tap.kill()
            self.is_complete("tap shows a pod's request", tap.stdout.read(), "/tapped")

    def is_complete(self, name, printed, text):
        self.now(name, printed, text)
        self.report.check("and misses no node", [line for line in printed.splitlines() if "not reported" in line], [])

    def explained(self, destination):
        address = self.cluster.address("archive", NAMESPACE)
        self.call(destination.replace(f"{NAMESPACE}/archive", address))
        return self.cluster.weft("explain", "call", f"{NAMESPACE}/clerk", destination, check=False)

    def explain(self):
        address = self.cluster.address("archive", NAMESPACE)
        for destination, text in {
            f"pages.{NAMESPACE}.svc.cluster.local:80": "gets responses",
            f"{NAMESPACE}/archive:8000": "clerk => pages allows",
            f"{NAMESPACE}/archive:8001": "-allow clerk files",
            f"{address}:5432": "-allow clerk archive",
            "files:80": "-allow clerk files",
            "files:82": "has only the TCP ports [80, 81]",
        }.items():
            self.soon(f"explain call {destination}", lambda to=destination: self.explained(to), text)
        self.allow("files")
        self.soon(
            "explain finds the port without a listener", lambda: self.explained("files:81"), "proxy.no_application"
        )
        for destination in ("files:80", f"{address}:8001"):
            self.soon(
                f"while {destination} works",
                lambda to=destination: self.explained(to),
                "a connection has reached the application",
            )
        self.cluster.weft("intention", "delete", "-wait=60s", "clerk", "files")

    def audit(self):
        cluster = self.cluster
        entry = {
            "Kind": "service-intentions",
            "Name": "files",
            "Meta": {"weft-mode": "audit"},
            "Sources": [{"Name": "clerk", "Action": "deny"}],
        }
        self.now("a deleted intention is gone after -wait", self.call("files/"), CLOSED)
        cluster.weft("config", "write", "-wait=60s", "-", text=json.dumps(entry))
        self.now("an audited call passes", self.call("files/"), ":8001/")
        until(lambda: "clerk" in cluster.weft("intention", "audit"))
        self.is_complete("intention audit lists it", cluster.weft("intention", "audit"), "files")

    def metrics(self):
        cluster = self.cluster
        server = cluster.pods("weft", "app.kubernetes.io/name=weft-server")[0]["status"]["podIP"]
        self.report.check(
            "a pod scrapes the metrics of a node's proxy",
            'destination="pages"' in self.call(f"{NODES['node2']}:{METRICS_PORT}/metrics"),
            True,
        )
        self.report.check(
            "and of a server", "weft_raft_is_leader" in self.call(f"{server}:{METRICS_PORT}/metrics"), True
        )

    def firewall_reload(self):
        cluster = self.cluster
        table = next(
            line for line in cluster.on("node2", "nft", "list", "tables").splitlines() if "weft_probes" in line
        )
        for verb in ("delete", "flush"):
            cluster.on("node2", "nft", f"{verb} {table}", check=True)
            self.soon(
                f"the rules for probes return after nft {verb}",
                lambda: cluster.on("node2", "nft", f"list {table}"),
                "snat",
            )
        self.soon(
            "which the helper logs",
            lambda: cluster.kubectl("weft", "logs", "-l", "app.kubernetes.io/name=weft-proxy", "-c", "capture"),
            "restored the rules",
        )

    def snapshots(self):
        def snapshot(verb, archive=b""):
            return subprocess.run(
                self.in_server("snapshot", verb, "-"), input=archive, stdout=subprocess.PIPE, timeout=120, check=True
            ).stdout

        cluster = self.cluster
        cluster.weft("kv", "put", "office/color", "red")
        archive = snapshot("save")
        cluster.weft("kv", "put", "office/color", "blue")
        self.now("a snapshot leaves a server's pod through standard output", snapshot("inspect", archive), "Index")
        snapshot("restore", archive)
        self.now("and returns through standard input", cluster.weft("kv", "get", "office/color"), "red")
        self.soon("pods call as before", lambda: self.call("pages/"), ":8000/")
