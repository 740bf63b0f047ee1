"""Clients that call all the time, and remember how each call has ended."""

import contextlib
import itertools
import socket
import ssl
import threading
import time
from http.client import HTTPException, HTTPResponse

from ..harness.applications import request

INTERVAL, PATIENCE = 0.25, 1.5
# From this part of failed calls, a path counts as failing.
FAILING_PART = 0.2
REDIRECTS_MAX = 5


class Client:
    """Makes a call four times a second, from a machine or, without one, from outside. `call` can be replaced."""

    def __init__(self, machine, call):
        self.call, self.results = call, []
        threading.Thread(target=self.run, args=(machine,), daemon=True).start()

    def run(self, machine):
        # New threads inherit the network.
        if machine:
            machine.enter()
        while threading.main_thread().is_alive():
            threading.Thread(target=self.call_once, daemon=True).start()
            time.sleep(INTERVAL)

    def call_once(self):
        began = time.monotonic()
        try:
            is_success = self.call() and time.monotonic() - began <= PATIENCE
        except (OSError, HTTPException):
            is_success = False
        self.results.append((began, is_success))

    def failed_part(self, since):
        """Of the calls that began after `since`, and long enough ago to have ended. None: there is no such call yet."""
        until = time.monotonic() - PATIENCE
        results = [is_success for began, is_success in self.results if since <= began <= until]
        return results.count(False) / len(results) if results else None

    def outages(self, since):
        """The number of series of failed calls, with successes between them."""
        results = [is_success for began, is_success in sorted(self.results) if began >= since]
        return sum(not is_success for is_success, _ in itertools.groupby(results))

    def is_well(self, seconds=2):
        return self.failed_part(time.monotonic() - PATIENCE - seconds) == 0

    def is_failing(self, seconds=2):
        return (self.failed_part(time.monotonic() - PATIENCE - seconds) or 0) >= FAILING_PART


def http(address, port, host="shop", authority=None, headers=None, preface=b""):
    """A call that succeeds with status 200. `authority`: the file of the CA, for HTTPS. `preface` is sent before the handshake.

    After a redirect it sends the same request again, as a browser does in a loop."""
    tls = ssl.create_default_context(cafile=authority) if authority else None

    # The TLS of asyncio does not send an alert when it rejects a certificate. Blocking sockets do, as do browsers and curl.
    def call():
        with contextlib.ExitStack() as stack:
            sock = stack.enter_context(socket.create_connection((address, port), PATIENCE))
            sock.sendall(preface)
            if tls:
                sock = stack.enter_context(tls.wrap_socket(sock, server_hostname=host))
            for _ in range(REDIRECTS_MAX):
                sock.sendall(request("GET /", headers or {}, host))
                with HTTPResponse(sock) as response:
                    response.begin()
                    body = response.read()
                if response.status // 100 != 3:
                    break
            return response.status == 200 and body == b"yes"

    return call


def dns(address, name):
    """A query that succeeds with an address."""
    labels = b"".join(bytes([len(label)]) + label.encode() for label in name.split("."))
    query = b"\0\1\1\0\0\1\0\0\0\0\0\0" + labels + b"\0\0\1\0\1"

    def call():
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
            sock.settimeout(PATIENCE)
            sock.connect((address, 8600))
            sock.send(query)
            return sock.recv(512)[6:8] != b"\0\0"

    return call
