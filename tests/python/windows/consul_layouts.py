"""Consul's services on Windows, with weft.exe in place of consul.exe.

The layouts have the keys, paths and command lines that the public Ansible, Puppet and Chef modules produce.
"""

import dataclasses
import json
import signal
import subprocess

from ..harness import Api, Cluster, until
from ..harness.lan import NetworkNamespace
from .machine import WEFT, WindowsScenario

SERVER = "10.78.0.3"
CHECK = r"C:\Program Files\Orders\check.cmd"
SAVED_SERVICE = {"Service": {"ID": "saved", "Service": "saved", "Port": 80}, "Source": "remote"}


@dataclasses.dataclass
class Layout:
    program: str
    arguments: str
    # The CA certificate, the agent's certificate and its key.
    tls_files: list[str]
    data_dir: str
    files: dict
    # A wrapper such as NSSM starts the agent as a console program, and stops it with Ctrl-C.
    has_wrapper: bool = False


def definitions(token):
    service = {"name": "orders", "id": "orders-1", "port": 8080, "tags": [], "checks": [], "token": token}
    return {"service": service}, {"check": {"name": "disk", "args": [CHECK], "interval": "1s"}}


def ansible(common, token, address):
    # The role writes `/ProgramData/consul`. Windows reads both forms as the current drive, but Wine only this form.
    root = r"\ProgramData/consul"
    ca, certificate, key = tls_files = [f"{root}/ssl/{name}" for name in ("ca.crt", "server.crt", "server.key")]
    defaults = {"ca_file": ca, "cert_file": certificate, "key_file": key, "tls_min_version": "TLSv1_2"}
    config = common | {
        "domain": "consul",
        "performance": {"raft_multiplier": 1, "leave_drain_time": "5s", "rpc_hold_timeout": "7s"},
        **dict.fromkeys(["bind_addr", "advertise_addr", "advertise_addr_wan"], address),
        "translate_wan_addrs": False,
        "client_addr": "127.0.0.1",
        "addresses": dict.fromkeys(["dns", "http", "https", "grpc", "grpc_tls"], "127.0.0.1"),
        "ports": {"dns": 8600, "http": 8500, "serf_lan": 8301, "serf_wan": 8302, "server": 8300}
        | dict.fromkeys(["https", "grpc", "grpc_tls"], -1),
        "raft_protocol": 3,
        "data_dir": f"{root}/data",
        "log_level": "INFO",
        "log_file": f"{root}/log/consul.log",
        "log_rotate_bytes": 0,
        "log_rotate_duration": "24h",
        "log_rotate_max_files": 0,
        "disable_update_check": False,
        "enable_script_checks": False,
        "encrypt_verify_incoming": True,
        "encrypt_verify_outgoing": True,
        "tls": {
            "defaults": defaults | {"verify_incoming": False, "verify_outgoing": True},
            "internal_rpc": {"verify_incoming": False, "verify_server_hostname": False},
            "https": {"verify_incoming": False},
        },
        "auto_encrypt": {},
        "retry_interval": "30s",
        "retry_max": 0,
        "server": False,
        "primary_datacenter": "dc1",
        "ui_config": {"enabled": True},
    }
    names = ["config/config.json", "config.d/service_orders.json", "config.d/50custom.json"]
    files = dict(zip([f"{root}/{name}" for name in names], [config, *definitions(token)], strict=True))
    arguments = (
        r"-config-file=C:\ProgramData\consul\config\config.json -config-dir=C:\ProgramData\consul\config.d" + "\\"
    )
    return Layout(r"C:\ProgramData\consul\bin\consul.exe", arguments, tls_files, config["data_dir"], files)


def puppet(common, token, _address):
    """The data directory also contains the program and its configuration."""
    root = r"C:\ProgramData\consul"
    ca, certificate, key = tls_files = [rf"{root}\ssl\{name}.pem" for name in ("ca", "client", "client-key")]
    defaults = {
        "ca_file": ca,
        "cert_file": certificate,
        "key_file": key,
        "verify_incoming": True,
        "verify_outgoing": True,
    }
    config = common | {
        "data_dir": root,
        "tls": {"defaults": defaults, "internal_rpc": {"verify_server_hostname": True}},
    }
    names = ["config.json", "service_orders.json", "check_disk.json"]
    files = dict(zip([rf"{root}\config\{name}" for name in names], [config, *definitions(token)], strict=True))
    return Layout(rf"{root}\consul.exe", rf"-config-dir={root}\config", tls_files, root, files)


def chef(common, token, _address):
    root = r"C:\Program Files\consul"
    tls_files = [rf"{root}\ssl\{name}" for name in (r"CA\ca.crt", r"certs\consul.crt", r"private\consul.key")]
    config = common | {
        **dict(zip(["ca_file", "cert_file", "key_file"], tls_files, strict=True)),
        "client_addr": "0.0.0.0",
        "data_dir": rf"{root}\data",
        "ports": {"dns": 8600, "http": 8500, "serf_lan": 8301, "serf_wan": 8302, "server": 8300},
        "verify_incoming": True,
        "verify_outgoing": True,
    }
    names = ["consul.json", r"conf.d\orders.json", r"conf.d\disk.json"]
    files = dict(zip([rf"{root}\{name}" for name in names], [config, *definitions(token)], strict=True))
    arguments = rf'-config-file="{root}\consul.json" -config-dir="{root}\conf.d"'
    return Layout(rf"{root}\1.0.7\consul.exe", arguments, tls_files, config["data_dir"], files, has_wrapper=True)


