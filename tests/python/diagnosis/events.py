"""Normal operational events, which must not cause a finding. An event raises if it does not happen as intended."""

import contextlib
import dataclasses
import itertools
import json
import socket
import ssl
import time
from collections.abc import Callable

from ..harness import until
from ..harness.applications import request
from . import clients
from .site import ENTRIES, HOST_NAME, HTTPS_PORT, Site, allow

# Seconds of traffic that weft needs to establish a baseline against which it detects changes.
STEADY_SECONDS = 50
# Findings cover the last minute. The extra seconds allow for delayed reports from agents.
WINDOW_SECONDS = 75
# The default of `limits.http_max_conns_per_client`.
CONNECTIONS_MAX = 200
UPSTREAM_PORT = 5002
EVENTS = {}


@dataclasses.dataclass
class Event:
    happen: Callable[[Site], None]
    # The place where `weft check` runs in addition to the server.
    place: str
    # Seconds after the event during which findings are tolerated. If 0, findings are not tolerated during the
    # event either.
    grace: int


def harmless(place, grace=0):
    def add(happen):
        EVENTS[happen.__name__] = Event(happen, place, grace)
        return happen

    return add


# Deployments and restarts


@harmless("callee")
def rolling_deployment(site):
    old = [site.run_service("callee", "api", port) for port in (9001, 9002)]
    for port, stop in enumerate(old, 9003):
        site.run_service("callee", "api", port)
        stop()


@harmless("callee")
def two_restarts(site):
    stop = site.run_service("callee", "api", 9001)
    for _ in range(2):
        stop()
        stop = site.run_service("callee", "api", 9001)


@harmless("callee", grace=15)
def agent_restart(site):
    agent = site.machines["callee"].agent
    agent.process.terminate()
    until(agent.has_ended)
    site.west.start(agent)
    agent.wait_ready()


@harmless("caller")
def finished_job(site):
    # Use a wildcard, because an intention for `job` would refer to an unknown service until the job starts.
    site.change_entry("server", "service-intentions", lambda entry: entry["Sources"].extend(allow({"Name": "*"})))
    stop = site.run_service("caller", "job", 9001, f"-upstream=api:{UPSTREAM_PORT}")
    client = clients.Client(site.machines["caller"], clients.http("127.0.0.1", UPSTREAM_PORT))
    until(client.is_well)
    time.sleep(STEADY_SECONDS)
    client.call = lambda: True
    stop()


@harmless("gateway")
def unchanged_apply(site):
    files = site.folder / "entries"
    files.mkdir()
    for entry in ENTRIES["server"]:
        (files / f"{entry['Kind']}.json").write_text(json.dumps(entry))
    for _ in range(2):
        code, output = site.machines["server"].run(f"weft apply {files}")
        if code:
            raise RuntimeError(output)


# Clients


def send_and_close(site, payload, tls=None):
    sock = socket.create_connection((site.machines["gateway"].address, HTTPS_PORT), clients.PATIENCE)
    with tls.wrap_socket(sock, server_hostname=HOST_NAME) if tls else sock as connection:
        connection.sendall(payload)
        time.sleep(0.1)


def keep_sending(calls, seconds):
    """Makes these calls in rotation, `seconds` apart, until the test ends."""
    pause = [lambda: False] * (round(seconds / clients.INTERVAL) - 1)
    turns = itertools.cycle([turn for call in calls for turn in (call, *pause)])
    client = clients.Client(None, lambda: next(turns)())
    until(lambda: len(client.results) > len(calls) * (len(pause) + 1))
    if any(is_success for _, is_success in client.results):
        raise RuntimeError("a stray request was served")


@harmless("gateway")
def stray_requests(site):
    site.change_entry("server", "http-route", lambda route: route.update(Hostnames=[HOST_NAME]))
    trust = ssl.create_default_context(cafile=site.authority)
    keep_sending(
        [
            site.gateway_call(authority=None),
            lambda: send_and_close(site, bytes(range(256))),
            lambda: send_and_close(site, b""),
            site.gateway_call(host="unknown.example"),
            lambda: send_and_close(site, request("GET /", {}, "unknown.example"), trust),
        ],
        seconds=1,
    )


@harmless("gateway")
def client_hangs_up(site):
    trust = ssl.create_default_context(cafile=site.authority)
    keep_sending([lambda: send_and_close(site, request("GET /report", {}, HOST_NAME), trust)], seconds=5)


@harmless("caller")
def explicit_deny(site):
    site.run_service("caller", "crawler", 9001, f"-upstream=api:{UPSTREAM_PORT}")
    site.change_entry(
        "server", "service-intentions", lambda entry: entry["Sources"].append({"Name": "crawler", "Action": "deny"})
    )
    # Wait until the callee's proxy has the intention. Before that, the default policy denies the calls, which
    # causes a finding.
    time.sleep(3)
    until(clients.Client(site.machines["caller"], clients.http("127.0.0.1", UPSTREAM_PORT)).is_failing)


@harmless("callee", grace=WINDOW_SECONDS)
def limit_met_and_removed(site):
    with contextlib.ExitStack() as connections:
        for _ in range(CONNECTIONS_MAX + 20):
            connections.enter_context(socket.create_connection((site.machines["callee"].address, 8500)))
        until(lambda: site.api("callee").try_get("/status/leader"), None)
    until(lambda: site.api("callee").try_get("/status/leader"))
