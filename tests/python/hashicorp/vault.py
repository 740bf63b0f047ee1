"""Tests a real Vault as the mesh's CA, as the source of the sealing key, and with weft as its storage backend.

    python3 -B -m tests.python.hashicorp.vault WEFT [PART...]

Parts: providers, rsa, renewal, logins, faults, leader, secondary, auto_encrypt, sealing, storage.
Needs `vault` and openssl. Prints one line per check, and exits with 1 if any check fails.
"""

import contextlib
import json
import pathlib
import shutil
import ssl
import sys
import tempfile
import time
import traceback
from collections.abc import Iterator
from typing import Any

from ..harness import (
    Agent,
    Api,
    Cluster,
    Report,
    in_own_network,
    last_result,
    print_logs,
)
from .vault_logins import approle, cert, jwt, kubernetes
from .vault_mesh import Mesh, Part, Vault, leads_to, leaf
from .vault_sealing import sealing

ALL = "create read update delete list"
OWN_TOKEN = {"auth/token/renew-self": "update", "auth/token/lookup-self": "read"}
# Source of the three policies: Consul docs, "Vault as a service mesh certificate authority", "Vault ACL policies".
CONSUL_MANAGED = OWN_TOKEN | {
    "/sys/mounts/root": ALL,
    "/sys/mounts/inter": ALL,
    "/sys/mounts/inter/tune": "update",
    "/root/*": ALL,
    "/inter/*": ALL,
}
VAULT_MANAGED = OWN_TOKEN | {
    "/sys/mounts/root": "read",
    "/sys/mounts/inter": "read",
    "/sys/mounts/inter/tune": "update",
    "/root/": "read",
    "/root/root/sign-intermediate": "update",
    "/inter/*": ALL,
}
CROSS_SIGNING = {"/root/root/sign-self-issued": "sudo update"}
CLUSTER_ID = "11111111-2222-3333-4444-555555555555"
# Time within which signing must fail. It is far above the timeout of Vault requests and below the client's
# timeout.
REFUSAL_SECONDS_MAX = 20


def main() -> None:
    weft, *names = sys.argv[1:]
    parts = {
        part.__name__: part
        for part in (
            providers,
            rsa,
            renewal,
            logins,
            faults,
            leader,
            secondary,
            auto_encrypt,
            sealing,
            storage,
        )
    }
    if unknown := set(names) - set(parts):
        sys.exit(f"unknown parts {sorted(unknown)}: there are {', '.join(parts)}")
    if not shutil.which("vault"):
        sys.exit("cannot run here: needs `vault` on PATH")
    in_own_network()
    failed = 0
    for name in names or parts:
        report, start = Report(f"vault {name}"), time.monotonic()
        with (
            tempfile.TemporaryDirectory() as directory,
            contextlib.ExitStack() as stack,
        ):
            part = Part(pathlib.Path(directory), report, stack)
            (part.folder / "weft").symlink_to(pathlib.Path(weft).resolve())
            try:
                parts[name](part)
                part.check_secrecy()
            except (RuntimeError, OSError):
                report.check("runs to its end", traceback.format_exc(), "")
            if report.failed:
                print_logs(part.folder)
        print(f"vault {name}: {time.monotonic() - start:.0f} s", flush=True)
        failed += report.failed
    print(f"vault: {failed} failed" if failed else "vault: all passed")
    sys.exit(1 if failed else 0)


