"""Checks that every number in the README also appears in bench/RESULTS.md, in the same format.

All numbers of a table row must appear on a single line of the results. A duration in minutes must appear with
its unit.
"""

import pathlib
import re
import sys
from collections.abc import Iterator

ROOT = pathlib.Path(__file__).resolve().parents[3]
FENCE = re.compile(r"^```.*?^```$", re.MULTILINE | re.DOTALL)
SHELL_COMMENT = re.compile(r" # (.*)")
# Matches text whose numbers are not benchmark results: hidden blocks, inline code, URLs and versions.
NO_RESULT = re.compile(r"<!--.*?-->|`[^`]*`|\]\([^)]*\)|<http[^>]*>|Rust [\d.]+|Apache-2\.0|HTTP/[\d.]+", re.DOTALL)
FIGURE = re.compile(r"(?<![\w.,])\d+(?:[.,]\d+)*(?: minutes)?")


def figures(text: str) -> set[str]:
    return set(FIGURE.findall(text))


def problems(readme: str, results: str) -> Iterator[str]:
    # In code blocks, check only the comments.
    prose = NO_RESULT.sub("", FENCE.sub(lambda block: "\n".join(SHELL_COMMENT.findall(block[0])), readme))
    if not figures(prose):
        yield "the README has no figures: it has another form than this check expects"
    yield from (f"{figure} is not in bench/RESULTS.md" for figure in sorted(figures(prose) - figures(results)))
    result_lines = [figures(line) for line in results.splitlines()]
    for row in prose.splitlines():
        if row.startswith("| ") and not any(figures(row) <= line for line in result_lines):
            yield f"no line of bench/RESULTS.md has all figures of this row: {row}"


def main() -> None:
    found = list(problems((ROOT / "README.md").read_text(), (ROOT / "bench/RESULTS.md").read_text()))
    print("\n      ".join(["FAIL  figures of the README", *found]) if found else "ok    figures of the README")
    sys.exit(1 if found else 0)


if __name__ == "__main__":
    main()
