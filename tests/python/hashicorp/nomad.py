"""Tests jobs of a real Nomad cluster in weft's mesh.

    python3 -B -m tests.python.hashicorp.nomad WEFT [PART]

Parts:
- deployment (the default): a rolling deployment under load.
- weft, envoy: the mesh features of jobs, with the named program as their proxy.
- image: weft's proxy in Docker.
- compare: memory use and startup time of both proxies, for bench/RESULTS.md.

Needs root, `nomad`, `vault`, the CNI plugins, iptables, jq and openssl. Envoy is taken from $PEERS. Prints one
line per check, and exits with 1 if any check fails.
"""

import json
import pathlib
import re
import shutil
import statistics
import subprocess
import sys
import time

from ..harness import SOON, Cluster, Report, ask, in_own_network, last_result, until
from .nomad_cluster import (
    HOST,
    OTHER,
    VAULT,
    call,
    nomad_cluster,
    prepare_machine,
    upstream,
)

ROOT = pathlib.Path(__file__).resolve().parents[3]
EXPOSED_CHECK = (
    'check {\nname = "health"\ntype = "http"\npath = "/health"\nexpose = true\ninterval = "1s"\ntimeout = "5s"\n}'
)
ROLLING = 'count = 2\nshutdown_delay = "2s"\nupdate {\nmax_parallel = 1\nmin_healthy_time = "1s"\n}'
METRICS = 'config { envoy_prometheus_bind_addr = "0.0.0.0:9102" }'
HTTP = {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}}


def main():
    weft, part = (*sys.argv[1:], "deployment")[:2]
    if not shutil.which("nomad") or not shutil.which("vault") or not in_own_network():
        sys.exit("cannot run here: needs root, and `nomad` and `vault` on PATH")
    prepare_machine(keeps_control_groups=part == "image")
    report = Report(f"nomad {part}")
    parts = {"deployment": deployment, "weft": features, "envoy": features, "image": image, "compare": compare}
    with nomad_cluster(weft, report, with_vault=part == "deployment") as cluster:

        def expect(name, probe, wanted):
            got = last_result(probe, wanted)
            report.check(name, got, got if callable(wanted) and wanted(got) else wanted)

        parts[part](cluster, expect, part)
    print(f"nomad {part}: {report.failed} failed" if report.failed else f"nomad {part}: all passed")
    sys.exit(1 if report.failed else 0)


def has(text):
    def contains(got):
        return text in str(got)

    return contains


def deployment(cluster, expect, _):
    cluster.start_nomad()
    cluster.api.put("/config", HTTP)
    cluster.allow("web", "api")
    task = cluster.sidecar_task("weft")
    cluster.run_service("api", task, "v1", service=EXPOSED_CHECK, group=ROLLING)
    cluster.run_service(
        "web", task, proxy=upstream("api") + METRICS, network='port "metrics" {\nstatic = 9102\nto = 9102\n}'
    )
    expect("the first version is deployed", lambda: cluster.deployment("api"), (0, "successful"))
    expect("a job calls its upstream", lambda: cluster.call("web"), "v1")
    expect("the machine cannot use the job's upstream", lambda: call("127.0.0.1", 5000), "ConnectionRefusedError")
    expect(
        "the certificate that a sidecar shows leads to Vault's root",
        lambda: verify_with_vault(cluster),
        has("Verification: OK"),
    )
    with cluster.traffic("web") as answers:
        cluster.run_service("api", task, "v2", service=EXPOSED_CHECK, group=ROLLING)
        expect("the second version is deployed", lambda: cluster.deployment("api"), (1, "successful"))
        cluster.agent.kill()
        time.sleep(1)
        cluster.weft.start(cluster.agent)
        expect("the sidecars return to a restarted agent", lambda: carriers(cluster), ["weft"] * 3)
    print(f"      answers: {dict(answers)}")
    expect("no call has failed", lambda: sorted(answers, key=str), ["v1", "v2"])
    expect(
        "the tokens of the first version are gone",
        lambda: len(cluster.api.get("/acl/tokens?authmethod=nomad-workloads")),
        3,
    )
    expect("the sidecar has metrics with Nomad's tags", lambda: call(HOST, 9102, "/metrics"), has('nomad_job="web"'))

    def observed(*command):
        cluster.call("web")
        return cluster.command(*command)

    expect("the agent knows the calls", lambda: observed("edges"), lambda got: bool(re.search(r"web +api", got[1])))
    expect("explain sees that they work", lambda: observed("explain", "call", "web", "api"), lambda got: got[0] == 0)
    denying = cluster.folder / "deny.json"
    denying.write_text(
        json.dumps({"Kind": "service-intentions", "Name": "api", "Sources": [{"Name": "web", "Action": "deny"}]})
    )
    expect(
        "a change waits for the sidecars",
        lambda: cluster.command("config", "write", "-wait=30s", str(denying)),
        lambda got: got[0] == 0,
    )
    first = cluster.call("web")
    expect("the next call is denied", lambda: first, 403)
    expect(
        "explain names the intention",
        lambda: observed("explain", "call", "web", "api"),
        lambda got: got[0] == 1 and "intention" in got[1],
    )


