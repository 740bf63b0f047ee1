#!/usr/bin/python3 -S
"""Implements every server and client of the Compose test. It runs in the image `stub`.

    stub serve [KIND:[ADDRESS:]PORT...]    listens until stopped; by default on all IPv4 and IPv6 addresses
    stub call KIND HOST PORT               makes one call and prints the result; fails without a response
    stub wait HOST PORT                    retries until it connects, and prints the result of each attempt
    stub probe                             reads lookups and calls as JSON, and prints their results as JSON

KIND is tcp, greet (TCP in which the server sends first), http or udp. `call` also supports ping. udp:53 is also
a DNS server, which resolves only DNS_NAMES. A response identifies its container by $STUB_NAME or by the mount
namespace, because containers can share a hostname.
"""

import asyncio
import contextlib
import errno
import functools
import json
import os
import resource
import signal
import socket
import struct
import sys
import time

OUTSIDE_NAME, OUTSIDE_ADDRESS = "outside.test", "192.0.2.2"
# The second name is in the agent's domain, to simulate a project that runs its own Consul.
DNS_NAMES = (OUTSIDE_NAME, "outside.service.consul")
REQUEST = b"probe\n"
FAMILIES = {"IPv4": socket.AF_INET, "IPv6": socket.AF_INET6}
IP_PKTINFO = 8
# A call counts as dropped after this long without a response. The timer restarts whenever any call makes
# progress, so that a slow machine gets more time.
SILENCE_SECONDS = 4
ANSWER_SECONDS = 30
# Delay between calls. Starting all calls at once would overflow the UDP receive buffers.
CALL_INTERVAL_SECONDS = 0.004
ERRORS = {
    errno.ECONNREFUSED: "refused",
    errno.ECONNRESET: "reset",
    errno.EPIPE: "reset",
    errno.ENETUNREACH: "unreachable",
    errno.EHOSTUNREACH: "unreachable",
    errno.EADDRNOTAVAIL: "unreachable",
}


def family_of(address):
    return socket.AF_INET6 if ":" in address else socket.AF_INET


def answer(local, port, peer):
    return json.dumps(
        {
            "container": os.environ.get("STUB_NAME") or os.readlink("/proc/self/ns/mnt"),
            "local": local,
            "port": port,
            "peer": peer,
        }
    ).encode()


async def answer_stream(kind, reader, writer):
    with contextlib.closing(writer), contextlib.suppress(OSError, EOFError):
        if kind != "greet":
            await reader.readuntil(b"\r\n\r\n" if kind == "http" else REQUEST)
        body = answer(*writer.get_extra_info("sockname")[:2], writer.get_extra_info("peername")[0])
        head = b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: %d\r\n\r\n" % len(body)
        writer.write(head + body if kind == "http" else body)


def answer_datagram(sock):
    request, control, _, peer = sock.recvmsg(2048, 256)
    level, option, info = control[0]
    # Reply from the address that was called, but let the routing table choose the interface.
    local = info[8:12] if sock.family == socket.AF_INET else info[:16]
    source = bytes(4) + local + bytes(4) if sock.family == socket.AF_INET else local + bytes(4)
    body = (
        answer(socket.inet_ntop(sock.family, local), sock.getsockname()[1], peer[0])
        if request == REQUEST
        else answer_dns(request)
    )
    sock.sendmsg([body], [(level, option, source)], 0, peer)


def answer_dns(query):
    question = query[12 : query.index(0, 12) + 5]
    known = question[:-5].lower() in (
        b"".join(bytes([len(part)]) + part for part in name.encode().split(b".")) for name in DNS_NAMES
    )
    count = int(known and question[-4:-2] == b"\0\1")
    record = struct.pack("!HHHIH", 0xC00C, 1, 1, 0, 4) + socket.inet_aton(OUTSIDE_ADDRESS)
    return query[:2] + struct.pack("!5H", 0x8180 if known else 0x8183, 1, count, 0, 0) + question + record * count


async def serve(*listeners):
    for listener in listeners:
        kind, *addresses, port = listener.split(":")
        # Bind IPv4 last, because the test treats that socket as the sign of readiness.
        for address in addresses or ["::", "0.0.0.0"]:
            if kind != "udp":
                await asyncio.start_server(functools.partial(answer_stream, kind), address, int(port), backlog=1024)
                continue
            sock = socket.socket(family_of(address), socket.SOCK_DGRAM)
            if sock.family == socket.AF_INET6:
                sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
                sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO, 1)
            else:
                sock.setsockopt(socket.IPPROTO_IP, IP_PKTINFO, 1)
            sock.bind((address, int(port)))
            asyncio.get_running_loop().add_reader(sock, answer_datagram, sock)
    await asyncio.Future()


