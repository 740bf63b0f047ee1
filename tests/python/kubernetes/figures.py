"""Measures the overhead of the mesh on Kubernetes, compared with the same workload without the mesh."""

import json
import os
import statistics
import subprocess
import time

from ..harness import until
from .cluster import NODES, PATIENCE, manifest, pod_spec, resource, workload
from .journey import CLOSED

LOAD_SECONDS = 10
SAMPLES = 10
# A script that runs on a node. For each change of a pod's readiness in the Kubernetes API, it prints the
# milliseconds until the node's agent reflects the change in DNS.
READINESS = """
import json, socket, subprocess, sys, time
query = b"\\0\\1\\0\\0\\0\\1" + bytes(6) + b"\\2db\\7service\\6consul\\0\\0\\1\\0\\1"
dns = socket.socket(type=socket.SOCK_DGRAM)
watch = subprocess.Popen(["kubectl", "-n", "shop", "get", "pod", sys.argv[1], "-w", "--no-headers"], stdout=subprocess.PIPE, text=True)
watch.stdout.readline()
for number in range(int(sys.argv[2])):
    code = "import os; os.remove('/tmp/unready')" if number % 2 else "open('/tmp/unready', 'w')"
    subprocess.Popen(["kubectl", "-n", "shop", "exec", sys.argv[1], "--", "/usr/bin/python3", "-c", code])
    while ("1/1" in watch.stdout.readline()) != bool(number % 2): pass
    began = time.monotonic()
    while dns.sendto(query, ("127.0.0.1", 8600)) and bool(dns.recv(512)[7]) != bool(number % 2): time.sleep(0.002)
    print(round((time.monotonic() - began) * 1000))
watch.kill()
"""


