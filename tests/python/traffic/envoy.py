"""Tests Envoy as an ingress and terminating gateway, in transparent mode, and with the `envoy_*` keys, under ACLs."""

import http.client
import json
import socket
import ssl
import subprocess

from ..clients.mesh_xds import rejected, sidecar
from .tools import (
    HTTP,
    certificate,
    echo,
    envoy_gateway,
    gateway_token,
    problems,
    seen,
    send,
    send_on,
)

ADDRESS = "127.0.91.5"


def envoy(part):
    agent = part.agent(part.weft, ADDRESS)
    agent.put("/config", HTTP)
    echo(part, "app", ADDRESS, 9001)
    agent.service("app", 9001, 21001)
    for step in (ingress, terminating, transparent_with_metrics):
        step(part, agent)
    part.report.check("the Envoys have refused nothing", rejected(agent), [])


def ingress(part, agent):
    agent.put(
        "/config",
        {
            "Kind": "service-router",
            "Name": "app",
            "Routes": [{"Match": {"HTTP": {"PathPrefix": "/v1/"}}, "Destination": {"PrefixRewrite": "/"}}],
        },
    )
    services = [{"Name": "app", "RequestHeaders": {"Set": {"x-via": "front"}}}]
    secure = {
        "Enabled": True,
        "TLSMinVersion": "TLSv1_2",
        "CipherSuites": ["TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256", "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256"],
    }
    agent.put(
        "/config",
        {
            "Kind": "ingress-gateway",
            "Name": "front",
            "Listeners": [
                {"Port": 8080, "Protocol": "http", "Services": services},
                {"Port": 8443, "Protocol": "http", "TLS": secure, "Services": services},
            ],
        },
    )
    envoy_gateway(
        part, agent, "ingress", "front", 19001, gateway_token(agent, "front"), "-register", f"-address={ADDRESS}:8080"
    )
    part.soon(
        "an ingress gateway routes requests",
        lambda: seen(send(ADDRESS, 8080, "/v1/a", host="app.ingress.consul:8080"), "path", "x-via"),
        ["/a", "front"],
    )
    forged = send(ADDRESS, 8080, host="app.ingress.consul", x_forwarded_for="192.0.2.1")
    part.report.check("a client cannot claim another address", seen(forged, "x-forwarded-for"), ["127.0.0.1"])
    part.report.check("only for its hosts", send(ADDRESS, 8080, host="other.example").status, 404)
    roots = part.folder / "roots.pem"
    roots.write_text(agent.get("/connect/ca/roots")["Roots"][0]["RootCert"])
    command = [
        "curl",
        "-s",
        "--cacert",
        roots,
        "--resolve",
        f"app.ingress.consul:8443:{ADDRESS}",
        "https://app.ingress.consul:8443/",
    ]
    part.soon(
        "and with TLS",
        lambda: '"name": "app"' in subprocess.run(command, capture_output=True, text=True, check=False).stdout,
        True,
    )


def terminating(part, agent):
    files, own = certificate(part, "bank.example"), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    own.load_cert_chain(*files)
    for version, port in [("v1", 9011), ("v2", 9012)]:
        echo(part, f"bank {version}", ADDRESS, port, own)
        agent.put(
            "/agent/service/register",
            {"ID": f"bank-{version}", "Name": "bank", "Address": ADDRESS, "Port": port, "Meta": {"version": version}},
        )
    agent.put(
        "/config",
        {
            "Kind": "service-resolver",
            "Name": "bank",
            "DefaultSubset": "v2",
            "Subsets": {"v2": {"Filter": "Service.Meta.version == v2"}},
        },
    )
    link = {
        "Kind": "terminating-gateway",
        "Name": "out",
        "Services": [{"Name": "bank", "CAFile": files[0], "SNI": "bank.example"}],
    }
    agent.put("/config", link)
    envoy_gateway(
        part,
        agent,
        "terminating",
        "out",
        19002,
        gateway_token(agent, "out", "bank"),
        "-register",
        f"-address={ADDRESS}:8444",
    )
    agent.service("shop", 1, 21002, {"bank": 9101})
    part.soon(
        "a terminating gateway calls a subset with TLS",
        lambda: [seen(send(ADDRESS, 9101), "name") for _ in range(6)],
        [["bank v2"]] * 6,
    )
    agent.intend("deny", "shop", "bank")
    part.soon("it enforces intentions", lambda: send(ADDRESS, 9101).status, 403)
    agent.intend(None, "shop", "bank")
    link["Services"][0]["SNI"] = "other.example"
    agent.put("/config", link)
    part.soon("and verifies the name of the service", lambda: send(ADDRESS, 9101).status, 503)