def providers(part: Part) -> None:
    """Switches from the built-in CA to Vault, back, and to Vault again. weft creates the mounts."""
    vault, mesh = Vault(part), Mesh(part)
    vault.policy("ca", CONSUL_MANAGED)
    config = vault.ca_config(Token=vault.token("ca", no_default_policy=True))
    refused = mesh.set_config("vault", vault.ca_config(Token=part.secret("hvs.not-a-token")))
    part.check(
        "a wrong token changes nothing",
        ("does not accept the token" in refused, mesh.status()["Provider"]),
        (True, "consul"),
    )
    mesh.use("to Vault", "vault", config)
    mesh.check_moved("to Vault", vault.root())
    shown = mesh.api.get("/connect/ca/configuration")["Config"]
    mesh.use("get-config, then set-config", "vault", shown | {"LeafCertTTL": "48h"})
    mesh.check_signs("with the stored token", vault.root())
    elsewhere = shown | {"Address": vault.address.replace("127.0.0.1", "localhost")}
    part.check(
        "the stored token is not sent to another address",
        "token" in mesh.set_config("vault", elsewhere).lower(),
        True,
    )
    refused = mesh.set_config("consul", {})
    part.check(
        "the way back names the missing path",
        "sudo on the path root/root/sign-self-issued" in refused or refused,
        True,
    )
    vault.policy("ca", CONSUL_MANAGED | CROSS_SIGNING)
    mesh.use("back", "consul", {})
    part.check("back: the provider is the built-in one", mesh.status()["Provider"], "consul")
    mesh.check_moved("back", mesh.active_root())
    mesh.use("to Vault again", "vault", config)
    mesh.check_moved("to Vault again", vault.root())
    vault.program.kill()
    part.check(
        "without Vault, the way back must be forced",
        "ForceWithoutCrossSigning" in mesh.set_config("consul", {}),
        True,
    )
    part.check(
        "the forced change is accepted",
        mesh.set_config("consul", {}, ForceWithoutCrossSigning=True),
        "",
    )
    mesh.check_signs("forced", mesh.active_root())


def rsa(part: Part) -> None:
    """Tests roots whose keys are not P-256: roots supplied by the operator, and a root in Vault-managed mounts."""
    vault, mesh = Vault(part), Mesh(part)
    for name, key in [
        ("rsa", "rsa:2048"),
        ("p384", "ec -pkeyopt ec_paramgen_curve:P-384"),
        ("p521", "ec -pkeyopt ec_paramgen_curve:P-521"),
    ]:
        files = part.certificate(name, f"-newkey {key} -addext keyUsage=critical,keyCertSign,cRLSign")
        root, private_key = (pathlib.Path(file).read_text() for file in files)
        part.secret(private_key.splitlines()[1])
        mesh.use(f"own root, {name}", "consul", {"RootCert": root, "PrivateKey": private_key})
        mesh.check_moved(f"own root, {name}", root)
    for mount in ("root", "inter"):
        vault.write(f"sys/mounts/{mount}", type="pki", config={"max_lease_ttl": "87600h"})
    vault.write(
        "root/root/generate/internal",
        common_name="Example root",
        key_type="rsa",
        key_bits=2048,
        ttl="87600h",
    )
    vault.policy("ca", VAULT_MANAGED)
    config = vault.ca_config(Token=vault.token("ca", no_default_policy=True))
    mesh.use("RSA root in Vault", "vault", config)
    mesh.check_moved("RSA root in Vault", vault.root())
    # By default, Vault backdates this root by only 30 s, and no certificate may be valid earlier than its root.
    code, output = part.weft(mesh.caller, "ca", "cut-off", "unused")
    part.check(
        "a cut-off that would miss certificates of the new root is refused",
        (code != 0, "retry in" in output),
        (True, True),
    )
    mesh.use(
        "RSA intermediate",
        "vault",
        config | {"PrivateKeyType": "rsa", "PrivateKeyBits": 2048},
    )
    mesh.check_signs("RSA intermediate", vault.root())
    vault.policy("ca", VAULT_MANAGED | CROSS_SIGNING)
    mesh.use("from the RSA root to the built-in CA", "consul", {})
    mesh.check_moved("from the RSA root to the built-in CA", mesh.active_root())


