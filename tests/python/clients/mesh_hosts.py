"""Shared fixtures for the parts of `mesh.py`: a host with an agent, its services, and helper programs."""

import contextlib
import http.client
import os
import pathlib
import sys
import tempfile

from ..harness import Agent, Api, Cluster, Program, Report, print_logs
from ..harness.http import REQUEST_SECONDS_MAX
from .backend import Backend

PEERS = pathlib.Path(os.environ.get("PEERS", pathlib.Path.home() / ".cache/weft-peers"))
CONSUL = str(PEERS / "consul/usr/bin/consul")
ENVOY = str(PEERS / "envoy/envoy")
# The result of a TCP call that a proxy denies: the proxy accepts the connection and closes it without a response.
CLOSED = "closed without a response"


class Host(Api):
    """An operator's API client for a host that runs a weft or Consul agent."""

    def __init__(self, agent, token_of):
        """`token_of` is a function that returns a token for the given services."""
        super().__init__(agent.address, agent.api.token)
        self.binary, self.process, self.token_of = agent.executable, agent.process, token_of

    def flags(self, *services):
        """Returns the CLI flags for connecting to the agent with a token for these services."""
        return [f"-http-addr={self.address}:8500", f"-token={self.token_of(*services)}"]

    def service(self, name, port=1, proxy_port=None, upstreams=None, **config):
        """Registers a service (`web` or `shop/web`) and, if `proxy_port` is set, its proxy `NAME-proxy`.

        `upstreams` maps `name` or `name@peer` to a local port.
        """
        own = Api(self.address, self.token_of(name))
        namespace, _, name = name.rpartition("/")
        register = "/agent/service/register" + (f"?ns={namespace}" if namespace else "")
        own.put(register, {"Name": name, "Port": port, "Address": self.address})
        if proxy_port is None:
            return
        bound = []
        for called, at in (upstreams or {}).items():
            other, _, peer = called.partition("@")
            # Consul 1.8.7 rejects the field `DestinationPeer`, even if it is empty.
            of_peer = {"DestinationPeer": peer} if peer else {}
            bound.append({"DestinationName": other, "LocalBindAddress": self.address, "LocalBindPort": at} | of_peer)
        proxy = {
            "DestinationServiceName": name,
            "DestinationServiceID": name,
            "LocalServiceAddress": self.address,
            "LocalServicePort": port,
            "Upstreams": bound,
            "Config": config,
        }
        own.put(
            register,
            {
                "Kind": "connect-proxy",
                "ID": f"{name}-proxy",
                "Name": f"{name}-sidecar-proxy",
                "Port": proxy_port,
                "Address": self.address,
                "Proxy": proxy,
            },
        )

    def intend(self, action, source, destination):
        """Replaces the intention from `source` to `destination`. An empty `action` only deletes it."""
        for row in self.get("/connect/intentions") or []:
            if (row["SourceName"], row["DestinationName"]) == (source, destination):
                self.send("DELETE", f"/connect/intentions/{row['ID']}")
        if action:
            body = {"SourceName": source, "DestinationName": destination, "Action": action}
            self.send("POST", "/connect/intentions", body)

    def carrier(self, proxy):
        """Returns the program that runs the proxy, as shown by `weft proxy status`, or None for an unknown proxy."""
        rows = {row["ID"]: row["CarriedBy"] for row in self.get("/agent/connect/proxies")}
        return rows.get(proxy)

    def call(self, port):
        """Sends a GET to an upstream's port. Returns the body, an error status, `CLOSED`, or an exception name."""
        with contextlib.closing(
            http.client.HTTPConnection(self.address, port, timeout=REQUEST_SECONDS_MAX)
        ) as connection:
            try:
                connection.request("GET", "/", headers={"Connection": "close"})
                response = connection.getresponse()
                return response.read().decode() if response.status == 200 else response.status
            except (ConnectionResetError, BrokenPipeError):
                return CLOSED
            except (OSError, http.client.HTTPException) as error:
                return type(error).__name__


class Part:
    """The context of one test part: its report, temporary directory and running programs."""

    def __init__(self, name, weft):
        self.weft = weft
        self.report = Report(name)
        self.stack = contextlib.ExitStack()

    def __enter__(self):
        self.folder = pathlib.Path(self.stack.enter_context(tempfile.TemporaryDirectory(prefix="weft-mesh-")))
        (self.folder / "weft").symlink_to(self.weft)
        return self

    def __exit__(self, *_):
        if self.report.failed or sys.exc_info()[0]:
            print_logs(self.folder)
        self.stack.close()

    def agent(self, binary, address, datacenter="dc1"):
        """Starts a weft client agent in the production profile, or a Consul dev agent.

        All calls are initially allowed.
        """
        if binary == CONSUL:
            agent = Agent(self.folder, "consul", address, CONSUL)
            self.stack.callback(agent.kill)
            # The update check would call HashiCorp's server.
            agent.start("-dev", settings={"disable_update_check": True})
            agent.wait_ready()
            return Host(agent, lambda *_: "")
        addresses = {"s1": address.replace(".91.", ".191."), "apps": address}
        cluster = self.stack.enter_context(Cluster(self.folder, datacenter, addresses, ports={"grpc": 8502}))
        cluster.start_all()
        host = Host(cluster.agents["apps"], cluster.token_of)
        host.intend("allow", "*", "*")
        return host

    def backend(self, name, address, port):
        backend = Backend(name, address, port)
        self.stack.callback(backend.server.server_close)
        self.stack.callback(backend.server.shutdown)

    def run(self, name, arguments):
        return self.stack.enter_context(Program(arguments, self.folder / f"{name}.log"))

    def soon(self, name, what, wanted):
        self.report.soon(name, what, wanted)

    def allowed_and_denied(self, agent, source, destination, call, answer, refusal=CLOSED):
        """Checks that a call succeeds, fails after a deny intention, and succeeds again after an allow intention."""
        self.soon(f"{source} calls {destination}", call, answer)
        agent.intend("deny", source, destination)
        self.soon("an intention denies it", call, refusal)
        agent.intend("allow", source, destination)
        self.soon("and another allows it", call, answer)
