"""Checks that the `:scheme` that an HTTP/2 service receives matches its own connection, with weft and with Envoy."""

import importlib
import socketserver
import ssl
import threading

from ..clients.mesh_requests import library
from ..clients.mesh_xds import rejected, sidecar
from .filters import ADDRESS
from .tools import HTTP, certificate, envoy_gateway, gateway, gateway_token, send


def h2_library():
    h2 = library("h2", "h2==4.4.1")
    for module in ("config", "connection", "events"):
        importlib.import_module(f"h2.{module}")
    return h2


def serve_http2(part, port, tls=None):
    """Starts an HTTP/2 server that returns each request's scheme in the response header `scheme`."""
    h2 = h2_library()

    def handle(socket, *_):
        socket = tls.wrap_socket(socket, server_side=True) if tls else socket
        connection = h2.connection.H2Connection(h2.config.H2Configuration(client_side=False))
        connection.initiate_connection()
        while received := socket.recv(65536):
            for event in connection.receive_data(received):
                if isinstance(event, h2.events.RequestReceived):
                    connection.send_headers(
                        event.stream_id,
                        [(":status", "200"), ("scheme", dict(event.headers)[b":scheme"])],
                        end_stream=True,
                    )
            socket.sendall(connection.data_to_send())

    server = part.stack.enter_context(socketserver.ThreadingTCPServer((ADDRESS, port), handle))
    server.daemon_threads, server.handle_error = True, lambda *_: None
    threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
    part.stack.callback(server.shutdown)


def schemes(part):
    agent = part.agent(part.weft, ADDRESS)
    agent.put("/config", HTTP | {"Config": {"protocol": "http2"}})
    files, tls = certificate(part, "bank.example", is_authority=False), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(*files)
    tls.set_alpn_protocols(["h2"])
    serve_http2(part, 9001)
    serve_http2(part, 9002, tls)
    serve_http2(part, 9003)
    for name in ("bank", "bank-by-envoy"):
        agent.service(name, 9002)
        agent.put(
            "/config",
            {
                "Kind": "terminating-gateway",
                "Name": f"to-{name}",
                "Services": [{"Name": name, "CAFile": files[0], "SNI": "bank.example"}],
            },
        )
    gateway(agent, "terminating", "to-bank", 8444, "bank")
    token = gateway_token(agent, "to-bank-by-envoy", "bank-by-envoy")
    envoy_gateway(part, agent, "terminating", "to-bank-by-envoy", 19002, token, "-register", f"-address={ADDRESS}:8445")
    agent.service("shop", 9001, 21001)
    agent.service("shop-by-envoy", 9003, 21002)
    sidecar(part, agent, "shop-by-envoy", 19001)
    expected = {"bank": "https", "bank-by-envoy": "https", "shop": "http", "shop-by-envoy": "http"}
    ports = {name: 9300 + number for number, name in enumerate(expected)}
    agent.service("caller", 1, 21010, ports)
    for name, scheme in expected.items():
        part.soon(
            f"{name} gets the scheme {scheme}",
            lambda name=name: send(ADDRESS, ports[name]).headers.get("scheme"),
            scheme,
        )
    part.report.check("Envoy has refused nothing", rejected(agent), [])
