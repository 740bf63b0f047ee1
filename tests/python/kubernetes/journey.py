"""Follows the Kubernetes guide from `helm install` to `helm uninstall`. These steps run by default."""

import time

from ..harness import last_result
from ..harness.report import TextChecks
from .cluster import (
    APPLICATION,
    NODES,
    PATIENCE,
    manifest,
    pod_spec,
    resource,
    workload,
)

# The error when a proxy accepts the connection and closes it without a response.
CLOSED = "failed: closed"
DENIED_REQUEST = "failed: 403 intention."


def gateway_definition(kind, group):
    """Returns a stub for a Gateway API CRD, without defaults or validation. No package provides the real CRDs."""
    plural = kind.lower() + ("es" if kind.endswith("s") else "s")
    version = {
        "name": "v1",
        "served": True,
        "storage": True,
        "subresources": {"status": {}},
        "schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}},
    }
    spec = {
        "group": group,
        "scope": "Cluster" if kind == "GatewayClass" else "Namespaced",
        "names": {"kind": kind, "plural": plural},
        "versions": [version],
    }
    return manifest(
        "CustomResourceDefinition",
        f"{plural}.{group}",
        "apiextensions.k8s.io/v1",
        {"annotations": {"api-approved.kubernetes.io": "unapproved, for tests"}},
        spec=spec,
    )


