"""Checks that gunicorn's idle timeout causes no 502, and that a slowly read upload causes no 504."""

import http.client
import http.server
import pathlib
import sys
import threading
import time
from concurrent import futures

from ..clients.mesh_requests import library
from ..clients.mesh_xds import rejected, sidecar
from .filters import ADDRESS
from .tools import HTTP, gateway, own_process, reason, send, send_on

# Pauses near gunicorn's default idle timeout of 2 s. gunicorn checks for expired connections once a second, so it
# closes them after 2 to 3 s.
PAUSES = [1.98, 2.0, 2.02, 3.0]
# The application identifies a connection by its socket. The source port is ambiguous, because the kernel reuses ports.
APPLICATION = """
import collections
requests = collections.Counter()

def application(environ, respond):
    environ["wsgi.input"].read()
    connection = environ["gunicorn.socket"]
    requests[connection] += 1
    respond("200 OK", [("requests-on-connection", str(requests[connection])), ("content-length", "0")])
    return []
"""


def gunicorn_folder():
    return pathlib.Path(library("gunicorn", "gunicorn==27.0.1").__file__).parents[1]


def start_gunicorn(part, ports, *flags):
    (part.folder / "shop.py").write_text(APPLICATION)
    binds = [f"--bind={ADDRESS}:{port}" for port in ports]
    part.run(
        f"gunicorn-{ports[0]}",
        [
            "env",
            f"PYTHONPATH={gunicorn_folder()}:{part.folder}",
            f"HOME={part.folder}",
            sys.executable,
            "-m",
            "gunicorn",
            "--worker-class=gthread",
            "--threads=4",
            *binds,
            *flags,
            "shop:application",
        ],
    )


def post_after(port, pause):
    """Sends a POST after a pause. Returns its status, and the request count of the proxy's connection to gunicorn."""
    time.sleep(pause)
    answer = send(ADDRESS, port, "/", "POST", b"order")
    return answer.status, int(answer.headers.get("requests-on-connection", 0))


def keep_alive(part):
    agent = part.agent(part.weft, ADDRESS)
    agent.put("/config", HTTP)
    names = ["built-in", "separate", "envoyed", "linked", "patient"]
    start_gunicorn(part, [9200, 9201, 9202, 9203])
    start_gunicorn(part, [9204], "--keep-alive=300")
    for number, name in enumerate(names):
        config = {"local_keep_alive_timeout_ms": 200_000} if name == "patient" else {}
        agent.service(name, 9200 + number, None if name == "linked" else 21200 + number, **config)
    agent.put("/config", {"Kind": "terminating-gateway", "Name": "out", "Services": [{"Name": "linked"}]})
    gateway(agent, "terminating", "out", 8444, "linked")
    ports = {name: 9300 + number for number, name in enumerate(names)}
    agent.service("caller", 1, 21210, ports)
    own_process(part, agent, "separate")
    sidecar(part, agent, "envoyed", 19001)
    for name, port in ports.items():
        part.soon(f"{name} answers", lambda port=port: post_after(port, 0)[0], 200)
    patient = ports.pop("patient")

    def reuses_after_pause():
        # Both requests use one connection to the proxy, because each proxy thread has its own connection pool.
        connection = http.client.HTTPConnection(ADDRESS, patient, timeout=60)
        connection.request("POST", "/", b"order")
        first = connection.getresponse()
        first.read()
        time.sleep(5)
        return int(send_on(connection, "/", "POST", b"order").headers["requests-on-connection"]) - int(
            first.headers["requests-on-connection"]
        )

    with futures.ThreadPoolExecutor(len(names)) as pool:
        reused = pool.submit(reuses_after_pause)
        results = pool.map(lambda port: [post_after(port, pause) for pause in PAUSES], ports.values())
        for name, result in zip(ports, results, strict=True):
            part.report.check(
                f"{name}: each POST near gunicorn's timeout is answered on a new connection",
                result,
                [(200, 1)] * len(PAUSES),
            )
        part.report.check("with a longer setting, the connection is reused after 5 s", reused.result(), 1)
    part.report.check("Envoy has refused nothing", rejected(agent), [])


class SlowReader(http.server.BaseHTTPRequestHandler):
    """Pauses after each 16 KiB of a request body. gunicorn cannot be used, because it reads up to 1 MiB ahead."""

    def do_POST(self):
        for _ in range(int(self.headers["content-length"]) // 16384):
            self.rfile.read(16384)
            time.sleep(float(self.headers["pause"]))
        self.rfile.read(int(self.headers["content-length"]) % 16384)
        self.send_response(200)
        self.end_headers()

    def log_message(self, *_):
        pass


def uploads(part):
    agent = part.agent(part.weft, ADDRESS)
    agent.put("/config", HTTP)
    for number, name in enumerate(["built-in", "separate"]):
        server = part.stack.enter_context(http.server.ThreadingHTTPServer((ADDRESS, 9200 + number), SlowReader))
        threading.Thread(target=server.serve_forever, daemon=True).start()
        part.stack.callback(server.shutdown)
        agent.service(name, 9200 + number, 21200 + number, local_request_timeout_ms=4000)
    agent.service("caller", 1, 21210, {"built-in": 9300, "separate": 9301})
    own_process(part, agent, "separate")
    for port in (9300, 9301):
        part.soon("the application answers", lambda port=port: post_after(port, 0)[0], 200)

    def upload(port, kilobytes, pause):
        return reason(
            send_on(
                http.client.HTTPConnection(ADDRESS, port, timeout=120),
                "/",
                "POST",
                b"x" * 1024 * kilobytes,
                pause=str(pause),
            )
        )

    with futures.ThreadPoolExecutor(4) as pool:
        # Each upload takes 10 s. The last one fits entirely into the socket buffers.
        slow = [pool.submit(upload, *call) for call in [(9300, 2048, 0.08), (9301, 2048, 0.08), (9301, 160, 1)]]
        stalled = pool.submit(upload, 9300, 64, 30)
        part.report.check(
            "uploads that the application is reading outlast the timeout",
            [one.result() for one in slow],
            [(200, None)] * 3,
        )
        part.report.check("an upload that it has stopped reading times out", stalled.result(), (504, "proxy.timeout"))
