"""Simulated machines on loopback addresses, whose weft binary can be replaced."""

import asyncio
import json
import signal

from ..harness import SOON, Agent, last_result_async
from ..harness.applications import answers, read_head, start

SERVERS = {"s1": "127.0.97.1", "s2": "127.0.97.2", "s3": "127.0.97.3"}
CLIENTS = {"c1": "127.0.97.11", "c2": "127.0.97.12", "c3": "127.0.97.13", "c4": "127.0.97.14"}
# The server of a second datacenter, which is also a peer.
REMOTE = "127.0.97.21"
ADDRESSES = SERVERS | CLIENTS | {"r1": REMOTE}
# Address of a mock cloud API that lists the servers.
CLOUD = "127.0.97.31"
ORDERS_PORT, UPSTREAM_PORT, DENIED_PORT, CLOUD_PORT = 9000, 5000, 5001, 8080
TOKEN = "5f0c1d52-93c1-4d0e-8c6c-2a4e7a1b9f10"
# The settings that the guide recommends for machines with mesh services. The services stay in the catalog and the
# proxies keep running while the agent restarts. `suspicion_mult` is raised because a restart on a busy machine
# takes longer than the default gossip timeout.
SETTINGS = {
    "leave_on_terminate": False,
    "proxy": {"in_process": False},
    "gossip_lan": {"suspicion_mult": 60},
    "acl": {
        "enabled": True,
        "default_policy": "deny",
        "tokens": dict.fromkeys(("initial_management", "agent", "config_file_service_registration", "dns"), TOKEN),
    },
}


class Machine(Agent):
    """A machine that runs an agent from one of the binaries. Machines with client agents also have services."""

    def __init__(self, folder, node, *options):
        (folder / node).mkdir()
        super().__init__(folder / node, node, ADDRESSES[node], token=TOKEN)
        self.options = options
        self.services = services(self.address, "v1" if node == "c1" else "v2") if node in CLIENTS else []
        self.program = None
        # True while the binary is being replaced. Requests to the agent may fail during that time.
        self.is_away = False

    async def install(self, program, settings):
        """Replaces the binary and restarts the agent. Raises with the end of the log if it does not start."""
        self.is_away = True
        await self.stop()
        self.launch(program, settings)
        if not await last_result_async(
            lambda: self.get("/status/leader"), lambda leader: leader or self.process.poll() is not None, SOON
        ):
            raise RuntimeError(f"{self.node} does not start:\n{self.log.read_text()[-3000:]}")
        self.is_away = False

    def launch(self, program, settings):
        self.program = program
        link = self.folder / "weft"
        link.unlink(missing_ok=True)
        link.symlink_to(program)
        self.start(
            f"-data-dir={self.data_dir}", *self.options, settings=SETTINGS | settings | {"services": self.services}
        )

    async def stop(self):
        """Stops the agent with SIGTERM, as `systemctl stop` does."""
        if self.process:
            self.process.send_signal(signal.SIGTERM)
            await asyncio.to_thread(self.process.wait, SOON)
            self.log.rename(self.log.with_suffix(".earlier.log"))

    async def problems(self, *warnings):
        """Returns the critical findings of `weft check`, and its warnings whose IDs are in `warnings`."""
        _, output = await self.run(f"weft check -wait={SOON}s -o json")
        try:
            checks = json.loads(output)["Checks"]
        except ValueError:
            return [output]
        failures = [row for row in checks if row["Status"] == "critical"]
        found = failures + [row for row in checks if row["Status"] == "warning" and row["ID"] in warnings]
        return [f"{row['ID']}: {row['Detail']}" for row in found]


def services(address, version):
    """Returns the definitions of `orders`, its caller `shop`, and `vault`, which no service may call."""
    upstreams = [
        {"destination_name": name, "local_bind_address": address, "local_bind_port": port}
        for name, port in (("orders", UPSTREAM_PORT), ("vault", DENIED_PORT))
    ]
    proxy = {"local_service_address": address}
    sidecars = {"orders": proxy, "vault": proxy, "shop": proxy | {"upstreams": upstreams}}
    return [
        {
            "name": name,
            "port": ORDERS_PORT,
            "meta": {"version": version},
            "connect": {"sidecar_service": {"proxy": sidecar}},
        }
        for name, sidecar in sidecars.items()
    ]


async def start_applications():
    """Starts the application of each client machine and the mock cloud API. Returns the servers to close."""
    listeners = [await start(answers(), address, ORDERS_PORT) for address in CLIENTS.values()]
    return [*listeners, await start(list_servers, CLOUD, CLOUD_PORT)]


async def list_servers(reader, writer):
    """Mocks the Kubernetes pod list. Kubernetes is the only auto-join provider without a default API address."""
    pods = {"items": [{"status": {"phase": "Running", "podIP": address}} for address in SERVERS.values()]}
    body = json.dumps(pods).encode()
    while await read_head(reader):
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body))
        await writer.drain()


def cloud_query(folder):
    """Returns a `retry_join` value that discovers the servers through the mock cloud API."""
    config = {
        "current-context": "test",
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "clusters": [{"name": "test", "cluster": {"server": f"http://{CLOUD}:{CLOUD_PORT}"}}],
        "users": [{"name": "test", "user": {"token": "abc"}}],
    }
    file = folder / "kubeconfig"
    file.write_text(json.dumps(config))
    return f'provider=k8s kubeconfig={file} label_selector="app=weft"'
