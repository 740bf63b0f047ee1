#!/usr/bin/env python3
"""Finds Rust code that rustfmt silently leaves unformatted.

    tools/unformatted.py            every Rust file; exit code 1 if rustfmt skips any code
    tools/unformatted.py proxy cli  only these folders or files

rustfmt skips a whole statement, without an error, if a string or comment in it cannot be laid out.
To find these statements, this script doubles the spaces between tokens and formats the result:
wherever a doubled space remains, rustfmt has skipped the code.
"""

from __future__ import annotations

import re
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent

COMMENT_OR_LITERAL = re.compile(
    r"""//[^\n]*|/\*.*?\*/|\bb?r(#*)".*?"\1|"(?:\\.|[^"\\])*"|'(?:\\.[^']*|[^'\\])'""",
    re.DOTALL,
)
# rustfmt does not format attributes with long strings, or macros whose input is not Rust syntax.
EXEMPT_GROUP = re.compile(r"#!?\[|\bmacro_rules! *\w+ *\{|\b\w+! *[(\[{]")
SKIP_ATTRIBUTE = "#[rustfmt::skip]"
SPACE_BETWEEN_TOKENS = re.compile(r"(?<=\S) (?=\S)")
DOUBLED_SPACE = re.compile(r"\S  +\S")
# Matches a constant that is a single string literal, which needs no formatting.
STRING_CONSTANT = re.compile(r" *(pub\S* +)?const +\w+: +&str += +_+;?")


def end_of_group(code: str, start: int) -> int:
    """Returns the position after the bracket that matches the first opening bracket at or after `start`."""
    depth = 0
    for bracket in re.compile(r"[(\[{}\])]").finditer(code, start):
        depth += 1 if bracket[0] in "([{" else -1
        if depth <= 0:
            return bracket.end()
    return len(code)


def end_of_item(code: str, start: int) -> int:
    """Returns the position after the item or statement that begins at `start`."""
    position = start
    while delimiter := re.compile(r"[(\[{;}]").search(code, position):
        if delimiter[0] in ";}":
            return delimiter.end()
        position = end_of_group(code, delimiter.start())
        if delimiter[0] == "{":
            break
    return position


def formattable_code(source: str) -> str:
    """Masks everything that rustfmt is not expected to format. Positions and lines are preserved."""

    def mask(text: str) -> str:
        return re.sub(r"[^\n]", "_", text)

    code = COMMENT_OR_LITERAL.sub(lambda found: mask(found[0]), source)
    parts = []
    position = 0
    while group := EXEMPT_GROUP.search(code, position):
        end = end_of_group(code, group.start())
        if code.startswith(SKIP_ATTRIBUTE, group.start()):
            end = end_of_item(code, end)
        parts += [code[position : group.start()], mask(code[group.start() : end])]
        position = end
    return "".join(parts) + code[position:]


def skipped_lines(source: str) -> list[int]:
    """Returns the numbers of the lines that rustfmt leaves as they are."""
    spaces = [space.start() for space in SPACE_BETWEEN_TOKENS.finditer(formattable_code(source))]
    widened = " ".join(source[start:end] for start, end in zip([0, *spaces], [*spaces, None]))
    formatted = subprocess.run(
        ["rustfmt", "--edition=2024"],
        input=widened,
        cwd=ROOT,
        stdout=subprocess.PIPE,
        text=True,
        check=True,
    ).stdout
    lines = formattable_code(formatted).splitlines()
    originals = formatted.splitlines()
    return [
        number
        for number, (line, original) in enumerate(zip(lines, originals), 1)
        if (found := DOUBLED_SPACE.search(line))
        and not original.startswith("//", found.end() - 1)
        and not STRING_CONSTANT.fullmatch(line)
    ]


def faults(path: str) -> Iterator[str]:
    previous = None
    for number in skipped_lines((ROOT / path).read_text()):
        # Report each statement once. Nearby lines are assumed to belong to the same statement.
        if previous is None or number - previous > 5:
            yield (
                f"{path}:{number}: rustfmt skips this statement: break its long string with `\\`, "
                "or move the string or comment out of the expression"
            )
        previous = number


def main(folders: list[str]) -> int:
    command = ["git", "ls-files", "--cached", "--others", "--exclude-standard", "--", *folders]
    listed = subprocess.check_output(command, cwd=ROOT, text=True).split()
    paths = [path for path in listed if path.endswith(".rs") and (ROOT / path).exists()]
    with ThreadPoolExecutor(4) as pool:
        found = [fault for file in pool.map(lambda path: list(faults(path)), paths) for fault in file]
    for fault in found:
        print(fault)
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
