"""Programs that speak HTTP through the mesh: gRPC in all its forms, WebSocket, HTTP/2 under load, uploads that wait to be
wanted."""

import hashlib
import http.server
import importlib
import json
import logging
import os
import pathlib
import subprocess
import sys
import threading
import time
from concurrent import futures

from ..harness import SOON

ADDRESS = "127.0.91.3"
LARGE = 3 << 20
CLIENTS = pathlib.Path(os.environ.get("CLIENTS", pathlib.Path.home() / ".cache/weft-clients"))


def library(name, package):
    """A Python library, installed once outside the tree."""
    folder = CLIENTS / "mesh" / package.replace("==", "-")
    if not (folder / "ready").exists():
        subprocess.run(
            [
                sys.executable,
                "-m",
                "pip",
                "install",
                "-q",
                "--disable-pip-version-check",
                "--root-user-action=ignore",
                "--target",
                str(folder),
                package,
            ],
            check=True,
        )
        (folder / "ready").touch()
    sys.path.insert(0, str(folder))
    return importlib.import_module(name)


def requests(part):
    agent = part.agent(part.weft, ADDRESS)
    protocols = {"echo": "grpc", "chat": "http", "web": "http"}
    for name, protocol in protocols.items():
        agent.put("/config", {"Kind": "service-defaults", "Name": name, "Protocol": protocol})
    agent.service("echo", 9601, 21001)
    agent.service("chat", 9602, 21002)
    agent.service("web", 9603, 21003)
    agent.service("app", 9604, 21004, {"echo": 9701, "chat": 9702, "web": 9703})
    grpc_calls(part, agent)
    websockets(part)
    http_calls(part)
    traces(part, agent)


def grpc_calls(part, agent):
    grpc = library("grpc", "grpcio==1.80.0")
    gone = threading.Event()

    def sum_of(parts, context):
        return str(sum(int(part) for part in parts)).encode()

    def count_to(last, context):
        context.set_trailing_metadata([("counted", last.decode())])
        return (str(n).encode() for n in range(int(last)))

    def refuse(_, context):
        context.abort(grpc.StatusCode.FAILED_PRECONDITION, "not today: 100 %")

    def wait(_, context):
        context.add_callback(gone.set)
        gone.wait(SOON)
        return b""

    def greet(name, context):
        context.send_initial_metadata([("x-served-by", "echo")])
        who = dict(context.invocation_metadata()).get("x-forwarded-client-cert", "")
        return name + (b" from app" if "svc/app" in who else b" from nobody")

    unary, streams = grpc.unary_unary_rpc_method_handler, grpc.stream_stream_rpc_method_handler
    handlers = {
        "Greet": unary(greet),
        "Same": unary(lambda body, _: body),
        "Sum": grpc.stream_unary_rpc_method_handler(sum_of),
        "Count": grpc.unary_stream_rpc_method_handler(count_to),
        "Talk": streams(lambda words, _: (word.upper() for word in words)),
        "Refuse": unary(refuse),
        "Wait": unary(wait),
    }
    sizes = [("grpc.max_receive_message_length", 2 * LARGE)]
    server = grpc.server(futures.ThreadPoolExecutor(8), options=sizes)
    server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("weft.Echo", handlers)])
    server.add_insecure_port(f"{ADDRESS}:9601")
    server.start()
    part.stack.callback(lambda: server.stop(0).wait())

    channel = part.stack.enter_context(grpc.insecure_channel(f"{ADDRESS}:9701", options=sizes))
    check = part.report.check

    def outcome(call):
        try:
            return call()
        except grpc.RpcError as error:
            return error.code().name, error.details()

    greeting = channel.unary_unary("/weft.Echo/Greet")
    part.soon("grpc: a call", lambda: outcome(lambda: greeting(b"hello", timeout=5)), b"hello from app")
    _, call = greeting.with_call(b"hello", metadata=[("x-one", "1")])
    check("grpc: metadata of the answer", dict(call.initial_metadata()).get("x-served-by"), "echo")
    large = os.urandom(LARGE)
    check("grpc: a large message", channel.unary_unary("/weft.Echo/Same")(large) == large, True)
    summed = channel.stream_unary("/weft.Echo/Sum")(str(n).encode() for n in range(1_000))
    check("grpc: a stream of requests", summed, b"499500")
    answers = channel.unary_stream("/weft.Echo/Count")(b"1000")
    check("grpc: a stream of answers", sum(1 for _ in answers), 1_000)
    check("grpc: and its trailers", dict(answers.trailing_metadata()).get("counted"), "1000")

    heard = []

    def words():
        # Each word waits for the answer to the one before.
        for n, word in enumerate([b"one", b"two", b"three"]):
            while len(heard) < n:
                time.sleep(0.001)
            yield word

    for word in channel.stream_stream("/weft.Echo/Talk")(words()):
        heard.append(word)
    check("grpc: both ways in turn", heard, [b"ONE", b"TWO", b"THREE"])
    refused = outcome(lambda: channel.unary_unary("/weft.Echo/Refuse")(b""))
    check("grpc: an error of the application", refused, ("FAILED_PRECONDITION", "not today: 100 %"))
    late = outcome(lambda: channel.unary_unary("/weft.Echo/Wait")(b"", timeout=0.3))
    check("grpc: a deadline", late[0], "DEADLINE_EXCEEDED")
    check("grpc: which the application learns of", gone.wait(SOON), True)
    gone.clear()
    waiting = channel.unary_unary("/weft.Echo/Wait").future(b"", timeout=SOON)
    time.sleep(0.2)
    waiting.cancel()
    check("grpc: a call that is given up", gone.wait(SOON), True)
    unknown = outcome(lambda: channel.unary_unary("/weft.Echo/None")(b""))
    check("grpc: a method that is not there", unknown[0], "UNIMPLEMENTED")
    agent.intend("deny", "app", "echo")
    part.soon(
        "grpc: an intention denies", lambda: outcome(lambda: greeting(b"hello", timeout=5))[0], "PERMISSION_DENIED"
    )
    agent.intend("allow", "app", "echo")
    part.soon("grpc: and another allows", lambda: outcome(lambda: greeting(b"hello", timeout=5)), b"hello from app")
    server.stop(0).wait()
    part.soon("grpc: nobody is there", lambda: outcome(lambda: greeting(b"hello", timeout=5))[0], "UNAVAILABLE")


