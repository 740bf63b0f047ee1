#!/usr/bin/env python3
"""Runs the fuzz targets in tests/fuzz/, and minimizes their corpora.

    tools/fuzz.py                            every target for an hour, one after the other
    tools/fuzz.py --minutes 5 hcl filter     only these targets
    tools/fuzz.py --jobs 4 -o json           four targets at a time; the result as JSON
    tools/fuzz.py --minutes 2 --until 60     runs of at most two minutes, until every target has had an hour of CPU time

tests/fuzz/totals.json accumulates the CPU time and the number of inputs of all runs, so that fuzzing can be resumed.
A minimal set of inputs that add coverage replaces tests/fuzz/corpus/TARGET/generated.tar. The other files in that
folder are kept. All discovered inputs stay in tests/fuzz/found/TARGET for the next run.
Inputs that fail a check are saved in tests/fuzz/artifacts/TARGET, and the exit code is then 1.

Needs a C++ compiler, but neither cargo-fuzz nor a nightly toolchain.
"""

from __future__ import annotations

import argparse
import hashlib
import io
import json
import math
import os
import re
import shutil
import signal
import subprocess
import sys
import tarfile
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict, dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
FUZZ = ROOT / "tests/fuzz"
TOTALS = FUZZ / "totals.json"
INPUT_BYTES_MAX = 4096
INPUTS_MAX = 200
CORPUS_BYTES_MAX = 96 << 10
FAILURES_MAX = 5
"""Number of failures after which a target is stopped, because it would keep repeating them."""
# The compiler flags that cargo-fuzz uses, except for the sanitizer, because weft has almost no unsafe code.
INSTRUMENTATION = [
    "--cfg=fuzzing",
    "-Cpasses=sancov-module",
    "-Cllvm-args=-sanitizer-coverage-level=4",
    "-Cllvm-args=-sanitizer-coverage-inline-8bit-counters",
    "-Cllvm-args=-sanitizer-coverage-pc-table",
    "-Cllvm-args=-sanitizer-coverage-trace-compares",
]
# Limits on the memory, time and size of each input. A busy machine can cause timeouts, so `is_slow` rechecks slow
# inputs.
LIMITS = ["-rss_limit_mb=512", "-timeout=30", f"-max_len={INPUT_BYTES_MAX}"]
CPU_SECONDS_MAX = 1
MERGE_MIB_MAX = 4096
"""Memory limit for minimizing a corpus, which keeps the coverage of all inputs in memory."""
MESSAGE_CHARACTERS_MAX = 4000
EXECUTED = re.compile(r"^stat::number_of_executed_units:\s*(\d+)", re.MULTILINE)
WRITTEN = re.compile(r"Test unit written to (\S+)")
GENERATED = "generated.tar"


@dataclass
class TargetResult:
    """The result of one target."""

    target: str
    minutes: float
    cpu_seconds: int
    runs: int
    runs_per_second: int
    corpus: int
    findings: int


class Totals:
    """Accumulates the totals of each target, and schedules the next target. Thread-safe."""

    def __init__(self) -> None:
        self.rows: dict[str, dict[str, int]] = json.loads(TOTALS.read_text()) if TOTALS.exists() else {}
        self.taken: set[str] = set()
        self.lock = threading.Lock()

    def cpu_seconds(self, target: str) -> int:
        """The CPU time of all finished runs of a target."""
        return self.rows.get(target, {}).get("cpu_seconds", 0)

    def take(self, targets: list[str], until_minutes: float) -> str | None:
        """Claims the idle target with the least CPU time. Returns None if all idle targets have reached
        `until_minutes`.
        """
        with self.lock:
            free = [(self.cpu_seconds(name), name) for name in targets if name not in self.taken]
            if not free or min(free)[0] >= until_minutes * 60:
                return None
            self.taken.add(min(free)[1])
            return min(free)[1]

    def add(self, result: TargetResult) -> None:
        """Saves a result. A target with findings is not scheduled again, because it would repeat them."""
        with self.lock:
            row = self.rows.setdefault(result.target, {"cpu_seconds": 0, "runs": 0})
            row["cpu_seconds"] += result.cpu_seconds
            row["runs"] += result.runs
            lines = [f"  {json.dumps(name)}: {json.dumps(row)}" for name, row in sorted(self.rows.items())]
            TOTALS.write_text("{\n" + ",\n".join(lines) + "\n}\n")
            if not result.findings:
                self.taken.discard(result.target)


