"""The same requests through the mesh and through Envoy: applications see the same ones, and callers the same answers.

Where weft means to differ, `OTHERWISE` says so, with the reason."""

import http.server
import json
import re
import socket
import threading
from concurrent import futures

from .mesh_hosts import ENVOY

ADDRESS = "127.0.91.6"
APPLICATION, MESH, PEER = 9811, 9812, 9813
# Of one hop, or of one proxy's own.
OWN = re.compile(
    r"x-envoy-|x-weft-|x-request-id$|x-forwarded-|connection$|keep-alive$|date$|server$|transfer-encoding$|traceparent$|tracestate$|host$"
)


def get(path="", *fields, method="GET", body=""):
    lines = [f"{method} /{path} HTTP/1.1", "Host: shop", *fields]
    return "\r\n".join([*lines, "", body]).encode("latin1")


CASES = {
    # What is asked for.
    "a path": get("orders/4711"),
    "a query": get("orders?lines=all&x=%20y"),
    "an empty query": get("orders?"),
    "a query with a question mark": get("orders?a?b"),
    "a query that looks like a path": get("orders?next=/../x//y"),
    "escapes in a path": get("a%20b/%C3%A4"),
    "an escaped letter": get("%61bc"),
    "dots": get("a/./b/../c"),
    "escaped dots": get("a/%2e%2e/b"),
    "dots at the end": get("a/b/.."),
    "two slashes": get("a//b"),
    "a semicolon": get("a;v=1/b"),
    "a tilde": get("~user/"),
    "three dots": get("a/.../b"),
    "an absolute target": b"GET http://shop/orders HTTP/1.1\r\nHost: other\r\n\r\n",
    "above the root": get("../../etc/passwd"),
    "a broken escape": get("a%zz"),
    "a NUL": get("a%00b"),
    "a fragment": get("a#b"),
    # Methods.
    **{
        f"method {method}": get("m", "Content-Length: 0", method=method)
        for method in ("POST", "PUT", "PATCH", "DELETE", "OPTIONS")
    },
    "method HEAD": get("head", method="HEAD"),
    "an unknown method": get("m", method="PURGE"),
    "OPTIONS of all": b"OPTIONS * HTTP/1.1\r\nHost: shop\r\n\r\n",
    "TRACE": get("m", method="TRACE"),
    # Bodies.
    "a body": get("echo", "Content-Length: 5", method="POST", body="hello"),
    "a body of GET": get("echo", "Content-Length: 5", body="hello"),
    "chunks": get("echo", "Transfer-Encoding: chunked", method="POST", body="5\r\nhello\r\n6\r\n world\r\n0\r\n\r\n"),
    "chunks with extensions": get(
        "echo", "Transfer-Encoding: chunked", method="POST", body="5;a=b\r\nhello\r\n0\r\n\r\n"
    ),
    "no chunks": get("echo", "Transfer-Encoding: chunked", method="POST", body="0\r\n\r\n"),
    "100-continue": get("echo", "Expect: 100-continue", "Content-Length: 5", method="POST", body="hello"),
    # Fields.
    "a field twice": get("f", "X-A: 1", "X-A: 2"),
    "an empty field": get("f", "X-A:"),
    "blanks around a value": get("f", "X-A: \t a b \t "),
    "capitals": get("f", "x-LoWeR: VaLue"),
    "an underscore": get("f", "x_a: 1"),
    "latin-1": get("f", "X-A: \xe4"),
    "cookies": get("f", "Cookie: a=1; b=2"),
    "two cookie fields": get("f", "Cookie: a=1", "Cookie: b=2"),
    "authorization": get("f", "Authorization: Bearer x.y.z"),
    "a long field": get("f", "X-A: " + "a" * 8_000),
    "sixty fields": get("f", *[f"X-{n}: {n}" for n in range(60)]),
    "what Connection names": get("f", "Connection: keep-alive, X-A", "X-A: 1"),
    "TE": get("f", "TE: trailers, gzip"),
    "Upgrade to h2c": get("f", "Connection: Upgrade", "Upgrade: h2c"),
    "Accept-Encoding": get("f", "Accept-Encoding: gzip, br"),
    "Range": get("f", "Range: bytes=0-9"),
    "If-None-Match": get("f", 'If-None-Match: "x"'),
    "HTTP/1.0": b"GET /old HTTP/1.0\r\nHost: shop\r\n\r\n",
    "the last request": get("last", "Connection: close"),
    # Answers.
    **{
        f"status {status}": get(f"status/{status}")
        for status in (200, 201, 204, 301, 304, 400, 404, 418, 429, 500, 503)
    },
    "chunks back": get("chunked"),
    "until the end": get("until-close"),
    "two cookies back": get("cookies"),
    "HEAD of a length": get("long", method="HEAD"),
    "a large answer": get("large"),
    "an empty answer": get("empty"),
}

# What weft answers, and why.
OTHERWISE = {
    # These mean something else to each program.
    "above the root": "refused 4xx",
    "a broken escape": "refused 4xx",
    # The application is asked whether it wants the body, and not the proxy: it sees the field.
    "100-continue": 200,
    # Passed on, and served.
    "OPTIONS of all": 200,
    "HTTP/1.0": 200,
}


