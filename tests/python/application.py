"""An application in the mesh by `weft run` and `weft apply`, on machines whose join tokens name its services.

    python3 -B -m tests.python.application WEFT

One line per check; exit 1 when any fails."""

import collections
import contextlib
import json
import os
import pathlib
import signal
import subprocess
import sys
import tempfile
import threading
import time

from .harness import (
    Cluster,
    Program,
    Report,
    ask,
    in_own_network,
    last_result,
    print_logs,
    until,
)
from .harness.cluster import write_secret

# Not a loopback address.
OUTSIDE = "10.77.0.1"
SHOP = 'service_defaults "db" { protocol = "http" }\nintention "web" "db" {}\n'
ROUTER = 'service_router "db" { routes = [{ match = { http = { path_prefix = "/a" } } }] }\n'


class ClusterWithServices(Cluster):
    def options(self, agent):
        if agent in self.servers:
            return super().options(agent)
        file = self.folder / f"{agent.node}.token"
        write_secret(file, self.operator().put("/operator/join-token", {"Node": agent.node, "Services": ["web", "db"]})["Token"])
        return [f"-data-dir={agent.data_dir}", f"-join-token-file={file}"]


class Application:
    def __init__(self, folder, stack, report):
        self.folder, self.stack, self.report = folder, stack, report
        self.cluster = stack.enter_context(ClusterWithServices(folder, "dc1", {"s1": "127.0.0.2", "n1": "127.0.0.1"}))
        self.cluster.start_all()
        self.api = self.cluster.agents["n1"].api
        self.environment = {"PATH": os.environ["PATH"]}

    def weft(self, *arguments, token=None):
        """Exit code and output, by default with the operator's token."""
        environment = self.environment | {"WEFT_HTTP_TOKEN": self.api.token if token is None else token}
        command = [self.folder / "weft", *arguments]
        done = subprocess.run(
            command, env=environment, cwd=self.folder, stdin=subprocess.DEVNULL, text=True, capture_output=True, check=False
        )
        return done.returncode, done.stdout + done.stderr

    def run(self, log, *arguments):
        """`weft run` without a token."""
        command = [self.folder / "weft", "run", *arguments]
        return self.stack.enter_context(Program(command, self.folder / f"{log}.log", env=self.environment, cwd=self.folder))

    def run_db(self, port):
        (self.folder / str(port)).mkdir()
        (self.folder / f"{port}/index.html").write_text(str(port))
        server = [sys.executable, "-m", "http.server", "--bind=127.0.0.1", f"--directory={port}", str(port)]
        return self.run(f"db-{port}", "-service=db", f"-port={port}", "-check=/", "--", *server)

    def apply(self, name, text, *flags, token=None):
        (self.folder / f"{name}.hcl").write_text(text)
        return self.weft("apply", *flags, f"{name}.hcl", token=token)

    def expect(self, name, result, code, text):
        self.report.check(name, (result[0], text if text in result[1] else result[1]), (code, text))

    def entries(self):
        stored = self.api.get("/config/")
        return [" ".join([f"{one['Kind']}/{one['Name']}", *sorted(source["Name"] for source in one.get("Sources", []))]) for one in stored]


def call():
    try:
        return ask("http://127.0.0.1:5000/")
    except RuntimeError as error:
        return str(error)[:40]


def check_run(app):
    check = app.report.check
    first, _ = app.run_db(9001), app.run_db(9002)
    app.expect("a file is applied", app.apply("shop", SHOP), 0, "Applied shop: 2 created")
    until(lambda: len(app.api.get("/health/connect/db?passing")), 2)
    once = ["-service=web", "-port=8080", "-upstream=db", "--", "sh", "-c", 'curl -sf "$WEFT_UPSTREAM_DB_ADDR" && exit 3']
    app.expect("the program's first call works, and its exit code is kept", app.weft("run", *once, token=""), 3, "900")
    check("it is deregistered", [name for name in app.api.get("/agent/services") if "web" in name], [])
    web = app.run(
        "web",
        "-service=web",
        "-port=8080",
        "-upstream=db:5000",
        "--",
        "sh",
        "-c",
        "trap 'echo reloaded' HUP; echo up; while sleep 0.1; do :; done",
    )
    until(lambda: "up" in web.tail())
    web.process.send_signal(signal.SIGHUP)
    check("a signal is passed on", last_result(lambda: "reloaded" in web.tail()), True)
    for name, flags, text in [
        ("a second run", ["-service=db", "-port=9002"], "9002"),
        ("a taken upstream port", ["-service=web", "-port=8081", "-upstream=db:5000"], "5000"),
    ]:
        app.expect(f"{name} is refused", app.weft("run", *flags, "--", "true", token=""), 6, text)
    answers, stop = collections.Counter(), threading.Event()

    def load():
        while not stop.is_set():
            answers[call()] += 1
            time.sleep(0.01)

    thread = threading.Thread(target=load)
    thread.start()
    try:
        until(lambda: answers["9001"] and answers["9002"])
        first.process.terminate()
        code = first.process.wait(60)
        before = answers.total()
        until(lambda: answers.total() > before + 20)
    finally:
        stop.set()
        thread.join()
    check("an instance stops without a failed call", (code, sorted(answers, key=str)), (128 + signal.SIGTERM, ["9001", "9002"]))
    app.expect(
        "a program that does not exist is an error", app.weft("run", "-service=db", "-port=9003", "--", "./absent", token=""), 1, "./absent"
    )
    check(
        "neither stays registered",
        [name for name in app.api.get("/agent/services") if name.startswith("db")],
        ["db-9002", "db-9002-sidecar-proxy"],
    )


