"""Scenarios for startup, restarts and removal, which the call matrix does not cover.

The services are defined in scenarios.yml.
"""

import concurrent.futures
import contextlib
import json
import time

from ..harness import Program, last_result, until
from .host import HERE, HOST_ADDRESS, OUTSIDE, STUB, WEFT_COMPOSE, run
from .project import ComposeProject, mount_namespace
from .stub import OUTSIDE_ADDRESS, OUTSIDE_NAME

FILE = HERE / "scenarios.yml"
# Longer than the minute during which the agent may keep using stale state from Docker.
AFTER_RESTART_SECONDS = 70
# The gate stays in effect for this long after the capture helper exits, so that no container starts unprotected
# while Docker or weft restarts.
GATE_LEASE_SECONDS = 30
SLOW_CAPTURE_SECONDS = 5


@contextlib.contextmanager
def running(host, *services):
    with host.weft_running(), ComposeProject(FILE, name="app") as project:
        project.start(*services)
        project.wait_ready(host)
        yield project


@contextlib.contextmanager
def docker_with(host, settings):
    host.restart_docker(settings)
    try:
        yield
    finally:
        host.restart_docker({})


def responder(project, output):
    """Returns the name of the container that responded, or else the error text."""
    names = (
        name
        for name, one in project.containers().items()
        if one.pid and one.listeners and mount_namespace(one.pid) in output
    )
    return next(names, output.strip('"'))


def call(project, caller, name, port=5432):
    stub = [STUB] if caller == "host" else ["docker", "exec", f"{project.name}-{caller}-1", "stub"]
    return responder(project, run(*stub, "call", "tcp", name, str(port), check=False))


def address_of(project, name):
    return project.containers()[name].networks["app_default"]["IPAddress"]


def instances(host, service):
    return len(host.api.get(f"/catalog/service/{service}"))


def check_calls(host, report, project, when):
    report.check(f"an allowed call {when}", call(project, "web", "db"), "app-db-1")
    if host.weft:
        report.check(f"a call from outside the mesh {when}", call(project, "plain", "db"), "refused")


def waiting_for_a_port(host, report):
    def check(name, prefix):
        job = project.compose("run", "--detach", "job", "stub", "wait", name, "6000")

        def attempts():
            return run("docker", "logs", job).splitlines()

        report.check(
            f"a job waits for {name}",
            set(until(attempts, lambda lines: len(lines) >= 3 or "connected" in lines)),
            {"refused"},
        )
        with Program([*prefix, "serve", "tcp:6000"], host.folder / "late.log"):
            report.check(
                f"it goes on when {name} listens", last_result(lambda: attempts()[-1], "connected"), "connected"
            )

    with running(host, "late", "plain") as project:
        check("late", ["docker", "exec", "app-late-1", "stub"])
        check("plain", ["docker", "exec", "app-plain-1", "stub"])
        check(OUTSIDE_ADDRESS, [*OUTSIDE, STUB])


def first_calls(host, report):
    with running(host, "db", "plain") as project:
        for caller, target in (("job", "db"), ("job", "plain"), ("plain", "plain")):
            container = f"app-{target}-1"
            for name in (target, address_of(project, container)):
                for kind in ("tcp", "udp"):
                    # Use bash, which connects within milliseconds. Python starts so slowly that weft would
                    # capture the container first.
                    script = f"exec 3<>/dev/{kind}/{name}/5432 && echo probe >&3 && timeout 30 head -c 40 <&3"
                    output = project.compose("run", "--rm", caller, "bash", "-c", f"exec 2>&1; {script}", check=False)
                    report.check(f"{caller} starts with {kind} to {name}", responder(project, output), container)


