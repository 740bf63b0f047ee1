"""Clients that call all the time, and remember how each call has ended."""

import asyncio
import socket
import ssl
import threading
import time

from ..harness.applications import read_head, request

INTERVAL, PATIENCE = 0.25, 1.5


class Client:
    """Makes a call four times a second, from a machine or, without one, from outside."""

    def __init__(self, machine, call):
        self.results = []
        threading.Thread(target=self.run, args=(machine, call), daemon=True).start()

    def run(self, machine, call):
        if machine:
            machine.enter()
        asyncio.run(self.keep_calling(call))

    async def keep_calling(self, call):
        async with asyncio.TaskGroup() as calls:
            while True:
                calls.create_task(self.call_once(call))
                await asyncio.sleep(INTERVAL)

    async def call_once(self, call):
        began = time.monotonic()
        try:
            is_success = await asyncio.wait_for(call(), PATIENCE)
        except (OSError, TimeoutError):
            is_success = False
        self.results.append((began, is_success))

    def failed_part(self, since):
        """Of the calls that began after `since`, and long enough ago to have ended. None: there is no such call yet."""
        until = time.monotonic() - PATIENCE
        results = [is_success for began, is_success in self.results if since <= began <= until]
        return results.count(False) / len(results) if results else None

    def is_well(self, seconds=2):
        return self.failed_part(time.monotonic() - PATIENCE - seconds) == 0


def http(address, port, host="shop", authority=None):
    """A call that succeeds with status 200. `authority`: the file of the CA, for HTTPS."""
    tls = {"ssl": ssl.create_default_context(cafile=authority), "server_hostname": host} if authority else {}

    async def call():
        reader, writer = await asyncio.open_connection(address, port, **tls)
        try:
            writer.write(request("GET /", {}, host))
            return (await read_head(reader)).startswith(b"HTTP/1.1 200") and await reader.read(3) == b"yes"
        finally:
            writer.close()

    return call


def dns(address, name):
    """A query that succeeds with an address."""
    labels = b"".join(bytes([len(label)]) + label.encode() for label in name.split("."))
    query = b"\0\1\1\0\0\1\0\0\0\0\0\0" + labels + b"\0\0\1\0\1"

    async def call():
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as sock:
            sock.connect((address, 8600))
            sock.send(query)
            return (await asyncio.get_running_loop().sock_recv(sock, 512))[6:8] != b"\0\0"

    return call