def check_restart(app):
    """A predecessor was killed while it drained."""
    app.api.put("/agent/service/register", {"ID": "db-9004", "Name": "db", "Port": 9004, "Connect": {"SidecarService": {}}})
    app.api.put("/agent/service/maintenance/db-9004?enable=true")
    again = app.run_db(9004)
    app.report.check("its successor gets calls", last_result(call, "9004"), "9004")
    again.process.terminate()
    again.process.wait(60)
    until(lambda: len(app.api.get("/health/connect/db")), 1)


def check_rights(app):
    app.expect("another service is refused", app.weft("run", "-service=bank", "-port=1", "--", "true", token=""), 4, "join token")

    def status(path, *options):
        command = ["curl", "-so", "/dev/null", "-w", "%{http_code}", *options, f"http://127.0.0.1:8500/v1{path}"]
        return subprocess.run(command, text=True, capture_output=True, check=False).stdout

    register = ["/agent/service/register", "-X", "PUT", "-d", '{"Name": "web", "ID": "extra"}']
    got = [
        status(*register, "--interface", OUTSIDE),
        status(*register, "-H", "X-Forwarded-For: 10.0.0.1"),
        status("/agent/connect/ca/leaf/web"),
    ]
    app.report.check("other machines register nothing, and nobody gets a key", got, ["403"] * 3)
    token = app.api.put("/acl/policy", {"Name": "joins", "Rules": 'operator = "write"\nnode_prefix "" { policy = "write" }'})
    token = app.api.put("/acl/token", {"Policies": [{"ID": token["ID"]}]})["SecretID"]
    app.expect(
        "a join token gives no rights that its maker lacks",
        app.weft("join-token", "create", "-node=x", "-service=db", token=token),
        4,
        "service:write",
    )


def check_apply(app):
    check, shop = app.report.check, ["service-defaults/db", "service-intentions/db web"]
    app.expect("a second run changes nothing", app.apply("shop", SHOP), 0, "agrees")
    app.expect("a plan is shown", app.apply("shop", ROUTER + SHOP, "-dry-run"), 0, "create service-router/db")
    broken = SHOP + 'intention "api" "db" {}\nservice_splitter "cache" { splits = [{ weight = 100 }] }'
    app.expect("an invalid entry is named", app.apply("shop", broken), 1, "cache")
    narrow = app.cluster.token_of("db")
    app.expect("so is a missing right", app.apply("mail", 'service_defaults "db" {}\nservice_defaults "mail" {}', token=narrow), 4, "mail")
    check("none of them has written anything", app.entries(), shop)
    app.expect("the proxies are waited for", app.apply("shop", ROUTER + SHOP), 0, "in 2 of 2 proxies")
    app.apply("mail", 'intention "mailer" "db" {}')
    app.expect("a peer's service is allowed", app.weft("intention", "create", "-peer=east", "shop", "db"), 0, "shop (peer east) => db")
    app.expect("and listed", app.weft("intention", "list"), 0, "shop (peer east)")
    check("intentions are added to each other", app.entries()[1:], ["service-router/db", "service-intentions/db mailer shop web"])
    app.weft("intention", "delete", "-peer=east", "shop", "db")
    # The router needs HTTP, so neither change is valid first.
    pruned = last_result(
        lambda: app.apply("shop", 'service_defaults "db" { protocol = "tcp" }', "-prune", "-dry-run"), lambda got: "warning" in got[1]
    )
    app.expect("a caller with traffic is warned about", pruned, 0, "warning: web => db would be denied")
    app.expect("entries are pruned", app.weft("apply", "-prune", "shop.hcl"), 0, "2 updated, 1 deleted")
    check("those of others stay", app.entries(), ["service-defaults/db", "service-intentions/db mailer"])
    for name, entry in {
        "a": {"Kind": "service-splitter", "Splits": [{"Weight": 100}]},
        "b": {"Kind": "service-defaults", "Protocol": "http"},
    }.items():
        (app.folder / f"{name}.json").write_text(json.dumps(entry | {"Name": "cache"}))
    app.expect(
        "config write takes several files, in any order", app.weft("config", "write", "a.json", "b.json"), 0, "service-defaults/cache"
    )
    app.expect("the history has them", app.weft("changes"), 0, "service-splitter/cache")


def main():
    weft = os.path.realpath(sys.argv[1])
    in_own_network()
    subprocess.run(["ip", "address", "add", f"{OUTSIDE}/32", "dev", "lo"], check=True)
    report = Report("application")
    with tempfile.TemporaryDirectory(prefix="weft-application-") as top, contextlib.ExitStack() as stack:
        folder = pathlib.Path(top)
        (folder / "weft").symlink_to(weft)
        app = Application(folder, stack, report)
        for part in (check_run, check_restart, check_rights, check_apply):
            part(app)
        if report.failed:
            print_logs(folder)
    print(f"application: {report.failed} failed" if report.failed else "application: all passed")
    sys.exit(1 if report.failed else 0)


if __name__ == "__main__":
    main()
