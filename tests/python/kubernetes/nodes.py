"""Tests wrong chart values, unusual and new nodes, and operation of the chart, on a separate cluster.

    python3 -B -m tests.python.kubernetes.nodes WEFT

Needs root. Prints one line per check, and exits with 1 if any check fails.
"""

import json
import pathlib
import sys
import tempfile

from ..harness import Report, last_result, print_logs
from .cluster import NODES, PATIENCE, KubeCluster, manifest, pod_spec
from .journey import CLOSED, Journey

CONFIG = "/etc/cni/net.d/10-bridge.conflist"
STARTUP_TAINT = "startup-taint.cluster-autoscaler.kubernetes.io/weft"
FARGATE = "eks.amazonaws.com/compute-type"
VALUES = r"server.replicas=1,proxy.drain=5s,server.nodeSelector.kubernetes\.io/hostname=node1,controller.nodeSelector.kubernetes\.io/hostname=node1"
OPERATION = "platform=k3s,metrics.enabled=true,snapshots.schedule=@yearly,snapshots.claimName=backups"
NOT_READY = "weft is not ready on the node node2"
STEPS = [
    "pod_security",
    "wrong_directories",
    "unusual_directories",
    "new_node",
    "late_capture",
    "webhook",
    "operation",
    "leftovers",
]


def pod(name, node="node2", mesh=None, **fields):
    labels = {"app": name} | ({"weft/mesh": mesh} if mesh else {})
    placement = {"nodeSelector": {"kubernetes.io/hostname": node}} if node else {}
    return manifest("Pod", name, metadata={"labels": labels}, spec=pod_spec("default") | placement | fields)


