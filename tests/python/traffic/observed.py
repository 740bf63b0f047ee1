"""What the proxies report: spans at a collector with TLS and at Zipkin, and the figures of the mesh dashboard."""

import functools
import http.client
import importlib
import json
import pathlib
import socket
import ssl
import sys
import time
import uuid

from ..clients.mesh_requests import library
from .authorization import http_service, over_http
from .filters import ADDRESS, apply, get, rule, start
from .tools import HTTP, certificate, echo, seen, send, serve


@functools.cache
def otlp_request():
    package = library("opentelemetry", "opentelemetry-proto==1.39.1")
    # The library with Envoy's messages has an outdated copy of the package, which Python prefers.
    package.__path__ = [f"{sys.path[0]}/opentelemetry"]
    return importlib.import_module("opentelemetry.proto.collector.trace.v1.trace_service_pb2").ExportTraceServiceRequest


def of_protobuf(body):
    """The spans of an export, in the form of Zipkin."""
    for group in otlp_request().FromString(body).resource_spans:
        for span in group.scope_spans[0].spans:
            tags = {one.key: one.value.string_value or str(one.value.int_value) for one in [*group.resource.attributes, *span.attributes]}
            yield {"traceId": span.trace_id.hex(), "id": span.span_id.hex(), "parentId": span.parent_span_id.hex(), "name": span.name,
                   "kind": span.SpanKind.Name(span.kind).removeprefix("SPAN_KIND_"), "localEndpoint": {"serviceName": tags["service.name"]},
                   "tags": tags | ({"error": ""} if span.status.code else {})}


def grpc_failure(part, agent):
    """The service `shop`, which answers every call with INTERNAL."""
    serve(part, ADDRESS, 9002, lambda _: (200, {"content-type": "application/grpc", "grpc-status": "13"}, b""))
    agent.service("shop", 9002, 21002)


def traces(part):
    agent, spans = start(part), []
    files, tls = certificate(part, "localhost", is_authority=False), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(*files)

    def collect(request):
        decode = {("/v1/traces", "application/x-protobuf"): of_protobuf, ("/api/v2/spans", "application/json"): json.loads}
        spans.extend(span | {"key": request.headers["x-key"]} for span in decode[request.path, request.headers["content-type"]](request.body))
        return 202, {}, b""

    def traced(path, **headers):
        parent = uuid.uuid4().hex[:16]
        get(path, "POST", traceparent=f"00-{uuid.uuid4().hex}-{parent}-01", **headers)
        return parent

    def below(parent):
        return [span for span in spans if span.get("parentId") == parent]

    def tree(parent):
        return {f"{span['localEndpoint']['serviceName']} {span['kind']} {span['name']}": tree(span["id"]) for span in below(parent)}

    def check_spans(protocol):
        part.soon(f"{protocol}: spans arrive with the header", lambda: (get("/shop.Orders/").status, get("/orders").status, any(span["key"] == protocol for span in spans)), (200, 401, True))
        order = traced("/orders/7?key=secret", authorization="ann")
        part.soon("a request begins with a server span", lambda: tree(order), {"edge SERVER POST /orders*": {
            "edge CLIENT POST (authorization)": {"guard SERVER POST": {}}, "edge CLIENT POST /orders*": {"app SERVER POST": {}}}})
        expected = {"http.route": "/orders*", "url.scheme": "http", "server.address": ADDRESS, "server.port": "8080", "host.name": socket.gethostname(), "error": None}
        part.report.check("with the attributes of the conventions", {key: below(order)[0]["tags"].get(key) for key in expected}, expected)
        call = traced("/shop.Orders/Get", content_type="application/grpc")
        part.soon("a gRPC call has its method and status", lambda: [(span["name"], span["tags"]["rpc.response.status_code"], "error" in span["tags"]) for span in below(call)],
                  [("shop.Orders/Get", "INTERNAL", True)])

    serve(part, "127.0.0.1", 4318, collect, tls)
    http_service(part, ADDRESS)
    agent.service("guard", 9101, 21101)
    grpc_failure(part, agent)
    apply(part, agent, rule("/orders", ExtAuthz=over_http({"Service": {"Name": "guard"}})), rule("/shop.Orders/", [{"Name": "shop"}]))
    for protocol in ("http/protobuf", "zipkin"):
        settings = {"tracing_endpoint": "https://localhost:4318", "tracing_protocol": protocol, "tracing_headers": {"x-key": protocol}, "tracing_ca": pathlib.Path(files[0]).read_text()}
        agent.put("/config", HTTP | {"Config": HTTP["Config"] | settings})
        check_spans(protocol)
    part.report.check("no span has a query", "secret" in json.dumps(spans), False)


def figures(part):
    agent = start(part)

    def total(name, *labels):
        lines = send(ADDRESS, 8500, "/v1/agent/metrics?format=prometheus", x_consul_token=agent.token).body.decode().splitlines()
        return sum(float(line.split()[-1]) for line in lines if line.startswith(f"weft_proxy_{name}") and all(label in line for label in labels))

    grpc_failure(part, agent)
    agent.put("/config", {"Kind": "service-defaults", "Name": "db", "Protocol": "tcp"})
    echo(part, "db", ADDRESS, 9003)
    agent.service("db", 9003, 21003)
    agent.service("web", 1, 21004, {"shop": 9301, "db": 9302, "slow": 9303})
    serve(part, ADDRESS, 9005, lambda _: time.sleep(0.2) or (200, {}, b""))
    agent.service("slow", 9005, 21005)
    part.soon("the slow service answers", lambda: send(ADDRESS, 9303).status, 200)
    ejections = total("ejections", '"slow"')
    part.report.check("short deadlines pass", {send(ADDRESS, 9303, x_envoy_expected_rq_timeout_ms=10).status for _ in range(8)}, {504})
    part.soon("errors of gRPC are counted", lambda: (send(ADDRESS, 9301, content_type="application/grpc").status, total("grpc_calls", "outbound", "INTERNAL") > 0), (200, True))
    before = total("propagation_seconds_count")
    agent.put("/config", {"Kind": "service-resolver", "Name": "shop", "Failover": {"*": {"Service": "app"}}})
    part.soon("the time of a write is measured", lambda: total("propagation_seconds_count") > before, True)
    part.soon("they eject the instance", lambda: seen(send(ADDRESS, 9301, content_type="application/grpc"), "name"), ["app"])
    part.soon("ejection and failover are counted", lambda: [total("ejections", '"shop"') > 0, total("failovers", '"shop"')], [True, 1])
    part.report.check("the deadlines have ejected nothing", total("ejections", '"slow"'), ejections)
    part.soon("the TCP service answers", lambda: send(ADDRESS, 9302).status, 200)
    connection = http.client.HTTPConnection(ADDRESS, 9302)
    connection.request("POST", "/", b"x" * 1_000_000)
    connection.getresponse().read()
    part.soon("an open connection shows its bytes", lambda: [total(f"{kind}_bytes", '"db"', side) // 1e6 for kind in ("request", "response") for side in ("inbound", "outbound")], [1] * 4)
    part.report.check("the proxy process reports CPU and memory", [total("cpu_seconds") > 0, total("resident_memory") > 1e6], [True, True])
