"""Tests external proxies: `weft connect proxy`, `consul connect proxy` and Envoy.

Each external proxy exchanges calls with the built-in proxy in both directions.
"""

import json

from ..harness import SOON
from .mesh_hosts import CLOSED, CONSUL, ENVOY

WEFT_AT, CONSUL_AT = "127.0.91.1", "127.0.91.2"


def pair(agent, part, external):
    """Registers `near` and `far` as upstreams of each other. `external` is the proxy configuration of `far`."""
    part.backend("near", agent.address, 9001)
    part.backend("far", agent.address, 9002)
    agent.service("near", 9001, 21001, {"far": 9101})
    agent.service("far", 9002, 21002, {"near": 9102}, **external)


def both_ways(part, agent):
    part.allowed_and_denied(agent, "near", "far", lambda: agent.call(9101), "far")
    part.allowed_and_denied(agent, "far", "near", lambda: agent.call(9102), "near")


def standalone(part):
    """Tests `weft connect proxy` with a weft agent, which hands over the proxy's port, and with a Consul agent."""
    agent = part.agent(part.weft, WEFT_AT)
    pair(agent, part, {})
    part.soon("the agent carries a proxy", lambda: agent.carrier("far-proxy"), "")
    part.soon("and it works", lambda: agent.call(9101), "far")
    arguments = [part.weft, "connect", "proxy", "-sidecar-for=far", *agent.flags("far")]
    proxy = part.run("far-proxy", arguments)
    holder = f"weft connect proxy, process {proxy.process.pid}"
    part.soon("weft connect proxy takes it over", lambda: agent.carrier("far-proxy"), holder)
    both_ways(part, agent)
    proxy.process.terminate()
    part.report.check("it ends well when asked to", proxy.process.wait(SOON), 0)
    part.soon("the agent carries it again", lambda: agent.carrier("far-proxy"), "")
    part.soon("and it works again", lambda: agent.call(9102), "near")
    # Simulate a program that claims the proxy and never renews its claim.
    agent.put("/agent/connect/proxies/hold/far-proxy", {"Holder": "a program that died", "TTL": "2s"})
    part.report.check("a hold is in force when it is answered", agent.carrier("far-proxy"), "a program that died")
    part.soon("one that lapses is over", lambda: agent.carrier("far-proxy"), "")
    part.soon("and the agent serves", lambda: agent.call(9101), "far")
    described(part, agent)

    consul = part.agent(CONSUL, CONSUL_AT)
    pair(consul, part, {})
    for name in ("near", "far"):
        program = part.weft if name == "near" else CONSUL
        part.run(
            f"consul-{name}", [program, "connect", "proxy", f"-sidecar-for={name}", f"-http-addr={consul.address}:8500"]
        )
    both_ways(part, consul)
    described(part, consul)


def described(part, agent):
    """Tests a proxy that is configured by flags and registers itself."""
    part.backend("api", agent.address, 9003)
    at = agent.address
    arguments = [
        "-service=api",
        f"-service-addr={at}:9003",
        f"-listen={at}:21003",
        f"-upstream=near:{at}:9103",
        "-register",
    ]
    proxy = part.run(f"api-{at}", [part.weft, "connect", "proxy", *arguments, *agent.flags("api", "api-proxy")])
    part.soon("a proxy that flags describe calls", lambda: agent.call(9103), "near")
    agent.service("caller", 9004, 21004, {"api": 9104})
    if agent.binary == CONSUL:
        part.run("caller", [CONSUL, "connect", "proxy", "-sidecar-for=caller", f"-http-addr={at}:8500"])
    part.soon("and is called", lambda: agent.call(9104), "api")
    proxy.process.terminate()
    proxy.process.wait(SOON)
    part.report.check("and leaves no registration behind", "api-proxy" in agent.get("/agent/services"), False)


def consul(part):
    """Tests Consul's proxy with weft as its control plane."""
    agent = part.agent(part.weft, WEFT_AT)
    pair(agent, part, {"builtin_proxy": False})
    part.soon("the agent leaves it to others", lambda: (agent.carrier("far-proxy") or "")[:15], "another program")
    part.run("far-proxy", [CONSUL, "connect", "proxy", "-sidecar-for=far", *agent.flags("far")])
    both_ways(part, agent)


