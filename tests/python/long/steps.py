"""Shared helpers of the long tests: cluster setup, load generation and the step runner."""

import asyncio
import collections
import contextlib
import itertools
import pathlib
import shutil
import sys
import tempfile
import time

from ..harness import Cluster, in_own_network, reach
from ..harness.applications import request, send

CALL_SECONDS_MAX = 15
ORDERS_PORT, UPSTREAMS_FROM = 8080, 5000


def new_cluster(folder, name, number, nodes, **settings):
    """Returns a cluster whose intentions deny by default. `number` selects its addresses in 127.0.93.0/24."""
    addresses = {node: f"127.0.93.{number * 20 + host}" for host, node in enumerate(nodes, 1)}
    return Cluster(folder, name, addresses, default_intention_policy="deny", **settings)


@contextlib.asynccontextmanager
async def running(*clusters):
    """Runs the clusters for the duration of the block."""
    with contextlib.ExitStack() as stack:
        for cluster in clusters:
            stack.enter_context(cluster)
            await asyncio.to_thread(cluster.start_all)
        yield


class Load:
    """Sends requests at a steady rate, to each target in turn, for the duration of the block."""

    def __init__(self, targets, rate):
        self.targets, self.rate = targets, rate
        self.statuses, self.longest = collections.Counter(), 0.0
        self.requests = set()

    async def __aenter__(self):
        for target in self.targets:
            await reach(
                f"response from {target}", lambda target=target: self.send(target), lambda status: status == 200
            )
        self.sender = asyncio.create_task(self.send_all())
        return self

    async def __aexit__(self, *_):
        self.sender.cancel()
        await asyncio.gather(self.sender, *self.requests, return_exceptions=True)

    def send(self, target):
        return send(*target, request("GET /", {}), CALL_SECONDS_MAX)

    async def send_all(self):
        began = time.monotonic()
        for number, target in enumerate(itertools.cycle(self.targets)):
            await asyncio.sleep(began + number / self.rate - time.monotonic())
            task = asyncio.create_task(self.measure(target))
            self.requests.add(task)
            task.add_done_callback(self.requests.discard)

    async def measure(self, target):
        began = time.monotonic()
        self.statuses[await self.send(target)] += 1
        self.longest = max(self.longest, time.monotonic() - began)

    def figures(self):
        """Returns a summary of the requests. Raises if any request failed."""
        failed = {status: count for status, count in self.statuses.items() if status != 200}
        text = f"{self.statuses.total()} requests, {sum(failed.values())} failed, longest response {self.longest:.3f} s"
        if failed:
            raise RuntimeError(f"{text}; failures by status (0: no response): {failed}")
        return text


def run(steps, options):
    """Runs the selected steps, prints their results, and exits."""
    in_own_network()
    failed = 0
    for name in options.steps or steps:
        folder = pathlib.Path(tempfile.mkdtemp(prefix=f"weft-{name}-"))
        (folder / "weft").symlink_to(options.weft.resolve())
        try:
            print(f"ok    {name}: {asyncio.run(steps[name](folder, options))}", flush=True)
            shutil.rmtree(folder)
        except (OSError, RuntimeError) as error:
            failed += 1
            print(f"FAIL  {name}: {error}\n      logs: {folder}", flush=True)
    sys.exit(1 if failed else 0)
