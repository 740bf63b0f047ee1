"""Tests containers in a default-deny mesh on a real Docker daemon. Needs root.

    python3 -B -m tests.python.containers WEFT [journey | figures]

Prints one line per check, and exits with 1 if any check fails. `journey` tests only the allowed and denied
calls. `figures` takes measurements instead of running the checks.
"""

import contextlib
import os
import pathlib
import signal
import socket
import subprocess
import sys
import tempfile

from ..harness import (
    Program,
    Report,
    ask,
    in_own_network,
    last_result,
    print_logs,
    until,
)
from ..harness.report import TextChecks
from .figures import measure
from .host import SERVER, DockerHost, packets

REFUSED = "Connection refused"
# Possible outputs of redis-cli when a proxy accepts the connection and then closes it. The reset can arrive
# before redis-cli has checked the result of connect.
CLOSED = (
    "Error: Connection reset by peer",
    "Error: Server closed the connection",
    "Could not connect to Redis at db:6379: Connection reset by peer",
)
# Exit codes of curl for a rejected connection and for dropped packets.
CURL_REJECTED, CURL_TIMED_OUT = 7, 28
# Calls `backend` by name in a loop, and uses one long-lived connection to db that must not break.
CALLER = """
import os, socket, time, urllib.request
db, calls = socket.create_connection(("db", 6379), 20), 0
while not os.path.exists("/tmp/stop"):
    calls += 1
    try:
        urllib.request.urlopen("http://backend:8000/", timeout=20).read()
        db.sendall(b"PING\\r\\n")
        assert db.recv(64) == b"+PONG\\r\\n"
    except Exception as error:
        print(time.strftime("%T"), repr(error), flush=True)
    time.sleep(0.02)
print("enough calls" if calls > 50 else calls)
"""
# Tries to connect to an address every few milliseconds.
KNOCKER = """
import socket, sys, time
print("knocking", flush=True)
while True:
    with socket.socket() as door:
        door.settimeout(0.005)
        if door.connect_ex((sys.argv[1], 6379)) == 0:
            print("got in", flush=True)
    time.sleep(0.001)
"""
# Prints the result of one connection attempt.
CONNECTER = "import os, socket, sys; print(os.strerror(socket.socket().connect_ex((sys.argv[1], int(sys.argv[2])))))"
ECHO = """
import socket
port = socket.socket(type=socket.SOCK_DGRAM)
port.bind(("", 8125))
while True:
    port.sendto(*port.recvfrom(99))
"""
# Sends one datagram from a fixed source port, so that all runs belong to the same flow.
SENDER = """
import socket
port = socket.socket(type=socket.SOCK_DGRAM)
port.bind(("", 8125))
port.settimeout(1)
port.sendto(b"echoed".upper(), ("echo", 8125))
print(port.recv(99))
"""


