"""Runs a Nomad server and client on a weft cluster with the production profile.

The setup has default-deny ACLs, workload identities, and TLS between Nomad and weft's client agent.
"""

import contextlib
import ctypes
import http.client
import json
import os
import pathlib
import shutil
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter

from ..harness import Cluster, Program, ask, last_result, print_logs, until

HOST, SERVER = "10.77.0.1", "10.77.0.2"
# Address for servers of other clusters and for applications outside Nomad.
OTHER = "10.77.0.3"
NOMAD = f"http://{HOST}:4646"
VAULT = "http://127.0.0.1:8200"
CNI_PLUGINS = pathlib.Path("/usr/lib/cni")
ENVOY = pathlib.Path(os.environ.get("PEERS", pathlib.Path.home() / ".cache/weft-peers"), "envoy/envoy")
NETWORK_NAMESPACE = 0x40000000
NOMAD_RULES = """agent_prefix "" { policy = "read" }
node_prefix "" { policy = "write" }
service_prefix "" { policy = "write" }
mesh = "write"
"""
# An HTTP server that responds with a fixed text. Its arguments are the address, the port and the text.
APPLICATION = """import http.server, socketserver, sys
class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    wbufsize = -1
    def do_GET(self):
        self.send_response(200)
        self.send_header("Content-Length", str(len(sys.argv[3])))
        self.end_headers()
        self.wfile.write(sys.argv[3].encode())
    def log_message(self, *_):
        pass
http.server.HTTPServer.server_bind = socketserver.TCPServer.server_bind
http.server.ThreadingHTTPServer((sys.argv[1], int(sys.argv[2])), Handler).serve_forever()
"""
# Replaces HashiCorp's CNI plugin, which neither Debian nor conda-forge packages. It redirects the outbound TCP
# traffic of all users except root to the proxy.
TRANSPARENT_PLUGIN = """#!/bin/sh
[ -n "${CNI_COMMAND:-}" ] || { echo "CNI consul plugin v1.5.1"; exit; }
settings=$(cat)
[ "$CNI_COMMAND" = ADD ] || exit 0
nsenter --net="$CNI_NETNS" iptables -t nat -A OUTPUT -p tcp ! -d 127.0.0.0/8 -m owner ! --uid-owner 0 -j REDIRECT --to-ports 15001
echo "$settings" | jq .prevResult
"""


def shell(command):
    subprocess.run(["sh", "-ec", command], check=True)


def prepare_machine(keeps_control_groups=False):
    """Sets up the test's addresses, and mounts that keep Nomad from writing outside the test's folder."""
    if not keeps_control_groups:
        shell("! mountpoint -q /sys/fs/cgroup || umount -R /sys/fs/cgroup")
    shell("mount -t tmpfs none /run; mount -t tmpfs none /var/lib; ip link add eth0 type veth peer name eth1")
    for address in (HOST, SERVER, OTHER):
        shell(f"ip address add {address}/24 dev eth0")
    shell("ip link set eth0 up; ip link set eth1 up")


class ClusterWithTlsPorts(Cluster):
    def settings_of(self, agent):
        # Sidecars authenticate with tokens and have no client certificates.
        tls = {"https": {"verify_incoming": False}, "grpc": {"verify_incoming": False}}
        addresses = {"https": "127.0.0.1", "grpc_tls": "127.0.0.1"}
        return super().settings_of(agent) | {
            "ports": {"https": 8501, "grpc_tls": 8503},
            "addresses": addresses,
            "tls": tls,
        }


