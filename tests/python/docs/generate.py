"""Generates the parts of the reference that come from the code, so that they cannot become outdated.

    python3 -m tests.python.docs.generate WEFT            updates docs/src/reference
    python3 -m tests.python.docs.generate --check WEFT    fails when a page differs from what it would write

Commands come from `weft <verb> -h`, checks from `weft check -list`, routes from agent/http/src/table.rs, configuration keys
from agent/config/src/schema/agent_keys.rs, and the compatibility page from the routes and tests/differential/differences.conf.
Generated parts are between `<!-- generated: NAME -->` and `<!-- end generated -->`.
"""

import json
import os
import pathlib
import re
import subprocess
import sys

sys.dont_write_bytecode = True
from . import compatibility

ROOT = pathlib.Path(__file__).resolve().parents[3]
REFERENCE = ROOT / "docs/src/reference"


def help_of(weft, verb):
    env = {**{k: v for k, v in os.environ.items() if not k.startswith(("WEFT_", "CONSUL_"))}, "COLUMNS": "100"}
    return subprocess.run([weft, *verb, "-h"], env=env, check=True, capture_output=True, text=True).stdout.rstrip()


def section(text, name):
    """The lines below `name:` in a help text."""
    match = re.search(rf"^{name}:\n(.*?)(?=^\S|\Z)", text, re.M | re.S)
    return match[1].rstrip() if match else ""


def commands(weft):
    """The help text of every command; the options that all of them share are listed once, at the end."""
    shared = ""
    pages = []

    def walk(verb):
        nonlocal shared
        text = (
            help_of(weft, verb)
            if verb
            else subprocess.run([weft, "help", "--all"], check=True, capture_output=True, text=True).stdout.rstrip()
        )
        agent = section(text, "Agent")
        shared = shared or agent
        note = "Also takes the [options to reach the agent](#options-to-reach-the-agent)."
        # A command with other options in this section (debug) shows the whole section.
        if agent == shared:
            text = re.sub(r"^Agent:\n.*?(?=^\S|\Z)", "", text, flags=re.M | re.S).rstrip()
        children = re.findall(r"^  ([a-z][a-z-]*) ", section(text, "Commands") if verb else text, re.M)
        if verb:
            folded = agent and agent == shared
            pages.append(f"## weft {' '.join(verb)}\n\n```text\n{text}\n```" + (f"\n\n{note}" if folded else ""))
        else:
            pages.append(f"```text\n{text}\n```")
        for child in sorted(children):
            walk([*verb, child])

    walk([])
    pages.append(f"## Options to reach the agent\n\n```text\n{shared}\n```")
    return "\n\n".join(pages)


def route_table():
    """(position, method, path, names of parameters, summary) of every route, and (position, name) of every family."""
    text = (ROOT / "agent/http/src/table.rs").read_text()
    lists = {
        name: re.findall(r'"([^"]*)"', body)
        for name, body in re.findall(r"^const (\w+): &\[&str\] = &\[(.*?)\];", text, re.M | re.S)
    }
    entry = re.compile(
        r'route\((\w+), "([^"]+)",\s*(?:RequiredPermission::\w+\((?:[^()]|\((?:[^()])*\))*\)|\w+),\s*(\w+|&\[[^\]]*\]),\s*to!\([^)]*\),\s*"([^"]+)"',
        re.S,
    )
    table = text[text.index("static TABLE: ") :]
    found = [(m.start(), m) for m in entry.finditer(table)]
    if len(found) != table.count("route("):
        sys.exit(f"routes: understood {len(found)} of {table.count('route(')}")
    families = [(m.start(), m[1]) for m in re.finditer(r"^    // (.*)$", table, re.M)]
    rows = []
    for at, m in found:
        names = lists[m[3]] if m[3] in lists else re.findall(r'"([^"]*)"', m[3])
        rows.append((at, m[1], m[2] + ("…" if m[2].endswith("/") else ""), names, m[4]))
    return rows, families


def routes(_weft):
    """The routes of the HTTP API, one table for each family."""
    rows, families = route_table()
    out = []
    for number, (start, family) in enumerate(families):
        end = families[number + 1][0] if number + 1 < len(families) else float("inf")
        out += [f"### {family}", "", "| Request | What it does | Parameters |", "|---|---|---|"]
        for at, method, path, names, summary in rows:
            if start < at < end:
                out.append(f"| `{method} {path}` | {summary} | {' '.join(f'`{n}`' for n in names) or '–'} |")
        out.append("")
    return "\n".join(out).rstrip()


def keys():
    """Every configuration key outside definitions as (dotted path, effect, reloadable, new name)."""
    text = (ROOT / "agent/config/src/schema/agent_keys.rs").read_text()
    tables = dict(re.findall(r"^(?:pub\(crate\) )?const ([A-Z_]+): &\[SchemaKey\] = &\[\n(.*?)^\];", text, re.M | re.S))

    def items(body):
        """Splits a table at the commas of its own level."""
        depth, start, out = 0, 0, []
        for at, char in enumerate(body):
            depth += char in "([" and 1 or char in ")]" and -1 or 0
            if char == "," and depth == 0:
                out.append(body[start:at])
                start = at + 1
        return [re.sub(r"//[^\n]*", "", item).strip() for item in [*out, body[start:]] if re.search(r"\w+\(", item)]

    def walk(body, path):
        for item in items(body):
            how, name = re.match(r'(\w+)\(\s*"([^"]+)"', item).groups()
            full = path + name
            live = ".live()" in item
            inner = re.search(r"Section\((?:([A-Z_]+)\)|&\[(.*)\]\))", item, re.S)
            if inner and how != "inert":
                yield from (
                    (p, e, l or live, n) for p, e, l, n in walk(tables[inner[1]] if inner[1] else inner[2], full + ".")
                )
            else:
                new = re.search(r'"([^"]+)"\s*,?\s*\)(?:\.live\(\))?$', item)[1] if how == "old" else None
                yield full, how, live, new

    return list(walk(tables["TOP"], ""))


