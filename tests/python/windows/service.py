"""The Windows service in a secured cluster, from its installation to its removal."""

import json
import socket
import subprocess
import sys

from ..harness import Api, Cluster, Program, ask, until
from ..harness.lan import NetworkNamespace
from .applications import PORTS, call
from .machine import WEFT, WindowsScenario

ROOT = r"C:\ProgramData\weft"
SERVER = "10.78.0.2"
UPSTREAM_OFFSET = 100
SHORT_LIFETIMES = {"join_tokens": {"certificate_ttl": "30s"}}
CHECKS = {
    "tcp": {"tcp": f"127.0.0.1:{PORTS['tcp']}"},
    "http": {"http": f"http://127.0.0.1:{PORTS['http']}/"},
    "grpc": {"grpc": f"127.0.0.1:{PORTS['grpc']}"},
}


def services_of(system, other, address):
    """Returns a service for each protocol. Each service calls its counterpart on the `other` system."""
    services = []
    for protocol, port in PORTS.items():
        upstream = {
            "destination_name": f"{other}-{protocol}",
            "local_bind_address": address,
            "local_bind_port": port + UPSTREAM_OFFSET,
        }
        services.append(
            {
                "name": f"{system}-{protocol}",
                "port": port,
                "check": CHECKS[protocol] | {"interval": "1s"},
                "connect": {"sidecar_service": {"proxy": {"upstreams": [upstream]}}},
            }
        )
    return services


