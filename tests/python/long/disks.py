"""Long tests of three servers whose disks lose power, drop syncs or fill up. Needs root.

    python3 -m tests.python.long.disks WEFT                      1,000 cuts, 1,000 kills, lost syncs, 100 full disks
    python3 -m tests.python.long.disks WEFT --cuts 20 --fs xfs   only these faults, and only on xfs

Each server stores its data on its own small file system, and clients write continuously. Every acknowledged
write must survive each fault. A control process that appends to a file and syncs it measures the error of the
test itself.

The servers use 127.0.95.0/24, or 127.0.96.0/24 in a second concurrent run. If a test fails, its disk images and
logs are kept and the exit code is 1.
"""

import argparse
import asyncio
import base64
import collections
import contextlib
import dataclasses
import itertools
import json
import os
import pathlib
import random
import re
import shutil
import signal
import socket
import statistics
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable

from ..harness import Agent
from .disk_faults import (
    FORMAT,
    ControlWriter,
    LoopDisk,
    hide_mounts,
    missing_packages,
    together,
    without_syncs,
)

SERVERS, CONNECTIONS = 3, 6
NETWORKS = ("127.0.95", "127.0.96")
# Small segments and frequent snapshots make it likely that a fault hits while files are being replaced.
SETTINGS = {
    "retry_interval": "1s",
    "raft_logstore": {"wal": {"segment_size_mb": 1}},
    "raft_snapshot_threshold": 1000,
    "raft_snapshot_interval": "100ms",
    "raft_trailing_logs": 1000,
    "autopilot": {"server_stabilization_time": "1s"},
    "proxy": {"in_process": True},
}
PREFIX = "disks/"
# Values are long enough to be found unambiguously in a Raft log file.
VALUE_BYTES = 64
# These timeouts are generous, so that only a bug exceeds them. An agent retries a write for 7 s without a leader.
WAIT_SECONDS_MAX, WRITE_SECONDS_MAX = 60, 20
PAUSE_SECONDS = 0.02
# Writes must resume within this time after space is freed on a full disk.
ROOM_SECONDS_MAX = 5
DROPPED_SYNC_FAULTS = 20
# Maximum number of power cuts in one dropped-sync fault. Cuts are repeated until the control process also loses data,
# because on a busy machine it may not have started writing yet.
CUTS_PER_FAULT_MAX = 10
PROGRESS_FAULTS = 100
# Matches the advice that a server logs when its disk has lost data.
REMEDY = re.compile("rejoins? as a new|join again as a new")


@dataclasses.dataclass
class FaultFigures:
    """Results of one kind of fault."""

    file_system: str
    fault: str
    times: int = 0
    acknowledged: int = 0
    lost: int = 0
    failed_starts: int = 0
    # Number of servers that rejected their data directory and rejoined as new servers, as their log advises.
    replaced: int = 0
    seconds: list[float] = dataclasses.field(default_factory=list)


class FailedStart(RuntimeError):
    """Raised when a server has exited or does not respond after its start."""


