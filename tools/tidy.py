#!/usr/bin/env python3
"""Checks what keeps the source readable for newcomers: wording, names, references, and the sizes of functions, files and folders.
Also checks the layers of crates, and that only the platform layer uses the operating system directly.

    tools/tidy.py                 the whole tree; exit code 1 if a rule is broken
    tools/tidy.py proxy raft      only these folders
    tools/tidy.py --counts        figures by crate
    tools/tidy.py --types proxy   types whose name is one word, or stands for several types
"""

from __future__ import annotations

import io
import re
import subprocess
import sys
import tokenize
import tomllib
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
FILE_LINES_MAX = 800
FUNCTION_LINES_MAX = 120
FOLDER_FILES_MAX = 30
# One file for each command, and for each fuzz target.
FLAT_FOLDERS = {"cli/src", "tests/fuzz/src/bin"}
# Per 1,000 words of comments.
VOICES_MAX = 2.0
ONE_WORD_TYPES_MAX = 0.05

# Words that personify processes and data. ARCHITECTURE.md lists the terms to use.
VOICES = re.compile(
    r"\b(tells?|told|hears?|heard|says?|said|asks?|asked|speaks?|spoke|nobody|somebody|whoever|whom|whose"
    r"|anew|amiss|dice|askers?|answerers?|strangers?)\b",
    re.IGNORECASE,
)
# A comment stands by itself: search results and generated documentation show it alone.
LEANING = re.compile(r"^(Of|So|Whom|Whose|Their|Who|His|Theirs|The same)\b")
NEVER = re.compile(r"\b(dice|whoever|amiss|anew|askers?|answerers?)\b", re.IGNORECASE)
# Documents that are not in the tree.
UNKNOWN_DOCUMENT = re.compile(
    r"\b(DESIGN (§|F\d|[A-H]\b)|(CONSUL|PROXY|TRUST|EDGE|STACK|PAINS|PEERS|DESIGN)\.md|CONSUL [A-H]\b|TRUST [A-D]\b)"
)
# Associated types, which are indented, get their name from their trait.
TYPE = re.compile(
    r"^(?:\s*(?:pub(?:\([a-z: ]+\))? )?(?:struct|enum|trait|union)|(?:pub(?:\([a-z: ]+\))? )?type) ([A-Z]\w*)",
    re.MULTILINE,
)
# A type that ARCHITECTURE.md names.
MAPPED_TYPE = re.compile(r"`([A-Z][a-z]+[A-Z]\w*)")
# Parts of names that have a standard term: lifetime, request, update, received, output.
NAME_PARTS = {
    "life",
    "asked",
    "news",
    "heard",
    "told",
    "said",
    "lent",
    "office",
    "seams",
    "dice",
    "whoever",
    "amiss",
    "anew",
}
COMMENT_OR_TEXT = re.compile(r"""//[^\n]*|b?r(#*)".*?"\1|"(?:\\.|[^"\\])*"|'(?:\\.[^']*|[^'\\])'""", re.DOTALL)
FUNCTION = re.compile(
    r"^( *)(?:pub(?:\([^)]*\))? )?(?:const )?(?:async )?fn (\w+)[^;{]*\{\n.*?^\1\}", re.DOTALL | re.MULTILINE
)
# Interfaces of the operating system, and conditions on the system.
SYSTEM_INTERFACE = re.compile(
    r"\b(?:os::(?:unix|linux|fd|macos|darwin|windows)|(?:rustix|nix|libc)::|(?:signal|io)::unix)"
    r"|\btarget_(?:os|family|vendor)\b|\bcfg(?:!|_attr)?\([^)]*\b(?:unix|windows)\b"
    r"""|"/(?:proc|sys)/|read_dir\("/proc|"/dev/(?:fd/|u?random|log)"""
)
# The platform layer, the crates that only work on Linux, and the test tools.
SYSTEM_INTERFACE_USERS = (
    "lib/base/src/platform/",
    "proxy/capture/",
    "agent/containers/",
    "agent/pods/",
    "kubernetes/",
    "tests/chaos/",
)
# A misspelt key reads as null, so clients of the API use the types of weft-api. Lookups remain for documents that users write.
JSON_LOOKUP = re.compile(
    r"""(?<=[\w)\]?])\["[\w.-]+"\]|\.get(?:_mut)?\("[^/]|\.pointer(?:_mut)?\(|\bfield_(?:text|in_any_case)\("""
)
JSON_LOOKUPS_MAX = {"cli": 99, "agent/diagnostics": 0}
TUPLE_PARAMETER = re.compile(r"\bfn \w+(?:<[^{;]*?>)?\((?:[^{;]*?,)?\s*\([\w\s,()&]+\): ")
TUPLE_BINDING = re.compile(r"\blet \([^=;{]*?=\s+(?=\()")
TEST_PARTS = {"tests", "benches", "examples", "bench"}
# Test tools whose sources follow the same rules as the product.
CHECKED_TEST_TOOLS = ("tests/chaos/", "tests/sim/")


