"""Measures how soon a healthy container appears in DNS, and how much memory an idle mesh container costs."""

import pathlib
import re
import socket
import statistics
import subprocess
import time

from ..harness import until

STARTS = 20
CONTAINERS = (10, 110)
QUERY = b"\0\1\0\0\0\1\0\0\0\0\0\0\5plain\7service\6consul\0\0\1\0\1"
IDLE = ["--expose=80", "--interactive", "python", "sh"]


def is_in_dns(address):
    with socket.socket(type=socket.SOCK_DGRAM) as dns:
        dns.settimeout(5)
        dns.sendto(QUERY, (address, 8600))
        return dns.recv(512)[7] > 0


def dns_delays(host):
    """Yields the milliseconds from Docker's health event to the first DNS answer, once per container start."""
    filters = ["--filter=event=health_status", "--format={{.TimeNano}}"]
    with subprocess.Popen(["docker", "events", *filters], stdout=subprocess.PIPE, text=True) as events:
        for _ in range(STARTS):
            host.run(
                "plain",
                "service=plain",
                "--health-cmd=true",
                "--health-interval=500ms",
                *IDLE,
            )
            while not is_in_dns(host.agent.address):
                time.sleep(0.002)
            yield (time.time_ns() - int(events.stdout.readline())) / 1e6
            host.docker("rm", "-f", "plain")
            until(lambda: is_in_dns(host.agent.address), False)
        events.kill()


def memory_kib(host):
    """Returns the anonymous memory of the agent, the proxy and the capture helper, in KiB."""
    time.sleep(35)
    pids = [host.agent.process.pid, *host.pids("proxy", "run"), *host.pids("capture")]
    return [int(re.search(r"RssAnon:\s*(\d+)", pathlib.Path(f"/proc/{pid}/status").read_text())[1]) for pid in pids]


def measure(host):
    delays = list(dns_delays(host))
    print(
        f"in DNS after it is healthy: median {statistics.median(delays):.0f} ms, at most {max(delays):.0f} ms of {STARTS}"
    )
    memory, started = [], 0
    for count in CONTAINERS:
        for number in range(started, count):
            host.run(f"idle-{number}", "service=api mesh=true", *IDLE)
        started = count
        until(lambda: host.healthy("api"), count)
        memory.append(memory_kib(host))
    each = [round((after - before) / (CONTAINERS[1] - CONTAINERS[0])) for before, after in zip(*memory, strict=True)]
    print(f"each further idle container: {sum(each)} KiB; agent, proxy and helper: {each}")