class ServiceScenario(WindowsScenario):
    def run(self):
        self.start_linux()
        self.refuse_bad_installations()
        self.install()
        self.register_services()
        self.resolve_names()
        self.call_in_both_directions()
        self.renew_certificates()
        self.restart_without_servers()
        self.drain_and_leave()
        self.report_startup_error()
        self.uninstall()

    def start_linux(self):
        self.cluster = self.stack.enter_context(Cluster(self.folder, "dc1", {"s1": SERVER}, **SHORT_LIFETIMES))
        self.server = self.cluster.agents["s1"]
        self.server.prefix = NetworkNamespace(SERVER).prefix
        self.cluster.services[self.server] = services_of("linux", "windows", SERVER)
        # The applications of the Windows machine are Linux programs too, which share its loopback interface.
        for name, prefix in (("linux", self.server.prefix), ("windows", [])):
            command = [*prefix, sys.executable, "-B", "-m", f"{__package__}.applications", name]
            self.stack.enter_context(Program(command, self.folder / f"{name}-applications.log"))
        self.cluster.start_all()
        self.api = self.server.api
        self.local_api = Api("127.0.0.1", self.api.token)
        self.set_leaf_lifetime("30s")
        for protocol in PORTS:
            for system in ("linux", "windows"):
                self.api.put(
                    "/config", {"Kind": "service-defaults", "Name": f"{system}-{protocol}", "Protocol": protocol}
                )

    def set_leaf_lifetime(self, lifetime):
        ca = self.api.get("/connect/ca/configuration")
        ca["Config"] |= {"LeafCertTTL": lifetime, "UnsafeShortTTL": True}
        self.api.put("/connect/ca/configuration", ca)

    def refuse_bad_installations(self):
        windows = self.windows
        self.expect("install needs a cluster", windows.weft("service", "install"), 2, "no cluster to join")
        windows.write(r"C:\bad.token", "not a token\n")
        result = windows.weft("service", "install", "-join-token-file", r"C:\bad.token")
        self.expect("install refuses a bad token", result, 78, "bad.token")
        downloaded = windows.run("cmd", "/c", "echo %USERPROFILE%")[1].strip() + r"\weft.exe"
        windows.install(windows.path(WEFT), downloaded)
        windows.write(r"C:\join.hcl", f'retry_join = ["{SERVER}"]\n')
        result = windows.run(downloaded, "service", "install", "-config-file", r"C:\join.hcl")
        self.expect("install refuses a program in a user's directory", result, 78, "%ProgramFiles%")
        self.report.check("a refused install changes nothing", windows.path(ROOT).exists(), False)

    def install(self):
        services = [f"windows-{protocol}" for protocol in PORTS]
        token = self.api.put("/operator/join-token", {"Node": "win-1", "Services": services})["Token"]
        self.windows.write(r"C:\win 1.token", f"{token}\n")
        command = ["service", "install", "-join-token-file", r"C:\win 1.token"]
        self.windows.write(r"C:\more settings\meta.hcl", 'node_meta { rack = "r7" }\n')
        result = self.windows.weft(*command, "-config-dir", "C:\\more settings\\")
        self.expect("install waits for the cluster", result, 0, "the cluster has a leader")
        self.expect("install can be repeated", self.windows.weft(*command, "-o", "json"), 0, '"state": "ready"')
        self.now("a repeated install keeps the flags", self.local_api.get("/agent/self")["Meta"], "r7")
        self.report.check(
            "validate has no warning", self.windows.weft("validate", rf"{ROOT}\config")[1].count("WFT"), 0
        )
        self.soon("the machine is a member", self.member_status, "alive")
        key = self.windows.run("reg", "query", r"HKLM\SYSTEM\CurrentControlSet\Services\weft")[1].split()
        self.report.check("the service starts automatically", key[key.index("Start") + 2], "0x2")
        self.now("the service logs to a file", self.windows.read(rf"{ROOT}\logs\weft.log"), "the agent is up")
        self.report.check(
            "the agent finds its data private", "by others" in self.windows.read(rf"{ROOT}\logs\weft.log"), False
        )
        # Wine stores an ACL as a mode, with permissions for others only if the ACL allows everyone.
        secrets = [ROOT, rf"{ROOT}\data", rf"{ROOT}\config\join-token", rf"{ROOT}\config\sealing.key"]
        secrets = [*map(self.windows.path, secrets), *self.windows.path(rf"{ROOT}\data\identity").glob("*key*")]
        exposed = [path.name for path in secrets if path.stat().st_mode & 0o007]
        self.report.check("secrets are private", (len(secrets) > 4, exposed), (True, []))

    def member_status(self):
        statuses = {member["Name"]: member["Status"] for member in self.api.get("/agent/members")}
        return {1: "alive", 3: "left", 4: "failed"}.get(statuses.get("win-1"))

    def register_services(self):
        self.windows.write(rf"{ROOT}\config\services.json", "{")
        self.expect("reload reports a bad file", self.windows.weft("service", "reload"), 78, "services.json")
        services = services_of("windows", "linux", "127.0.0.1")
        self.windows.write(rf"{ROOT}\config\services.json", json.dumps({"services": services}, indent=2))
        self.expect("reload needs no token", self.windows.weft("service", "reload"), 0, "reload")
        for protocol in PORTS:
            path = f"/health/connect/windows-{protocol}?passing"
            self.soon(f"the {protocol} check passes", lambda path=path: self.api.get(path), "win-1")

    def resolve_names(self):
        def dig(*options):
            command = ["dig", "+short", "-p8600", "@127.0.0.1", "linux-http.service.consul", *options]
            return subprocess.run(command, capture_output=True, text=True, check=False).stdout

        self.soon("DNS answers over UDP", dig, SERVER)
        self.now("DNS answers over TCP", dig("+tcp", "SRV"), str(PORTS["http"]))
        # The response to this query meets a closed port.
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client:
            client.sendto(bytes.fromhex("000101000001000000000000") + b"\x06consul\0\0\x06\0\x01", ("127.0.0.1", 8600))
        self.now("DNS answers after an ICMP error", dig("+tries=1"), SERVER)

    def calls(self, address):
        return [call(protocol, address, port + UPSTREAM_OFFSET) for protocol, port in PORTS.items()]

    def set_intentions(self, action):
        for protocol in PORTS:
            for source, destination in (("linux", "windows"), ("windows", "linux")):
                query = f"source={source}-{protocol}&destination={destination}-{protocol}"
                self.api.put(f"/connect/intentions/exact?{query}", {"Action": action})

    def call_in_both_directions(self):
        def refusals(address):
            tcp, http, grpc = self.calls(address)
            return [tcp, "403" if " 403 " in str(http) else http, grpc]

        self.set_intentions("allow")
        self.expect_calls("TCP, HTTP and gRPC")
        self.set_intentions("deny")
        for name, address in (("Windows", "127.0.0.1"), ("Linux", SERVER)):
            wanted = ["closed", "403", "PERMISSION_DENIED"]
            self.report.soon(f"denied calls from {name} fail", lambda address=address: refusals(address), wanted)
        self.set_intentions("allow")
        metrics = ask("http://127.0.0.1:8500/v1/agent/metrics?format=prometheus", token=self.api.token)
        self.now("the proxy has metrics", metrics, "weft_proxy_requests_total{")
        result = self.windows.weft("explain", "call", "windows-http", "linux-http", WEFT_HTTP_TOKEN=self.api.token)
        self.now("explain follows the call", result[1], "linux-http")

    def expect_calls(self, name):
        self.report.soon(f"{name}: Windows calls Linux", lambda: self.calls("127.0.0.1"), ["linux"] * 3)
        self.report.soon(f"{name}: Linux calls Windows", lambda: self.calls(SERVER), ["windows"] * 3)

    def certificates(self):
        leaves = [self.local_api.get(f"/agent/connect/ca/leaf/windows-{protocol}")["CertPEM"] for protocol in PORTS]
        return [self.windows.read(rf"{ROOT}\data\identity\agent.pem"), *leaves]

    def renew_certificates(self):
        first = self.certificates()
        renewed = lambda: [old != new for old, new in zip(first, self.certificates(), strict=True)]
        self.report.soon("the certificates are renewed", renewed, [True] * 4)
        self.expect_calls("with new certificates")
        # Return to the default lifetimes, so that no certificate expires during the outage that follows.
        self.set_leaf_lifetime("72h")
        del self.cluster.settings["join_tokens"]
        self.restart_server()
        until(lambda: all(map(is_valid_for_an_hour, self.certificates())))

    def restart_server(self):
        self.server.kill()
        self.cluster.start(self.server)
        self.server.wait_ready()

    def stop_service(self):
        self.windows.run("sc", "stop", "weft")
        return until(self.windows.service_status, lambda status: "STOPPED" in status, 120)

    def restart_without_servers(self):
        def local_call():
            return call("http", "127.0.0.1", 9200)

        upstream = {"destination_name": "windows-http", "local_bind_port": 9200}
        services = services_of("windows", "linux", "127.0.0.1")
        services[0]["connect"]["sidecar_service"]["proxy"]["upstreams"].append(upstream)
        self.windows.write(rf"{ROOT}\config\services.json", json.dumps({"services": services}))
        self.api.put("/connect/intentions/exact?source=windows-tcp&destination=windows-http", {"Action": "allow"})
        self.expect("weft reload works", self.windows.weft("reload", WEFT_HTTP_TOKEN=self.api.token), 0, "")
        self.report.soon("two services on Windows call each other", local_call, "windows")
        self.resolve_names()
        self.server.kill()
        self.now("the service stops without servers", self.stop_service(), "WIN32_EXIT_CODE : 0 ")
        self.windows.run("sc", "start", "weft")
        self.report.soon("the proxies restart from the cache", local_call, "windows")
        self.resolve_names()
        self.restart_server()
        self.expect_calls("after the outage")

    def drain_and_leave(self):
        self.soon("the machine has rejoined", self.member_status, "alive")
        with socket.create_connection((SERVER, PORTS["tcp"] + UPSTREAM_OFFSET), timeout=60) as open_call:
            open_call.sendall(b" before")
            self.windows.run("sc", "stop", "weft")
            self.soon("sc stop leaves the cluster", self.member_status, "left")
            open_call.sendall(b" after")
            open_call.shutdown(socket.SHUT_WR)
            self.report.check("an open call finishes", open_call.makefile("rb").read(), b"windows before after")
        self.soon("the service stops with status 0", self.windows.service_status, "STOPPED WIN32_EXIT_CODE : 0 ")
        self.report.soon("its services are removed", lambda: self.api.get("/catalog/service/windows-http"), [])

    def report_startup_error(self):
        self.windows.write(rf"{ROOT}\config\bad.hcl", "server = true\n")
        self.windows.run("sc", "start", "weft")
        self.soon("a failed start has a failure status", self.windows.service_status, "SERVICE_EXIT_CODE : 78 ")
        cause = self.windows.read(rf"{ROOT}\logs\last-failure.txt")
        self.now("the cause is logged", cause, "a server with a data directory is not supported")
        self.now("the cause is reported as an event", self.windows.events(), "weft exited with code 78")
        self.windows.write(rf"{ROOT}\config\bad.hcl", 'log_file = "C:/join.hcl/a"\n')
        self.expect("install shows the cause", self.windows.weft("service", "install"), 1, "for log_file")
        self.windows.path(rf"{ROOT}\config\bad.hcl").unlink()
        self.expect("install recovers", self.windows.weft("service", "install"), 0, "has a leader")
        self.expect_calls("after a restart")

    def uninstall(self):
        self.expect("uninstall stops the service", self.windows.weft("service", "uninstall"), 0, "Removed")
        self.soon("uninstall leaves the cluster", self.member_status, "left")
        self.expect("uninstall can be repeated", self.windows.weft("service", "uninstall"), 0, "not installed")
        self.report.check("the data remains", self.windows.path(rf"{ROOT}\data\node-id").exists(), True)


def is_valid_for_an_hour(pem):
    command = ["openssl", "x509", "-noout", "-checkend", "3600"]
    return subprocess.run(command, input=pem, text=True, capture_output=True, check=False).returncode == 0
