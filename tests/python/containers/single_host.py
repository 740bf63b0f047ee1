"""Tests deploy/compose on a Docker host with `userns-remap` and `live-restore`.

weft generates a project's labels, serves the project over HTTPS, and is then removed.

    python3 -m tests.python.containers.single_host WEFT

Needs root, Docker with Compose, and Debian's pebble.
"""

import json
import os
import pathlib
import shutil
import signal
import subprocess
import sys
import tempfile

from ..harness import Program, Report, in_own_network, last_result, print_logs, until
from .host import ROOT, SERVER

# A host address on which the agent does not listen, and a name for it that pebble resolves through the agent's
# DNS.
ADDRESS, HOSTNAME = "10.77.0.2", "www.service.consul"
SETTINGS = {
    "docker": {
        "namespaces": True,
        "acme_email": "ops@shop.example",
        "acme_directory": "https://127.0.0.1:14000/dir",
        "acme_ca_file": "/etc/weft.d/consul-agent-ca.pem",
    },
    "service": {"name": "www", "address": ADDRESS},
}
PEBBLE = {
    "listenAddress": "127.0.0.1:14000",
    "managementListenAddress": "127.0.0.1:15000",
    "certificate": "dc1-server-consul-0.pem",
    "privateKey": "dc1-server-consul-0-key.pem",
    "httpPort": 80,
    "tlsPort": 443,
}
SHOP = {
    "web": {"image": "python", "command": ["python3", "-c", SERVER, "web", "8000"], "ports": ["8080:8000"]},
    "db": {"image": "redis"},
    # The worker opens a single long-lived connection.
    "worker": {"image": "python", "command": "sh -c 'until redis-cli -h db blpop jobs 0; do :; done'"},
    "migrate": {"image": "python", "command": "sh -c 'until redis-cli -h db ping; do :; done'"},
}
MESH = "docker-compose -p any-name -f mesh/weft.yml"
LABELS = "weft containers labels shop migrate"
REPORT = Report("single host")


def run(commands, check=True):
    done = subprocess.run(
        ["bash", "-ec", f". {ROOT}/tools/docker.sh; {commands}"],
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=300,
        check=False,
    )
    if check and done.returncode:
        raise RuntimeError(f"{commands}: {done.stdout}{done.stderr}")
    return done.stdout + done.stderr


def expect(name, commands, text):
    """Repeats the commands until their output contains `text`, and reports the result."""
    output = last_result(lambda: run(commands, check=False), lambda output: text in output)
    REPORT.check(name, text if text in output else output, text)


def write(name, content):
    pathlib.Path(name).write_text(json.dumps(content))


def shop(*files):
    return "docker-compose -p shop " + " ".join(f"-f {name}.yml" for name in ("shop", *files))


def ping_from(service):
    return f"{shop()} exec -T {service} redis-cli -h db ping"


def start(weft):
    os.mkdir("built")
    os.symlink(weft, "built/weft")
    for name in ("demo", "kubernetes", "cni"):
        os.symlink("/usr/bin/true", f"built/weft-{name}")
    os.environ["PATH"] = f"{os.getcwd()}/built:{os.environ['PATH']}"
    pathlib.Path("ids").write_text("nobody:300000:65536\nnogroup:300000:65536\n")
    run(f"""docker_prepare; ip address add {ADDRESS}/32 dev lo
        mount --bind ids /etc/subuid; mount --bind ids /etc/subgid; mount -t tmpfs none /etc/docker""")
    write("/etc/docker/daemon.json", {"userns-remap": "nobody:nogroup", "live-restore": True})
    shutil.copytree(ROOT / "deploy/compose", "mesh")
    write("mesh/weft.d/private.json", SETTINGS)
    write("shop.yml", {"services": SHOP})
    run(f"""docker_start docker.log; docker_application_images; docker_weft_image built
        weft tls ca create; weft tls cert create -server; cp consul-agent-ca.pem mesh/weft.d
        chown -R 1000 mesh/weft.d; chmod -R go= mesh/weft.d; {MESH} up -d; {shop()} up -d""")
    expect("the agent reads private settings", "weft catalog services", "www")


