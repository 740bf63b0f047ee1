"""Tests deploy/compose/setup.sh on two Docker hosts: bad input, repetition, defaults, permissions and removal.

    python3 -m tests.python.containers.setup_script WEFT

Needs root, and Docker with Compose.
"""

import json
import os
import pathlib
import re
import socket
import subprocess
import sys
import tempfile

from ..harness import Report, in_own_network, last_result, print_logs
from .host import ROOT

SETUP = f"sh {ROOT}/deploy/compose/setup.sh"
LEFTOVERS = "echo left: $(docker ps -aq -f name=weft; docker volume ls -q -f name=weft; ls -A ~/.config; nft list tables | grep weft)."
PROJECT = {
    "db": {"image": "redis", "labels": ["weft.mesh=true", "weft.allow=web,blog/web"]},
    "web": {"image": "redis", "labels": ["weft.mesh=true"]},
}
REPORT = Report("setup script")


def run(commands):
    done = subprocess.run(
        ["bash", "-ec", f". {ROOT}/tools/docker.sh; {commands}"],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=300,
        check=False,
    )
    return f"{done.stdout}exit {done.returncode}"


def report(name, output, texts):
    REPORT.check(name, "as expected" if all(text in output for text in texts) else output, "as expected")
    if REPORT.failed:
        logs = "docker logs weft-mesh-agent-1"
        run(f"{logs} >agent.log 2>&1 || true; {second(logs)} >agent-2.log 2>&1")
        print_logs(pathlib.Path.cwd())
        sys.exit(1)


def once(name, commands, *texts):
    report(name, run(commands), texts)


def soon(name, commands, text):
    report(name, last_result(lambda: run(commands), lambda output: text in output), [text])


def second(commands):
    return f"ssh host-2 '{commands}'"


def compose(project):
    return f"docker compose -p {project} -f {os.getcwd()}/project.yml"


def start(weft):
    os.mkdir("built")
    os.symlink(weft, "built/weft")
    for name in ("demo", "kubernetes", "cni"):
        os.symlink("/usr/bin/true", f"built/weft-{name}")
    here = os.getcwd()
    os.environ |= {"HOME": here, "PATH": f"{here}/.config/weft-host/bin:{here}/host-2/bin:{os.environ['PATH']}"}
    # docker.sh puts /usr/bin first, which may have the real ssh.
    os.environ["BASH_FUNC_ssh%%"] = f'() {{ {here}/host-2/bin/ssh "$@"; }}'
    pathlib.Path("project.yml").write_text(json.dumps({"services": PROJECT}))
    run("docker_prepare")
    once("Docker is not running", SETUP, "Docker does not respond", "exit 1")
    images = "docker_start docker.log; docker_application_images; docker_weft_image built"
    once("two hosts", f"{images}; docker_second_host {here}/host-2", "exit 0")


def first_host():
    once("an unknown flag", f"{SETUP} -adress=1", "unknown argument -adress=1", "exit 2")
    once("a missing image", f"WEFT_IMAGE=absent {SETUP}", "the image absent is missing", "exit 1")
    once("a foreign address", f"{SETUP} -address=192.0.2.9", "not an address of this host", "exit 1")
    for port, flag in ((8500, ""), (80, "-acme-email=ops@shop.example")):
        with socket.create_server(("127.0.0.1", port)):
            once(f"port {port} in use", f"{SETUP} {flag}", str(port), "in use", "exit 1")
    once("failures leave nothing", LEFTOVERS, "left: .")
    once("one command", f"{SETUP} -node=host-1", "runs a mesh at 192.0.2.1", "exit 0")
    state = "docker inspect -f '{{.State.StartedAt}}' $(docker ps -q); cat ~/.config/weft-host/weft.d/* | cksum"
    before = run(state)
    once("repeating succeeds", SETUP, "exit 0")
    REPORT.check("repeating changes nothing", run(state), before)
    once("another folder", f"WEFT_HOST_DIR=other {SETUP} -remove", "weft already runs on this host", "exit 1")
    once("the API needs a token", "curl -s -XPUT 127.0.0.1:8500/v1/kv/a", "Permission denied")
    listeners = "echo open: $(ss -Hltn | awk '{print $4}' | grep -v ^127 | sort)."
    once("only the cluster's ports are open", listeners, "open: 192.0.2.1:8300 192.0.2.1:8301 192.0.2.1:8302.")
    run(f"{compose('shop')} up -d")
    soon("a project needs no token", f"{compose('shop')} exec -T web redis-cli -h db ping", "PONG")
    soon("the checks pass", "weft check", "exit 0")
    run("docker run -d --name lone -l weft.mesh=true -l weft.service=lone redis")
    soon("default needs a grant", "weft containers", "weft namespace grant -node=host-1 default")
    run("weft namespace grant -node=host-1 default")
    soon("default is granted", "weft containers | grep lone", "captured")
    run("docker rm -f lone")


