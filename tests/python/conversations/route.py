"""A server of one protocol, and the path by which its clients reach it."""

import asyncio
import contextlib
import socket

from .protocols import MODULES


class ServiceRoute:
    """A server and its path. Each route has its own service, so that crashes and metrics are isolated."""

    def __init__(self, number, protocol, path, group):
        self.protocol, self.path, self.group = protocol, path, group
        self.service = f"{group}-{protocol}-{path}"
        self.port, self.sidecar_port = 9_000 + number, 21_000 + number
        self.entry = ("127.0.0.1", self.port if path == "direct" else 10_000 + number)
        self.opening, self.accepted = asyncio.Lock(), None
        # Streams that reached the server although no client opened them, such as a proxy's retries.
        self.repeated = []

    def serve(self):
        """Binds the port immediately and returns the server's task."""
        listener = socket.create_server(("127.0.0.1", self.port))
        return asyncio.create_task(MODULES[self.protocol].serve(listener, self.accept))

    @contextlib.asynccontextmanager
    async def expecting_stream(self):
        """Yields a future for the server's end of the next stream.

        Streams open one at a time, because plain TCP has no header that could identify a stream.
        """
        async with self.opening:
            self.accepted = asyncio.get_running_loop().create_future()
            yield self.accepted

    async def accept(self, end):
        if self.accepted and not self.accepted.done():
            self.accepted.set_result(end)
            return
        # A proxy has retried a request after a crash. Record the retry and crash again.
        self.repeated.append(getattr(end, "request", "connection"))
        await end.crash()
        await end.close()
