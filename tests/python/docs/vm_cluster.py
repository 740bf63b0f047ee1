"""Runs the virtual machine tutorial exactly as readers see it, and counts its commands and files.

tests/vm-cluster.sh simulates seven machines and starts this module on the workstation. In the tutorial, a
```bash block is executed, a ```text block shows the output of the preceding block, and a ```hcl block is a file
that the reader writes.
"""

import pathlib
import re
import shlex
import subprocess
import sys

from .outputs import SampleOutput

PAGE = pathlib.Path(__file__).resolve().parents[3] / "docs/src/tutorials/vm-cluster.md"
COMMANDS_MAX = 10
FILES_MAX = 2
WORDS_MAX = 800
BLOCK = re.compile(r"^```(\w+)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
FILE_NAME = re.compile(r"Save this file as `([\w.]+)`")
PROGRAMS = {"weft", "scp", "systemd-run"}


def command_name(line: str) -> tuple[str, ...]:
    """Returns a line's program and subcommand. Rejects a line that contains a second command or a wait loop."""
    assert not re.search(r"[;|&`]|\$\(", line), f"more than one command: {line}"
    words = shlex.split(line)
    program, *arguments = words[2:] if words[0] == "ssh" else words
    assert program in PROGRAMS, f"unexpected program: {line}"
    return (program, arguments[0]) if program == "weft" else (program,)


def check_counts(text: str) -> None:
    """Checks the tutorial's size limits. A block that runs the same command for several machines counts once."""
    steps = text[: text.index("\n## Verify")]
    blocks = BLOCK.findall(steps)
    commands = [body for language, body in blocks if language == "bash"]
    files = [body for language, body in blocks if language not in ("bash", "text")]
    for body in commands:
        names = {command_name(line) for line in body.replace("\\\n", "").splitlines()}
        assert len(names) == 1, f"different commands in one step: {names}"
    numbers = [int(number) for number in re.findall(r"^\*\*(\d+)\.\*\*", steps, re.MULTILINE)]
    assert numbers == list(range(1, len(commands) + 1)), f"{len(commands)} commands have the numbers {numbers}"
    assert len(commands) <= COMMANDS_MAX and len(files) <= FILES_MAX, f"{len(commands)} commands and {len(files)} files"
    assert len(text.split()) <= WORDS_MAX, f"{len(text.split())} words"
    print(f"ok: the tutorial has {len(commands)} commands and {len(files)} hand-written file(s)", flush=True)


def run_blocks(text: str) -> None:
    printed = ""
    for block in BLOCK.finditer(text):
        language, body = block.groups()
        if language == "bash":
            print(body, end="", flush=True)
            result = subprocess.run(
                ["bash", "-ec", body], stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True, check=False
            )
            printed = result.stdout
            print(printed, end="", flush=True)
            if result.returncode != 0:
                sys.exit(f"error: the block above exited with code {result.returncode}")
        elif language == "text":
            assert SampleOutput(body).matches(printed), f"the tutorial shows other output:\n{body}"
        else:
            pathlib.Path(FILE_NAME.findall(text, 0, block.start())[-1]).write_text(body)


if __name__ == "__main__":
    check_counts(PAGE.read_text())
    run_blocks(PAGE.read_text())