def second_host():
    join = second(f"{SETUP} -join-token-file=-")
    create = "weft join-token create -node=host-2 -docker-host"
    once("text that is no token", f"echo hello | {join}", "has no join token", "exit 1")
    revoked = f"{create} >revoked; weft join-token revoke $(weft join-token list | awk '/open/ {{print $1}}')"
    once("a revoked token", f"{revoked}; {join} <revoked", "this join token is not known here", "exit 1")
    once("failures leave nothing", second(LEFTOVERS), "left: .")
    once("one more command", f"{create} >token; {join} <token", "has joined the mesh at 192.0.2.2", "exit 0")
    once("repeating succeeds", f"{join} <token", "exit 0")
    other = f"weft join-token create -node=host-3 -docker-host | {join}"
    once("another host's token", other, "has already joined a cluster", "exit 1")
    once("a server does not join", f"{SETUP} -join-token-file=token", "server of its own cluster", "exit 1")
    run(second(f"{compose('blog')} up -d; {compose('shop')} up -d"))
    ping = "exec -T web redis-cli -h"
    soon("a new project needs no token", second(f"{compose('blog')} {ping} db ping"), "PONG")
    soon("a call to the other host", second(f"{compose('blog')} {ping} db.virtual.shop.ns.consul ping"), "PONG")
    soon("the same project is reported", "weft check", "weft namespace grant -node=host-2 shop")
    run(f"{compose('shop')} stop db")
    soon("explain names the missing grant", "weft explain shop/web shop/db", "shop-db-1 of shop/db on host-2 is closed")
    soon("also for the service alone", "weft explain shop/db", "shop-db-1 of shop/db on host-2 is closed")
    run(f"{compose('shop')} start db")
    # A closed container drops packets, so curl reports a timeout.
    connect = "curl -sS --connect-timeout 2 db:6379"
    once("and is closed to outsiders", second(f"docker run --rm --network shop_default redis {connect}"), "exit 28")
    once("and to itself", second(f"{compose('shop')} exec -T web {connect}"), "exit 28")
    run("weft namespace grant -node=host-2 shop")
    soon("the grant opens it", second(f"{compose('shop')} {ping} db ping"), "PONG")
    typo = pathlib.Path(".config/weft-host/weft.d/typo.hcl")
    typo.write_text("no_such_key = 1")
    once("invalid settings", f"{SETUP} -acme-email=ops@shop.example", "no_such_key", "earlier settings", "exit 1")
    typo.unlink()
    once("change nothing", f"test ! -e {typo.parent}/gateway.hcl; weft members", "exit 0")
    once("a gateway is added later", f"{SETUP} -acme-email=ops@shop.example", "exit 0")
    soon("and listens", "curl -si 127.0.0.1", " 404 ")


def guide_sidecar():
    """Runs the Compose file and the commands of the guide's page about sidecars, and calls that sidecar from a project."""
    section = (ROOT / "docs/src/how-to/agentless-sidecar.md").read_text().split("## Run the sidecar in a container")[1]
    file, commands = re.findall(r"^```(?:yaml|bash)\n(.*?)^```$", section, re.MULTILINE | re.DOTALL)
    os.mkdir("cache")
    pathlib.Path("cache/compose.yml").write_text(file)
    pathlib.Path(".config/weft-host/weft.d/sidecars.hcl").write_text("auto_encrypt { allow_tls = true }")
    once("the server admits sidecars", f"docker restart weft-mesh-agent-1; {SETUP}", "exit 0")
    once("the guide's sidecar starts", f"cd cache; {commands}", "exit 0")
    run("weft intention create shop/web default/cache")
    soon("and serves a project", f"{compose('shop')} exec -T web redis-cli -h cache.virtual.consul ping", "PONG")
    once("and deregisters", "cd cache; docker compose down; weft catalog services | grep -c cache || true", "\n0\n")


def removal():
    remove = f"{SETUP} -remove; {SETUP} -remove; {LEFTOVERS}"
    once("the second host is clean", second(remove), "left: .", "exit 0")
    once("the first host is clean", remove, "left: .", "exit 0")


def main():
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    if not in_own_network():
        sys.exit("cannot run here: Docker needs root")
    weft = pathlib.Path(sys.argv[1]).resolve()
    for name in ("DOCKER_HOST", "WEFT_HOST_DIR", "http_proxy", "https_proxy", "HTTP_PROXY", "HTTPS_PROXY"):
        os.environ.pop(name, None)
    with tempfile.TemporaryDirectory(prefix="weft-setup-") as folder:
        os.chdir(folder)
        start(weft)
        first_host()
        second_host()
        guide_sidecar()
        removal()


main()
