#!/usr/bin/env python3
"""Checks the comparison with other meshes: each "yes" has a footnote that names tests of this repository."""

import pathlib
import re
import sys

ROOT = pathlib.Path(__file__).resolve().parents[3]
PAGE = ROOT / "docs/src/reference/compared.md"

FOOTNOTE = re.compile(r"^\[\^(\w+)\]: (.*(?:\n {4}.*)*)", re.MULTILINE)
TEST = re.compile(r"`([^`]+)::(\w+)`")


def is_test(file, function):
    """Whether the file has a test function of this name. Other attributes may stand between `#[test]` and the function."""
    path = ROOT / file
    pattern = rf"#\[(?:tokio::)?test\b[^\n]*\n(?:\s*#\[[^\n]*\n)*\s*(?:async )?fn {function}\("
    if path.suffix == ".py":
        pattern = rf"\ndef {function}\(part\b"
    return path.is_file() and re.search(pattern, path.read_text()) is not None


def problems(text):
    tests = {name: TEST.findall(body) for name, body in FOOTNOTE.findall(text)}
    rows = [line.strip("|").split("|") for line in text.splitlines() if line.startswith("| ")]
    answers = {row[0].strip(): row[1].strip() for row in rows}
    if not any("yes" in answer for answer in answers.values()):
        yield "no row has a yes: the tables have another form than this check expects"
    for feature, answer in answers.items():
        named = re.findall(r"\[\^(\w+)\]", answer)
        if "yes" in answer and not any(tests.get(name) for name in named):
            yield f"{feature}: the yes names no test"
    for name, found in tests.items():
        yield from (f"[^{name}]: no test {function} in {file}" for file, function in found if not is_test(file, function))


def main():
    found = list(problems(PAGE.read_text()))
    print("\n      ".join(["FAIL  comparison with other meshes", *found]) if found else "ok    comparison with other meshes")
    sys.exit(1 if found else 0)


main()
