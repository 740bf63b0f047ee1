"""Tests proxy telemetry: span export to TLS collectors, Zipkin and Rotel, and the metrics of the mesh dashboard."""

import functools
import gzip
import http.client
import importlib
import json
import pathlib
import socket
import ssl
import sys
import time
import uuid
from concurrent import futures

from ..clients.mesh_requests import library
from .authorization import http_service, libraries, over_http
from .filters import ADDRESS, apply, get, rule, start
from .tools import HTTP, certificate, echo, seen, send, serve


@functools.cache
def otlp_request():
    package = library("opentelemetry", "opentelemetry-proto==1.39.1")
    # The library with Envoy's messages bundles an outdated copy of this package, which Python would import first.
    package.__path__ = [f"{sys.path[0]}/opentelemetry"]
    return importlib.import_module("opentelemetry.proto.collector.trace.v1.trace_service_pb2").ExportTraceServiceRequest


@functools.cache
def rotel_program():
    """Returns the path of Rotel, an OpenTelemetry collector whose Python package contains the binary."""
    return pathlib.Path(library("rotel", "rotel==0.0.1a15").__file__).with_name("rotel-agent")


def of_protobuf(body):
    """Yields the spans of an OTLP export request, converted to Zipkin's format."""
    for group in otlp_request().FromString(body).resource_spans:
        for span in group.scope_spans[0].spans:
            tags = {
                one.key: one.value.string_value or str(one.value.int_value)
                for one in [*group.resource.attributes, *span.attributes]
            }
            yield {
                "traceId": span.trace_id.hex(),
                "id": span.span_id.hex(),
                "parentId": span.parent_span_id.hex(),
                "name": span.name,
                "kind": span.SpanKind.Name(span.kind).removeprefix("SPAN_KIND_"),
                "localEndpoint": {"serviceName": tags["service.name"]},
                "tags": tags | ({"error": ""} if span.status.code else {}),
            }


def grpc_failure(part, agent):
    """Starts the service `shop`, which responds to every call with the gRPC status INTERNAL."""
    serve(part, ADDRESS, 9002, lambda _: (200, {"content-type": "application/grpc", "grpc-status": "13"}, b""))
    agent.service("shop", 9002, 21002)


def metric_total(agent, name, *labels):
    lines = (
        send(ADDRESS, 8500, "/v1/agent/metrics?format=prometheus", x_consul_token=agent.token)
        .body.decode()
        .splitlines()
    )
    return sum(
        float(line.split()[-1])
        for line in lines
        if line.startswith(f"weft_proxy_{name}") and all(label in line for label in labels)
    )


def grpc_collector(part, port, certificate_files, export):
    """Starts an OTLP gRPC collector with TLS.

    `export` receives the encoded request and the call's context, and returns the encoded response.
    """
    grpc, _ = libraries()
    chain, key = (pathlib.Path(file).read_bytes() for file in certificate_files)
    methods = {"Export": grpc.unary_unary_rpc_method_handler(export)}
    server = grpc.server(
        futures.ThreadPoolExecutor(4),
        [grpc.method_handlers_generic_handler("opentelemetry.proto.collector.trace.v1.TraceService", methods)],
    )
    server.add_secure_port(f"127.0.0.1:{port}", grpc.ssl_server_credentials([(key, chain)]))
    server.start()
    part.stack.callback(server.stop, 0)


def grpc_responses(part, agent, certificate_files, configure):
    """Tests a collector that first responds with RetryInfo, and then rejects one span of the retried request."""
    grpc, _ = libraries()
    status = importlib.import_module("google.rpc.status_pb2").Status(code=8)
    status.details.add().Pack(
        importlib.import_module("google.rpc.error_details_pb2").RetryInfo(retry_delay={"nanos": 300_000_000})
    )
    response = importlib.import_module(otlp_request().__module__).ExportTraceServiceResponse
    requests = []

    def export(body, context):
        requests.append(body)
        if len(requests) == 1:
            context.set_trailing_metadata([("grpc-status-details-bin", status.SerializeToString())])
            context.abort(grpc.StatusCode.RESOURCE_EXHAUSTED, "busy")
        return response(partial_success={"rejected_spans": int(body == requests[0])}).SerializeToString()

    grpc_collector(part, 4320, certificate_files, export)
    lost = metric_total(agent, "spans_lost_total")
    configure(tracing_endpoint="https://localhost:4320", tracing_protocol="grpc")
    part.soon(
        "grpc: a request is repeated after RetryInfo",
        lambda: (get("/orders").status, bool(requests) and requests[0] in requests[1:]),
        (401, True),
    )
    part.soon("a rejected span is counted", lambda: metric_total(agent, "spans_lost_total") - lost, 1)


