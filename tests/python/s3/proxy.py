"""A proxy in front of the storage, which injects faults. It preserves the `Host` header, so signatures stay valid."""

import contextlib
import dataclasses
import http.client
import http.server
import threading
from collections.abc import Callable, Iterator

from . import storage

PORT = 8400
ENDPOINT = f"http://127.0.0.1:{PORT}"


@dataclasses.dataclass
class Reply:
    status: int
    body: bytes = b""
    headers: dict[str, str] = dataclasses.field(default_factory=dict)


@dataclasses.dataclass
class Request:
    method: str
    target: str
    headers: dict[str, str]
    body: bytes

    def forward(self) -> Reply:
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", storage.PORT, timeout=60)) as connection:
            connection.request(self.method, self.target, self.body or None, self.headers)
            response = connection.getresponse()
            headers = {name.lower(): value for name, value in response.getheaders()}
            for framing in ("content-length", "transfer-encoding", "connection"):
                headers.pop(framing, None)
            return Reply(response.status, response.read(), headers)


def error(status: int, code: str, message: str = "injected", **headers: str) -> Reply:
    body = f"<Error><Code>{code}</Code><Message>{message}</Message></Error>"
    return Reply(status, body.encode(), {"retry-after": "0"} | {k.replace("_", "-"): v for k, v in headers.items()})


@contextlib.contextmanager
def serving(respond: Callable[[Request], Reply | None]) -> Iterator[list[Request]]:
    """Serves `ENDPOINT`, and yields the list of received requests. If `respond` returns None, the connection closes."""
    received: list[Request] = []

    class Handler(http.server.BaseHTTPRequestHandler):
        def respond(self) -> None:
            body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            request = Request(self.command, self.path, {k.lower(): v for k, v in self.headers.items()}, body)
            received.append(request)
            if reply := respond(request):
                self.send_response_only(reply.status)
                for name, value in (reply.headers | {"content-length": str(len(reply.body))}).items():
                    self.send_header(name, value)
                self.end_headers()
                self.wfile.write(reply.body)

        do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = respond

    with http.server.ThreadingHTTPServer(("127.0.0.1", PORT), Handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.02], daemon=True).start()
        try:
            yield received
        finally:
            server.shutdown()
