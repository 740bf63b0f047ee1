"""Clients that call continuously and record the result of each call."""

import contextlib
import itertools
import socket
import ssl
import threading
import time
from http.client import HTTPException, HTTPResponse

from ..harness.applications import request

INTERVAL, PATIENCE = 0.25, 1.5
# A path counts as failing if at least this fraction of its calls fail.
FAILING_PART = 0.2
REDIRECTS_MAX = 5


class Client:
    """Makes four calls per second from `machine`, or from outside if that is None. `call` can be replaced later."""

    def __init__(self, machine, call):
        self.call, self.results = call, []
        threading.Thread(target=self.run, args=(machine,), daemon=True).start()

    def run(self, machine):
        # The threads started below inherit this thread's network namespace.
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
        """Returns the failed fraction of the calls that began after `since`, or None if there are none yet.

        Ignores calls that are recent enough to still be in flight.
        """
        until = time.monotonic() - PATIENCE
        results = [is_success for began, is_success in self.results if since <= began <= until]
        return results.count(False) / len(results) if results else None

    def outages(self, since):
        """Returns the number of separate runs of consecutive failed calls after `since`."""
        results = [is_success for began, is_success in sorted(self.results) if began >= since]
        return sum(not is_success for is_success, _ in itertools.groupby(results))

    def is_well(self, seconds=2):
        return self.failed_part(time.monotonic() - PATIENCE - seconds) == 0

    def is_failing(self, seconds=2):
        return (self.failed_part(time.monotonic() - PATIENCE - seconds) or 0) >= FAILING_PART


def http(address, port, host="shop", authority=None, headers=None, preface=b""):
    """Returns a function that makes an HTTP call and reports whether it got status 200 and the expected body.

    `authority` is the CA file and enables HTTPS. `preface` is sent before the TLS handshake. After a redirect,
    the function repeats the same request, like a browser in a redirect loop.
    """
    tls = ssl.create_default_context(cafile=authority) if authority else None

    # Use blocking sockets: like browsers and curl, they send a TLS alert when they reject a certificate. asyncio
    # does not.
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
    """Returns a function that makes a DNS query and reports whether the response has an address."""
    labels = b"".join(bytes([len(label)]) + label.encode() for label in name.split("."))
    query = b"\0\1\1\0\0\1\0\0\0\0\0\0" + labels + b"\0\0\1\0\1"

    def call():
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
            sock.settimeout(PATIENCE)
            sock.connect((address, 8600))
            sock.send(query)
            return sock.recv(512)[6:8] != b"\0\0"

    return call
