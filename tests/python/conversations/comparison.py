"""Runs each scenario on all paths, and reports differences from the direct connection or from weft's metrics."""

import asyncio
import collections
import time

from ..harness import last_result_async
from . import scenarios
from .counts import MetricsReader, describe_counts, expected_counts, total
from .differences import is_equivalent, may_be_repeated
from .mesh import ROUTES, cut_links
from .protocols.tcp import cancel
from .runner import STALLED, run_scenario
from .script import PEER, describe

# Each stall costs a full timeout, so a part skips a protocol's remaining scenarios after this many stalls.
STALLS_MAX = 2


async def compare_all(cluster, arguments):
    """Runs the selected parts and returns the number of failures."""
    routes = [route for route in ROUTES if route.protocol in arguments.protocol]
    servers = [route.serve() for route in routes]
    comparison = PathComparison(MetricsReader(cluster.agents.values()), arguments.part)
    main, idle = ([route for route in routes if route.group == group] for group in ("main", "outage"))
    remote = [route for route in main if route.path != "one-agent"]
    seeds = range(arguments.seed, arguments.seed + arguments.count)

    async with asyncio.TaskGroup() as tasks:
        outage = when_all_wait(len(idle), lambda: cut_links(idle))
        tasks.create_task(comparison.run_part("outage", idle, lambda protocol: [scenarios.outage(protocol)], outage))
        await comparison.run_part("random", main, lambda protocol: (scenarios.seeded(protocol, seed) for seed in seeds))
        await comparison.run_part("paused", main, scenarios.paused)
    kill = when_all_wait(len(remote), lambda: asyncio.to_thread(cluster.agents["remote"].kill))
    await comparison.run_part("killed", remote, lambda protocol: [scenarios.killed(protocol)], kill)
    await cancel(*servers)
    return comparison.failed


def when_all_wait(count, action):
    """Returns an async function that waits until `count` tasks have called it and `action` has then run once."""
    barrier = asyncio.Barrier(count)

    async def wait():
        if await barrier.wait() == 0:
            await action()
        await barrier.wait()

    return wait


class PathComparison:
    def __init__(self, metrics, parts):
        self.metrics, self.parts, self.failed = metrics, parts, 0
        # The metric counts of each route after its latest scenario.
        self.counted = {}

    async def run_part(self, part, routes, generate, interruption=None):
        """Runs one part for all protocols concurrently. `generate` returns the scenarios of a protocol."""

        async def run_protocol(protocol):
            paths, stalls = [route for route in routes if route.protocol == protocol], 0
            for scenario in generate(protocol):
                stalls += await self.compare(scenario, paths, interruption)
                if stalls == STALLS_MAX:
                    print(f"      {part}: {protocol} has stalled {stalls} times; its other scenarios are skipped")
                    return

        if part in self.parts:
            began = time.monotonic()
            await asyncio.gather(*map(run_protocol, {route.protocol for route in routes}))
            print(f"      {part}: {time.monotonic() - began:.0f} s", flush=True)

    async def compare(self, scenario, routes, interruption):
        """Compares a scenario on all routes with the first, direct route. Returns whether a conversation stalled."""
        routes = [route for route in routes if route.path not in scenario.skipped_paths]
        results = await asyncio.gather(*(run_scenario(route, scenario, interruption) for route in routes))
        await asyncio.gather(
            *(self.check(scenario, route, results[0], runners) for route, runners in zip(routes, results, strict=True))
        )
        return any(
            STALLED in observed for runners in results for runner in runners for observed in runner.observed.values()
        )

    async def check(self, scenario, route, direct, runners):
        differing = [pair for pair in zip(direct, runners, strict=True) if not is_same(*pair)]
        repeated, route.repeated = [request for request in route.repeated if not may_be_repeated(request)], []
        counted, expected = await self.new_counts(scenario, route, runners)
        details = []
        if differing:
            problem = f"{len(differing)} of {len(runners)} conversations differ"
        elif repeated:
            problem = f"the server has received again: {repeated}"
        elif counted != expected:
            problem = "the counts differ"
            details = [f"clients: {describe_counts(expected)}", f"weft:    {describe_counts(counted)}"]
        else:
            return
        self.failed += 1
        print_failure(scenario, problem, differing[0] if differing else (direct[0], runners[0]), details)

    async def new_counts(self, scenario, route, runners):
        """Returns weft's counts since the route's previous scenario, and the counts expected from the clients."""
        if route.path == "direct":
            return None, None
        expected = expected_counts(runners, ["outbound"] if scenario.part == "killed" else ["outbound", "inbound"])
        before = self.counted.get(route, collections.Counter())
        # Poll, because a proxy may count a request only after the client has received the whole response.
        after = await last_result_async(
            lambda: self.metrics.counts(route), lambda now: total(now - before) >= total(expected)
        )
        self.counted[route] = after
        return after - before, expected


def is_same(direct, proxied):
    protocol = direct.route.protocol
    return not proxied.has_failed and all(
        is_equivalent(protocol, side, direct.observed[side], proxied.observed[side]) for side in PEER
    )


def print_failure(scenario, problem, pair, details):
    route = pair[1].route
    lines = [
        f"FAIL  {route.protocol}, {route.path}, {scenario.title}: {problem}",
        f"conversation: {describe(pair[1].turns)}",
        *(
            f"{side}, {runner.route.path + ':':11} {'; '.join(runner.observed[side]) or 'nothing'}"
            for side in PEER
            for runner in pair
        ),
        *details,
        f"repeat with: --protocol {route.protocol} --part {scenario.part} --seed {scenario.seed} --count 1",
    ]
    print("\n      ".join(lines), flush=True)
