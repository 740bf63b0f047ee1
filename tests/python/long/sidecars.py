"""Starts, rolls and kills many agentless sidecars under traffic, and measures their memory and the servers' cost.

    python3 -m tests.python.long.sidecars WEFT [COUNT]   COUNT sidecars, 200 by default

A tenth of the sidecars belong to callers, and the others to instances of the service `api`. The three servers use TLS and
ACLs that deny, and every sidecar logs in with a JSON Web Token. The memory limit holds only for a release build, so
`--no-memory-limit` reports the memory without checking it. The test runs in its own network namespace. If a check fails,
the logs are kept and the exit code is 1.
"""

import argparse
import asyncio
import base64
import collections
import json
import os
import pathlib
import resource
import shutil
import statistics
import subprocess
import sys
import tempfile
import time

from ..harness import SOON, Cluster, Program, Report, applications, in_own_network, last_result_async, until_async

SERVERS = {"s1": "127.0.1.1", "s2": "127.0.1.2", "s3": "127.0.1.3"}
# All sidecars connect from one address here.
SETTINGS = {"auto_encrypt": {"allow_tls": True}, "limits": {"rpc_max_conns_per_client": 10_000}}
IDLE_MEMORY_MAX_KIB = 10 * 1024
LEASE_SECONDS = 30
IDLE_SECONDS = 15
REQUEST_SECONDS_MAX = 10
REQUEST_PAUSE_SECONDS = 0.05
# The first port of each kind. A sidecar adds its number.
APPLICATION_PORTS, PROXY_PORTS, STATUS_PORTS, DNS_PORTS, UPSTREAM_PORTS = 10_000, 14_000, 18_000, 22_000, 26_000


def encoded(data):
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


def create_auth_method(cluster):
    """Creates the auth method `tasks`, and returns a bearer token for each service."""
    key = cluster.folder / "issuer.pem"
    subprocess.run(["openssl", "genrsa", "-out", key, "2048"], check=True, capture_output=True)
    public = subprocess.run(
        ["openssl", "rsa", "-in", key, "-pubout"], check=True, capture_output=True, text=True
    ).stdout
    config = {"JWTValidationPubKeys": [public], "ClaimMappings": {"svc": "svc"}}
    cluster.operator().put("/acl/auth-method", {"Name": "tasks", "Type": "jwt", "Config": config})
    cluster.operator().put(
        "/acl/binding-rule", {"AuthMethod": "tasks", "BindType": "service", "BindName": "${value.svc}"}
    )

    def sign(service):
        claims = {"sub": "task", "svc": service, "iat": int(time.time()), "exp": int(time.time()) + 86_400}
        text = ".".join(encoded(json.dumps(part).encode()) for part in ({"alg": "RS256"}, claims))
        command = ["openssl", "dgst", "-sha256", "-sign", key]
        return f"{text}.{encoded(subprocess.run(command, input=text.encode(), check=True, capture_output=True).stdout)}"

    return {service: sign(service) for service in ("api", "caller")}


async def status_of(port, path="/"):
    """Returns the status of a request on a new connection, or the name of the error."""

    async def request():
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        try:
            writer.write(f"GET {path} HTTP/1.1\r\nHost: api\r\nConnection: close\r\n\r\n".encode())
            return int((await reader.read()).split()[1])
        finally:
            writer.close()

    try:
        return await asyncio.wait_for(request(), REQUEST_SECONDS_MAX)
    except (OSError, IndexError, TimeoutError) as error:
        return type(error).__name__


