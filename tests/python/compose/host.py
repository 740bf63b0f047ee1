"""A Docker host that runs weft in containers, and an external machine. Both exist only in the test's namespaces."""

import contextlib
import json
import os
import pathlib
import signal
import subprocess

from ..harness import Api, Program, until
from .stub import OUTSIDE_ADDRESS

HERE = pathlib.Path(__file__).resolve().parent
ROOT = HERE.parents[2]
STUB = HERE / "stub.py"
HOST_ADDRESS = "192.0.2.1"
# Listeners that run on both the host and the external machine.
MACHINE_LISTENERS = ["tcp:7001", "greet:7002", "udp:53"]
OUTSIDE = ["ip", "netns", "exec", "outside"]
WEFT_COMPOSE = ["docker", "compose", "-p", "weft", "-f", ROOT / "deploy/compose/weft.yml"]
COMMAND_SECONDS = 300


def run(*command, stdin="", check=True):
    done = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=COMMAND_SECONDS, check=False)
    if check and done.returncode:
        raise RuntimeError(f"{' '.join(map(str, command))}: {done.stdout[-1000:]}{done.stderr[-1000:]}")
    return done.stdout.strip()


class ComposeHost:
    def __init__(self, folder, weft):
        """`weft` is the path of the binary, or None to skip all steps that need it."""
        self.folder, self.weft, self.api = folder, weft, Api("127.0.0.1")
        os.environ["PATH"] = f"{os.environ['DOCKER_BIN']}:/usr/bin:/usr/sbin:{os.environ['PATH']}"
        for name in ("DOCKER_HOST", "DOCKER_CONTEXT", "WEFT_IMAGE", "WEFT_CONFIG_DIR"):
            os.environ.pop(name, None)
        self.shell(f"""
            docker_prepare
            mount -t tmpfs none /etc/docker
            ip netns add outside
            ip link add uplink type veth peer name uplink netns outside
            ip address add {HOST_ADDRESS}/24 dev uplink
            ip link set uplink up
            ip -n outside address add {OUTSIDE_ADDRESS}/24 dev uplink
            ip -n outside link set uplink up
            echo 0 0 >/proc/sys/net/ipv4/ping_group_range
            echo nameserver {OUTSIDE_ADDRESS} >resolv.conf
            mount --bind resolv.conf /etc/resolv.conf
        """)
        self.machines = {
            name: Program([*prefix, STUB, "serve", *MACHINE_LISTENERS], folder / f"{name}.log")
            for name, prefix in (("host", []), ("outside", OUTSIDE))
        }
        self.start_docker({})

    def shell(self, commands, *arguments):
        run("bash", "-ec", f'. "$0"; cd {self.folder}; {commands}', ROOT / "tools/docker.sh", *arguments)

    def start_docker(self, settings):
        pathlib.Path("/etc/docker/daemon.json").write_text(json.dumps(settings))
        self.shell("docker_start docker.log")
        # Docker uses a separate image store with userns-remap, so the images may be missing after a restart.
        if not run("docker", "images", "--quiet", "stub"):
            self.build_images()

    def restart_docker(self, settings):
        pid = int(pathlib.Path("/run/docker.pid").read_text())
        os.kill(pid, signal.SIGTERM)
        until(pathlib.Path(f"/proc/{pid}").exists, False)
        self.start_docker(settings)

    def build_images(self):
        self.shell(
            """
            cd "$(mktemp -d -p /var/lib)"
            chmod 755 .
            docker_copy_programs . /bin/{sh,bash} /usr/bin/{python3,sleep,head,timeout}
            tar -c --exclude=test --exclude='config-*' /usr/lib/python3.*/ | tar -x
            install "$1" usr/bin/stub
            # Otherwise a hostname has only the address of the network that was attached first.
            mkdir -p etc && echo multi on >etc/host.conf
            tar -c . | docker import -c 'ENV PATH=/usr/bin:/bin' -c 'CMD ["stub", "serve"]' - stub
        """,
            STUB,
        )
        if self.weft:
            # Replace the image's other programs with `true`: they are not needed and take seconds to copy.
            self.shell(
                """
                mkdir -p built
                ln -sf "$1" built/weft
                for program in demo kubernetes cni; do ln -sf /usr/bin/true built/weft-$program; done
                docker_weft_image built
            """,
                self.weft,
            )

    @contextlib.contextmanager
    def weft_running(self):
        if not self.weft:
            yield
            return
        try:
            run(*WEFT_COMPOSE, "up", "--detach")
            until(lambda: (self.api.try_get("/connect/ca/roots") or {}).get("Roots"))
            yield
        finally:
            for service in run(*WEFT_COMPOSE, "config", "--services").split():
                (self.folder / f"weft-{service}.log").write_text(
                    run(*WEFT_COMPOSE, "logs", "--no-log-prefix", service, check=False)
                )
            run("sh", ROOT / "deploy/compose/remove.sh")

    def statuses(self):
        return {one["Name"]: one for one in (self.api.try_get("/agent/containers") or {}).get("Containers", [])}

    def wait_captured(self, names):
        def others():
            statuses = self.statuses()
            return {name: statuses.get(name) for name in names if statuses.get(name, {}).get("State") != "captured"}

        if self.weft:
            until(others, {})