class NomadCluster:
    """Nomad on top of weft. `weft` is the weft cluster, and `agent` is the client agent that Nomad uses."""

    def __init__(self, folder, stack, with_vault):
        self.folder, self.stack = folder, stack
        self.environment = {"PATH": f"{folder}:{os.environ['PATH']}", "HOME": str(folder), "NOMAD_ADDR": NOMAD}
        (folder / "app.py").write_text(APPLICATION)
        connect = {"enabled": True} | (self.start_vault() if with_vault else {})
        self.weft = stack.enter_context(
            ClusterWithTlsPorts(folder, "dc1", {"s1": SERVER, "n1": HOST}, connect=connect, allow_open_http=True)
        )
        self.agent = self.weft.agents["n1"]
        self.weft.start_all()
        self.api = self.agent.api

    def start(self, name, *arguments):
        return self.stack.enter_context(Program(arguments, self.folder / f"{name}.log", env=self.environment))

    def start_vault(self):
        self.start("vault", "vault", "server", "-dev", "-dev-root-token-id=root", "-dev-no-store-token")
        until(lambda: "Development mode" in (self.folder / "vault.log").read_text())
        paths = {"root_pki_path": "mesh-root", "intermediate_pki_path": "mesh-dc1"}
        return {"ca_provider": "vault", "ca_config": {"address": VAULT, "token": "root"} | paths}

    def start_nomad(self, client="", plugins=""):
        """Starts Nomad. `client` is extra HCL for the client block, and `plugins` is the Docker plugin block."""
        cni = shutil.copytree(CNI_PLUGINS, self.folder / "cni")
        (cni / "consul-cni").write_text(TRANSPARENT_PLUGIN)
        (cni / "consul-cni").chmod(0o755)
        policy = self.api.put("/acl/policy", {"Name": "nomad", "Rules": NOMAD_RULES})
        token = self.api.put("/acl/token", {"Policies": [{"ID": policy["ID"]}]})["SecretID"]
        ca = next((self.folder / "dc1.keys").rglob("*ca.pem"))
        common = f"""
            bind_addr            = "{HOST}"
            disable_update_check = true
            consul {{
              address      = "127.0.0.1:8501"
              ssl          = true
              ca_file      = "{ca}"
              grpc_address = "127.0.0.1:8503"
              grpc_ca_file = "{ca}"
              token        = "{token}"
              service_identity {{ aud = ["consul.io"], ttl = "1h" }}
              task_identity {{ aud = ["consul.io"], ttl = "1h" }}
            }}"""
        # Wait for the server's signing keys. A client that connects before they exist waits for a long time.
        server = "server { enabled = true, bootstrap_expect = 1 }"
        self.start_agent(
            "nomad-server", f"{common}\n{server}", lambda: "kid" in (ask(f"{NOMAD}/.well-known/jwks.json") or "")
        )
        client = f"""
            ports {{ http = 5646 }}
            client {{
              enabled           = true
              servers           = ["{HOST}:4647"]
              network_interface = "eth0"
              cpu_total_compute = 40000
              cni_path          = "{cni}"
              options = {{
                "fingerprint.denylist" = "env_aws,env_gce,env_azure,env_digitalocean"
                "driver.allowlist"     = "raw_exec{",docker" if plugins else ""}"
              }}
              {client}
            }}
            plugin "raw_exec" {{
              config {{ enabled = true }}
            }}
            {plugins}"""
        self.start_agent(
            "nomad", common + client, lambda: any(node["Status"] == "ready" for node in self.get("/nodes") or [])
        )
        operator = {"CONSUL_HTTP_ADDR": f"{HOST}:8500", "CONSUL_HTTP_TOKEN": self.api.token}
        self.nomad("setup", "consul", "-y", f"-jwks-url={NOMAD}/.well-known/jwks.json", environment=operator)

    def start_agent(self, name, settings, probe):
        file = self.folder / f"{name}.hcl"
        file.write_text(settings)
        agent = self.start(
            name, "nomad", "agent", f"-config={file}", f"-data-dir={self.folder / name}", f"-node={name}"
        )

        def is_ready():
            with contextlib.suppress(RuntimeError):
                return probe()

        if not last_result(lambda: agent.process.poll() is not None or is_ready()) or not is_ready():
            raise RuntimeError(f"{name} is not ready:\n{agent.tail()}")

    def nomad(self, *arguments, environment=None, text=None):
        done = subprocess.run(
            ["nomad", *arguments],
            env=self.environment | (environment or {}),
            input=text,
            text=True,
            capture_output=True,
            check=False,
        )
        if done.returncode:
            raise RuntimeError(f"nomad {' '.join(arguments)}: {done.stdout}{done.stderr}")

    def get(self, path):
        return json.loads(ask(f"{NOMAD}/v1{path}") or "null")

    def command(self, *arguments):
        """Runs a weft command with the operator's token, and returns its exit code and output."""
        environment = self.environment | {"WEFT_HTTP_ADDR": f"{HOST}:8500", "WEFT_HTTP_TOKEN": self.api.token}
        done = subprocess.run(["weft", *arguments], env=environment, text=True, capture_output=True, check=False)
        return done.returncode, done.stdout + done.stderr

    def sidecar_task(self, program):
        """Returns the `sidecar_task` block that runs `weft` or `envoy` as the proxy, without a container."""
        if program == "weft":
            config = f'command = "{self.folder}/envoy"'
        else:
            line = f'cd "$NOMAD_ALLOC_DIR/.." && exec {ENVOY} -c "$NOMAD_SECRETS_DIR/envoy_bootstrap.json" --concurrency 1 --disable-hot-restart'
            config = f'command = "/bin/sh"\nargs = ["-c", {json.dumps(line)}]'
        return f'sidecar_task {{\ndriver = "raw_exec"\nconfig {{\n{config}\n}}\n}}'

    def application(self, text, more=""):
        arguments = json.dumps(["-S", str(self.folder / "app.py"), "127.0.0.1", "8080", text])
        return f'task "app" {{\ndriver = "raw_exec"\nconfig {{\ncommand = "{os.path.realpath(sys.executable)}"\nargs = {arguments}\n}}\n{more}\n}}'

    def run_service(self, name, sidecar_task, text=None, proxy="", service="", group="", network="", task=""):
        """Submits a job with an application behind a sidecar.

        `proxy`, `service`, `group`, `network` and `task` are extra HCL for the blocks of those names.
        """
        self.run_job(
            name,
            f"""network {{
                  mode = "bridge"
                  {network}
                }}
                service {{
                  name = "{name}"
                  port = "8080"
                  connect {{
                    sidecar_service {{
                      proxy {{
                        {proxy}
                      }}
                    }}
                    {sidecar_task}
                  }}
                  {service}
                }}
                {group}
                {self.application(text or name, task)}""",
        )

    def run_gateway(self, name, sidecar_task, gateway, port, ports=""):
        """Submits a job with a gateway, and maps the host's `port` to the gateway."""
        self.run_job(
            name,
            f"""network {{
                  mode = "bridge"
                  port "front" {{
                    static = {port}
                    to     = {port}
                  }}
                  {ports}
                }}
                service {{
                  name = "{name}"
                  port = "front"
                  connect {{
                    gateway {{
                      {gateway}
                    }}
                    {sidecar_task}
                  }}
                }}""",
        )

    def run_job(self, name, group):
        self.nomad("job", "run", "-detach", "-", text=f'job "{name}" {{\ngroup "{name}" {{\n{group}\n}}\n}}\n')

    def running(self, job):
        """Returns the IDs of the job's running allocations."""
        return [
            one["ID"]
            for one in self.get(f"/job/{job}/allocations")
            if one["ClientStatus"] == "running" and one["DesiredStatus"] == "run"
        ]

    def passing(self, service):
        return len(self.api.try_get(f"/health/service/{service}?passing") or [])

    def deployment(self, job):
        found = self.get(f"/job/{job}/deployment") or {}
        return found.get("JobVersion"), found.get("Status")

    def allow(self, source, destination, **more):
        self.api.put(
            "/config",
            {
                "Kind": "service-intentions",
                "Name": destination,
                "Sources": [{"Name": source, "Action": "allow"}],
                **more,
            },
        )

    def inside(self, job, work):
        """Runs `work` in the job's network namespace. Returns its result, or None if no allocation is running."""
        results = []

        def enter():
            for allocation in self.running(job)[:1]:
                with open(f"/run/netns/{allocation}") as network:
                    if ctypes.CDLL(None).setns(network.fileno(), NETWORK_NAMESPACE):
                        raise OSError("cannot enter the allocation's network")
                results.append(work())

        # `setns` affects only the calling thread, so a new thread leaves the test's own namespace unchanged.
        thread = threading.Thread(target=enter)
        thread.start()
        thread.join()
        return results[0] if results else None

    def call(self, job, path="/", port=5000, headers=None):
        return self.inside(job, lambda: call("127.0.0.1", port, path, headers))

    @contextlib.contextmanager
    def traffic(self, job):
        """Calls the job's upstream 50 times a second during the block, and counts the answers."""
        answers, stop = Counter(), threading.Event()

        def load():
            while not stop.is_set():
                answers[call("127.0.0.1", 5000)] += 1
                time.sleep(0.02)

        thread = threading.Thread(target=self.inside, args=(job, load))
        thread.start()
        try:
            yield answers
        finally:
            stop.set()
            thread.join()

    def print_logs(self):
        print_logs(self.folder)
        for log in sorted(self.folder.glob("nomad/alloc/*/alloc/logs/*.0")):
            if lines := log.read_text(errors="replace").splitlines()[-4:]:
                print(f"--- {log.name}", *lines, sep="\n")


