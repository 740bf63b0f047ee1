"""A test site: two clusters created by `weft init` on five machines, with a client for each traffic path.

outside -> edge (gateway) -> api (callee) <- shop (caller) -> stock (peer)
"""

import contextlib
import copy
import dataclasses
import pathlib
import subprocess
import tempfile
import uuid

from ..harness import (
    Api,
    Cluster,
    Program,
    in_own_network,
    last_result,
    print_logs,
    until,
)
from ..harness.lan import create_lan
from ..traffic.tools import peer
from . import clients
from .machine import APPLICATION_PORT, Machine, application

NETWORK = "10.53.0"
HOST_NAME = "shop.example"
PROXY_PORT, MESH_PORT, HTTPS_PORT, API_PORT, STOCK_PORT = 21000, 8443, 443, 5000, 5001


def allow(*sources):
    return [{"Action": "allow"} | source for source in sources]


HTTP = {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}}
LISTENER = {
    "Name": "web",
    "Port": HTTPS_PORT,
    "Protocol": "http",
    "TLS": {"Certificates": [{"Kind": "inline-certificate", "Name": "shop"}]},
}
# The config entries of each cluster, keyed by the place of its server.
ENTRIES = {
    "server": [
        HTTP,
        {"Kind": "service-intentions", "Name": "api", "Sources": allow({"Name": "shop"}, {"Name": "edge"})},
        {
            "Kind": "service-resolver",
            "Name": "api",
            "DefaultSubset": "v1",
            "Subsets": {"v1": {"Filter": "Service.Meta.version == v1"}},
        },
        {"Kind": "api-gateway", "Name": "edge", "Listeners": [LISTENER]},
        {
            "Kind": "http-route",
            "Name": "shop",
            "Parents": [{"Name": "edge"}],
            "Rules": [{"Services": [{"Name": "api"}]}],
        },
    ],
    "peer": [
        HTTP,
        {"Kind": "service-intentions", "Name": "stock", "Sources": allow({"Name": "shop", "Peer": "west"})},
        {
            "Kind": "exported-services",
            "Name": "default",
            "Services": [{"Name": "stock", "Consumers": [{"Peer": "west"}]}],
        },
    ],
}


def with_sidecar(name, **proxy):
    sidecar = {"Port": PROXY_PORT, "Proxy": proxy}
    return {"Name": name, "Port": APPLICATION_PORT, "Meta": {"version": "v1"}, "Connect": {"SidecarService": sidecar}}


UPSTREAMS = [
    {"DestinationName": "api", "LocalBindPort": API_PORT},
    {"DestinationName": "stock", "DestinationPeer": "east", "LocalBindPort": STOCK_PORT},
]
# The place and registration of each service.
SERVICES = {
    "shop": ("caller", with_sidecar("shop", Upstreams=UPSTREAMS)),
    "api": ("callee", with_sidecar("api")),
    "stock": ("peer", with_sidecar("stock")),
    "edge": ("gateway", {"Kind": "api-gateway", "Name": "edge", "Port": HTTPS_PORT}),
    "mesh": ("peer", {"Kind": "mesh-gateway", "Name": "mesh", "Port": MESH_PORT}),
}
# The arguments of `weft explain` for each path.
QUESTIONS = {
    "call": "call shop api",
    "gateway": "call edge api",
    "peer": "call shop stock",
    "dns": "dns api.service.consul -node=caller-west",
}


@dataclasses.dataclass
class Certificates:
    """A root CA that the external client trusts, and an intermediate CA that signs the gateway's certificates."""

    folder: object

    def openssl(self, name, *options, prefix=()):
        files = [self.folder / f"{name}.{kind}" for kind in ("crt", "key")]
        subprocess.run(
            [
                *prefix,
                "openssl",
                "req",
                "-x509",
                "-newkey",
                "ec",
                "-pkeyopt",
                "ec_paramgen_curve:P-256",
                "-nodes",
                "-days",
                "90",
                "-subj",
                f"/CN={name}",
                "-out",
                files[0],
                "-keyout",
                files[1],
                *options,
            ],
            check=True,
            capture_output=True,
        )
        return files

    def signed_by(self, name):
        return ["-CA", self.folder / f"{name}.crt", "-CAkey", self.folder / f"{name}.key"]

    def create(self):
        root, _ = self.openssl("ca")
        self.openssl("issuing", *self.signed_by("ca"))
        return root

    def entry(self, seconds_left=80 * 86_400, host=HOST_NAME, has_chain=True):
        """Returns a config entry with a new certificate for the gateway."""
        extensions = ["-addext", "basicConstraints=CA:FALSE", "-addext", f"subjectAltName=DNS:{host}"]
        earlier = ["faketime", "-f", f"-{90 * 86_400 - seconds_left}"]
        leaf, key = self.openssl(host, *self.signed_by("issuing"), *extensions, prefix=earlier)
        chain = (self.folder / "issuing.crt").read_text() if has_chain else ""
        return {
            "Kind": "inline-certificate",
            "Name": "shop",
            "Certificate": leaf.read_text() + chain,
            "PrivateKey": key.read_text(),
        }


@contextlib.contextmanager
def own_site(weft):
    """Re-executes this program in new Linux namespaces, and yields a site that runs in them."""
    in_own_network(own_root_disk=True)
    # Use a private /dev/shm: libfaketime names its shared memory after process ids, which repeat across the PID
    # namespaces of concurrent sites.
    subprocess.run(["mount", "-t", "tmpfs", "tmpfs", "/dev/shm"], check=True)
    with tempfile.TemporaryDirectory(prefix="weft-diagnosis-", ignore_cleanup_errors=True) as name:
        folder = pathlib.Path(name)
        (folder / "weft").symlink_to(weft)
        try:
            yield Site(folder)
        except Exception:
            print_logs(folder)
            raise


