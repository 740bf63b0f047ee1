"""Waits for a result. `wanted` is that result, or a function that recognizes it; by default any true value."""

import asyncio
import os
import time
from collections.abc import Awaitable, Callable
from typing import Any

SOON = int(os.environ.get("WEFT_SOON", "60"))
"""Seconds that a change may take on a slow machine; it takes milliseconds. `WEFT_SOON` makes a failing test end sooner."""
INTERVAL = 0.1


class WaitTimeout(RuntimeError):
    def __init__(self, what: str, seconds: float, result: Any) -> None:
        super().__init__(f"no {what} within {seconds} s; the last result is {result!r}")
        self.result = result


def is_wanted(result: Any, wanted: Any) -> bool:
    return bool(wanted(result)) if callable(wanted) else result == wanted


def until(probe: Callable[[], Any], wanted: Any = bool, seconds: float = SOON) -> Any:
    """Repeats until the result is as wanted, and returns it. Raises when the time is over."""
    end = time.monotonic() + seconds
    while not is_wanted(result := probe(), wanted):
        if time.monotonic() >= end:
            raise WaitTimeout(describe(wanted), seconds, result)
        time.sleep(INTERVAL)
    return result


async def until_async(
    probe: Callable[[], Awaitable[Any]], wanted: Any = bool, seconds: float = SOON, what: str = ""
) -> Any:
    """`until` for tests that keep a load running meanwhile."""
    end = time.monotonic() + seconds
    while not is_wanted(result := await probe(), wanted):
        if time.monotonic() >= end:
            raise WaitTimeout(what or describe(wanted), seconds, result)
        await asyncio.sleep(2 * INTERVAL)
    return result


async def reach(what: str, probe: Callable[[], Awaitable[Any]], wanted: Any = bool) -> Any:
    """Like `until_async`, but with twice the time."""
    return await until_async(probe, wanted, 2 * SOON, what)


def last_result(probe: Callable[[], Any], wanted: Any = bool, seconds: float = SOON) -> Any:
    """Like `until`, but returns the last result when the time is over. Only for a caller that checks the result itself."""
    try:
        return until(probe, wanted, seconds)
    except WaitTimeout as timeout:
        return timeout.result


async def last_result_async(probe: Callable[[], Awaitable[Any]], wanted: Any = bool, seconds: float = SOON) -> Any:
    """`last_result` for tests that keep a load running meanwhile."""
    try:
        return await until_async(probe, wanted, seconds)
    except WaitTimeout as timeout:
        return timeout.result


def describe(wanted: Any) -> str:
    return "matching result" if callable(wanted) else f"result {wanted!r}"
