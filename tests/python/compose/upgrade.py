"""Upgrades weft one container at a time while a Compose project is running. Needs root.

DOCKER_BIN=$(tools/setup-docker.sh) python3 -B -m tests.python.compose.upgrade WEFT OLD-WEFT OLD-COMMIT
"""

import os
import pathlib
import sys
import tempfile

from ..harness import Report, in_own_network, last_result, until
from .host import ROOT, WEFT_COMPOSE, ComposeHost, run
from .project import ComposeProject
from .scenarios import FILE, call

ORDERS = (("agent", "proxy", "capture"), ("capture", "proxy", "agent"), ("proxy", "agent", "capture"))


def upgrade(host, report, order):
    run(
        "env", "WEFT_IMAGE=weft-old", "docker", "compose", "-p", "weft", "-f", host.folder / "old.yml", "up", "--detach"
    )
    with ComposeProject(FILE, name="app") as project:
        project.start("db", "web", "plain")
        project.wait_ready(host)
        until(lambda: call(project, "web", "db"), "app-db-1")
        cached = run(
            "docker", "exec", "app-web-1", "python3", "-Sc", "import socket; print(socket.gethostbyname('db'))"
        )

        def results():
            return [
                call(project, "web", "db"),
                call(project, "web", cached),
                call(project, "web", "plain"),
                call(project, "plain", "db"),
            ]

        before = results()
        for part in order:
            run(*WEFT_COMPOSE, "up", "--detach", part)
            project.wait_ready(host)
            report.check(f"calls are as before with the new {part}", last_result(results, before), before)
        report.check("a closed port refuses", last_result(lambda: call(project, "web", "db", 9), "refused"), "refused")
        datagram = ["docker", "exec", "app-web-1", "timeout", "3", "stub", "call", "udp", "db", "5432"]
        report.check("UDP passes", last_result(lambda: "peer" in run(*datagram, check=False), True), True)
        run("sh", ROOT / "deploy/compose/remove.sh")
        report.check("ports are open after the removal", call(project, "plain", "db"), "app-db-1")


def main():
    if len(sys.argv) != 4 or not os.environ.get("DOCKER_BIN") or not in_own_network():
        sys.exit(__doc__)
    new, old = (pathlib.Path(path).resolve(strict=True) for path in sys.argv[1:3])
    os.chdir(ROOT)
    with tempfile.TemporaryDirectory(prefix="weft-compose-") as folder:
        host = ComposeHost(pathlib.Path(folder), old)
        run("docker", "tag", "weft", "weft-old")
        host.weft = new
        host.build_images()
        (host.folder / "old.yml").write_text(run("git", "show", f"{sys.argv[3]}:deploy/compose/weft.yml"))
        (host.folder / "weft.d").symlink_to(ROOT / "deploy/compose/weft.d")
        reports = {order: Report(f"compose: upgrade of {', '.join(order)}") for order in ORDERS}
        for order, report in reports.items():
            upgrade(host, report, order)
    sys.exit(any(report.failed for report in reports.values()))


main()
