"""Compares the sample output of a page with what its command has printed.

A page shows real output. Values that differ in each run, such as ids, times and durations, are masked on both sides
before the comparison. The marker of an output block can add options:

    <!-- output; varies: REGEX -->   also masks the matches of this regular expression
    <!-- output; any order -->       the lines may be printed in another order

A line that consists of `...` represents omitted lines. Consecutive blanks equal a single blank.
"""

import re
from dataclasses import dataclass

OMITTED_LINES = "..."
MASK = "\0"
VOLATILE = re.compile(
    r"(?:/[\w.-]+)*/weft-sample\.\w+"  # the sample's directory
    r"|\b[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}\b"  # UUID
    r"|\b[0-9a-f]{2}(?::[0-9a-f]{2}){7,}\b"  # serial number or fingerprint
    r"|\b[0-9a-f]{8,}\b"  # hash
    r"|\b\d{4}-\d\d-\d\d(?:[T ]\d\d:\d\d(?::\d\d(?:\.\d+)?)?(?:Z|[+-]\d\d:\d\d| \+0000 UTC| UTC)?)?"  # date
    r"|\b\d\d:\d\d:\d\d(?:\.\d+)?"  # time of day
    r"|\b(?:\d+(?:\.\d+)? ?(?:ns|µs|ms|s|min|m|h))+\b"  # duration
    r"|(?<![\w+/])[A-Za-z0-9+/]{43}="  # key in base64
)


@dataclass
class SampleOutput:
    text: str
    varies: re.Pattern[str] | None = None
    in_any_order: bool = False

    @staticmethod
    def parse(text: str, options: str) -> "SampleOutput":
        """Parses a sample. `options` is the marker's text after `output`. Raises ValueError for an unknown option."""
        sample = SampleOutput(text)
        for option in filter(None, (option.strip() for option in options.split("; "))):
            if option == "any order":
                sample.in_any_order = True
            elif option.startswith("varies: "):
                sample.varies = re.compile(option.removeprefix("varies: "))
            else:
                raise ValueError(f"unknown option of an output block: {option}")
        return sample

    def masked_lines(self, text: str) -> list[str]:
        lines = (re.sub(r"[ \t]+", " ", line).strip() for line in text.strip("\n").split("\n"))
        lines = (VOLATILE.sub(MASK, line) for line in lines)
        return [re.sub(f"{MASK}+", MASK, self.varies.sub(MASK, line) if self.varies else line) for line in lines]

    def matches(self, printed: str) -> bool:
        shown, actual = self.masked_lines(self.text), self.masked_lines(printed)
        if self.in_any_order:
            return sorted(shown) == sorted(actual)
        pattern = "".join(r"(?:[^\n]*\n)*" if line == OMITTED_LINES else re.escape(line) + "\n" for line in shown)
        return re.fullmatch(pattern, "".join(line + "\n" for line in actual)) is not None

    def problem(self) -> str | None:
        """Returns why a comparison with this sample would verify nothing, or None if the sample is usable."""
        shown = [line for line in self.text.splitlines() if line.strip() not in ("", OMITTED_LINES)]
        if not shown:
            return "the output block shows no line"
        if self.varies and any(self.varies.fullmatch(probe) for probe in ("", "any other text")):
            return f"`varies: {self.varies.pattern}` matches any text"
        return None