class Figures:
    def __init__(self, cluster):
        self.cluster = cluster

    def process_files(self, node, command, name):
        return self.cluster.on(
            node, "bash", "-c", f'for process in $(pgrep -f "^{command}"); do cat /proc/$process/{name}; done'
        ).splitlines()

    def kib(self, node, command, field):
        return [int(line.split()[1]) for line in self.process_files(node, command, "status") if line.startswith(field)]

    def proxy_seconds(self, node):
        fields = self.process_files(node, "/weft proxy", "stat")[0].split()
        return (int(fields[13]) + int(fields[14])) / os.sysconf("SC_CLK_TCK")

    def load(self, name):
        until(lambda: self.cluster.run("web", "load", "quick", 1)[:1].isdigit())
        before = [self.proxy_seconds(node) for node in NODES]
        count, median = self.cluster.run("web", "load", "quick", LOAD_SECONDS).split()
        used = [round((self.proxy_seconds(node) - was) / LOAD_SECONDS, 3) for node, was in zip(NODES, before)]
        print(
            f"{name}: {count} requests, median {median} µs; cores of both proxies {used}, resident KiB {[self.kib(node, '/weft proxy', 'VmRSS') for node in NODES]}",
            flush=True,
        )

    def start_milliseconds(self, namespace, number):
        began, name = time.time(), f"start-{number}"
        self.cluster.apply(
            namespace, manifest("Pod", name, spec=pod_spec("default", "node1", ("now",)) | {"restartPolicy": "Never"})
        )
        self.cluster.kubectl(namespace, "wait", "--for=jsonpath={.status.phase}=Succeeded", f"pod/{name}", PATIENCE)
        return round((float(self.cluster.kubectl(namespace, "logs", name)) - began) * 1000)

    def idle_pods(self, count):
        self.cluster.kubectl("shop", "scale", "deployment/idle", f"--replicas={count}")
        self.cluster.rolled_out("shop", "deployment/idle")
        time.sleep(15)
        return sum(self.kib("node2", "/weft (proxy|capture|agent -node=node)", "RssAnon"))

    def large_cluster(self):
        """Measures controller memory with 1,000 Services of two ready pods each, on nodes without a kubelet."""
        cluster = self.cluster

        def send(*arguments, objects):
            cluster.kubectl(
                "large", *arguments, "-f", "-", text=json.dumps({"apiVersion": "v1", "kind": "List", "items": objects})
            )

        cluster.namespace("large", "enabled")
        send("create", objects=[manifest("Node", f"spare-{number}") for number in range(20)])
        send(
            "create",
            objects=[
                manifest(
                    "Service",
                    f"s{number}",
                    spec={"selector": {"app": f"s{number}"}, "clusterIP": "None", "ports": [{"port": 80}]},
                )
                for number in range(1000)
            ],
        )
        spec = pod_spec("default") | {"tolerations": [{"operator": "Exists"}]}
        pods = [
            manifest(
                "Pod",
                f"p{number}",
                metadata={"labels": {"app": f"s{number // 2}"}},
                spec=spec | {"nodeName": f"spare-{number % 20}"},
            )
            for number in range(2000)
        ]
        send("create", objects=pods)
        for number, pod in enumerate(pods):
            pod["status"] = {
                "phase": "Running",
                "hostIP": "192.0.2.1",
                "podIPs": [{"ip": f"10.245.{number // 200}.{number % 200 + 1}"}],
                "conditions": [{"type": "Ready", "status": "True"}],
            }
        send("apply", "--server-side", "--force-conflicts", "--subresource=status", objects=pods)
        until(lambda: "s999" in cluster.weft("catalog", "services").split(), seconds=300)
        print(
            "resident KiB of the controllers with 1,000 Services and 2,000 pods:",
            [self.kib(node, "/weft-kubernetes controller", "VmRSS") for node in NODES],
            flush=True,
        )

    def measure(self):
        cluster, quick, idle = self.cluster, workload("quick", "node2"), workload("idle", "node2", replicas=0)
        quick[1]["spec"]["template"]["spec"] = pod_spec("quick", "node2", ("serve_quickly",))
        idle[1]["spec"]["template"]["spec"]["containers"] = [
            {"name": "app", "image": "busybox:local", "args": ["sleep", "1d"]}
        ]
        cluster.namespace("shop")
        cluster.namespace("plain")
        cluster.apply("shop", *workload("web", "node1"), *workload("db", "node2"), *quick, *idle)
        cluster.rolled_out("shop", "deployment/web", "deployment/db", "deployment/quick")
        began = time.monotonic()
        cluster.helm("install", "--create-namespace")
        cluster.weft("intention", "create", "-allow", "web", "*")
        cluster.kubectl("shop", "label", "namespace", "shop", "weft/mesh=enabled")
        until(lambda: CLOSED in cluster.get("db", "web/") and "db-" in cluster.get("web", "db/"))
        print(f"from the installation to the first call: {time.monotonic() - began:.0f} s", flush=True)
        self.load("TCP")
        cluster.apply("shop", resource("ServiceDefaults", "quick", protocol="http"))
        cluster.kubectl("shop", "wait", "--for=condition=Synced", "servicedefaults/quick", PATIENCE)
        self.load("HTTP")
        times = [
            [self.start_milliseconds(namespace, number) for namespace in ("shop", "plain")] for number in range(SAMPLES)
        ]
        print(
            "median ms until a new pod runs, with and without the mesh:",
            [statistics.median(column) for column in zip(*times)],
            flush=True,
        )
        command = cluster.command(
            "node1",
            "/usr/bin/python3",
            "-c",
            READINESS,
            cluster.pods("shop", "app=db")[0]["metadata"]["name"],
            2 * SAMPLES,
        )
        print(
            "ms from readiness to another node's agent:",
            sorted(map(int, subprocess.check_output(command, timeout=300).split())),
            flush=True,
        )
        few = self.idle_pods(10)
        print(
            f"KiB of anonymous memory in agent, proxy and helper for each idle pod, from 10 to 60: {(self.idle_pods(60) - few) / 50:.0f}",
            flush=True,
        )
        cluster.kubectl("shop", "delete", "deployment/idle")
        cluster.kubectl("shop", "label", "namespace", "shop", "weft/mesh-")
        until(lambda: "web-" in cluster.get("db", "web/"))
        self.load("without the mesh")
        self.large_cluster()