def carriers(cluster):
    """Returns the name of the program that runs each proxy."""
    return [
        proxy.get("CarriedBy", "").partition(" ")[0] for proxy in cluster.api.try_get("/agent/connect/proxies") or []
    ]


def verify_with_vault(cluster):
    root = cluster.folder / "vault-root.pem"
    root.write_text(ask(f"{VAULT}/v1/mesh-root/ca/pem"))
    proxy = cluster.api.get("/health/connect/api?passing")[0]["Service"]
    command = ["openssl", "s_client", "-brief", "-connect", f"{proxy['Address']}:{proxy['Port']}", "-CAfile", root]
    return subprocess.run(command, input="", text=True, capture_output=True, check=False, timeout=20).stderr


def features(cluster, expect, program):
    cluster.start_nomad()
    api, task = cluster.api, cluster.sidecar_task(program)
    api.put("/config", HTTP)
    api.put(
        "/config",
        {
            "Kind": "service-intentions",
            "Name": "*",
            "Sources": [{"Name": name, "Action": "allow"} for name in ("web", "edge", "clear")],
        },
    )
    api.put("/kv/greeting", "hello")
    template = 'consul {}\ntemplate {\ndata = "{{ key \\"greeting\\" }}"\ndestination = "local/greeting"\n}'
    cluster.run_service("api", task, service=EXPOSED_CHECK, task=template)
    cluster.run_service("admin", task)
    cluster.run_service(
        "web",
        task,
        proxy=upstream("api") + upstream("billing", 5001) + METRICS,
        network='port "metrics" {\nstatic = 9102\nto = 9102\n}',
    )
    expect("a job calls its upstream", lambda: cluster.call("web"), "api")
    expect("an exposed check passes", lambda: cluster.deployment("api"), (0, "successful"))
    expect(
        "a template has a key",
        lambda: [file.read_text() for file in cluster.folder.glob("nomad/alloc/*/app/local/greeting")],
        ["hello"],
    )
    expect("the sidecar has metrics", lambda: call(HOST, 9102, "/metrics"), has(f"{program}_"))
    route = {"Match": {"HTTP": {"PathPrefix": "/admin"}}, "Destination": {"Service": "admin"}}
    api.put("/config", {"Kind": "service-router", "Name": "api", "Routes": [route]})
    expect("a route is followed", lambda: (cluster.call("web", "/admin"), cluster.call("web")), ("admin", "api"))
    api.put(
        "/config",
        {"Kind": "service-splitter", "Name": "api", "Splits": [{"Weight": 50}, {"Weight": 50, "Service": "admin"}]},
    )
    expect("a split is followed", lambda: {cluster.call("web") for _ in range(20)}, {"api", "admin"})
    api.send("DELETE", "/config/service-splitter/api")
    gateways(cluster, expect, task)
    transparent(cluster, expect, task)
    if program == "weft":
        tokens_of_requests(cluster, expect)
    expect(
        "no proxy has a problem",
        lambda: [problem for proxy in api.get("/agent/connect/proxies") for problem in proxy["Problems"] or []],
        [],
    )
    cluster.nomad("alloc", "signal", "-s", "SIGKILL", "-task", "connect-proxy-web", cluster.running("web")[0])
    expect(
        "explain names the task of a sidecar that has ended",
        lambda: cluster.command("explain", "call", "web", "api"),
        has("nomad alloc status"),
    )
    expect("the machine cannot use its upstream then", lambda: call("127.0.0.1", 5000), "ConnectionRefusedError")
    cluster.nomad("job", "stop", "-detach", "admin")
    expect("a job that has ended leaves the catalog", lambda: api.get("/catalog/service/admin-sidecar-proxy"), [])