def call(host, port, path="/", headers=None):
    """Returns the body of a 200 response, the status of any other response, or the name of the exception."""
    connection = http.client.HTTPConnection(host, port, timeout=10)
    try:
        connection.request("GET", path, headers=headers or {})
        response = connection.getresponse()
        return response.read().decode() if response.status == 200 else response.status
    except (OSError, http.client.HTTPException) as error:
        return type(error).__name__
    finally:
        connection.close()


def upstream(name, port=5000):
    return f'upstreams {{\ndestination_name = "{name}"\nlocal_bind_port = {port}\n}}\n'


@contextlib.contextmanager
def nomad_cluster(weft, report, with_vault=False):
    """Yields a `NomadCluster` in which weft is running but Nomad is not started yet. Prints logs after a failure."""
    with (
        tempfile.TemporaryDirectory(prefix="weft-nomad-", ignore_cleanup_errors=True) as top,
        contextlib.ExitStack() as stack,
    ):
        folder = pathlib.Path(top)
        folder.chmod(0o755)
        for name in ("weft", "consul", "envoy"):
            (folder / name).symlink_to(os.path.realpath(weft))
        # The folder cannot be removed while the directories of tasks are mounted.
        stack.callback(
            subprocess.run,
            f"grep -o ' {folder}/[^ ]*' /proc/mounts | sort -r | xargs -r umount -l",
            shell=True,
            check=False,
        )
        cluster = None
        try:
            cluster = NomadCluster(folder, stack, with_vault)
            yield cluster
        except BaseException:
            report.failed += 1
            raise
        finally:
            if report.failed:
                cluster.print_logs() if cluster else print_logs(folder)
