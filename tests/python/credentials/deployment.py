"""Runs two datacenters on loopback addresses, and performs the operator procedures that the guide describes."""

import concurrent.futures
import contextlib
import itertools
import json
import os
import re
import shutil
import socketserver
import subprocess
import threading

from ..harness import SOON, Agent, Api, Service, until
from ..harness.cluster import SETTINGS, write_secret
from .probes import DB_REPLY, PROXY_PORT
from .steps import DATACENTERS, GROUP_PREFIX, PRIMARY, SECONDARY

APPLICATION_PORT = 9000
CA_FILE = "consul-agent-ca.pem"
# Use longer Raft timeouts, because the defaults cause spurious elections on a busy machine.
SERVER_SETTINGS = SETTINGS | {"performance": {"raft_multiplier": 5}}


class CommandFailed(RuntimeError):
    def __init__(self, arguments, result):
        super().__init__(
            f"`weft {' '.join(arguments)}` exits with {result.returncode}: {(result.stderr or result.stdout).strip()}"
        )
        self.exit_code = result.returncode


class Deployment:
    """The agents of both datacenters. When used as a context manager, all agents are killed on exit."""

    def __init__(self, folder, server_counts):
        """`folder` must contain the `weft` binary."""
        self.folder = folder
        self.hosts = {name: self.addresses(index) for index, name in enumerate(DATACENTERS, 1)}
        self.servers = {
            name: [Agent(folder, f"s{number}-{name}", next(self.hosts[name])) for number in range(1, count + 1)]
            for name, count in server_counts.items()
        }
        self.server_settings = {}
        self.ca_directories = [folder / "ca-0"]
        self.management_token = ""
        self.cleanup = contextlib.ExitStack()

    @staticmethod
    def addresses(index):
        return (f"127.{index}.{host // 250}.{host % 250 + 1}" for host in itertools.count())

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.cleanup.close()

    def start(self):
        for server in itertools.chain(*self.servers.values()):
            self.cleanup.callback(server.kill)
        self.configure_primary()
        self.start_servers(PRIMARY)
        self.leader(PRIMARY).wait_ready()
        intentions = {"Kind": "service-intentions", "Name": "db", "Sources": [{"Name": "*", "Action": "allow"}]}
        self.leader(PRIMARY).api.put("/config", intentions)
        self.configure_secondary()
        self.start_servers(SECONDARY)
        self.wait_for_servers(SECONDARY)
        self.install_signer(SECONDARY)
        self.wait_for_servers(PRIMARY)

    def configure_primary(self):
        servers = [f"-server={server.node}={server.address}" for server in self.servers[PRIMARY]]
        summary = json.loads(
            self.weft("init", "-output=json", f"-directory={self.ca_directories[0]}", "-install-directory=.", *servers)
        )
        self.management_token = summary["management_token"]["secret_id"]
        for server in itertools.chain(*self.servers.values()):
            server.api.token = self.management_token
        for server in self.servers[PRIMARY]:
            shutil.copytree(self.ca_directories[0] / server.node, self.configuration_of(server))
            self.server_settings[server] = self.federation(SECONDARY)

    def configure_secondary(self):
        api, servers = self.leader(PRIMARY).api, self.servers[SECONDARY]
        policy = api.put("/acl/policy", {"Name": "replication", "Rules": 'acl = "write"\noperator = "write"'})
        replication = api.put("/acl/token", {"Policies": [{"ID": policy["ID"]}]})["SecretID"]
        gossip_key = re.search(r'^encrypt *= "(.*)"', (self.ca_directories[0] / "weft.hcl").read_text(), re.MULTILINE)[
            1
        ]
        files = {"ca_file": CA_FILE, "cert_file": "dc2-server-consul-0.pem", "key_file": "dc2-server-consul-0-key.pem"}
        for server in servers:
            self.configuration_of(server).mkdir()
            self.install_certificate(SECONDARY, server)
            own = api.put("/acl/token", {"NodeIdentities": [{"NodeName": server.node, "Datacenter": SECONDARY}]})[
                "SecretID"
            ]
            tokens = {"replication": replication, "agent": own}
            self.server_settings[server] = self.federation(PRIMARY) | {
                "datacenter": SECONDARY,
                "server": True,
                "bootstrap_expect": len(servers),
                "retry_join": [other.address for other in servers if other is not server],
                "encrypt": gossip_key,
                # Any P-256 key will do.
                "recovery_key_file": str(self.ca_directories[0] / "dc1-cli-consul-0-key.pem"),
                "ports": {"https": 8501},
                "tls": {"defaults": files | {"verify_incoming": True, "verify_outgoing": True}},
                "acl": {"enabled": True, "default_policy": "deny", "enable_token_replication": True, "tokens": tokens},
            }

    def federation(self, other):
        """Returns the federation settings. Each side lists the other's servers, so rebuilt servers rejoin quickly."""
        addresses = [server.address for server in self.servers[other]]
        return {"primary_datacenter": PRIMARY, "retry_join_wan": addresses, "retry_interval_wan": "1s"}

    def configuration_of(self, server):
        return self.folder / f"{server.node}.d"

    def install_certificate(self, datacenter, server):
        """Installs the current CA on a server, along with a new certificate signed by that CA."""
        ca, target = self.ca_directories[-1], self.configuration_of(server)
        for file in target.glob(f"{datacenter}-server-consul-*"):
            file.unlink()
        shutil.copy(ca / CA_FILE, target)
        self.weft(
            "tls",
            "cert",
            "create",
            "-server",
            f"-dc={datacenter}",
            f"-node={server.node}",
            *self.ca_options(),
            cwd=target,
        )

    def ca_options(self):
        ca = self.ca_directories[-1]
        return [f"-ca={ca / CA_FILE}", f"-key={ca / 'consul-agent-ca-key.pem'}"]

    def install_signer(self, datacenter):
        self.command(datacenter, "tls", "ca", "signer", *self.ca_options())

    def start_servers(self, datacenter):
        for server in self.servers[datacenter]:
            self.start_server(server)

    def start_server(self, server):
        wrapper = ["env", "-C", str(self.configuration_of(server))]
        settings = SERVER_SETTINGS | self.server_settings[server]
        server.start("-config-dir=.", f"-data-dir={server.data_dir}", settings=settings, wrapper=wrapper)

    def wait_for_servers(self, datacenter):
        """Waits until all servers are voters, accept the operator's token, and reach the other datacenter."""
        servers = self.servers[datacenter]

        def voters():
            members = (servers[0].api.try_get("/operator/raft/configuration") or {}).get("Servers", [])
            return sum(member["Voter"] for member in members)

        until(voters, len(servers))
        for server in servers:
            server.wait_ready()
        for server, other in itertools.product(itertools.chain(*self.servers.values()), DATACENTERS):
            until(lambda server=server, other=other: server.api.try_get(f"/catalog/nodes?dc={other}"))

    def leader(self, datacenter):
        def find():
            running = [server for server in self.servers[datacenter] if not server.has_ended()]
            return next(
                (server for server in running if server.api.try_get("/status/leader") == f"{server.address}:8300"), None
            )

        return until(find)

    def weft(self, *arguments, **options):
        """Runs a weft command that must succeed, and returns its output. With JSON output, stderr is omitted."""
        result = subprocess.run(
            [self.folder / "weft", *arguments], text=True, capture_output=True, check=False, **options
        )
        with open(self.folder / "commands.log", "a") as log:
            log.write(f"$ weft {' '.join(arguments)}\n{result.stdout}{result.stderr}")
        if result.returncode:
            raise CommandFailed(arguments, result)
        return result.stdout if "-output=json" in arguments else result.stdout + result.stderr

    def command(self, datacenter, *arguments):
        """Runs a command with the operator's token against the first server, which may be a follower."""
        return self.command_at(self.servers[datacenter][0], *arguments)

    def command_at(self, agent, *arguments):
        return self.weft(
            *arguments, env={"WEFT_HTTP_ADDR": f"{agent.address}:8500", "WEFT_HTTP_TOKEN": self.management_token}
        )

    def create_join_token(self, token):
        """Creates a join token and returns its id. Writes the secret to the file that `start_machine` uses."""
        scope = {"Node": token.node, "TTL": "24h"} if token.node else {"NodePrefix": GROUP_PREFIX, "MaxUses": 1000}
        created = self.leader(token.datacenter).api.put("/operator/join-token", scope | {"Services": token.services})
        write_secret(self.folder / token.label, created["Token"])
        return created["ID"]

    def copy_data_directory(self, source, machine):
        """Copies a data directory without the node id, as the guide prescribes for machine images."""
        copy = self.folder / machine.label / machine.node
        shutil.copytree(self.folder / source.label / source.node, copy, copy_function=copy_if_present)
        (copy / "node-id").unlink()

    def start_machine(self, machine, token):
        """Starts a client agent at a new address, without waiting for it."""
        (folder := self.folder / machine.label).mkdir(exist_ok=True)
        agent = Agent(
            folder, machine.node, next(self.hosts[machine.datacenter]), self.folder / "weft", self.management_token
        )
        agent.log = self.folder / f"{machine.label}.log"
        sidecar = {
            "connect": {"sidecar_service": {"port": PROXY_PORT, "proxy": {"config": {"bind_address": agent.address}}}}
        }
        service = Service(machine.services[0], definition=sidecar).define(agent.address, APPLICATION_PORT)
        options = [f"-join-token-file={self.folder / token.label}"] if token else []
        agent.start(
            f"-data-dir={agent.data_dir}",
            *options,
            settings=SETTINGS | {"primary_datacenter": PRIMARY, "services": [service]},
        )
        self.cleanup.callback(agent.kill)
        return agent

    def serve_db(self, agent):
        application = self.cleanup.enter_context(
            socketserver.ThreadingTCPServer((agent.address, APPLICATION_PORT), DbHandler, False)
        )
        application.allow_reuse_address = application.daemon_threads = True
        application.server_bind()
        application.server_activate()
        threading.Thread(target=application.serve_forever, daemon=True).start()
        self.cleanup.callback(application.shutdown)

    def is_registered(self, datacenter, agent, service):
        instances = self.leader(datacenter).api.try_get(f"/catalog/service/{service}-sidecar-proxy") or []
        return any((instance["Node"], instance["Address"]) == (agent.node, agent.address) for instance in instances)

    def wait_until_gone(self, datacenter, node):
        """Waits until the servers have noticed that no agent with this name runs."""

        def is_gone():
            members = [member for server in self.servers[datacenter] for member in server.api.get("/agent/members")]
            checks = self.leader(datacenter).api.get(f"/health/node/{node}")
            is_alive = any(member["Name"] == node and member["Status"] in (1, 2) for member in members)
            return not is_alive and not any(
                check["CheckID"] == "serfHealth" and check["Status"] == "passing" for check in checks
            )

        until(is_gone)

    def prune_member(self, datacenter, node):
        """Prunes a member. The member may be missing, because servers prune a revoked member once it has stopped."""
        try:
            self.command(datacenter, "force-leave", "-prune", node)
        except CommandFailed as failure:
            if f'no member is named "{node}"' not in str(failure):
                raise

    def fail_over(self, datacenter):
        leader = self.leader(datacenter)
        leader.kill()
        if len(self.servers[datacenter]) > 1:
            self.leader(datacenter)
        self.start_server(leader)
        self.wait_for_servers(datacenter)

    def rebuild(self, datacenter, snapshot_file, is_of_earlier_ca):
        """Restores a snapshot onto empty servers, and returns the output of the command."""
        servers = self.servers[datacenter]
        for server in servers:
            server.kill()
        for server in servers:
            shutil.rmtree(server.data_dir)
            if len(self.ca_directories) > 1:
                self.install_certificate(datacenter, server)
        self.start_servers(datacenter)
        for server in servers:
            until(lambda server=server: server.api.try_get("/acl/token/self"))
            server.wait_ready()
        output = self.command(datacenter, "snapshot", "restore", str(snapshot_file))
        self.wait_for_servers(datacenter)
        if is_of_earlier_ca:
            self.install_signer(datacenter)
        return output

    def replace_ca(self, running):
        """Replaces and retires the CA in both datacenters.

        `running` has the datacenter and node name of each running client agent. All other client agents are
        pruned first, because the replacement would wait for them.
        """
        for datacenter, servers in self.servers.items():
            known = {member["Name"] for server in servers for member in server.api.get("/agent/members")}
            for node in sorted(known - {server.node for server in servers}):
                if (datacenter, node) not in running:
                    self.wait_until_gone(datacenter, node)
                    self.prune_member(datacenter, node)
        self.ca_directories.append(self.folder / f"ca-{len(self.ca_directories)}")
        self.ca_directories[-1].mkdir()
        self.weft("tls", "ca", "create", cwd=self.ca_directories[-1])
        with concurrent.futures.ThreadPoolExecutor() as pool:
            arguments = ["tls", "ca", "replace", f"-timeout={2 * SOON}s", *self.ca_options()]
            list(pool.map(lambda datacenter: self.command(datacenter, *arguments), DATACENTERS))
        for datacenter in DATACENTERS:
            self.command(datacenter, "tls", "ca", "retire")
        for datacenter in DATACENTERS:
            self.wait_for_servers(datacenter)


class DbHandler(socketserver.StreamRequestHandler):
    def handle(self):
        with contextlib.suppress(ConnectionError):
            self.rfile.readline()
            self.wfile.write(DB_REPLY)


def copy_if_present(source, target):
    """Copies a file. Skips sockets, and temporary files that a running agent has renamed in the meantime."""
    with contextlib.suppress(FileNotFoundError):
        if os.path.isfile(source):
            shutil.copy2(source, target)


def fetch_leaf(address, token, service):
    """Returns the leaf certificate chain and key that an agent issues for this token, or None on failure."""
    leaf = Api(address, token).try_get(f"/agent/connect/ca/leaf/{service}")
    return leaf and f"{leaf['CertPEM']}\n{leaf['PrivateKeyPEM']}"
