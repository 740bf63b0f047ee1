"""Requests that two programs could understand in two ways, to four kinds of application behind the mesh.

Whatever a proxy lets through, the application must have seen as exactly that one request: each case is sent raw, and in the
end the requests that an application says it saw are compared with the answers that came from it. Whoever hides a request in
another's body would make it see one more."""

import collections
import http.server
import itertools
import os
import re
import socket
import threading
import time
from concurrent import futures

ADDRESS = "127.0.91.4"
HIDDEN = b"GET /hidden HTTP/1.1\r\nHost: a\r\n\r\n"
NODE = """
const http = require("http");
http.createServer((request, answer) => {
  request.on("error", () => {}).resume().on("end", () => {
    console.log(request.url);
    answer.end(request.url);
  });
}).listen(Number(process.argv[2]), process.argv[1]);
"""

TRANSFER_ENCODINGS = [
    b"Transfer-Encoding: chunked",
    b"Transfer-Encoding : chunked",
    b" Transfer-Encoding: chunked",
    b"Transfer-Encoding:\tchunked",
    b"Transfer-Encoding:\x0bchunked",
    b"Transfer-Encoding: \x00chunked",
    b"Transfer-Encoding: xchunked",
    b"Transfer-Encoding: chunkedx",
    b"Transfer-Encoding: chunked, identity",
    b"Transfer-Encoding: identity, chunked",
    b"Transfer-Encoding: identity",
    b"Transfer-Encoding: gzip, chunked",
    b"Transfer-Encoding: chunked\r\nTransfer-Encoding: x",
    b"Transfer-Encoding: x\r\nTransfer-Encoding: chunked",
    b"Transfer-Encoding: chunked\r\nTransfer-Encoding: chunked",
    b"Transfer-Encoding: chunked, chunked",
    b"Transfer-Encoding\r\n: chunked",
    b"Transfer-Encoding:\r\n chunked",
    b"X: y\nTransfer-Encoding: chunked",
    b"X: y\rTransfer-Encoding: chunked",
    b'Transfer-Encoding: "chunked"',
    b"Transfer-Encoding: chunked;q=1",
    b"Transfer_Encoding: chunked",
    b"Transfer-Encoding: CHUNKED",
    b"Transfer-Encoding: ,chunked",
    b"Transfer-Encoding:",
    b"\xc2\xa0Transfer-Encoding: chunked",
    b"Transfer-Encoding: chunked\x0c",
]
# Beside one of those; the length is that of the whole chunked body, or of its beginning.
LENGTHS = [b"", b"Content-Length: %d", b"Content-Length: 5", b"Content-length: 0"]
ODD_LENGTHS = [
    b"+5",
    b"-5",
    b"5 5",
    b"0x5",
    b"5,5",
    b"5, 5",
    b"5, 0",
    b"05",
    b"5;",
    b"5e0",
    b"5.0",
    b"",
    b'"5"',
    b"5\x0b",
    b"5\x00",
    b"99999999999999999999999",
    b"18446744073709551621",
    b"five",
    b"5\r\nContent-Length: 0",
    b"0\r\nContent-Length: 5",
    b"5\r\nContent-Length: 5",
    b"5\r\nContent_Length: 0",
    b"5\r\n Content-Length: 0",
]
CHUNKS = [
    b"5\r\nhello\r\n0\r\n\r\n",
    b"5;a=b\r\nhello\r\n0\r\n\r\n",
    b"5 \r\nhello\r\n0\r\n\r\n",
    b" 5\r\nhello\r\n0\r\n\r\n",
    b"0x5\r\nhello\r\n0\r\n\r\n",
    b"+5\r\nhello\r\n0\r\n\r\n",
    b"-5\r\nhello\r\n0\r\n\r\n",
    b"5\nhello\r\n0\r\n\r\n",
    b"5\r\nhello\n0\r\n\r\n",
    b"5\rhello\r\n0\r\n\r\n",
    b"5\r\nhelloXX0\r\n\r\n",
    b"5\r\nhello0\r\n\r\n",
    b"0000000000000000000005\r\nhello\r\n0\r\n\r\n",
    b"10000000000000005\r\nhello\r\n0\r\n\r\n",
    b"5_0\r\nhello\r\n0\r\n\r\n",
    b'5;a="\r\nhello\r\n0\r\n\r\n',
    b"5;\nhello\r\n0\r\n\r\n",
    b"0\r\nContent-Length: 40\r\n\r\n",
    b"0\r\nTransfer-Encoding: chunked\r\n\r\n",
    b"0\r\nX : y\r\n\r\n",
    b"0\n\n",
    b"0\r\n\n",
    b"\r\n5\r\nhello\r\n0\r\n\r\n",
    b"g\r\nhello\r\n0\r\n\r\n",
]
LINES = [
    b"GET  %s HTTP/1.1",
    b"GET\t%s HTTP/1.1",
    b"GET %s HTTP/1.1 ",
    b"GET %s  HTTP/1.1",
    b"GET %s HTTP/1.1 HTTP/1.1",
    b"GET %s HTTP/1.2",
    b"GET %s HTTP/2.0",
    b"GET %s HTTP/0.9",
    b"GET %s http/1.1",
    b"GET %s",
    b" GET %s HTTP/1.1",
    b"\r\nGET %s HTTP/1.1",
    b"\nGET %s HTTP/1.1",
    b"get %s HTTP/1.1",
    b"G\x00T %s HTTP/1.1",
    b"GET %s\x00 HTTP/1.1",
    b"GET %s\rX HTTP/1.1",
    b"GET http://b%s HTTP/1.1",
    b"GET %s#x HTTP/1.1",
    b"GET %s\xff HTTP/1.1",
    b"GET:%s HTTP/1.1",
]
FIELDS = [
    b"Host: b",
    b"Host : a",
    b"X\x00: y",
    b"X: \x00",
    b"X: a\rb",
    b"X: a\nb: c",
    b" X: y",
    b"X\r\n y",
    b": y",
    b"X y",
    b"Connection: Content-Length\r\nContent-Length: %d",
    b"Connection: Host",
    b"Connection: close, Transfer-Encoding\r\nContent-Length: %d",
    b"Upgrade: h2c\r\nConnection: Upgrade, HTTP2-Settings\r\nHTTP2-Settings: AAMAAABkAAQAAP__\r\nContent-Length: %d",
    b"Expect: 100-continue\r\nContent-Length: %d",
    b"Expect: 200-ok\r\nContent-Length: %d",
    b"Content-Length: %d\r\nX: y\r\n\tz",
]


