#!/usr/bin/env python3
"""Finds import cycles between the modules of a crate.

tools/module_cycles.py             every crate; exit code 1 if there is a cycle
tools/module_cycles.py proxy       one crate, with the imports of each cycle
"""

from __future__ import annotations

import re
import sys
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent

# Maps an importing module and an imported module to the files that contain the import.
Imports = dict[str, dict[str, set[str]]]


def is_test(path: Path) -> bool:
    return "tests" in path.parts or path.stem.endswith("tests")


def code_of(path: Path) -> str:
    text = path.read_text().split("#[cfg(test)]\nmod tests {", 1)[0]
    return re.sub(r"//.*", "", text)


def is_group(folder: Path) -> bool:
    """Returns whether the folder's mod.rs only declares modules. Such modules are treated as separate modules."""
    declarations = folder / "mod.rs"
    return (
        declarations.exists()
        and not re.sub(r"(#\[.*\]\s*)*(pub(\(\w+\))? )?mod \w+;", "", code_of(declarations)).strip()
    )


def modules_of(folder: Path) -> set[str]:
    """Returns the modules in a crate root or a grouping folder, as paths like `request::call`."""
    modules = {path.stem for path in folder.glob("*.rs")} - {"lib", "main", "mod"}
    for inner in filter(Path.is_dir, folder.iterdir()):
        modules |= {f"{inner.name}::{name}" for name in modules_of(inner)} if is_group(inner) else {inner.name}
    return {name for name in modules if not name.endswith("tests")}


def module_at(path: list[str], modules: set[str]) -> str | None:
    """Returns the module that contains the item with this path."""
    return next((name for length in range(len(path)) if (name := "::".join(path[: length + 1])) in modules), None)


def paths_in(tree: str) -> Iterator[list[str]]:
    """Yields the paths of a use tree like `a::{b, c::{d, e}}`."""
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
    """Maps each name that the crate root imports to its module. Importing such a name counts as importing the
    module.
    """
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
    """Returns the strongly connected components of the import graph that have more than one module."""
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
            status = 1
            print(f"{source.relative_to(ROOT)}: {len(cycle)} modules import each other: {', '.join(sorted(cycle))}")
            for module in sorted(cycle) if crates else []:
                for target in sorted(cycle & imports[module].keys()):
                    print(f"  {module} -> {target}: {', '.join(sorted(imports[module][target]))}")
    return status


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
