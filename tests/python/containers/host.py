"""A default-deny cluster with a Docker host and a machine without containers."""

import contextlib
import json
import os
import pathlib
import shutil
import signal
import socket
import subprocess
import threading

from ..harness import Cluster, until
from ..harness.cluster import write_secret

ROOT = pathlib.Path(__file__).resolve().parents[3]
ADDRESSES = {"s1": "10.77.0.1", "host": "10.77.0.2", "vm": "10.77.0.3"}
SERVICES = ["web", "api", "db", "cache", "early", "plain", "job", "live/front", "test/front", "my--shop/front"]
# An HTTP server that responds with its version and port. It exits two seconds after SIGTERM, so that in-flight
# requests can finish.
SERVER = """
import http.server, signal, sys, threading, time
class Version(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(f"{sys.argv[1]}:{self.server.server_port}".encode())
    def log_message(self, *_): pass
for port in sys.argv[2:]:
    threading.Thread(target=http.server.ThreadingHTTPServer(("", int(port)), Version).serve_forever, daemon=True).start()
signal.signal(signal.SIGTERM, lambda *_: sys.exit(time.sleep(2)))
while True:
    time.sleep(0.1)
"""


class ClusterWithHost(Cluster):
    def options(self, agent):
        if agent is not self.agents["host"] or (agent.data_dir / "identity/enrolled.json").exists():
            return super().options(agent)
        options = super().options(agent)
        write_secret(
            self.folder / f"{agent.node}.token",
            self.operator().put(
                "/operator/join-token",
                {"Node": agent.node, "Services": SERVICES, "Gateways": ["edge"]},
            )["Token"],
        )
        return options

    def settings_of(self, agent):
        settings = super().settings_of(agent)
        return (
            settings
            | {
                "proxy": {},
                "docker": self.docker,
                "services": [{"name": "edge", "kind": "api-gateway"}],
            }
            if agent is self.agents["host"]
            else settings
        )