def first_lookups(host, report):
    # In an internal network, Docker's resolver fails at once instead of forwarding an unknown name.
    script = "exec 2>&1 3<>/dev/tcp/$0/5432 && echo probe >&3 && timeout 30 head -c 40 <&3"
    with running(host, "unchecked") as project:
        names = ["ledger", "ledger.virtual.consul"] if host.weft else []
        for job in ("web", "internal-job"):
            for name in names:
                output = project.compose("run", "--rm", job, "bash", "-c", script, name, check=False)
                report.check(f"{job} starts with a lookup of {name}", responder(project, output), "app-unchecked-1")
        for name in names:
            labels = ["--label=weft.mesh=true", "--label=weft.service=web"]
            output = run("docker", "run", "--rm", *labels, "stub", "bash", "-c", script, name, check=False)
            report.check(f"docker run starts with a lookup of {name}", responder(project, output), "app-unchecked-1")
        outside = project.compose("run", "--rm", "plain", "bash", "-c", script.replace("5432", "7001"), OUTSIDE_NAME)
        report.check("a container outside the mesh starts with a lookup", "container" in outside, True)


def slow_capture(host, report):
    # Removing the rules for a while imitates a loaded host, on which a container has a proxy long before it is captured.
    if not host.weft:
        return
    with running(host, "db", "web") as project:
        nft = ["nsenter", f"--net=/proc/{project.containers()['app-db-1'].pid}/ns/net", "nft"]
        rules = run(*nft, "list table inet weft_container")
        run(*nft, "delete table inet weft_container")
        with concurrent.futures.ThreadPoolExecutor() as pool:
            calling = pool.submit(run, "docker", "exec", "app-web-1", "stub", "call", "tcp", "db", "5432")
            time.sleep(SLOW_CAPTURE_SECONDS)
            run(*nft, "-f", "-", stdin=rules)
        report.check(
            "the application sees the caller", json.loads(calling.result())["peer"], address_of(project, "app-web-1")
        )


def own_firewall(host, report):
    # The rules are a kill switch, as VPN clients have.
    def install(pid, db, verdict):
        rules = f"""
            table inet kill_switch
            delete table inet kill_switch
            table inet kill_switch {{ chain output {{
                type filter hook output priority 0; policy drop
                oif lo accept
                ct state established accept
                ip daddr . tcp dport {{ {OUTSIDE_ADDRESS} . 7001, {db} . 5432 }} accept
                {verdict}
            }}; }}"""
        run("nsenter", f"--net=/proc/{pid}/ns/net", "nft", "-f", "-", stdin=rules)

    def attempt(name, port):
        command = ["timeout", "3", "bash", "-c", f"exec 2>&1; : </dev/tcp/{name}/{port} && echo connected"]
        return run("docker", "exec", "app-vpn-1", *command, check=False).rpartition(": ")[2] or "timeout"

    with running(host, "vpn", "db", "unchecked", "web") as project:
        for verdict, forbidden in (("", "timeout"), ("reject with tcp reset", "Connection refused")):
            install(project.containers()["app-vpn-1"].pid, address_of(project, "app-db-1"), verdict)
            kind = verdict or "drop"
            outside = run("docker", "exec", "app-vpn-1", "stub", "call", "tcp", OUTSIDE_ADDRESS, "7001", check=False)
            report.check(f"{kind}: a permitted call to the outside", OUTSIDE_ADDRESS in outside, True)
            report.check(f"{kind}: a permitted call in the mesh", call(project, "vpn", "db"), "app-db-1")
            report.check(f"{kind}: a forbidden call to the outside", attempt(OUTSIDE_ADDRESS, 7002), forbidden)
            report.check(f"{kind}: a forbidden call in the mesh", attempt("unchecked", 5432), forbidden)
            report.check(
                f"{kind}: calls to the container", {call(project, "web", "vpn") for _ in range(3)}, {"app-vpn-1"}
            )


