"""TCP, HTTP and gRPC applications for one machine, and clients for them.

    python3 -B -m tests.python.windows.applications NAME

Each application responds with NAME.
"""

import concurrent.futures
import http.server
import socket
import socketserver
import sys
import threading

import grpc

from ..harness import ask

PORTS = {"tcp": 9001, "http": 9002, "grpc": 9003}
METHOD = "/test.Echo/Call"
# Exceeds the socket buffers and the windows of HTTP/2.
PAYLOAD = bytes(range(256)) * 8_192


def call(protocol, address, port):
    """Sends PAYLOAD, and returns the name of the application that has echoed it, or a description of the failure."""
    try:
        if protocol == "http":
            return ask(f"http://{address}:{port}/", "POST", "x" * len(PAYLOAD))
        response = (call_grpc if protocol == "grpc" else call_tcp)(address, port)
    except grpc.RpcError as error:
        return error.code().name
    except (OSError, RuntimeError) as error:
        return "closed" if isinstance(error, OSError) else str(error)
    return response.removesuffix(PAYLOAD).decode() if response.endswith(PAYLOAD) else "closed"


def call_tcp(address, port):
    with socket.create_connection((address, port), timeout=20) as connection:
        connection.sendall(PAYLOAD)
        connection.shutdown(socket.SHUT_WR)
        return connection.makefile("rb").read()


def call_grpc(address, port):
    with grpc.insecure_channel(f"{address}:{port}", [("grpc.enable_http_proxy", 0)]) as channel:
        return channel.unary_unary(METHOD)(PAYLOAD, timeout=20)


def serve(name):
    class TcpEcho(socketserver.StreamRequestHandler):
        def handle(self):
            self.wfile.write(name + self.rfile.read())

    class HttpName(http.server.BaseHTTPRequestHandler):
        def do_POST(self):
            self.rfile.read(int(self.headers["Content-Length"] or 0))
            self.send_response(200)
            self.send_header("Content-Length", str(len(name)))
            self.end_headers()
            self.wfile.write(name)

        do_GET = do_POST

    socketserver.TCPServer.allow_reuse_address = True
    for port, handler in ((PORTS["tcp"], TcpEcho), (PORTS["http"], HttpName)):
        threading.Thread(target=socketserver.ThreadingTCPServer(("127.0.0.1", port), handler).serve_forever).start()
    methods = {
        "test.Echo": {"Call": lambda request, _: name + request},
        # A HealthCheckResponse with the status SERVING.
        "grpc.health.v1.Health": {"Check": lambda *_: b"\x08\x01"},
    }
    server = grpc.server(concurrent.futures.ThreadPoolExecutor())
    for service, functions in methods.items():
        handlers = {method: grpc.unary_unary_rpc_method_handler(function) for method, function in functions.items()}
        server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler(service, handlers)])
    server.add_insecure_port(f"127.0.0.1:{PORTS['grpc']}")
    server.start()
    server.wait_for_termination()


if __name__ == "__main__":
    serve(sys.argv[1].encode())