class Application(http.server.BaseHTTPRequestHandler):
    """Says back what it saw."""

    protocol_version = "HTTP/1.1"

    def do(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if "chunked" in self.headers.get("Transfer-Encoding", ""):
            while size := int(self.rfile.readline().split(b";")[0], 16):
                body += self.rfile.read(size)
                self.rfile.readline()
            self.rfile.readline()
        fields = sorted(
            f"{name.lower()}: {value}" for name, value in self.headers.items() if not OWN.match(name.lower())
        )
        # It says the same as none.
        fields = [field for field in fields if field != "content-length: 0"]
        seen = json.dumps([self.command, self.path, self.headers.get("Host"), fields, body.decode("latin1")]).encode()
        kind, _, what = self.path.strip("/").partition("/")
        status = int(what) if kind == "status" else 200
        self.send_response(status)
        if kind == "cookies":
            self.send_header("Set-Cookie", "a=1")
            self.send_header("Set-Cookie", "b=2")
        if kind == "until-close":
            self.send_header("Connection", "close")
            self.close_connection = True
        elif kind == "chunked":
            self.send_header("Transfer-Encoding", "chunked")
            seen = b"%x\r\n%s\r\n0\r\n\r\n" % (len(seen), seen)
        elif status not in (204, 304):
            seen = b"" if kind == "empty" else seen * 2_000 if kind == "large" else seen
            self.send_header("Content-Length", str(len(seen)))
        self.end_headers()
        if self.command != "HEAD" and status not in (204, 304):
            self.wfile.write(seen)

    def __getattr__(self, name):
        if name.startswith("do_"):
            return self.do
        raise AttributeError(name)

    def log_message(self, *_):
        pass


def answer(port, raw):
    """Status, fields and body, as far as they are the application's; for what a proxy refuses only that it does."""
    heard = b""
    with socket.create_connection((ADDRESS, port), 10) as connection:
        connection.sendall(raw)
        connection.settimeout(0.4)
        try:
            while more := connection.recv(1 << 20):
                heard += more
        except OSError:
            pass
    while match := re.match(rb"HTTP/1\.1 (\d+)[^\r\n]*\r\n((?:[^\r\n]+\r\n)*)\r\n", heard):
        heard = heard[match.end() :]
        status = int(match[1])
        if status >= 200:
            break
    else:
        return "nothing"
    fields = [line.split(": ", 1) for line in match[2].decode("latin1").splitlines()]
    fields = {name.lower(): value for name, value in fields} | {
        "set-cookie": [v for n, v in fields if n.lower() == "set-cookie"]
    }
    is_chunked = fields.get("transfer-encoding") == "chunked"
    if is_chunked:
        body = b""
        while heard:
            size, _, rest = heard.partition(b"\r\n")
            size = int(size, 16)
            body, heard = body + rest[:size], rest[size + 2 :] if size else b""
        heard = body
    # An error that the application did not make.
    if status >= 400 and b'"shop"' not in heard and b"other" not in heard:
        return f"refused {status // 100}xx"
    known = {name: value for name, value in fields.items() if not OWN.match(name)}
    return [status, known, heard.decode("latin1")]


def envoy(part):
    address = lambda port: {"socket_address": {"address": ADDRESS, "port_value": port}}
    manager = {
        "@type": "type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager",
        "stat_prefix": "shop",
        "normalize_path": True,
        "http_filters": [
            {
                "name": "envoy.filters.http.router",
                "typed_config": {"@type": "type.googleapis.com/envoy.extensions.filters.http.router.v3.Router"},
            }
        ],
        "route_config": {
            "virtual_hosts": [
                {"name": "shop", "domains": ["*"], "routes": [{"match": {"prefix": "/"}, "route": {"cluster": "shop"}}]}
            ]
        },
    }
    configuration = part.folder / "envoy-compare.json"
    configuration.write_text(
        json.dumps(
            {
                "static_resources": {
                    "listeners": [
                        {
                            "address": address(PEER),
                            "filter_chains": [
                                {
                                    "filters": [
                                        {
                                            "name": "envoy.filters.network.http_connection_manager",
                                            "typed_config": manager,
                                        }
                                    ]
                                }
                            ],
                        }
                    ],
                    "clusters": [
                        {
                            "name": "shop",
                            "connect_timeout": "5s",
                            "load_assignment": {
                                "cluster_name": "shop",
                                "endpoints": [{"lb_endpoints": [{"endpoint": {"address": address(APPLICATION)}}]}],
                            },
                        }
                    ],
                }
            }
        )
    )
    part.run(
        "envoy-compare", [ENVOY, "-c", str(configuration), "--concurrency", "1", "--disable-hot-restart", "-l", "warn"]
    )


def compare(part):
    server = http.server.ThreadingHTTPServer((ADDRESS, APPLICATION), Application)
    server.handle_error = lambda *_: None
    threading.Thread(target=server.serve_forever, daemon=True).start()
    part.stack.callback(server.shutdown)
    agent = part.agent(part.weft, ADDRESS)
    agent.put("/config", {"Kind": "service-defaults", "Name": "shop", "Protocol": "http"})
    agent.service("shop", APPLICATION, 21011)
    agent.service("web", 9814, 21012, {"shop": MESH})
    envoy(part)

    def ready(port):
        try:
            return answer(port, get("ready"))[0]
        except (OSError, TypeError):
            return None

    for name, port in (("weft", MESH), ("envoy", PEER)):
        part.soon(f"{name} answers", lambda: ready(port), 200)
    with futures.ThreadPoolExecutor(16) as pool:
        answers = [list(pool.map(lambda raw, port=port: answer(port, raw), CASES.values())) for port in (MESH, PEER)]
    differences = {}
    for name, ours, theirs in zip(CASES, *answers):
        is_as_meant = ours == theirs != "nothing"
        if name in OTHERWISE:
            is_as_meant = ours != theirs and OTHERWISE[name] in (ours, ours[0])
        if not is_as_meant:
            differences[name] = {"weft": ours, "envoy": theirs}
    part.report.check(f"{len(CASES)} requests are as through Envoy, but for {len(OTHERWISE)}", differences, {})
