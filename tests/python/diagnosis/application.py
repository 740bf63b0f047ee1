"""An application as a process of its own, so that it can be stopped: python3 -m … PORT STATUS SECONDS"""

import asyncio
import sys

from ..harness.applications import answers, start


async def main(port, status, delay):
    listener = await start(answers(int(status), float(delay)), "127.0.0.1", int(port))
    await listener.serve_forever()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
