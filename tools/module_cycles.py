#!/usr/bin/env python3
"""Finds modules of a crate that import each other: they can only be understood together.

tools/module_cycles.py             every crate; exit code 1 if a cycle has more than three modules
tools/module_cycles.py proxy       one crate, with the imports of each cycle
"""

from __future__ import annotations

import re
import sys
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
CYCLE_MAX = 3

# Module → module that it imports → files in which it does.
Imports = dict[str, dict[str, set[str]]]


def is_test(path: Path) -> bool:
    return "tests" in path.parts or path.stem.endswith("tests")


def code_of(path: Path) -> str:
    text = path.read_text().split("#[cfg(test)]\nmod tests {", 1)[0]
    return re.sub(r"//.*", "", text)


def is_group(folder: Path) -> bool:
    """Whether a folder only groups modules, which then count one by one."""
    declarations = folder / "mod.rs"
    return (
        declarations.exists()
        and not re.sub(r"(#\[.*\]\s*)*(pub(\(\w+\))? )?mod \w+;", "", code_of(declarations)).strip()
    )


def modules_of(folder: Path) -> set[str]:
    """The modules below a crate's root or a group, as paths like `request::call`."""
    modules = {path.stem for path in folder.glob("*.rs")} - {"lib", "main", "mod"}
    for inner in filter(Path.is_dir, folder.iterdir()):
        modules |= {f"{inner.name}::{name}" for name in modules_of(inner)} if is_group(inner) else {inner.name}
    return {name for name in modules if not name.endswith("tests")}


def module_at(path: list[str], modules: set[str]) -> str | None:
    """The module that contains the item with this path."""
    return next((name for length in range(len(path)) if (name := "::".join(path[: length + 1])) in modules), None)


def paths_in(tree: str) -> Iterator[list[str]]:
    """The paths of a tree like `a::{b, c::{d, e}}`."""
    path: list[str] = []
    branches = [0]
    for token in re.findall(r"\w+|[{},]", tree + ","):
        if token == "{":
            branches.append(len(path))
        elif token in ",}":
            yield path
            path = path[: branches.pop() if token == "}" else branches[-1]]
        else:
            path = [*path, token]


def exports_of(root: Path, modules: set[str]) -> dict[str, str]:
    """Names that the crate's root takes from its modules: importing one is importing the module."""
    trees = re.findall(r"use (?:self::|crate::)?([^;]+);", code_of(root))
    return {path[-1]: module for tree in trees for path in paths_in(tree) if (module := module_at(path, modules))}


def imports_of(source: Path) -> Imports:
    modules = modules_of(source)
    roots = [source / "lib.rs", source / "main.rs"]
    exports = exports_of(next(root for root in roots if root.exists()), modules)
    imports: Imports = defaultdict(lambda: defaultdict(set))
    for file in source.rglob("*.rs"):
        relative = file.relative_to(source)
        here = [part for part in relative.with_suffix("").parts if part != "mod"]
        module = module_at(here, modules)
        if module is None or is_test(relative):
            continue
        for base, tree in re.findall(r"\b((?:super::)+|crate::)((?:\w+::)*(?:\{[^;]*?\};|\w+))", code_of(file)):
            start = [] if base == "crate::" else here[: -base.count("super")]
            for path in paths_in(tree):
                full = start + path
                target = module_at(full, modules) or exports.get(full[0] if full else "")
                if target and target != module:
                    imports[module][target].add(str(relative))
    return imports


def reachable(imports: Imports, start: str) -> set[str]:
    found: set[str] = set()
    waiting = [start]
    while waiting:
        for target in imports.get(waiting.pop(), {}):
            if target not in found:
                found.add(target)
                waiting.append(target)
    return found


def cycles_of(imports: Imports) -> set[frozenset[str]]:
    """Groups of modules of which each can reach every other."""
    reach = {module: reachable(imports, module) for module in list(imports)}
    groups = {
        frozenset(other for other in reach if other in reach[module] and module in reach[other]) for module in reach
    }
    return {group for group in groups if len(group) > 1}


def main(crates: list[str]) -> int:
    sources = sorted(
        path.parent / "src"
        for path in ROOT.glob("**/Cargo.toml")
        if "target" not in path.parts and any((path.parent / "src" / name).exists() for name in ("lib.rs", "main.rs"))
    )
    if crates:
        sources = [ROOT / crate / "src" for crate in crates]
    status = 0
    for source in sources:
        imports = imports_of(source)
        for cycle in cycles_of(imports):
            if len(cycle) > CYCLE_MAX:
                status = 1
            elif not crates:
                continue
            print(f"{source.relative_to(ROOT)}: {len(cycle)} modules import each other: {', '.join(sorted(cycle))}")
            for module in sorted(cycle) if crates else []:
                for target in sorted(cycle & imports[module].keys()):
                    print(f"  {module} -> {target}: {', '.join(sorted(imports[module][target]))}")
    return status


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