def renewal(part: Part) -> None:
    """Tests a cut-off and short certificate lifetimes, with a Vault CA that is signed by an external root."""
    vault, mesh = Vault(part), Mesh(part)
    for mount in ("outside", "root"):
        vault.write(f"sys/mounts/{mount}", type="pki", config={"max_lease_ttl": "87600h"})
    older = {"not_before_duration": "1h", "ttl": "8760h"}
    vault.write(
        "outside/root/generate/internal",
        common_name="Outside",
        key_type="ec",
        **older | {"ttl": "87600h"},
    )
    csr = vault.write("root/intermediate/generate/internal", common_name="Mesh", key_type="ec")["data"]["csr"]
    signed = vault.write("outside/root/sign-intermediate", csr=csr, common_name="Mesh", **older)["data"]
    vault.write(
        "root/intermediate/set-signed",
        certificate=f"{signed['certificate']}\n{signed['issuing_ca']}",
    )
    vault.policy("ca", CONSUL_MANAGED)
    config = vault.ca_config(Token=vault.token("ca"))
    mesh.use("CA below an outside root", "vault", config)
    root = vault.root() + "\n" + vault.root("outside")
    mesh.check_moved("CA below an outside root", root)
    before = leaf(part, mesh.called, "unused")
    part.check("a cut-off is accepted", part.weft(mesh.caller, "ca", "cut-off", "unused")[0], 0)
    after = last_result(
        lambda: leaf(part, mesh.called, "unused"),
        lambda chain: chain != before and leads_to(part, chain, root),
    )
    part.check(
        "it replaces the certificate",
        after != before and leads_to(part, after, root),
        True,
    )
    mesh.use(
        "short lifetimes",
        "vault",
        config | {"LeafCertTTL": "10s", "IntermediateCertTTL": "30s", "UnsafeShortTTL": True},
    )
    first = vault.root("inter").strip()
    part.check(
        "a certificate carries the intermediate",
        first in leaf(part, mesh.called, "short"),
        True,
    )
    after = last_result(
        lambda: leaf(part, mesh.called, "short"),
        lambda chain: first not in chain and leads_to(part, chain, root),
    )
    part.check(
        "the intermediate is replaced in time",
        first not in after and leads_to(part, after, root),
        True,
    )
    mesh.check_calls("new intermediates")


def logins(part: Part) -> None:
    """Tests each auth method and token renewal against a Vault that uses TLS."""
    vault, mesh = Vault(part, tls=True), Mesh(part)
    vault.policy("ca", CONSUL_MANAGED)
    refused = mesh.set_config("vault", vault.ca_config(Token=vault.token("ca")))
    part.check(
        "an unknown certificate of Vault is refused",
        "cannot reach Vault" in refused or refused,
        True,
    )
    (part.folder / "trusted").mkdir()
    shutil.copy(vault.ca_file, part.folder / "trusted")
    for keys in [
        {"CAPath": str(part.folder / "trusted"), "TLSServerName": "vault.example"},
        {"TLSSkipVerify": True},
    ]:
        mesh.use(
            " and ".join(keys),
            "vault",
            vault.ca_config(Token=vault.token("ca"), **keys),
        )
    for kind, login in [
        ("approle", approle),
        ("jwt", jwt),
        ("kubernetes", kubernetes),
        ("cert", cert),
    ]:
        vault.write(f"sys/auth/{kind}", type=kind)
        params, keys = login(part, vault)
        mesh.use(
            kind,
            "vault",
            vault.ca_config(
                CAFile=vault.ca_file,
                AuthMethod={"Type": kind, "Params": params},
                **keys,
            ),
        )
        mesh.check_signs(kind, vault.root())
        vault.write(f"sys/leases/revoke-prefix/auth/{kind}")
        mesh.check_signs(f"{kind}, after its token was revoked", vault.root())
    refused = mesh.set_config("vault", vault.ca_config(AuthMethod={"Type": "userpass"}))
    part.check("another type is refused by name", "userpass" in refused, True)
    token = vault.token("ca", period="12s")
    mesh.use("periodic token", "vault", vault.ca_config(CAFile=vault.ca_file, Token=token))
    renewed = last_result(lambda: "last_renewal" in vault.write("auth/token/lookup", token=token)["data"])
    part.check("the token is renewed", renewed, True)
    mesh.check_signs("renewed token", vault.root())
    mesh.check_calls("logins")