def transparent_with_metrics(part, agent):
    statsd = part.stack.enter_context(socket.socket(socket.AF_INET, socket.SOCK_DGRAM))
    statsd.bind((ADDRESS, 8125))
    statsd.settimeout(20)
    spans = echo(part, "zipkin", ADDRESS, 9411)
    collector = {
        "name": "zipkin",
        "type": "STATIC",
        "load_assignment": {
            "cluster_name": "zipkin",
            "endpoints": [
                {
                    "lb_endpoints": [
                        {"endpoint": {"address": {"socket_address": {"address": ADDRESS, "port_value": 9411}}}}
                    ]
                }
            ],
        },
    }
    tracer = {
        "http": {
            "name": "envoy.tracers.zipkin",
            "typed_config": {
                "@type": "type.googleapis.com/envoy.config.trace.v3.ZipkinConfig",
                "collector_cluster": "zipkin",
                "collector_endpoint": "/spans",
                "collector_endpoint_version": "HTTP_JSON",
            },
        }
    }
    log = part.folder / "access.txt"
    agent.put(
        "/config",
        HTTP
        | {
            "AccessLogs": {
                "Enabled": True,
                "Type": "file",
                "Path": str(log),
                "TextFormat": "%RESPONSE_CODE% %REQ(:PATH)%",
            },
            "Config": {
                "protocol": "http",
                "envoy_dogstatsd_url": f"udp://{ADDRESS}:8125",
                "envoy_stats_tags": ["team=shop"],
                "envoy_stats_flush_interval": "500ms",
                "envoy_tracing_json": json.dumps(tracer),
                "envoy_extra_static_clusters_json": json.dumps(collector),
            },
        },
    )
    agent.put(
        "/config",
        {
            "Kind": "service-defaults",
            "Name": "web",
            "Mode": "transparent",
            "TransparentProxy": {"OutboundListenerPort": 15001},
        },
    )
    agent.service("web", 2, 21003, envoy_prometheus_bind_addr=f"{ADDRESS}:9102")
    sidecar(part, agent, "web", 19003)
    subprocess.run(["ip", "route", "add", "240.0.0.0/4", "dev", "lo"], check=True)
    subprocess.run(
        [
            "nft",
            "add table ip test; add chain ip test out { type nat hook output priority -100; };",
            "add rule ip test out ip saddr 127.0.91.50 ip daddr 240.0.0.0/4 meta l4proto tcp redirect to :15001",
        ],
        check=True,
    )
    upstreams = agent.get("/agent/connect/proxies/config/web-proxy")["Config"]["Upstreams"]
    virtual = next(one["Listen"] for one in upstreams if one["Name"] == "app").partition(":")[0]
    trace = {"x_b3_traceid": "1" * 32, "x_b3_spanid": "2" * 16, "x_b3_sampled": "1"}
    # The nft rule redirects only this source address, so that Envoy's own connections are not redirected.
    application = http.client.HTTPConnection(virtual, 80, timeout=2, source_address=("127.0.91.50", 0))
    part.soon(
        "a transparent Envoy leads a virtual address to its service",
        lambda: seen(send_on(application, "/v1/b", **trace), "name", "path"),
        ["app", "/b"],
    )
    part.report.check(
        "it has metrics for Prometheus", b"envoy_server_live" in send(ADDRESS, 9102, "/metrics").body, True
    )
    part.report.check("and nothing else at that port", send(ADDRESS, 9102, "/config_dump").status, 404)
    part.report.check("it sends metrics with tags", b"team:shop" in statsd.recv(65536), True)
    part.soon("and spans", lambda: spans[:1], ["POST /spans"])
    part.soon("it writes the access log", lambda: "200 /b\n" in log.read_text(), True)
    part.report.check("the keys are no problem", problems(agent, "web-proxy"), [])