class Checks(TextChecks):
    def __init__(self, host, report):
        self.host, self.report = host, report

    def calls(self):
        host = self.host
        host.run("db", "service=db mesh=true", "--restart=always", "redis")
        host.run("web", "service=web mesh=true", "--restart=always", "nginx")
        host.run("outside", "", "redis")
        host.run_api("api-1", "v1")
        for source, destination in [
            ("web", "db"),
            ("web", "api"),
            ("web", "ledger"),
            ("ledger", "api"),
            ("early", "db"),
        ]:
            host.allow(source, destination)
        for name in ("db", "web", "api-1"):
            self.soon(f"{name} is captured", lambda name=name: host.status(name), "captured")
        with packets() as seen:
            for target in ("db", "db.virtual.consul", host.address("db")):
                self.soon(
                    f"a call to {target}",
                    lambda to=target: host.inside("web", "redis-cli", "-h", to, "echo", "meshed-text"),
                    "meshed-text",
                )
            self.soon(
                "a call to a machine by its short name",
                lambda: host.curl("web", "ledger/meshed-text"),
                "vm:9100",
            )
            self.soon(
                "a call from that machine",
                lambda: subprocess.getoutput("curl -sm5 127.0.0.1:5000/meshed-text"),
                "v1:8000",
            )
            self.now(
                "a call to a container outside the mesh",
                host.inside("web", "redis-cli", "-h", "outside", "echo", "plain-text"),
                "plain-text",
            )
            self.now("a call to a further port", host.curl("web", "backend:8001"), "v1:8001")
        self.report.check(
            "only that call is in clear text",
            [any(text in packet for packet in seen) for text in (b"meshed-text", b"plain-text")],
            [False, True],
        )
        self.now(
            "other names of the domain",
            host.inside(
                "web",
                "python3",
                "-c",
                "import socket; print(socket.gethostbyname('db.service.consul'))",
            ),
            host.address("db"),
        )
        lookups = "import socket; print({socket.gethostbyname('db.virtual.consul')[:4] for _ in range(1000)})"
        self.report.check(
            "no query slips past the proxy",
            host.inside("web", "python3", "-c", lookups),
            "{'240.'}",
        )
        denied = host.inside("api-1", "redis-cli", "-h", "db", "ping")
        self.report.check("a call without an intention", denied in CLOSED or denied, True)
        self.now(
            "a caller without a certificate",
            host.inside("outside", "redis-cli", "-h", "db", "ping"),
            REFUSED,
        )
        self.now(
            "the host itself",
            subprocess.getoutput(f"redis-cli -h {host.address('db')} ping"),
            REFUSED,
        )
        host.run(
            "job",
            "service=job mesh=true",
            "--init",
            "python",
            "python3",
            "-c",
            "import time; time.sleep(999)",
            network="bridge",
        )
        host.allow("job", "db")
        self.soon(
            "a call from the default network",
            lambda: host.inside("job", "redis-cli", "-h", "db.virtual.consul", "ping"),
            "PONG",
        )
        host.docker("rm", "-f", "job")

    def closed_ports(self):
        host = self.host

        def connect(name, port):
            return host.inside("web", "python3", "-c", CONNECTER, name, str(port))

        self.now("a name of the mesh keeps a further port", host.curl("web", "api:8001"), "v1:8001")
        self.now("and refuses at a closed one", connect("api", 8002), REFUSED)
        self.now("a URL without a port means the service's", host.curl("web", "api"), "v1:8000")
        host.vm.api.put("/agent/service/register", {"Name": "late", "Port": 9101, "Connect": {"SidecarService": {}}})
        host.allow("web", "late")
        until(lambda: host.healthy("late"), 1)
        self.soon("a machine's service that does not listen refuses", lambda: connect("late", 9101), REFUSED)
        self.soon("explain names the cause", lambda: host.weft("explain", "call", "web", "late"), "127.0.0.1:9101")
        with socket.create_server(("127.0.0.1", 9101)):
            self.soon("it accepts once it listens", lambda: connect("late", 9101), "Success")
        host.vm.api.put("/agent/service/deregister/late", None)

    def datagrams(self):
        host = self.host

        def send():
            return host.inside("web", "python3", "-c", SENDER)

        host.run("echo", "service=plain mesh=true", "python", "python3", "-c", ECHO)
        until(lambda: host.status("echo"), "captured")
        self.now("UDP without an intention", send(), "timed out")
        host.allow("web", "plain")
        self.soon("an operator's intention opens UDP", send, "ECHOED")
        host.agent.api.put("/connect/intentions/exact?source=web&destination=plain", {"Action": "deny"})
        self.soon("a denial ends a running flow", send, "timed out")
        host.docker("rm", "-f", "echo")

    def first_millisecond(self):
        host, db = self.host, self.host.address("db")
        host.docker("network", "create", "--subnet=172.30.1.0/24", "new")
        host.run(
            "knocker",
            "",
            "python",
            "python3",
            "-c",
            KNOCKER,
            "172.30.1.99",
            network="new",
        )
        until(lambda: host.docker("logs", "knocker"))
        host.run(
            "early-1",
            "service=early mesh=true",
            "--ip=172.30.1.99",
            "redis",
            network="new",
        )
        self.soon(
            "the first container of the mesh in a network",
            lambda: host.status("early-1"),
            "captured",
        )
        # Suspend the agent to extend the window between a container's start and its capture.
        with host.agent_stopped():
            host.docker("restart", "early-1")
            host.run(
                "early-2",
                "service=early mesh=true",
                "redis",
                "redis-cli",
                "-h",
                db,
                "set",
                "first",
                "call",
            )
            host.run(
                "early-3",
                "service=early mesh=true",
                "redis",
                "redis-cli",
                "-h",
                "outside",
                "set",
                "leaked",
                "call",
            )
            until(lambda: host.docker("logs", "early-1").count("Ready to accept"), 2)
            self.report.check(
                "no call leaves before the capture",
                host.inside("outside", "redis-cli", "exists", "leaked"),
                "0",
            )
        self.report.check(
            "a call that has waited goes through the mesh",
            (host.docker("wait", "early-2"), host.docker("logs", "early-2")),
            ("0", "OK"),
        )
        until(lambda: host.status("early-1"), "captured")
        self.report.check(
            "nobody gets in before the capture",
            host.docker("logs", "knocker"),
            "knocking",
        )
        host.docker("rm", "-f", "early-1", "early-2", "early-3")
        host.run("unlabelled", "", "--ip=172.30.1.99", "redis", network="new")
        self.soon(
            "a container outside the mesh is reached there",
            lambda: host.docker("logs", "--tail=1", "knocker"),
            "got in",
        )
        host.docker("rm", "-f", "knocker", "unlabelled")

    def changes(self):
        host = self.host
        host.agent.api.put("/config", {"Kind": "service-defaults", "Name": "api", "Protocol": "http"})
        caller = subprocess.Popen(
            ["docker", "exec", "web", "python3", "-c", CALLER],
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )
        first_address = host.address("api-1")
        host.run_api("api-2", "v1")
        until(lambda: host.healthy("api"), 2)
        host.docker("restart", "api-2")
        until(lambda: host.healthy("api"), 2)
        host.run_api("api-3", "v2")
        until(lambda: host.healthy("api"), 3)
        proxy = host.agent.api.get("/health/connect/api?passing")[-1]["Service"]["ID"]
        inbound = host.agent.api.get(f"/agent/connect/proxies/config/{proxy}")["Config"]["Inbound"]
        self.report.check(
            "the protocol brings no timeout", (inbound["Protocol"], inbound["RequestTimeout"]), ("http", "none")
        )
        for name in ("api-1", "api-2"):
            host.docker("stop", name)
        self.now(
            "the address of an instance that is gone",
            host.curl("web", f"{first_address}:8000"),
            "v2:8000",
        )
        host.restart_agent()
        before = host.pids("proxy", "run")
        host.upgrade_agent()
        self.report.check(
            "the proxy process is replaced",
            last_result(lambda: "took over the listeners" in host.agent.log.read_text())
            and bool(set(host.pids("proxy", "run")) - set(before)),
            True,
        )
        helpers = host.pids("capture")
        os.kill(helpers[0], signal.SIGKILL)
        with host.agent_stopped():
            host.shell(f"{host.folder}/weft capture >>{host.folder}/capture.log 2>&1 &")
            self.now(
                "a call while the agent does not answer",
                host.curl("web", "ledger"),
                "vm:9100",
            )
        host.inside("web", "sh", "-c", ": >/tmp/stop")
        self.report.check(
            "no call fails while instances, agent, proxy and helper are replaced",
            caller.communicate(timeout=60)[0].strip(),
            "enough calls",
        )

    def last_instance(self):
        host = self.host
        address = host.inside(
            "web",
            "python3",
            "-c",
            "import socket; print(socket.gethostbyname('api'))",
        )
        host.docker("rm", "-f", "api-3")
        until(lambda: host.cluster.operator().get("/catalog/connect/api"), [])
        host.run_api("api-3", "v3")
        self.soon(
            "the address that was looked up before the last instance was replaced",
            lambda: host.curl("web", address),
            "v3:8000",
        )

    def declarations(self):
        host, api = self.host, self.host.agent.api
        api.put(
            "/config",
            {
                "Kind": "api-gateway",
                "Name": "edge",
                "Listeners": [{"Name": "http", "Port": 8080, "Protocol": "http"}],
            },
        )
        host.run(
            "cache",
            "service=cache mesh=true allow=web route=shop.example/api",
            "--expose=80",
            "python",
            "python3",
            "-c",
            SERVER,
            "cache",
            "80",
        )
        self.soon(
            "labels that the machine's token may not write",
            lambda: host.status("cache"),
            "docker.token",
        )
        rules = 'mesh = "write"\nnode_prefix "" { policy = "read" }\nnamespace_prefix "" { service_prefix "" { policy = "write" intentions = "write" } }'
        policy = api.put("/acl/policy", {"Name": "containers", "Rules": rules})
        host.cluster.docker["token"] = api.put("/acl/token", {"Policies": [{"ID": policy["ID"]}]})["SecretID"]
        host.restart_agent()
        self.soon("weft.allow", lambda: host.curl("web", "cache"), "cache:80")
        self.soon(
            "weft.route",
            lambda: subprocess.getoutput(f"curl -sm5 -H 'Host: shop.example' {host.agent.address}:8080/api/"),
            "cache:80",
        )
        self.report.check(
            "the token is not shown",
            host.cluster.docker["token"] in ask(f"http://{host.agent.address}:8500/v1/agent/self", token=api.token),
            False,
        )
        host.docker("rm", "-f", "cache")

    def answers(self, name, caller, target, project):
        """Checks that the container `caller` reaches the store of `project` under the name `target`."""
        self.soon(name, lambda: self.host.curl(caller, target), f"{project}:80")

    def project_rights(self):
        """Tests projects with only the join token's permissions, which cover `job` and `live/front`."""
        host = self.host
        host.run_in_project("one", "job")
        host.allow("job", "ledger")
        self.soon("a project reaches a machine", lambda: host.curl("one-job", "ledger"), "vm:9100")
        host.run_in_project("live", "job")
        self.soon(
            "a namespace that the token may not create",
            lambda: host.status("live-job"),
            "closed: the name job belongs to the project one, and weft cannot create the namespace live: the token",
        )
        got = host.inside("outside", "curl", "-sm1", "-w%{num_connects} %{exitcode}", host.address("live-job"))
        self.report.check("it lets nobody in", got in (f"0 {CURL_REJECTED}", f"0 {CURL_TIMED_OUT}") or got, True)
        host.weft("namespace", "create", "-name", "live")
        self.soon("a service that it may not register", lambda: host.status("live-job"), "may not register live/job")
        host.docker("rm", "-f", "one-job", "live-job")

    def projects(self):
        """Tests isolation between projects. They share a network, so Docker resolves `store` to both stores."""
        host = self.host
        host.run_in_project("live", "store", "allow=front")
        host.run_in_project("test", "front")
        until(lambda: host.status("test-front"), "captured")
        # The project has no store of its own yet, so the name resolves as under plain Docker, and intentions apply.
        self.now("another project's store denies the call", host.curl("test-front", "store"), "Connection reset")
        for target in ("store.service.consul", "store.virtual.consul"):
            self.now(f"{target} is not another project's", host.curl("test-front", target), "Could not resolve")
        host.run_in_project("test", "store", "allow=front route=test.example")
        host.run_in_project("live", "front")
        for project in ("live", "test"):
            for target in ("store", "store.service.consul", "store.virtual.consul"):
                self.answers(f"{project} calls its own {target}", f"{project}-front", target, project)
        self.report.check(
            "each project is split", host.services("live", "test"), ["front", "live/front", "store", "test/store"]
        )
        self.now("a label allows no other project", host.curl("test-front", "store.service.live.ns.consul"), "curl: (5")
        self.soon(
            "a route to a namespace",
            lambda: subprocess.getoutput(f"curl -sm5 -H 'Host: test.example' {host.agent.address}:8080"),
            "test:80",
        )
        host.docker("rm", "-f", "live-store")
        until(lambda: host.cluster.operator().get("/catalog/connect/store"), [])
        lookup = "import socket; print(socket.gethostbyname('store'))"
        self.now("a called name outlives its last instance", host.inside("live-front", "python3", "-c", lookup), "240.")
        host.docker("rm", "-f", "live-front")
        host.restart_agent()
        host.docker("restart", "-t0", "test-store")
        self.answers("the first project has gone", "test-front", "store", "test")
        self.report.check("the second stays where it is", host.services("test"), ["front", "test/store"])

        host.cluster.docker["namespaces"] = True
        host.restart_agent()
        host.run_in_project("my_shop", "front")
        host.run_in_project("my_shop", "store", "allow=front,test/*")
        self.answers("with the setting", "my_shop-front", "store", "my_shop")
        self.answers("a project that it has moved", "test-front", "store", "test")
        self.answers("a call to another namespace", "test-front", "store.service.my--shop.ns.consul", "my_shop")
        self.now(
            "one that is not allowed", host.curl("my_shop-front", "store.service.test.ns.consul"), "does not allow it"
        )
        names = ["my--shop/front", "my--shop/store", "test/front", "test/store"]
        self.report.check("each project is a namespace", host.services("my_shop", "test"), names)
        host.docker("rm", "-f", "my_shop-front", "my_shop-store", "test-front", "test-store")

    def discovery(self):
        host = self.host
        health = [
            "--health-cmd=test -e /tmp/well",
            "--health-interval=200ms",
            "--health-retries=1",
        ]
        host.run(
            "plain",
            "",
            "--env=SERVICE_NAME=plain",
            "--env=SERVICE_TAGS=a,b",
            "--publish=16379:6379",
            *health,
            "redis",
        )
        self.soon("Registrator's variables", lambda: host.status("plain"), "registered")
        self.report.check(
            "it is not healthy before its HEALTHCHECK",
            host.healthy("plain", "service"),
            0,
        )
        host.inside("plain", "sh", "-c", ": >/tmp/well")
        self.soon(
            "DNS has its published port",
            lambda: subprocess.getoutput(f"dig +short @{host.agent.address} -p8600 b.plain.service.consul SRV"),
            "16379",
        )
        host.agent.kill()
        host.docker("rm", "-f", "plain")
        host.cluster.start(host.agent)
        self.report.check(
            "a missed event leaves no instance",
            last_result(lambda: host.cluster.operator().get("/catalog/service/plain"), []),
            [],
        )

    def bad_input(self):
        host = self.host
        host.run("misspelt", "service=cache mseh=true", "redis")
        host.run("wrong-port", "service=cache port=7000 mesh=true", "redis")
        for name, finding in [
            ("misspelt", "closed: there is no label weft.mseh"),
            ("wrong-port", "captured: nothing listens at its port 7000"),
        ]:
            self.soon(f"the container {name}", lambda name=name: host.status(name), finding)
            # Connect by address, so that a timeout cannot come from a name lookup.
            got = host.inside("outside", "curl", "-sm1", "-w%{num_connects} %{exitcode}", f"{host.address(name)}:6379")
            self.report.check(
                f"{name} lets nobody in", got in (f"0 {CURL_REJECTED}", f"0 {CURL_TIMED_OUT}") or got, True
            )
        host.run(
            "worker",
            "service=early mesh=true exclude=6379",
            "--interactive",
            "python",
            "sh",
        )
        self.soon(
            "an excluded port of a service in the mesh",
            lambda: host.inside("worker", "redis-cli", "-h", "db.virtual.consul", "ping"),
            "PONG",
        )
        findings = host.weft("check")
        self.report.check(
            "a container without a port is no finding",
            "docker-worker" in findings,
            False,
        )
        self.now("weft check", findings, "the container misspelt is closed")
        self.report.check("closed ports are no finding", "db does not accept" in findings, False)
        host.docker("rm", "-f", "misspelt", "wrong-port", "worker")
        self.now(
            "an engine that is gone",
            host.restart_docker(),
            "the container engine does not respond",
        )
        self.soon(
            "calls after its restart",
            lambda: host.inside("web", "redis-cli", "-h", "db.virtual.consul", "ping"),
            "PONG",
        )
        self.report.check(
            "containers that it has not started again are gone",
            last_result(lambda: host.healthy("api"), 0),
            0,
        )


