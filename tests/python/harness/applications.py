"""Small applications with a behaviour, and requests to them."""

import asyncio
import contextlib

HEAD_BYTES_MAX = 64 * 1024


def answers(status=200, delay=0.0, health=200, health_delay=0.0):
    """An HTTP/1.1 server. `/health`, which checks call, has a status and a delay of its own."""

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
    """Accepts a request, and closes the connection as if it had crashed."""
    await read_head(reader)


async def expects_tls(reader, writer):
    """Answers plain text with the alert of a TLS server, and closes the connection."""
    await reader.read(1)
    writer.write(b"\x15\x03\x03\x00\x02\x02\x46")
    await writer.drain()


async def speaks_resp(reader, writer):
    """Answers like a Redis server, whatever it receives."""
    while await reader.readline():
        writer.write(b"-ERR unknown command\r\n")
        await writer.drain()


async def read_head(reader):
    """The head of the next request; empty at the end of the connection."""
    try:
        return await reader.readuntil(b"\r\n\r\n")
    except asyncio.IncompleteReadError:
        return b""


async def start(behaviour, address, port, tls=None):
    """Starts an application, which ends when the result is closed. `tls`: the context of a server with TLS."""
    # Without a reference, a task may end early.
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
    """An HTTP request without a body. `line`: such as `GET /`."""
    fields = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
    return f"{line} HTTP/1.1\r\nHost: {host}\r\n{fields}\r\n".encode()


async def send(address, port, payload, seconds):
    """Status of the response to a request; 0: there is none in this time."""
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
