"""Injects one fault per seed under traffic, and evaluates the first output of `weft explain` and `weft check`.

    python3 -m tests.python.diagnosis WEFT FIRST LAST [WORD...]   WORD: only faults whose name contains one of these

Consecutive seeds cover all combinations of fault, place and path before any combination repeats. Exits with 1 if
an explanation reports "works" while calls fail, if it names a wrong cause, or if fewer than 90 % of the
explanations name the right cause.
"""

import collections
import concurrent.futures
import json
import os
import pathlib
import random
import re
import subprocess
import sys
import time

from ..harness import SOON, last_result
from .clients import FAILING_PART, PATIENCE
from .faults import COMBINATIONS
from .site import QUESTIONS, own_site

RIGHT_PART_MIN = 0.9
# Maximum number of sites that run concurrently, and minimum number of seeds per site.
SITES_MAX, SEEDS_PER_SITE_MIN = 4, 10
# Seconds from injecting a fault until `weft explain` runs, and until `weft check` must report it on another
# machine.
NOTICED_AFTER, FOUND_WITHIN = 6, 10
RIGHT, UNKNOWN, WRONG, WORKS, UNMENDED = "right", "unknown", "WRONG", "WORKS", "UNMENDED"
SEEDS = "WEFT_TEST_SEEDS"


def combination(seed):
    order = random.Random(seed // len(COMBINATIONS)).sample(COMBINATIONS, len(COMBINATIONS))
    return order[seed % len(order)]


def evaluate(planted, code, answer, is_failing, outages):
    cause = next((step for step in answer.get("Steps", []) if step["ID"] == answer["Cause"]), None)
    if is_failing and code == 0:
        return WORKS
    if cause is None or (not is_failing and code == 0 and not {cause["Kind"], cause["Reason"]} & set(planted.causes)):
        return UNKNOWN
    text = f"{answer['Summary']} {answer['Remedy']}"
    if {cause["Kind"], cause["Reason"]} & set(planted.causes) and all(word in text for word in planted.words):
        return RIGHT
    # The explanation is correct, but describes earlier faults instead of this fault.
    if not is_failing and outages > 1 and "fail intermittently" in text:
        return UNKNOWN
    return UNKNOWN if "is not known" in text else WRONG


def is_found(machine, finding):
    _, report = machine.json_of("check")
    rows = [row for row in report.get("Checks", []) if row["Status"] in ("critical", "warning")]
    return any(finding == row["ID"] or finding in row["Detail"] for row in rows)


def run_remedy(site, remedy):
    """Runs a remedy on the machine in its `# on NODE` comment, or on the server. Returns True on success."""
    node = re.search(r"# on (\S+)", remedy)
    machine = next((one for one in site.machines.values() if node and one.node == node[1]), site.machines["server"])
    return machine.run(remedy)[0] == 0


def examine(site, seed):
    fault, place, path = combination(seed)
    chance = random.Random(seed)
    client = site.clients[path]
    queried = chance.choice([one for one in ("server", "caller", "callee", "gateway") if one != place])
    planted = fault(site, place, path, chance)
    time.sleep(NOTICED_AFTER)
    since = time.monotonic() - PATIENCE - 2
    code, answer = site.machines[queried].json_of(f"explain {QUESTIONS[path]}")
    failed_part = client.failed_part(since)
    is_failing = failed_part >= FAILING_PART
    result, notes = evaluate(planted, code, answer, is_failing, client.outages(since - 60)), []
    if planted.finding:
        is_seen = last_result(
            lambda: is_found(site.machines["peer" if place == "peer" else queried], planted.finding),
            seconds=FOUND_WITHIN - NOTICED_AFTER,
        )
        notes.append(f"weft check {'has' if is_seen else 'LACKS'} {planted.finding}")
        # Some faults do not make calls fail. `weft check` is responsible for finding those faults.
        if result in (RIGHT, UNKNOWN) and not (is_failing and is_seen):
            result = RIGHT if is_seen else UNKNOWN
    elif result == UNKNOWN and not is_failing and code == 0:
        result = RIGHT
    if (
        planted.is_mended_by_remedy
        and result == RIGHT
        and not (run_remedy(site, answer["Remedy"]) and last_result(client.is_well))
    ):
        result = UNMENDED
    planted.undo()
    print(
        f"{result:8} {seed} {fault.__name__} at {place}, {path} from {queried}: {failed_part:.0%} fail, exit code {code}",
        *notes,
        answer.get("Summary", "").strip(),
        answer.get("Remedy", ""),
        sep="\n         ",
        flush=True,
    )
    if result != RIGHT:
        steps = [
            f"         {step['Verdict']} {step['Kind']} {step['Reason']}: {step['Text']}\n"
            for step in answer.get("Steps", [])
        ]
        print("".join(steps), end="", flush=True)


def require_well(site):
    """Raises unless all calls succeed.

    Does not wait any longer, because traces of the previous fault must not mislead the next diagnosis.
    """
    if failing := site.failing_paths(SOON):
        answers = [site.machines["server"].run(f"weft explain {QUESTIONS[path]}")[1] for path in failing]
        raise RuntimeError(f"calls fail without a fault: {failing}\n{''.join(answers)}")


def run_site(weft, seeds):
    with own_site(weft) as site:
        site.start_clients()
        for seed in seeds:
            require_well(site)
            examine(site, seed)
        require_well(site)


def results_of_site(weft, seeds):
    command = [sys.executable, "-B", "-m", __package__, weft]
    with subprocess.Popen(
        command, env=os.environ | {SEEDS: json.dumps(seeds)}, stdout=subprocess.PIPE, text=True
    ) as site:
        results = []
        for line in site.stdout:
            print(line, end="", flush=True)
            results += [result for result in (RIGHT, UNKNOWN, WRONG, WORKS, UNMENDED) if line.startswith(f"{result} ")]
    return results + ["BROKEN"] * max(len(seeds) - len(results), site.returncode != 0)


def main():
    weft = str(pathlib.Path(sys.argv[1]).resolve())
    if SEEDS in os.environ:
        return run_site(weft, json.loads(os.environ[SEEDS]))
    first, last, *words = sys.argv[2:]
    seeds = [
        seed
        for seed in range(int(first), int(last) + 1)
        if not words or any(word in combination(seed)[0].__name__ for word in words)
    ]
    sites = min(SITES_MAX, max(1, len(seeds) // SEEDS_PER_SITE_MIN))
    with concurrent.futures.ThreadPoolExecutor(sites) as pool:
        results = pool.map(lambda number: results_of_site(weft, seeds[number::sites]), range(sites))
        counts = collections.Counter(result for of_site in results for result in of_site)
    print(", ".join(f"{count} {result}" for result, count in counts.most_common()))
    sys.exit(0 if seeds and set(counts) <= {RIGHT, UNKNOWN} and counts[RIGHT] >= RIGHT_PART_MIN * len(seeds) else 1)


if __name__ == "__main__":
    main()