def anonymous_kib(pid):
    lines = pathlib.Path(f"/proc/{pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("RssAnon:"))


def cpu_seconds(pid):
    fields = pathlib.Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


class Task:
    """An application and its sidecar. A caller's application is played by `Fleet.call`."""

    def __init__(self, number, sidecar, application):
        self.number, self.sidecar, self.application = number, sidecar, application

    async def stop(self):
        """Stops the sidecar, and then the application. Returns the sidecar's exit code."""
        self.sidecar.process.terminate()

        async def exit_code():
            return self.sidecar.process.poll()

        code = await until_async(exit_code, lambda code: code is not None)
        if self.application:
            self.application.close()
        return code

    def kill(self):
        self.sidecar.kill()
        if self.application:
            self.application.close()


class Fleet:
    """The running tasks, and the results of the callers' requests."""

    def __init__(self, cluster):
        self.cluster, self.bearer_tokens = cluster, create_auth_method(cluster)
        self.started = 0
        self.results = collections.Counter()

    async def start(self, service):
        """Starts a task, and waits until it is healthy."""
        number = self.started = self.started + 1
        variables = {
            "SERVERS": ",".join(SERVERS.values()),
            "CA_FILE": self.cluster.folder / "dc1.keys/consul-agent-ca.pem",
            "AUTH_METHOD": "tasks",
            "BEARER_TOKEN": self.bearer_tokens[service],
            "SERVICE": service,
            "LEASE": f"{LEASE_SECONDS}s",
            "STATUS_ADDRESS": f"127.0.0.1:{STATUS_PORTS + number}",
            "DNS_ADDRESS": f"127.0.0.1:{DNS_PORTS + number}",
        }
        application = None
        if service == "api":
            application = await applications.start(
                applications.answers(delay=0.02), "127.0.0.1", APPLICATION_PORTS + number
            )
            variables |= {"PORT": APPLICATION_PORTS + number, "PROXY_PORT": PROXY_PORTS + number, "CHECK": "/health"}
        else:
            variables["UPSTREAMS"] = f"api:{UPSTREAM_PORTS + number}"
        environment = {f"WEFT_SIDECAR_{name}": str(value) for name, value in variables.items()}
        folder = self.cluster.folder
        sidecar = Program([folder / "weft", "sidecar"], folder / f"sidecar-{number}.log", env=environment)
        await until_async(
            lambda: status_of(STATUS_PORTS + number, "/health"), 200, 2 * SOON, f"healthy sidecar {number}"
        )
        return Task(number, sidecar, application)

    async def start_many(self, service, count):
        return list(await asyncio.gather(*(self.start(service) for _ in range(count))))

    async def call(self, caller):
        while True:
            status = await status_of(UPSTREAM_PORTS + caller.number)
            self.results[status] += 1
            await asyncio.sleep(REQUEST_PAUSE_SECONDS)

    def take_failures(self, phase):
        """Prints the requests since the last call, and returns the failures by kind."""
        failures = {status: count for status, count in self.results.items() if status != 200}
        print(f"{phase}: {self.results.total()} requests, {sum(failures.values())} failed {failures or ''}", flush=True)
        if not self.results[200]:
            failures["no request succeeded"] = 1
        self.results.clear()
        return failures

    async def records(self):
        """Returns the number of each kind of record that sidecars have in the catalog."""
        server = self.cluster.servers[0]
        paths = {
            "instances": "/catalog/service/api",
            "nodes": "/catalog/nodes?filter=%22weft-sidecar%22+in+Meta",
            "leases": "/session/list",
            "tokens": "/acl/tokens?authmethod=tasks",
        }
        lists = {kind: await server.get(path) for kind, path in paths.items()}
        return {kind: None if rows is None else len(rows) for kind, rows in lists.items()}

    async def check_records(self, report, name, instances, callers):
        wanted = {"instances": instances} | dict.fromkeys(("nodes", "leases", "tokens"), instances + callers)
        report.check(name, await last_result_async(self.records, wanted, LEASE_SECONDS + SOON), wanted)


async def idle_cost(pids):
    """Returns the anonymous memory in KiB and the CPU load in cores of each process, after an idle period."""
    before = [cpu_seconds(pid) for pid in pids]
    await asyncio.sleep(IDLE_SECONDS)
    load = [(cpu_seconds(pid) - start) / IDLE_SECONDS for pid, start in zip(pids, before, strict=True)]
    return [anonymous_kib(pid) for pid in pids], load


async def measure_sidecars(report, name, tasks, has_memory_limit):
    memory, load = await idle_cost([task.sidecar.process.pid for task in tasks])
    print(
        f"{name}: median {statistics.median(memory) / 1024:.1f} MiB, maximum {max(memory) / 1024:.1f} MiB of anonymous memory;"
        f" mean {1000 * statistics.mean(load):.2f} millicores",
        flush=True,
    )
    if has_memory_limit:
        report.check(f"{name}: KiB above 10 MiB", max(0, max(memory) - IDLE_MEMORY_MAX_KIB), 0)


async def scenario(cluster, report, count, has_memory_limit):
    cluster.operator().put("/config", {"Kind": "service-defaults", "Name": "api", "Protocol": "http"})
    sources = [{"Name": "caller", "Action": "allow"}]
    cluster.operator().put("/config", {"Kind": "service-intentions", "Name": "api", "Sources": sources})
    fleet = Fleet(cluster)
    servers = [server.process.pid for server in cluster.servers]
    memory_before, load_before = await idle_cost(servers)

    began = time.monotonic()
    tenth = max(1, count // 10)
    instances = await fleet.start_many("api", count - tenth)
    callers = await fleet.start_many("caller", tenth)
    print(f"{count} sidecars are healthy after {time.monotonic() - began:.1f} s", flush=True)
    await fleet.check_records(report, "all sidecars are registered", len(instances), len(callers))
    (memory, load), _ = await asyncio.gather(
        idle_cost(servers), measure_sidecars(report, "idle sidecars", instances + callers, has_memory_limit)
    )
    print(
        f"cost of a sidecar, summed over {len(servers)} servers: {(sum(memory) - sum(memory_before)) / count:.0f} KiB,"
        f" {1000 * (sum(load) - sum(load_before)) / count:.2f} millicores",
        flush=True,
    )

    traffic = [asyncio.create_task(fleet.call(caller)) for caller in callers]
    old, instances, codes = instances, [], set()
    batch_size = max(tenth, len(old) // 4)
    while old:
        batch, old = old[:batch_size], old[batch_size:]
        instances += await fleet.start_many("api", len(batch))
        codes.update(await asyncio.gather(*(task.stop() for task in batch)))
    report.check("no request fails during the rolling update", fleet.take_failures("rolling update"), {})
    report.check("exit codes of the replaced sidecars", codes, {0})
    await fleet.check_records(report, "nothing stale remains after the update", len(instances), len(callers))

    killed, instances = instances[::2], instances[1::2]
    began = time.monotonic()
    for task in killed:
        task.kill()
    await fleet.check_records(report, "nothing stale remains of killed sidecars", len(instances), len(callers))
    print(f"{len(killed)} killed sidecars are removed after {time.monotonic() - began:.1f} s", flush=True)
    # A killed instance loses the requests that it is serving, but no others.
    lost = sum(fleet.take_failures("kill").values())
    report.check("failures beyond the requests in flight during the kill", max(0, lost - len(callers)), 0)

    for calls in traffic:
        calls.cancel()
    await measure_sidecars(report, "idle sidecars after traffic", instances + callers, has_memory_limit)
    await asyncio.gather(*(task.stop() for task in instances + callers))
    await fleet.check_records(report, "nothing remains at the end", 0, 0)


def main():
    in_own_network()
    parser = argparse.ArgumentParser()
    parser.add_argument("weft", type=pathlib.Path)
    parser.add_argument("count", type=int, nargs="?", default=200)
    parser.add_argument("--no-memory-limit", action="store_true")
    arguments = parser.parse_args()
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    folder, report = pathlib.Path(tempfile.mkdtemp(prefix="weft-sidecars-")), Report("sidecars")
    (folder / "weft").symlink_to(arguments.weft.resolve())
    print(f"sidecars: logs are in {folder}", flush=True)
    with Cluster(folder, "dc1", SERVERS, **SETTINGS) as cluster:
        cluster.start_all()
        asyncio.run(scenario(cluster, report, arguments.count, not arguments.no_memory_limit))
    if report.failed:
        sys.exit(f"sidecars: {report.failed} failed; logs: {folder}")
    shutil.rmtree(folder)
    print("sidecars: all passed")


if __name__ == "__main__":
    main()
