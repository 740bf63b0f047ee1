"""Checks the structure and length of the guide's task pages, and the hidden and output blocks of all pages.

Does not run any page's commands.
"""

import re
import sys
from collections.abc import Iterator

from .pages import ROOT, SRC, pieces

TASK_PAGES = SRC / "how-to"
TASK_WORDS_MAX = 1500
FENCE = re.compile(r"^```.*?^```$", re.MULTILINE | re.DOTALL)
RUNNABLE_BLOCK = re.compile(r"^```sh\n(.*?)^```$", re.MULTILINE | re.DOTALL)


def problems(text: str) -> Iterator[str]:
    if (words := len(text.split())) > TASK_WORDS_MAX:
        yield f"{words} words; at most {TASK_WORDS_MAX}: move reasons to Concepts, and tables to the Reference"
    headings = re.findall(r"^## (.*)$", FENCE.sub("", text), re.MULTILINE)
    if headings[:1] != ["Prerequisites"]:
        yield 'the first section after the goal must be "Prerequisites"'
    if not any(heading.startswith("Verify") for heading in headings):
        yield 'no heading begins with "Verify"'
    if blocks := RUNNABLE_BLOCK.findall(text):
        if not blocks[0].startswith("source examples/guide/sample.sh "):
            yield "the first command must be `source examples/guide/sample.sh NAME`"
        if not blocks[-1].endswith("stop_sample\n"):
            yield "the last command must be `stop_sample`"


def invalid_blocks() -> Iterator[str]:
    for page in [ROOT / "README.md", *sorted(SRC.rglob("*.md"))]:
        try:
            pieces(page.read_text())
        except ValueError as error:
            yield f"{page.name}: {error}"


def main() -> None:
    pages = [
        page
        for page in sorted(TASK_PAGES.glob("*.md"))
        if not sys.argv[1:] or any(word in page.name for word in sys.argv[1:])
    ]
    found = [f"{page.name}: {problem}" for page in pages for problem in problems(page.read_text())]
    found += invalid_blocks()
    print("\n      ".join(["FAIL  structure of the pages", *found]) if found else "ok    structure of the pages")
    sys.exit(1 if found else 0)


if __name__ == "__main__":
    main()
