"""Runs in a pod or on the machine. Reads DNS lookups and calls as JSON, and prints their results as JSON."""

import asyncio
import json
import sys

from ...compose.stub import FAMILIES, SILENCE_SECONDS, StubClient

# Calls run sequentially, but the next call starts after this delay so that dropped packets do not block it.
NEXT_CALL_SECONDS = 0.2


async def repeat(client, call, endpoints, attempts):
    """Repeats a call until every endpoint has responded, a call times out, or `attempts` is reached."""
    results, answered = [], set()
    while len(results) < attempts and len(answered) < endpoints:
        result = await client.call(*call)
        results.append(result)
        if isinstance(result, dict):
            answered.add(result["container"])
        elif result in ("timeout", "accepted, then timeout", "no answer"):
            break
    return results


async def main():
    client, request, calls = StubClient(SILENCE_SECONDS), json.load(sys.stdin), []
    names = {name: [await client.look_up(name, family) for family in FAMILIES.values()] for name in request["names"]}
    for call in request["calls"]:
        calls.append(asyncio.create_task(repeat(client, **call)))
        await asyncio.wait(calls[-1:], timeout=NEXT_CALL_SECONDS)
    print(json.dumps({"names": names, "calls": await asyncio.gather(*calls)}))


asyncio.run(main())
