"""Small test applications, each with a fixed behaviour, and helpers that send requests to them."""

import asyncio
import contextlib

HEAD_BYTES_MAX = 64 * 1024


def answers(status=200, delay=0.0, health=200, health_delay=0.0):
    """Returns an HTTP/1.1 handler. The status and delay of the health check path `/health` are set separately."""

    async def serve(reader, writer):
        while head := await read_head(reader):
            is_check = head.startswith(b"GET /health ")
            await asyncio.sleep(health_delay if is_check else delay)
            code = health if is_check else status
            writer.write(b"HTTP/1.1 %d Answer\r\nContent-Length: 3\r\n\r\nyes" % code)
            await writer.drain()

    return serve


async def accepts(reader, _writer):
    """Accepts connections, and does nothing with them."""
    await reader.read()


async def closes(reader, _writer):
    """Reads a request and closes the connection without a response, like an application that has crashed."""
    await read_head(reader)


async def expects_tls(reader, writer):
    """Responds to plain text with a TLS alert, and closes the connection."""
    await reader.read(1)
    writer.write(b"\x15\x03\x03\x00\x02\x02\x46")
    await writer.drain()


async def speaks_resp(reader, writer):
    """Responds to every line with a Redis error."""
    while await reader.readline():
        writer.write(b"-ERR unknown command\r\n")
        await writer.drain()


async def read_head(reader):
    """Returns the head of the next request, or empty bytes at the end of the connection."""
    try:
        return await reader.readuntil(b"\r\n\r\n")
    except asyncio.IncompleteReadError:
        return b""


async def start(behaviour, address, port, tls=None):
    """Starts an application and returns its server, which the caller closes. `tls` is an optional SSL context."""
    # Holds a reference to each task, because asyncio may garbage-collect a task that has none.
    connections = set()

    async def serve(reader, writer):
        # Checks and proxies may close their connection at any time.
        with contextlib.closing(writer), contextlib.suppress(ConnectionError, asyncio.LimitOverrunError):
            await behaviour(reader, writer)

    def accept(reader, writer):
        connection = asyncio.create_task(serve(reader, writer))
        connections.add(connection)
        connection.add_done_callback(connections.discard)

    return await asyncio.start_server(accept, address, port, limit=HEAD_BYTES_MAX, ssl=tls)


def request(line, headers, host="shop"):
    """Returns an HTTP request without a body. `line` is the method and the path, such as `GET /`."""
    fields = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
    return f"{line} HTTP/1.1\r\nHost: {host}\r\n{fields}\r\n".encode()


async def send(address, port, payload, seconds):
    """Sends a request and returns the response status, or 0 if no response arrives within `seconds`."""
    with contextlib.suppress(OSError, TimeoutError, asyncio.LimitOverrunError, ValueError):
        async with asyncio.timeout(seconds):
            reader, writer = await asyncio.open_connection(address, port)
            try:
                writer.write(payload)
                _, status, *_ = (await read_head(reader)).split(b" ")
                return int(status)
            finally:
                writer.close()
    return 0
