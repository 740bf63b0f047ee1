"""x86-64 and arm64 agents form one cluster, and each architecture reads the other's data directories and snapshots.

    python3 -B -m tests.python.long.architectures AMD64_WEFT ARM64_WEFT [STEP...]

Needs dig, openssl and qemu-user-static; the arm64 program must be static. The test starts itself in tools/with-arm64.sh and in
its own network namespace. Every cluster has TLS, gossip encryption and ACLs that deny by default. Emulation keeps the host's
strong memory ordering, so this test cannot find bugs that depend on the weaker ordering of arm64."""

import argparse
import asyncio
import base64
import contextlib
import dataclasses
import functools
import http.client
import http.server
import json
import os
import pathlib
import random
import select
import shutil
import signal
import socket
import socketserver
import ssl
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

from ..harness import SOON, Api, Cluster, until
from ..harness.wait import WaitTimeout
from .steps import run

WITH_ARM64 = pathlib.Path(__file__).resolve().parents[3] / "tools/with-arm64.sh"
INSIDE_WITH_ARM64 = "WEFT_TEST_INSIDE_WITH_ARM64"
# Maps `e_machine` values of the ELF header to the architecture names that an agent reports.
ELF_MACHINES = {62: "amd64", 183: "arm64"}

# The length is odd, so that every cipher and checksum has to process a partial final block.
PAYLOAD = random.Random(0).randbytes(8 * 1024 * 1024 + 13)
SERVICE_PORTS = {"http": 8080, "tcp": 8081}
UPSTREAM_PORTS = {"http": 5000, "tcp": 5001}
# A wildcard socket cannot share a port with the other agents in this network namespace.
WILDCARD_DNS_PORTS = {"c1": 8601, "c2": 8602}
# A loopback address that no agent has, and that the kernel would not choose as the source of a response.
SECONDARY_ADDRESS = "127.0.93.250"
RAFT_SNAPSHOT_THRESHOLD = 64
# API responses that must survive a restart or restore. The server's own catalog entries are excluded, because a
# restore onto a new server replaces them asynchronously.
STATE_PATHS = (
    "/kv/?recurse",
    "/session/list",
    "/acl/policies",
    "/acl/roles",
    "/acl/tokens",
    "/catalog/service/database",
    "/catalog/service/database?ns=staging",
    "/health/node/external",
    "/config/service-defaults",
    "/config/service-resolver",
    "/config/service-splitter",
    "/config/service-intentions",
    "/namespaces",
    "/connect/ca/roots",
    "/connect/ca/configuration",
)


@dataclasses.dataclass(frozen=True)
class WeftBuild:
    program: pathlib.Path
    architecture: str

    def run(self, agent, *arguments):
        """Runs an operator's command with this build's CLI."""
        environment = agent.environment | {
            "WEFT_HTTP_ADDR": f"{agent.address}:8500",
            "WEFT_HTTP_TOKEN": agent.api.token,
        }
        return output_of(self.program, *arguments, env=environment)

    def expect_process(self, what, pid):
        """Checks that process `pid` runs this build. Reads the memory map, because `/proc/PID/exe` may be qemu."""
        rows = (line.split(maxsplit=5) for line in pathlib.Path(f"/proc/{pid}/maps").read_text().splitlines())
        expect(f"{what} runs {self.program}", [str(self.program)] in (row[5:] for row in rows), True)