class NodeScenarios(Journey):
    def deploy(self, values, *flags, **options):
        return self.cluster.helm("upgrade", "--install", "--set", f"{VALUES},{values}", *flags, **options)

    def starts(self, what, namespace, name):
        self.now(
            what,
            self.cluster.kubectl(
                namespace, "wait", "--for=condition=Ready", f"pod/{name}", "--timeout=120s", check=False
            ),
            "condition met",
        )

    def is_closed(self, what, namespace, name):
        self.now(what, self.cluster.get_from("vm", f"{self.cluster.address(name, namespace)}:8000/"), CLOSED)

    def has_event(self, what, namespace, name, text):
        self.soon(
            what,
            lambda: [line for line in self.cluster.events(namespace).splitlines() if line.startswith(name)],
            text,
            120,
        )

    def marks(self):
        """Returns the keys of the labels and taints that weft has set on nodes and namespaces."""
        text = self.cluster.kubectl("weft", "get", "nodes,namespaces", "-o", "json")
        return [
            key
            for key in ("weft/ready", "weft/hold-pods", "weft/exempt-pods", "weft/not-ready", STARTUP_TAINT)
            if key in text
        ]

    def try_create(self, namespace, one):
        return self.cluster.kubectl(
            namespace, "create", "--dry-run=server", "-f", "-", text=json.dumps(one), check=False
        )

    def empty_node2(self):
        """Removes every part of weft from node2, so that it resembles a new node."""
        cluster = self.cluster
        cluster.kubectl("weft", "label", "node", "node2", f"{FARGATE}=fargate")
        self.soon(
            "weft skips a node of Fargate",
            lambda: cluster.kubectl("weft", "get", "pods", "--field-selector=spec.nodeName=node2"),
            "No resources",
            120,
        )
        cluster.on(
            "node2",
            "sh",
            "-ec",
            f"cp /etc/cni/original {CONFIG}; rm /opt/cni/bin/weft-cni /var/lib/weft-pods/mesh-namespaces",
            check=True,
        )

    def pod_security(self):
        cluster, label = self.cluster, "pod-security.kubernetes.io/enforce"
        self.now(
            "on Talos, the installation asks for the Pod Security label",
            self.deploy("platform=talos", check=False),
            f"{label}=privileged",
        )
        cluster.apply("weft", manifest("Namespace", "weft", metadata={"labels": {label: "baseline"}}))
        self.now(
            "as it does in a namespace with the level baseline",
            self.deploy("platform=", check=False),
            f"{label}=privileged",
        )
        cluster.kubectl("weft", "label", "--overwrite", "namespace", "weft", f"{label}=privileged")

    def wrong_directories(self):
        cluster = self.cluster
        cluster.namespace("plain")
        for node in NODES:
            cluster.on(node, "sh", "-ec", f"mkdir /opt/cni/unused; cp {CONFIG} /etc/cni/original", check=True)
        self.deploy("platform=talos,cni.binDir=/opt/cni/unused", "--wait=hookOnly")
        self.has_event("a wrong cni.binDir gets an Event", "weft", "weft-proxy", "cni.binDir lacks plugins")
        self.report.check(
            "and changes nothing",
            cluster.on("node2", "sh", "-c", f"cmp {CONFIG} /etc/cni/original; ls -A /opt/cni/unused"),
            "",
        )
        cluster.on("node2", "cp", "-a", "/opt/cni/bin/.", "/opt/cni/unused", check=True)
        self.soon(
            "one with copies of all plugins passes the check", lambda: cluster.on("node2", "cat", CONFIG), "weft-cni"
        )
        cluster.apply("plain", pod("bystander"))
        self.starts("but pods still start", "plain", "bystander")
        logs = ["logs", "-l", "app.kubernetes.io/name=weft-proxy", "-c", "cni"]
        self.soon(
            "and the log names the runtime's directory",
            lambda: cluster.kubectl("weft", *logs),
            "in path [/opt/cni/bin]",
        )

    def unusual_directories(self):
        cluster = self.cluster
        as_k3s = "mkdir -p $0/data $0/agent/etc; ln -s /opt/cni/bin $0/data/cni; ln -s /etc/cni $0/agent/etc/cni; chown -R 1001 /opt/cni/bin /etc/cni/net.d"
        for node in NODES:
            cluster.on(node, "sh", "-ec", as_k3s, "/var/lib/rancher/k3s", check=True)
        self.deploy("platform=k3s")
        self.now(
            "it installs into the directories of k3s, which are not root's",
            cluster.on("node2", "cat", CONFIG),
            "weft-cni",
        )
        self.report.check("the configuration keeps its owner", cluster.on("node2", "stat", "-c%u", CONFIG), "1001")
        cluster.on("node2", "rm", "/opt/cni/bin/weft-cni", check=True)
        self.soon("a deleted plugin returns", lambda: cluster.on("node2", "ls", "/opt/cni/bin"), "weft-cni")

    def new_node(self):
        cluster = self.cluster
        self.empty_node2()
        cluster.namespace("shop", "enabled")
        cluster.apply(
            "shop",
            pod("held"),
            pod("outside", mesh="disabled"),
            pod("host", hostNetwork=True),
            pod("anywhere", node=None),
        )
        cluster.apply("plain", pod("labelled", mesh="enabled"), pod("neighbour"))
        self.has_event("a pod of the mesh waits for weft", "shop", "held", NOT_READY)
        self.has_event("so does the first labelled pod of another namespace", "plain", "labelled", NOT_READY)
        self.now(
            "one that names the node is refused", self.try_create("shop", pod("direct", nodeName="node2")), NOT_READY
        )
        self.now(
            "unless it is outside the mesh",
            self.try_create("shop", pod("direct", mesh="disabled", nodeName="node2")),
            "created",
        )
        self.starts("a pod that may run anywhere starts", "shop", "anywhere")
        self.is_closed("in the mesh", "shop", "anywhere")
        for namespace, name in [("shop", "outside"), ("shop", "host"), ("plain", "neighbour")]:
            self.starts(f"{namespace}/{name} starts without weft", namespace, name)
        cluster.kubectl("weft", "taint", "node", "node2", f"{STARTUP_TAINT}:NoSchedule")
        cluster.kubectl("weft", "label", "node", "node2", f"{FARGATE}-")
        for namespace, name in [("shop", "held"), ("plain", "labelled")]:
            self.starts(f"{namespace}/{name} starts when weft is ready", namespace, name)
            self.is_closed("and is closed", namespace, name)
        lasting = ["weft/ready", "weft/hold-pods"]
        self.report.check("the taints and exemptions go", last_result(self.marks, lasting), lasting)
        cluster.kubectl("shop", "delete", "pods", "outside", "host", "held")
        cluster.kubectl("plain", "delete", "pods", "--all")

    def late_capture(self):
        cluster = self.cluster
        self.deploy("platform=k3s,nodes.holdPods=false")
        self.empty_node2()
        cluster.apply("shop", pod("early"))
        self.has_event(
            "without the policies, a pod on a node without weft gets an Event", "shop", "early", "Unprotected"
        )
        cluster.kubectl("weft", "label", "node", "node2", f"{FARGATE}-")
        self.has_event("and another when it is captured", "shop", "early", "CapturedLate")
        self.report.check(
            "no other pod does", (cluster.events("shop") + cluster.events("plain")).count("CapturedLate"), 1
        )

    def webhook(self):
        hook = {
            "name": "check.example.com",
            "clientConfig": {"service": {"namespace": "shop", "name": "hook"}},
            "sideEffects": "None",
            "admissionReviewVersions": ["v1"],
        }
        self.cluster.apply(
            "shop",
            manifest(
                "Service", "hook", spec={"selector": {"app": "anywhere"}, "ports": [{"port": 443, "targetPort": 8001}]}
            ),
            manifest("ValidatingWebhookConfiguration", "check", "admissionregistration.k8s.io/v1", webhooks=[hook]),
        )
        self.has_event("a webhook that the label cuts off gets an Event", "shop", "anywhere", "exclude-inbound-ports")

    def operation(self):
        cluster = self.cluster
        cluster.apply(
            "weft",
            manifest(
                "PersistentVolumeClaim",
                "backups",
                spec={"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}},
            ),
        )
        self.deploy(OPERATION)
        cluster.rolled_out("weft", "statefulset/weft-server", "daemonset/weft-agent")
        server = cluster.pods("weft", "app.kubernetes.io/name=weft-server")[0]["status"]["podIP"]
        self.now(
            "a server's metrics can be scraped", cluster.get_from("vm", f"{server}:20200/metrics"), "weft_raft_term"
        )
        self.soon(
            "and an agent's, with its proxies'",
            lambda: cluster.get_from("vm", f"{NODES['node1']}:20200/metrics"),
            "weft_proxy_",
        )
        self.now("that port has no API", cluster.get_from("vm", f"{server}:20200/v1/status/leader"), "failed: 404")
        cluster.kubectl("weft", "create", "job", "snapshot", "--from=cronjob/weft-snapshots")
        self.soon(
            "the CronJob saves a snapshot",
            lambda: cluster.kubectl("weft", "logs", "job/snapshot", check=False),
            "Saved and verified",
        )
        cluster.kubectl("weft", "delete", "job", "snapshot")
        # Revision 2 is the first revision that worked.
        cluster.on("control", "helm", "rollback", "weft", "2", "-n", "weft", "--wait", PATIENCE, check=True)
        cluster.apply("shop", pod("afterwards"))
        self.starts("after a rollback, a new pod starts", "shop", "afterwards")
        self.is_closed("in the mesh", "shop", "afterwards")

    def leftovers(self):
        cluster = self.cluster
        policies = cluster.kubectl(
            "weft", "get", "validatingadmissionpolicies,validatingadmissionpolicybindings", "-o", "json"
        )
        cluster.helm("uninstall")
        self.report.check("the uninstallation leaves no label or taint", self.marks(), [])
        self.report.check(
            "and restores the configuration",
            *(json.loads(cluster.on("node2", "cat", file)) for file in (CONFIG, "/etc/cni/original")),
        )
        cluster.kubectl("weft", "create", "-f", "-", text=policies)
        cluster.kubectl("weft", "create", "role", "lease", "--verb=update", "--resource=leases")
        cluster.kubectl(
            "weft", "create", "rolebinding", "lease", "--role=lease", "--serviceaccount=weft:weft-controller"
        )
        self.soon(
            "policies that are left behind hold pods",
            lambda: self.try_create("shop", pod("direct", nodeName="node2")),
            NOT_READY,
        )
        cluster.kubectl("weft", "delete", "namespace", "weft", "--wait=false")
        self.soon(
            "only until weft's namespace is deleted",
            lambda: self.try_create("shop", pod("direct", nodeName="node2")),
            "created",
            120,
        )


def main():
    report = Report("nodes")
    with tempfile.TemporaryDirectory(prefix="weft-nodes-") as name:
        cluster = KubeCluster(pathlib.Path(name), pathlib.Path(sys.argv[1]).resolve())
        try:
            cluster.start()
            for step in STEPS:
                getattr(NodeScenarios(cluster, report), step)()
                if report.failed:
                    sys.exit(1)
        except BaseException:
            print_logs(cluster.folder)
            cluster.print_state()
            raise
        finally:
            cluster.script("down")


if __name__ == "__main__":
    main()