class StubClient:
    """Makes calls without retries. A result is a response dictionary, "pong", or an error string."""

    def __init__(self, silence_seconds):
        self.loop = asyncio.get_running_loop()
        self.silence_seconds = silence_seconds
        self.last_event = time.monotonic()

    async def unless_silent(self, operation):
        task = asyncio.ensure_future(operation)
        self.last_event = time.monotonic()
        while not task.done() and (left := self.last_event + self.silence_seconds - time.monotonic()) > 0:
            await asyncio.wait([task], timeout=left)
        if task.cancel():
            await asyncio.wait([task])
            raise TimeoutError
        result = task.result()
        self.last_event = time.monotonic()
        return result

    async def look_up(self, name, family):
        try:
            return sorted({found[4][0] for found in await self.loop.getaddrinfo(name, None, family=family)})
        except socket.gaierror as error:
            return error.strerror

    async def call(self, kind, name, address, port):
        try:
            if kind == "ping":
                return await self.ping(address)
            with socket.socket(family_of(address), socket.SOCK_DGRAM if kind == "udp" else socket.SOCK_STREAM) as sock:
                sock.setblocking(False)
                await self.unless_silent(self.loop.sock_connect(sock, (address, port)))
                if kind == "udp":
                    sock.send(REQUEST)
                    return parse(await self.unless_silent(self.loop.sock_recv(sock, 2048)))
                return await self.exchange(sock, kind, f"[{name}]:{port}" if ":" in name else f"{name}:{port}")
        except OSError as error:
            # The kernel rate-limits ICMP errors, so only some callers receive one. Treat errors and timeouts
            # alike.
            if kind in ("udp", "ping"):
                return "no answer"
            return "timeout" if isinstance(error, TimeoutError) else ERRORS.get(error.errno, str(error))

    async def exchange(self, sock, kind, authority):
        if kind != "greet":
            sock.send(
                f"GET / HTTP/1.1\r\nHost: {authority}\r\nConnection: close\r\n\r\n".encode()
                if kind == "http"
                else REQUEST
            )
        received = b""
        try:
            while part := await asyncio.wait_for(self.loop.sock_recv(sock, 4096), ANSWER_SECONDS):
                received += part
        except TimeoutError:
            return "accepted, then timeout"
        if kind == "http" and received.startswith(b"HTTP/"):
            status = received.split()[1].decode()
            return parse(received.partition(b"\r\n\r\n")[2]) if status == "200" else f"HTTP {status}"
        return parse(received)

    async def ping(self, address):
        protocol, echo = (socket.IPPROTO_ICMPV6, 128) if ":" in address else (socket.IPPROTO_ICMP, 8)
        with socket.socket(family_of(address), socket.SOCK_DGRAM, protocol) as sock:
            sock.setblocking(False)
            sock.connect((address, 0))
            sock.send(bytes([echo]) + bytes(7))
            await self.unless_silent(self.loop.sock_recv(sock, 64))
        return "pong"


def parse(received):
    try:
        return json.loads(received)
    except ValueError:
        return f"unexpected {received[:60]!r}" if received else "closed"


async def probe():
    """Reads a list of [name or address, [[kind, port], ...]], and prints the lookup and call results per entry."""
    client, targets = StubClient(SILENCE_SECONDS), json.load(sys.stdin)

    async def look_up(name):
        return {version: await client.look_up(name, family) for version, family in FAMILIES.items()}

    async def call_one(kind, name, address, port):
        return address, kind, port, await client.call(kind, name, address, port)

    lookups, calls = await asyncio.gather(*(look_up(name) for name, _ in targets)), []
    for (name, ports), found in zip(targets, lookups, strict=True):
        tasks = []
        for address in (address for result in found.values() if isinstance(result, list) for address in result):
            for kind, port in ports:
                tasks.append(asyncio.create_task(call_one(kind, name, address, port)))
                await asyncio.sleep(CALL_INTERVAL_SECONDS)
        calls.append(asyncio.gather(*tasks))
    print(json.dumps(list(zip(lookups, await asyncio.gather(*calls), strict=True))))


async def call(kind, name, port):
    client = StubClient(ANSWER_SECONDS)
    found = await client.look_up(name, socket.AF_INET)
    result = await client.call(kind, name, found[0], int(port)) if isinstance(found, list) else found
    print(json.dumps(result))
    return 0 if isinstance(result, dict) or result == "pong" else 1


async def wait(name, port):
    while True:
        try:
            socket.create_connection((name, int(port)), ANSWER_SECONDS).close()
        except OSError as error:
            print(ERRORS.get(error.errno, error), flush=True)
            await asyncio.sleep(0.2)
        else:
            print("connected")
            return


if __name__ == "__main__":
    # As PID 1 of a container, this process would ignore SIGTERM without a handler.
    signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    sys.exit(asyncio.run({"serve": serve, "call": call, "wait": wait, "probe": probe}[sys.argv[1]](*sys.argv[2:])))
