"""TCP on plain sockets, which read only on demand and distinguish EOF from a reset."""

import asyncio
import contextlib
import socket
import struct


class TcpEnd:
    def __init__(self, sock):
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.socket, self.has_ended = sock, False

    async def send(self, data):
        await asyncio.get_running_loop().sock_sendall(self.socket, data)

    async def finish(self, _value=None):
        self.socket.shutdown(socket.SHUT_WR)

    async def reset(self):
        await self.crash(with_reset=True)

    async def crash(self, with_reset=False):
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", with_reset, 0))
        await self.close()

    async def read(self):
        try:
            data = await asyncio.get_running_loop().sock_recv(self.socket, 1 << 17)
        except OSError:
            return "connection reset"
        self.has_ended = not data
        return data or "end"

    async def read_abort(self):
        if not self.has_ended:
            return await self.read()
        # After a half-close, only a failed write reveals that the peer is gone.
        with contextlib.suppress(ConnectionError):
            while True:
                await self.send(b".")
                await asyncio.sleep(0.01)
        return "writes fail"

    async def close(self):
        self.socket.close()


async def connect(address, _head=None):
    sock = socket.socket()
    sock.setblocking(False)
    await asyncio.get_running_loop().sock_connect(sock, address)
    return TcpEnd(sock)


async def serve(listener, accept):
    listener.setblocking(False)
    async with asyncio.TaskGroup() as connections:
        while True:
            sock, _ = await asyncio.get_running_loop().sock_accept(listener)
            connections.create_task(accept(TcpEnd(sock)))


async def cancel(*tasks):
    """Cancels tasks and waits for them. Call this before closing their socket, whose descriptor may be reused."""
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
