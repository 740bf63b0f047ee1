"""Two clusters from `weft init` on five machines, with a client on each path through them.

    outside -> edge (gateway) -> api (callee) <- shop (caller) -> stock (peer)
"""

import copy
import dataclasses
import subprocess
import uuid

from ..harness import Api, Cluster, last_result
from ..traffic.tools import peer
from . import clients
from .machine import APPLICATION_PORT, Machine, create_network

NETWORK = "10.53.0"
HOST_NAME = "shop.example"
PROXY_PORT, MESH_PORT, HTTPS_PORT, API_PORT, STOCK_PORT = 21000, 8443, 443, 5000, 5001


def allow(*sources):
    return [{"Action": "allow"} | source for source in sources]


HTTP = {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}}
LISTENER = {"Name": "web", "Port": HTTPS_PORT, "Protocol": "http", "TLS": {"Certificates": [{"Kind": "inline-certificate", "Name": "shop"}]}}
# By place: the entries of its cluster.
ENTRIES = {
    "server": [
        HTTP,
        {"Kind": "service-intentions", "Name": "api", "Sources": allow({"Name": "shop"}, {"Name": "edge"})},
        {"Kind": "service-resolver", "Name": "api", "DefaultSubset": "v1", "Subsets": {"v1": {"Filter": "Service.Meta.version == v1"}}},
        {"Kind": "api-gateway", "Name": "edge", "Listeners": [LISTENER]},
        {"Kind": "http-route", "Name": "shop", "Parents": [{"Name": "edge"}], "Rules": [{"Services": [{"Name": "api"}]}]},
    ],
    "peer": [
        HTTP,
        {"Kind": "service-intentions", "Name": "stock", "Sources": allow({"Name": "shop", "Peer": "west"})},
        {"Kind": "exported-services", "Name": "default", "Services": [{"Name": "stock", "Consumers": [{"Peer": "west"}]}]},
    ],
}


def with_sidecar(name, **proxy):
    sidecar = {"Port": PROXY_PORT, "Proxy": proxy}
    return {"Name": name, "Port": APPLICATION_PORT, "Meta": {"version": "v1"}, "Connect": {"SidecarService": sidecar}}


UPSTREAMS = [{"DestinationName": "api", "LocalBindPort": API_PORT}, {"DestinationName": "stock", "DestinationPeer": "east", "LocalBindPort": STOCK_PORT}]
# By name: place and registration.
SERVICES = {
    "shop": ("caller", with_sidecar("shop", Upstreams=UPSTREAMS)),
    "api": ("callee", with_sidecar("api")),
    "stock": ("peer", with_sidecar("stock")),
    "edge": ("gateway", {"Kind": "api-gateway", "Name": "edge", "Port": HTTPS_PORT}),
    "mesh": ("peer", {"Kind": "mesh-gateway", "Name": "mesh", "Port": MESH_PORT}),
}
# By path: the arguments of `weft explain`.
QUESTIONS = {"call": "call shop api", "gateway": "call edge api", "peer": "call shop stock", "dns": "dns api.service.consul -node=caller-west"}


@dataclasses.dataclass
class Certificates:
    """A CA that the outside client trusts."""

    folder: object

    def openssl(self, name, *options, prefix=()):
        files = [self.folder / f"{name}.{kind}" for kind in ("crt", "key")]
        subprocess.run([*prefix, "openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", "90",
                        "-subj", f"/CN={name}", "-out", files[0], "-keyout", files[1], *options], check=True, capture_output=True)
        return files

    def create(self):
        return self.openssl("ca")[0]

    def entry(self, seconds_left=80 * 86_400):
        """The config entry with a new certificate for the gateway."""
        issuer = ["-CA", self.folder / "ca.crt", "-CAkey", self.folder / "ca.key", "-addext", "basicConstraints=CA:FALSE"]
        earlier = ["faketime", "-f", f"-{90 * 86_400 - seconds_left}"]
        files = self.openssl(HOST_NAME, *issuer, "-addext", f"subjectAltName=DNS:{HOST_NAME}", prefix=earlier)
        return {"Kind": "inline-certificate", "Name": "shop", "Certificate": files[0].read_text(), "PrivateKey": files[1].read_text()}


class Site:
    """`machines` by place and `clients` by path. It all ends with the namespaces of the test."""

    def __init__(self, folder):
        create_network(f"{NETWORK}.254")
        places = {"s1": 1, "caller": 2, "callee": 3, "gateway": 4}
        settings = {"proxy": {"in_process": False}}
        self.west = Cluster(folder, "west", {name: f"{NETWORK}.{number}" for name, number in places.items()}, **settings)
        self.east = Cluster(folder, "east", {"s1": f"{NETWORK}.11"}, **settings)
        agents = {"server" if name == "s1" else name: agent for name, agent in self.west.agents.items()} | {"peer": self.east.agents["s1"]}
        self.machines = {place: Machine(agent) for place, agent in agents.items()}
        self.certificates = Certificates(folder)
        self.tokens = {}
        self.start()
        authority = self.certificates.create()
        self.api("server").put("/config", self.certificates.entry())
        for place, entries in ENTRIES.items():
            for entry in entries:
                self.api(place).put("/config", entry)
        caller = self.machines["caller"]
        self.clients = {
            "call": clients.Client(caller, clients.http("127.0.0.1", API_PORT)),
            "peer": clients.Client(caller, clients.http("127.0.0.1", STOCK_PORT)),
            "dns": clients.Client(caller, clients.dns(caller.address, "api.service.consul")),
            "gateway": clients.Client(None, clients.http(self.machines["gateway"].address, HTTPS_PORT, HOST_NAME, authority)),
        }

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
        """Registers a service with a token of least rights. `change`: alters the registration."""
        place, registration = copy.deepcopy(SERVICES[name])
        change(registration)
        if name not in self.tokens:
            api = self.servers_of(place)
            identity = {"ServiceIdentities": [{"ServiceName": name}]}
            if "Kind" in registration:
                rules = f'mesh = "{"write" if name == "mesh" else "read"}"\npeering = "read"'
                identity["Policies"] = [{"ID": api.put("/acl/policy", {"Name": str(uuid.uuid4()), "Rules": rules})["ID"]}]
            self.tokens[name] = api.put("/acl/token", identity)["SecretID"]
        Api(self.machines[place].address, self.tokens[name]).put("/agent/service/register", registration)

    def set_dns_token(self, grants):
        self.tokens["dns"] = self.api("server").put("/acl/token", grants)["SecretID"]
        self.api("caller").put("/agent/token/dns", {"Token": self.tokens["dns"]})

    def delete_token(self, name, place):
        api = self.servers_of(place)
        token = Api(api.address, self.tokens.pop(name)).get("/acl/token/self")
        api.send("DELETE", f"/acl/token/{token['AccessorID']}")

    def change_entry(self, place, kind, change):
        """Alters the entry of this kind, and returns the function that restores it."""
        original = next(entry for entry in ENTRIES[place] if entry["Kind"] == kind)
        entry = copy.deepcopy(original)
        change(entry)
        self.api(place).put("/config", entry)
        return lambda: self.api(place).put("/config", original)

    def failing_paths(self, seconds):
        """The paths whose calls do not all succeed within this time."""
        return last_result(lambda: [path for path, client in self.clients.items() if not client.is_well()], [], seconds)
