"""Makes the calls of all callers, and prints the differences between their results and the accepted results."""

import collections
import concurrent.futures
import json
from typing import NamedTuple

from .objects import CALLERS, NAMESPACE
from .policy import CALLER, DENIALS, Answer, difference, endpoints_in
from .targets import INTERNAL_ROUTES, CallTarget, Endpoint, version_of

# With this many attempts, random balancing misses one of two pods with a probability of 1 in 8 million.
ATTEMPTS = 24
FAILING_ATTEMPTS = 3
NAMES_SHOWN_MAX = 10


class MatrixCall(NamedTuple):
    caller: str
    target: CallTarget

    def __str__(self):
        target = self.target
        return f"{self.caller} -> {target.owner} ({target.route} {target.address}) {target.kind}:{target.port}"


class Observations(NamedTuple):
    """The results of one phase.

    `calls` maps each `MatrixCall` to its set of results. `facts` maps a description to a value that no policy
    should change, such as a DNS answer.
    """

    calls: dict
    facts: dict


def all_calls(live):
    return [
        MatrixCall(caller, target)
        for target in live.targets()
        for caller in CALLERS
        if caller != "vm" or target.route not in INTERNAL_ROUTES
    ]


def observe(cluster, live, calls, names=()):
    """Makes the calls, looks up `names`, and returns the observations.

    `calls` maps each call to its accepted results or None. These only determine the number of attempts.
    """
    seen = Observations({}, {})

    def observe_from(caller):
        own = [call for call in calls if call.caller == caller]
        request = {
            "names": [] if caller == "vm" else names,
            "calls": [series(call.target, calls[call]) for call in own],
        }
        place = ["vm"] if caller == "vm" else ["control", "kubectl", "-n", NAMESPACE, "exec", "-i", caller, "--"]
        output = json.loads(
            cluster.on(
                *place, "/usr/bin/python3", "-BSm", f"{__package__}.caller", text=json.dumps(request), check=True
            )
        )
        seen.facts.update({f"{caller} looks up {name}": found for name, found in output["names"].items()})
        seen.calls.update(
            {call: normalized(live, call, results) for call, results in zip(own, output["calls"], strict=True)}
        )

    with concurrent.futures.ThreadPoolExecutor(len(CALLERS)) as pool:
        list(pool.map(observe_from, {call.caller for call in calls}))
    return seen


def series(target, accepted):
    endpoints = len(target.endpoints) or 1
    attempts = ATTEMPTS if accepted is None or endpoints_in(accepted) else FAILING_ATTEMPTS
    return {
        "call": [target.kind, target.host, target.address, target.port],
        "endpoints": endpoints,
        "attempts": attempts if endpoints > 1 else 1,
    }


def normalized(live, call, results):
    target = call.target
    own = {
        address: CALLER
        for address in live.workloads[call.caller].addresses
        if version_of(address) == version_of(target.address)
    }
    found = {
        one
        if isinstance(one, str)
        else Answer(Endpoint(one["container"], one["port"]), own.get(one["peer"], one["peer"]))
        for one in results
    }
    is_sticky = target.service and live.services[target.service]["spec"]["sessionAffinity"] == "ClientIP"
    if is_sticky and len(endpoints_in(found)) == 1 and endpoints_in(found) <= target.endpoints:
        # Session affinity picks a random pod, so normalize the result to the first endpoint.
        return {one if isinstance(one, str) else one._replace(endpoint=min(target.endpoints)) for one in found}
    return found


def described(results):
    return " | ".join(sorted(map(str, results - DENIALS | {"a denial"} if results >= DENIALS else results)))


def listed(names):
    names = sorted(set(names))
    return ", ".join(names[:NAMES_SHOWN_MAX]) + (
        f" and {len(names) - NAMES_SHOWN_MAX} more" if len(names) > NAMES_SHOWN_MAX else ""
    )


def print_differences(seen, accepted):
    """Prints one example of each kind of difference, because a single bug affects hundreds of calls.

    Returns one line for every difference.
    """
    groups = collections.defaultdict(dict)
    for call in sorted(accepted.calls, key=str):
        got, wanted = seen.calls[call], accepted.calls[call]
        if kind := difference(got, wanted):
            groups[kind][call] = f"{call}: got {described(got)}; wanted {described(wanted)}"
    for kind, calls in sorted(groups.items()):
        print(
            f"differs, {len(calls)} calls: {kind}\n    such as {next(iter(calls.values()))}\n    from {listed(call.caller for call in calls)}"
        )
        for route in sorted({call.target.route for call in calls}):
            targets = [call.target for call in calls if call.target.route == route]
            print(
                f"    by {route} ({listed(version_of(one.address) for one in targets)}; {listed(one.kind for one in targets)}): {listed(one.owner for one in targets)}"
            )
    facts = [
        f"{key}: got {seen.facts.get(key)}; wanted {wanted}"
        for key, wanted in sorted(accepted.facts.items())
        if seen.facts.get(key) != wanted
    ]
    for line in facts[:NAMES_SHOWN_MAX]:
        print(f"differs: {line}")
    return [f"{kind}: {line}" for kind, calls in sorted(groups.items()) for line in calls.values()] + facts