def faults(part: Part) -> None:
    """Tests Vault outages: calls and KV writes keep working, signing fails with a reason, and then recovers."""
    vault, mesh = Vault(part), Mesh(part)
    vault.policy("ca", CONSUL_MANAGED)
    token = vault.token("ca")
    mesh.use("start", "vault", vault.ca_config(Token=token))
    root = vault.root()
    mesh.check_moved("start", root)

    @contextlib.contextmanager
    def revoked() -> Iterator[None]:
        vault.write("auth/token/revoke", token=token)
        yield
        mesh.use("a new token", "vault", vault.ca_config(Token=vault.token("ca")))

    @contextlib.contextmanager
    def expired() -> Iterator[None]:
        mesh.use(
            "a short token",
            "vault",
            vault.ca_config(Token=vault.token("ca", ttl="10s", renewable=False)),
        )
        warned = last_result(
            lambda: "cannot be renewed" in part.weft(mesh.caller, "check", "-only=ca.provider")[1],
            seconds=10,
        )
        part.check("weft check warns of a token that cannot be renewed", warned, True)
        yield
        mesh.use("a new token", "vault", vault.ca_config(Token=vault.token("ca")))

    @contextlib.contextmanager
    def denied() -> Iterator[None]:
        vault.policy("ca", CONSUL_MANAGED | {"inter/sign/leaf-cert": "deny"})
        yield
        vault.policy("ca", CONSUL_MANAGED)

    @contextlib.contextmanager
    def other_role() -> Iterator[None]:
        # Make the role read-only for weft, which would otherwise repair it immediately.
        vault.policy("ca", CONSUL_MANAGED | {"inter/roles/*": "read"})
        vault.write(
            "inter/roles/leaf-cert",
            **vault.read("inter/roles/leaf-cert") | {"client_flag": False},
        )
        yield
        vault.policy("ca", CONSUL_MANAGED)

    for name, fault, reason, finding in [
        ("sealed", vault.sealed, "vault.sealed", "vault.sealed"),
        ("stopped", vault.stopped, "vault.unreachable", "vault.unreachable"),
        ("gone", vault.gone, "vault.unreachable", "vault.unreachable"),
        ("revoked token", revoked, "vault.token", "vault.token"),
        ("expired token", expired, "vault.token", "vault.token"),
        ("policy without a path", denied, "vault.denied", "inter/sign/leaf-cert"),
        ("changed role", other_role, "ca.vault.leaf", "inter/roles/leaf-cert"),
    ]:
        with fault():
            check_outage(mesh, name, reason, finding)
        mesh.check_signs(f"no longer {name}", root)
        part.check(
            f"no longer {name}: weft check passes",
            part.weft(mesh.caller, "check", "-only=ca.provider", "-wait=40s")[0],
            0,
        )
        mesh.check_calls(name)
    vault.require("DELETE", "sys/mounts/inter")
    mesh.check_signs("the intermediate's mount was deleted", root)
    mesh.check_calls("the intermediate's mount was deleted")
    vault.require("DELETE", "root/root")
    vault.write(
        "root/root/generate/internal",
        common_name="Another root",
        key_type="ec",
        ttl="8760h",
    )
    refused = part.weft(mesh.caller, "ca", "rotate")[1]
    part.check(
        "a replaced root in Vault is named",
        "no longer the mesh's" in refused or refused,
        True,
    )
    part.check(
        "a forced rotation changes to it",
        part.weft(mesh.caller, "ca", "rotate", "-force")[0],
        0,
    )
    mesh.check_signs("the replaced root", vault.root())


def check_outage(mesh: Mesh, name: str, reason: str, finding: str) -> None:
    part, durations = mesh.part, []

    def timed_leaf() -> str:
        start, answer = time.monotonic(), mesh.new_leaf()
        durations.append(time.monotonic() - start)
        return answer

    part.check(f"{name}: signing fails with a reason", last_result(timed_leaf, reason), reason)
    part.check(
        f"{name}: it fails fast",
        max(durations) < REFUSAL_SECONDS_MAX or durations,
        True,
    )
    code, output = last_result(
        lambda: part.weft(mesh.caller, "check", "-only=ca.provider"),
        lambda done: finding in done[1],
    )
    part.check(f"{name}: weft check names it", (code, finding in output or output), (1, True))
    part.check(
        f"{name}: weft ca status names it",
        finding in part.weft(mesh.caller, "ca", "status")[1],
        True,
    )
    part.check(f"{name}: keys are written", mesh.api.put("/kv/color", name), True)
    part.check(f"{name}: the provider stays Vault", mesh.status().get("Provider"), "vault")
    gauges = mesh.cluster.operator().get("/agent/metrics")["Gauges"]
    part.check(
        f"{name}: the metric is 1",
        [gauge["Value"] for gauge in gauges if "failing" in gauge["Name"] and "ca" in gauge["Name"]],
        [1],
    )


def file_settings(vault: Vault, mount: str = "inter", **keys: object) -> dict[str, Any]:
    config = {
        "address": vault.address,
        "root_pki_path": "root",
        "intermediate_pki_path": mount,
    }
    return {"ca_provider": "vault", "ca_config": config | keys}