def checks(weft):
    """The checks of `weft check`, one table for each group."""
    found = json.loads(subprocess.run([weft, "check", "-list", "-o", "json"], check=True, capture_output=True).stdout)
    out, group = [], None
    for check in found:
        if check["Group"] != group:
            group = check["Group"]
            out += ["", f"## {group}", "", "| Id | Expected | Remedy |", "|---|---|---|"]
        out.append(f"| `{check['ID']}` | {check['What']} | {check['Hint'].replace('|', chr(92) + '|')} |")
    return "\n".join(out).strip()


def listed(how):
    names = sorted(f"`{path}`" for path, effect, _, _ in keys() if effect == how)
    return ", ".join(names) + "."


def renamed(_weft):
    rows = [f"| `{path}` | `{new}` |" for path, effect, _, new in keys() if effect == "old"]
    return "\n".join(["| Old name | Name |", "|---|---|", *rows])


def reloadable(_weft):
    tops = sorted({path.split(".")[0] for path, effect, live, _ in keys() if live and effect == "key"})
    definitions = {"service", "services", "check", "checks"}
    return (
        ", ".join(f"`{top}`" for top in tops if top not in definitions) + "; `service`, `services`, `check`, `checks`."
    )


PARTS = {
    "commands": commands,
    "checks": checks,
    "routes": routes,
    "compatibility": lambda _: compatibility.tables([(method, path) for _, method, path, _, _ in route_table()[0]]),
    "inert": lambda _: listed("inert"),
    "silent": lambda _: listed("silent"),
    "renamed": renamed,
    "reloadable": reloadable,
}
PART = re.compile(r"(<!-- generated: (\w+) -->\n)(.*?)(<!-- end generated -->)", re.S)


def undocumented(text):
    """Keys with an effect that the hand-written part of the page does not contain."""
    text = PART.sub("", text)
    # The four parts of `tls` take the same keys.
    shown = lambda path: re.sub(r"^tls\.\w+\.", "tls.*.", path)
    return [path for path, effect, _, _ in keys() if effect == "key" and f"`{shown(path)}`" not in text]


def unexplained():
    """Reasons that the code gives and the page of errors does not have; `session.…` there stands for a family."""
    page = (REFERENCE / "errors-and-exit-codes.md").read_text()
    names = re.findall(r"`([a-z_]+(?:\.[a-z_0-9]+)*(?:\.[…*])?)`", page)
    exact = set(names)
    families = tuple(name[:-1] for name in names if name[-1] in "…*")
    name = r'"([a-z_]+(?:\.[a-z_0-9]+)+)"'
    given = re.compile(rf"ApiError::\w+\(\s*(?:StatusCode::\w+,\s*)?{name}|=> {name},|reason(?:: | = ){name}")
    found = set()
    agent = (
        "agent",
        *(f"agent/{part}" for part in ("acl", "audit", "config", "dns", "http", "local", "login", "mesh")),
    )
    for crate in (
        *agent,
        "catalog",
        "cli",
        "agent/client",
        "lib/cluster",
        "lib/gossip",
        "lib/identity",
        "lib/outbound",
        "proxy",
        "server",
    ):
        for file in sorted((ROOT / crate / "src").rglob("*.rs")):
            if "tests" not in str(file.relative_to(ROOT)):
                code = file.read_text().split("#[cfg(test)]")[0]
                found.update(name for groups in given.findall(code) for name in groups if name)
    # Settings and the names of metrics and of protocols stand where reasons do, too.
    others = {path for path, _, _, _ in keys()}
    return sorted(found - exact - others - {name for name in found if name.startswith(families)})


def main():
    check = "--check" in sys.argv
    weft = sys.argv[-1]
    stale = []
    for page in sorted(REFERENCE.glob("*.md")):
        old = page.read_text()
        new = PART.sub(lambda m: f"{m[1]}\n{PARTS[m[2]](weft)}\n\n{m[4]}", old)
        if new != old and not check:
            page.write_text(new)
        elif new != old:
            stale.append(f"{page.name} is stale: run python3 -m tests.python.docs.generate WEFT")
        if page.name == "errors-and-exit-codes.md":
            stale += [f"errors-and-exit-codes.md does not explain `{reason}`" for reason in unexplained()]
        if page.name == "configuration.md":
            stale += [f"configuration.md does not describe `{path}`" for path in undocumented(new)]
    print("\n      ".join(["FAIL  generated reference", *stale]) if stale else "ok    generated reference")
    sys.exit(1 if stale else 0)


if __name__ == "__main__":
    main()
