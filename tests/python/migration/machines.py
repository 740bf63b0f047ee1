"""Machines configured as in Consul's deployment guide: gossip key, TLS with auto_encrypt, and default-deny ACLs."""

import json
import os
import re
import subprocess

from ..harness import Api, Program, until
from ..harness.lan import NetworkNamespace, create_lan
from ..harness.services import merged

ROOT = "7d3b1c52-0a9e-4f61-8b27-5c6d4e3f2a10"
ENVIRONMENT = {"PATH": os.environ["PATH"], "CONSUL_HTTP_TOKEN": ROOT}
# The address of the test process on the simulated LAN.
GATEWAY = "10.77.0.1"


class Machine:
    def __init__(self, site, name, address):
        self.site, self.name, self.address = site, name, address
        self.folder = site.folder / name
        self.folder.mkdir()
        self.api = Api(address, ROOT)
        self.agent = None
        self.enter = NetworkNamespace(address).prefix

    def run(self, *command):
        return subprocess.run(
            [*self.enter, *command],
            env=ENVIRONMENT,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
        )

    def start(self, log, *command):
        return Program([*self.enter, *command], self.site.folder / f"{log}.log", env=ENVIRONMENT)

    def start_agent(self, program, *flags):
        self.agent = self.start(self.name, program, "agent", f"-config-file={self.folder}/agent.json", *flags)

    def stop_agent(self):
        self.agent.process.terminate()
        self.agent.process.wait()

    def health(self, node):
        return {check["CheckID"]: check["Status"] for check in self.api.try_get(f"/health/node/{node}") or []}

    def wait_until_joined(self):
        until(lambda: self.health(self.name).get("serfHealth"), "passing")

    def migrate(self, *words):
        return self.run(self.site.weft, "migrate", *words)

    def move(self, *flags):
        return self.migrate("host", f"-dir={self.folder}/weft", "-timeout=60s", *flags)


class Site:
    """Creates the machines of a test, and reports its checks."""

    def __init__(self, folder, weft, consul, checker, report):
        self.folder, self.weft, self.consul, self.checker, self.check = folder, weft, consul, checker, report.check
        self.soon = report.soon
        self.count = 0
        create_lan(GATEWAY)
        for words in ["ca", "create"], ["cert", "create", "-server"]:
            subprocess.run([consul, "tls", *words], cwd=folder, check=True, stdout=subprocess.DEVNULL)
        self.gossip_key = self.new_gossip_key()

    def new_gossip_key(self):
        return subprocess.check_output([self.consul, "keygen"], text=True).strip()

    def machine(self, name, settings):
        self.count += 1
        machine = Machine(self, name, f"10.77.0.{10 + self.count}")
        common = {
            "node_name": name,
            "data_dir": f"{machine.folder}/data",
            "bind_addr": machine.address,
            "client_addr": "0.0.0.0",
            "encrypt": self.gossip_key,
            "ca_file": f"{self.folder}/consul-agent-ca.pem",
            "verify_outgoing": True,
            "verify_server_hostname": True,
            "disable_update_check": True,
            "connect": {"enabled": True},
            "acl": {"enabled": True, "default_policy": "deny", "enable_token_persistence": True},
            # Other tests run concurrently, and may delay a gossip probe by seconds.
            "gossip_lan": {"suspicion_mult": 30},
        }
        (machine.folder / "agent.json").write_text(json.dumps(merged(common, settings)))
        return machine

    def servers(self, program, names, settings=None):
        role = {
            "server": True,
            "bootstrap_expect": len(names),
            "verify_incoming_rpc": True,
            "cert_file": f"{self.folder}/dc1-server-consul-0.pem",
            "key_file": f"{self.folder}/dc1-server-consul-0-key.pem",
            "auto_encrypt": {"allow_tls": True},
            "acl": {"tokens": {"master": ROOT, "agent": ROOT}},
        }
        machines = [self.machine(name, merged(role, settings or {})) for name in names]
        for machine in machines:
            machine.start_agent(
                program, *(f"-retry-join={other.address}" for other in machines if other is not machine)
            )
        for machine in machines:
            machine.wait_until_joined()
            until(lambda machine=machine: machine.api.try_get("/acl/policies"))
        return machines

    def host(self, name, server, settings=None):
        """Starts a machine with a Consul client agent. The machine's `token` attribute holds its agent token."""
        token = server.api.put("/acl/token", {"NodeIdentities": [{"NodeName": name, "Datacenter": "dc1"}]})
        role = {
            "retry_join": [server.address],
            "auto_encrypt": {"tls": True},
            "acl": {"tokens": {"agent": token["SecretID"]}},
        }
        machine = self.machine(name, merged(role, settings or {}))
        machine.token = token
        machine.start_agent(self.consul)
        machine.wait_until_joined()
        return machine

    def start_bridge(self, machine, consul, *flags):
        """Starts `weft migrate bridge`, and waits until it holds the bridge lock in Consul."""

        def session():
            return (consul.api.try_get("/kv/weft/migrate/bridge") or [{}])[0].get("Session")

        before = session()
        bridge = machine.start("bridge", self.weft, "migrate", "bridge", *(flags or [f"-from={consul.address}:8500"]))
        until(session, lambda now: now and now != before)
        return bridge

    def expect(self, name, result, code=0, pattern=""):
        """Checks the exit code and output of a command, and returns the output."""
        is_right = result.returncode == code and re.search(pattern, result.stdout)
        self.check(name, (code, pattern) if is_right else (result.returncode, result.stdout), (code, pattern))
        return result.stdout


def new_token(server, name, rules):
    server.api.put("/acl/policy", {"Name": name, "Rules": rules})
    return server.api.put("/acl/token", {"Policies": [{"Name": name}]})["SecretID"]