class MixedCluster(Cluster):
    """A cluster in which each agent can run a different build. Proxies run in a separate process, as in production."""

    def __init__(self, folder, name, number, builds, **settings):
        """`builds` maps the short names of agents to their builds. `number` selects addresses in 127.0.93.0/24."""
        addresses = {short: f"127.0.93.{number * 10 + host}" for host, short in enumerate(builds, 1)}
        super().__init__(folder, name, addresses, proxy={}, default_intention_policy="deny", **settings)
        self.builds = {}
        for short, build in builds.items():
            self.set_build(self.agents[short], build)

    def set_build(self, agent, build):
        self.builds[agent], agent.executable = build, build.program

    def settings_of(self, agent):
        port = WILDCARD_DNS_PORTS.get(agent.node.split("-")[0])
        return super().settings_of(agent) | ({"addresses": {"dns": "0.0.0.0"}, "ports": {"dns": port}} if port else {})

    def start_all(self):
        super().start_all()
        for agent in self.agents.values():
            self.expect_architecture(agent)

    def start_as(self, agent, build):
        """Starts a stopped agent with another build, and waits for its HTTP API, which needs no leader."""
        self.set_build(agent, build)
        self.start(agent)
        wait_for(f"API of {agent.node}", lambda: agent.has_ended() or agent.api.try_get("/agent/self"))
        expect(f"{agent.node} has exited after its start as {build.architecture}", agent.has_ended(), False)
        self.expect_architecture(agent)

    def expect_architecture(self, agent):
        build = self.builds[agent]
        build.expect_process(agent.node, agent.process.pid)
        expect(
            f"architecture that {agent.node} reports",
            agent.api.get("/agent/self")["Stats"]["runtime"]["arch"],
            build.architecture,
        )

    def wait_for_voters(self):
        def voters():
            configuration = self.operator().try_get("/operator/raft/configuration") or {"Servers": []}
            return sum(server["Voter"] for server in configuration["Servers"])

        wait_for("all servers as voters", voters, len(self.servers))

    def make_leader(self, server):
        peer = next(
            row for row in server.api.get("/operator/raft/configuration")["Servers"] if row["Node"] == server.node
        )
        if not peer["Leader"]:
            self.builds[server].run(server, "operator", "raft", "transfer-leader", f"-id={peer['ID']}")
        for agent in self.agents.values():
            wait_for(
                f"{server.node} as leader", functools.partial(agent.api.try_get, "/status/leader"), peer["Address"]
            )


