#!/usr/bin/env python3
"""Runs the Rust tests of the workspace, several programs at a time: most end-to-end tests wait rather than compute.

tools/run_tests.py [--jobs N] [FILTER…]    only test programs whose name contains a FILTER

Cargo runs one test program after the other. This script lets cargo build them, then runs them as cargo would, the slowest
first, and shows the output of those that failed. Each module of the end-to-end tests counts as a program.
"""

import argparse
import json
import os
import subprocess
import sys
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor, as_completed
from pathlib import Path
from typing import NamedTuple

END_TO_END = "end_to_end"
TIMEOUT_SECONDS = 1800
"""Longer than any test program takes; one that hangs must not hide the results of the others."""


class TestProgram(NamedTuple):
    """A test program that cargo has built."""

    name: str
    path: str
    folder: str
    tests: tuple[str, ...] = ()
    """The tests to run; empty: all."""


class TestRun(NamedTuple):
    """The result of a test program."""

    program: TestProgram
    status: int
    seconds: float
    output: str


def build() -> list[TestProgram]:
    """Builds all tests and returns their programs."""
    command = ["cargo", "test", "--workspace", "--tests", "--no-run", "--quiet"]
    command.append("--message-format=json-render-diagnostics")
    built = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=False)
    if built.returncode != 0:
        sys.exit(built.returncode)
    programs = []
    for line in built.stdout.splitlines():
        artifact = json.loads(line)
        if not (artifact.get("executable") and artifact.get("profile", {}).get("test")):
            continue
        folder = str(Path(artifact["manifest_path"]).parent)
        name = f"{Path(folder).name}/{artifact['target']['name']}"
        program = TestProgram(name, artifact["executable"], folder)
        programs += modules(program) if artifact["target"]["name"] == END_TO_END else [program]
    return programs


def modules(program: TestProgram) -> list[TestProgram]:
    """Divides the tests of a program by their top-level modules."""
    listed = subprocess.run([program.path, "--list", "--format=terse"], stdout=subprocess.PIPE, text=True, check=True)
    tests: dict[str, list[str]] = defaultdict(list)
    for line in listed.stdout.splitlines():
        test = line.removesuffix(": test")
        tests[test.split("::")[0]].append(test)
    return [program._replace(name=f"{END_TO_END}/{module}", tests=tuple(names)) for module, names in tests.items()]


def run(program: TestProgram) -> TestRun:
    """Runs a test program as cargo does: in the folder of its package."""
    began = time.monotonic()
    environment = os.environ | {"CARGO_MANIFEST_DIR": program.folder}
    try:
        done = subprocess.run(
            [program.path, "--quiet", "--exact", *program.tests],
            cwd=program.folder,
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            timeout=TIMEOUT_SECONDS,
            check=False,
        )
        status, output = done.returncode, done.stdout
    except subprocess.TimeoutExpired as late:
        status, output = 1, (late.stdout or b"") + b"\nthe test program did not end in time\n"
    text = output.decode(errors="replace")
    return TestRun(program, status, time.monotonic() - began, text)


def summary(output: str) -> str:
    """The line of the test program with the numbers of its tests."""
    lines = [line for line in output.splitlines() if line.startswith("test result:")]
    return lines[-1] if lines else "no test result"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--jobs", type=int, default=os.cpu_count() or 1, help="programs that run at the same time")
    parser.add_argument("filters", nargs="*", metavar="FILTER")
    chosen = parser.parse_args()
    programs = build()
    if chosen.filters:
        programs = [one for one in programs if any(part in one.name for part in chosen.filters)]
    if not programs:
        print("error: no test program has such a name", file=sys.stderr)
        return 2
    # End-to-end tests take longest, and they are the largest programs of the top-level package.
    top = str(Path.cwd())
    programs.sort(key=lambda one: (one.folder != top, one.name))
    failed = []
    with ThreadPoolExecutor(chosen.jobs) as pool:
        for running in as_completed([pool.submit(run, program) for program in programs]):
            done = running.result()
            if done.status != 0:
                failed.append(done.program.name)
                print(f"\n{done.output}")
            print(f"{done.program.name}: {summary(done.output)} ({done.seconds:.0f} s)", flush=True)
    if failed:
        print(f"error: failed: {', '.join(sorted(failed))}", file=sys.stderr)
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
