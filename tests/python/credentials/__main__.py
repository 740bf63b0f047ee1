"""Runs seeded sequences of joins, clones, revocations, restores, CA replacements and failovers in two datacenters.

    python3 -B -m tests.python.credentials WEFT FIRST_SEED LAST_SEED [--steps N]

After each step, the test tries every credential issued so far and compares the result with `model.py`. Exits
with 1 if anything differs. `WEFT_SOON` sets the timeout for asynchronous effects, in seconds.
"""

import argparse
import contextlib
import pathlib
import shlex
import shutil
import sys
import tempfile
import time
import traceback

from ..harness import in_own_network, print_logs
from .deployment import Deployment
from .driver import CHECKS, Driver, Mismatch
from .generator import WEIGHTS, generate
from .steps import SET_UP


class RunEnded(Exception):
    """Ends a run at its first mismatch."""


def parse_arguments():
    kinds = "\n".join(f"  {kind:18}{text}" for kind, text in CHECKS.items())
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.epilog = f"kinds of checks:\n{kinds}"
    parser.add_argument("weft", type=pathlib.Path)
    parser.add_argument("first_seed", type=int)
    parser.add_argument("last_seed", type=int)
    parser.add_argument("--steps", type=int, default=30, help="number of steps for each seed (default: %(default)s)")
    parser.add_argument(
        "--keep-going", action="store_true", help="continue after a mismatch; later ones may be its consequences"
    )
    parser.add_argument(
        "--ignore", action="append", default=[], choices=CHECKS, metavar="KIND", help="skip a kind of check"
    )
    parser.add_argument(
        "--logs",
        type=pathlib.Path,
        metavar="DIR",
        help="copy the logs of each seed there, instead of printing their ends",
    )
    parser.add_argument("--every-step", action="store_true", help="fail unless the seeds contain every kind of step")
    parser.add_argument("--dry-run", action="store_true", help="only print the steps")
    arguments = parser.parse_args()
    if arguments.last_seed < arguments.first_seed or arguments.steps < 1:
        parser.error("nothing to run: LAST_SEED must be at least FIRST_SEED, and --steps at least 1")
    return arguments


def run_seed(seed, arguments):
    """Runs one seed and returns its mismatches, each with its step number. The setup is step 0."""
    server_counts, steps = generate(seed, arguments.steps)
    mismatches, number, start = [], 0, time.monotonic()

    def report(mismatch):
        mismatches.append((number, mismatch))
        print(
            f"      {mismatch.kind}: {mismatch.subject}: expected {mismatch.expected}, observed {mismatch.observed}",
            flush=True,
        )
        if not arguments.keep_going:
            raise RunEnded

    print(f"seed {seed}: servers {server_counts}", flush=True)
    with tempfile.TemporaryDirectory() as name, Deployment(folder := pathlib.Path(name), server_counts) as deployment:
        (folder / "weft").symlink_to(arguments.weft.resolve())
        driver = Driver(deployment, report, arguments.ignore)
        with contextlib.suppress(RunEnded):
            try:
                deployment.start()
                for step in SET_UP:
                    driver.run(step)
                for number, step in enumerate(steps, 1):
                    print(f"{number:4}  {step}  [{time.monotonic() - start:.0f} s]", flush=True)
                    driver.run(step)
            except RuntimeError as error:
                # The state of the deployment is unknown now, so the run cannot continue.
                report(Mismatch("step", location_of(error), "completes", str(error)))
        if arguments.logs:
            (target := arguments.logs / f"seed-{seed}").mkdir(parents=True, exist_ok=True)
            for log in folder.glob("*.log"):
                shutil.copy(log, target)
        elif mismatches:
            print_logs(folder)
    counts = ", ".join(f"{count} {verdict}" for verdict, count in driver.verdict_counts.items())
    print(
        f"seed {seed}: {len(mismatches)} mismatches in {time.monotonic() - start:.0f} s; expected results: {counts}",
        flush=True,
    )
    return mismatches


def location_of(error):
    """Returns the call chain of an error, limited to the functions of this package."""
    frames = traceback.extract_tb(error.__traceback__)[1:]
    return " > ".join(
        f"{frame.name}:{frame.lineno}" for frame in frames if pathlib.Path(frame.filename).parent.name == "credentials"
    )


def print_steps(seed, count):
    server_counts, steps = generate(seed, count)
    print(f"seed {seed}: servers {server_counts}")
    for number, step in enumerate(steps, 1):
        print(f"{number:4}  {step}")


def print_failure(seed, mismatches, arguments):
    last = mismatches[-1][0]
    print("\nFAIL  ", end="")
    print_steps(seed, last)
    for number, mismatch in mismatches:
        print(
            f"after step {number}, {mismatch.kind}: {mismatch.subject}\n  expected: {mismatch.expected}\n  observed: {mismatch.observed}"
        )
    options = [
        f"--steps={max(last, 1)}",
        *(f"--ignore={kind}" for kind in arguments.ignore),
        *["--keep-going"] * arguments.keep_going,
    ]
    print(
        "repeat:", shlex.join(["python3", "-B", "-m", __package__, str(arguments.weft), str(seed), str(seed), *options])
    )


def main():
    arguments = parse_arguments()
    seeds = range(arguments.first_seed, arguments.last_seed + 1)
    if arguments.every_step:
        # Verify the coverage, because a change to the generator changes the steps of every seed.
        missing = set(WEIGHTS) - {type(step) for seed in seeds for step in generate(seed, arguments.steps)[1]}
        if missing:
            sys.exit(
                f"these seeds lack {', '.join(sorted(kind.__name__ for kind in missing))}: choose others with --dry-run"
            )
    if arguments.dry_run:
        for seed in seeds:
            print_steps(seed, arguments.steps)
        return
    in_own_network()
    failures = {seed: mismatches for seed in seeds if (mismatches := run_seed(seed, arguments))}
    # Print failures last, because CI services keep only the end of the output.
    for seed, mismatches in failures.items():
        print_failure(seed, mismatches, arguments)
    print(f"credentials: {len(failures)} of {len(seeds)} seeds failed" if failures else "credentials: all passed")
    sys.exit(1 if failures else 0)


main()
