"""Starts the cluster and the applications, and simulates a load balancer, a policy engine and an operator."""

import json
import os
import shutil

from ...harness import until
from ..cluster import NODES, PATIENCE, ROOT
from . import objects
from .objects import NAMESPACE
from .targets import LiveObjects

STUB = "tests/python/compose/stub.py"
START_SECONDS = 400


def start(cluster):
    os.environ["DUAL_STACK"] = "1"
    cluster.script("up")
    for file in (STUB, "tests/python/kubernetes/manifests/caller.py"):
        copy = cluster.folder / "stub" / file
        copy.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / file, copy)
    cluster.application_image(objects.IMAGE, "/usr/bin/redis-server", "/usr/bin/redis-cli")
    prepare_hosts(cluster)
    cluster.namespace(NAMESPACE)
    cluster.apply(NAMESPACE, *objects.applications())
    until(lambda: len(cluster.pods(NAMESPACE, "app=store")), 2, START_SECONDS)
    set_status(cluster, "pod/store-0", conditions=[{"type": "test/ready", "status": "True"}])
    for name, addresses in objects.LOAD_BALANCERS.items():
        set_status(cluster, f"service/{name}", loadBalancer={"ingress": [{"ip": address} for address in addresses]})
    cluster.kubectl(NAMESPACE, "wait", "--for=jsonpath={.status.phase}=Running", "pods", "--all", PATIENCE)
    cluster.kubectl(
        NAMESPACE,
        "wait",
        "--for=condition=Ready",
        "pods",
        "-l",
        "pod!=api-unready,apps.kubernetes.io/pod-index!=1",
        PATIENCE,
    )
    cluster.kubectl(NAMESPACE, "delete", "pod", "api-terminating", "--wait=false")
    until(
        lambda: cluster.kubectl(
            NAMESPACE, "get", "endpointslices", "-l", "kubernetes.io/service-name=api", "-o", "jsonpath={..terminating}"
        ).count("true"),
        2,
    )
    live = LiveObjects(cluster)
    imitate_network_policies(cluster, live)
    cluster.apply(NAMESPACE, *objects.primary_service(live.pods["store-0"]))


def set_status(cluster, name, **status):
    cluster.kubectl(NAMESPACE, "patch", name, "--subresource=status", "-p", json.dumps({"status": status}))


def prepare_hosts(cluster):
    # Sets up routes and sysctls so that the results of calls are deterministic.
    #
    # ICMP rate limiting is disabled, because a call would otherwise fail or time out at random.
    cluster.on("control", "ip", "route", "add", "blackhole", "default", check=True)
    cluster.on("control", "ip", "-6", "route", "add", "blackhole", "default", check=True)
    for node in NODES:
        cluster.on(
            node, "sh", "-ec", "cd /proc/sys/net; echo 0 >ipv4/icmp_ratemask; echo >ipv6/icmp/ratemask", check=True
        )
        cluster.kubectl(NAMESPACE, "label", "node", node, f"topology.kubernetes.io/zone=zone-{node}")
    # Ignore ICMP redirects. A node that forwards a call to the other node would otherwise reroute the machine's
    # later packets.
    cluster.on(
        "vm",
        "sysctl",
        *(f"net.ipv{version}.conf.{link}.accept_redirects=0" for version in (4, 6) for link in ("all", "eth0")),
        check=True,
    )
    for address in objects.EXTERNAL_IPS + [
        address for addresses in objects.LOAD_BALANCERS.values() for address in addresses
    ]:
        cluster.on(
            "vm", "ip", "route", "add", address, "via", "fd00:77::11" if ":" in address else NODES["node1"], check=True
        )
    cluster.on(
        "vm",
        "sh",
        "-c",
        f"STUB_NAME=vm setsid {STUB} serve {objects.VM_LISTENER} >/dev/null 2>&1 </dev/null &",
        check=True,
    )


def imitate_network_policies(cluster, live):
    clients = [one for one in live.workloads.values() if one.account == "client"]
    for pod in (one for one in live.workloads.values() if objects.POLICY_PORT in one.annotations):
        for index, family in enumerate(("ip", "ip6")):
            to_pod = f"{family} daddr {pod.addresses[index]}"
            sources = ", ".join(one.addresses[index] for one in clients)
            rules = f"""table {family} {pod.name} {{
                chain pods {{
                    type filter hook forward priority -5
                    {to_pod} {family} saddr {{ {sources} }} tcp dport {pod.annotations[objects.POLICY_PORT]} accept
                    {to_pod} ct direction original meta l4proto tcp reject with tcp reset
                }}
            }}\n"""
            cluster.on(live.pods[pod.name]["spec"]["nodeName"], "nft", "-f", "-", text=rules, check=True)