class ConsulScenario(WindowsScenario):
    def run(self):
        self.start_server()
        self.windows.write(CHECK, "@echo disk is fine\n", "ascii")
        for module in (ansible, puppet, chef):
            self.replace_consul(module)

    def start_server(self):
        """Starts a server whose CA also signs the agents' certificates, as in a cluster without join tokens."""
        self.cluster = self.stack.enter_context(Cluster(self.folder, "dc1", {"s1": SERVER}, plain=True))
        for command in (["ca", "create"], ["cert", "create", "-server"], ["cert", "create", "-client"]):
            subprocess.run([self.folder / "weft", "tls", *command], cwd=self.folder, check=True, capture_output=True)
        self.token = "1b7e0c52-6a41-4d0e-9a53-000000000001"
        self.shared = {"encrypt": self.cluster.weft("keygen").strip(), "datacenter": "dc1"}
        files = [
            self.folder / f"{name}.pem"
            for name in ("consul-agent-ca", "dc1-server-consul-0", "dc1-server-consul-0-key")
        ]
        self.cluster.settings |= self.shared | {
            **dict(zip(["ca_file", "cert_file", "key_file"], map(str, files), strict=True)),
            "verify_incoming": True,
            "verify_outgoing": True,
            "acl": {"enabled": True, "default_policy": "deny", "tokens": {"initial_management": self.token}},
        }
        server = self.cluster.agents["s1"]
        server.prefix, server.api.token = NetworkNamespace(SERVER).prefix, self.token
        self.cluster.start_all()
        self.api = server.api

    def replace_consul(self, module):
        name, windows = module.__name__, self.windows
        identities = {"NodeIdentities": [{"NodeName": name, "Datacenter": "dc1"}]}
        identities["ServiceIdentities"] = [{"ServiceName": "orders"}, {"ServiceName": "saved"}]
        token = self.api.put("/acl/token", identities)["SecretID"]
        acl = {"enabled": True, "default_policy": "deny", "down_policy": "extend-cache"}
        common = self.shared | {
            "node_name": name,
            "retry_join": [SERVER],
            "enable_local_script_checks": True,
            "acl": acl | {"tokens": {"agent": token, "default": token}},
        }
        layout = module(common, token, windows.address)
        self.write_files(layout)

        command_line = f'"{layout.program}" agent {layout.arguments}'
        if layout.has_wrapper:
            arguments = [word.replace('"', "") for word in layout.arguments.replace(" -", "\n-").splitlines()]
            wrapped = self.stack.enter_context(windows.start(name, layout.program, "agent", *arguments))
        else:
            windows.run("sc", "create", name, "binpath=", command_line)
            windows.run("sc", "start", name)
        self.soon(f"{name}: the check passes", lambda: self.api.get(f"/health/node/{name}"), "disk is fine")
        self.report.soon(f"{name}: the services are registered", lambda: self.services_of(name), ["orders-1", "saved"])
        self.expect(f"{name}: the version names Consul", windows.run(layout.program, "--version"), 0, "Consul v")
        result = windows.run(layout.program, "reload", "-http-addr=127.0.0.1:8500", f"-token={self.token}")
        self.expect(f"{name}: reload works", result, 0, "")
        if layout.has_wrapper:
            wrapped.process.send_signal(signal.SIGINT)
        else:
            windows.run("sc", "stop", name)
        self.report.soon(f"{name}: stopping leaves the cluster", lambda: self.services_of(name), [])
        until(
            lambda: Api("127.0.0.1").try_get("/status/leader") is None and "RUNNING" not in windows.service_status(name)
        )
        until(lambda: "STOP_PENDING" not in windows.service_status(name))

    def write_files(self, layout):
        windows = self.windows
        subprocess.run(["rm", "-rf", windows.path(r"C:\ProgramData\consul")], check=True)
        windows.install(windows.path(WEFT), layout.program)
        for path, content in layout.files.items():
            windows.write(path, json.dumps(content, indent=2), "utf-8")
        names = ("consul-agent-ca", "dc1-client-consul-0", "dc1-client-consul-0-key")
        for path, source in zip(layout.tls_files, names, strict=True):
            windows.write(path, (self.folder / f"{source}.pem").read_text())
        windows.write(rf"{layout.data_dir}\serf\local.snapshot", f"alive: s1 {SERVER}:8301\nclock: 5\n", "utf-8")
        windows.write(rf"{layout.data_dir}\services\0a1b", json.dumps(SAVED_SERVICE), "utf-8")

    def services_of(self, node):
        return sorted((self.api.get(f"/catalog/node/{node}") or {}).get("Services") or {})
