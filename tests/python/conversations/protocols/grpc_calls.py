"""Streaming gRPC calls with grpcio.

grpcio does not expose its sockets, so connections pass through a relay, which is closed to simulate a crash.
"""

import asyncio
import contextlib
import socket

import grpc

from . import tcp
from .heads import HEADERS, PATH, TRAILERS, summary

# Disabling BDP probes keeps the flow-control windows small, so that a paused reader soon blocks its sender.
OPTIONS = [
    ("grpc.http2.bdp_probe", 0),
    ("grpc.enable_retries", 0),
    ("grpc.enable_http_proxy", 0),
    ("grpc.use_local_subchannel_pool", 1),
]
DETAILS = "100 % déjà vu"


class TcpRelay:
    def __init__(self, *connections):
        self.connections = connections
        self.tasks = [asyncio.create_task(self.copy(*pair)) for pair in (connections, connections[::-1])]

    @staticmethod
    async def copy(source, destination):
        with contextlib.suppress(OSError):
            while isinstance(data := await source.read(), bytes):
                await destination.send(data)
            await destination.finish()

    async def crash(self, with_reset=False):
        await tcp.cancel(*self.tasks)
        for connection in self.connections:
            with contextlib.suppress(OSError):
                await connection.crash(with_reset)


@contextlib.contextmanager
def connection_errors():
    try:
        yield
    except (grpc.RpcError, grpc.aio.BaseError, asyncio.InvalidStateError) as error:
        raise ConnectionError from error


class GrpcClientEnd:
    def __init__(self, channel, call, relay):
        self.channel, self.call, self.relay, self.crash = channel, call, relay, relay.crash
        self.has_head = False

    async def open_another(self, _head):
        return GrpcClientEnd(self.channel, self.channel.stream_stream(PATH)(metadata=HEADERS), self.relay)

    async def send(self, data):
        with connection_errors():
            await self.call.write(data)

    async def finish(self, _value):
        await self.call.done_writing()

    async def reset(self):
        self.call.cancel()

    async def read(self):
        if not self.has_head:
            self.has_head = True
            if metadata := await self.call.initial_metadata():
                return summary("status 200", metadata)
        with contextlib.suppress(grpc.RpcError):
            if (message := await self.call.read()) is not grpc.aio.EOF:
                return message
        # Ignore any other details: they are error texts from grpcio or a proxy, and may differ between paths.
        details = " with the server's details" if await self.call.details() == DETAILS else ""
        return summary(f"end {(await self.call.code()).name}{details}", await self.call.trailing_metadata())

    async def read_abort(self):
        return await self.read()

    async def close(self):
        await self.channel.close()
        await self.crash()


class GrpcServerEnd:
    def __init__(self, context, relay):
        self.context, self.crash = context, relay.crash
        self.request = summary("call", context.invocation_metadata())
        self.finished, self.cancelled = asyncio.Event(), asyncio.Event()

    async def respond(self, _head):
        with connection_errors():
            await self.context.send_initial_metadata(HEADERS)

    async def send(self, data):
        with connection_errors():
            await self.context.write(data)

    async def finish(self, status):
        self.context.set_code(grpc.StatusCode[status])
        self.context.set_details(DETAILS)
        self.context.set_trailing_metadata(TRAILERS)
        self.finished.set()

    async def read(self):
        message = await self.context.read()
        return "end" if message is grpc.aio.EOF else message

    async def read_abort(self):
        await self.cancelled.wait()
        return "cancelled"

    async def close(self):
        self.finished.set()


async def connect(address, _head):
    connection = await tcp.connect(address)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.setblocking(False)
        channel = grpc.aio.insecure_channel(f"ipv4:127.0.0.1:{listener.getsockname()[1]}", OPTIONS)
        call = channel.stream_stream(PATH)(metadata=HEADERS)
        sock, _ = await asyncio.get_running_loop().sock_accept(listener)
    end = GrpcClientEnd(channel, call, TcpRelay(connection, tcp.TcpEnd(sock)))
    with connection_errors():
        await call.wait_for_connection()
    return end


async def serve(listener, accept):
    relays = {}

    async def serve_call(_requests, context):
        end = GrpcServerEnd(context, relays[context.peer()])
        try:
            await accept(end)
            await end.finished.wait()
        except asyncio.CancelledError:
            end.cancelled.set()
            raise

    async def serve_connection(connection):
        inner = await tcp.connect(("127.0.0.1", port))
        relay = relays[f"ipv4:127.0.0.1:{inner.socket.getsockname()[1]}"] = TcpRelay(connection, inner)
        await asyncio.wait(relay.tasks)
        await relay.crash()

    _, service, method = PATH.split("/")
    handler = grpc.method_handlers_generic_handler(service, {method: grpc.stream_stream_rpc_method_handler(serve_call)})
    server = grpc.aio.server(handlers=[handler], options=OPTIONS)
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    try:
        await tcp.serve(listener, serve_connection)
    finally:
        await server.stop(None)
