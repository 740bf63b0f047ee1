"""Evaluates the output of `weft check` during a fault or a harmless event.

For a fault, the first line must describe the cause, no suggested command may contain a placeholder, and the
findings must clear after the repair. An event must not cause a finding. Each fault or event gets a new site,
because findings compare current traffic with that of the preceding minutes.
WEFT_SEED chooses the place and details of the faults in the group `mesh`.
"""

import argparse
import concurrent.futures
import os
import pathlib
import random
import re
import subprocess
import sys
import time

from ..harness import SOON, Report, last_result
from .events import EVENTS, STEADY_SECONDS, WINDOW_SECONDS
from .faults import COMBINATIONS, FIRST_LINES
from .gateway_faults import GATEWAY_FAULTS, Fault
from .site import QUESTIONS, own_site

# Warnings that are expected on every site: the API has no TLS, there is only one server, and no resolver forwards
# to weft.
STANDING = ("agent.exposed", "servers.tolerance", "dns.resolver")
PLACEHOLDER = re.compile(
    r"\b(ADDRESS|DESTINATION|DIR|DIRECTORY|FILE|GATEWAY|HOST|ID|KEY|KIND|NAME|NODE|PATH|PORT|REASON|ROUTE|SERVER|SERVICE|SOURCE|URL)\b"
    r"|<[\w-]+>|\((nobody|clients|outside)\)"
)
PAUSE_SECONDS, QUICK_SECONDS = 3, 6
SEED = int(os.environ.get("WEFT_SEED", "0"))


def mesh_fault(plant):
    chance = random.Random(f"{SEED} {plant.__name__}")
    combinations = [(place, path) for fault, place, path in COMBINATIONS if fault is plant]
    # Avoid the peer if possible, because `weft check` cannot inspect a peered cluster.
    place, path = chance.choice([one for one in combinations if "peer" not in one] or combinations)

    def steps(site):
        yield
        print(f"      {plant.__name__}: at {place}, path {path}, WEFT_SEED={SEED}")
        planted = plant(site, place, path, chance)
        yield
        planted.undo()

    return Fault(steps, (FIRST_LINES[plant],), path, "caller" if place == "server" else "server")


MESH_FAULTS = {plant.__name__: mesh_fault(plant) for plant in FIRST_LINES}
FAULTS = GATEWAY_FAULTS | MESH_FAULTS
GROUPS = {"gateway": GATEWAY_FAULTS, "events": EVENTS, "mesh": MESH_FAULTS}


def findings(*machines):
    """Returns the remedy of each finding on these machines, keyed by the finding's text. Omits `STANDING` warnings."""
    rows = [
        row
        for machine in machines
        for row in machine.json_of("check")[1]["Checks"]
        if row["Status"] in ("critical", "warning")
    ]
    found = {
        f"{row['ID']}: {one['Detail']}": one.get("Hint") or "" for row in rows for one in row.get("Problems") or [row]
    }
    return {text: remedy for text, remedy in found.items() if not any(check in text for check in STANDING)}


def poll(probe, is_wanted, seconds):
    """Like `last_result`, but polls less often, because each `weft check` requests a report from every agent."""
    end = time.monotonic() + seconds
    while not is_wanted(result := probe()) and time.monotonic() < end:
        time.sleep(PAUSE_SECONDS)
    return result


def lasting_findings(machines, seconds):
    return list(poll(lambda: findings(*machines), lambda found: not found, seconds))


def missing(patterns, text):
    return [pattern for pattern in patterns if not re.search(pattern, text, re.IGNORECASE)]


def settle(site, report, is_quick):
    report.check("failing paths before", site.failing_paths(SOON), [])
    time.sleep(0 if is_quick else STEADY_SECONDS)
    report.check("findings before", lasting_findings([site.machines["server"]], WINDOW_SECONDS), [])