def cases():
    """Raw requests for a path; in each another one may be hidden."""
    chunked = b"0\r\n\r\n" + HIDDEN
    for encoding, length in itertools.product(TRANSFER_ENCODINGS, LENGTHS):
        field = length % len(chunked) if b"%d" in length else length
        fields = b"\r\n".join(field for field in (encoding, field) if field)
        yield lambda path, fields=fields: b"POST %s HTTP/1.1\r\nHost: a\r\n%s\r\n\r\n%s" % (path, fields, chunked)
    for length in ODD_LENGTHS:
        yield (
            lambda path, length=length: (
                b"POST %s HTTP/1.1\r\nHost: a\r\nContent-Length: %s\r\n\r\nhello%s" % (path, length, HIDDEN)
            )
        )
    for body in CHUNKS:
        yield (
            lambda path, body=body: (
                b"POST %s HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n%s%s" % (path, body, HIDDEN)
            )
        )
    for line in LINES:
        yield lambda path, line=line: line % path + b"\r\nHost: a\r\n\r\n"
    for field in FIELDS:
        field = field % len(HIDDEN) if b"%d" in field else field
        yield lambda path, field=field: b"GET %s HTTP/1.1\r\nHost: a\r\n%s\r\n\r\n%s" % (path, field, HIDDEN)
    for end in (b"\n", b"\r"):
        yield (
            lambda path, end=end: (
                end.join([b"POST %s HTTP/1.1" % path, b"Host: a", b"Content-Length: 0", b"", b""]) + HIDDEN
            )
        )


def answers(port, raw):
    """Status, who made it, and body of each answer to raw bytes, until the connection is quiet or over."""
    heard = b""
    with socket.create_connection((ADDRESS, port), 10) as connection:
        connection.sendall(raw)
        connection.settimeout(0.25)
        try:
            while more := connection.recv(65536):
                heard += more
        except OSError:
            pass
    found = []
    while match := re.match(rb"HTTP/1\.1 (\d+)[^\r\n]*\r\n((?:[^\r\n]+\r\n)*)\r\n", heard):
        heard = heard[match.end() :]
        status, head = int(match[1]), match[2].lower()
        if status < 200:
            continue
        length = re.search(rb"content-length: (\d+)", head)
        if b"transfer-encoding: chunked" in head:
            size, _, rest = heard.partition(b"\r\n")
            size = int(size or b"0", 16)
            body, heard = rest[:size], rest[size:].partition(b"0\r\n\r\n")[2]
        else:
            size = int(length[1]) if length else 0
            body, heard = heard[:size], heard[size:]
        found.append((status, b"x-weft-reason" in head, body.decode(errors="replace").strip()))
    return found


