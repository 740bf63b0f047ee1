"""Checks that the mesh label changes nothing for Kubernetes applications, except for calls that intentions deny.

    python3 -B -m tests.python.kubernetes WEFT manifests [FOLDER STEP...]

Needs root. With a FOLDER, only the given steps run, and the cluster is kept in that folder until `down`. All
results and differences are written there as text files.

    up          starts a cluster with IPv4 and IPv6, and the applications
    before      records the results without weft
    install     removes any earlier installation and the label, then installs WEFT and the programs in its folder
    label       writes the intentions and the label, and compares the results
    uninstall   removes weft if it is installed, and compares the results
    down        stops the cluster
"""

import pathlib
import pickle
import re
import sys
import tempfile
import time

from ...harness import Report, last_result
from ..cluster import KubeCluster, resource
from . import setup
from .matrix import Observations, all_calls, described, observe, print_differences
from .objects import INTENTIONS, MESH_LABEL, NAMESPACE
from .policy import accepted_results, endpoints_in, has_intention
from .targets import Endpoint, LiveObjects, version_of

STEPS = ["up", "before", "install", "label", "uninstall", "down"]
REPLICAS = "Redis lists its replicas"


class Phases:
    def __init__(self, cluster):
        self.cluster, self.report = cluster, Report("manifests")
        self.control_file = cluster.folder / "before.pickle"

    def run(self, steps):
        for step in steps:
            began = time.monotonic()
            getattr(self, step)()
            print(f"      {step} took {time.monotonic() - began:.0f} s", flush=True)

    def up(self):
        setup.start(self.cluster)
        live = LiveObjects(self.cluster)
        # `primary` is the last Service that setup creates, so all others are ready once it responds.
        self.wait_for(
            "kube-proxy has all Services",
            live,
            {call: True for call in all_calls(live) if call.target.service == "primary"},
        )

    def before(self):
        live = LiveObjects(self.cluster)
        seen = self.observe("before", live, dict.fromkeys(all_calls(live)))
        self.control_file.write_bytes(pickle.dumps(seen))
        # Check that the baseline works, because two runs in which every call fails would also compare equal.
        answered = [call.target for call, results in seen.calls.items() if endpoints_in(results)]
        listeners = {Endpoint(one.name, port) for one in live.workloads.values() for port in one.listeners}
        blocked = {("web-1", 6061), ("web-2", 6061), ("policy7001", 7002), ("policy7002", 7001)}
        self.report.check(
            "listeners answer, except on loopback or behind a policy",
            listeners - endpoints_in(set().union(*seen.calls.values())),
            blocked,
        )
        silent = {(call.target.owner, call.target.address) for call in seen.calls} - {
            (one.owner, one.address) for one in answered
        }
        self.report.check(
            "addresses answer, except without a ready pod", {owner for owner, _ in silent}, {"absent", "unready"}
        )
        self.report.check(
            "names resolve",
            [
                name
                for name in live.names()
                if all(isinstance(one, str) for one in seen.facts[f"client-1 looks up {name}"])
            ],
            [],
        )
        self.report.check(
            REPLICAS, seen.facts[REPLICAS], [live.workloads[name].addresses[0] for name in ("replica-1", "replica-2")]
        )

    def install(self):
        self.remove_weft()
        self.cluster.kubectl(NAMESPACE, "label", "namespace", NAMESPACE, f"{MESH_LABEL}-")
        self.cluster.script("weft", self.cluster.program.parent)
        self.cluster.helm("install", "--create-namespace", "--set", "server.replicas=1")

    def label(self):
        cluster, live, plain = self.cluster, LiveObjects(self.cluster), self.control()
        cluster.kubectl(NAMESPACE, "label", "namespace", NAMESPACE, f"{MESH_LABEL}=enabled")
        cluster.apply(NAMESPACE, *intentions(live))
        synced = r'jsonpath={range .items[*]}{.metadata.name}={.status.conditions[?(@.type=="Synced")].status} {end}'
        waiting = last_result(
            lambda: [
                one
                for one in cluster.kubectl(NAMESPACE, "get", "serviceintentions", "-o", synced).split()
                if not one.endswith("=True")
            ],
            [],
        )
        self.report.check("the intentions are in force", waiting, [])
        accepted = {
            call: accepted_results(live, live.workloads[call.caller], call.target, results)
            for call, results in plain.calls.items()
        }
        self.wait_for(
            "the pods have joined",
            live,
            {call: bool(endpoints_in(results)) for call, results in accepted.items() if shows_joining(live, call)},
        )
        self.compare("label", live, Observations(accepted, plain.facts))

    def uninstall(self):
        self.remove_weft()
        self.compare("uninstall", LiveObjects(self.cluster), self.control())

    def down(self):
        self.cluster.script("down")

    def control(self):
        return pickle.loads(self.control_file.read_bytes())

    def remove_weft(self):
        self.cluster.helm("uninstall", "--ignore-not-found")

    def wait_for(self, name, live, should_answer):
        """Retries a few calls until each succeeds or fails as expected. The compared calls are never retried."""

        def wrong():
            seen = observe(self.cluster, live, dict.fromkeys(should_answer))
            return [
                str(call) for call, results in seen.calls.items() if bool(endpoints_in(results)) != should_answer[call]
            ][:3]

        self.report.check(name, last_result(wrong, []), [])

    def observe(self, step, live, calls):
        # The label does not affect open connections, so force the replicas to reconnect.
        self.redis("client", "kill", "type", "replica")
        seen = observe(self.cluster, live, calls, live.names())
        seen.facts[REPLICAS] = last_result(
            lambda: sorted(re.findall(r"ip=([^,]+)", self.redis("info", "replication"))), lambda found: len(found) == 2
        )
        for name, pod in LiveObjects(self.cluster).pods.items():
            seen.facts[f"state of {name}"] = {
                key: pod["status"]["containerStatuses"][0][key] for key in ("ready", "restartCount")
            }
        self.write(
            f"{step}.txt",
            [f"{call}: {described(results)}" for call, results in seen.calls.items()]
            + [f"{key}: {fact}" for key, fact in seen.facts.items()],
        )
        return seen

    def compare(self, step, live, accepted):
        differences = print_differences(self.observe(step, live, accepted.calls), accepted)
        self.write(f"{step}-differences.txt", differences)
        self.report.check(
            f"differences in {len(accepted.calls) + len(accepted.facts)} results after the {step}", len(differences), 0
        )

    def redis(self, *command):
        return self.cluster.kubectl(NAMESPACE, "exec", "redis", "--", "redis-cli", *command)

    def write(self, name, lines):
        (self.cluster.folder / name).write_text("".join(f"{line}\n" for line in sorted(lines)))


