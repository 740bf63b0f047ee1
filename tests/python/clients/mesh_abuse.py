"""Callers that would have a proxy work without end, beside one that only wants its answers.

Each attack comes from an application of the same machine, in HTTP/2 as well as in HTTP/1.1. The proxy has to end it by itself,
to stay as small as it was, and to answer the other one all the while."""

import re
import socket
import struct
import threading
import time

from ..harness import SOON
from .mesh_requests import Web, WebServer

ADDRESS = "127.0.91.5"
PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
DATA, HEADERS, RESET, SETTINGS, PING, CONTINUATION = 0, 1, 3, 4, 6, 9
END_STREAM, END_HEADERS = 1, 4
# GET, http, /, and :authority db, by HPACK's static table.
GET = b"\x82\x86\x84\x41\x02db"
POST = b"\x83\x86\x84\x41\x02db"
HEAD_BYTES = 60 * 1024
ATTACK_BYTES = 64 << 20
GROWN_MIB = 64


def frame(kind, flags, stream, payload=b""):
    return struct.pack(">I", len(payload))[1:] + bytes([kind, flags]) + struct.pack(">I", stream) + payload


def streams():
    """Ids of a client's streams."""
    return range(1, 1 << 31, 2)


def reset_at_once():
    for stream in streams():
        yield frame(HEADERS, END_STREAM | END_HEADERS, stream, GET) + frame(RESET, 0, stream, struct.pack(">I", 8))


def head_without_end():
    yield frame(HEADERS, END_STREAM, 1, GET)
    while True:
        yield frame(CONTINUATION, 0, 1, b"\x00\x01x\x7f\x80\x01" + b"y" * 255)


def nothing_again_and_again():
    yield frame(HEADERS, END_HEADERS, 1, POST)
    while True:
        yield frame(DATA, 0, 1) * 16


def settings_without_end():
    while True:
        yield frame(SETTINGS, 0, 0, struct.pack(">HI", 3, 100)) * 16


def questions_without_end():
    while True:
        yield frame(PING, 0, 0, b"12345678") * 16


def attack(port, frames):
    """Whether the proxy has ended it before it was through."""
    with socket.create_connection((ADDRESS, port), 10) as connection:
        # Who does not listen for so long has ended it, too.
        connection.settimeout(5)
        sent = 0
        try:
            connection.sendall(PREFACE + frame(SETTINGS, 0, 0))
            batch = b""
            for one in frames:
                batch += one
                if len(batch) < 16_384:
                    continue
                connection.sendall(batch)
                sent, batch = sent + len(batch), b""
                if sent > ATTACK_BYTES:
                    return False
        except TimeoutError:
            return True
        except OSError:
            return True


def asked(port, text, patience=10):
    """The first line of the answer."""
    with socket.create_connection((ADDRESS, port), 10) as connection:
        connection.settimeout(patience)
        connection.sendall(text)
        try:
            return connection.recv(64).split(b"\r\n")[0].decode()
        except ConnectionResetError:
            return "reset"


class Bystander(threading.Thread):
    """Asks all the time, and counts what is no answer."""

    def __init__(self, port):
        super().__init__(daemon=True)
        self.port, self.over, self.answers, self.failures = port, threading.Event(), 0, []

    def run(self):
        while not self.over.is_set():
            line = asked(self.port, b"GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n")
            self.answers += 1
            if "200" not in line:
                self.failures.append(line)


def resident(agent):
    """MiB of the process."""
    with open(f"/proc/{agent.process.pid}/status") as status:
        return int(re.search(r"VmRSS:\s+(\d+)", status.read())[1]) / 1024


def abuse(part):
    agent = part.agent(part.weft, ADDRESS)
    for name in ("web", "other"):
        agent.put("/config", {"Kind": "service-defaults", "Name": name, "Protocol": "http"})
    agent.service("web", 9603, 21001)
    agent.service("other", 9604, 21002)
    agent.service("app", 9605, 21003, {"web": 9701, "other": 9702})
    for port in (9603, 9604):
        server = WebServer((ADDRESS, port), Web)
        server.handle_error = lambda *_: None
        threading.Thread(target=server.serve_forever, daemon=True).start()
        part.stack.callback(server.shutdown)
    for port in (9701, 9702):
        part.soon(f"port {port} answers", lambda: agent.call(port), "hello")

    bystander = Bystander(9702)
    bystander.start()
    before = resident(agent)
    for name, frames in [
        ("streams that are reset at once", reset_at_once),
        ("a head without end", head_without_end),
        ("data without content", nothing_again_and_again),
        ("settings", settings_without_end),
        ("pings", questions_without_end),
    ]:
        part.report.check(f"{name}: ended", attack(9701, frames()), True)

    request = b"GET / HTTP/1.1\r\nHost: a\r\nX: %s\r\n\r\n"
    room = HEAD_BYTES - len(request % b"")
    part.report.check("the largest head", asked(9701, request % (b"x" * room)), "HTTP/1.1 200 OK")
    larger = asked(9701, request % (b"x" * (room + 1)))
    part.report.check("one larger by a byte", larger[:12], "HTTP/1.1 431")

    # Each says another byte now and then, and none ever says all.
    slow = [socket.create_connection((ADDRESS, 9701), 10) for _ in range(200)]
    end = time.monotonic() + SOON
    for connection in slow:
        connection.setblocking(False)
        connection.sendall(b"GET / HTTP/1.1\r\n")
    said = set()
    while slow and time.monotonic() < end:
        time.sleep(1)
        for connection in list(slow):
            try:
                answer = connection.recv(64)
                said.add(answer[:12])
                slow.remove(connection)
                connection.close()
            except BlockingIOError:
                connection.send(b"X")
            except OSError:
                slow.remove(connection)
    part.report.check("heads that come byte by byte", (len(slow), said - {b""}), (0, {b"HTTP/1.1 408"}))

    bystander.over.set()
    bystander.join(SOON)
    part.report.check(
        "another service answers all the while", (bystander.failures, bystander.answers > 100), ([], True)
    )
    grown = resident(agent) - before
    part.report.check(f"the agent stays small (+{grown:.0f} MiB)", grown < GROWN_MIB, True)
