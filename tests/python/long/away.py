"""Long tests of agents and proxies during a server outage.

    python3 -m tests.python.long.away WEFT [STEP...]   STEP: autonomy or expiry; both by default

Needs dig, openssl and Debian's faketime. Agents and proxies run as they do with the units in `deploy/systemd`,
so their sockets stay open while they restart. Prints one line of measurements per step. If a step fails, its
logs are kept and the exit code is 1.

The wall clock of weft's processes jumps from one simulated hour to the next, while timeouts keep their real
length. Speeding up all clocks hundreds of times instead would cause timeouts that never occur in practice.
"""

import argparse
import asyncio
import collections
import contextlib
import dataclasses
import fcntl
import itertools
import json
import math
import os
import pathlib
import re
import signal
import socket
import ssl
import subprocess
import time
from collections.abc import AsyncIterator, Iterator

from ..harness import SOON, Agent, Cluster, Program, Service, last_result_async, reach
from ..harness.applications import answers, start
from .edge import WebClient, allow, write
from .steps import UPSTREAMS_FROM, new_cluster, run, running

HOUR = 3600
# By default, leaf certificates are valid for 72 hours, and renewed after 36 at the latest.
LIFETIME_HOURS, RENEWAL_HOURS = 72, 36
# `shop` may call the first of these services, but not the second one.
PORTS = {"orders": 9001, "ledger": 9002}
READS = (
    "/health/service/orders?cached&passing",
    "/health/connect/orders?cached&passing",
    "/catalog/service/orders?cached",
    "/catalog/services?cached",
)
# Tolerance for durations in metrics, and the maximum time to wait for a metric to update. The tolerance exceeds
# one minute because agents persist the time of their last server contact only once a minute.
TOLERANCE_SECONDS, UPDATE_SECONDS_MAX = 90, 10
CALL_PAUSE_SECONDS, READ_PAUSE_SECONDS = 0.02, 0.3
FAILURES_SHOWN, FAILURE_LENGTH_MAX = 20, 500
# Each machine's sockets get consecutive file descriptors, starting at a multiple of this otherwise unused number.
DESCRIPTORS_FROM = 200


@dataclasses.dataclass(frozen=True)
class Restart:
    """A kind of restart: which processes of a machine are restarted, and whether they are killed."""

    name: str
    has_agent: bool = False
    has_proxies: bool = False
    is_kill: bool = False


CRASH = Restart("all killed", has_agent=True, has_proxies=True, is_kill=True)
RESTARTS = (
    Restart("weft restarted", has_agent=True),
    Restart("weft-proxy restarted", has_proxies=True),
    Restart("weft killed", has_agent=True, is_kill=True),
    Restart("weft-proxy killed", has_proxies=True, is_kill=True),
    CRASH,
)


class SimulatedClock:
    """A simulated wall clock for all processes that are started with its `environment`."""

    def __init__(self, folder: pathlib.Path) -> None:
        library = next(pathlib.Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"), None)
        if library is None:
            raise RuntimeError("there is no libfaketime: install the package faketime")
        self.file, self.hours = folder / "clock", 0
        self.set(0)
        self.environment = {
            "LD_PRELOAD": str(library),
            "FAKETIME_TIMESTAMP_FILE": str(self.file),
            "FAKETIME_NO_CACHE": "1",
            "FAKETIME_DONT_FAKE_MONOTONIC": "1",
            "NO_FAKE_STAT": "1",
        }

    def set(self, hours: int) -> None:
        """Sets the clock to `hours` ahead of the real time."""
        new = self.file.with_suffix(".new")
        new.write_text(f"+{hours * HOUR}\n")
        new.replace(self.file)
        self.hours = hours

    def now(self) -> float:
        return time.time() + self.hours * HOUR

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        """Runs a process that owns libfaketime's shared memory and exits normally, because killed processes leak
        it.
        """
        with subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=self.environment) as owner:
            owner.stdin.write(b"\n")
            owner.stdin.flush()
            # The echoed line shows that `cat` has started and that libfaketime is initialized.
            owner.stdout.readline()
            self.environment["FAKETIME_SHARED"] = f"/faketime_sem_{owner.pid} /faketime_shm_{owner.pid}"
            yield