@dataclass
class Comment:
    """A block of neighbouring comment lines."""

    line: int
    text: str
    is_doc: bool


@dataclass
class Figures:
    """What is counted for one crate."""

    words: int = 0
    voices: int = 0
    types: list[tuple[str, str]] = field(default_factory=list)


def is_test(path: str) -> bool:
    parts = path.split("/")[1:] if path.startswith(CHECKED_TEST_TOOLS) else path.split("/")
    return bool(TEST_PARTS & set(parts[:-1])) or parts[-1].endswith("tests.rs")


def without_unit_tests(text: str) -> str:
    return text.split("#[cfg(test)]\nmod tests {", 1)[0]


def comments(text: str) -> Iterator[Comment]:
    block: Comment | None = None
    for number, line in enumerate(text.splitlines(), 1):
        found = re.match(r"\s*(//[/!]?)(?!/) ?(.*)", line) or re.search(r"\s(//) (?!/)(.*)$", line)
        starts_line = line.lstrip().startswith("//")
        if found and block and starts_line and block.is_doc == (found[1] != "//"):
            block.text += " " + found[2]
            continue
        if block:
            yield block
        block = Comment(number, found[2], found[1] != "//") if found else None
    if block:
        yield block


def files_of(*patterns: str) -> list[str]:
    listed = subprocess.run(
        ["git", "ls-files", "-co", "--exclude-standard", *patterns],
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=True,
    )
    return [path for path in sorted(set(listed.stdout.split())) if (ROOT / path).exists()]


def sources(folders: list[str]) -> Iterator[tuple[str, str]]:
    for path in files_of("*.rs"):
        if not folders or any(path.startswith(folder.rstrip("/") + "/") for folder in folders):
            yield path, (ROOT / path).read_text()


def words_of(name: str) -> int:
    return len(re.findall(r"[A-Z][a-z0-9]*", name))


def unclear_names(path: str, names: Iterable[str]) -> Iterator[str]:
    for name in sorted(set(names)):
        if NAME_PARTS & set(name.lower().split("_")):
            yield f'{path}: the name {name!r}: use the field\'s term (ARCHITECTURE.md, "Terms")'


def script_and_adr_faults() -> Iterator[str]:
    exempt = (ROOT / "tools/lint-exempt.txt").read_text().splitlines()
    for path in files_of("*.py"):
        if path not in exempt:
            tokens = tokenize.generate_tokens(io.StringIO((ROOT / path).read_text()).readline)
            yield from unclear_names(path, (token.string for token in tokens if token.type == tokenize.NAME))
    for path in files_of("docs/adr/*.md"):
        for word in sorted(set(NEVER.findall((ROOT / path).read_text()))):
            yield f'{path}: {word!r}: use the field\'s term (ARCHITECTURE.md, "Terms")'


def crowded_folders() -> Iterator[str]:
    counts = Counter(str(Path(path).parent) for path in files_of("*.rs", "*.py", "*.ts", "*.tsx", "*.sh"))
    for folder, count in sorted(counts.items()):
        if count > FOLDER_FILES_MAX and folder not in FLAT_FOLDERS:
            yield f"{folder}: {count} source files; at most {FOLDER_FILES_MAX}: group them by subject"