def websockets(part):
    library("websockets", "websockets==15.0.1")
    # A connection that ends as the test wants it is no news.
    logging.getLogger("websockets").setLevel(logging.CRITICAL)
    from websockets.exceptions import ConnectionClosed
    from websockets.sync.client import connect
    from websockets.sync.server import serve

    def answer(socket):
        while (message := socket.recv()) != "leave":
            socket.send(message)
        socket.close(4001, "as you wish")

    server = serve(answer, ADDRESS, 9602, max_size=2 * LARGE)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    part.stack.callback(server.shutdown)

    def call():
        with connect(f"ws://{ADDRESS}:9702/", max_size=2 * LARGE) as socket:
            socket.send("hello")
            return socket.recv(SOON)

    def tried():
        try:
            return call()
        except OSError as error:
            return str(error)
        except Exception as error:  # The library's own, of which there are many.
            return type(error).__name__

    part.soon("websocket: a message", tried, "hello")
    with connect(f"ws://{ADDRESS}:9702/", max_size=2 * LARGE) as socket:
        large = os.urandom(LARGE)
        socket.send(large)
        part.report.check("websocket: a large one", socket.recv(SOON) == large, True)
        part.report.check("websocket: a ping", socket.ping().wait(SOON), True)
        for n in range(1_000):
            socket.send(str(n))
        heard = [socket.recv(SOON) for _ in range(1_000)]
        part.report.check("websocket: many in order", heard == [str(n) for n in range(1_000)], True)
        socket.send("leave")
        try:
            socket.recv(SOON)
            closed = None
        except ConnectionClosed as error:
            closed = (error.rcvd.code, error.rcvd.reason)
        part.report.check("websocket: the way it is closed", closed, (4001, "as you wish"))


class Web(http.server.BaseHTTPRequestHandler):
    """Answers with the length of what it was sent, and its hash."""

    protocol_version = "HTTP/1.1"

    def do_POST(self):
        seen, length = hashlib.sha256(), 0
        if self.headers.get("Transfer-Encoding") == "chunked":
            while size := int(self.rfile.readline(), 16):
                seen.update(self.rfile.read(size))
                length += size
                self.rfile.readline()
            self.rfile.readline()
        else:
            length = int(self.headers["Content-Length"])
            seen.update(self.rfile.read(length))
        self.say(f"{length} {seen.hexdigest()}")

    def do_GET(self):
        self.say(self.headers.get("traceparent", "hello") if self.path == "/trace" else "hello")

    def handle_expect_100(self):
        if self.path == "/unwanted":
            self.send_response(413)
            self.send_header("Content-Length", "0")
            self.end_headers()
            return False
        return super().handle_expect_100()

    def say(self, text):
        self.send_response(200)
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text.encode())

    def log_message(self, *_):
        pass