def leader(part: Part) -> None:
    """Checks that a new cluster starts with Vault as its CA, and that each new leader can sign."""
    vault = Vault(part)
    vault.policy("ca", CONSUL_MANAGED)
    vault.write("sys/auth/approle", type="approle")
    login = {"type": "approle", "params": approle(part, vault)[0]}
    mesh = Mesh(
        part,
        servers=3,
        connect=file_settings(vault, auth_method=login, cluster_id=CLUSTER_ID),
    )
    root = vault.root()
    part.check(
        "cluster_id is the trust domain",
        mesh.api.get("/connect/ca/roots")["TrustDomain"],
        f"{CLUSTER_ID}.consul",
    )
    part.check(
        "the only root is that in Vault",
        [one["RootCert"].strip() for one in mesh.api.get("/connect/ca/roots")["Roots"]],
        [root.strip()],
    )
    part.outputs += [json.dumps(agent.api.get("/agent/self")) for agent in mesh.cluster.agents.values()]
    mesh.check_moved("new cluster", root)
    mesh.replace_leader()
    mesh.check_signs("new leader", root)
    with vault.stopped():
        mesh.replace_leader()
        part.check(
            "keys are written after an election without Vault",
            mesh.api.put("/kv/color", "red"),
            True,
        )
    mesh.check_signs("leader that was elected without Vault", root)
    mesh.check_calls("changes of the leader")


def secondary(part: Part) -> None:
    """Tests a primary datacenter that uses Vault, with one secondary on Vault and one on the built-in CA."""
    vault = Vault(part)
    vault.policy("ca", CONSUL_MANAGED | CROSS_SIGNING)
    vault.write("sys/mounts/root", type="pki", config={"max_lease_ttl": "87600h"})
    vault.write(
        "root/root/generate/internal",
        common_name="Example root",
        key_type="ec",
        ttl="87600h",
    )
    vault.policy("dc2", {"sys/mounts/inter-dc2": ALL, "inter-dc2/*": ALL})
    connects = [
        file_settings(vault, token=vault.token("ca")),
        file_settings(vault, "inter-dc2", token=vault.token("dc2")),
        {},
    ]
    servers = []
    for number, connect in enumerate(connects, 1):
        settings = {
            "primary_datacenter": "dc1",
            "retry_join_wan": ["127.0.54.1"],
            "retry_interval_wan": "1s",
            "connect": connect,
        }
        cluster = Cluster(
            part.folder,
            f"dc{number}",
            {"s1": f"127.0.54.{number}"},
            plain=True,
            **settings,
        )
        part.stack.enter_context(cluster).start_all()
        servers += cluster.servers

    def check_all(when: str, root: str, wanted: list[str]) -> None:
        for server in servers:
            leads = last_result(lambda server=server: leads_to(part, leaf(part, server, "shop"), root))
            part.check(f"{when}: a certificate of {server.node} leads to the root", leads, True)
        part.check(
            f"{when}: providers",
            [server.api.get("/operator/ca/provider")["Provider"] for server in servers],
            wanted,
        )
        part.outputs += [json.dumps(server.api.get("/connect/ca/configuration")) for server in servers]

    check_all("primary with Vault", vault.root(), ["vault", "vault", "consul"])
    part.check(
        "the secondary's issuer is in its own mount",
        vault.root("inter-dc2").strip() in leaf(part, servers[1], "shop"),
        True,
    )
    servers[0].api.put("/connect/ca/configuration", {"Provider": "consul", "Config": {}})
    root = next(root["RootCert"] for root in servers[0].api.get("/connect/ca/roots")["Roots"] if root["Active"])
    check_all("primary with the built-in CA", root, ["consul", "vault", "consul"])