def main():
    if sys.argv[2:] not in ([], ["journey"], ["figures"]):
        sys.exit(__doc__)
    if not in_own_network():
        sys.exit("cannot run here: Docker needs root")
    report = Report("containers")
    with (
        tempfile.TemporaryDirectory(prefix="weft-containers-") as name,
        contextlib.ExitStack() as stack,
    ):
        folder = pathlib.Path(name)
        (folder / "weft").symlink_to(pathlib.Path(sys.argv[1]).resolve())
        try:
            host = DockerHost(folder, stack)
            stack.callback(host.shell, "docker ps -q | xargs -r docker rm -f >/dev/null")
            if sys.argv[2:] == ["figures"]:
                return measure(host)
            stack.enter_context(
                Program(
                    [
                        sys.executable,
                        "-c",
                        SERVER.replace('("",', '("127.0.0.1",'),
                        "vm",
                        "9100",
                    ],
                    folder / "ledger.log",
                )
            )
            checks = Checks(host, report)
            scenarios = [
                checks.closed_ports,
                checks.datagrams,
                checks.first_millisecond,
                checks.changes,
                checks.last_instance,
                checks.project_rights,
                checks.declarations,
                checks.projects,
                checks.discovery,
                checks.bad_input,
            ]
            checks.calls()
            for scenario in [] if sys.argv[2:] == ["journey"] else scenarios:
                scenario()
        except BaseException:
            print_logs(folder)
            raise
        if report.failed:
            print_logs(folder)
    sys.exit(1 if report.failed else 0)


main()
