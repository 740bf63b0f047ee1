"""Tests Envoy as a sidecar configured by weft's agent over xDS: as the caller, as the callee, and as both."""

import subprocess
import urllib.error
import urllib.request

from ..harness import SOON
from .mesh_hosts import CLOSED, ENVOY
from .mesh_proxies import both_ways, pair

ADDRESS = "127.0.91.9"


def sidecar(part, agent, service, admin_port):
    """Starts Envoy for a service (`web` or `shop/web`) in the same way as Nomad and scripts for Consul do."""
    namespace, _, name = service.rpartition("/")
    arguments = [
        "connect",
        "envoy",
        f"-sidecar-for={name}",
        "-bootstrap",
        f"-admin-bind={agent.address}:{admin_port}",
        *agent.flags(service),
        *([f"-namespace={namespace}"] if namespace else []),
    ]
    label = service.replace("/", "-")
    written = subprocess.run([part.weft, *arguments], check=True, capture_output=True, text=True)
    configuration = part.folder / f"{label}-envoy.json"
    configuration.write_text(written.stdout)
    envoy = part.run(
        f"{label}-envoy",
        [ENVOY, "-c", str(configuration), "--concurrency", "1", "--disable-hot-restart", "-l", "warning"],
    )
    part.soon(
        f"Envoy takes the proxy of {service} over", lambda: (agent.carrier(f"{service}-proxy") or "")[:6], "Envoy "
    )
    return envoy


def status(port, path):
    """Returns the HTTP status of a GET request, or None if there is no response."""
    try:
        with urllib.request.urlopen(f"http://{ADDRESS}:{port}{path}", timeout=5) as answer:
            return answer.status
    except urllib.error.HTTPError as error:
        return error.code
    except OSError:
        return None


def rejected(agent):
    """Returns the details of each configuration that an Envoy has rejected."""
    problems = [problem for row in agent.get("/agent/connect/proxies") for problem in row["Problems"]]
    return [problem["Detail"] for problem in problems if problem["Reason"] == "envoy.rejected"]


def xds(part):
    agent = part.agent(part.weft, ADDRESS)
    pair(agent, part, {})
    far = sidecar(part, agent, "far", 19001)
    both_ways(part, agent)
    sidecar(part, agent, "near", 19002)
    both_ways(part, agent)
    requests(part, agent)
    namespaces(part, agent)
    part.report.check("the Envoys have refused nothing", rejected(agent), [])
    far.process.terminate()
    far.process.wait(SOON)
    part.soon("without its Envoy, the agent runs the proxy again", lambda: agent.carrier("far-proxy"), "")
    part.soon("and it works", lambda: agent.call(9101), "far")


def namespaces(part, agent):
    """Checks that `near` in another namespace calls `far` in that namespace, and not in `default`."""
    agent.put("/namespace/staging", {})
    part.backend("staging/far", agent.address, 9006)
    agent.service("staging/far", 9006, 21006)
    agent.service("staging/near", 9007, 21007, {"far": 9106})
    agent.put(
        "/config",
        {
            "Kind": "service-intentions",
            "Namespace": "staging",
            "Name": "far",
            "Sources": [{"Name": "near", "Action": "allow"}],
        },
    )
    sidecar(part, agent, "staging/far", 19006)
    sidecar(part, agent, "staging/near", 19007)
    part.soon("Envoys call each other within their namespace", lambda: agent.call(9106), "staging/far")


def requests(part, agent):
    """Tests HTTP services: per-request intentions, and failover to another service."""
    ports = {"shop": 9003, "stock": 9004, "spare": 9005}
    for name, port in ports.items():
        agent.put("/config", {"Kind": "service-defaults", "Name": name, "Protocol": "http"})
        part.backend(name, agent.address, port)
    agent.service("spare", 9005, 21005)
    agent.service("stock", 9004, 21004, {"shop": 9104})
    agent.service("shop", 9003, 21003, {"stock": 9103})
    sidecar(part, agent, "stock", 19003)
    part.allowed_and_denied(agent, "shop", "stock", lambda: agent.call(9103), "stock", 403)
    # The built-in proxy closes the connection of a caller that may send no request at all, and Envoy reports that as 503.
    part.allowed_and_denied(agent, "stock", "shop", lambda: agent.call(9104), "shop", 503)
    permissions = [
        {"Action": "deny", "HTTP": {"PathPrefix": "/admin"}},
        {"Action": "allow", "HTTP": {"PathPrefix": "/"}},
    ]
    agent.put(
        "/config",
        {"Kind": "service-intentions", "Name": "stock", "Sources": [{"Name": "shop", "Permissions": permissions}]},
    )
    part.soon("Envoy denies some requests", lambda: status(9103, "/admin/x"), 403)
    part.report.check("also with another spelling", status(9103, "/a/%2e%2e/%61dmin"), 403)
    part.report.check("and allows others", status(9103, "/orders"), 200)

    sidecar(part, agent, "shop", 19004)
    part.soon("both ends are Envoys", lambda: agent.call(9103), "stock")
    agent.put("/config", {"Kind": "service-resolver", "Name": "stock", "Failover": {"*": {"Service": "spare"}}})
    agent.put("/agent/service/maintenance/stock-proxy?enable=true")
    part.soon("Envoy uses another service if there is no instance", lambda: agent.call(9103), "spare")
    agent.put("/agent/service/maintenance/stock-proxy?enable=false")
    part.soon("and the first one when it is back", lambda: agent.call(9103), "stock")
    agent.put("/config", {"Kind": "service-resolver", "Name": "stock", "ConnectTimeout": "7s"})
    agent.put("/config", {"Kind": "service-router", "Name": "stock", "Routes": [{"Destination": {"Service": "spare"}}]})
    part.soon("a route follows a change of its cluster", lambda: agent.call(9103), "spare")
    part.report.check(
        "Envoy has never waited in vain for endpoints",
        "initial fetch timed out" in (part.folder / "shop-envoy.log").read_text(),
        False,
    )


def peers(part):
    """Checks that Envoys in two peered clusters call each other through mesh gateways."""
    east, west = (
        part.agent(part.weft, address, name) for address, name in [("127.0.91.10", "east"), ("127.0.91.11", "west")]
    )
    token = east.send("POST", "/peering/token", {"PeerName": "west"})["PeeringToken"]
    west.send("POST", "/peering/establish", {"PeerName": "east", "PeeringToken": token})
    for agent, own, peer, other in [(east, "orders", "west", "shop"), (west, "shop", "east", "orders")]:
        agent.put(
            "/agent/service/register",
            {"Kind": "mesh-gateway", "Name": "mesh-gateway", "Address": agent.address, "Port": 8443},
        )
        agent.put(
            "/config",
            {
                "Kind": "exported-services",
                "Name": "default",
                "Services": [{"Name": own, "Consumers": [{"Peer": peer}]}],
            },
        )
        part.backend(own, agent.address, 9001)
        agent.service(own, 9001, 21001, {f"{other}@{peer}": 9101})
        sidecar(part, agent, own, 19001)
    for agent, own, peer, caller, calling in [
        (east, "orders", "west", "shop", west),
        (west, "shop", "east", "orders", east),
    ]:
        for source, expected in [({"Name": caller, "Peer": peer}, own), ({"Name": caller}, CLOSED)]:
            agent.put("/config", {"Kind": "service-intentions", "Name": own, "Sources": [source | {"Action": "allow"}]})
            part.soon(
                f"a call from {peer} while {source} is allowed", lambda calling=calling: calling.call(9101), expected
            )
        part.report.check("the Envoy has refused nothing", rejected(agent), [])