def build(targets: list[str]) -> dict[str, Path]:
    """Builds the targets and returns their programs."""
    version = subprocess.run(["rustc", "-vV"], check=True, capture_output=True, text=True).stdout
    host = next(line.removeprefix("host: ") for line in version.splitlines() if line.startswith("host: "))
    # Use the same dependency versions as the main workspace.
    shutil.copyfile(ROOT / "Cargo.lock", FUZZ / "Cargo.lock")
    # With --target, build scripts and macros are built without the instrumentation.
    command = ["cargo", "build", "--release", "--quiet", "--target", host, "--message-format=json-render-diagnostics"]
    command += [f"--bin={target}" for target in targets]
    environment = os.environ | {"CARGO_ENCODED_RUSTFLAGS": "\x1f".join(INSTRUMENTATION)}
    built = subprocess.run(command, cwd=FUZZ, env=environment, stdout=subprocess.PIPE, text=True, check=False)
    if built.returncode != 0:
        sys.exit(built.returncode)
    artifacts = [json.loads(line) for line in built.stdout.splitlines()]
    return {
        artifact["target"]["name"]: Path(artifact["executable"]) for artifact in artifacts if artifact.get("executable")
    }


def process_cpu_seconds(pid: int) -> float:
    """The user and system time of a process that has not been waited for."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def run_fuzzer(command: list[str], environment: dict[str, str], cpu_seconds_max: float) -> tuple[bool, str, float]:
    """Runs the fuzzer. Returns whether it exited normally, its output, and its CPU time in seconds."""
    with tempfile.TemporaryFile("w+", errors="replace") as output:
        with subprocess.Popen(command, env=environment, stdout=output, stderr=subprocess.STDOUT) as process:
            while not (ended := os.wait4(process.pid, os.WNOHANG))[0]:
                # Enforce the CPU time limit here, because libFuzzer only limits wall-clock time. SIGUSR1 makes
                # libFuzzer exit normally. The minimum of one second lets it install its signal handler first.
                if process_cpu_seconds(process.pid) >= max(cpu_seconds_max, 1):
                    os.kill(process.pid, signal.SIGUSR1)
                time.sleep(0.5)
            _, status, usage = ended
            process.returncode = os.waitstatus_to_exitcode(status)
        output.seek(0)
        return status == 0, output.read(), usage.ru_utime + usage.ru_stime


def run_target(target: str, program: Path, minutes: float, cpu_seconds_max: float) -> TargetResult:
    """Runs a target until it reaches its wall-clock or CPU time limit, then minimizes its corpus."""
    corpus = FUZZ / "corpus" / target
    artifacts = FUZZ / "artifacts" / target
    found = FUZZ / "found" / target
    corpus.mkdir(parents=True, exist_ok=True)
    artifacts.mkdir(parents=True, exist_ok=True)
    found.mkdir(parents=True, exist_ok=True)
    unpack_corpus(corpus, found)
    runs = failures = 0
    cpu_seconds = 0.0
    findings: set[str] = set()
    begin = time.monotonic()
    end = begin + minutes * 60
    with tempfile.TemporaryDirectory() as temporary:
        environment = os.environ | {"TMPDIR": temporary}
        while failures < FAILURES_MAX and (left := int(end - time.monotonic())) > 0:
            options = [*LIMITS, f"-max_total_time={left}", f"-artifact_prefix={artifacts}/", "-print_final_stats=1"]
            command = [str(program), *options, "-report_slow_units=1", str(found)]
            is_regular, output, used = run_fuzzer(command, environment, cpu_seconds_max - cpu_seconds)
            cpu_seconds += used
            runs += sum(int(count) for count in EXECUTED.findall(output))
            written = {Path(path) for path in WRITTEN.findall(output)}
            found_before = len(findings)
            for path in written:
                if path.name.startswith(("slow-unit-", "timeout-")) and not is_slow(program, path):
                    path.unlink()
                else:
                    findings.add(path.name)
            if is_regular:
                break
            # Ignore a timeout that could not be reproduced, because the machine was only busy or paused.
            if len(findings) == found_before and any(
                path.name.startswith("timeout-") and not path.exists() for path in written
            ):
                continue
            panic = output.rfind("\nthread ")
            message = output[panic:] if panic >= 0 else output[-MESSAGE_CHARACTERS_MAX:]
            print(f"{target} failed:\n{message[:MESSAGE_CHARACTERS_MAX]}", file=sys.stderr)
            failures += 1
            if not written:
                sys.exit(f"{target} ended without an input that explains it")
        seconds = time.monotonic() - begin
        count = reduce_corpus(program, corpus, found)
    minutes = round(seconds / 60, 1)
    return TargetResult(target, minutes, int(cpu_seconds), runs, round(runs / seconds), count, len(findings))


def is_slow(program: Path, path: Path) -> bool:
    """Returns whether the input exceeds the CPU time limit, which does not depend on the machine's load."""
    limited = ["sh", "-c", f'ulimit -t {CPU_SECONDS_MAX} && exec "$@"', "sh", str(program), str(path)]
    return subprocess.run(limited, capture_output=True, check=False).returncode != 0