def auto_encrypt(part: Part) -> None:
    """Checks that Vault signs the certificate of a client agent's HTTPS port."""
    vault = Vault(part)
    vault.policy("ca", CONSUL_MANAGED)
    server, client = (
        Agent(part.folder, "s1-dc1", "127.0.54.1"),
        Agent(part.folder, "a-dc1", "127.0.54.11"),
    )
    with contextlib.chdir(part.folder):
        part.weft(server, "tls", "ca", "create")
        part.weft(server, "tls", "cert", "create", "-server")
    tls = {
        "ca_file": f"{part.folder}/consul-agent-ca.pem",
        "verify_outgoing": True,
        "verify_server_hostname": True,
    }
    own = {
        "cert_file": f"{part.folder}/dc1-server-consul-0.pem",
        "key_file": f"{part.folder}/dc1-server-consul-0-key.pem",
    }
    own |= {
        "auto_encrypt": {"allow_tls": True},
        "connect": file_settings(vault, token=vault.token("ca")),
    }
    for agent, options, settings in [
        (server, ["-server", "-bootstrap-expect=1"], own),
        (
            client,
            [f"-retry-join={server.address}"],
            {"auto_encrypt": {"tls": True}, "ports": {"https": 8501}},
        ),
    ]:
        part.stack.callback(agent.kill)
        agent.start(f"-data-dir={agent.data_dir}", *options, settings=tls | settings)
        agent.wait_ready()

    def served() -> str:
        with contextlib.suppress(OSError):
            return ssl.get_server_certificate((client.address, 8501), timeout=10)
        return ""

    def is_from_vault(certificate: str) -> bool:
        return leads_to(part, certificate + vault.root("inter") + "\n", vault.root())

    certificate = last_result(served, is_from_vault)
    part.check("the port's certificate leads to the root", is_from_vault(certificate), True)
    purposes = part.openssl("x509 -noout -ext extendedKeyUsage", certificate.encode())
    part.check(
        "it is for servers only",
        (b"Server" in purposes, b"Client" in purposes),
        (True, False),
    )


def storage(part: Part) -> None:
    """Tests two Vault servers that store their data and their lock in weft, and also act as weft's CA."""
    mesh = Mesh(part, servers=3)
    rules = """key_prefix "vault/" { policy = "write" }
service "vault" { policy = "write" }
agent_prefix "" { policy = "read" }
session_prefix "" { policy = "write" }"""
    mesh.api.put("/acl/policy", {"Name": "vault", "Rules": rules})
    token = mesh.api.put("/acl/token", {"Policies": [{"Name": "vault"}]})["SecretID"]

    def backend(agent: Agent) -> dict[str, Any]:
        return {
            "consul": {
                "address": f"{agent.address}:8500",
                "path": "vault/",
                "token": token,
            }
        }

    active = Vault(part, backend(mesh.caller))
    standby = Vault(part, backend(mesh.called), port=8210, first=active)
    active.write("sys/mounts/secret", type="kv")
    active.write("secret/color", value="red")
    active.policy("ca", CONSUL_MANAGED)
    mesh.use("the standby's address", "vault", standby.ca_config(Token=active.token("ca")))
    root = active.root()
    mesh.check_moved("Vault with its data in weft", root)

    def holder() -> str | None:
        return (mesh.api.try_get("/kv/vault/core/lock") or [{}])[0].get("Session")

    session = holder()
    mesh.replace_leader()
    part.check(
        "the lock outlives a change of the leader",
        (bool(session), last_result(holder)),
        (True, session),
    )
    part.check(
        "Vault writes afterwards",
        last_result(lambda: active.send("POST", "secret/size", {"value": "9"})[0], 204),
        204,
    )
    mesh.check_signs("new leader", root)

    active.write("sys/mounts/consul", type="consul")
    active.write(
        "consul/config/access",
        address=f"{mesh.caller.address}:8500",
        token=mesh.api.token,
    )
    active.write("consul/roles/reader", consul_policies=["vault"])
    lease = json.loads(active.require("GET", "consul/creds/reader"))
    reader = Api(mesh.caller.address, lease["data"]["token"])
    part.check(
        "the secrets engine creates a token",
        bool(last_result(lambda: reader.try_get("/kv/vault/core/lock"))),
        True,
    )
    active.write("sys/leases/revoke", lease_id=lease["lease_id"], sync=True)

    def is_unknown() -> bool | str:
        try:
            reader.get("/acl/token/self")
        except RuntimeError as error:
            return "403 ACL not found" in str(error) or str(error)
        return False

    part.check("and revokes it", last_result(is_unknown, True), True)

    active.program.process.terminate()
    part.check(
        "the standby takes over",
        last_result(lambda: standby.send("GET", "sys/health")[0], 200),
        200,
    )
    part.check("it has the data", standby.read("secret/color"), {"value": "red"})
    mesh.check_signs("the standby is active", root)
    mesh.check_calls("storage")


if __name__ == "__main__":
    main()
