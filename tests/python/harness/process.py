"""Runs programs that write to a log file and are killed when the test ends."""

import os
import pathlib
import subprocess
from collections.abc import Sequence
from typing import Any, Self

LOG_LINES = 25


class Program:
    """A running program, whose output is appended to a log. As a context manager, it is killed at the end of the block."""

    def __init__(self, arguments: Sequence[str | os.PathLike[str]], log: pathlib.Path, **options: Any) -> None:
        """Starts the program. `options` are passed to `subprocess.Popen`."""
        self.log = log
        with open(log, "a") as output:
            self.process = subprocess.Popen(
                arguments, stdin=subprocess.DEVNULL, stdout=output, stderr=output, **options
            )

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def tail(self) -> str:
        return tail(self.log)


def tail(log: pathlib.Path) -> str:
    return "".join(log.read_text(errors="replace").splitlines(keepends=True)[-LOG_LINES:])


def print_logs(folder: pathlib.Path) -> None:
    """Prints the end of each log in `folder`. Tests call this after a failure."""
    for log in sorted(folder.glob("*.log")):
        print(f"--- {log.name}\n{tail(log)}")
