"""Helpers of the traffic tests: echo applications, an HTTP client, and functions that start each kind of proxy."""

import collections
import http.client
import http.server
import json
import subprocess
import threading
import uuid

from ..clients.mesh_hosts import ENVOY
from ..harness import Api

Answer = collections.namedtuple("Answer", "status headers body")
NO_ANSWER = Answer(None, {}, b"")
HTTP = {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}}


def serve(part, address, port, respond, tls=None):
    """Starts a web server, and returns a list that collects the method and path of each request.

    `respond` receives each request, with its `body`, and returns the status, headers and body.
    """
    received = []

    class Handler(http.server.BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def answer(self):
            self.body = self.rfile.read(int(self.headers.get("content-length", 0)))
            received.append(f"{self.command} {self.path}")
            status, headers, body = respond(self)
            self.send_response(status)
            is_whole = isinstance(body, bytes)
            for name, value in (
                headers | ({"content-length": len(body)} if is_whole else {"transfer-encoding": "chunked"})
            ).items():
                self.send_header(name, value)
            self.end_headers()
            if is_whole:
                self.wfile.write(b"" if self.command == "HEAD" else body)
                return
            for chunk in body:
                self.wfile.write(b"%x\r\n%s\r\n" % (len(chunk), chunk))
            self.wfile.write(b"0\r\n\r\n")

        do_GET = do_HEAD = do_POST = do_PUT = do_PATCH = do_DELETE = do_OPTIONS = answer

        def log_message(self, *_):
            pass

    server = http.server.ThreadingHTTPServer((address, port), Handler)
    server.handle_error = lambda *_: None
    if tls:
        server.socket = tls.wrap_socket(server.socket, server_side=True)
    threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
    part.stack.callback(server.server_close)
    part.stack.callback(server.shutdown)
    return received


def echo(part, name, address, port, tls=None, pages=None):
    """Starts an application that responds with its name and the request. `pages` maps paths to other handlers."""

    def respond(request):
        if request.path in (pages or {}):
            return pages[request.path](request)
        headers = {key.lower(): ",".join(request.headers.get_all(key)) for key in request.headers}
        seen = {"name": name, "path": request.path, "headers": headers, "body": request.body.decode()}
        return 200, {"content-type": "application/json"}, json.dumps(seen).encode()

    return serve(part, address, port, respond, tls)


def send(address, port, path="/", method="GET", body=None, **headers):
    """Sends one request and returns the response. Underscores in header names are replaced with hyphens."""
    return send_on(http.client.HTTPConnection(address, port, timeout=10), path, method, body, **headers)


def send_on(connection, path="/", method="GET", body=None, **headers):
    try:
        connection.request(method, path, body, {name.replace("_", "-"): value for name, value in headers.items()})
        response = connection.getresponse()
        fields = {name.lower(): ", ".join(response.headers.get_all(name)) for name in response.headers}
        return Answer(response.status, fields, response.read())
    except (OSError, http.client.HTTPException):
        return NO_ANSWER
    finally:
        connection.close()


def seen(answer, *names):
    """Returns the named parts of an `echo` response: `name`, `path`, `body`, or request headers.

    Returns the status instead if the response did not come from an `echo` application.
    """
    if answer.headers.get("content-type") != "application/json":
        return answer.status
    request = json.loads(answer.body)
    return [request[name] if name in request else request["headers"].get(name) for name in names]


def reason(answer):
    return answer.status, answer.headers.get("x-weft-reason")


def refusal(agent, entry):
    """Writes a config entry. Returns the error message if it is rejected, and an empty string otherwise."""
    try:
        agent.put("/config", entry)
    except RuntimeError as error:
        return str(error)
    return ""


def problems(agent, proxy=None):
    """Returns the reason and detail of each problem of one proxy, or of all proxies."""
    rows = [row for row in agent.get("/agent/connect/proxies") if proxy in (None, row["ID"])]
    return [f"{problem['Reason']}: {problem['Detail']}" for row in rows for problem in row["Problems"]]


def gateway_token(agent, name, *services):
    """Returns a token with the permissions that the guide lists for a gateway."""
    if not agent.token:
        return ""
    rules = "".join(f'service "{service}" {{ policy = "write" }}\n' for service in (name, *services))
    rules += (
        'service_prefix "" { policy = "read" }\nnode_prefix "" { policy = "read" }\nmesh = "read"\npeering = "read"'
    )
    policy = agent.put("/acl/policy", {"Name": f"gateway-{uuid.uuid4()}", "Rules": rules})
    return agent.put("/acl/token", {"Policies": [{"ID": policy["ID"]}]})["SecretID"]


def gateway(agent, kind, name, port, *services, **more):
    """Registers a gateway, and returns its token. `services` are the linked services of a terminating gateway."""
    token = gateway_token(agent, name, *services)
    registration = {"Kind": f"{kind}-gateway", "Name": name, "Address": agent.address, "Port": port} | more
    Api(agent.address, token).put("/agent/service/register", registration)
    return token


def own_process(part, agent, service):
    """Runs the proxy of a service with `weft connect proxy`."""
    part.run(f"{service}-proxy", [part.weft, "connect", "proxy", f"-sidecar-for={service}", *agent.flags(service)])
    part.soon(
        f"a process takes the proxy of {service} over", lambda: (agent.carrier(f"{service}-proxy") or "")[:4], "weft"
    )


def envoy_gateway(part, agent, kind, name, admin_port, token, *flags):
    """Runs a gateway with Envoy, using the Consul-compatible command `weft connect envoy`."""
    part.run(
        f"{name}-envoy",
        [
            part.weft,
            "connect",
            "envoy",
            f"-gateway={kind}",
            f"-service={name}",
            f"-envoy-binary={ENVOY}",
            *flags,
            f"-admin-bind={agent.address}:{admin_port}",
            f"-http-addr={agent.address}:8500",
            f"-token={token}",
            "--",
            "--concurrency",
            "1",
            "-l",
            "warning",
        ],
    )
    part.soon(f"Envoy runs the gateway {name}", lambda: (agent.carrier(name) or "")[:6], "Envoy ")


def peer(exporter, exporter_name, importer, importer_name):
    token = exporter.send("POST", "/peering/token", {"PeerName": importer_name})["PeeringToken"]
    importer.send("POST", "/peering/establish", {"PeerName": exporter_name, "PeeringToken": token})


def certificate(part, name, is_authority=True):
    """Creates a self-signed certificate for a host name, and returns the paths of the certificate and its key."""
    files = [str(part.folder / f"{name}.{kind}") for kind in ("crt", "key")]
    subprocess.run(
        [
            "openssl",
            "req",
            "-x509",
            "-newkey",
            "ec",
            "-pkeyopt",
            "ec_paramgen_curve:P-256",
            "-nodes",
            "-subj",
            f"/CN={name}",
            "-addext",
            f"basicConstraints=critical,CA:{str(is_authority).upper()}",
            "-addext",
            f"subjectAltName=DNS:{name}",
            "-out",
            files[0],
            "-keyout",
            files[1],
        ],
        check=True,
        capture_output=True,
    )
    return files
