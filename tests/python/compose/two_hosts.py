"""Runs one Compose file on two hosts, and compares what a service name reaches with and without weft."""

import contextlib
import json
import os

from ..harness import Program, last_result, until
from .host import HERE, ROOT, WEFT_COMPOSE, run
from .project import ComposeProject

FILE = HERE / "two_hosts.yml"
ADDRESSES = {"first": "198.51.100.1", "second": "198.51.100.2"}
SECOND_HOST = f"""
    . "$0"; mount --make-rshared /; docker_prepare; hostname second; touch "$1/second.ready"
    until ip address add {ADDRESSES["second"]}/24 dev lan; do sleep 0.2; done
    ip link set lan up; ip route add default via {ADDRESSES["first"]}
    exec dockerd -H unix:///run/docker.sock -H "unix://$1/second.sock"
"""
NAMESPACES = ["unshare", "--net", "--mount", "--uts", "--pid", "--fork", "--mount-proc", "--kill-child"]


@contextlib.contextmanager
def on(host, name):
    """Directs Docker's commands to the host `name`."""
    before = os.environ.copy()
    os.environ.update(HOST_NAME=name, WEFT_CONFIG_DIR=str(host.folder / f"{name}.d"))
    if name == "second":
        os.environ["DOCKER_HOST"] = f"unix://{host.folder}/second.sock"
    try:
        yield
    finally:
        os.environ.clear()
        os.environ.update(before)


@contextlib.contextmanager
def second_host(host):
    command = [*NAMESPACES, "bash", "-c", SECOND_HOST, ROOT / "tools/docker.sh", host.folder]
    with Program(command, host.folder / "second.log") as second:
        until((host.folder / "second.ready").exists)
        run("ip", "link", "add", "lan", "type", "veth", "peer", "name", "lan", "netns", str(second.process.pid))
        host.shell(f"ip address add {ADDRESSES['first']}/24 dev lan; ip link set lan up")
        with on(host, "second"):
            until(lambda: run("docker", "version", "--format={{.Server.Version}}", check=False))
        host.shell(f"docker save stub {'weft' if host.weft else ''} | docker -H unix://$PWD/second.sock load")
        try:
            yield
        finally:
            # Killing `unshare` ends the second host's PID namespace. `unshare` ignores SIGTERM.
            second.process.kill()


def configure(host, docker_settings):
    for name, address in ADDRESSES.items():
        role = {"server": True, "bootstrap_expect": 1} if name == "first" else {"retry_join": [ADDRESSES["first"]]}
        settings = {"node_name": name, "bind_addr": address, "default_intention_policy": "deny", **role}
        settings |= {"allow_unencrypted": True, "docker": {"namespaces": True, **docker_settings}}
        folder = host.folder / f"{name}.d"
        folder.mkdir(exist_ok=True)
        (folder / "host.json").write_text(json.dumps(settings))


def responder(target):
    """Returns the host that responds to a call from `web` on the first host, or why no host responds."""
    result = json.loads(run("docker", "exec", "shop-web-1", "stub", "call", "tcp", target, "5432", check=False))
    if isinstance(result, dict):
        return result["container"]
    # Without weft, a call to an unused address fails with either error, depending on the neighbour cache.
    return "no connection" if result in ("unreachable", "timeout", "refused") else result


def scopes(host, service):
    """Returns the scope of each healthy instance, by host."""
    instances = host.api.get(f"/health/connect/{service}?ns=shop&passing")
    return {one["Node"]["Node"]: one["Service"]["Meta"].get("weft-scope") for one in instances}


def while_stopped(host, project, service, has_weft):
    """Returns what the name and the former address of `service` reach while the first host's container is stopped."""
    address = project.containers()[f"shop-{service}-1"].networks["shop_default"]["IPAddress"]
    results = {"running": responder(service)}
    project.compose("stop", service)
    if has_weft:
        until(lambda: list(scopes(host, service)), ["second"])
    results |= {"name": responder(service), "address": responder(address)}
    project.compose("rm", "--force", service)
    results["removed"] = responder(service)
    if has_weft:
        results["mesh name"] = responder(f"{service}.virtual.consul")
    project.start(service)
    if has_weft:
        project.wait_ready(host)
    return results


def explanation(host):
    """Returns the verdict and the cause of `weft explain web db`."""
    found = host.api.get("/agent/explain/call?source=shop/web&destination=shop/db")
    return found["Verdict"], found["Cause"]


def scope_findings():
    report = run(*WEFT_COMPOSE, "exec", "-T", "agent", "/weft", "check", check=False)
    return "the project shop runs on 2 hosts" in report


def compare_with_weft(host, report, project, plain):
    leaves_host = {"running": "first"} | dict.fromkeys(["name", "address", "removed", "mesh name"], "second")
    until(lambda: scopes(host, "db"), {"first": None, "second": None})
    until(lambda: responder("db"), "first")
    report.check("without a scope, calls fail over as before", while_stopped(host, project, "db", True), leaves_host)
    report.check("weft check reports the project", last_result(scope_findings, True), True)

    configure(host, {"service_scope": "host"})
    for name in ADDRESSES:
        with on(host, name):
            run(*WEFT_COMPOSE, "restart", "agent")
    until(lambda: host.api.try_get("/status/leader"))
    until(lambda: scopes(host, "db"), dict.fromkeys(ADDRESSES, "host"))
    report.check("weft check is satisfied by the setting", scope_findings(), False)
    report.check(
        "with the scope host, only the mesh name leaves the host",
        while_stopped(host, project, "db", True),
        plain | {"mesh name": "second"},
    )
    project.compose("stop", "db")
    until(lambda: list(scopes(host, "db")), ["second"])
    report.check("explain reports the host without an instance", explanation(host), ("degraded", "scope"))
    project.start("db")
    project.wait_ready(host)
    report.check("the scope failover leaves the host", while_stopped(host, project, "cache", True), leaves_host)
    report.check("the scope cluster balances calls", {responder("api") for _ in range(24)}, set(ADDRESSES))


def two_hosts(host, report):
    with second_host(host), on(host, "first"), ComposeProject(FILE, name="shop") as project:
        for name in ADDRESSES:
            with on(host, name):
                project.start()
        until(lambda: responder("db"), "first")
        plain = while_stopped(host, project, "db", False)
        report.check("without weft, no call leaves the host", "second" in plain.values(), False)
        if not host.weft:
            return
        configure(host, {})
        with host.weft_running():
            with on(host, "second"):
                run(*WEFT_COMPOSE, "up", "--detach")
            project.wait_ready(host)
            compare_with_weft(host, report, project, plain)