def intentions(live):
    for name in sorted({*live.services, *(one.account for one in live.workloads.values() if one.mesh != "disabled")}):
        sources = [
            {"name": account, "action": "allow"} for account in ("client", *INTENTIONS) if has_intention(account, name)
        ]
        yield resource("ServiceIntentions", name, destination={"name": name}, sources=sources)


def shows_joining(live, call):
    """Returns whether `call` is one of the probes that detect that the pods have joined the mesh.

    The machine calls the first port of each pod that is not terminating, and each other caller calls one
    Service.
    """
    target = call.target
    if call.caller == "vm" and target.owner != "api-terminating":
        return (
            target.route == "pod address"
            and version_of(target.address) == "IPv4"
            and target.port == next(iter(live.workloads[target.owner].listeners))
        )
    return (target.owner, target.route) == ("worker-metrics", "name")


def compare_manifests(program, arguments):
    """Runs the steps, and returns whether all checks passed."""
    if arguments:
        folder, *steps = arguments
        if not steps or not set(steps) <= set(STEPS):
            sys.exit(__doc__)
        phases = Phases(KubeCluster(pathlib.Path(folder).resolve(), program))
        phases.run(steps)
        return not phases.report.failed
    with tempfile.TemporaryDirectory(prefix="weft-manifests-") as folder:
        phases = Phases(KubeCluster(pathlib.Path(folder), program))
        try:
            phases.run(STEPS[:-1])
        except BaseException:
            phases.cluster.print_state()
            raise
        finally:
            phases.down()
    return not phases.report.failed
