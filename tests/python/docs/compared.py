#!/usr/bin/env python3
"""Checks the comparison with other meshes: tests/PROMISES.md names an existing test for each "yes"."""

import pathlib
import re
import sys

ROOT = pathlib.Path(__file__).resolve().parents[3]
PAGE = ROOT / "docs/src/reference/compared.md"
FEATURE_TESTS = ROOT / "tests/PROMISES.md"

TEST = re.compile(r"`([^`]+)::(\w+)`")


def is_test(file, function):
    """Returns whether the file has a test with this name. Other attributes may follow `#[test]`."""
    path = ROOT / file
    pattern = rf"#\[(?:tokio::)?test\b[^\n]*\n(?:\s*#\[[^\n]*\n)*\s*(?:async )?fn {function}\("
    if path.suffix == ".py":
        pattern = rf"\ndef {function}\(part\b"
    return path.is_file() and re.search(pattern, path.read_text()) is not None


def table_rows(path, heading):
    """Returns the second column of the tables after a heading, keyed by the first column."""
    section = path.read_text().partition(f"\n## {heading}\n")[2]
    rows = [line.strip("|").split("|") for line in section.splitlines() if line.startswith("| ")]
    return {row[0].strip(): row[1].strip() for row in rows if row[0].strip() != "Feature"}


def problems():
    supported = {
        feature for feature, cell in table_rows(PAGE, "Features of other meshes").items() if re.search(r"\byes\b", cell)
    }
    tests = {feature: TEST.findall(cell) for feature, cell in table_rows(FEATURE_TESTS, "Features").items()}
    if not supported:
        yield "no row has a yes: the tables have another form than this check expects"
    yield from (
        f"{feature}: tests/PROMISES.md names no test" for feature in sorted(supported) if not tests.get(feature)
    )
    for feature, found in tests.items():
        if feature not in supported:
            yield f"{feature}: the comparison has no yes for this row of tests/PROMISES.md"
        yield from (
            f"{feature}: no test {function} in {file}" for file, function in found if not is_test(file, function)
        )


def main():
    found = list(problems())
    print(
        "\n      ".join(["FAIL  comparison with other meshes", *found])
        if found
        else "ok    comparison with other meshes"
    )
    sys.exit(1 if found else 0)


main()