class Connection:
    """A connection to the API of a server."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, address: str) -> None:
        self.reader, self.writer, self.address = reader, writer, address

    @classmethod
    @contextlib.asynccontextmanager
    async def open(cls, address: str) -> AsyncIterator["Connection"]:
        reader, writer = await asyncio.open_connection(address, 8500)
        try:
            yield cls(reader, writer, address)
        finally:
            writer.close()

    async def send(self, method: str, path: str, body: bytes = b"") -> tuple[int, bytes]:
        """Sends a request, and returns the status and body of the response."""
        head = f"{method} /v1{path} HTTP/1.1\r\nHost: {self.address}\r\nContent-Length: {len(body)}\r\n\r\n"
        self.writer.write(head.encode() + body)
        head = (await self.reader.readuntil(b"\r\n\r\n")).decode().lower()
        length = re.search(r"content-length: (\d+)", head)
        return int(head.split(" ", 2)[1]), await self.reader.readexactly(int(length[1]) if length else 0)


class DiskServer:
    """A server whose data directory is on its own disk."""

    def __init__(self, folder: pathlib.Path, number: int, options: argparse.Namespace, file_system: str) -> None:
        self.name, self.address = f"s{number}", f"{options.network}.{number}"
        self.disk = LoopDisk(folder, self.name, file_system)
        self.agent = Agent(folder, self.name, self.address, options.weft)
        self.log = self.agent.log
        self.raft = self.disk.path / "data" / "raft"
        self.has_power, self.has_syncs = True, True
        joined = [f"-retry-join={options.network}.{other}" for other in range(1, SERVERS + 1) if other != number]
        self.options = ["-server", f"-bootstrap-expect={SERVERS}", f"-data-dir={self.raft.parent}", *joined]

    async def start(self) -> None:
        self.agent.start(*self.options, settings=SETTINGS, wrapper=[] if self.has_syncs else without_syncs([]))
        self.has_power = True

    async def kill(self) -> None:
        await asyncio.to_thread(self.agent.kill)

    def has_ended(self) -> bool:
        return self.agent.has_ended()

    async def get(self, path: str) -> bytes:
        """Retries a GET until it succeeds. A 404, which is normal before the first write, returns an empty list."""
        end, problem = time.monotonic() + WAIT_SECONDS_MAX, "no connection"
        while time.monotonic() < end and not self.has_ended():
            with contextlib.suppress(OSError, EOFError):
                async with asyncio.timeout(WRITE_SECONDS_MAX), Connection.open(self.address) as connection:
                    status, body = await connection.send("GET", path)
                if status in (200, 404):
                    return body if status == 200 else b"[]"
                problem = f"{status} {body.decode()}"
            await asyncio.sleep(PAUSE_SECONDS)
        problem = "it has ended" if self.has_ended() else f"the last response is {problem}"
        raise FailedStart(
            f"{self.name} does not respond, {problem}; its log ends with:\n{self.log.read_text()[-2000:]}"
        )

    def is_writing_snapshot(self) -> bool:
        return any(name.startswith("tmp-") for name in os.listdir(self.raft / "snapshots"))

    def missing_in_log(self, values: list[int]) -> int:
        """Returns how many of `values` are missing from the Raft log files."""
        data = b"".join(file.read_bytes() for file in self.raft.glob("wal/*"))
        return sum(payload(value) not in data for value in values)


def payload(value: int) -> bytes:
    return f"{value:0{VALUE_BYTES}}".encode()


@dataclasses.dataclass
class KeyWrites:
    """The last value sent for a key, and the last value acknowledged. Values only increase."""

    sent: int = 0
    acknowledged: int = 0


class WriteLoad:
    """Writes on several connections, each with its own keys. No key is written twice between two checks."""

    def __init__(self, servers: list[DiskServer]) -> None:
        self.servers = servers
        self.values = itertools.count(1)
        self.keys: dict[str, KeyWrites] = collections.defaultdict(KeyWrites)
        self.places = [0] * CONNECTIONS
        self.acknowledged, self.refusal = 0, ""
        self.newest: collections.deque[int] = collections.deque(maxlen=100)
        self.watched_from, self.first_write = 0.0, asyncio.Event()
        self.seconds = 0.0
        self.tasks = [asyncio.create_task(self.write_all(number)) for number in range(CONNECTIONS)]

    async def stop(self) -> None:
        for task in self.tasks:
            task.cancel()
        await asyncio.gather(*self.tasks, return_exceptions=True)

    async def write_all(self, number: int) -> None:
        for turn in itertools.count(number):
            server = self.servers[turn % len(self.servers)]
            with contextlib.suppress(OSError, EOFError):
                async with Connection.open(server.address) as connection:
                    while await self.write(number, server, connection):
                        pass
            await asyncio.sleep(PAUSE_SECONDS)

    async def write(self, number: int, server: DiskServer, connection: Connection) -> bool:
        """Writes the next key, and returns whether the write was acknowledged."""
        name = f"{PREFIX}{number}/{self.places[number]}"
        self.places[number] += 1
        key, value, began = self.keys[name], next(self.values), time.monotonic()
        key.sent = value
        async with asyncio.timeout(WRITE_SECONDS_MAX):
            status, body = await connection.send("PUT", f"/kv/{name}", payload(value))
        # Ignore a response after the power cut, because a real machine without power could not have sent it.
        if not server.has_power:
            return False
        if (status, body) != (200, b"true"):
            self.refusal = body.decode()
            return False
        key.acknowledged = value
        self.acknowledged += 1
        self.newest.append(value)
        if began >= self.watched_from and not self.first_write.is_set():
            self.seconds = time.monotonic() - self.watched_from
            self.first_write.set()
        return True

    def watch(self) -> None:
        """Starts measuring the time until the first successful write that begins after this call."""
        self.watched_from = time.monotonic()
        self.first_write.clear()

    async def seconds_to_write(self) -> float:
        try:
            async with asyncio.timeout(WAIT_SECONDS_MAX):
                await self.first_write.wait()
        except TimeoutError:
            raise RuntimeError(f"no write within {WAIT_SECONDS_MAX} s; the last refusal is {self.refusal!r}") from None
        return self.seconds

    async def lost(self, server: DiskServer) -> list[str]:
        """Returns the keys whose acknowledged value is missing on `server`."""
        expected = {name: key.acknowledged for name, key in self.keys.items()}
        rows = json.loads(await server.get(f"/kv/{PREFIX}?recurse"))
        found = {row["Key"]: int(base64.b64decode(row["Value"])) for row in rows}
        self.places = [0] * CONNECTIONS
        return [name for name, value in expected.items() if not value <= found.get(name, 0) <= self.keys[name].sent]


class DiskCluster:
    """Three servers, the clients that write to them, and the control process."""

    def __init__(self, folder: pathlib.Path, options: argparse.Namespace, file_system: str) -> None:
        self.file_system = file_system
        self.servers = [DiskServer(folder, number, options, file_system) for number in range(1, SERVERS + 1)]
        self.control = ControlWriter(folder, file_system)
        self.disks = [self.control.disk, *(server.disk for server in self.servers)]
        self.figures: dict[str, FaultFigures] = {}
        self.load: WriteLoad

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        try:
            await together(*(disk.create() for disk in self.disks))
            await together(self.control.start(), *(server.start() for server in self.servers))
            self.load = WriteLoad(self.servers)
            try:
                self.load.watch()
                await self.load.seconds_to_write()
                yield
            finally:
                await self.load.stop()
        finally:
            await together(self.control.kill(), *(server.kill() for server in self.servers))
            await together(*(disk.unmount() for disk in self.disks))

    def figures_of(self, fault: str) -> FaultFigures:
        return self.figures.setdefault(fault, FaultFigures(self.file_system, fault))

    @contextlib.asynccontextmanager
    async def counted(self, fault: str) -> AsyncIterator[FaultFigures]:
        """Counts a fault. After the block, checks that all servers respond and that no acknowledged write is lost."""
        figures = self.figures_of(fault)
        figures.times += 1
        try:
            yield figures
            figures.seconds.append(await self.load.seconds_to_write())
            await together(*(server.get("/kv/none") for server in self.servers))
            await self.check(figures, random.choice(self.servers))
        except FailedStart:
            figures.failed_starts += 1
            raise
        finally:
            figures.acknowledged += self.load.acknowledged
            self.load.acknowledged = 0

    async def check(self, figures: FaultFigures, server: DiskServer) -> None:
        """Raises if `server` has lost acknowledged writes."""
        lost = await self.load.lost(server)
        figures.lost += len(lost)
        if lost:
            raise RuntimeError(f"{server.name} has lost {len(lost)} acknowledged writes, such as {lost[0]}")

    def require_all(self) -> None:
        """Raises if any server has exited."""
        for server in self.servers:
            if server.has_ended():
                raise FailedStart(f"{server.name} has ended; its log ends with:\n{server.log.read_text()[-2000:]}")

    async def leader(self) -> DiskServer:
        address = json.loads(await self.servers[0].get("/status/leader"))
        return next((server for server in self.servers if address == f"{server.address}:8300"), self.servers[0])

    async def end(self, servers: list[DiskServer], is_power_cut: bool) -> int:
        """Kills `servers`, and returns how many numbers the control process has lost.

        In a power cut, the disks of these servers and of the control process lose all unsynced data.
        """
        appended = self.control.appended()
        if is_power_cut:
            for server in servers:
                server.has_power = False
                server.disk.cut_power()
            self.control.disk.cut_power()
        self.load.watch()
        await together(*(server.kill() for server in servers))
        if not is_power_cut:
            return 0
        await self.control.kill()
        disks = [self.control.disk, *(server.disk for server in servers)]
        await together(*(disk.unmount() for disk in disks))
        await together(*(disk.mount() for disk in disks))
        lost = max(appended - self.control.kept(), 0)
        figures = self.figures_of("control" if self.has_syncs else "control without syncs")
        figures.times += 1
        figures.acknowledged += appended
        figures.lost += lost
        if lost > 1 and self.has_syncs:
            raise RuntimeError(f"the control has lost {lost} of {appended} numbers although it synced them")
        return lost

    @property
    def has_syncs(self) -> bool:
        return all(server.has_syncs for server in self.servers)

    async def begin(self, servers: list[DiskServer]) -> None:
        # Starts `servers`. Recovery time counts from now if all were down, and otherwise from the kill.
        if servers == self.servers:
            self.load.watch()
        await together(*(server.start() for server in servers))


async def cut_power(cluster: DiskCluster, number: int) -> None:
    """Cuts the power of all servers.

    One in ten cuts affects only one server, and another one in ten happens while a server writes a snapshot.
    """
    fault = {3: "power cut of one server", 7: "power cut during a snapshot"}.get(
        number % 10, "power cut of all servers"
    )
    servers = [random.choice(cluster.servers)] if number % 10 == 3 else cluster.servers
    await asyncio.sleep(random.uniform(0.2, 1))
    if number % 10 == 7:
        await until_snapshot(cluster.servers)
    async with cluster.counted(fault):
        await cluster.end(servers, is_power_cut=True)
        await together(cluster.control.start(), cluster.begin(servers))


async def until_snapshot(servers: list[DiskServer]) -> None:
    end = time.monotonic() + WAIT_SECONDS_MAX
    while not any(server.is_writing_snapshot() for server in servers):
        if time.monotonic() > end:
            raise RuntimeError(f"no snapshot within {WAIT_SECONDS_MAX} s")
        await asyncio.sleep(0.0005)
    await asyncio.sleep(random.uniform(0, 0.005))


async def kill(cluster: DiskCluster, number: int) -> None:
    """Kills the leader, another server, and all servers in turn."""
    await asyncio.sleep(random.uniform(0.1, 0.5))
    leader = await cluster.leader()
    others = [server for server in cluster.servers if server is not leader]
    kinds = [("the leader", [leader]), ("a follower", [random.choice(others)]), ("all servers", cluster.servers)]
    name, servers = kinds[number % len(kinds)]
    async with cluster.counted(f"kill of {name}"):
        await cluster.end(servers, is_power_cut=False)
        await cluster.begin(servers)


async def drop_syncs(cluster: DiskCluster, number: int) -> None:
    """Cuts the power of a server whose disk drops syncs. Every second time, all servers lose power.

    Repeats the cut until the control process confirms that data was lost.
    """
    for _ in range(CUTS_PER_FAULT_MAX):
        if await cut_power_without_syncs(cluster, number):
            return
    raise RuntimeError(
        f"the control has lost nothing in {CUTS_PER_FAULT_MAX} power cuts without syncs: they do not work"
    )


async def cut_power_without_syncs(cluster: DiskCluster, number: int) -> bool:
    """Performs one such power cut. Returns whether the control process, whose syncs are also dropped, lost data."""
    faulty = cluster.servers[number % len(cluster.servers)]
    await until_voters(cluster)
    await together(faulty.kill(), cluster.control.kill())
    faulty.has_syncs = False
    await together(faulty.start(), cluster.control.start(has_syncs=False))
    await faulty.get("/kv/none")
    await asyncio.sleep(random.uniform(0.5, 8))
    newest = list(cluster.load.newest)
    fault, servers = "disk that lies, power cut there", [faulty]
    if number % 2:
        fault, servers = "disk that lies, power cut of all", cluster.servers
    async with cluster.counted(fault) as figures:
        has_lost_data = await cluster.end(servers, is_power_cut=True) > 1
        if has_lost_data and faulty.missing_in_log(newest) < len(newest) / 2:
            raise RuntimeError(f"the log of {faulty.name} has the newest writes: its disk does not lie")
        faulty.has_syncs = True
        await together(cluster.begin(servers), cluster.control.start())
        try:
            await faulty.get("/kv/none")
        except FailedStart as error:
            if not REMEDY.search(str(error)):
                raise
            # Follow the advice in the log: move the Raft data away and rejoin as a new server.
            figures.replaced += 1
            shutil.move(faulty.raft, faulty.raft.with_name(f"raft-{time.time_ns()}"))
            await faulty.start()
    return has_lost_data


async def until_voters(cluster: DiskCluster) -> None:
    """Waits until every server is a voter, so that the cluster tolerates the loss of any one server."""
    end = time.monotonic() + WAIT_SECONDS_MAX
    while time.monotonic() < end:
        servers = json.loads(await cluster.servers[0].get("/operator/raft/configuration"))["Servers"]
        if len(servers) == SERVERS and all(server["Voter"] for server in servers):
            return
        await asyncio.sleep(0.2)
    raise RuntimeError(f"the cluster does not have {SERVERS} voters after {WAIT_SECONDS_MAX} s: {servers}")


async def fill(cluster: DiskCluster, number: int) -> None:
    """Fills the disks of all servers, alternating between completely full and 3% free."""
    load = cluster.load
    async with cluster.counted("full disk") as figures:
        load.refusal = ""
        for server in cluster.servers:
            server.disk.fill(left_percent=3 * (number % 2))
        end = time.monotonic() + WAIT_SECONDS_MAX
        while "disk nearly full" not in load.refusal:
            cluster.require_all()
            if time.monotonic() > end:
                raise RuntimeError(
                    f"writes are not refused although the disks are full; the last refusal is {load.refusal!r}"
                )
            await asyncio.sleep(PAUSE_SECONDS)
        for server in cluster.servers:
            await cluster.check(figures, server)
        await asyncio.sleep(random.uniform(0, 2))
        for server in cluster.servers:
            server.disk.make_room()
        load.watch()
        seconds = await load.seconds_to_write()
        if seconds > ROOM_SECONDS_MAX:
            raise RuntimeError(f"writes continue only {seconds:.1f} s after there is room")
        cluster.require_all()


@dataclasses.dataclass
class FaultStep:
    """A kind of fault, and the number of times to inject it."""

    name: str
    cause: Callable[[DiskCluster, int], Awaitable[None]]
    count: int


async def run_step(step: FaultStep, cluster: DiskCluster) -> None:
    async with cluster.running():
        for number in range(step.count):
            if number % PROGRESS_FAULTS == 0:
                print(f"{cluster.file_system}: {number} of {step.count} {step.name}", file=sys.stderr, flush=True)
            await step.cause(cluster, number)


async def run_all(options: argparse.Namespace, figures: list[FaultFigures]) -> list[str]:
    """Runs the steps on each file system, with new servers for each. Returns the failures."""
    stop_on_signals()
    counts = (
        ("power cuts", cut_power, options.cuts),
        ("kills", kill, options.kills),
        ("full disks", fill, options.full),
    )
    steps = [FaultStep(name, cause, -(-count // len(options.fs))) for name, cause, count in counts if count]
    if options.lying:
        steps.append(FaultStep("disks that lie", drop_syncs, DROPPED_SYNC_FAULTS))
    failures = []
    for file_system, step in itertools.product(options.fs, steps):
        folder = pathlib.Path(tempfile.mkdtemp(prefix="weft-disks-"))
        cluster = DiskCluster(folder, options, file_system)
        is_kept = False
        try:
            await run_step(step, cluster)
        except (OSError, RuntimeError) as error:
            is_kept = True
            failures.append(f"{step.name} on {file_system}: {error}\nimages and logs: {folder}")
        finally:
            figures += cluster.figures.values()
            if not is_kept:
                shutil.rmtree(folder)
    return failures


def stop_on_signals() -> None:
    """Cancels the run on the first signal, and ignores further signals so that the cleanup can finish."""
    loop, task = asyncio.get_running_loop(), asyncio.current_task()
    signals = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)

    def stop() -> None:
        for number in signals:
            loop.add_signal_handler(number, lambda: None)
        if task:
            task.cancel()

    for number in signals:
        loop.add_signal_handler(number, stop)


def summarize(figures: FaultFigures) -> dict[str, object]:
    row = dataclasses.asdict(figures)
    seconds = row.pop("seconds")
    return row | {
        "median_seconds": round(statistics.median(seconds), 3) if seconds else None,
        "longest_seconds": round(max(seconds), 3) if seconds else None,
    }


def print_table(rows: list[dict[str, object]]) -> None:
    """Prints the results. The last two columns are the median and maximum time until a write succeeds."""
    titles = [name.replace("_", " ") for name in rows[0]] if rows else []
    lines = [titles, *([str("" if value is None else value) for value in row.values()] for row in rows)]
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    for line in lines:
        print("  ".join(cell.ljust(width) for cell, width in zip(line, widths, strict=True)).rstrip())


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description="Long tests of servers whose disks fail.")
    parser.add_argument("weft", type=pathlib.Path, help="the program")
    parser.add_argument("--cuts", type=int, default=0, metavar="N", help="number of power cuts")
    parser.add_argument("--kills", type=int, default=0, metavar="N", help="number of kills")
    parser.add_argument(
        "--lying",
        action="store_true",
        help=f"on each file system {DROPPED_SYNC_FAULTS} power cuts of disks that do not sync",
    )
    parser.add_argument("--full", type=int, default=0, metavar="N", help="number of times that the disks fill up")
    parser.add_argument("--fs", default="ext4,xfs", help="file systems that share these numbers; default ext4,xfs")
    parser.add_argument("-o", dest="output", choices=("table", "json"), default="table", help="format of the result")
    options = parser.parse_args()
    options.fs = options.fs.split(",")
    options.weft = options.weft.resolve()
    if unknown := set(options.fs) - set(FORMAT):
        parser.error(f"unknown file systems: {', '.join(sorted(unknown))}; there are {', '.join(FORMAT)}")
    if not (options.cuts or options.kills or options.lying or options.full):
        options.cuts, options.kills, options.lying, options.full = 1000, 1000, True, 100
    if os.geteuid() != 0:
        parser.error("needs root, to mount file systems")
    if packages := missing_packages(options.fs):
        parser.error(f"missing Debian packages: apt-get install {' '.join(packages)}")
    return options


def claim_network() -> tuple[str, socket.socket]:
    """Reserves a network that no other run uses, so that its clients cannot write to this run's servers."""
    for network in NETWORKS:
        claim = socket.socket()
        with contextlib.suppress(OSError):
            claim.bind((f"{network}.254", 8500))
            return network, claim
        claim.close()
    sys.exit(f"{len(NETWORKS)} other runs are in progress; wait until one has ended")


def main() -> None:
    options = parse()
    options.network, claim = claim_network()
    hide_mounts()
    figures: list[FaultFigures] = []
    failures = ["stopped before the end"]
    with contextlib.suppress(asyncio.CancelledError), claim:
        failures = asyncio.run(run_all(options, figures))
    rows = [summarize(row) for row in figures]
    if options.output == "json":
        print(json.dumps({"faults": rows, "failures": failures}, indent=2))
    else:
        print_table(rows)
        for failure in failures:
            print(f"FAIL  {failure}")
    sys.exit(1 if failures else 0)


if __name__ == "__main__":
    main()