def start_rotel(part, name, port):
    """Starts Rotel with gRPC on `port` and HTTP on the next port. It forwards to port 4319 with `name` in a header."""
    part.run(
        f"rotel-{port}",
        [
            rotel_program(),
            "start",
            f"--otlp-grpc-endpoint=127.0.0.1:{port}",
            f"--otlp-http-endpoint=127.0.0.1:{port + 1}",
            "--otlp-exporter-endpoint=http://127.0.0.1:4319",
            "--otlp-exporter-protocol=http",
            f"--otlp-exporter-custom-headers=x-key={name}",
            "--batch-timeout=10ms",
        ],
    )


def traces(part):
    agent, spans = start(part), []
    files, tls = certificate(part, "localhost", is_authority=False), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(*files)

    def collect(request):
        decode = {
            ("/v1/traces", "application/x-protobuf"): of_protobuf,
            ("/api/v2/spans", "application/json"): json.loads,
        }
        body = gzip.decompress(request.body) if request.headers["content-encoding"] == "gzip" else request.body
        spans.extend(
            span | {"key": request.headers["x-key"]}
            for span in decode[request.path, request.headers["content-type"]](body)
        )
        return 202, {}, b""

    def collect_grpc(body, context):
        spans.extend(span | {"key": dict(context.invocation_metadata())["x-key"]} for span in of_protobuf(body))
        return b""

    def configure(**settings):
        agent.put(
            "/config", HTTP | {"Config": HTTP["Config"] | {"tracing_ca": pathlib.Path(files[0]).read_text()} | settings}
        )

    def traced(path, **headers):
        parent = uuid.uuid4().hex[:16]
        get(path, "POST", traceparent=f"00-{uuid.uuid4().hex}-{parent}-01", **headers)
        return parent

    def below(parent):
        return [span for span in spans if span.get("parentId") == parent]

    def tree(parent):
        return {
            f"{span['localEndpoint']['serviceName']} {span['kind']} {span['name']}": tree(span["id"])
            for span in below(parent)
        }

    def check_spans(protocol):
        part.soon(
            f"{protocol}: spans arrive with the header",
            lambda: (
                get("/shop.Orders/").status,
                get("/orders").status,
                any(span["key"] == protocol for span in spans),
            ),
            (200, 401, True),
        )
        order = traced("/orders/7?key=secret", authorization="ann")
        part.soon(
            "a request begins with a server span",
            lambda: tree(order),
            {
                "edge SERVER POST /orders*": {
                    "edge CLIENT POST (authorization)": {"guard SERVER POST": {}},
                    "edge CLIENT POST /orders*": {"app SERVER POST": {}},
                }
            },
        )
        expected = {
            "http.route": "/orders*",
            "url.scheme": "http",
            "server.address": ADDRESS,
            "server.port": "8080",
            "host.name": socket.gethostname(),
            "error": None,
        }
        part.report.check(
            "with the attributes of the conventions",
            {key: below(order)[0]["tags"].get(key) for key in expected},
            expected,
        )
        call = traced("/shop.Orders/Get", content_type="application/grpc")
        part.soon(
            "a gRPC call has its method and status",
            lambda: [
                (span["name"], span["tags"]["rpc.response.status_code"], "error" in span["tags"])
                for span in below(call)
            ],
            [("shop.Orders/Get", "INTERNAL", True)],
        )

    serve(part, "127.0.0.1", 4318, collect, tls)
    grpc_collector(part, 4317, files, collect_grpc)
    serve(part, "127.0.0.1", 4319, collect)
    start_rotel(part, "rotel-grpc", 4330)
    start_rotel(part, "rotel-http", 4340)
    http_service(part, ADDRESS)
    agent.service("guard", 9101, 21101)
    grpc_failure(part, agent)
    apply(
        part,
        agent,
        rule("/orders", ExtAuthz=over_http({"Service": {"Name": "guard"}})),
        rule("/shop.Orders/", [{"Name": "shop"}]),
    )
    for protocol, port in (("http/protobuf", 4318), ("grpc", 4317), ("zipkin", 4318)):
        configure(
            tracing_endpoint=f"https://localhost:{port}", tracing_protocol=protocol, tracing_headers={"x-key": protocol}
        )
        check_spans(protocol)
    parent, b3_trace, b3_span = seen(get("/mark"), "traceparent", "x-b3-traceid", "x-b3-spanid")
    part.report.check("with Zipkin, a new trace has both formats", parent, f"00-{b3_trace}-{b3_span}-01")
    sent = {
        "b3": "a3ce929d0e0e4736-00f067aa0ba902b7-1",
        "traceparent": f"00-{'a3ce929d0e0e4736':0>32}-00f067aa0ba902b7-03",
    }
    b3_span, *received = seen(get("/mark", **sent), "x-b3-spanid", *sent)
    part.report.check(
        "each format gets the new span and keeps the rest",
        received,
        [value.replace("00f067aa0ba902b7", b3_span) for value in sent.values()],
    )
    for name, protocol, port in (("rotel-grpc", "grpc", 4330), ("rotel-http", "http/protobuf", 4341)):
        configure(tracing_endpoint=f"http://127.0.0.1:{port}", tracing_protocol=protocol)
        check_spans(name)
    grpc_responses(part, agent, files, configure)
    part.report.check("no span has a query", "secret" in json.dumps(spans), False)