class Machine:
    """An agent and its proxy process, started with socket activation as systemd would start them."""

    def __init__(self, cluster: Cluster, node: str, clock: SimulatedClock, number: int) -> None:
        self.cluster, self.clock = cluster, clock
        self.agent: Agent = cluster.agents[node]
        path = self.agent.folder / f"{node}.sock"
        self.sockets = [
            listen(socket.AF_UNIX, str(path)),
            listen(socket.AF_INET, (self.agent.address, 8500)),
            listen(socket.AF_INET, (self.agent.address, 8600)),
            listen(socket.AF_INET, (self.agent.address, 8600), socket.SOCK_DGRAM),
        ]
        first = DESCRIPTORS_FROM * (number + 1)
        numbers = [fcntl.fcntl(opened, fcntl.F_DUPFD_CLOEXEC, first) for opened in self.sockets]
        self.control, *self.agent.descriptors = numbers
        self.agent.environment |= clock.environment | pass_sockets(self.agent.descriptors, "http:dns:dns")
        self.agent.environment["WEFT_PROXY_SOCKET"] = str(path)

    @contextlib.contextmanager
    def running_proxies(self) -> Iterator[None]:
        self.start_proxies()
        try:
            yield
        finally:
            self.proxies.kill()
            self.proxies.wait()
            for opened in self.sockets:
                opened.close()
            for number in (self.control, *self.agent.descriptors):
                os.close(number)

    def start_proxies(self) -> None:
        environment = self.clock.environment | pass_sockets([self.control], "control")
        command = [self.agent.folder / "weft", "proxy", "run"]
        log = self.agent.folder / f"{self.agent.node}-proxies.log"
        self.proxies = Program(command, log, env=environment, pass_fds=[self.control]).process

    async def restart(self, restart: Restart) -> None:
        ending = [self.agent.process] * restart.has_agent + [self.proxies] * restart.has_proxies
        for process in ending:
            process.send_signal(signal.SIGKILL if restart.is_kill else signal.SIGTERM)
        for process in ending:
            await asyncio.to_thread(process.wait)
        if restart.has_agent:
            self.cluster.start(self.agent)
        if restart.has_proxies:
            self.start_proxies()

    async def is_ready(self) -> bool:
        """Returns whether the agent lists its proxies, each with a certificate."""
        rows = await self.proxy_rows()
        return bool(rows) and all(row["LeafExpires"] for row in rows)

    async def proxy_rows(self) -> list[dict]:
        return await self.agent.get("/agent/connect/proxies") or []

    async def gauge(self, name: str) -> float:
        metrics = await self.agent.get("/agent/metrics") or {"Gauges": []}
        return next((row["Value"] for row in metrics["Gauges"] if row["Name"] == name), math.nan)


def listen(family: int, address: str | tuple[str, int], kind: int = socket.SOCK_STREAM) -> socket.socket:
    opened = socket.socket(family, kind)
    opened.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    opened.bind(address)
    if kind == socket.SOCK_STREAM:
        opened.listen()
    return opened


def pass_sockets(descriptors: list[int], names: str) -> dict[str, str]:
    """Returns the socket activation variables through which a process finds its inherited sockets."""
    return {"LISTEN_FDS": str(len(descriptors)), "LISTEN_FDS_FIRST_FD": str(descriptors[0]), "LISTEN_FDNAMES": names}


