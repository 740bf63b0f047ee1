"""The test application and its helper commands. They run in the pods and on the machines of the cluster."""

import contextlib
import http.client
import http.server
import os
import signal
import socket
import socketserver
import sys
import tempfile
import threading
import time
import urllib.error
import urllib.request


class Named(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        is_ready = self.path != "/ready" or not os.path.exists("/tmp/unready")
        body = f"{socket.gethostname()}:{self.server.server_port}{self.path}".encode()
        self.send_response(200 if is_ready else 503)
        self.send_header("Content-Length", len(body))
        self.send_header("X-Pod", socket.gethostname())
        self.send_header("X-Path", self.path)
        self.send_header("X-Caller", self.client_address[0])
        self.send_header("X-Server-Name", getattr(self.connection, "server_name", ""))
        for name in {name.lower() for name in self.headers}:
            self.send_header(f"X-Seen-{name}", ",".join(self.headers.get_all(name)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


class Echo(socketserver.StreamRequestHandler):
    """An echo server that sends a greeting first, as some databases do."""

    def handle(self):
        self.wfile.write(b"hello\n")
        for line in self.rfile:
            self.wfile.write(line)


def serve(address="", *ports):
    socketserver.ThreadingTCPServer.daemon_threads = True
    servers = [http.server.ThreadingHTTPServer((address, int(port)), Named) for port in ports or (8000, 8001)]
    for server in [*servers, socketserver.ThreadingTCPServer((address, 5432), Echo)]:
        threading.Thread(target=server.serve_forever, daemon=True).start()
    # Delay the exit by one second, so that requests in flight can finish.
    signal.signal(signal.SIGTERM, lambda *_: (time.sleep(1), os._exit(0)))
    signal.pause()


def serve_tls(pem, *ports):
    """Serves HTTPS on port 8443, and HTTP on `ports`. `pem` has the certificate and its key."""
    # The image of most scenarios lacks the libraries of this module.
    import ssl

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    with tempfile.NamedTemporaryFile("w", buffering=1) as file:
        file.write(pem)
        context.load_cert_chain(file.name)
    context.sni_callback = lambda connection, name, _: setattr(connection, "server_name", name or "")
    server = http.server.ThreadingHTTPServer(("", 8443), Named)
    server.socket = context.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    serve("", *ports)


def fetch(url):
    return urllib.request.urlopen(f"http://{url}", timeout=20).read().decode()


def get(url):
    try:
        print(fetch(url))
    except (OSError, AssertionError, http.client.HTTPException) as error:
        sys.exit(f"failed: {kind_of(error)}: {error!r}")


def header(url, name):
    print(urllib.request.urlopen(f"http://{url}", timeout=20).headers[name])


def kind_of(error):
    """Classifies an error, to distinguish a refusal by the mesh from other failures such as DNS errors."""
    if isinstance(error, urllib.error.HTTPError):
        return f"{error.code} {error.headers['x-weft-reason']}"
    cause = error.reason if isinstance(error, urllib.error.URLError) else error
    # A closed connection raises either error, depending on whether the client had already sent its request.
    return "closed" if isinstance(cause, ConnectionResetError | BrokenPipeError) else type(cause).__name__


def greeting(host):
    print(socket.create_connection((host, 5432), 20).recv(64).decode().strip())


def keep_calling(name, host, url=""):
    """Sends traffic until /tmp/NAME exists, and prints each failure.

    Uses one long-lived connection to `host`, and a new connection for each request to `url`.
    """
    lasting, calls = host and socket.create_connection((host, 5432), 30).makefile("rwb", 0), 0
    assert not lasting or lasting.readline() == b"hello\n"
    print("calling", flush=True)
    while not os.path.exists(f"/tmp/{name}"):
        calls += 1
        try:
            assert not url or fetch(url)
            assert not lasting or (lasting.write(b"ping\n") and lasting.readline() == b"ping\n")
        except (OSError, AssertionError, http.client.HTTPException) as error:
            print(time.strftime("%T"), repr(error), flush=True)
        time.sleep(0.05)
    print("enough calls" if calls > 10 else calls)


def keep_requesting(name, host):
    """Sends HTTP requests until /tmp/NAME exists, and prints each failure. Reconnects only if a response says so."""
    connection, calls = http.client.HTTPConnection(host, timeout=10), 0
    print("calling", flush=True)
    while not os.path.exists(f"/tmp/{name}"):
        calls += 1
        try:
            connection.request("GET", "/")
            response = connection.getresponse()
            assert response.read() and response.status == 200, response.status
        except (OSError, AssertionError, http.client.HTTPException) as error:
            print(time.strftime("%T"), repr(error), flush=True)
            connection.close()
        time.sleep(0.05)
    print("enough calls" if calls > 10 else calls)


def serve_quickly():
    """Responds to each request with 1,000 bytes, and keeps the connection open."""
    response = b"HTTP/1.1 200 OK\r\nContent-Length: 1000\r\n\r\n" + b"x" * 1000
    server = socket.create_server(("", 8000))
    while True:
        with server.accept()[0] as client, contextlib.suppress(OSError):
            while client.recv(4096):
                client.sendall(response)


def load(host, seconds):
    """Sends 1,000 requests a second. Prints the number of requests and the median latency in microseconds."""
    server, times, began = socket.create_connection((host, 80)), [], time.monotonic()
    while time.monotonic() < began + int(seconds):
        time.sleep(max(0, began + len(times) / 1000 - time.monotonic()))
        sent, received = time.monotonic(), b""
        server.sendall(f"GET / HTTP/1.1\r\nHost: {host}\r\n\r\n".encode())
        while not received.endswith(b"x" * 1000):
            received += server.recv(4096) or sys.exit("the connection was closed")
        times.append(time.monotonic() - sent)
    print(len(times), round(sorted(times)[len(times) // 2] * 1e6))


def now():
    print(time.time())


def listen(name, *texts):
    """Captures packets on the node's veth interfaces until /tmp/NAME exists, then prints which `texts` appeared."""
    wire, seen = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(3)), set()
    wire.settimeout(0.2)
    print("calling", flush=True)
    while not os.path.exists(f"/tmp/{name}"):
        try:
            packet, (interface, *_) = wire.recvfrom(65536)
            seen |= {text for text in texts if text.encode() in packet and interface.startswith("veth")}
        except TimeoutError:
            pass
    print(*sorted(seen))


if __name__ == "__main__":
    globals()[sys.argv[1]](*sys.argv[2:])