def figures(part):
    agent = start(part)
    total = functools.partial(metric_total, agent)
    grpc_failure(part, agent)
    agent.put("/config", {"Kind": "service-defaults", "Name": "db", "Protocol": "tcp"})
    echo(part, "db", ADDRESS, 9003)
    agent.service("db", 9003, 21003)
    agent.service("web", 1, 21004, {"shop": 9301, "db": 9302, "slow": 9303})
    serve(part, ADDRESS, 9005, lambda _: time.sleep(0.2) or (200, {}, b""))
    agent.service("slow", 9005, 21005)
    part.soon("the slow service answers", lambda: send(ADDRESS, 9303).status, 200)
    ejections = total("ejections", '"slow"')
    part.report.check(
        "short deadlines pass", {send(ADDRESS, 9303, x_envoy_expected_rq_timeout_ms=10).status for _ in range(8)}, {504}
    )
    part.soon(
        "errors of gRPC are counted",
        lambda: (
            send(ADDRESS, 9301, content_type="application/grpc").status,
            total("grpc_calls", "outbound", "INTERNAL") > 0,
        ),
        (200, True),
    )
    before = total("propagation_seconds_count")
    agent.put("/config", {"Kind": "service-resolver", "Name": "shop", "Failover": {"*": {"Service": "app"}}})
    part.soon("the time of a write is measured", lambda: total("propagation_seconds_count") > before, True)
    part.soon(
        "they eject the instance", lambda: seen(send(ADDRESS, 9301, content_type="application/grpc"), "name"), ["app"]
    )
    part.soon(
        "ejection and failover are counted",
        lambda: [total("ejections", '"shop"') > 0, total("failovers", '"shop"')],
        [True, 1],
    )
    part.report.check("the deadlines have ejected nothing", total("ejections", '"slow"'), ejections)
    part.soon("the TCP service answers", lambda: send(ADDRESS, 9302).status, 200)
    connection = http.client.HTTPConnection(ADDRESS, 9302)
    connection.request("POST", "/", b"x" * 1_000_000)
    connection.getresponse().read()
    part.soon(
        "an open connection shows its bytes",
        lambda: [
            total(f"{kind}_bytes", '"db"', side) // 1e6
            for kind in ("request", "response")
            for side in ("inbound", "outbound")
        ],
        [1] * 4,
    )
    part.report.check(
        "the proxy process reports CPU and memory",
        [total("cpu_seconds") > 0, total("resident_memory") > 1e6],
        [True, True],
    )
