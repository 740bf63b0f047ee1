"""Runs a cluster that is set up as in the guide for twelve simulated years.

    python3 -m tests.python.long.years WEFT [--years=N]

Needs Debian's faketime. The wall clock of all processes jumps by 20 days at a time. The key of each CA is
deleted immediately. The only operator action is to replace the CA when `weft check` recommends it.
"""

import argparse
import itertools
import json
import pathlib
import shutil

from ..harness import Service, reach
from ..harness.applications import answers, start
from .away import HOUR, SimulatedClock
from .edge import WebClient, allow, write
from .steps import ORDERS_PORT, UPSTREAMS_FROM, new_cluster, run, running

DAY = 24 * HOUR
# More than half of the 30-day lifetime of an agent's certificate, so that each step forces a renewal.
STEP_DAYS = 20
# Agents are restarted regularly, because open connections outlive their certificates and would hide an expired
# one.
STEPS_BETWEEN_RESTARTS = 5


class AgingCluster:
    """Three servers and two client agents that join with tokens. `shop` on one client calls `orders` on the other."""

    def __init__(self, folder):
        self.folder, self.clock = folder, SimulatedClock(folder)
        self.cluster = new_cluster(folder, "home", 0, ("s1", "s2", "s3", "web", "apps"))
        (folder / "home.keys/consul-agent-ca-key.pem").unlink()
        self.server, self.web, self.apps = (self.cluster.agents[node] for node in ("s1", "web", "apps"))
        upstreams = [Service("orders").define_upstream(self.web.address, UPSTREAMS_FROM)]
        sidecar = {"connect": {"sidecar_service": {"proxy": {"upstreams": upstreams}}}}
        self.cluster.services[self.web] = [Service("shop", definition=sidecar).define(self.web.address, 8081)]
        self.cluster.services[self.apps] = [Service("orders").define(self.apps.address, ORDERS_PORT)]
        self.orders = WebClient(self.web.address, UPSTREAMS_FROM, "orders")

    async def age(self, years):
        await write(self.server, *allow("shop", "orders"))
        session = (await self.web.put("/session/create", {}))["ID"]
        await self.web.put(f"/kv/lock?acquire={session}")
        days = range(0, years * 366 + STEP_DAYS, STEP_DAYS)
        machines, replaced, mesh_roots = itertools.cycle(self.cluster.agents.values()), [], set()
        for step, day in enumerate(days, 1):
            self.clock.set(day * 24)
            await self.verify(day)
            mesh_roots.add(self.server.api.get("/connect/ca/roots")["ActiveRootID"])
            if step % 2 and await self.needs_new_ca():
                await self.replace_ca()
                replaced.append(day)
            if step % STEPS_BETWEEN_RESTARTS == 0:
                machine = next(machines)
                machine.kill()
                self.cluster.start(machine)
                await reach(f"restart of {machine.node} on day {day}", self.cluster.is_complete)
        if len(await self.web.get("/kv/day/?keys")) != len(days):
            raise RuntimeError("a write was lost")
        if (await self.web.get("/kv/lock"))[0].get("Session") != session:
            raise RuntimeError("the lock of the first day has ended")
        restarts = len(days) // STEPS_BETWEEN_RESTARTS
        return f"{days[-1]} days, {restarts} crashes, new CA on days {replaced}, {len(mesh_roots)} mesh roots"

    async def verify(self, day):
        """Checks that every certificate is valid beyond the next step, and that writes and calls work."""
        for agent in self.cluster.agents.values():
            await reach(f"certificate of {agent.node} on day {day}", lambda agent=agent: self.outlasts_step(agent))
        await self.web.put(f"/kv/day/{day}", day)
        await reach(f"call on day {day}", self.orders.status, lambda status: status == 200)

    async def outlasts_step(self, agent):
        gauges = (await agent.get("/agent/metrics") or {}).get("Gauges", [])
        ends = [row["Value"] for row in gauges if row["Name"] == "weft_tls_certificate_expires_seconds"]
        return min(ends, default=0) > self.clock.now() + (STEP_DAYS + 1) * DAY

    async def needs_new_ca(self):
        _, output = await self.server.run("weft check -o json")
        return any(
            row["ID"] == "ca.cluster" and row["Status"] in ("warning", "critical")
            for row in json.loads(output)["Checks"]
        )

    async def replace_ca(self):
        folder = self.folder / "new-ca"
        folder.mkdir()
        code, output = await self.server.run(
            f"cd {folder} && weft tls ca create && weft tls ca replace && weft tls ca retire"
        )
        if code:
            raise RuntimeError(output)
        shutil.rmtree(folder)


async def run_years(folder, options):
    aging = AgingCluster(folder)
    with aging.clock.running():
        for agent in aging.cluster.agents.values():
            agent.environment |= aging.clock.environment
        application = await start(answers(), aging.apps.address, ORDERS_PORT)
        async with running(aging.cluster):
            figures = await aging.age(options.years)
        application.close()
    return figures


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description="A cluster runs for years.")
    parser.add_argument("weft", type=pathlib.Path, help="the program")
    parser.add_argument("--years", type=int, default=12)
    parser.set_defaults(steps=[])
    run({"years": run_years}, parser.parse_args())
