#!/usr/bin/env python3
"""Runs the Rust tests of the workspace, several at a time: most end-to-end tests wait rather than compute.

tools/run_tests.py [--jobs N] [FILTER…]    only programs and end-to-end tests whose name contains a FILTER

Cargo runs one test program after the other. This script lets cargo build them, then runs them as cargo would, and shows the
output of those that failed. Each end-to-end test gets a process of its own. At the end it counts these by the profile of
their clusters. The exit code is 1 if a test fails, and 3 if the only failures are tests that cannot run on this machine.
"""

import argparse
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor, as_completed
from pathlib import Path
from typing import NamedTuple

END_TO_END = "e2e_"
TIMEOUT_SECONDS = 1800
"""Longer than any test program takes; one that hangs must not hide the results of the others."""
CANNOT_RUN = re.compile(r"cannot run here: (.*)")
"""The message of `weft_harness::cannot_run`."""
PROFILES = ("Production", "WithoutAcls", "Plain", "Dev")
"""Those of `weft_harness::Profile`, from the one that users run to the least like it."""
SLOW = re.compile(r"machines::|rotation::|cut_off::|through_gateways::|chaos::|crashes::")
"""These tests begin first, so that the run does not end with one of them alone."""


class TestProgram(NamedTuple):
    """A test program that cargo has built, or one test of it."""

    name: str
    path: str
    folder: str
    test: str = ""


class TestRun(NamedTuple):
    """The result of a test program."""

    program: TestProgram
    status: int
    seconds: float
    output: str
    profile: str
    """Of an end-to-end test: the profile of its clusters that is least like production."""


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
        if artifact["target"]["name"].startswith(END_TO_END):
            programs += single_tests(program, Path(artifact["target"]["src_path"]))
        else:
            programs.append(program)
    return programs


def single_tests(program: TestProgram, main_file: Path) -> list[TestProgram]:
    """Divides a program of end-to-end tests into its tests."""
    listed = subprocess.run([program.path, "--list", "--format=terse"], stdout=subprocess.PIPE, text=True, check=True)
    tests = [line.removesuffix(": test") for line in listed.stdout.splitlines()]
    # Cargo does not look for files, so the tests of one that is no module would never run.
    modules = {test.split("::")[0] for test in tests}
    for file in main_file.parent.glob("*.rs"):
        if file != main_file and file.stem not in modules:
            sys.exit(f"error: no test of {file} runs: add `mod {file.stem};` to {main_file}")
    return [program._replace(name=f"e2e/{main_file.parent.name}/{test}", test=test) for test in tests]


def run_with_root_if_needed(program: TestProgram) -> TestRun:
    """A few tests mount disks or change their user. If sudo needs no password now, they get it."""
    done = run(program)
    reason = CANNOT_RUN.search(done.output)
    if not (done.status and reason and "root" in reason[1] and os.geteuid() != 0 and shutil.which("sudo")):
        return done
    has_sudo = subprocess.run(["sudo", "-n", "true"], capture_output=True, check=False).returncode == 0
    return run(program, "sudo", "-n") if has_sudo else done


def run(program: TestProgram, *wrapper: str) -> TestRun:
    """Runs a test program as cargo does: in the folder of its package."""
    began = time.monotonic()
    with tempfile.TemporaryDirectory() as folder:
        profile_log = Path(folder, "profiles")
        profile_log.touch()
        variables = [f"PATH={os.environ['PATH']}", f"CARGO_MANIFEST_DIR={program.folder}", f"WEFT_PROFILE_LOG={profile_log}"]
        tests = ["--exact", program.test] if program.test else []
        try:
            done = subprocess.run(
                [*wrapper, "env", *variables, program.path, "--quiet", *tests],
                cwd=program.folder,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                timeout=TIMEOUT_SECONDS,
                check=False,
            )
            status, output = done.returncode, done.stdout
        except subprocess.TimeoutExpired as late:
            status, output = 1, (late.stdout or b"") + b"\nthe test program did not end in time\n"
        profile = max(profile_log.read_text().split(), key=PROFILES.index, default="other")
    return TestRun(program, status, time.monotonic() - began, output.decode(errors="replace"), profile)


def summary(done: TestRun) -> str:
    """The profile of an end-to-end test, or the line of a test program with the numbers of its tests."""
    if done.program.test:
        return f"{'FAILED' if done.status else 'ok'}, {done.profile}"
    lines = [line for line in done.output.splitlines() if line.startswith("test result:")]
    return lines[-1] if lines else "no test result"


def report(runs: list[TestRun]) -> int:
    """Prints the totals and what has not passed, and returns the exit code."""
    if profiles := Counter(done.profile for done in runs if done.program.test):
        counts = ", ".join(f"{count} {profile}" for profile, count in profiles.most_common())
        print(f"end-to-end tests by profile: {counts}", flush=True)
    code = 0
    for done in sorted(done for done in runs if done.status):
        if reason := CANNOT_RUN.search(done.output):
            print(f"not run: {done.program.name}: {reason[1]}", file=sys.stderr)
            code = code or 3
        else:
            print(f"failed: {done.program.name}", file=sys.stderr)
            code = 1
    return code


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--jobs", type=int, default=2 * (os.cpu_count() or 1), help="tests that run at the same time")
    parser.add_argument("filters", nargs="*", metavar="FILTER")
    chosen = parser.parse_args()
    programs = build()
    if chosen.filters:
        programs = [one for one in programs if any(part in one.name for part in chosen.filters)]
    if not programs:
        print("error: no test program has such a name", file=sys.stderr)
        return 2
    programs.sort(key=lambda one: (not SLOW.search(one.test), not one.test, one.name))
    runs = []
    with ThreadPoolExecutor(chosen.jobs) as pool:
        for running in as_completed([pool.submit(run_with_root_if_needed, program) for program in programs]):
            done = running.result()
            runs.append(done)
            if done.status and not CANNOT_RUN.search(done.output):
                print(f"\n{done.output}")
            print(f"{done.program.name}: {summary(done)} ({done.seconds:.0f} s)", flush=True)
    return report(runs)


if __name__ == "__main__":
    sys.exit(main())