class WebServer(http.server.ThreadingHTTPServer):
    """Five connections that wait to be accepted, as Python has it, are fewer than come at once."""

    request_queue_size = 1_024


def http_calls(part):
    server = WebServer((ADDRESS, 9603), Web)
    server.handle_error = lambda *_: None
    threading.Thread(target=server.serve_forever, daemon=True).start()
    part.stack.callback(server.shutdown)
    at = f"http://{ADDRESS}:9703"

    def curl(*arguments):
        done = subprocess.run(["curl", "-s", "--max-time", str(SOON), *arguments], capture_output=True)
        return done.stdout.decode()

    part.soon("curl: HTTP/1.1", lambda: curl(f"{at}/"), "hello")
    part.report.check("curl: HTTP/2", curl("--http2-prior-knowledge", f"{at}/"), "hello")
    body = os.urandom(LARGE)
    (part.folder / "body").write_bytes(body)
    wanted = f"{LARGE} {hashlib.sha256(body).hexdigest()}"
    upload = ["--data-binary", f"@{part.folder}/body", f"{at}/"]
    part.report.check("curl: an upload", curl(*upload), wanted)
    part.report.check("curl: in chunks", curl("-H", "Transfer-Encoding: chunked", *upload), wanted)
    part.report.check("curl: over HTTP/2", curl("--http2-prior-knowledge", *upload), wanted)
    part.report.check("curl: that waits to be wanted", curl("-H", "Expect: 100-continue", *upload), wanted)
    unwanted = ["-H", "Expect: 100-continue", "-o", os.devnull, "-w", "%{http_code} %{size_upload}"]
    said = curl(*unwanted, "--data-binary", f"@{part.folder}/body", f"{at}/unwanted")
    part.report.check("curl: and is not", said, "413 0")

    load = ["h2load", "-n", "5000", "-c", "8", "-m", "16", f"{at}/"]
    said = subprocess.run(load, capture_output=True, timeout=SOON * 2).stdout.decode()
    counted = [line for line in said.splitlines() if line.startswith("status codes")]
    part.report.check("h2load", counted or said, ["status codes: 5000 2xx, 0 3xx, 0 4xx, 0 5xx"])


def traces(part, agent):
    """Spans as a collector of OpenTelemetry reads them."""
    library("opentelemetry.proto", "opentelemetry-proto==1.39.1")
    from google.protobuf import json_format
    from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest

    spans, odd = [], []

    class Collector(http.server.BaseHTTPRequestHandler):
        def do_POST(self):
            body = self.rfile.read(int(self.headers["Content-Length"]))
            try:
                # Whatever has another name or form than it should is an error. Ids are hexadecimal, unlike Protobuf's.
                json_format.Parse(body, ExportTraceServiceRequest())
            except json_format.ParseError as error:
                odd.append(str(error))
            for resource in json.loads(body)["resourceSpans"]:
                who = resource["resource"]["attributes"][0]["value"]["stringValue"]
                spans.extend((who, span) for span in resource["scopeSpans"][0]["spans"])
            self.send_response(200)
            self.end_headers()

        def log_message(self, *_):
            pass

    server = http.server.ThreadingHTTPServer((ADDRESS, 4318), Collector)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    part.stack.callback(server.shutdown)
    endpoint = f"http://{ADDRESS}:4318/v1/traces"
    agent.put("/config", {"Kind": "proxy-defaults", "Name": "global", "Config": {"tracing_endpoint": endpoint}})

    trace, asker = "4bf92f3577b34da6a3ce929d0e0e4736", "00f067aa0ba902b7"
    told = ["curl", "-s", "-H", f"traceparent: 00-{trace}-{asker}-01", f"http://{ADDRESS}:9703/trace"]
    heard = lambda: subprocess.run(told, capture_output=True).stdout.decode()
    part.soon(
        "traces: the application hears of its own span",
        lambda: heard()[:36] == f"00-{trace}-" and asker not in heard(),
        True,
    )
    last = heard().split("-")[2]

    def way():
        """From the application's span up to whoever asked."""
        by_id = {span["spanId"]: (who, span) for who, span in spans}
        found, at = [], last
        while at in by_id:
            who, span = by_id[at]
            found.append((who, span["kind"], span["traceId"] == trace))
            at = span.get("parentSpanId")
        return found, at

    part.soon("traces: its span is beneath the caller's", way, ([("web", 2, True), ("app", 3, True)], asker))
    part.report.check("traces: a collector understands them", odd, [])