class Mesh:
    """A server, a machine with the calling service `shop`, and two machines that each run all called services."""

    def __init__(self, folder: pathlib.Path, number: int, clock: SimulatedClock) -> None:
        self.clock = clock
        # Agents must not leave the cluster when they are restarted.
        settings = {"proxy": {"in_process": False}, "leave_on_terminate": False}
        self.cluster = new_cluster(folder, "away", number, ["s1", "web", "apps1", "apps2"], **settings)
        self.server: Agent = self.cluster.agents["s1"]
        self.server.environment |= clock.environment
        nodes = ("web", "apps1", "apps2")
        self.machines = [Machine(self.cluster, node, clock, number) for number, node in enumerate(nodes)]
        self.caller = self.machines[0]
        web, *self.apps = [machine.agent for machine in self.machines]
        upstreams = [
            Service(name).define_upstream(web.address, port) for port, name in enumerate(PORTS, UPSTREAMS_FROM)
        ]
        sidecar = {"connect": {"sidecar_service": {"proxy": {"upstreams": upstreams}}}}
        self.cluster.services[web] = [Service("shop", definition=sidecar).define(web.address, 8081)]
        for apps in self.apps:
            self.cluster.services[apps] = [Service(name).define(apps.address, port) for name, port in PORTS.items()]
        self.orders, self.ledger = [
            WebClient(web.address, port, name) for port, name in enumerate(PORTS, UPSTREAMS_FROM)
        ]

    async def configure(self) -> None:
        denied = {"Kind": "service-intentions", "Name": "ledger", "Sources": [{"Name": "shop", "Action": "deny"}]}
        protocol = {"Kind": "service-defaults", "Name": "ledger", "Protocol": "http"}
        # Retries are needed because killing a proxy breaks its connections.
        retries = {"NumRetries": 3, "RetryOn": ["connect-failure", "reset"]}
        router = {"Kind": "service-router", "Name": "orders", "Routes": [{"Destination": retries}]}
        await write(self.server, *allow("shop", "orders"), router, protocol, denied)
        await reach("allowed call", self.orders.status, lambda status: status == 200)
        await reach("denied call", self.ledger.status, is_denied)
        for agent in self.cluster.agents.values():
            await reach(f"instances at {agent.node}", lambda agent=agent: agent.get(READS[1]), self.is_complete)

    def is_complete(self, instances: list | None) -> bool:
        return len(instances or []) == len(self.apps)

    async def serials(self) -> set[str]:
        """Returns the serial numbers of the certificates that the proxies use."""
        rows = await asyncio.gather(*[machine.proxy_rows() for machine in self.machines])
        return {row["LeafSerial"] for row in itertools.chain(*rows)}


@contextlib.asynccontextmanager
async def running_mesh(folder: pathlib.Path, number: int) -> AsyncIterator[Mesh]:
    clock = SimulatedClock(folder)
    with clock.running(), contextlib.ExitStack() as proxies:
        mesh = Mesh(folder, number, clock)
        for machine in mesh.machines:
            proxies.enter_context(machine.running_proxies())
        async with contextlib.AsyncExitStack() as running_parts:
            await running_parts.enter_async_context(running(mesh.cluster))
            for apps, port in itertools.product(mesh.apps, PORTS.values()):
                await running_parts.enter_async_context(await start(answers(), apps.address, port))
            await mesh.configure()
            yield mesh


def is_denied(status: int | str) -> bool:
    return str(status).startswith("403 intention.")