def tests_that_never_run() -> Iterator[str]:
    """Cargo finds neither a crate that is no default member, nor a file that is no module."""
    workspace = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]
    for member in sorted(set(workspace["members"]) - set(workspace["default-members"])):
        yield f"Cargo.toml: add {member!r} to default-members"
    for path in files_of("tests/e2e/*.rs", "*/tests/integration/*.rs"):
        file = ROOT / path
        module = file.parent if file.name == "mod.rs" else file.with_suffix("")
        parents = (module.parent / "main.rs", module.parent / "mod.rs", module.parent.with_suffix(".rs"))
        if file.name != "main.rs" and not any(
            one.exists() and f"mod {module.name};" in one.read_text() for one in parents
        ):
            yield f"{path}: its tests never run: add `mod {module.name};` to the parent module"


def system_interfaces(path: str, code: str) -> Iterator[str]:
    """Uses of the operating system outside the platform layer."""
    if path.startswith(SYSTEM_INTERFACE_USERS):
        return
    for number, line in enumerate(code.splitlines(), 1):
        if not line.lstrip().startswith("//") and (found := SYSTEM_INTERFACE.search(line)):
            yield f"{path}:{number}: {found[0]!r} depends on the operating system: use or extend weft_base::platform"


def is_tuple_statement(code: str, start: int) -> bool:
    """Returns whether the parenthesis at `start` opens a tuple that ends its statement."""
    depth = 0
    has_comma = False
    for position in range(start, len(code)):
        character = code[position]
        depth += (character in "([{") - (character in ")]}")
        has_comma |= depth == 1 and character == ","
        if depth == 0:
            return has_comma and code.startswith(";", position + 1)
    return False


def needless_tuples(path: str, text: str) -> Iterator[str]:
    """Finds tuples that only bundle parameters or bindings. Clippy has no lint for either."""
    code = COMMENT_OR_TEXT.sub(lambda found: "\n" * found[0].count("\n"), text)

    def line_of(found: re.Match[str]) -> int:
        return code.count("\n", 0, found.start()) + 1

    for found in TUPLE_PARAMETER.finditer(code):
        yield f"{path}:{line_of(found)}: a parameter is a tuple pattern: use separate parameters, or a struct"
    for found in TUPLE_BINDING.finditer(code):
        if is_tuple_statement(code, found.end()):
            yield f"{path}:{line_of(found)}: a `let` binds several values: use one `let` for each value"


def faults(path: str, text: str) -> Iterator[str]:
    """What is wrong with one file."""
    lines = text.count("\n")
    if lines > FILE_LINES_MAX:
        yield f"{path}:1: {lines} lines; at most {FILE_LINES_MAX}: give each job a file of its own"
    for function in FUNCTION.finditer(text):
        if (length := function[0].count("\n") + 1) > FUNCTION_LINES_MAX:
            yield f"{path}: {function[2]} has {length} lines; at most {FUNCTION_LINES_MAX}: give each step a function"
    yield from unclear_names(path, re.findall(r"\w+", COMMENT_OR_TEXT.sub(" ", text)))
    yield from needless_tuples(path, text)
    if is_test(path):
        return
    yield from system_interfaces(path, without_unit_tests(text))
    for comment in comments(without_unit_tests(text)):
        where = f"{path}:{comment.line}"
        if comment.is_doc and (leaning := LEANING.match(comment.text)):
            yield f"{where}: a comment begins with {leaning[0]!r}: it has to make sense alone"
        for word in NEVER.findall(comment.text):
            yield f'{where}: {word!r}: use the field\'s term (ARCHITECTURE.md, "Terms")'
        for document in UNKNOWN_DOCUMENT.finditer(comment.text):
            yield f"{where}: {document[0]!r} is not in the tree: name the ADR, the RFC or Consul's page"


def unknown_types(files: list[tuple[str, str]]) -> Iterator[str]:
    """Types that ARCHITECTURE.md names, but that were renamed or removed."""
    for number, line in enumerate((ROOT / "ARCHITECTURE.md").read_text().splitlines(), 1):
        for name in MAPPED_TYPE.findall(line):
            if not any(name in text for _, text in files):
                yield f"ARCHITECTURE.md:{number}: {name!r} is not in the code: search for its new name"


def json_lookups(files: list[tuple[str, str]]) -> Iterator[str]:
    for crate, limit in JSON_LOOKUPS_MAX.items():
        texts = (text for path, text in files if path.startswith(f"{crate}/") and not is_test(path))
        count = sum(len(JSON_LOOKUP.findall(without_unit_tests(text))) for text in texts)
        if count > limit:
            yield f"{crate}: {count} lookups of JSON by string; at most {limit}: read responses into the types of weft-api"


