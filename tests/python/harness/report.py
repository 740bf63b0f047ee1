"""Prints and counts the results of checks."""

import atexit
from collections.abc import Callable

from .wait import SOON, last_result


class Report:
    """Prints one line per check, and counts the failed checks in `failed`."""

    def __init__(self, program: str) -> None:
        self.program = program
        self.failed = 0

    def check(self, name: str, got: object, wanted: object) -> None:
        if got == wanted:
            print(f"ok    {self.program}: {name}", flush=True)
        else:
            self.failed += 1
            line = f"FAIL  {self.program}: {name}: got {got!r}, wanted {wanted!r}"
            print(line, flush=True)
            # Repeat the failure at exit, because logs are printed after it and CI keeps only the end of the
            # output.
            atexit.register(print, line)

    def soon(self, name: str, probe: Callable[[], object], wanted: object) -> None:
        """Checks that `probe` returns `wanted` before the timeout."""
        self.check(name, last_result(probe, wanted), wanted)


class TextChecks:
    """Base class for scenarios that check whether the output of a command contains a text."""

    report: Report

    def now(self, name: str, got: object, text: str) -> None:
        """Checks that `got` contains `text`."""
        self.report.check(name, text if text in str(got) else got, text)

    def soon(self, name: str, probe: Callable[[], object], text: str, seconds: float | None = None) -> None:
        """Checks that the result of `probe` contains `text` before the timeout."""
        self.now(name, last_result(probe, lambda got: text in str(got), seconds or SOON), text)