def gateways(cluster, expect, task):
    api = cluster.api
    listener = 'listener {\nport = 8000\nprotocol = "http"\nservice {\nname = "api"\nhosts = ["shop.example"]\n}\n}'
    cluster.run_gateway("edge", task, f"ingress {{\n{listener}\n}}", 8000)
    cluster.start("billing", sys.executable, cluster.folder / "app.py", OTHER, "9090", "billing")
    api.put("/catalog/register", {"Node": "outside", "Address": OTHER, "Service": {"Service": "billing", "Port": 9090}})
    # A terminating gateway needs the certificates of its services.
    rule = {
        "AuthMethod": "nomad-workloads",
        "BindType": "service",
        "BindName": "billing",
        "Selector": 'value.nomad_service == "out"',
    }
    api.put("/acl/binding-rule", rule)
    cluster.run_gateway("out", task, 'terminating {\nservice { name = "billing" }\n}', 8001)
    # As with Consul, only a token with mesh:write may register a mesh gateway.
    policy = api.put("/acl/policy", {"Name": "mesh-gateway", "Rules": 'mesh = "write"\npeering = "read"'})
    api.put("/acl/role", {"Name": "mesh-gateway", "Policies": [{"ID": policy["ID"]}]})
    api.put(
        "/acl/binding-rule",
        rule | {"BindType": "role", "BindName": "mesh-gateway", "Selector": 'value.nomad_service == "border"'},
    )
    cluster.run_gateway("border", task, "mesh {}", 8002)
    expect("an ingress gateway leads into the mesh", lambda: call(HOST, 8000, headers={"Host": "shop.example"}), "api")
    expect("its deployment is healthy", lambda: cluster.deployment("edge"), (0, "successful"))
    expect("a terminating gateway leads out of it", lambda: cluster.call("web", port=5001), "billing")
    expect("a mesh gateway is healthy", lambda: cluster.passing("border"), 1)
    peer = cluster.stack.enter_context(Cluster(cluster.folder, "far", {"s1": OTHER}))
    far = {"destination_name": "api", "destination_peer": "nomad", "local_bind_address": OTHER, "local_bind_port": 5002}
    peer.services[peer.servers[0]].append(
        {"name": "shop", "port": 9091, "connect": {"sidecar_service": {"proxy": {"upstreams": [far]}}}}
    )
    peer.start_all()
    token = api.send("POST", "/peering/token", {"PeerName": "far"})["PeeringToken"]
    peer.operator().send("POST", "/peering/establish", {"PeerName": "nomad", "PeeringToken": token})
    api.send("DELETE", "/config/service-router/api")
    api.put(
        "/config",
        {"Kind": "exported-services", "Name": "default", "Services": [{"Name": "api", "Consumers": [{"Peer": "far"}]}]},
    )
    api.put(
        "/config",
        {"Kind": "service-intentions", "Name": "api", "Sources": [{"Name": "shop", "Peer": "far", "Action": "allow"}]},
    )
    expect("a peer calls through it", lambda: call(OTHER, 5002), "api")