class Clients:
    """Continuously makes calls, DNS queries and API reads. Counts them, and records failures with the simulated
    time.
    """

    def __init__(self, mesh: Mesh) -> None:
        self.mesh, self.clock = mesh, mesh.clock
        self.counts: collections.Counter[str] = collections.Counter()
        self.failures: list[str] = []
        self.last_restart, self.has_ended = "no restart", False
        # Held while the proxies of the calling machine restart, because no call can succeed during that time.
        self.lock = asyncio.Lock()
        # Longest interruption of calls, by kind of restart.
        self.outages: dict[str, float] = {}
        # The first response to each query, by node and query. Later responses are compared with it.
        self.known: dict[tuple[str, str], object] = {}

    def note(self, what: str, result: object, is_right: bool) -> None:
        self.counts[what] += 1
        if not is_right:
            text = f"{what} after {self.clock.hours} h ({self.last_restart}): {result!r}"
            self.failures.append(text[:FAILURE_LENGTH_MAX])

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Runs the clients for the duration of the block."""
        work = [self.call(), *[self.read(machine) for machine in self.mesh.machines]]
        tasks = [asyncio.create_task(part) for part in work]
        try:
            yield
        finally:
            self.has_ended = True
            await asyncio.gather(*tasks)

    async def call(self) -> None:
        """Sends allowed and denied requests, alternating between a persistent connection and new connections."""
        for number in itertools.count():
            if self.has_ended:
                break
            async with self.lock:
                status = await self.mesh.orders.status(is_new=number % 2 == 1)
                self.note("calls", status, status == 200)
                if number % 10 == 0:
                    status = await self.mesh.ledger.status(is_new=number % 20 == 0)
                    self.note("denied calls", status, is_denied(status))
            await asyncio.sleep(CALL_PAUSE_SECONDS)

    async def first_call(self) -> None:
        """Returns once a call succeeds."""
        async with asyncio.timeout(2 * SOON):
            while await self.mesh.orders.status(is_new=True) != 200:
                await asyncio.sleep(CALL_PAUSE_SECONDS)

    async def read(self, machine: Machine) -> None:
        while not self.has_ended:
            await self.compare_answers(machine)
            await asyncio.sleep(READ_PAUSE_SECONDS)

    async def compare_answers(self, machine: Machine) -> None:
        """Compares the agent's DNS and cached API responses with its first responses."""
        agent = machine.agent
        for kind in ("A", "SRV"):
            found = await resolve(agent.address, kind)
            self.note("DNS queries", found, bool(found) and found == self.known.setdefault((agent.node, kind), found))
        for path in READS:
            # Retry once, because killing an agent breaks its connections.
            found = await agent.get(path) or await agent.get(path)
            changes = differences(self.known.setdefault((agent.node, path), found), found) if found else ["no answer"]
            if not self.mesh.server.has_ended():
                # A restarted leader may rewrite a restarted node's health with the same content, which changes
                # the index.
                changes = [change for change in changes if "/ModifyIndex was" not in change]
            self.note("cached reads", f"{path} at {agent.node}: {changes}", not changes)

    async def compare_lives(self) -> None:
        """Compares the remaining lifetimes of the certificates with those in metrics, the API and `weft check`."""
        for machine in self.mesh.machines:
            rows = await machine.proxy_rows()
            ends = [await certificate_end(machine.agent, row["Service"]) for row in rows]
            shown = [row["LeafExpires"] for row in rows]
            self.note("dates of certificates", shown, bool(ends) and shown == [rfc3339(end) for end in ends])
            if ends:
                left = min(ends) - self.clock.now()
                await self.compare_gauge(machine, "weft_agent_leaf_expires_seconds", left)
                hours = await checked_hours(machine.agent)
                self.note("checks of certificates", hours, hours is not None and abs(hours - left / HOUR) <= 1)

    async def compare_gauge(self, machine: Machine, name: str, expected: float) -> None:
        def is_right(value: float) -> bool:
            return abs(value - expected) <= TOLERANCE_SECONDS

        value = await last_result_async(lambda: machine.gauge(name), is_right, UPDATE_SECONDS_MAX)
        self.note("durations in metrics", f"{name} is {value:.0f}, not {expected:.0f}", is_right(value))

    def figures(self) -> str:
        """Returns a summary of the run. Raises if any operation failed."""
        counts = ", ".join(f"{count} {what}" for what, count in self.counts.items())
        outages = ", ".join(f"{name} {seconds:.2f} s" for name, seconds in self.outages.items())
        text = f"{counts}; {len(self.failures)} failed; longest pause of calls by restart of the caller's proxies: {outages}"
        if self.failures:
            raise RuntimeError("\n      ".join([text, *self.failures[:FAILURES_SHOWN]]))
        return text


