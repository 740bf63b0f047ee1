"""Polls a function until it returns the wanted result.

`wanted` is either the expected value or a predicate. By default, any truthy value is accepted.
"""

import asyncio
import os
import time
from collections.abc import Awaitable, Callable
from typing import Any

SOON = int(os.environ.get("WEFT_SOON", "60"))
"""Default timeout in seconds, generous for slow machines. Lower `WEFT_SOON` to make a failing test end sooner."""
INTERVAL = 0.1


class WaitTimeout(RuntimeError):
    def __init__(self, what: str, seconds: float, result: Any) -> None:
        super().__init__(f"no {what} within {seconds} s; the last result is {result!r}")
        self.result = result


def is_wanted(result: Any, wanted: Any) -> bool:
    return bool(wanted(result)) if callable(wanted) else result == wanted


def until(probe: Callable[[], Any], wanted: Any = bool, seconds: float = SOON) -> Any:
    """Calls `probe` until its result matches `wanted`, and returns that result. Raises on timeout."""
    end = time.monotonic() + seconds
    while not is_wanted(result := probe(), wanted):
        if time.monotonic() >= end:
            raise WaitTimeout(describe(wanted), seconds, result)
        time.sleep(INTERVAL)
    return result


async def until_async(
    probe: Callable[[], Awaitable[Any]], wanted: Any = bool, seconds: float = SOON, what: str = ""
) -> Any:
    """Async version of `until`, for tests that generate load while they wait."""
    end = time.monotonic() + seconds
    while not is_wanted(result := await probe(), wanted):
        if time.monotonic() >= end:
            raise WaitTimeout(what or describe(wanted), seconds, result)
        await asyncio.sleep(2 * INTERVAL)
    return result


async def reach(what: str, probe: Callable[[], Awaitable[Any]], wanted: Any = bool) -> Any:
    """Like `until_async`, but with twice the default timeout."""
    return await until_async(probe, wanted, 2 * SOON, what)


def last_result(probe: Callable[[], Any], wanted: Any = bool, seconds: float = SOON) -> Any:
    """Like `until`, but returns the last result on timeout. The caller must check the result."""
    try:
        return until(probe, wanted, seconds)
    except WaitTimeout as timeout:
        return timeout.result


async def last_result_async(probe: Callable[[], Awaitable[Any]], wanted: Any = bool, seconds: float = SOON) -> Any:
    """Async version of `last_result`, for tests that generate load while they wait."""
    try:
        return await until_async(probe, wanted, seconds)
    except WaitTimeout as timeout:
        return timeout.result


def describe(wanted: Any) -> str:
    return "matching result" if callable(wanted) else f"result {wanted!r}"
