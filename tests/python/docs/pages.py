"""Runs the ```sh blocks of the guide, page by page, and compares what they print with what the page shows.

A page's blocks run in one shell with errexit, with nothing of the user's environment, in a fresh directory that has the
source tree's `examples` and `deploy`. Every page has a network and process namespace of its own, so that 127.0.0.1:8500
is free and nothing outlives the page. The scripts in reference_checks/ run in the same way.

    ```sh            runs; a block that ends other than with 0 fails the page. Blocks marked `bash` do not run
    <!-- sh ... -->  runs in a subshell, and readers do not see it; it may only wait or clean up (hidden_blocks.py)
    <!-- output -->  before a ```text block: what the block above prints to standard output and error (outputs.py)
    <!-- needs root -->  the page runs only when it is named, and keeps the rights of root
    <!-- prerequisite: NAME -->  prerequisites/NAME.sh provides a platform that the page lists, such as a Docker host

With --record as the first argument, output blocks that differ are replaced with the actual output.
"""

import concurrent.futures
import os
import pathlib
import re
import signal
import subprocess
import sys
import tempfile
import time

from ..harness import unshare
from .hidden_blocks import forbidden_lines
from .outputs import SampleOutput

ROOT = pathlib.Path(__file__).resolve().parents[3]
SRC = ROOT / "docs" / "src"
HERE = pathlib.Path(__file__).resolve().parent
PAGE_SECONDS_MAX = int(os.environ.get("WEFT_PAGE_SECONDS", "120"))
CLUSTER_PAGE_SECONDS_MAX = 600
PAGES_AT_ONCE = 3
NEEDS_ROOT = "<!-- needs root -->"
PREREQUISITE = re.compile(r"^<!-- prerequisite: ([a-z]+) -->$", re.M)

PIECE = re.compile(
    r"^```sh\n(?P<sh>.*?)^```$|^<!-- sh\n(?P<hidden>.*?)^-->$|^<!-- output(?P<options>;[^\n]*)? -->\n+```text\n(?P<out>.*?)^```$",
    re.M | re.S,
)
# What bash says about background processes that a page has ended; a terminal shows it otherwise.
NEWS_OF_JOBS = re.compile(r"^\S+/page\.sh: line \d+: +\d+ (?:Killed|Terminated|Hangup) .*\n", re.M)


def pieces(text):
    """The page as [line, script, expected output or None]. Raises ValueError if the page breaks a rule."""
    found = []
    all_matches = list(PIECE.finditer(text))
    for match in all_matches:
        line = text.count("\n", 0, match.start()) + 1
        if match["sh"] is not None:
            found.append([line, match["sh"], None])
        elif match["hidden"] is not None:
            if forbidden := forbidden_lines(match["hidden"], match is all_matches[-1]):
                raise ValueError(f"line {line}: a hidden block may only wait or clean up: {forbidden[0]}")
            # Only the page's own shell can wait for its jobs.
            found.append([line, match["hidden"] if match is all_matches[-1] else f"(\n{match['hidden']})\n", None])
        elif not found or found[-1][2] is not None:
            raise ValueError(f"line {line}: an output block must follow an sh block")
        else:
            found[-1][2] = SampleOutput.parse(match["out"], match["options"] or "")
            if problem := found[-1][2].problem():
                raise ValueError(f"line {line}: {problem}")
    return found


def blocks_of(page):
    """The blocks of a page after those of its prerequisites, or a check script as a single block."""
    text = page.read_text()
    if page.suffix == ".sh":
        return [[1, f"REPOSITORY={ROOT}\n{text}", None]]
    platforms = [[0, f". {HERE}/prerequisites/{name}.sh {ROOT}", None] for name in PREREQUISITE.findall(text)]
    return platforms + pieces(text)


def record(page, blocks, top):
    """Replaces the output blocks that differ from what the finished blocks have printed."""
    text = page.read_text()
    outputs = [match for match in PIECE.finditer(text) if match["out"] is not None]
    samples = [(number, block[2]) for number, block in enumerate(blocks) if block[2] is not None]
    at = (top / "out" / "at").read_text().strip()
    for match, (number, sample) in reversed(list(zip(outputs, samples))):
        if at == "end" or number < int(at):
            actual = printed_by(top, number).replace(str(top / "tmp"), "/tmp")
            if not sample.matches(actual):
                sample.text = "".join(line.rstrip() + "\n" for line in actual.strip("\n").split("\n"))
                text = text[: match.start("out")] + sample.text + text[match.end("out") :]
    page.write_text(text)


def printed_by(top, number):
    printed = top / "out" / str(number)
    return NEWS_OF_JOBS.sub("", printed.read_text(errors="replace")) if printed.exists() else ""