def ready(port):
    try:
        return answers(port, b"GET /ready HTTP/1.1\r\nHost: a\r\n\r\n")
    except OSError:
        return None  # The proxy does not listen yet.


def python(part, port):
    seen = []

    class Answer(http.server.BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_GET(self):
            length = int(self.headers.get("Content-Length", 0))
            self.rfile.read(length)
            if self.headers.get("Transfer-Encoding"):
                while size := int(self.rfile.readline().split(b";")[0], 16):
                    self.rfile.read(size + 2)
                while self.rfile.readline().strip():
                    pass
            seen.append(self.path)
            self.send_response(200)
            self.send_header("Content-Length", str(len(self.path)))
            self.end_headers()
            self.wfile.write(self.path.encode())

        do_POST = do_GET

        def log_message(self, *_):
            pass

    server = http.server.ThreadingHTTPServer((ADDRESS, port), Answer)
    server.handle_error = lambda *_: None
    threading.Thread(target=server.serve_forever, daemon=True).start()
    part.stack.callback(server.shutdown)
    return lambda: seen


def node(part, port):
    program = part.run("node", ["node", "-e", NODE, ADDRESS, str(port)])
    return lambda: open(program.log).read().split()


def nginx(part, port):
    log = part.folder / "nginx-seen"
    configuration = part.folder / "nginx.conf"
    configuration.write_text(f"""
        daemon off; master_process off; pid {part.folder}/nginx.pid; error_log {part.folder}/nginx-errors.log;
        events {{}}
        http {{
          log_format path "$request_uri"; access_log {log} path; client_body_temp_path {part.folder}/bodies;
          proxy_temp_path {part.folder}/proxy; fastcgi_temp_path {part.folder}/fastcgi;
          uwsgi_temp_path {part.folder}/uwsgi; scgi_temp_path {part.folder}/scgi;
          server {{ listen {ADDRESS}:{port}; location / {{ return 200 "$request_uri"; }} }}
        }}""")
    part.run("nginx", ["nginx", "-e", str(part.folder / "nginx-errors.log"), "-c", str(configuration)])
    return lambda: log.read_text().split() if log.exists() else []


def haproxy(part, port):
    configuration = part.folder / "haproxy.cfg"
    configuration.write_text(f"""
global
  log stdout format raw local0
defaults
  mode http
  timeout client 30s
  timeout http-request 30s
frontend all
  bind {ADDRESS}:{port}
  log global
  log-format "%HU"
  http-request return status 200 content-type text/plain lf-string "%[pathq]"
""")
    program = part.run("haproxy", ["haproxy", "-db", "-f", str(configuration)])
    return lambda: open(program.log).read().split()


KINDS = {"python": python, "node": node, "nginx": nginx, "haproxy": haproxy}


def smuggling(part):
    os.environ["PATH"] += ":/usr/sbin"
    agent = part.agent(part.weft, ADDRESS)
    ports = {kind: 9800 + at for at, kind in enumerate(KINDS)}
    for at, kind in enumerate(KINDS):
        agent.put("/config", {"Kind": "service-defaults", "Name": kind, "Protocol": "http"})
        agent.service(kind, 9850 + at, 21010 + at)
    agent.service("app", 9899, 21009, ports)
    seen = {kind: start(part, 9850 + at) for at, (kind, start) in enumerate(KINDS.items())}
    raws = list(cases())
    for kind, port in ports.items():
        part.soon(f"{kind} answers", lambda: ready(port), [(200, False, "/ready")])
        with futures.ThreadPoolExecutor(32) as pool:
            asked = [pool.submit(answers, port, raw(b"/case-%d" % n)) for n, raw in enumerate(raws)]
            heard = [one.result() for one in asked]
        # Whoever comes next on the same connections gets the answer to what it asked.
        after = [answers(port, b"GET /after-%d HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n" % n) for n in range(8)]
        part.report.check(
            f"{kind}: answers go to whom they belong", after, [[(200, False, f"/after-{n}")] for n in range(8)]
        )
        let_through = collections.Counter(
            body for found in heard for status, is_proxys, body in found if status == 200 and not is_proxys
        )
        # An application may refuse what it does not understand: that is no request it saw.
        time.sleep(0.2)
        counted = collections.Counter(path for path in seen[kind]() if path.startswith(("/case", "/hidden")))
        differences = {
            path: (counted[path], let_through[path])
            for path in counted | let_through
            if counted[path] != let_through[path]
        }
        part.report.check(f"{kind}: {len(raws)} odd requests are seen as they were let through", differences, {})
        refused = sum(1 for found in heard if found and found[0][1])
        part.report.check(f"{kind}: most of them are refused", refused > len(raws) // 2, True)