def reduce_corpus(program: Path, corpus: Path, found: Path) -> int:
    """Keeps the named inputs, and a minimal set of generated inputs that add coverage. Returns the number of inputs
    kept.
    """
    with tempfile.TemporaryDirectory() as folder:
        reduced = Path(folder)
        named = [path for path in corpus.iterdir() if path.name != GENERATED]
        for path in named:
            shutil.copyfile(path, reduced / path.name)
        # Ignore hit counts to keep the corpus small, because the tests replay every input.
        options = ["-set_cover_merge=1", "-use_counters=0", *LIMITS, f"-rss_limit_mb={MERGE_MIB_MAX}"]
        command = [str(program), *options, folder, str(found)]
        if subprocess.run(command, capture_output=True, check=False).returncode != 0:
            print(f"{corpus.name}: the corpus could not be reduced and stays as it is", file=sys.stderr)
            return len(list(found.iterdir()))
        names = {path.name for path in named}
        # libFuzzer writes the inputs with the most coverage first, so sort by modification time.
        added = sorted(
            (path for path in reduced.iterdir() if path.name not in names), key=lambda path: path.stat().st_mtime_ns
        )
        contents = [content for path in added if len(content := path.read_bytes()) <= INPUT_BYTES_MAX]
        size = sum(path.stat().st_size for path in named)
    kept = {}
    for content in contents[: max(0, INPUTS_MAX - len(named))]:
        size += len(content)
        if size > CORPUS_BYTES_MAX:
            break
        kept[hashlib.sha1(content).hexdigest()[:16]] = content
    with tarfile.open(corpus / GENERATED, "w", format=tarfile.USTAR_FORMAT) as archive:
        for name, content in sorted(kept.items()):
            member = tarfile.TarInfo(name)
            member.size = len(content)
            archive.addfile(member, io.BytesIO(content))
    return len(named) + len(kept)


def unpack_corpus(corpus: Path, folder: Path) -> None:
    """Copies each input of the corpus into a separate file, as libFuzzer expects."""
    for path in corpus.iterdir():
        if path.name != GENERATED:
            shutil.copyfile(path, folder / path.name)
            continue
        with tarfile.open(path) as archive:
            for member in archive:
                if content := archive.extractfile(member):
                    (folder / Path(member.name).name).write_bytes(content.read())


def print_row(row: TargetResult) -> None:
    """Prints the result of one target as a line of the table."""
    figures = f"{row.minutes:>8} {row.runs:>12} {row.runs_per_second:>8} {row.corpus:>7} {row.findings:>9}"
    print(f"{row.target:<20} {figures}", flush=True)


def main() -> None:
    """Parses the arguments and runs the targets."""
    known = sorted(path.stem for path in (FUZZ / "src" / "bin").glob("*.rs"))
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--minutes", type=float, default=60, help="time for each target (default: 60)")
    parser.add_argument(
        "--until", type=float, metavar="MINUTES", help="repeat until each target has this CPU time in total"
    )
    parser.add_argument("--jobs", type=int, default=1, help="number of targets that run at a time (default: 1)")
    parser.add_argument(
        "--built", type=Path, metavar="FOLDER", help="run the targets in this folder, and build nothing"
    )
    parser.add_argument("-o", dest="output", choices=["table", "json"], default="table", help="format of the result")
    parser.add_argument("targets", nargs="*", metavar="TARGET", help=f"default: all, which are {', '.join(known)}")
    arguments = parser.parse_args()
    targets: list[str] = arguments.targets or known
    if unknown := sorted(set(targets) - set(known)):
        parser.error(f"there is no target {', '.join(unknown)}; known are {', '.join(known)}")
    built: Path | None = arguments.built
    programs = {target: built.resolve() / target for target in targets} if built else build(targets)
    if missing := [target for target in targets if not programs[target].is_file()]:
        parser.error(f"{built} has no {', '.join(missing)}: build them first, or name other targets")

    is_table, totals = arguments.output == "table", Totals()

    def run(target: str) -> TargetResult:
        missing_seconds = (
            math.inf if arguments.until is None else math.ceil(arguments.until * 60) - totals.cpu_seconds(target)
        )
        result = run_target(target, programs[target], arguments.minutes, missing_seconds)
        totals.add(result)
        if is_table:
            print_row(result)
        return result

    def run_turns(_job: int) -> list[TargetResult]:
        return [run(target) for target in iter(lambda: totals.take(targets, arguments.until), None) if target]

    if is_table:
        print(f"{'Target':<20} {'Minutes':>8} {'Runs':>12} {'Runs/s':>8} {'Corpus':>7} {'Findings':>9}", flush=True)
    with ThreadPoolExecutor(arguments.jobs) as pool:
        if arguments.until is None:
            results = list(pool.map(run, targets))
        else:
            results = [result for turns in pool.map(run_turns, range(arguments.jobs)) for result in turns]
    if not is_table:
        print(json.dumps([asdict(result) for result in results], indent=2))
    sys.exit(1 if any(result.findings for result in results) else 0)


if __name__ == "__main__":
    main()
