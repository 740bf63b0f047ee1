"""What the parts of `mesh.py` work with: a host with an agent, its services, and the programs beside them."""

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
# How a proxy refuses a TCP call: it accepts the connection, and closes it without a response.
CLOSED = "closed without a response"


class Host(Api):
    """A host with an agent of weft or Consul, as its operator sees it."""

    def __init__(self, agent, token_of):
        """`token_of`: returns the token of a service."""
        super().__init__(agent.address, agent.api.token)
        self.binary, self.process, self.token_of = agent.executable, agent.process, token_of

    def flags(self, *services):
        """The flags with which a command for these services reaches the agent."""
        return [f"-http-addr={self.address}:8500", f"-token={self.token_of(*services)}"]

    def service(self, name, port=1, proxy_port=None, upstreams=None, **config):
        """A service (`web` or `shop/web`) on this host and its proxy, `NAME-proxy`. `upstreams`: name or name@peer → local port."""
        own = Api(self.address, self.token_of(name))
        namespace, _, name = name.rpartition("/")
        register = "/agent/service/register" + (f"?ns={namespace}" if namespace else "")
        own.put(register, {"Name": name, "Port": port, "Address": self.address})
        if proxy_port is None:
            return
        bound = []
        for called, at in (upstreams or {}).items():
            other, _, peer = called.partition("@")
            # Consul 1.8.7 refuses the field, even if it is empty.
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
        """The one intention of the pair from now on; no action: none."""
        for row in self.get("/connect/intentions") or []:
            if (row["SourceName"], row["DestinationName"]) == (source, destination):
                self.send("DELETE", f"/connect/intentions/{row['ID']}")
        if action:
            body = {"SourceName": source, "DestinationName": destination, "Action": action}
            self.send("POST", "/connect/intentions", body)

    def carrier(self, proxy):
        """Who carries it, as `weft proxy status` has it; None: nobody knows it."""
        rows = {row["ID"]: row["CarriedBy"] for row in self.get("/agent/connect/proxies")}
        return rows.get(proxy)

    def call(self, port):
        """What answers at an upstream's port: the body, an error status, `CLOSED`, or the name of another error."""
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
    """What every part works with."""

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
        """A client agent of weft in the production profile, or a development agent of Consul. All calls are allowed at first."""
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
        """An intention decides; what it allows works again when it is back."""
        self.soon(f"{source} calls {destination}", call, answer)
        agent.intend("deny", source, destination)
        self.soon("an intention denies it", call, refusal)
        agent.intend("allow", source, destination)
        self.soon("and another allows it", call, answer)