def differences(before: object, now: object, place: str = "") -> list[str]:
    """Returns the paths at which two JSON values differ, with both values."""
    if isinstance(before, list) and isinstance(now, list):
        before, now = dict(enumerate(before)), dict(enumerate(now))
    if isinstance(before, dict) and isinstance(now, dict):
        return [found for key in before | now for found in differences(before.get(key), now.get(key), f"{place}/{key}")]
    return [] if before == now else [f"{place} was {before!r}, is {now!r}"]


async def resolve(address: str, kind: str) -> list[str]:
    """Returns the DNS records of `orders` as dig prints them, or an empty list on error."""
    options = ["+short", "+tries=3", "+time=10", "-p", "8600", f"@{address}"]
    process = await asyncio.create_subprocess_exec(
        "dig", *options, "orders.service.consul", kind, stdout=asyncio.subprocess.PIPE
    )
    output, _ = await process.communicate()
    # dig prints errors on lines that begin with a semicolon.
    records = [line for line in output.decode().splitlines() if not line.startswith(";")]
    return [] if process.returncode else sorted(records)


async def certificate_end(agent: Agent, service: str) -> int:
    """Returns the expiry time in a service's certificate, or 0 if there is no certificate."""
    leaf = await agent.get(f"/agent/connect/ca/leaf/{service}")
    if leaf is None:
        return 0
    process = await asyncio.create_subprocess_exec(
        "openssl", "x509", "-noout", "-enddate", stdin=subprocess.PIPE, stdout=subprocess.PIPE
    )
    output, _ = await process.communicate(leaf["CertPEM"].encode())
    return ssl.cert_time_to_seconds(output.decode().strip().removeprefix("notAfter="))


def rfc3339(seconds: int) -> str:
    return time.strftime("%Y-%m-%dT%H:%M:%S.000Z", time.gmtime(seconds))


async def check_certificates(agent: Agent) -> dict[str, str]:
    """Returns the result of `weft check` for the certificates of an agent's services."""
    _, output = await agent.run("weft check -only=ca.leaves -o json 2>/dev/null")
    return next(row for row in json.loads(output)["Checks"] if row["ID"] == "ca.leaves")


async def checked_hours(agent: Agent) -> int | None:
    found = re.search(r"(\d+) h", (await check_certificates(agent))["Detail"])
    return int(found[1]) if found else None


async def autonomy(folder: pathlib.Path, options: argparse.Namespace) -> str:
    """Keeps the server down for many simulated hours, while agents and proxies are restarted and killed."""
    async with running_mesh(folder, 11) as mesh:
        clock, server, clients = mesh.clock, mesh.server, Clients(mesh)
        services, serials = await server.get("/catalog/services"), await mesh.serials()
        async with clients.running():
            # Give the agents time to write their views of the requested data to disk.
            await asyncio.sleep(5)
            server.kill()
            stopped_at = time.time()
            for hour in range(1, options.hours + 1):
                end = time.monotonic() + HOUR / options.rate
                clock.set(hour)
                await restart_next(clients, hour - 1, stopped_at)
                await clients.compare_lives()
                await asyncio.sleep(end - time.monotonic())
            clients.figures()
            # Advance to a time at which all certificates are due for renewal.
            clock.set(max(options.hours, RENEWAL_HOURS + 1))
            for machine in mesh.machines:
                await reach("warning", lambda agent=machine.agent: check_certificates(agent), is_warning)
            mesh.cluster.start(server)
            await reach("complete cluster", mesh.cluster.is_complete)
            await reach(
                "renewed certificates", mesh.serials, lambda now: len(now) == len(serials) and not now & serials
            )
            await reach("equal catalog", lambda: server.get("/catalog/services"), lambda now: now == services)
            await reach("healthy instances", lambda: server.get("/health/connect/orders?passing"), mesh.is_complete)
        return f"{options.hours} h without servers: {clients.figures()}; all certificates renewed"


