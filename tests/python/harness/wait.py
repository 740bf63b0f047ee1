"""Waits for a result. `wanted` is that result, or a function that recognizes it; by default any true value."""

import asyncio
import os
import time
from collections.abc import Awaitable, Callable
from typing import Any

SOON = int(os.environ.get("WEFT_SOON", "60"))
"""Seconds that a change may take on a slow machine; it takes milliseconds. `WEFT_SOON` makes a failing test end sooner."""
INTERVAL = 0.1


def is_wanted(result: Any, wanted: Any) -> bool:
    return bool(wanted(result)) if callable(wanted) else result == wanted


def until(probe: Callable[[], Any], wanted: Any = bool, seconds: float = SOON) -> Any:
    """Repeats until the result is as wanted, or the time is over. Returns the last result."""
    end = time.monotonic() + seconds
    while not is_wanted(result := probe(), wanted) and time.monotonic() < end:
        time.sleep(INTERVAL)
    return result


async def until_async(probe: Callable[[], Awaitable[Any]], wanted: Any = bool, seconds: float = SOON) -> Any:
    """`until` for tests that keep a load running meanwhile."""
    end = time.monotonic() + seconds
    while not is_wanted(result := await probe(), wanted) and time.monotonic() < end:
        await asyncio.sleep(2 * INTERVAL)
    return result


async def reach(what: str, probe: Callable[[], Awaitable[Any]], wanted: Any = bool) -> Any:
    """Like `until_async`, but with twice the time, after which the test fails."""
    result = await until_async(probe, wanted, 2 * SOON)
    if not is_wanted(result, wanted):
        raise RuntimeError(f"no {what} within {2 * SOON} s; the last result is {result!r}")
    return result