def envoy(part):
    """Tests a statically configured Envoy that uses certificates from weft's CA and its own RBAC rule."""
    agent = part.agent(part.weft, WEFT_AT)
    pair(agent, part, {"builtin_proxy": False})
    part.soon("the agent leaves it to others", lambda: (agent.carrier("far-proxy") or "")[:15], "another program")
    leaf = agent.get("/agent/connect/ca/leaf/far")
    roots = agent.get("/agent/connect/ca/roots")
    files = {
        "cert.pem": leaf["CertPEM"],
        "key.pem": leaf["PrivateKeyPEM"],
        "roots.pem": "".join(root["RootCert"] for root in roots["Roots"]),
    }
    for name, text in files.items():
        (part.folder / name).write_text(text)
    configuration = part.folder / "envoy.json"
    configuration.write_text(json.dumps(static(part.folder, agent.address, roots["TrustDomain"])))
    part.run("envoy", [ENVOY, "-c", str(configuration), "--concurrency", "1", "--disable-hot-restart", "-l", "warning"])

    part.soon("near calls far", lambda: agent.call(9101), "far")
    part.allowed_and_denied(agent, "far", "near", lambda: agent.call(9102), "near")
    # Add a service that Envoy's RBAC rule does not allow.
    agent.service("other", 9003, 21003, {"far": 9103, "near": 9104})
    part.soon("other calls near", lambda: agent.call(9104), "near")
    part.report.check("but Envoy denies whom its rule does not name", agent.call(9103), CLOSED)


def static(folder, address, domain):
    """Returns a static Envoy bootstrap for the sidecar of `far`, with a public listener and the upstream `near`."""
    name = lambda service: f"spiffe://{domain}/ns/default/dc/dc1/svc/{service}"
    place = lambda port: {"socket_address": {"address": address, "port_value": port}}
    file = lambda name: {"filename": str(folder / name)}

    def context(kind, **more):
        common = {
            "tls_certificates": [{"certificate_chain": file("cert.pem"), "private_key": file("key.pem")}],
            "validation_context": {"trusted_ca": file("roots.pem"), **more},
        }
        return {
            "@type": f"type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.{kind}",
            "common_tls_context": common,
        }

    def typed(filter, kind, **settings):
        return {
            "name": f"envoy.filters.network.{filter}",
            "typed_config": {"@type": f"type.googleapis.com/envoy.extensions.filters.network.{kind}", **settings},
        }

    forward = lambda to: typed("tcp_proxy", "tcp_proxy.v3.TcpProxy", stat_prefix=to, cluster=to)
    rule = {
        "permissions": [{"any": True}],
        "principals": [{"authenticated": {"principal_name": {"exact": name("near")}}}],
    }
    allow = typed("rbac", "rbac.v3.RBAC", stat_prefix="callers", rules={"action": "ALLOW", "policies": {"near": rule}})
    inbound = context("DownstreamTlsContext")
    inbound["require_client_certificate"] = True
    is_near = {"san_type": "URI", "matcher": {"exact": name("near")}}
    outbound = context("UpstreamTlsContext", match_typed_subject_alt_names=[is_near])
    tls = lambda context: {"name": "envoy.transport_sockets.tls", "typed_config": context}
    cluster = lambda name, port: {
        "name": name,
        "type": "STATIC",
        "connect_timeout": "5s",
        "load_assignment": {
            "cluster_name": name,
            "endpoints": [{"lb_endpoints": [{"endpoint": {"address": place(port)}}]}],
        },
    }
    return {
        "static_resources": {
            "listeners": [
                {
                    "name": "public",
                    "address": place(21002),
                    "filter_chains": [{"transport_socket": tls(inbound), "filters": [allow, forward("application")]}],
                },
                {"name": "near", "address": place(9102), "filter_chains": [{"filters": [forward("near")]}]},
            ],
            "clusters": [cluster("application", 9002), {**cluster("near", 21001), "transport_socket": tls(outbound)}],
        }
    }
