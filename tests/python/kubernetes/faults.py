"""Tests changes, failures and bad input.

`tools/test.sh long` runs these steps after the journey's proxy upgrade and before it uninstalls weft.
"""

import json
import os

from ..harness import last_result, until
from .cluster import NODES, PATIENCE, manifest, pod_spec, resource, workload
from .journey import CLOSED, DENIED_REQUEST, Journey

SCALE = int(os.environ.get("WEFT_LONG_SCALE", "1"))
SERVERS = "app.kubernetes.io/name=weft-server"
# The error for a blocked pod. Its connections are redirected to ports on which no proxy listens.
REJECTED = "failed: ConnectionRefusedError"


class Faults(Journey):
    def on_agent(self, node, *arguments):
        agent = next(
            pod
            for pod in self.cluster.pods("weft", "app.kubernetes.io/name=weft-agent")
            if pod["spec"]["nodeName"] == node
        )
        return self.cluster.kubectl(
            "weft", "exec", agent["metadata"]["name"], "-c", "agent", "--", *arguments, check=False
        )

    def readiness(self):
        cluster, db = self.cluster, self.cluster.address("db")
        cluster.python("db", "open('/tmp/unready', 'w')")
        self.report.check(
            "a pod that is not ready leaves DNS", last_result(lambda: cluster.dig("db.service.consul"), []), []
        )
        self.soon("its Service has no instance", lambda: cluster.get("web", "db/"), REJECTED)
        self.now("its address still leads to it", cluster.get("web", f"{db}:8000/"), "db-")
        cluster.python("db", "import os; os.remove('/tmp/unready')")
        self.soon("it returns", lambda: cluster.get("web", "db/"), "db-")

    def identity(self):
        cluster = self.cluster
        token = json.loads(cluster.on("node1", "cat", "/var/lib/weft-pods/joined.json"))["kubernetes"]["token"]
        leaf = ["curl", "-s", "-H", f"X-Consul-Token: {token}"]
        self.now(
            "an agent gets the leaf of its own pod",
            cluster.on("node1", *leaf, "127.0.0.1:8500/v1/agent/connect/ca/leaf/web"),
            "CertPEM",
        )
        self.now(
            "and not that of another node's",
            cluster.on("node1", *leaf, "127.0.0.1:8500/v1/agent/connect/ca/leaf/db"),
            "Permission denied",
        )
        cluster.namespace("other")
        cluster.apply("other", *workload("web"))
        cluster.rolled_out("other", "deployment/web")
        cluster.kubectl("other", "label", "namespace", "other", "weft/mesh=enabled")
        self.soon(
            "the same account in another namespace gets a name there",
            lambda: cluster.weft("catalog", "services", "-namespace=other", check=False),
            "web",
        )
        self.now(
            "an agent gets no leaf for other names there",
            cluster.on("node1", *leaf, "127.0.0.1:8500/v1/agent/connect/ca/leaf/db?ns=other"),
            "Permission denied",
        )
        cluster.apply("other", manifest("ServiceAccount", "ledger"), manifest("Pod", "ledger", spec=pod_spec("ledger")))
        self.soon(
            "so does a pod with a machine's name",
            lambda: cluster.weft("catalog", "services", "-namespace=other"),
            "ledger",
        )
        cluster.kubectl("other", "wait", "--for=condition=Ready", "pod/ledger", PATIENCE)
        call = ["exec", "ledger", "--", "/usr/bin/python3", "/application.py", "get", "db.shop/"]
        self.now("and has none of the machine's intentions", cluster.kubectl("other", *call, check=False), CLOSED)
        self.report.check(
            "the weft namespace of a deleted namespace goes",
            last_result(lambda: "staging" in cluster.weft("namespace", "list"), False),
            False,
        )
        cluster.kubectl("other", "annotate", "namespace", "other", "weft/name-suffix=Test")
        self.soon("a name that is not valid gets an Event", lambda: cluster.events("other"), "InvalidName")
        self.soon("and its pod is closed", lambda: cluster.get("mail", "web.other/", "plain"), REJECTED)
        # Call by IP address, because DNS lookups fail in the blocked pod too.
        self.now("also for its own calls", cluster.get("web", f"{cluster.address('db')}:8000/", "other"), REJECTED)
        cluster.kubectl("other", "annotate", "--overwrite", "namespace", "other", "weft/name-suffix=test")
        self.soon(
            "a suffix gives it a name in default",
            lambda: cluster.dig("web-test.service.consul"),
            cluster.address("web", "other"),
        )
        cluster.kubectl("other", "label", "--overwrite", "namespace", "other", "weft/mesh=permissive")
        self.soon("permissive mode accepts other callers", lambda: cluster.get("mail", "web.other/", "plain"), "web-")
        self.now(
            "also if the server speaks first", cluster.run("mail", "greeting", "web.other", namespace="plain"), "hello"
        )
        self.now("and keeps the intentions", cluster.get("api", "web.other/"), CLOSED)
        cluster.kubectl("other", "label", "namespace", "other", "weft/mesh-")
        self.soon("without the label, pods leave the mesh", lambda: cluster.get("api", "web.other/"), "web-")
        cluster.kubectl("other", "delete", "namespace", "other", "--wait=false")

    def without_controller(self):
        cluster = self.cluster
        cluster.kubectl("weft", "scale", "deployment/weft-controller", "--replicas=0")
        until(
            lambda: cluster.kubectl(
                "weft", "get", "pods", "-l", "app.kubernetes.io/name=weft-controller", "-o", "name"
            ),
            "",
        )
        # Make enough calls to open a tunnel to the pod that will be deleted, and to select that pod again
        # afterwards.
        calls = "import application; print({application.fetch('api/')[:4] for _ in range(12)})"
        cluster.python("web", calls)
        cluster.kubectl("shop", "delete", "pod", cluster.pods("shop", "app=api")[0]["metadata"]["name"])
        cluster.kubectl("plain", "rollout", "restart", "deployment/mail")
        cluster.rolled_out("plain", "deployment/mail")
        self.now("without the controller, running pods go on", cluster.python("web", calls), "{'api-'}")
        self.soon(
            "a new pod of the mesh waits", lambda: cluster.events("shop"), "weft-controller has not reported this pod"
        )
        cluster.kubectl("weft", "scale", "deployment/weft-controller", "--replicas=2")
        cluster.rolled_out("shop", "deployment/api")
        wanted = sorted(pod["status"]["podIP"] for pod in cluster.pods("shop", "app=api"))
        self.report.check(
            "the deleted pod leaves no instance",
            last_result(lambda: sorted(cluster.dig("api.service.consul")), wanted),
            wanted,
        )

    def changes(self):
        cluster = self.cluster
        with cluster.meanwhile("web", "keep_calling", "", "api/") as printed:
            cluster.kubectl("shop", "rollout", "restart", "deployment/api")
            cluster.rolled_out("shop", "deployment/api")
        self.report.check("no call fails while an application is replaced", printed, ["enough calls"])
        with cluster.meanwhile("web", "keep_calling", "db", "api/") as printed:
            for kind, name in (
                ("daemonset", "weft-agent"),
                ("daemonset", "weft-proxy"),
                ("statefulset", "weft-server"),
                ("daemonset", "weft-proxy"),
            ):
                self.replace(kind, name)
            cluster.kubectl("weft", "delete", "pods", "-l", "app.kubernetes.io/name=weft-proxy", "--wait=false")
            cluster.rolled_out("weft", "daemonset/weft-proxy")
        self.report.check("nor while agents, proxies and servers are", printed, ["enough calls"])

    def lose_servers(self):
        cluster, rounds = self.cluster, range(10 * SCALE)
        cluster.on("vm", "bash", "-c", f"kill $(cat {cluster.folder}/vm.pid)")
        with cluster.meanwhile("web", "keep_calling", "db", "api/") as printed:
            for number in rounds:
                until(
                    lambda number=number: "Success" in cluster.weft("kv", "put", f"round/{number}", "yes", check=False),
                    seconds=200,
                )
                cluster.kubectl(
                    "weft", "delete", "pods", "-l", SERVERS, *(["--force", "--grace-period=0"] if number % 2 else [])
                )
            cluster.rolled_out("weft", "statefulset/weft-server")
        self.report.check("no call fails while all servers are deleted", printed, ["enough calls"])
        self.report.check(
            "no write is lost",
            last_result(lambda: cluster.weft("kv", "get", "-recurse", "round/", check=False).count("yes"), len(rounds)),
            len(rounds),
        )
        cluster.start_machine()
        cluster.apply("shop", *workload("late"))
        cluster.rolled_out("shop", "deployment/late")
        self.soon(
            "a machine that has missed their move returns",
            lambda: cluster.dig("late.service.consul"),
            cluster.address("late"),
        )
        cluster.kubectl("shop", "delete", "deployment,service", "late")

    def reboot(self):
        cluster = self.cluster
        cluster.script("reboot", "node2")
        refusals = []

        def is_back():
            refusals.append(cluster.get("mail", "db.shop/", "plain"))
            return cluster.get("web", "db/")

        self.soon("a node returns from a reboot", is_back, "db-", 300)
        self.report.check("its pod was never open", [answer for answer in refusals if "db-" in answer], [])
        cluster.rolled_out("weft", "statefulset/weft-server", "daemonset/weft-agent", "daemonset/weft-proxy")
        cluster.rolled_out("shop", "deployment/api")

    def many_pods(self):
        cluster = self.cluster

        def descriptors():
            count = 'for process in $(pgrep -f "^/weft (proxy|capture)"); do ls /proc/$process/fd; done | wc -l'
            return sum(int(cluster.on(node, "bash", "-c", count)) for node in NODES)

        before = descriptors()
        template = {"spec": pod_spec("batch", command=("get", "api/")) | {"restartPolicy": "Never"}}
        cluster.apply(
            "shop",
            manifest(
                "Job",
                "many",
                "batch/v1",
                spec={"completions": 500, "parallelism": 6, "backoffLimit": 0, "template": template},
            ),
        )
        ended = last_result(
            lambda: (
                cluster.kubectl("shop", "wait", "--for=condition=Complete", "job/many", "--timeout=20s", check=False)
                and cluster.kubectl("shop", "get", "job", "many")
            ),
            lambda job: "Running" not in job,
            1800,
        )
        self.now("the first calls of 500 pods pass", ended, "500/500")
        self.report.check("they leave no descriptor", last_result(lambda: max(descriptors() - before, 0), 0), 0)
        cluster.kubectl("shop", "delete", "job", "many", PATIENCE)

    def condition(self, namespace, name):
        return self.cluster.kubectl(
            namespace, "get", name, "-o", "jsonpath={.status.conditions[0].status} {.status.conditions[0].message}"
        )

    def resources(self):
        cluster = self.cluster
        cluster.apply(
            "shop", *workload("cart", metadata={"annotations": {"consul.hashicorp.com/service-meta-version": "v1"}})
        )
        route = {
            "match": {"http": {"pathPrefix": "/old/"}},
            "destination": {"prefixRewrite": "/new/", "numRetries": 2, "requestTimeout": "5s"},
        }
        rule = {"action": "allow", "http": {"pathPrefix": "/new/", "methods": ["GET"]}}
        # The resources are in reverse order of dependency, so each depends on a later one.
        cluster.apply(
            "shop",
            resource(
                "ServiceIntentions",
                "cart",
                destination={"name": "cart"},
                sources=[{"name": "web", "permissions": [rule]}],
            ),
            resource("ServiceRouter", "cart", routes=[route]),
            resource("ServiceSplitter", "cart", splits=[{"weight": 100, "serviceSubset": "v1"}]),
            resource(
                "ServiceResolver",
                "cart",
                connectTimeout="15s",
                subsets={"v1": {"filter": "Service.Meta.version == v1"}},
            ),
            resource("ServiceDefaults", "cart", protocol="http"),
        )
        self.soon("routes and rules of resources apply", lambda: cluster.get("web", "cart/old/7"), ":8000/new/7")
        self.now("and deny the rest", cluster.get("web", "cart/other"), DENIED_REQUEST)
        secret = {"secret": {"name": "west-token", "key": "data", "backend": "kubernetes"}}
        everywhere = [
            resource(
                "ProxyDefaults", "global", meshGateway={"mode": "local"}, config={"local_connect_timeout_ms": 9000}
            ),
            resource("Mesh", "mesh", transparentProxy={"meshDestinationsOnly": False}),
            resource(
                "JWTProvider",
                "okta",
                issuer="https://login.example",
                jsonWebKeySet={"remote": {"uri": "https://127.0.0.1:1/keys", "cacheDuration": "30m"}},
            ),
            resource("ExportedServices", "default", services=[{"name": "cart", "consumers": [{"peer": "west"}]}]),
            resource("TerminatingGateway", "outside", services=[{"name": "billing"}]),
            resource(
                "IngressGateway",
                "ingress",
                listeners=[{"port": 8080, "protocol": "http", "services": [{"name": "cart"}]}],
            ),
            resource("PeeringAcceptor", "west", peer=secret),
            resource(
                "Registration", "billing", node="outside", address="192.0.2.7", service={"name": "billing", "port": 443}
            ),
        ]
        cluster.apply("weft", *everywhere)
        for one in everywhere:
            self.soon(
                f"{one['kind']} is synced",
                lambda one=one: self.condition("weft", f"{one['kind']}/{one['metadata']['name']}"),
                "True",
            )
        self.now(
            "the peering's token is in its Secret",
            cluster.kubectl("weft", "get", "secret", "west-token", "-o", "jsonpath={.data}"),
            '"data"',
        )
        cluster.apply("shop", resource("ServiceDefaults", "cart", protocol="smtp"))
        self.soon("a bad resource gets the reason", lambda: self.condition("shop", "servicedefaults/cart"), "smtp")
        self.now("and the last good entry stays", cluster.get("web", "cart/old/7"), ":8000/new/7")
        intentions = {
            "destination": {"name": "db"},
            "sources": [{"name": name, "action": "allow"} for name in ("web", "ledger")],
        }
        cluster.apply(
            "plain",
            resource("ServiceIntentions", "db", **intentions | {"destination": {"name": "db", "namespace": "shop"}}),
        )
        self.soon(
            "a resource cannot configure another namespace's name",
            lambda: self.condition("plain", "serviceintentions/db"),
            "False this concerns another namespace",
        )
        cluster.apply("shop", resource("ServiceIntentions", "db", **intentions))
        self.soon(
            "nor replace an entry that was written by other means",
            lambda: self.condition("shop", "serviceintentions/db"),
            "migrate-entry",
        )
        cluster.kubectl("shop", "annotate", "serviceintentions/db", "consul.hashicorp.com/migrate-entry=true")
        self.soon("unless it says so", lambda: self.condition("shop", "serviceintentions/db"), "True")
        cluster.kubectl("weft", "delete", "weft", "--all")
        cluster.kubectl(
            "shop",
            "delete",
            "serviceintentions,servicerouter,servicesplitter,serviceresolver,servicedefaults,service,deployment",
            "cart",
        )
        # Only the entry for `front` remains, because the Gateway's route needs it.
        self.report.check(
            "entries go with their resources",
            last_result(lambda: cluster.weft("config", "list", "-kind", "service-defaults"), "front"),
            "front",
        )
        self.report.check("so do registrations", last_result(lambda: cluster.dig("billing.service.consul"), []), [])

    def annotations(self):
        cluster, prefix = self.cluster, "consul.hashicorp.com/"
        wanted = {
            "connect-inject": "true",
            "connect-service-upstreams": "db.shop:1234",
            "transparent-proxy-exclude-inbound-ports": "8001",
            "enable-metrics": "true",
        }
        cluster.apply(
            "plain",
            *workload("moved", metadata={"annotations": {prefix + name: value for name, value in wanted.items()}}),
        )
        cluster.weft("intention", "create", "-allow", "moved", "api")
        cluster.rolled_out("plain", "deployment/moved")
        self.soon(
            "an annotated pod joins from any namespace", lambda: cluster.get("moved", "api.shop/", "plain"), "api-"
        )
        self.now(
            "an excluded port is open", cluster.get_from("vm", f"{cluster.address('moved', 'plain')}:8001/"), "moved-"
        )
        self.soon(
            "an annotation without effect gets an Event",
            lambda: cluster.events("plain"),
            "no effect in weft: enable-metrics",
        )
        cluster.kubectl(
            "plain",
            "annotate",
            "--overwrite",
            "pods",
            "-l",
            "app=moved",
            f"{prefix}connect-service-upstreams=api.shop:1234",
        )
        self.soon("an upstream listens in the pod", lambda: cluster.get("moved", "127.0.0.1:1234/", "plain"), "api-")
        cluster.kubectl("plain", "delete", "deployment,service", "moved")
        cluster.apply(
            "shop", manifest("Pod", "misspelt", metadata={"labels": {"weft/mesh": "enable"}}, spec=pod_spec("web"))
        )
        self.soon(
            "a pod with a bad label does not start",
            lambda: cluster.events("shop"),
            "cannot join the mesh: the label weft/mesh of misspelt",
        )
        cluster.kubectl("shop", "delete", "pod", "misspelt", "--wait=false")

    def sync(self):
        cluster = self.cluster
        cluster.kubectl("plain", "annotate", "service", "mail", "consul.hashicorp.com/service-sync=true")
        self.soon(
            "a Service outside the mesh is synced to weft",
            lambda: cluster.dig("mail-plain.service.consul"),
            cluster.address("mail", "plain"),
        )
        self.soon(
            "a machine's service is synced to Kubernetes",
            lambda: cluster.python(
                "web", "import socket\ntry: print(socket.gethostbyname('ledger.weft.svc'))\nexcept OSError: pass"
            ),
            "192.168.77.100",
        )
        self.report.check(
            "neither is synced back",
            cluster.kubectl("weft", "get", "services", "-l", "weft/mirrored", "-o", "name").split(),
            ["service/consul", "service/ledger"],
        )

    def cni_config(self):
        cluster, file = self.cluster, "/etc/cni/net.d/10-bridge.conflist"
        good = json.loads(cluster.on("node1", "cat", file))
        cluster.on("node1", "tee", file, text='{"plugins": [')
        ready = ["get", "pods", "-l", "app.kubernetes.io/name=weft-proxy", "--field-selector=spec.nodeName=node1"]
        self.soon("a broken CNI configuration makes the proxy unready", lambda: cluster.kubectl("weft", *ready), "2/3")
        self.report.check("and is not touched", cluster.on("node1", "cat", file), '{"plugins": [')
        cluster.on("node1", "tee", file, text=json.dumps(good | {"plugins": good["plugins"][:-1]}))
        self.soon(
            "the plugin returns when another one has written the file",
            lambda: cluster.on("node1", "cat", file),
            "weft-cni",
        )
        self.now(
            "the agent lists its pods",
            self.on_agent("node1", "/weft", "containers", f"-token={self.admin_token()}"),
            "captured",
        )

    def install_again(self):
        """Reinstalls weft while the proxies of the first installation are still running."""
        cluster = self.cluster
        self.now(
            "the cluster's name cannot be changed",
            cluster.helm("upgrade", "--set", "clusterName=other", "--dry-run=server", check=False),
            "--cluster=kubernetes",
        )
        cluster.helm("uninstall")
        cluster.helm("install")
        self.soon(
            "after a new installation, pods are in the mesh again",
            lambda: cluster.get("mail", "api.shop/", "plain"),
            CLOSED,
        )
        self.soon("and call each other", lambda: cluster.get("web", "api/"), "api-")

    def external_servers(self):
        """Installs the chart with the machine as the server of a new cluster. Runs after `uninstall`."""
        cluster, keys = self.cluster, self.cluster.folder / "external"
        cluster.on(
            "vm",
            "bash",
            "-c",
            f"kill $(cat {cluster.folder}/vm.pid); while kill -0 $(cat {cluster.folder}/vm.pid); do sleep 0.1; done",
        )
        cluster.on(
            "vm",
            cluster.program,
            "init",
            f"-directory={keys}",
            f"-data-dir={keys}/data",
            "-server=vm=192.168.77.100",
            f"-token-sink-file={keys}.token",
            check=True,
        )
        cluster.on(
            "vm",
            "bash",
            "-c",
            f"setsid {cluster.program} agent -config-dir={keys} -hcl='addresses {{ https = \"0.0.0.0\" }}' >{keys}.log 2>&1 </dev/null &",
        )
        files = {
            "token": f"{keys}.token",
            "ca.crt": keys / "consul-agent-ca.pem",
            "tls.crt": keys / "dc1-cli-consul-0.pem",
            "tls.key": keys / "dc1-cli-consul-0-key.pem",
        }
        cluster.kubectl(
            "weft",
            "create",
            "secret",
            "generic",
            "servers",
            *(f"--from-file={name}={file}" for name, file in files.items()),
        )
        cluster.helm("install", "--set", "externalServers.join={192.168.77.100},externalServers.secretName=servers")
        self.soon(
            "with servers outside, pods are in the mesh again",
            lambda: cluster.get("mail", "api.shop/", "plain"),
            CLOSED,
        )
        self.soon("and their resources apply", lambda: cluster.get("web", "api/"), "api-")
        self.soon("the server's DNS has them", lambda: cluster.dig("db.service.consul"), cluster.address("db"))
        cluster.helm("uninstall")
        self.report.check("until weft is removed", cluster.dig("db.service.consul"), [])

    def admin_token(self):
        return self.cluster.kubectl(
            "weft", "get", "secret", "weft-keys", "-o", 'go-template={{index .data "admin.token" | base64decode}}'
        )
