"""Results of checks."""

import atexit
from collections.abc import Callable

from .wait import SOON, last_result


class Report:
    """One line per check; `failed` counts those that were not as wanted."""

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
            # Logs follow, and CI services keep only the end of the output.
            atexit.register(print, line)

    def soon(self, name: str, probe: Callable[[], object], wanted: object) -> None:
        """Checks that `probe` returns `wanted` before the timeout."""
        self.check(name, last_result(probe, wanted), wanted)


class TextChecks:
    """Base class for journeys that look for a text in the output of a command."""

    report: Report

    def now(self, name: str, got: object, text: str) -> None:
        """Checks that `got` contains `text`."""
        self.report.check(name, text if text in str(got) else got, text)

    def soon(self, name: str, probe: Callable[[], object], text: str, seconds: float | None = None) -> None:
        """Checks that the result of `probe` contains `text` before the timeout."""
        self.now(name, last_result(probe, lambda got: text in str(got), seconds or SOON), text)