def script(blocks, out):
    lines = ["set -e -o pipefail"]
    for number, (_, text, _) in enumerate(blocks):
        lines += [f"echo {number} >{out}/at", f"exec >{out}/{number} 2>&1", text]
    return "\n".join([*lines, f"echo end >{out}/at", ""])


def run(page, weft, wrap, records):
    """Runs a page: None if all is well, else what went wrong."""
    blocks = blocks_of(page)
    if not blocks:
        return None
    with tempfile.TemporaryDirectory(prefix="weft-docs-") as top:
        top = pathlib.Path(top)
        for name in ("out", "work", "bin", "tmp"):
            (top / name).mkdir()
        for name in ("examples", "deploy"):
            (top / "work" / name).symlink_to(ROOT / name)
        (top / "bin" / "weft").symlink_to(weft)
        (top / "page.sh").write_text(script(blocks, top / "out"))
        env = {
            "PATH": f"{top / 'bin'}:{os.environ['PATH']}",
            "HOME": str(top / "work"),
            "LC_ALL": "C.UTF-8",
            "TMPDIR": str(top / "tmp"),
            "DOCKER_BIN": os.environ.get("DOCKER_BIN", ""),
            "PEERS": os.environ.get("PEERS", str(pathlib.Path.home() / ".cache/weft-peers")),
        }
        command = [*wrap, "sh", "-c", 'ip link set lo up && bash "$0"; exit', top / "page.sh"]
        child = subprocess.Popen(command, cwd=top / "work", env=env, stdin=subprocess.DEVNULL, start_new_session=True)
        has_cluster = {"kubernetes", "hosts"} & set(PREREQUISITE.findall(page.read_text()))
        limit = CLUSTER_PAGE_SECONDS_MAX if has_cluster else PAGE_SECONDS_MAX
        try:
            code = child.wait(limit)
        except subprocess.TimeoutExpired:
            code = f"none after {limit} s"
        finally:
            # The page's session: its own processes, and those of its namespace end with it.
            for sign in (signal.SIGTERM, signal.SIGKILL):
                try:
                    os.killpg(child.pid, sign)
                    time.sleep(0.1)
                except ProcessLookupError:
                    break
            child.wait()
        if records:
            record(page, blocks, top)
        return verdict(blocks, top, code)


def verdict(blocks, top, code):
    at = (top / "out" / "at").read_text().strip() if (top / "out" / "at").exists() else "0"
    for number, (line, _, expected) in enumerate(blocks):
        actual = printed_by(top, number)
        if at == str(number):
            files = [*top.glob("work/*.log"), *top.glob("tmp/*/*.log")]
            logs = "".join(f"--- {log.name}\n{log.read_text(errors='replace')[-3000:]}" for log in files)
            return f"line {line}: exit code {code}\n{actual}{logs}"
        if expected is not None and not expected.matches(actual):
            return f"line {line}: expected\n{expected.text}--- but it printed\n{actual}"
    return None


def timed(page, weft, wrap, records):
    start = time.monotonic()
    try:
        problem = run(page, weft, wrap, records)
    except Exception as cause:  # one broken page must not hide the others
        problem = repr(cause)
    return problem, time.monotonic() - start


def main():
    records = sys.argv[1] == "--record"
    weft, *words = sys.argv[1 + records :]
    names = {ROOT / "README.md": "README.md", **{p: str(p.relative_to(SRC)) for p in sorted(SRC.rglob("*.md"))}}
    names |= {p: str(p.relative_to(HERE)) for p in sorted(HERE.glob("reference_checks/*.sh"))}
    for word in words:
        if not any(word in name for name in names.values()):
            sys.exit(f"error: no page has {word!r} in its path")
    pages = [p for p, name in names.items() if not words or any(w in name for w in words)]
    pages = [page for page in pages if words or NEEDS_ROOT not in page.read_text()]
    # Pages that need root keep the root file system of the machine, because they may start a container runtime.
    as_root, as_user = unshare(keep_root=True), unshare(own_root_disk=True)
    wraps = {page: as_root if NEEDS_ROOT in page.read_text() else as_user for page in pages}
    failed = 0
    with concurrent.futures.ThreadPoolExecutor(PAGES_AT_ONCE) as pool:
        for page, (problem, seconds) in zip(pages, pool.map(lambda p: timed(p, weft, wraps[p], records), pages)):
            blocks = len(PIECE.findall(page.read_text()))
            print(f"{'FAIL' if problem else 'ok  '}  {names[page]}: {blocks} blocks, {seconds:.1f} s", flush=True)
            if problem:
                failed += 1
                print("      " + problem.replace("\n", "\n      "), flush=True)
    sys.exit(1 if failed else 0)


if __name__ == "__main__":
    main()