class Site:
    """Holds `machines` by place and `clients` by path. All processes end with the test's namespaces."""

    def __init__(self, folder):
        create_lan(f"{NETWORK}.254")
        places = {"s1": 1, "caller": 2, "callee": 3, "gateway": 4}
        # As in packaged installations, proxies and service registrations survive a restart of the agent.
        settings = {"proxy": {"in_process": False}, "leave_on_terminate": False}
        self.west = Cluster(
            folder, "west", {name: f"{NETWORK}.{number}" for name, number in places.items()}, **settings
        )
        self.east = Cluster(folder, "east", {"s1": f"{NETWORK}.11"}, **settings)
        agents = {"server" if name == "s1" else name: agent for name, agent in self.west.agents.items()} | {
            "peer": self.east.agents["s1"]
        }
        self.machines = {place: Machine(agent) for place, agent in agents.items()}
        self.certificates = Certificates(folder)
        self.folder, self.tokens, self.clients = folder, {}, {}
        self.start()
        self.authority = self.certificates.create()
        self.api("server").put("/config", self.certificates.entry())
        for place, entries in ENTRIES.items():
            for entry in entries:
                self.api(place).put("/config", entry)

    def start_clients(self):
        caller = self.machines["caller"]
        self.clients = {
            "call": clients.Client(caller, clients.http("127.0.0.1", API_PORT)),
            "peer": clients.Client(caller, clients.http("127.0.0.1", STOCK_PORT)),
            "dns": clients.Client(caller, clients.dns(caller.address, "api.service.consul")),
            "gateway": clients.Client(None, self.gateway_call()),
        }

    def gateway_call(self, **changes):
        usual = {
            "address": self.machines["gateway"].address,
            "port": HTTPS_PORT,
            "host": HOST_NAME,
            "authority": self.authority,
        }
        return clients.http(**usual | changes)

    def start(self):
        self.west.start_all()
        self.east.start_all()
        self.west.allow_reading_routes(self.machines["gateway"].agent)
        for place in ("caller", "callee", "peer"):
            self.machines[place].start_application()
        for name in SERVICES:
            self.register(name)
        self.set_dns_token({"TemplatedPolicies": [{"TemplateName": "builtin/dns"}]})
        peer(self.api("peer"), "east", self.api("server"), "west")

    def api(self, place):
        return self.machines[place].agent.api

    def servers_of(self, place):
        return self.api("peer" if place == "peer" else "server")

    def register(self, name, change=lambda _: None):
        """Registers a service with a least-privilege token. `change` may modify the registration first."""
        place, registration = copy.deepcopy(SERVICES[name])
        change(registration)
        if name not in self.tokens:
            api = self.servers_of(place)
            identity = {"ServiceIdentities": [{"ServiceName": name}]}
            if "Kind" in registration:
                rules = f'mesh = "{"write" if name == "mesh" else "read"}"\npeering = "read"'
                identity["Policies"] = [
                    {"ID": api.put("/acl/policy", {"Name": str(uuid.uuid4()), "Rules": rules})["ID"]}
                ]
            self.tokens[name] = api.put("/acl/token", identity)["SecretID"]
        Api(self.machines[place].address, self.tokens[name]).put("/agent/service/register", registration)

    def run_service(self, place, name, port, *options, body="yes"):
        """Starts an instance under `weft run`, waits until it is healthy, and returns the function that stops it."""
        machine = self.machines[place]
        command = [
            "weft",
            "run",
            f"-service={name}",
            f"-port={port}",
            "-meta=version=v1",
            *options,
            "--",
            *application(port, body=body),
        ]
        environment = {
            "PATH": machine.agent.environment["PATH"],
            "WEFT_HTTP_ADDR": f"{machine.address}:8500",
            "WEFT_HTTP_TOKEN": self.west.token_of(name),
        }
        process = Program(
            [*machine.agent.prefix, *command], self.folder / f"{name}-{port}.log", env=environment
        ).process
        until(
            lambda: any(
                one["Service"]["Proxy"]["LocalServicePort"] == port
                for one in self.api("server").get(f"/health/connect/{name}?passing")
            )
        )

        def stop():
            process.terminate()
            until(lambda: process.poll() is not None)

        return stop

    def set_dns_token(self, grants):
        self.tokens["dns"] = self.api("server").put("/acl/token", grants)["SecretID"]
        self.api("caller").put("/agent/token/dns", {"Token": self.tokens["dns"]})

    def delete_token(self, name, place):
        api = self.servers_of(place)
        token = Api(api.address, self.tokens.pop(name)).get("/acl/token/self")
        api.send("DELETE", f"/acl/token/{token['AccessorID']}")

    def change_entry(self, place, kind, change):
        """Applies `change` to the config entry of this kind, and returns a function that restores the original."""
        original = next(entry for entry in ENTRIES[place] if entry["Kind"] == kind)
        entry = copy.deepcopy(original)
        change(entry)
        self.api(place).put("/config", entry)
        return lambda: self.api(place).put("/config", original)

    def failing_paths(self, seconds):
        """Waits up to `seconds` for all calls to succeed, and returns the paths that still fail."""
        return last_result(lambda: [path for path, client in self.clients.items() if not client.is_well()], [], seconds)