class DockerHost:
    def __init__(self, folder, stack):
        self.folder = folder
        os.environ["PATH"] = f"{os.environ.get('DOCKER_BIN') or '/usr/bin'}:/usr/bin:/usr/sbin:{os.environ['PATH']}"
        self.shell("docker_prepare")
        for address in ADDRESSES.values():
            self.shell(f"ip address add {address}/32 dev lo")
        self.shell(f"docker_start {folder}/docker.log; docker_application_images")
        self.cluster = stack.enter_context(ClusterWithHost(folder, "dc1", ADDRESSES))
        self.cluster.docker = {"enabled": True}
        self.agent, self.vm = self.cluster.agents["host"], self.cluster.agents["vm"]
        upstream = {"destination_name": "api", "local_bind_port": 5000}
        self.cluster.services[self.vm] = [
            {
                "name": "ledger",
                "port": 9100,
                "connect": {"sidecar_service": {"proxy": {"upstreams": [upstream]}}},
            }
        ]
        self.cluster.start_all()
        self.docker("network", "create", "--subnet=172.30.0.0/24", "shop")

    def shell(self, commands):
        subprocess.run(["bash", "-ec", f". {ROOT}/tools/docker.sh; {commands}"], check=True)

    def docker(self, *arguments, check=True):
        done = subprocess.run(
            ["docker", *arguments],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )
        if check and done.returncode:
            raise RuntimeError(f"docker {arguments}: {done.stderr}")
        return (done.stdout + done.stderr).strip()

    def run(self, name, labels, *arguments, network="shop"):
        """Starts a container. `labels` is a space-separated list of labels without the prefix `weft.`."""
        self.docker(
            "run",
            "--detach",
            f"--name={name}",
            f"--network={network}",
            *(f"--label=weft.{label}" for label in labels.split()),
            *arguments,
        )

    def run_api(self, name, version):
        self.run(
            name,
            "service=api mesh=true check.tcp=true check.interval=1s",
            "--network-alias=backend",
            "--expose=8000",
            "--expose=8001",
            "python",
            "python3",
            "-c",
            SERVER,
            version,
            "8000",
            "8001",
        )

    def run_in_project(self, project, service, labels=""):
        """Starts the container `PROJECT-SERVICE` as Compose would. It responds with the name of its project."""
        self.run(
            f"{project}-{service}",
            f"mesh=true {labels}",
            f"--label=com.docker.compose.project={project}",
            f"--label=com.docker.compose.service={service}",
            f"--network-alias={service}",
            "--expose=80",
            *("python", "python3", "-c", SERVER, project, "80"),
        )

    def services(self, *projects):
        containers = self.agent.api.get("/agent/containers")["Containers"]
        return sorted(name for one in containers if one["Name"].split("-")[0] in projects for name in one["Services"])

    def inside(self, name, *command):
        return self.docker("exec", name, *command, check=False)

    def curl(self, name, url):
        return self.inside(name, "curl", "-sS", "-m5", url)

    def address(self, name):
        return self.docker(
            "inspect",
            "-f",
            "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}",
            name,
        )

    def weft(self, *arguments):
        environment = {
            "WEFT_HTTP_ADDR": f"{self.agent.address}:8500",
            "WEFT_HTTP_TOKEN": self.agent.api.token,
        }
        return subprocess.run(
            [self.folder / "weft", *arguments],
            env=environment,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
        ).stdout

    def allow(self, source, destination):
        self.agent.api.put(
            f"/connect/intentions/exact?source={source}&destination={destination}",
            {"Action": "allow"},
        )

    def status(self, name):
        """Returns the state and problems of a container as one string, or None if the agent does not list it."""
        containers = (self.agent.api.try_get("/agent/containers") or {}).get("Containers", [])
        return next(
            (": ".join([one["State"], *one["Problems"]]) for one in containers if one["Name"] == name),
            None,
        )

    def healthy(self, service, kind="connect"):
        return len(self.agent.api.try_get(f"/health/{kind}/{service}?passing") or [])

    def restart_agent(self):
        self.agent.process.terminate()
        self.agent.process.wait()
        self.cluster.start(self.agent)
        self.agent.wait_ready()

    def upgrade_agent(self):
        """Restarts the agent from a new copy of the binary, which makes it replace the proxy process."""
        shutil.copy((self.folder / "weft").resolve(), self.folder / "weft.new")
        (self.folder / "weft.new").replace(self.folder / "weft")
        self.restart_agent()

    def pids(self, *words):
        """Returns the ids of the processes whose arguments start with `words`, within the test's PID namespace."""
        found = []
        for file in pathlib.Path("/proc").glob("[0-9]*/cmdline"):
            with contextlib.suppress(OSError):
                if file.read_text().split("\0")[1 : len(words) + 1] == list(words):
                    found.append(int(file.parent.name))
        return found

    @contextlib.contextmanager
    def agent_stopped(self):
        self.agent.process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self.agent.process.send_signal(signal.SIGCONT)

    def restart_docker(self):
        pid = pathlib.Path("/run/docker.pid")
        os.kill(int(pid.read_text()), signal.SIGTERM)
        until(pid.exists, False)
        problems = until(lambda: self.agent.api.get("/agent/containers")["Problems"])
        self.shell(f"docker_start {self.folder}/docker.log")
        return json.dumps(problems)


@contextlib.contextmanager
def packets():
    """Yields a list that collects the IP packets on all of the host's interfaces, except those to 127.0.0.0/8."""
    seen, done = [], threading.Event()
    with socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(3)) as wire:
        wire.settimeout(0.2)

        def receive():
            while True:
                try:
                    seen.extend(packet for packet in [wire.recv(65536)] if packet[16:17] != b"\x7f")
                except TimeoutError:
                    pass
                if done.is_set():
                    return

        receiver = threading.Thread(target=receive)
        receiver.start()
        try:
            yield seen
        finally:
            done.set()
            receiver.join()
