"""A server of one protocol, and the path by which its clients reach it."""

import asyncio
import contextlib
import socket

from .protocols import MODULES


class ServiceRoute:
    """Each route has a service of its own, so that its crashes and its counts affect no other."""

    def __init__(self, number, protocol, path, group):
        self.protocol, self.path, self.group = protocol, path, group
        self.service = f"{group}-{protocol}-{path}"
        self.port, self.sidecar_port = 9_000 + number, 21_000 + number
        self.entry = ("127.0.0.1", self.port if path == "direct" else 10_000 + number)
        self.opening, self.accepted = asyncio.Lock(), None
        # Streams that reached the server although no client has opened one.
        self.repeated = []

    def serve(self):
        """Listens at once, and returns the task of the server."""
        listener = socket.create_server(("127.0.0.1", self.port))
        return asyncio.create_task(MODULES[self.protocol].serve(listener, self.accept))

    @contextlib.asynccontextmanager
    async def expecting_stream(self):
        """A future for the server's end of the next stream. One opens at a time, because TCP has no header to identify it."""
        async with self.opening:
            self.accepted = asyncio.get_running_loop().create_future()
            yield self.accepted

    async def accept(self, end):
        if self.accepted and not self.accepted.done():
            self.accepted.set_result(end)
            return
        # A proxy has repeated a request after a crash. It crashes the server again.
        self.repeated.append(getattr(end, "request", "connection"))
        await end.crash()
        await end.close()