class MeshScenario:
    """Three servers and two client agents. On each client agent, a caller has upstreams to the other agent's echo services."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.clients = (cluster.agents["c1"], cluster.agents["c2"])
        self.directions = (self.clients, self.clients[::-1])

    def check_security(self):
        cluster = self.cluster
        keyring = next(ring for ring in cluster.operator().get("/operator/keyring") if not ring["WAN"])
        expect("number of agents by gossip key", list(keyring["Keys"].values()), [len(cluster.agents)])
        for agent in cluster.agents.values():
            tls = agent.api.get("/agent/self")["DebugConfig"]["TLS"]["InternalRPC"]
            expect(
                f"{agent.node} verifies TLS",
                all(tls[f"Verify{part}"] for part in ("Incoming", "Outgoing", "ServerHostname")),
                True,
            )
            for token in ("", cluster.token_of("reader")):
                expect_forbidden(Api(agent.address, token), "/kv/forbidden")
        # Connect with OpenSSL as an independent peer, because two builds of the same TLS library could share a
        # bug.
        keys = cluster.folder / f"{cluster.name}.keys"
        context = ssl.create_default_context(cafile=keys / "consul-agent-ca.pem")
        context.load_cert_chain(
            keys / f"{cluster.name}-cli-consul-0.pem", keys / f"{cluster.name}-cli-consul-0-key.pem"
        )
        for server in cluster.servers:
            with contextlib.closing(
                http.client.HTTPSConnection(server.address, 8501, timeout=SOON, context=context)
            ) as connection:
                connection.request("GET", "/v1/status/leader")
                expect(f"HTTPS status of {server.node}", connection.getresponse().status, 200)

    def register_services(self, amd64_server, arm64_server):
        """Registers services under two leaders, so each call uses one amd64-signed and one arm64-signed
        certificate.
        """
        for _, target in self.directions:
            for protocol in SERVICE_PORTS:
                entry = {"Kind": "service-defaults", "Name": echo_name(protocol, target), "Protocol": protocol}
                self.cluster.operator().put("/config", entry)
        with self.signed_by(amd64_server, 4):
            for agent in self.clients:
                for protocol, port in SERVICE_PORTS.items():
                    self.register(agent, echo_name(protocol, agent), port, [])
        with self.signed_by(arm64_server, 2):
            for source, target in self.directions:
                upstreams = [
                    {
                        "DestinationName": echo_name(protocol, target),
                        "LocalBindAddress": source.address,
                        "LocalBindPort": port,
                    }
                    for protocol, port in UPSTREAM_PORTS.items()
                ]
                self.register(source, caller_name(source), 8082, upstreams)

    @contextlib.contextmanager
    def signed_by(self, server, certificates):
        self.cluster.make_leader(server)
        before = counter(server, "weft_ca_leaves_signed_total")
        yield
        signed = counter(server, "weft_ca_leaves_signed_total") - before
        expect(f"{server.node} has signed {certificates} certificates (counted {signed})", signed >= certificates, True)

    def register(self, agent, name, port, upstreams):
        """Registers a service through the API, so that the registration is stored only in the data directory."""
        sidecar = {"Proxy": {"LocalServiceAddress": agent.address, "Upstreams": upstreams}}
        service = {"Name": name, "Port": port, "Meta": {"owner": "Zoë"}, "Connect": {"SidecarService": sidecar}}
        Api(agent.address, self.cluster.token_of(name)).put("/agent/service/register", service)
        wait_for(
            f"certificate of {name}",
            lambda: agent.api.get("/agent/connect/proxies"),
            lambda proxies: any(proxy["Service"] == name and proxy["LeafSerial"] for proxy in proxies),
        )

    def set_intentions(self, action):
        for source, target in self.directions:
            for protocol in SERVICE_PORTS:
                sources = [{"Name": caller_name(source), "Action": action}]
                self.cluster.operator().put(
                    "/config", {"Kind": "service-intentions", "Name": echo_name(protocol, target), "Sources": sources}
                )

    def check_calls(self):
        """Retries small calls until the configuration has arrived, then makes each large call exactly once."""
        for source, target in self.directions:
            route = f"from {source.node} to {target.node}"
            wait_for(f"HTTP call {route}", functools.partial(probe, call_http, source), (200, b"ping"))
            wait_for(f"TCP call {route}", functools.partial(probe, call_tcp, source), b"ping")
            status, body = call_http(source, PAYLOAD)
            expect(
                f"HTTP status, length and equality {route}",
                (status, len(body), body == PAYLOAD),
                (200, len(PAYLOAD), True),
            )
            body = call_tcp(source, PAYLOAD)
            expect(f"TCP length and equality {route}", (len(body), body == PAYLOAD), (len(PAYLOAD), True))
            self.cluster.builds[source].expect_process(f"the proxy process of {source.node}", proxy_pid(source))

    def check_denied_calls(self):
        for source, _ in self.directions:
            wait_for(
                f"HTTP 403 for {source.node}",
                functools.partial(probe, call_http, source),
                lambda result: result and result[0] == 403,
            )
            wait_for(f"closed TCP connection for {source.node}", functools.partial(probe, call_tcp, source), b"")

    def check_dns(self):
        listeners = [(server.address, 8600) for server in self.cluster.servers]
        listeners += [(SECONDARY_ADDRESS, port) for port in WILDCARD_DNS_PORTS.values()]
        for target in self.clients:
            name = f"{echo_name('http', target)}.service.consul"
            for address, port in listeners:
                # Without IP_PKTINFO, a wildcard socket would respond from 127.0.0.1, and dig would discard the response.
                dig = (
                    "dig",
                    "-r",
                    "+short",
                    "+tries=1",
                    f"+time={SOON}",
                    "-b",
                    "127.0.0.1",
                    f"@{address}",
                    "-p",
                    str(port),
                    name,
                )
                wait_for(
                    f"{name} at {address}:{port} over TCP", functools.partial(output_of, *dig, "+tcp"), target.address
                )
                expect(f"{name} at {address}:{port} over UDP", output_of(*dig, "+notcp", "+ignore"), target.address)

    def swap_architectures(self, builds):
        """Kills every process, and starts each agent on its data directory with the other build."""
        cluster = self.cluster
        other = dict(zip(builds, reversed(builds), strict=True))
        registrations = [agent.api.get("/agent/services") for agent in self.clients]
        self.kill_all()
        # The servers are still down, so the client agents can only load their services from their data
        # directories.
        for agent, expected in zip(self.clients, registrations, strict=True):
            cluster.start_as(agent, other[cluster.builds[agent]])
            expect(f"registrations of {agent.node}", agent.api.get("/agent/services"), expected)
        for server in cluster.servers:
            cluster.start_as(server, other[cluster.builds[server]])
        for agent in cluster.agents.values():
            agent.wait_ready()

    def kill_all(self):
        proxies = [os.pidfd_open(proxy_pid(agent)) for agent in self.clients]
        for agent in self.cluster.agents.values():
            agent.kill()
        for proxy in proxies:
            signal.pidfd_send_signal(proxy, signal.SIGKILL)
            # The descriptor becomes readable when the process has exited and released its ports.
            expect("the proxy process has exited", select.select([proxy], [], [], SOON)[0], [proxy])
            os.close(proxy)


def run_mesh(folder, builds):
    amd64, arm64 = builds
    nodes = {"s1": amd64, "s2": amd64, "s3": arm64, "c1": amd64, "c2": arm64}
    with MixedCluster(folder, "home", 0, nodes) as cluster, contextlib.ExitStack() as applications:
        scenario = MeshScenario(cluster)
        for agent in scenario.clients:
            applications.enter_context(serving(agent.address, SERVICE_PORTS["http"], HttpEchoHandler))
            applications.enter_context(serving(agent.address, SERVICE_PORTS["tcp"], TcpEchoHandler))
        cluster.start_all()
        cluster.wait_for_voters()
        scenario.check_security()
        scenario.register_services(cluster.agents["s1"], cluster.agents["s3"])
        scenario.set_intentions("allow")
        scenario.check_calls()
        scenario.check_dns()
        scenario.set_intentions("deny")
        scenario.check_denied_calls()
        # Calls succeed again only if a new intention is replicated to the restarted agents.
        scenario.swap_architectures(builds)
        scenario.set_intentions("allow")
        scenario.check_calls()
        scenario.check_dns()
        scenario.kill_all()
    return f"5 agents; DNS, intentions and calls of {len(PAYLOAD)} bytes in both directions, also after swapping all architectures"


def run_log_store(backend, folder, builds):
    """Checks that each architecture reads the other's Raft log and snapshot.

    Each cluster has a single server, because replication from a peer could hide a misread data directory.
    """
    settings = {
        "raft_logstore": {"backend": backend},
        "raft_snapshot_threshold": RAFT_SNAPSHOT_THRESHOLD,
        "raft_snapshot_interval": "1s",
    }
    for number, (writer, reader) in enumerate((builds, builds[::-1]), 1):
        with MixedCluster(folder, f"dc{number}", number, {"s1": writer}, **settings) as cluster:
            cluster.start_all()
            server = cluster.servers[0]
            token = populate(server.api)
            wait_for("Raft snapshot", functools.partial(counter, server, "weft_raft_snapshots_built_total"))
            expect(f"the data directory has the store {backend}", (server.data_dir / "raft" / backend).is_dir(), True)
            # The second restart reads a log to which both architectures have appended.
            for generation, build in enumerate((reader, writer)):
                server.api.put(f"/kv/after-snapshot/{generation}", "only in the log")
                expected = read_state(server.api)
                server.kill()
                cluster.start_as(server, build)
                server.wait_ready()
                expect_state(server, expected, token, f"service-{generation}")
    return f"each architecture has opened the other's log and Raft snapshot; {len(STATE_PATHS)} responses are equal"


def run_snapshots(folder, builds):
    """Restores each architecture's snapshot on the other architecture.

    Follows the guide's recovery after the loss of all servers: the old configuration and an empty data
    directory.
    """
    for number, (writer, reader) in enumerate((builds, builds[::-1]), 1):
        with MixedCluster(folder, f"dc{number}", number, {"s1": writer}) as cluster:
            cluster.start_all()
            server, archive = cluster.servers[0], folder / f"dc{number}.snap"
            token = populate(server.api)
            expected = read_state(server.api)
            writer.run(server, "snapshot", "save", archive)
            server.kill()
            shutil.rmtree(server.data_dir)
            cluster.start_as(server, reader)
            server.wait_ready()
            expect("keys before the restore", server.api.get("/kv/?keys"), [])
            reader.run(server, "snapshot", "verify", archive)
            reader.run(server, "snapshot", "restore", archive)
            expect_state(server, expected, token, "service")
    return f"each architecture has restored the other's snapshot; {len(STATE_PATHS)} responses are equal"


def populate(api):
    """Writes each kind of data, with values that are sensitive to integer width, sign and encoding.

    Returns a token that can read `app/`.
    """
    api.put("/namespace", {"Name": "staging", "Description": "Größe ✓", "Meta": {"team": "shop"}})
    api.put(f"/kv/app/flags?flags={2**64 - 2}", "ü")
    binary = {"Verb": "set", "Key": "app/binary", "Value": base64.b64encode(PAYLOAD[:200_001]).decode()}
    api.put("/txn", [{"KV": binary}])
    policy = api.put("/acl/policy", {"Name": "app", "Rules": 'key_prefix "app/" { policy = "read" }'})
    role = api.put("/acl/role", {"Name": "app", "Policies": [{"ID": policy["ID"]}]})
    token = api.put("/acl/token", {"Roles": [{"ID": role["ID"]}], "ExpirationTTL": "12h"})["SecretID"]
    service = {"Service": "database", "Port": 65535, "Tags": ["primary"], "Weights": {"Passing": 7, "Warning": 1}}
    check = {"Name": "replication", "Status": "warning", "ServiceID": "database", "Output": "lag ≥ 1 s"}
    api.put("/catalog/register", {"Node": "external", "Address": "127.0.93.200", "Service": service, "Check": check})
    api.put(
        "/catalog/register?ns=staging",
        {"Node": "external", "Address": "127.0.93.200", "Service": {"Service": "database", "Port": 1}},
    )
    session = api.put("/session/create", {"Node": "external", "NodeChecks": [], "LockDelay": "1500ms"})["ID"]
    expect("the lock is acquired", api.put(f"/kv/app/lock?acquire={session}"), True)
    subsets = {name: {"Filter": f"Service.Meta.version == {name}"} for name in ("v1", "v2")}
    splits = [{"Weight": 33.33, "ServiceSubset": "v1"}, {"Weight": 66.67, "ServiceSubset": "v2"}]
    for entry in (
        {"Kind": "service-defaults", "Protocol": "http"},
        {"Kind": "service-resolver", "Subsets": subsets, "ConnectTimeout": "2.5s"},
        {"Kind": "service-splitter", "Splits": splits},
        {"Kind": "service-intentions", "Sources": [{"Name": "shop", "Action": "allow"}]},
    ):
        api.put("/config", entry | {"Name": "orders"})
    for number in range(RAFT_SNAPSHOT_THRESHOLD):
        api.put(f"/kv/many/{number}", "x" * number)
    return token


def read_state(api):
    state = {path: api.get(path) for path in STATE_PATHS}
    expect("empty responses", [path for path, response in state.items() if not response], [])
    return state


def expect_state(server, expected, token, new_service):
    """Checks that the server's state equals `expected`.

    Also exercises the secrets that no response contains: the hash of a token and the sealed key of the CA.
    """
    for path, actual in read_state(server.api).items():
        if actual != expected[path]:
            file = server.folder / "difference.json"
            file.write_text(json.dumps({"actual": actual, "expected": expected[path]}, indent=2))
            raise RuntimeError(f"{path} differs on {server.node} with {server.executable}: see {file}")
    restricted = Api(server.address, token)
    expect("flags read with the earlier token", restricted.get("/kv/app/flags")[0]["Flags"], 2**64 - 2)
    expect_forbidden(restricted, "/kv/app/flags")
    roots, leaf = server.folder / "roots.pem", server.folder / "leaf.pem"
    roots.write_text("".join(root["RootCert"] for root in expected["/connect/ca/roots"]["Roots"]))
    leaf.write_text(server.api.get(f"/agent/connect/ca/leaf/{new_service}")["CertPEM"])
    output_of("openssl", "verify", "-CAfile", roots, "-untrusted", leaf, leaf)


class HttpEchoHandler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def handle(self):
        # A proxy resets its connections when it is killed.
        with contextlib.suppress(ConnectionError):
            super().handle()

    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response_only(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


class TcpEchoHandler(socketserver.BaseRequestHandler):
    def handle(self):
        with contextlib.suppress(ConnectionError):
            while chunk := self.request.recv(65536):
                self.request.sendall(chunk)


@contextlib.contextmanager
def serving(address, port, handler):
    with socketserver.ThreadingTCPServer((address, port), handler) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever).start()
        try:
            yield
        finally:
            server.shutdown()


def call_http(agent, payload):
    with contextlib.closing(
        http.client.HTTPConnection(agent.address, UPSTREAM_PORTS["http"], timeout=SOON)
    ) as connection:
        connection.request("POST", "/", payload)
        response = connection.getresponse()
        return response.status, response.read()


def call_tcp(agent, payload):
    """Sends `payload` and returns the echoed bytes that arrive before the connection ends.

    Sends from another thread, because the echo would otherwise fill the socket buffers and block.
    """
    received = bytearray()
    with (
        socket.create_connection((agent.address, UPSTREAM_PORTS["tcp"]), SOON) as connection,
        ThreadPoolExecutor(1) as sender,
    ):
        sender.submit(connection.sendall, payload)
        with contextlib.suppress(ConnectionResetError):
            while len(received) < len(payload) and (chunk := connection.recv(65536)):
                received += chunk
    return bytes(received)


def probe(call, agent):
    """Makes a small call. Returns None if the proxy is not listening yet or a new intention closes the connection."""
    try:
        return call(agent, b"ping")
    except (ConnectionError, http.client.IncompleteRead):
        return None


def echo_name(protocol, agent):
    return f"{protocol}-echo-{agent.node}"


def caller_name(agent):
    return f"caller-{agent.node}"


def proxy_pid(agent):
    pids = {proxy["Process"]["PID"] for proxy in agent.api.get("/agent/connect/proxies")}
    expect(f"{agent.node} has one separate proxy process", len(pids - {agent.process.pid}), 1)
    return pids.pop()


def counter(agent, name):
    return sum(row["Sum"] for row in agent.api.get("/agent/metrics")["Counters"] if row["Name"] == name)


def output_of(*command, **options):
    result = subprocess.run(command, capture_output=True, text=True, check=False, **options)
    if result.returncode:
        raise RuntimeError(
            f"{' '.join(map(str, command))}: exit code {result.returncode}: {result.stdout}{result.stderr}"
        )
    return result.stdout.strip()


def wait_for(what, read, wanted=bool):
    try:
        return until(read, wanted)
    except WaitTimeout as timeout:
        raise RuntimeError(f"{what}: {timeout}") from timeout


def expect(what, actual, expected):
    if actual != expected:
        raise RuntimeError(f"{what}: got {actual!r}, expected {expected!r}")


def expect_forbidden(api, path):
    try:
        outcome = api.put(path, "value")
    except RuntimeError as error:
        outcome = error
    expect(f"PUT {path} at {api.address} is forbidden ({outcome})", ": 403 " in str(outcome), True)


def architecture_of(program):
    with program.open("rb") as file:
        header = file.read(20)
    return ELF_MACHINES.get(int.from_bytes(header[18:], "little")) if header.startswith(b"\x7fELF") else None


def in_thread(step, builds):
    return lambda folder, _options: asyncio.to_thread(step, folder, builds)


def main():
    steps = {"mesh": run_mesh, "snapshots": run_snapshots} | {
        store: functools.partial(run_log_store, store) for store in ("wal", "sled")
    }
    parser = argparse.ArgumentParser(description="x86-64 and arm64 agents in one cluster.")
    parser.add_argument("weft", type=pathlib.Path, help="the x86-64 program")
    parser.add_argument("arm64_weft", type=pathlib.Path, help="the static arm64 program")
    parser.add_argument("steps", nargs="*", help=f"any of {', '.join(steps)}; all by default")
    parser.add_argument(
        "--both-amd64", action="store_true", help="both programs are x86-64: shows whether a failure depends on arm64"
    )
    options = parser.parse_args()
    if unknown := set(options.steps) - set(steps):
        parser.error(f"unknown steps: {', '.join(sorted(unknown))}")
    builds = (
        WeftBuild(options.weft.resolve(), "amd64"),
        WeftBuild(options.arm64_weft.resolve(), "amd64" if options.both_amd64 else "arm64"),
    )
    for build in builds:
        if not build.program.is_file() or architecture_of(build.program) != build.architecture:
            parser.error(f"{build.program} is not an {build.architecture} program")
    if INSIDE_WITH_ARM64 not in os.environ:
        os.environ[INSIDE_WITH_ARM64] = "1"
        os.execv(WITH_ARM64, [WITH_ARM64, sys.executable, *sys.orig_argv[1:]])
    run({name: in_thread(step, builds) for name, step in steps.items()}, options)


if __name__ == "__main__":
    main()
