"""Runs the agents of a datacenter, secured as in production."""

import json
import pathlib
import subprocess
from typing import Any, Self

from .agent import Agent
from .http import Api

# The proxies run inside the agent processes, so that killing an agent also stops its proxies.
SETTINGS = {"proxy": {"in_process": True}, "retry_interval": "1s"}


class Cluster:
    """A set of named agents, in which `s1`, `s2` and so on are the servers.

    When used as a context manager, the cluster kills its agents at the end of the block.

    The default is the production profile: the files of `weft init` (TLS, gossip key, default-deny ACLs), join
    tokens for client agents, a least-privilege token for each service, and sealed secrets. `plain=True` disables
    all of these.
    """

    def __init__(
        self, folder: pathlib.Path, name: str, addresses: dict[str, str], plain: bool = False, **settings: Any
    ) -> None:
        """`folder` contains the `weft` binary. `name` is the datacenter name and the suffix of each node name."""
        self.folder, self.name, self.is_plain = folder, name, plain
        self.settings = SETTINGS | {"datacenter": name} | settings
        self.agents = {short: Agent(folder, f"{short}-{name}", address) for short, address in addresses.items()}
        self.servers = [agent for short, agent in self.agents.items() if short[0] == "s" and short[1:].isdigit()]
        # Service definitions for each agent's configuration file.
        self.services: dict[Agent, list[dict[str, Any]]] = {agent: [] for agent in self.agents.values()}
        # The linked services of each terminating gateway. The gateway's token also needs their permissions.
        self.linked: dict[str, list[str]] = {}
        self.tokens: dict[tuple[str, ...], str] = {}
        if not plain:
            self.create_keys()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for agent in self.agents.values():
            agent.kill()

    def create_keys(self) -> None:
        servers = [f"-server={server.node}={server.address}" for server in self.servers]
        keys = self.folder / f"{self.name}.keys"
        summary = json.loads(
            self.weft("init", "-output=json", f"-directory={keys}", f"-datacenter={self.name}", *servers)
        )
        # `weft init` assumes the same path on every server. Here all servers share one file system, so each gets
        # a copy of the configuration with its own paths.
        for server in summary["servers"]:
            text = pathlib.Path(server["directory"], "weft.hcl").read_text()
            write_secret(self.folder / f"{server['name']}.hcl", text.replace(str(keys), server["directory"]))
        for agent in self.agents.values():
            agent.api.token = summary["management_token"]["secret_id"]
            write_secret(self.folder / f"{agent.node}.key", self.weft("keygen"))

    def weft(self, *arguments: str) -> str:
        return subprocess.run([self.folder / "weft", *arguments], stdout=subprocess.PIPE, text=True, check=True).stdout

    def start_all(self) -> None:
        """Starts the agents for the first time, and waits until they are ready."""
        # Tokens for services can be created only once the servers run.
        for server in self.servers:
            server.start(*self.options(server), settings=self.settings)
        for server in self.servers:
            server.wait_ready()
            if self.services[server]:
                server.configure(self.settings_of(server))
                server.api.put("/agent/reload")
        clients = [agent for agent in self.agents.values() if agent not in self.servers]
        for client in clients:
            self.start(client)
        for client in clients:
            client.wait_ready()
            if not self.is_plain and any(service.get("kind") == "api-gateway" for service in self.services[client]):
                self.allow_reading_routes(client)

    def allow_reading_routes(self, agent: Agent) -> None:
        """Grants `mesh = "read"` to the agent's token, as the guide describes.

        Routes and certificates belong to no service, so the agent reads them with its own token.
        """
        api = self.operator()
        policy = api.put("/acl/policy", {"Name": f"routes-{agent.node}", "Rules": 'mesh = "read"'})
        for token in api.get("/acl/tokens"):
            if any(node["NodeName"] == agent.node for node in token.get("NodeIdentities") or []):
                path = f"/acl/token/{token['AccessorID']}"
                api.put(path, api.get(path) | {"Policies": [{"ID": policy["ID"]}]})

    def start(self, agent: Agent) -> None:
        """Starts an agent with its services, without waiting for it."""
        agent.start(*self.options(agent), settings=self.settings_of(agent))

    def options(self, agent: Agent) -> list[str]:
        options = [f"-data-dir={agent.data_dir}"]
        if self.is_plain:
            options += [f"-retry-join={server.address}" for server in self.servers if server is not agent]
            return options + (["-server", f"-bootstrap-expect={len(self.servers)}"] if agent in self.servers else [])
        options.append(f'-hcl=sealing_key_file = "{self.folder / agent.node}.key"')
        if agent in self.servers:
            options.append(f"-config-file={self.folder / agent.node}.hcl")
        elif not (agent.data_dir / "identity/enrolled.json").exists():
            file = self.folder / f"{agent.node}.token"
            write_secret(file, self.operator().put("/operator/join-token", {"Node": agent.node, "TTL": "1h"})["Token"])
            options.append(f"-join-token-file={file}")
        return options

    def settings_of(self, agent: Agent) -> dict[str, Any]:
        services = [dict(service) for service in self.services[agent]]
        for service in [] if self.is_plain else services:
            service["token"] = self.token_of(service["name"], *self.linked.get(service["name"], []))
        return self.settings | {"services": services}

    def token_of(self, *services: str) -> str:
        """Returns a least-privilege token for the given services, like `weft acl token create -for-service`."""
        if services not in self.tokens:
            identities = [{"ServiceName": name} for name in services]
            self.tokens[services] = self.operator().put("/acl/token", {"ServiceIdentities": identities})["SecretID"]
        return self.tokens[services]

    def operator(self) -> Api:
        """Returns the API of a running server."""
        return next(server.api for server in self.servers if not server.has_ended())

    async def is_complete(self) -> bool:
        """Returns whether every agent responds and lists all nodes in the catalog."""
        lists = [await agent.get("/catalog/nodes") for agent in self.agents.values()]
        return all(len(nodes or []) == len(self.agents) for nodes in lists)

    async def leader(self) -> Agent | None:
        """Returns the server that a client agent reports as the leader, or None if there is no leader."""
        client = next(agent for agent in self.agents.values() if agent not in self.servers)
        address = await client.get("/status/leader")
        return next((server for server in self.servers if address == f"{server.address}:8300"), None)


def write_secret(file: pathlib.Path, text: str) -> None:
    file.touch(mode=0o600)
    file.write_text(text)
