"""Service instances for third-party programs to discover: small web servers and catalog entries."""

import http.server
import threading


def register(api, node, address, service, meta=None, status="passing"):
    """Registers an instance on its own node in the catalog. Returns a function that deregisters the node."""
    body = {"Node": node, "Address": address, "NodeMeta": meta or {}, "Service": service}
    body["Check"] = {"CheckID": f"{node}-check", "Name": "check", "Status": status, "ServiceID": service["ID"]}
    if not api.put("/catalog/register", body):
        raise RuntimeError(f"registration of {node} was refused")
    return lambda: api.put("/catalog/deregister", {"Node": node})


class Backend:
    """A web server that responds to every GET with its name. `/health` returns 503 while `healthy` is false."""

    def __init__(self, name, address, port):
        self.name, self.address, self.port = name, address, port
        self.healthy = True
        backend = self

        class Answer(http.server.BaseHTTPRequestHandler):
            def do_GET(self):
                body = backend.name.encode()
                self.send_response(200 if backend.healthy or self.path != "/health" else 503)
                self.send_header("Content-Length", str(len(body)))
                self.end_headers()
                self.wfile.write(body)

            def log_message(self, *_):
                pass

        self.server = http.server.ThreadingHTTPServer((address, port), Answer)
        # Client disconnects are expected, so do not print tracebacks.
        self.server.handle_error = lambda *_: None
        threading.Thread(target=self.server.serve_forever, daemon=True).start()