def examine_fault(site, name, report, is_quick):
    fault = FAULTS[name]
    machine, steps = site.machines[fault.queried], fault.steps(site)
    next(steps)
    settle(site, report, is_quick)
    next(steps)
    began = time.monotonic()
    # Only gateway faults always make calls fail. The seeded test evaluates the explanations of the other faults.
    is_outage = name in GATEWAY_FAULTS
    if is_outage:
        report.check("clients fail", last_result(site.clients[fault.path].is_failing), True)
    lines = poll(
        lambda: machine.run("weft check")[1].splitlines(), lambda lines: is_cause_first(fault, lines), WINDOW_SECONDS
    )
    is_first = is_cause_first(fault, lines)
    report.check(f"the first line has {fault.patterns} after {time.monotonic() - began:.0f} s", is_first, True)
    print(*(f"      | {line}" for line in (lines[:2] if is_first else lines)), sep="\n")
    code, answer = machine.json_of(f"explain {QUESTIONS[fault.path]}")
    remedy = answer.get("Remedy") or ""
    if is_outage:
        explanation = f"{answer['Summary']} {remedy}"
        report.check('explain says "works"', code == 0, False)
        report.check("words that explain lacks", missing(fault.patterns, explanation), [])
        print(f"      | {explanation}")
    commands = [text for text in (remedy, *findings(machine).values()) if "weft " in text]
    report.check("commands with a placeholder", list(filter(PLACEHOLDER.search, commands)), [])
    next(steps, None)
    report.check("failing paths after the repair", site.failing_paths(SOON), [])
    if not is_quick:
        report.check("findings after the repair", lasting_findings([machine], WINDOW_SECONDS), [])


def is_cause_first(fault, lines):
    # Returns whether the first finding describes the fault. The finding's check id is on the second line.
    return not missing(fault.patterns, lines[0]) and not any(check in line for check in STANDING for line in lines[:2])


def examine_event(site, name, report, is_quick):
    event = EVENTS[name]
    machines = [site.machines["server"], site.machines[event.place]]
    settle(site, report, is_quick)
    if event.grace:
        event.happen(site)
        lasting_findings(machines, event.grace)
    else:
        with concurrent.futures.ThreadPoolExecutor(1) as pool:
            running = pool.submit(event.happen, site)
            found = poll(lambda: findings(*machines), lambda found: found or running.done(), float("inf"))
            running.result()
        report.check("findings during the event", list(found), [])
    found = poll(lambda: findings(*machines), bool, QUICK_SECONDS if is_quick else WINDOW_SECONDS)
    report.check("findings after the event", list(found), [])
    report.check("failing paths after the event", site.failing_paths(SOON), [])


def passes_here(weft, name, is_quick):
    report = Report(name)
    with own_site(weft) as site:
        # Wait until the proxies are ready, because earlier calls would fail and cause findings for a minute.
        report.check(
            "findings of a new site", lasting_findings([site.machines["caller"], site.machines["gateway"]], SOON), []
        )
        site.start_clients()
        (examine_event if name in EVENTS else examine_fault)(site, name, report, is_quick)
    return not report.failed


def passes_in_own_process(weft, name, is_quick):
    command = [sys.executable, "-B", "-m", __spec__.name, weft, name, *(["--quick"] if is_quick else [])]
    done = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)
    print(done.stdout, flush=True)
    return done.returncode == 0


def main():
    listing = "\n".join("\n  ".join([f"{group}:", *members]) for group, members in GROUPS.items())
    parser = argparse.ArgumentParser(
        description=__doc__, epilog=listing, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("weft", type=lambda path: pathlib.Path(path).resolve())
    parser.add_argument("names", nargs="*", help="faults, events or groups; default: all")
    parser.add_argument(
        "--sites", type=int, default=os.cpu_count(), help="sites that run at once; default: one for each core"
    )
    parser.add_argument(
        "--quick", action="store_true", help="no steady traffic before, and no wait for late findings or for their end"
    )
    options = parser.parse_intermixed_args()
    names = [name for given in options.names or GROUPS for name in GROUPS.get(given, [given])]
    if unknown := [name for name in names if name not in FAULTS | EVENTS]:
        parser.error(f"no such fault or event: {', '.join(unknown)}; --help lists them")
    if len(names) == 1:
        sys.exit(0 if passes_here(options.weft, names[0], options.quick) else 1)
    with concurrent.futures.ThreadPoolExecutor(options.sites) as pool:
        results = pool.map(lambda name: passes_in_own_process(options.weft, name, options.quick), names)
        failed = [name for name, has_passed in zip(names, results, strict=True) if not has_passed]
    print(f"{len(names) - len(failed)} of {len(names)} passed")
    sys.exit(f"failed: {' '.join(failed)}" if failed else 0)


if __name__ == "__main__":
    main()