def labels():
    expect("an unknown project", "weft containers labels shpo", "did you mean shop?")
    run(f"{LABELS} >audit.yml; {shop('audit')} up -d -t 0")
    expect("calls pass in audit mode", f"{shop()} logs migrate", "PONG")
    expect("the list shows audit mode", "weft containers", "weft.audit lets")
    expect("check warns of it", "weft check", "shop/db are not enforced")
    expect("a job and an open connection are seen", f"{LABELS} -duration=0s -o json", '"migrate,worker"')
    with Program(["sh", "-c", f"exec {LABELS} -duration=1h >labels.yml"], pathlib.Path("labels.log")) as watching:
        until(lambda: "callers seen: 2" in watching.tail())
        watching.process.send_signal(signal.SIGINT)
        REPORT.check(
            "Ctrl-C prints the file", (watching.process.wait(), "stays in audit mode" in watching.tail()), (0, True)
        )
    run(f"{shop('labels')} up -d -t 0")
    expect("a caller that was seen is allowed", ping_from("worker"), "PONG")
    expect("the published port is open", f"curl -sS -m5 {ADDRESS}:8080", "web:8000")
    advice = "add web to the label weft.allow of shop/db"
    expect("another caller is denied, with advice", f"{ping_from('web')} || weft explain call shop/web shop/db", advice)


def https():
    write("pebble.json", {"pebble": PEBBLE})
    command = ["pebble", "-config", "pebble.json", "-dnsserver", "127.0.0.1:8600"]
    with Program(
        command, pathlib.Path("pebble.log"), env=os.environ | {"PEBBLE_VA_NOSLEEP": "1", "PEBBLE_WFE_NONCEREJECT": "0"}
    ):
        until(
            lambda: run(
                "curl -sSf --cacert consul-agent-ca.pem -o root.pem https://127.0.0.1:15000/roots/0", check=False
            ),
            "",
        )
        routes = {"web": HOSTNAME, "typo": "wwww.service.consul", "all": "*.shop.example", "dev": "dev.localhost"}
        server = SHOP["web"] | {"ports": [], "expose": [8000]}
        write(
            "routes.yml",
            {
                "services": {
                    name: server | {"labels": ["weft.mesh=true", f"weft.route={host}"]} for name, host in routes.items()
                }
            },
        )
        run(f"{shop('labels', 'routes')} up -d -t 0")
        curl = f"curl -sS -m5 --cacert root.pem --connect-to ::{ADDRESS}: -w ' %{{url_effective}}' -L"
        expect("HTTP leads to HTTPS", f"{curl} http://{HOSTNAME}/a", f"web:8000 https://{HOSTNAME}/a")
        expect("a local name has HTTP", f"{curl} http://dev.localhost", "web:8000 http:")
        expect("a name without DNS gets no certificate", "weft check", "acme.validation")
        expect("and is not served in clear text", f"{curl} -f http://{routes['typo']}", "404")
        expect("a wildcard is reported", "weft containers", "is a wildcard")
        write("routes.yml", {"services": {name: server | {"labels": ["weft.mesh=true"]} for name in routes}})
        run(f"{shop('labels', 'routes')} up -d -t 0")
        expect("certificates go with their labels", "weft acme list -o json", "[]")


def restart():
    pid = pathlib.Path("/run/docker.pid")
    os.kill(int(pid.read_text()), signal.SIGTERM)
    until(pid.exists, False)
    run(f"docker_start docker.log; {shop()} down -t 0 --remove-orphans")
    expect(
        "check is quiet after a project is removed",
        "weft check -only=config -only=dns -only=servers.tolerance -o json | tr -d ' '",
        '"Warnings":0',
    )
    run(f"{shop('labels')} up -d")
    expect("new containers join after Docker's restart", ping_from("worker"), "PONG")


def removal():
    for name in ("agent", "capture", "sockets"):
        run(f"docker volume create --label com.docker.compose.volume={name} other_{name}")
    left = "nft list tables | grep weft; docker ps -a | grep any-name; docker volume ls -q | grep _"
    for before in ("ps", "down", "down -v"):
        run(f"{MESH} up -d")
        until(lambda: run("weft containers", check=False).count("captured"), 3)
        run(f"{MESH} {before}; sh mesh/remove.sh; sh mesh/remove.sh")
        REPORT.check(
            f"nothing of weft is left after {before}",
            run(f"set +e; {left}").split(),
            ["other_agent", "other_capture", "other_sockets"],
        )
        expect("containers with labels work as without them", ping_from("web"), "PONG")


def main():
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    if not in_own_network():
        sys.exit("cannot run here: Docker needs root")
    weft = pathlib.Path(sys.argv[1]).resolve()
    for name in ("DOCKER_HOST", "http_proxy", "https_proxy", "HTTP_PROXY", "HTTPS_PROXY"):
        os.environ.pop(name, None)
    with tempfile.TemporaryDirectory(prefix="weft-single-host-") as folder:
        os.chdir(folder)
        try:
            start(weft)
            for scenario in (labels, https, restart, removal):
                scenario()
                if REPORT.failed:
                    sys.exit(1)
        except BaseException:
            run(f"{MESH} logs --no-color agent >agent.log", check=False)
            print_logs(pathlib.Path(folder))
            raise


main()
