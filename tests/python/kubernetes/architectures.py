"""Tests a release's chart and image on a cluster with an amd64 node and an emulated arm64 node.

    python3 -B -m tests.python.kubernetes.architectures RELEASE-FOLDER

node1 imports the multi-architecture image. node2 gets the files of the arm64 image under the same name, and runs
its programs with qemu. qemu does not support netfilter, so node2 runs only servers and the controller.

Needs root and an amd64 machine. Prints one line per check, and exits with 1 if any check fails.
"""

import hashlib
import pathlib
import shutil
import subprocess
import sys
import tempfile

from ..harness import Report, print_logs
from .cluster import PATIENCE, KubeCluster, resource, workload
from .journey import CLOSED, Journey

QEMU = "qemu-aarch64-static"
# Path of BusyBox inside the cluster.
BUSYBOX = "/run/kube/tools/deb/bin/busybox"
VALUES = r"nodes.nodeSelector.kubernetes\.io/hostname=node1,controller.nodeSelector.kubernetes\.io/hostname=node2"


class MixedArchitectures(Journey):
    def __init__(self, cluster, report, release):
        super().__init__(cluster, report)
        self.release = release
        self.version = (release / "RELEASE.txt").read_text().split()[1]
        self.image = f"localhost/weft:{self.version}"

    def unpack(self, architecture):
        """Returns a folder with the files of an image."""
        root = self.cluster.folder / architecture
        root.mkdir(exist_ok=True)
        archive = self.release / f"weft-image-{self.version}-{architecture}.tar.gz"
        subprocess.run(
            ["bash", "-o", "pipefail", "-c", 'tar -xOf "$0" layer.tar | tar -x -C "$1"', archive, root], check=True
        )
        return root

    def import_images(self):
        cluster, root = self.cluster, self.unpack("arm64")
        # Wrapper scripts start qemu. A binfmt_misc handler would affect the whole machine, because the cluster
        # shares the host's user namespace.
        (root / "arm64").mkdir()
        shutil.copy(shutil.which(QEMU), root / QEMU)
        cluster.on("control", "cp", BUSYBOX, root / "sh", check=True)
        for program in ("weft", "weft-kubernetes"):
            (root / program).rename(root / "arm64" / program)
            (root / program).write_text(f'#!/sh\nexec /{QEMU} /arm64/{program} "$@"\n')
            (root / program).chmod(0o755)
        cluster.script("image", self.image, root, "/weft")
        cluster.on("node1", "ctr", "images", "remove", self.image, check=True)
        cluster.on("node1", "ctr", "images", "import", self.release / f"weft-image-{self.version}-oci.tar", check=True)

    def install(self):
        cluster, chart = self.cluster, self.release / f"weft-chart-{self.version}.tgz"
        cluster.namespace("shop")
        cluster.apply("shop", *workload("web", "node1"), *workload("db", "node1"))
        flags = ["-n", "weft", "--create-namespace", "--wait", PATIENCE, "--set", f"image={self.image},{VALUES}"]
        cluster.on("control", "helm", "install", "weft", chart, *flags, check=True)
        cluster.rolled_out("shop", "deployment/web", "deployment/db")
        emulated = {
            node: cluster.on(node, "pgrep", "--list-full", "--full", f"^/{QEMU}") for node in ("node1", "node2")
        }
        self.report.check("node1 runs native programs", emulated["node1"], "")
        self.now("node2 runs an arm64 server", emulated["node2"], "/arm64/weft agent")
        self.now("node2 runs the arm64 controller", emulated["node2"], "/arm64/weft-kubernetes")
        plugin = hashlib.sha256((self.unpack("amd64") / "weft-cni").read_bytes()).hexdigest()
        self.now(
            "node1 has the CNI plugin of its architecture",
            cluster.on("node1", "sha256sum", "/opt/cni/bin/weft-cni"),
            plugin,
        )

    def replication(self):
        cluster = self.cluster
        servers = {
            pod["spec"]["nodeName"]: pod["metadata"]["name"]
            for pod in cluster.pods("weft", "app.kubernetes.io/name=weft-server")
        }
        self.report.check("both nodes have a server", sorted(servers), ["node1", "node2"])

        def weft(node, *arguments):
            return cluster.kubectl("weft", "exec", servers[node], "--", "/weft", *arguments, check=False)

        for writer, reader in (("node1", "node2"), ("node2", "node1")):
            self.soon(
                f"a write on {writer}", lambda node=writer: weft(node, "kv", "put", node, "replicated"), "Success"
            )
            self.soon(
                f"is in the state of {reader}",
                lambda node=reader, key=writer: weft(node, "kv", "get", "-stale", key),
                "replicated",
            )

    def calls(self):
        cluster = self.cluster
        cluster.kubectl("shop", "label", "namespace", "shop", "weft/mesh=enabled")
        self.soon("a call without an intention is denied", lambda: cluster.get("web", "db/"), CLOSED, 120)
        cluster.apply(
            "shop",
            resource(
                "ServiceIntentions", "db", destination={"name": "db"}, sources=[{"name": "web", "action": "allow"}]
            ),
        )
        self.soon(
            "the call passes once the arm64 controller has written the intention",
            lambda: cluster.get("web", "db/"),
            "db-",
            120,
        )

    def uninstall(self):
        self.cluster.helm("uninstall")
        self.now(
            "the uninstallation removes the CNI plugin",
            self.cluster.on("node1", "ls", "/opt/cni/bin/weft-cni"),
            "No such file",
        )


def main():
    report = Report("architectures")
    with tempfile.TemporaryDirectory(prefix="weft-architectures-") as name:
        cluster = KubeCluster(pathlib.Path(name), None)
        scenario = MixedArchitectures(cluster, report, pathlib.Path(sys.argv[1]).resolve())
        try:
            cluster.script("up")
            cluster.application_image("application:local")
            for step in (
                scenario.import_images,
                scenario.install,
                scenario.replication,
                scenario.calls,
                scenario.uninstall,
            ):
                step()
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
