"""Reads weft's metrics, and derives their expected values from the observations of clients."""

import asyncio
import collections
import re

from ..harness import ask
from .script import ABORTS, CLIENT, SERVER

# The statuses that google.rpc.Code maps to 5xx.
GRPC_SERVER_ERRORS = ("UNKNOWN", "DEADLINE_EXCEEDED", "UNIMPLEMENTED", "INTERNAL", "UNAVAILABLE", "DATA_LOSS")
SAMPLE = re.compile(
    r"^weft_proxy_(requests|grpc_calls|connections_opened|connections_closed)_total\{(.*)\} (\d+)", re.MULTILINE
)
LABEL = re.compile(r'(\w+)="([^"]*)"')


class MetricsReader:
    """Scrapes the agents' metrics. Concurrent callers share one scrape."""

    def __init__(self, agents):
        self.agents, self.next_scrape = list(agents), None

    async def counts(self, route):
        """Returns a route's counts by direction, metric and status, from a scrape that begins after this call."""
        self.next_scrape = self.next_scrape or asyncio.create_task(self.scrape_soon())
        counts = (await self.next_scrape)[route.service]
        is_tcp = route.protocol == "tcp"
        return collections.Counter(
            {key: count for key, count in counts.items() if key[1].startswith("connections") == is_tcp}
        )

    async def scrape_soon(self):
        await asyncio.sleep(0.1)
        self.next_scrape = None
        return await asyncio.to_thread(self.scrape)

    def scrape(self):
        by_service = collections.defaultdict(collections.Counter)
        for agent in self.agents:
            text = (
                ""
                if agent.has_ended()
                else ask(f"http://{agent.address}:8500/v1/agent/metrics?format=prometheus", token=agent.api.token)
            )
            for metric, labels, count in SAMPLE.findall(text):
                labels = dict(LABEL.findall(labels))
                status = labels.get("grpc_status") or labels.get("status", "")
                by_service[labels["destination"]][labels["direction"], metric, status] += int(count)
        return by_service


def expected_counts(runners, directions):
    return collections.Counter(
        (direction, *count) for runner in runners for count in counts_of(runner) for direction in directions
    )


def counts_of(runner):
    """Returns the (metric, status) pairs that one conversation increments."""
    protocol, observed, last_step = runner.route.protocol, runner.observed[CLIENT], runner.turns[-1][-1]
    if protocol == "tcp":
        return [("connections_opened", ""), ("connections_closed", "")]
    if not observed:
        return [("requests", "none")]
    first, last = observed[0].split(), observed[-1].split()
    if protocol == "grpc" and last[0] == "end":
        status = last[1]
        return [
            ("requests", "2xx" if status == "OK" else "5xx" if status in GRPC_SERVER_ERRORS else "4xx"),
            ("grpc_calls", status),
        ]
    is_broken = last_step.side == SERVER and last_step.action in ABORTS and last[0] not in ("status", "end")
    # The response to a WebSocket upgrade is complete after its head, so a later abort does not change the count.
    if first[0] != "status" or (is_broken and protocol != "websocket"):
        return [("requests", "none")]
    return [("requests", f"{first[1][0]}xx")]


def total(counts):
    """Returns the total count of requests and connections, regardless of status."""
    return sum(count for (_, metric, _), count in counts.items() if metric != "grpc_calls")


def describe_counts(counts):
    return ", ".join(f"{' '.join(key).strip()}: {count}" for key, count in sorted(counts.items())) or "nothing"
