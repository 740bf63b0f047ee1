"""Tests the replacement of the cluster's CA with Envoys that fetch their configuration over TLS."""

import asyncio
import contextlib
import socket
import ssl

from ..harness import Cluster
from .mesh_hosts import ENVOY, Host

ADDRESSES = {"s1": "127.0.191.19", "apps": "127.0.91.19"}
REASON = "grpc.certificate_rejected"


def replaced_ca(part):
    """Replaces the CA while two Envoys are running.

    The Envoy of `pinned` trusts a copy of the old CA. The Envoy of `follows` trusts the CA file that its agent
    keeps up to date.
    """
    settings = {"ports": {"grpc_tls": 8503}, "tls": {"grpc": {"verify_incoming": False}}}
    cluster = part.stack.enter_context(Cluster(part.folder, "dc1", ADDRESSES, **settings))
    cluster.start_all()
    server, agent = cluster.agents["s1"], cluster.agents["apps"]
    host, old_ca = Host(agent, cluster.token_of), part.folder / "dc1.keys/consul-agent-ca.pem"

    def run(where, command):
        return asyncio.run(where.run(command))

    def has_envoy(service):
        return (host.carrier(f"{service}-proxy") or "").startswith("Envoy ")

    for number, (service, ca) in enumerate([("pinned", old_ca), ("follows", agent.data_dir / "envoy-ca.json")], 1):
        host.service(service, 9000 + number, 21000 + number)
        flags = [
            f"-sidecar-for={service}",
            f"-grpc-ca-file={ca}",
            f"-admin-bind={agent.address}:{19000 + number}",
            *host.flags(service),
        ]
        part.run(
            f"{service}-envoy",
            [
                part.weft,
                "connect",
                "envoy",
                *flags,
                f"-envoy-binary={ENVOY}",
                "--",
                "--concurrency",
                "1",
                "-l",
                "warning",
            ],
        )
        part.soon(f"the Envoy of {service} connects", lambda name=service: has_envoy(name), True)

    code, printed = run(
        server,
        f"mkdir {part.folder}/new && cd {part.folder}/new && weft tls ca create && weft tls ca replace && weft tls ca retire",
    )
    part.report.check("the replacement names Envoy's flag", (code, "-grpc-ca-file" in printed), (0, True))
    agent.kill()
    cluster.start(agent)
    agent.wait_ready()
    part.soon("the Envoy with the agent's file returns after the agent's restart", lambda: has_envoy("follows"), True)
    part.soon("the agent logs that the other rejects its certificate", lambda: REASON in agent.log.read_text(), True)
    part.report.check("so that one has not returned", has_envoy("pinned"), False)
    _, printed = run(agent, "weft check")
    part.report.check(
        "weft check names the CA, and no other program",
        ["mesh.grpc_ca" in printed, "ss -lntp" in printed],
        [True, False],
    )

    # A server accepts Envoy connections on its peering port, so it must also log a rejected certificate.
    with (
        contextlib.suppress(ssl.SSLCertVerificationError),
        socket.create_connection((server.address, 8503)) as connection,
    ):
        ssl.create_default_context(cafile=old_ca).wrap_socket(connection, server_hostname="localhost")
    part.soon("a server logs it too", lambda: REASON in server.log.read_text(), True)
