"""A test application that runs as a separate process, so that it can be stopped.

    python3 -m … PORT STATUS SECONDS BODY

Paths under `/v2` return 404, and `/report` takes one second.
"""

import asyncio
import sys

from ..harness.applications import read_head, start


async def main(port, status, delay, body):
    async def serve(reader, writer):
        while head := await read_head(reader):
            await asyncio.sleep(1 if head.startswith(b"GET /report ") else float(delay))
            code = 404 if head.startswith(b"GET /v2") else status
            writer.write(f"HTTP/1.1 {code} Answer\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode())
            await writer.drain()

    listener = await start(serve, "127.0.0.1", int(port))
    await listener.serve_forever()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