def transparent(cluster, expect, task):
    cluster.run_service("clear", task, proxy='transparent_proxy {\nuid = "0"\nno_dns = true\n}')
    address = cluster.api.get("/discovery-chain/api")["Chain"]["AutoVirtualIPs"][0]

    def as_nobody(target):
        command = [
            "setpriv",
            "--reuid=65534",
            "--regid=65534",
            "--clear-groups",
            "curl",
            "-sS",
            "-m",
            "5",
            f"http://{target}/",
        ]
        return cluster.inside(
            "clear", lambda: subprocess.run(command, text=True, capture_output=True, check=False).stdout
        )

    expect("a transparent proxy leads to a virtual address", lambda: as_nobody(address), "api")
    expect("and to a host outside the mesh", lambda: as_nobody(f"{OTHER}:9090"), "billing")


def tokens_of_requests(cluster, expect):
    """Checks JWT authorization of requests, using Nomad's workload identities as the tokens."""
    remote = {"URI": f"http://{HOST}:4646/.well-known/jwks.json"}
    cluster.api.put("/config", {"Kind": "jwt-provider", "Name": "nomad", "JSONWebKeySet": {"Remote": remote}})
    cluster.allow("web", "api", JWT={"Providers": [{"Name": "nomad"}]})
    identity = 'identity {\nname = "shop"\naud = ["api"]\nttl = "1h"\nfile = true\n}'
    cluster.run_job("holder", cluster.application("holder", identity))
    file = until(lambda: next(cluster.folder.glob("nomad/alloc/*/app/secrets/nomad_shop.jwt"), None))
    bearer = {"Authorization": f"Bearer {file.read_text().strip()}"}
    expect(
        "only a request with a token is allowed",
        lambda: (cluster.call("web"), cluster.call("web", headers=bearer)),
        (401, "api"),
    )


def image(cluster, expect, _):
    """Checks that jobs without a `sidecar_task` block run weft's proxy from the Docker image."""
    folder, environment = cluster.folder, cluster.environment
    # Prefer the Docker client that was installed with the daemon, because newer clients need a plugin to build.
    environment |= {
        "DOCKER_HOST": f"unix://{folder}/docker.sock",
        "DOCKER_BUILDKIT": "1",
        "PATH": f"{folder}:/usr/bin:{environment['PATH']}",
    }
    places = [f"--data-root={folder}/docker", f"--exec-root={folder}/docker-exec", f"--pidfile={folder}/docker.pid"]
    cluster.start("docker", "dockerd", f"--host={environment['DOCKER_HOST']}", *places)
    until(
        lambda: subprocess.run(["docker", "version"], env=environment, capture_output=True, check=False).returncode == 0
    )
    build = f"""deploy/image/collect.sh {(folder / "weft").resolve().parent} {folder}/image/out
        tar -C {folder}/image -c . | docker import - weft-built
        docker build --quiet --build-arg BUILT=weft-built -f deploy/image/Dockerfile --target sidecar -t weft-sidecar:local .
        cp /bin/sleep {folder}/image/out
        tar -C {folder}/image/out -c . | docker import --change 'ENTRYPOINT ["/sleep", "infinity"]' - pause:local"""
    subprocess.run(["sh", "-ec", build], cwd=ROOT, env=environment, stdout=subprocess.DEVNULL, check=True)
    images = 'meta {\n"connect.sidecar_image" = "weft-sidecar:local"\n"connect.gateway_image" = "weft-sidecar:local"\n}'
    docker = f'plugin "docker" {{\nconfig {{\nendpoint = "{environment["DOCKER_HOST"]}"\ninfra_image = "pause:local"\ngc {{ image = false }}\n}}\n}}'
    cluster.start_nomad(images, docker)
    cluster.allow("edge", "api")
    cluster.run_service("api", "")
    cluster.run_gateway(
        "edge", "", 'ingress {\nlistener {\nport = 8000\nprotocol = "tcp"\nservice { name = "api" }\n}\n}', 8000
    )
    expect("a gateway and a sidecar from the image carry a call", lambda: call(HOST, 8000), "api")
    expect("both are weft's proxy", lambda: carriers(cluster), ["weft"] * 2)
    expect(
        "they run as user 101", lambda: [status_of(pid)["Uid"].split()[0] for pid in processes("/envoy\0")], ["101"] * 2
    )
    for job in ("api", "edge"):
        cluster.nomad("job", "stop", "-detach", job)
    expect("they end with their jobs", lambda: processes("/envoy\0"), [])


