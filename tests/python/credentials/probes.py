"""Probes that each present one credential at one port. A probe returns an `Observation` and never retries."""

import http.client
import socket
import ssl
import struct
from typing import NamedTuple

from .model import ACCEPTED, REFUSED, Verdict

SERVER_PORT, HTTP_PORT, HTTPS_PORT, DNS_PORT, PROXY_PORT = 8300, 8500, 8501, 8600, 21000
# The first byte that a client agent sends to the server port.
AGENT_PROTOCOL = b"\x03"
# The response of the application behind db's proxy.
DB_REPLY = b"rows\n"
TIMEOUT_SECONDS = 10
# Errors that indicate that the peer has rejected the certificate.
CLOSED = (ssl.SSLError, ConnectionResetError, BrokenPipeError)


class Observation(NamedTuple):
    # None if the probe was inconclusive, for example because the port is closed. That never counts as a refusal.
    verdict: Verdict | None
    detail: str = ""

    def __str__(self):
        return f"{self.verdict or 'no decision'} ({self.detail})" if self.detail else str(self.verdict)


def client_context(file):
    """Returns a TLS context that presents the chain and key in `file`.

    The context trusts any peer, so that only the peer can fail the handshake.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.load_cert_chain(file)
    return context


def greet(context, address, datacenter, node):
    """Connects to the server port as the client agent `node`, and sends an `AgentGreeting` (see `agents.proto`)."""

    def exchange(stream):
        greeting = encode_text(1, datacenter) + encode_text(2, node)
        stream.sendall(AGENT_PROTOCOL + struct.pack(">I", len(greeting)) + greeting)
        with stream.makefile("rb") as reader:
            length = reader.read(4)
            if not length:
                return Observation(REFUSED, "closed without a welcome")
            welcome = decode_texts(reader.read(int.from_bytes(length)))
        error, reason = welcome.get(1), welcome.get(2)
        return Observation(REFUSED, f"{reason}: {error}") if error else Observation(ACCEPTED)

    return over_tls(context, (address, SERVER_PORT), exchange)


def call_https(context, address):
    def exchange(stream):
        stream.sendall(b"GET /v1/status/leader HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
        with http.client.HTTPResponse(stream) as response:
            response.begin()
            return by_status(response)

    return over_tls(context, (address, HTTPS_PORT), exchange)


def call_db(context, address):
    def exchange(stream):
        stream.sendall(b"query\n")
        with stream.makefile("rb") as reader:
            reply = reader.readline()
        return Observation({DB_REPLY: ACCEPTED, b"": REFUSED}.get(reply), f"reply {reply!r}")

    return over_tls(context, (address, PROXY_PORT), exchange)


def read_own_token(secret, address):
    connection = http.client.HTTPConnection(address, HTTP_PORT, timeout=TIMEOUT_SECONDS)
    try:
        connection.request("GET", "/v1/acl/token/self", headers={"X-Consul-Token": secret})
        return by_status(connection.getresponse())
    except OSError as error:
        return Observation(None, str(error))
    finally:
        connection.close()


def find_join_token(identifier, api):
    listing = api.try_get("/operator/join-tokens")
    if listing is None:
        return Observation(None, "no listing")
    status = next((token["Status"] for token in listing if token["ID"] == identifier), "not listed")
    return Observation(ACCEPTED if status == "open" else REFUSED, status)


def resolve_servers(address, datacenter):
    """Resolves a datacenter's servers through an agent's DNS, which exercises the agent's token."""
    labels = b"".join(bytes([len(label)]) + label.encode() for label in ("consul", "service", datacenter, "consul", ""))
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as udp:
        udp.settimeout(TIMEOUT_SECONDS)
        try:
            udp.connect((address, DNS_PORT))
            # One question, of type A and class IN.
            udp.send(struct.pack(">6H", 1, 0, 1, 0, 0, 0) + labels + struct.pack(">2H", 1, 1))
            _, flags, _, answers = struct.unpack_from(">4H", udp.recv(4096))
        except OSError as error:
            return Observation(None, str(error))
    return Observation(ACCEPTED if answers else None, f"response code {flags & 15}, {answers} records")


def over_tls(context, address, exchange):
    try:
        with socket.create_connection(address, TIMEOUT_SECONDS) as tcp:
            tcp.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            with context.wrap_socket(tcp) as stream:
                return exchange(stream)
    except CLOSED as error:
        return Observation(REFUSED, str(error))
    except OSError as error:
        return Observation(None, str(error))


def by_status(response):
    body = response.read().decode()
    if response.status == 200:
        return Observation(ACCEPTED)
    return Observation(REFUSED if response.status == 403 else None, f"{response.status} {body.strip()}")


def encode_text(number, text):
    """Encodes a protobuf string field. The text must be shorter than 128 bytes."""
    return bytes([number << 3 | 2, len(text)]) + text.encode()


def decode_texts(message):
    """Returns the string fields of a protobuf message, keyed by field number. Skips varint fields."""
    data, texts = iter(message), {}

    def varint(first):
        return first if first < 0x80 else (first & 0x7F) | varint(next(data)) << 7

    for first in data:
        key, value = varint(first), varint(next(data))
        if key & 7 == 2:
            texts[key >> 3] = bytes(next(data) for _ in range(value)).decode(errors="replace")
    return texts
