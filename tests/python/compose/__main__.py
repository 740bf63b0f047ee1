"""Checks that weft's labels change nothing in a Compose application except for the calls they deny. Needs root.

    DOCKER_BIN=$(tools/setup-docker.sh) python3 -B -m tests.python.compose WEFT [NAME | FILE.yml | FOLDER]...

NAME is an entry of files/ without its extension, a function in scenarios.py, or two_hosts. The default is all of
them. A folder contains several projects, in files that are named ORDER-PROJECT.yml. Each
file is tested without weft, then with the labels in FILE.labels.yml, and again after weft is removed. If WEFT is
`-`, a file runs twice without labels, which shows whether its results are reproducible. Set WEFT_COMPOSE_LOGS to
a directory to keep the logs, results and differences.

Services use the image `stub`, which contains sh, bash, sleep and stub.py. The test reads a server's ports from
`stub serve ...` in its command. A service without a command is only a client. A service with any other command
is a job and must exit. The host's ports 53, 7001 and 7002 are in use by the test.
"""

import collections
import os
import pathlib
import shutil
import subprocess
import sys
import tempfile
import time

from ..harness import Report, in_own_network, print_logs
from .host import HERE, ComposeHost
from .matrix import CallMatrix, ProbeCall
from .policy import accepted_results
from .project import ComposeProjects
from .scenarios import SCENARIOS as ON_ONE_HOST
from .two_hosts import two_hosts

FILES = {file.stem: file for file in sorted((HERE / "files").iterdir()) if not file.stem.endswith(".labels")}
SCENARIOS = {**ON_ONE_HOST, "two_hosts": two_hosts}
DIFFERENCES_SHOWN_MAX = 25
MISSING = "not tried"


def compare_file(host, report, file):
    with ComposeProjects(file, with_labels=False) as project:
        project.start(host)
        matrix = CallMatrix(host, project)
        plain = matrix.probe()
    (host.folder / "plain.txt").write_text("".join(sorted(f"{key}: {result}\n" for key, result in plain.items())))
    # Check that the baseline works, because two runs in which every call fails would also be equal.
    listeners = {(one.name, *listener) for one in matrix.containers.values() for listener in one.listeners}
    answers = {
        (result["container"], call.kind, result["port"]) for call, result in plain.items() if isinstance(result, dict)
    }
    report.check("every listener answers without weft", listeners - answers, set())
    unchanged = {key: [result] for key, result in plain.items()}

    with ComposeProjects(file, with_labels=bool(host.weft)) as project:
        with host.weft_running():
            project.start(host)
            matrix = CallMatrix(host, project)
            wanted = {key: accepted_results(matrix.containers, key, result) for key, result in plain.items()}
            compare(host, report, "with labels" if host.weft else "a second time", matrix.probe(), wanted)
        if host.weft:
            compare(host, report, "after weft is removed", CallMatrix(host, project).probe(), unchanged)


def compare(host, report, phase, results, wanted):
    groups = collections.defaultdict(list)
    for key in sorted(results.keys() | wanted.keys(), key=str):
        got, accepted = results.get(key, MISSING), wanted.get(key, [MISSING])
        if got not in accepted:
            # A single fault affects hundreds of calls, so group the differences and print one per group.
            kind = (key.kind, key.address.version) if isinstance(key, ProbeCall) else None
            outcomes = [one if isinstance(one, str) else None for one in (got, accepted[0])]
            groups[kind, *outcomes].append(f"{key}: got {got}, wanted {' or '.join(map(str, accepted))}")
    for lines in list(groups.values())[:DIFFERENCES_SHOWN_MAX]:
        print(f"differs, {len(lines)} of this kind: {lines[0]}")
    differences = [f"{line}\n" for lines in groups.values() for line in lines]
    (host.folder / f"differences-{phase.replace(' ', '-')}.txt").write_text("".join(differences))
    report.check(f"differences in {len(wanted)} results {phase}", len(differences), 0)


def passes(host, name):
    report, start = Report(f"compose: {name}"), time.monotonic()
    try:
        if name in SCENARIOS:
            SCENARIOS[name](host, report)
        else:
            compare_file(host, report, FILES.get(name) or pathlib.Path(name).resolve())
    except (RuntimeError, subprocess.TimeoutExpired) as error:
        report.check("runs to its end", str(error), None)
    if logs := os.environ.get("WEFT_COMPOSE_LOGS"):
        kept = pathlib.Path(logs, name.replace("/", "_"))
        shutil.copytree(host.folder, kept, ignore=shutil.ignore_patterns("built", "*.sock"), dirs_exist_ok=True)
    elif report.failed:
        print_logs(host.folder)
    for file in host.folder.glob("*.txt"):
        file.unlink()
    print(f"      {name} took {time.monotonic() - start:.0f} s", flush=True)
    return not report.failed


def main():
    known = [*FILES, *SCENARIOS]
    names = sys.argv[2:] or known
    if (
        len(sys.argv) < 2
        or not os.environ.get("DOCKER_BIN")
        or not all(name in known or os.path.exists(name) for name in names)
    ):
        sys.exit(f"{__doc__}\nThe names: {' '.join(known)}")
    if not in_own_network():
        sys.exit("cannot run here: Docker needs root")
    with tempfile.TemporaryDirectory(prefix="weft-compose-") as folder:
        host = ComposeHost(
            pathlib.Path(folder), None if sys.argv[1] == "-" else pathlib.Path(sys.argv[1]).resolve(strict=True)
        )
        passed = sum(passes(host, name) for name in names)
    print(f"{passed} of {len(names)} passed")
    sys.exit(0 if passed == len(names) else 1)


main()