class Journey(TextChecks):
    def __init__(self, cluster, report):
        self.cluster, self.report = cluster, report

    def install(self):
        cluster = self.cluster
        cluster.namespace("shop")
        cluster.apply(
            "shop",
            *workload("web", "node1"),
            *workload("db", "node2", service_type="NodePort"),
            *workload("api", replicas=2),
        )
        cluster.namespace("plain")
        cluster.apply("plain", *workload("mail", "node1"))
        cluster.namespace("staging")
        cluster.apply("staging", *workload("web", "node2"))
        began = time.monotonic()
        cluster.helm("install", "--create-namespace", "--set", "sync.toWeft=true,sync.toKubernetes=true")
        print(f"      helm install took {time.monotonic() - began:.0f} s", flush=True)
        cluster.rolled_out("shop", "deployment/web", "deployment/db", "deployment/api")
        cluster.rolled_out("plain", "deployment/mail")

    def label(self):
        cluster = self.cluster
        self.soon("before the label, pods call as always", lambda: cluster.get("web", "db/"), "db-")
        with cluster.meanwhile("web", "keep_calling", "db") as printed:
            cluster.kubectl("shop", "label", "namespace", "shop", "weft/mesh=enabled")
            self.soon("after it, a call is denied", lambda: cluster.get("web", "db/"), CLOSED)
            self.soon(
                "for lack of an intention",
                lambda: cluster.get("web", "db/") and cluster.weft("explain", "call", "web", "db", check=False),
                "intention.default",
            )
            self.now(
                "also by the name and port that were called",
                cluster.weft("explain", "call", "web", "db.shop.svc:80", check=False),
                "-allow web db",
            )
            cluster.weft("intention", "create", "-allow", "web", "db")
            self.soon("and passes once it is allowed", lambda: cluster.get("web", "db/"), "db-")
        self.report.check("the label ends no open connection", printed, ["enough calls"])

    def calls(self):
        cluster, db = self.cluster, self.cluster.address("db")
        cluster.apply(
            "shop",
            resource(
                "ServiceIntentions",
                "api",
                destination={"name": "api"},
                sources=[{"name": name, "action": "allow"} for name in ("web", "api", "batch")],
            ),
        )
        cluster.kubectl("shop", "wait", "--for=condition=Synced", "serviceintentions/api", PATIENCE)
        with cluster.meanwhile("node1", "listen", "meshed-text", "plain-text") as printed:
            for target in ("db", "db.virtual.consul", f"{db}:8000", f"{db}:8001", "api"):
                self.soon(
                    f"a call to {target}", lambda to=target: cluster.get("web", f"{to}/meshed-text"), "/meshed-text"
                )
            self.now("a call to a pod outside the mesh", cluster.get("web", "mail.plain/plain-text"), "/plain-text")
        self.report.check("only that call is in clear text", printed, ["plain-text"])
        pods = ["shop/" + cluster.pods("shop", f"app={name}")[0]["metadata"]["name"] for name in ("web", "db")]
        self.soon(
            "weft explain knows pods",
            lambda: cluster.get("web", "db/") and cluster.weft("explain", "call", *pods, check=False),
            "a connection has reached the application",
        )
        self.now("a further port, where the server speaks first", cluster.run("web", "greeting", "db"), "hello")
        self.report.check(
            "a pod calls its own Service", [":8000/" in cluster.get("api", "api/") for _ in range(4)], [True] * 4
        )
        self.now("another account is refused", cluster.get("api", "db/"), CLOSED)
        self.now("so is a pod outside the mesh", cluster.get("mail", "db.shop/", "plain"), CLOSED)
        self.now("also at the pod's address", cluster.get("mail", f"{db}:8000/", "plain"), CLOSED)
        port = cluster.kubectl("shop", "get", "service", "db", "-o", "jsonpath={.spec.ports[0].nodePort}")
        for node, address in NODES.items():
            self.now(f"and at the port of {node}", cluster.get_from("vm", f"{address}:{port}/"), CLOSED)
        self.now("the node itself reaches only ports with a probe", cluster.get_from("node2", f"{db}:8001/"), CLOSED)
        job = {
            "backoffLimit": 0,
            "template": {"spec": pod_spec("batch", command=("get", "api/first")) | {"restartPolicy": "Never"}},
        }
        cluster.apply("shop", manifest("ServiceAccount", "batch"), manifest("Job", "batch", "batch/v1", spec=job))
        self.soon(
            "a Job's first call passes, and it ends", lambda: cluster.kubectl("shop", "get", "job", "batch"), "Complete"
        )
        self.report.check(
            "probes pass",
            [pod["status"]["containerStatuses"][0]["ready"] for pod in cluster.pods("shop", "app")],
            [True] * 4,
        )

    def namespaces(self):
        """Tests a second `web` in the namespace `staging`. That name is already taken in weft's `default`."""
        cluster = self.cluster
        cluster.rolled_out("staging", "deployment/web")
        own = cluster.pods("staging", "app=web")[0]["metadata"]["name"]
        cluster.kubectl("staging", "label", "namespace", "staging", "weft/mesh=enabled")
        cluster.apply(
            "staging",
            resource(
                "ServiceIntentions", "web", destination={"name": "web"}, sources=[{"name": "web", "action": "allow"}]
            ),
        )
        self.soon(
            "a second namespace with the same names joins", lambda: cluster.get("mail", "web.staging/", "plain"), CLOSED
        )
        for target in ("web", "web.virtual.consul"):
            self.soon(f"{target} is its own service", lambda to=target: cluster.get("web", f"{to}/", "staging"), own)
        self.now(
            "the intentions for web in one do not admit the other's", cluster.get("web", "db.shop/", "staging"), CLOSED
        )
        self.now("nor the other way round", cluster.get("web", "web.staging/"), CLOSED)
        cluster.apply(
            "staging",
            resource(
                "ServiceIntentions", "web", destination={"name": "web"}, sources=[{"name": "shop/*", "action": "allow"}]
            ),
        )
        self.soon("until shop/* is allowed", lambda: cluster.get("web", "web.staging/"), own)
        cluster.kubectl("staging", "delete", "namespace", "staging", "--wait=false")

    def machine(self):
        cluster = self.cluster
        printed = cluster.weft("join-token", "create", "-node=vm", "-service=ledger")
        # kubectl relays stdout and stderr separately, so the token can appear in the middle of a line from
        # stderr.
        assert "weft-join" in printed, printed
        (cluster.folder / "vm.token").write_text(printed[printed.index("weft-join") :].split()[0])
        cluster.start_machine()
        run = f"{cluster.program} run -service ledger -port 8000 -timeout 5m -upstream db:5000 -- /usr/bin/python3 {APPLICATION} serve 127.0.0.1"
        cluster.on("vm", "bash", "-c", f"setsid {run} >{cluster.folder}/ledger.log 2>&1 </dev/null &")
        for caller, service in (("ledger", "db"), ("web", "ledger")):
            cluster.weft("intention", "create", "-allow", caller, service)
        self.soon("the machine's DNS has the pods", lambda: cluster.dig("db.service.consul"), cluster.address("db"))
        self.soon("a call from the machine", lambda: cluster.get_from("vm", "127.0.0.1:5000/"), "db-")
        self.soon("a call to the machine", lambda: cluster.get("web", "ledger.virtual.consul/"), "vm:8000/")

    def gateway(self):
        cluster, group = self.cluster, "gateway.networking.k8s.io"
        cluster.apply("shop", *(gateway_definition(kind, group) for kind in ("GatewayClass", "Gateway", "HTTPRoute")))
        cluster.kubectl("shop", "wait", "--for=condition=Established", "crds", "--all", PATIENCE)
        rule = {
            "matches": [{"path": {"value": "/shop"}}],
            "filters": [{"type": "URLRewrite", "urlRewrite": {"path": {"replacePrefixMatch": "/inner"}}}],
            "backendRefs": [{"name": "front", "port": 80}],
        }
        cluster.apply(
            "shop",
            *workload("front"),
            manifest(
                "Gateway",
                "edge",
                f"{group}/v1",
                spec={"gatewayClassName": "weft", "listeners": [{"name": "http", "port": 80, "protocol": "HTTP"}]},
            ),
            manifest("HTTPRoute", "front", f"{group}/v1", spec={"parentRefs": [{"name": "edge"}], "rules": [rule]}),
        )
        cluster.kubectl("shop", "wait", "--for=condition=Programmed", "gateway/edge", PATIENCE)
        port = cluster.kubectl("shop", "get", "service", "weft-edge", "-o", "jsonpath={.spec.ports[0].nodePort}")
        self.soon(
            "a Gateway needs an intention",
            lambda: cluster.get_from("vm", f"{NODES['node1']}:{port}/shop/7"),
            DENIED_REQUEST,
        )
        cluster.weft("intention", "create", "-allow", "edge", "front")
        self.soon(
            "and then serves its route",
            lambda: cluster.get_from("vm", f"{NODES['node1']}:{port}/shop/7"),
            ":8000/inner/7",
        )
        self.soon(
            "weft explain agrees",
            lambda: (
                cluster.get_from("vm", f"{NODES['node1']}:{port}/shop/7")
                and cluster.weft("explain", "call", "edge", "front", check=False)
            ),
            "is a gateway and needs no upstream",
        )
        self.report.check(
            "and weft check",
            last_result(
                lambda: [line for line in cluster.weft("check", check=False).splitlines() if "FAIL" in line], []
            ),
            [],
        )
        self.further_port()

    def further_port(self):
        """Tests intentions for the second port of `front`, which is named `front-echo` since the route was added."""
        cluster = self.cluster
        cluster.weft("intention", "create", "-allow", "web", "front")
        self.soon(
            "a further port has the intentions of its Service", lambda: cluster.run("web", "greeting", "front"), "hello"
        )
        self.now(
            "also for weft intention check",
            cluster.weft("intention", "check", "web", "front-echo", check=False),
            "Allowed",
        )
        explained = cluster.weft("explain", "call", "api", "front.shop.svc:5432", check=False)
        self.now("weft explain advises changing these", explained, "The port front-echo has the intentions of front")
        cluster.weft("intention", "create", "-allow", "api", "front-echo")
        self.soon("until it has its own", lambda: cluster.run("api", "greeting", "front"), "hello")
        self.report.check("which replace them", "hello" in cluster.run("web", "greeting", "front"), False)

    def replace(self, kind, name):
        self.cluster.kubectl("weft", "rollout", "restart", f"{kind}/{name}")
        self.cluster.rolled_out("weft", f"{kind}/{name}")

    def proxies(self):
        cluster = self.cluster

        def draining():
            return cluster.kubectl(
                "weft", "get", "pods", "-l", "app.kubernetes.io/name=weft-proxy-draining", "-o", "name"
            ).split()

        with cluster.meanwhile("web", "keep_calling", "db", "api/") as printed:
            self.replace("daemonset", "weft-proxy")
            self.report.check("the old proxies stay for an open connection", len(draining()), 2)
        self.report.check("no call fails while the proxies are upgraded", printed, ["enough calls"])
        self.report.check("they end with it", last_result(draining, []), [])

    def uninstall(self):
        cluster = self.cluster
        cluster.helm("uninstall")
        self.now("after the uninstallation, pods call as before", cluster.get("api", "db/"), "db-")
        self.now("and are called", cluster.get("mail", "db.shop/", "plain"), "db-")
        for node in NODES:
            left = cluster.on(node, "bash", "-c", "cat /etc/cni/net.d/*; ls /opt/cni/bin; nft list tables")
            self.report.check(f"nothing is left on {node}", [line for line in left.splitlines() if "weft" in line], [])
        cluster.kubectl("shop", "rollout", "restart", "deployment/web")
        cluster.rolled_out("shop", "deployment/web")
        self.now("new pods start", cluster.get("web", "db/"), "db-")