def written_labels(host, report):
    def write_labels():
        config = project.compose("--profile=*", "config", "--format=json")
        command = ["/weft", "containers", "labels", "-duration=1s", "-compose-config=-", project.name]
        labels.write_text(run(*WEFT_COMPOSE, "exec", "-T", "agent", *command, stdin=config))
        labelled.start()
        labelled.wait_ready(host)

    def results():
        udp = run("docker", "exec", "mail-smtp-1", "stub", "call", "udp", "resolver", "5353", check=False)
        return responder(labelled, udp)

    def audited():
        entries = host.api.get("/config/service-intentions?ns=*")
        return [entry["Name"] for entry in entries if "weft-mode" in (entry.get("Meta") or {})]

    labels = host.folder / "written.yml"
    project = ComposeProject(HERE / "written_labels.yml", name="mail")
    labelled = ComposeProject(HERE / "written_labels.yml", labels, name="mail")
    if not host.weft:
        return
    with host.weft_running(), project:
        project.start()
        until(lambda: sum(one["Project"] == "mail" for one in host.api.get("/agent/containers")["Projects"]), 3)
        write_labels()
        report.check("a datagram in audit mode", last_result(results, "mail-resolver-1"), "mail-resolver-1")
        labelled.compose("run", "--rm", "cli", "stub", "call", "tcp", "db", "5432")
        labelled.start("admin")
        labelled.wait_ready(host)
        labelled.compose("stop", "--timeout=0", "admin")
        write_labels()
        until(lambda: [one for one in host.statuses().values() if one["Problems"]], [])
        report.check(
            "the labels allow the sender", labelled.containers()["mail-resolver-1"].labels["weft.allow"], "smtp"
        )
        report.check("a datagram with the final labels", last_result(results, "mail-resolver-1"), "mail-resolver-1")
        report.check("no service stays in audit mode", last_result(audited, []), [])
        summary = host.api.get("/agent/explain/call?source=smtp&destination=resolver")["Summary"]
        report.check(
            "explain knows the sender",
            summary.partition(": ")[2].split(",")[0],
            "smtp has sent UDP datagrams to resolver",
        )
        job = labelled.compose("run", "--rm", "cli", "stub", "call", "tcp", "db", "5432", check=False)
        report.check("a job in a profile calls its dependency", responder(labelled, job), "mail-db-1")
        labelled.start("admin")
        labelled.wait_ready(host)
        report.check("a service in a profile has its port", call(labelled, "host", HOST_ADDRESS, 8081), "mail-admin-1")
        labelled.compose("--profile=*", "down", "--timeout=0")


def shared_source_ports(host, report):
    # Checks that connections with the same source port do not collide.
    #
    # The kernel can reuse a source port for each destination, and the proxy also connects from the container's
    # address.
    script = f"""
        for port in 7001 7002; do for _ in {{1..100}}; do
            exec {{socket}}<>/dev/tcp/{OUTSIDE_ADDRESS}/$port && sockets+=($socket)
        done; done
        for socket in ${{sockets[@]:100}}; do timeout 30 head -c 12 <&$socket; done
        for socket in ${{sockets[@]::100}}; do echo probe >&$socket; timeout 30 head -c 12 <&$socket; done"""
    with running(host, "few-ports"):
        output = run("docker", "exec", "app-few-ports-1", "bash", "-c", script, check=False)
        report.check("answers on 200 open connections to the outside", output.count("container"), 200)


def compose_run(host, report):
    with running(host, "db", "web") as project:
        output = project.compose("run", "--rm", "web", "stub", "call", "tcp", "db", "5432", check=False)
        report.check("it calls as its service", responder(project, output), "app-db-1")
        project.compose("run", "--detach", "--name=one-off", "db")
        project.wait_ready(host)
        report.check("it is reached at its address", call(project, "web", address_of(project, "one-off")), "one-off")
        for name in ["db", "db.virtual.consul"] if host.weft else ["db"]:
            report.check(f"it gets no calls to {name}", {call(project, "web", name) for _ in range(8)}, {"app-db-1"})
        if host.weft:
            report.check("it is not in the catalog", instances(host, "db"), 1)


def first_healthcheck(host, report):
    with running(host, "unchecked", "web", "db") as project:
        for name in ["unchecked", "ledger", "ledger.virtual.consul"] if host.weft else ["unchecked"]:
            report.check(f"{name} answers before its first check", call(project, "web", name), "app-unchecked-1")
        report.check("that check has not run", project.containers()["app-unchecked-1"].health, "starting")
        for service in ["checks-itself", "checks-mesh-name"] if host.weft else ["checks-itself"]:
            project.start(service)
            project.wait_ready(host)
            first = project.containers()[f"app-{service}-1"].state["Health"]["Log"][0]
            report.check(f"the first check of {service} passes", first["ExitCode"] and first["Output"], 0)