def layers() -> dict[str, int]:
    """Returns the line of each crate in the diagram of ARCHITECTURE.md, counted from the top."""
    diagram = (ROOT / "ARCHITECTURE.md").read_text().split("<!-- layers -->")[1].split("```")[1]
    rows = [line.split("│")[2].split() for line in diagram.splitlines() if line.startswith("│")]
    return {"." if crate == "src" else crate: line for line, row in enumerate(rows) for crate in row}


def upward_dependencies() -> Iterator[str]:
    workspace = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]
    declared = workspace["dependencies"].items()
    folders = {name: source["path"] for name, source in declared if isinstance(source, dict) and "path" in source}
    lines = layers()
    crates = {crate for crate in workspace["default-members"] if crate.split("/")[0] not in TEST_PARTS}
    for crate in sorted(crates ^ set(lines)):
        yield f"ARCHITECTURE.md: {crate!r} must be both a member of the workspace and in the diagram of crates"
    for crate in sorted(crates & set(lines)):
        manifest = tomllib.loads((ROOT / crate / "Cargo.toml").read_text())
        for section in (manifest, *manifest.get("target", {}).values()):
            for name in section.get("dependencies", {}):
                if name in folders and lines.get(folders[name], -1) <= lines[crate]:
                    yield f"{crate}/Cargo.toml: {name} is not below this crate in the diagram of ARCHITECTURE.md"


def figures_of(files: list[tuple[str, str]]) -> dict[str, Figures]:
    by_crate: dict[str, Figures] = defaultdict(Figures)
    for path, text in files:
        if is_test(path):
            continue
        code = without_unit_tests(text)
        figures = by_crate[path.split("/")[0]]
        for comment in comments(code):
            figures.words += len(re.findall(r"[A-Za-z']+", comment.text))
            figures.voices += len(VOICES.findall(comment.text))
        # The other platforms' implementations have the same names as Linux's, and a build has only one of them.
        if not path.startswith(("lib/base/src/platform/portable", "lib/base/src/platform/windows")):
            figures.types += [(name, path) for name in TYPE.findall(code)]
    return by_crate


def main(arguments: list[str]) -> int:
    folders = [argument for argument in arguments if not argument.startswith("--")]
    files = list(sources(folders))
    by_crate = figures_of(files)
    types = [found for figures in by_crate.values() for found in figures.types]
    every = (
        types
        if not folders
        else [found for figures in figures_of(list(sources([]))).values() for found in figures.types]
    )
    uses = Counter(name for name, _ in every)
    if "--types" in arguments:
        for name, path in sorted(types, key=lambda found: found[1]):
            if words_of(name) < 2 or uses[name] > 1:
                print(f"{path}\t{name}\t{uses[name]}")
        return 0
    words, voices = sum(f.words for f in by_crate.values()), sum(f.voices for f in by_crate.values())
    one_word = sum(words_of(name) < 2 for name, _ in types) / max(len(types), 1)
    shared = sum(uses[name] > 1 for name, _ in types) / max(len(types), 1)
    rate = 1000 * voices / max(words, 1)
    if "--counts" in arguments:
        for crate, figures in sorted(by_crate.items()):
            print(
                f"{crate:10} {1000 * figures.voices / max(figures.words, 1):5.1f} voices per 1,000 words of comments ({figures.words})"
            )
        print(f"all {rate:.1f}; types {len(types)}, of one word {one_word:.0%}, sharing a name {shared:.0%}")
        return 0
    found = [fault for path, text in files for fault in faults(path, text)]
    if rate > VOICES_MAX:
        found.append(f"comments: {rate:.1f} voices per 1,000 words; at most {VOICES_MAX}: --counts shows where")
    if not folders:
        found += [
            *unknown_types(files),
            *json_lookups(files),
            *upward_dependencies(),
            *crowded_folders(),
            *tests_that_never_run(),
            *script_and_adr_faults(),
        ]
        several = sorted(name for name, count in uses.items() if count > 1)
        found += [f"types: {name!r} is several types: give each a name that says which" for name in several]
        if one_word > ONE_WORD_TYPES_MAX:
            found.append(f"types: {one_word:.0%} have a name of one word; at most {ONE_WORD_TYPES_MAX:.0%}")
    for fault in found:
        print(fault)
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
