"""Follows the guide "Call external services from Kubernetes". The external services run on the machine `vm`."""

import json
import subprocess

from ..harness import until
from ..harness.report import TextChecks
from .cluster import APPLICATION, PATIENCE, guide_blocks, manifest, self_signed, workload

MACHINE = "192.168.77.100"
BANK, LEDGER, OTHER = "api.bank.example", "ledger.bank.example", "other.example"
PODS = "weft/gateway-name=egress"


class Egress(TextChecks):
    def __init__(self, cluster, report):
        self.cluster, self.report = cluster, report
        # The test application serves TLS on port 8443.
        blocks = [block.replace("port: 443", "port: 8443") for block in guide_blocks("kubernetes-egress.md")]
        self.values, self.destination, self.tls_values, self.registration, self.denial = blocks
        self.certificate, self.key = self_signed(cluster.folder, "bank", f"DNS:{BANK}", f"DNS:{LEDGER}")

    def steps(self):
        return [self.prepare, self.through_gateway, self.added_tls, self.roll, self.labelled_pod, self.denied_hosts]

    def prepare(self):
        cluster = self.cluster
        pem = self.certificate.read_text() + self.key.read_text()
        # The server ends with the cluster.
        serve = cluster.command("vm", "/usr/bin/python3", APPLICATION, "serve_tls", pem, "8000")
        subprocess.Popen(serve, stderr=subprocess.DEVNULL)
        config = json.loads(cluster.kubectl("kube-system", "get", "configmap/coredns", "-o", "json"))
        hosts = f"hosts {{\n {MACHINE} {BANK} {LEDGER} {OTHER}\n fallthrough\n}}\nready"
        corefile = config["data"]["Corefile"].replace("ready", hosts)
        cluster.apply("kube-system", manifest("ConfigMap", "coredns", data={"Corefile": corefile}))
        cluster.kubectl("kube-system", "rollout", "restart", "deployment/coredns")
        cluster.application_image("application:local", "/usr/bin/curl")
        cluster.helm("install", "--create-namespace", "--set", "server.replicas=1,namespaces=true")
        cluster.namespace("shop", "enabled")
        cluster.apply("shop", *workload("web", "node1"), *workload("mail", "node2"))
        cluster.rolled_out("shop", "deployment/web", "deployment/mail")
        until(lambda: ":8000/" in cluster.get("web", f"{OTHER}:8000/"))

    def call_bank(self, app):
        """Calls the bank with the application's own TLS. Returns the response's headers."""
        curl = ["/usr/bin/curl", "-ksSim10", f"https://{BANK}:8443/"]
        return self.cluster.kubectl("shop", "exec", f"deployment/{app}", "--", *curl, check=False)

    def is_from_gateway(self):
        response = self.call_bank("web")
        addresses = [pod["status"]["podIP"] for pod in self.cluster.pods("weft", PODS)]
        return any(f"X-Caller: {address}\n" in response for address in addresses) or response

    def through_gateway(self):
        cluster = self.cluster
        cluster.upgrade_with(self.values)
        self.soon("a gateway without a resource is reported", lambda: cluster.events("weft"), "NoServices")
        cluster.apply_ready(self.destination)
        self.report.soon("a call to a destination leaves from a gateway's pod", self.is_from_gateway, True)
        self.report.soon("a caller without an intention is denied", lambda: "X-Pod" in self.call_bank("mail"), False)
        for app, text in (("web", "through the gateway egress"), ("mail", "intention.default_deny")):
            explained = cluster.weft("explain", "call", f"shop/{app}", f"{BANK}:8443", check=False)
            self.now(f"weft explain agrees for {app}", explained, text)
        self.report.soon("weft check finds no failure", cluster.failed_checks, [])

    def added_tls(self):
        cluster = self.cluster
        cluster.apply("weft", manifest("Secret", "ledger-ca", stringData={"ca.crt": self.certificate.read_text()}))
        cluster.upgrade_with(self.tls_values)
        cluster.apply_ready(self.registration)
        url = "ledger.virtual.consul/"
        self.soon("the gateway adds TLS", lambda: cluster.run("web", "header", url, "X-Server-Name"), LEDGER)
        self.now("and enforces intentions for each request", cluster.get("mail", url), "403 intention.")

    def roll(self):
        cluster = self.cluster
        before = [f"pod/{pod['metadata']['name']}" for pod in cluster.pods("weft", PODS)]
        with cluster.meanwhile("web", "keep_calling", "", "ledger.virtual.consul/") as printed:
            cluster.kubectl("weft", "rollout", "restart", "deployment/weft-egress")
            cluster.kubectl("weft", "wait", "--for=delete", *before, PATIENCE)
        self.report.check("a rollout of the gateway fails no request", printed, ["enough calls"])

    def labelled_pod(self):
        labels = {"app": "copy", "weft/gateway-kind": "terminating-gateway", "weft/gateway-name": "egress"}
        self.cluster.apply("shop", *workload("copy", metadata={"labels": labels}))
        self.cluster.rolled_out("shop", "deployment/copy")
        instances = self.cluster.weft("catalog", "services", "-namespace=shop").split()
        self.report.check("the gateway's labels have no effect in another namespace", "copy" in instances, True)

    def denied_hosts(self):
        cluster = self.cluster
        cluster.get("web", f"{OTHER}:8000/")
        suggest = ("intention", "suggest", "-egress", "-kubernetes", "-namespace=shop")
        self.soon("resources are suggested for the called hosts", lambda: cluster.weft(*suggest), OTHER)
        cluster.apply_ready(self.denial)
        self.soon("other hosts can be denied", lambda: cluster.get("web", f"{OTHER}:8000/"), "failed: closed")
        self.report.check("while the destination stays reachable", self.is_from_gateway(), True)