def cached_address(host, report):
    with running(host, "--scale=db=2", "db", "web") as project:
        address = address_of(project, "app-db-2")
        report.check("an address is its replica", {call(project, "web", address) for _ in range(8)}, {"app-db-2"})
        run("docker", "stop", "app-db-2")
        run("docker", "rm", "app-db-2")
        if host.weft:
            until(lambda: instances(host, "db"), 1)
            report.check("it finds the service when the replica is gone", call(project, "web", address), "app-db-1")
        project.start("plain")
        project.wait_ready(host)
        report.check("Docker gives it to the next container", address_of(project, "app-plain-1"), address)
        report.check("then it is that container", call(project, "web", address), "app-plain-1")


def unreachable_hosts(host, report):
    with running(host, "--scale=isolated=2", "isolated") as project:
        for address in ("172.29.1.200", "fd00:29::200"):
            output = run(
                "docker", "exec", "app-isolated-1", "bash", "-c", f"exec 2>&1; : </dev/tcp/{address}/5432", check=False
            )
            report.check(f"nobody has {address}", output.rpartition(": ")[2], "No route to host")
        report.check(
            "an isolated container reaches itself", call(project, "isolated", "app-isolated-1"), "app-isolated-1"
        )
        report.check(
            "it reaches no neighbour", call(project, "isolated", "app-isolated-2") in ("timeout", "unreachable"), True
        )


def live_restore(host, report):
    settings = {"live-restore": True}
    with docker_with(host, settings), running(host, "db", "web", "plain") as project:
        check_calls(host, report, project, "before Docker's restart")
        host.restart_docker(settings)
        check_calls(host, report, project, "right after it")
        time.sleep(AFTER_RESTART_SECONDS if host.weft else 0)
        check_calls(host, report, project, "a minute later")
        project.start("--scale=db=2", "--no-recreate", "db")
        project.wait_ready(host)
        report.check("a new container is reached", call(project, "web", "app-db-2"), "app-db-2")


def userns_remap(host, report):
    (host.folder / "ids").write_text("daemon:200000:65536\n")
    host.shell("mount --bind ids /etc/subuid; mount --bind ids /etc/subgid")
    with docker_with(host, {"userns-remap": "daemon"}), running(host, "db", "web", "plain") as project:
        report.check(
            "root is remapped", run("docker", "exec", "app-db-1", "head", "/proc/self/uid_map").split()[1], "200000"
        )
        check_calls(host, report, project, "with userns-remap")


def removal_by_down(host, report):
    with running(host, "db", "web", "plain") as project:
        check_calls(host, report, project, "before the removal")
        run(*WEFT_COMPOSE, "down", "--volumes")
        lease_end = time.monotonic() + GATE_LEASE_SECONDS
        project.compose("down")
        with ComposeProject(FILE, name="later") as later:
            # Start more containers than before, so that both reused and new addresses are tested.
            later.start("--scale=plain=4", "plain", "published")
            later.wait_ready(host)
            time.sleep(max(0, lease_end - time.monotonic()))
            report.check(
                "the gate's leases have ended",
                "expires" in run("nft", "list", "table", "bridge", "weft_gate", check=False),
                False,
            )
            names = [f"later-plain-{number}" for number in range(1, 5)]
            report.check(
                "a later project calls its containers", [call(later, "published", name) for name in names], names
            )
            report.check("its published port is open", call(later, "host", "127.0.0.1", 8080), "later-published-1")
            answer = json.loads(run("docker", "exec", names[0], "stub", "call", "tcp", OUTSIDE_ADDRESS, "7001"))
            report.check("it calls the outside", answer["local"], OUTSIDE_ADDRESS)


SCENARIOS = {
    scenario.__name__: scenario
    for scenario in (
        waiting_for_a_port,
        first_calls,
        first_lookups,
        slow_capture,
        own_firewall,
        written_labels,
        shared_source_ports,
        compose_run,
        first_healthcheck,
        cached_address,
        unreachable_hosts,
        live_restore,
        userns_remap,
        removal_by_down,
    )
}