def is_warning(found: dict[str, str]) -> bool:
    return found["Status"] == "warning" and "expires in" in found["Detail"]


async def restart_next(clients: Clients, number: int, stopped_at: float) -> None:
    """Performs restart `number`, cycling through the machines and the kinds of restart."""
    machines = clients.mesh.machines
    machine, restart = machines[number % len(machines)], RESTARTS[number % len(RESTARTS)]
    clients.last_restart = f"{restart.name} on {machine.agent.node}"
    if restart.has_proxies and machine is clients.mesh.caller:
        async with clients.lock:
            began = time.monotonic()
            await machine.restart(restart)
            await clients.first_call()
            outage = time.monotonic() - began
        clients.outages[restart.name] = max(outage, clients.outages.get(restart.name, 0))
    else:
        await machine.restart(restart)
    await reach(f"proxies after {clients.last_restart}", machine.is_ready)
    if restart.has_agent:
        # The reported outage duration must not be reset by an agent restart.
        for name in ("weft_view_age_seconds", "weft_autonomy_seconds"):
            await clients.compare_gauge(machine, name, clients.clock.now() - stopped_at)


async def expiry(folder: pathlib.Path, _options: argparse.Namespace) -> str:
    """Keeps the server down for longer than the certificates are valid."""
    async with running_mesh(folder, 12) as mesh:
        mesh.server.kill()
        mesh.clock.set(LIFETIME_HOURS + 8)

        async def refusal(reason: str) -> str:
            return await reach(
                "refusal", lambda: describe(mesh.orders), lambda text: reason in text and "expired" in text
            )

        # The first refusal happens while the proxies still have open connections to each other.
        refusals = [await refusal("proxy.identity")]
        for restart in (RESTARTS[3], CRASH):
            for machine in mesh.machines:
                await machine.restart(restart)
                await reach(f"proxies of {machine.agent.node}", machine.is_ready)
            refusals.append(await refusal("identity.expired"))
            for machine in mesh.machines:
                await reach("finding", lambda agent=machine.agent: check_certificates(agent), is_critical)
        mesh.cluster.start(mesh.server)
        await reach("call after the return of the servers", mesh.orders.status, lambda status: status == 200)
        names = ("connected proxies", "proxies killed", "all killed")
        text = ", ".join(f"{name}: {refusal}" for name, refusal in zip(names, refusals, strict=True))
        return f"{text}; calls succeed once servers return"


def is_critical(found: dict[str, str]) -> bool:
    return found["Status"] == "critical" and "expired" in found["Detail"]


async def describe(client: WebClient) -> str:
    """Makes a request, and returns its status, reason and body as one line."""
    try:
        status, fields, body = await client.get(is_new=True)
    except (OSError, EOFError, ValueError) as error:
        return f"{type(error).__name__}: {error}"
    return f"{status} {fields.get('x-weft-reason')} ({body.strip()})"


STEPS = {step.__name__: step for step in (autonomy, expiry)}


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description="Long tests of the time without servers.")
    parser.add_argument("weft", type=pathlib.Path, help="the program")
    parser.add_argument("steps", nargs="*", metavar="STEP", help=f"{', '.join(STEPS)}; all by default")
    parser.add_argument("--hours", type=int, default=36, help="simulated hours without servers")
    parser.add_argument("--rate", type=float, default=1200, help="simulated seconds per second")
    options = parser.parse_args()
    if unknown := set(options.steps) - set(STEPS):
        parser.error(f"unknown steps: {', '.join(sorted(unknown))}")
    if not 0 < options.hours < LIFETIME_HOURS or options.rate <= 0:
        parser.error(f"--hours must be between 1 and {LIFETIME_HOURS - 1}, and --rate above 0")
    return options


if __name__ == "__main__":
    run(STEPS, parse())