def processes(start):
    """Returns the IDs of the processes whose command line begins with `start`."""
    found = []
    for file in pathlib.Path("/proc").glob("[0-9]*/cmdline"):
        try:
            found += [file.parent.name] if file.read_text().startswith(start) else []
        except OSError:
            continue
    return found


def status_of(pid, file="status"):
    return dict(line.split(":", 1) for line in pathlib.Path(f"/proc/{pid}/{file}").read_text().splitlines()[1:])


def compare(cluster, expect, _):
    """Prints measurements without checking them against limits."""
    cluster.start_nomad()
    cluster.api.put("/config", HTTP)
    cluster.allow("*", "api")
    cluster.run_service("api", cluster.sidecar_task("weft"))
    for program in ("weft", "envoy"):
        job = f"with-{program}"
        cluster.run_service(job, cluster.sidecar_task(program), proxy=upstream("api"))
        expect(f"{program} carries calls", lambda job=job: cluster.call(job), "api")
        with cluster.traffic(job):
            time.sleep(20)
        pid = next(pid for pid in processes("") if is_sidecar_of(pid, job))
        mib = {name: int(text.split()[0]) / 1024 for name, text in status_of(pid, "smaps_rollup").items()}
        print(f"      {program}: {mib['Anonymous']:.1f} MiB of its own, {mib['Rss']:.1f} MiB with the program's pages")
        arguments = pathlib.Path(f"/proc/{pid}/cmdline").read_text().split("\0")[:-1]
        environment = dict(
            line.split("=", 1) for line in pathlib.Path(f"/proc/{pid}/environ").read_text().split("\0")[:-1]
        )
        cluster.nomad("alloc", "signal", "-s", "SIGKILL", "-task", f"connect-proxy-{job}", cluster.running(job)[0])
        # These measurements must finish before Nomad restarts the task, which takes 15 s.
        times = cluster.inside(
            job,
            lambda arguments=arguments, environment=environment: [
                time_to_first_call(arguments, environment) for _ in range(5)
            ],
        )
        print(
            f"      {program}: the first call is answered {statistics.median(times):.0f} ms after the start (slowest of 5: {max(times):.0f})"
        )


def is_sidecar_of(pid, job):
    try:
        program, environment = (
            pathlib.Path(f"/proc/{pid}/{name}").read_text().split("\0") for name in ("cmdline", "environ")
        )
    except OSError:
        return False
    return program[0].endswith("/envoy") and f"NOMAD_TASK_NAME=connect-proxy-{job}" in environment


def time_to_first_call(arguments, environment):
    until(lambda: call("127.0.0.1", 5000), "ConnectionRefusedError")
    began, quiet = time.monotonic(), subprocess.DEVNULL
    with subprocess.Popen(
        arguments, env=environment, cwd=f"{environment['NOMAD_ALLOC_DIR']}/..", stdout=quiet, stderr=quiet
    ) as process:
        while call("127.0.0.1", 5000) != "api":
            if time.monotonic() > began + SOON:
                process.kill()
                raise RuntimeError(f"no call passes through {arguments[0]} within {SOON} s")
            time.sleep(0.002)
        took = time.monotonic() - began
        process.kill()
    return took * 1000


if __name__ == "__main__":
    main()
