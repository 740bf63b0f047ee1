"""Tests `weft run` and `weft apply` on a machine whose join token lists the application's services.

    python3 -B -m tests.python.application WEFT [--portable]

--portable skips what a build with that feature does not support: forwarding signals to the children of a script,
and daemons.
Prints one line per check, and exits with 1 if any check fails.
"""

import collections
import concurrent.futures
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

IS_PORTABLE = "--portable" in sys.argv[2:]
# A non-loopback source address, which simulates a request from another machine.
OUTSIDE = "10.77.0.1"
SHOP = 'service_defaults "db" { protocol = "http" }\nintention "web" "db" {}\n'
ROUTER = 'service_router "db" { routes = [{ match = { http = { path_prefix = "/a" } } }] }\n'
# An HTTP server that daemonizes before it listens. On each request, it creates the file `called` and responds
# once that file is removed.
DAEMON = """
import http.server, os, pathlib, socketserver, time
if os.fork(): os._exit(0)
os.setsid()
if os.fork(): os._exit(0)
pathlib.Path("daemon").write_text(str(os.getpid()))
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        pathlib.Path("called").touch()
        while os.path.exists("called"): time.sleep(0.02)
        self.wfile.write(b"HTTP/1.0 200 OK\\r\\nContent-Length: 4\\r\\n\\r\\nslow")
socketserver.TCPServer.allow_reuse_address = True
socketserver.ThreadingTCPServer(("", 9005), Handler).serve_forever()
"""


class ClusterWithServices(Cluster):
    def options(self, agent):
        if agent in self.servers:
            return super().options(agent)
        file = self.folder / f"{agent.node}.token"
        write_secret(
            file, self.operator().put("/operator/join-token", {"Node": agent.node, "Services": ["web", "db"]})["Token"]
        )
        return [f"-data-dir={agent.data_dir}", f"-join-token-file={file}"]


class Application:
    def __init__(self, folder, stack, report):
        self.folder, self.stack, self.report = folder, stack, report
        self.cluster = stack.enter_context(ClusterWithServices(folder, "dc1", {"s1": "127.0.0.2", "n1": "127.0.0.1"}))
        self.cluster.start_all()
        self.api = self.cluster.agents["n1"].api
        self.environment = {"PATH": os.environ["PATH"]}

    def weft(self, *arguments, token=None):
        """Runs weft and returns its exit code and output. Uses the operator's token by default."""
        environment = self.environment | {"WEFT_HTTP_TOKEN": self.api.token if token is None else token}
        command = [self.folder / "weft", *arguments]
        done = subprocess.run(
            command,
            env=environment,
            cwd=self.folder,
            stdin=subprocess.DEVNULL,
            text=True,
            capture_output=True,
            check=False,
        )
        return done.returncode, done.stdout + done.stderr

    def run(self, log, *arguments):
        """Starts `weft run` in the background, without a token."""
        command = [self.folder / "weft", "run", *arguments]
        return self.stack.enter_context(
            Program(command, self.folder / f"{log}.log", env=self.environment, cwd=self.folder)
        )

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

    def expect_line(self, name, program, text):
        self.report.check(name, last_result(lambda: text in program.tail()), True)

    def entries(self):
        stored = self.api.get("/config/")
        return [
            " ".join([f"{one['Kind']}/{one['Name']}", *sorted(source["Name"] for source in one.get("Sources", []))])
            for one in stored
        ]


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
    once = [
        "-service=web",
        "-port=8080",
        "-upstream=db",
        "--",
        "sh",
        "-c",
        'curl -sf "$WEFT_UPSTREAM_DB_ADDR" && exit 3',
    ]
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
    check(
        "an instance stops without a failed call",
        (code, sorted(answers, key=str)),
        (128 + signal.SIGTERM, ["9001", "9002"]),
    )
    app.expect(
        "a program that does not exist is an error",
        app.weft("run", "-service=db", "-port=9003", "--", "./absent", token=""),
        1,
        "./absent",
    )
    check(
        "neither stays registered",
        [name for name in app.api.get("/agent/services") if name.startswith("db")],
        ["db-9002", "db-9002-sidecar-proxy"],
    )


def check_restart(app):
    """Checks that a new instance gets traffic after its predecessor was killed while draining."""
    app.api.put(
        "/agent/service/register", {"ID": "db-9004", "Name": "db", "Port": 9004, "Connect": {"SidecarService": {}}}
    )
    app.api.put("/agent/service/maintenance/db-9004?enable=true&reason=weft+run+stops+it")
    again = app.run_db(9004)
    app.report.check("its successor gets calls", last_result(call, "9004"), "9004")
    again.process.terminate()
    again.process.wait(60)
    until(lambda: len(app.api.get("/health/connect/db")), 1)


def is_running(pid_file):
    return pathlib.Path("/proc", pid_file.read_text().strip()).exists()


def check_worker(app):
    job = ["-service=web", "-upstream=db:5001", "-upstream=bd:5002", "--", "curl", "-sf", "127.0.0.1:5001"]
    result = app.weft("run", *job, token="")
    app.expect("a job without a port calls its upstream", result, 0, "9002")
    app.expect("a misspelled upstream is named", result, 0, "upstream bd has no healthy instance")
    script = (
        "sh -c 'trap \"\" TERM; echo $$ >stubborn; exec sleep 600' &"
        "sh -c 'trap \"echo resized\" WINCH; echo ready; while sleep 0.1; do :; done'; :"
    )
    flags = ["-service=db", "-id=job", "-kill-timeout=200ms", "--"]
    worker = app.run("worker", *flags, "sh", "-c", script)
    until(lambda: "ready" in worker.tail() and (app.folder / "stubborn").exists())
    until(lambda: len(app.api.get("/health/service/db-sidecar-proxy?passing")), 2)
    app.report.check(
        "a worker is no endpoint", [len(app.api.get(f"/health/{kind}/db")) for kind in ("service", "connect")], [1, 1]
    )
    app.expect("its id cannot be taken", app.weft("run", *flags, "true", token=""), 6, "already running job")
    if not IS_PORTABLE:
        worker.process.send_signal(signal.SIGWINCH)
        app.expect_line("the child of a script gets SIGWINCH", worker, "resized")
    worker.process.terminate()
    app.report.check("no child is left", (worker.process.wait(60), is_running(app.folder / "stubborn")), (143, False))


def check_daemon(app):
    def start(log, port=9005):
        return app.run(log, "-service=db", f"-port={port}", "-drain=0s", "--", sys.executable, "-c", DAEMON)

    daemon = start("daemon")
    app.expect_line("a daemon stays in the mesh", daemon, "db is in the mesh")
    app.expect_line("its open port is named", daemon, "listens on 0.0.0.0:9005")
    with concurrent.futures.ThreadPoolExecutor() as pool:
        slow = pool.submit(last_result, call, lambda answer: answer != "9002")
        until((app.folder / "called").exists)
        app.api.put("/agent/service/maintenance/db-9005?enable=true&reason=new+disk")
        daemon.process.terminate()
        app.expect_line("the drain waits for an open request", daemon, "(1 open)")
        (app.folder / "called").unlink()
        app.report.check("which is answered", slow.result(), "slow")
    app.report.check(
        "the daemon is stopped", (daemon.process.wait(60), is_running(app.folder / "daemon")), (143, False)
    )
    for name, port, text in [
        ("maintenance outlasts a restart", 9005, "maintenance mode: new disk"),
        ("a wrong port is named", 9006, "listens on 0.0.0.0:9005, but not on 127.0.0.1:9006"),
    ]:
        again = start(f"daemon-{port}", port)
        app.expect_line(name, again, text)
        app.api.put(f"/agent/service/maintenance/db-{port}?enable=false")
        again.process.terminate()
        again.process.wait(60)
    until(lambda: len(app.api.get("/health/connect/db")), 1)


def check_rights(app):
    app.expect(
        "another service is refused",
        app.weft("run", "-service=bank", "-port=1", "--", "true", token=""),
        4,
        "join token",
    )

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
    token = app.api.put(
        "/acl/policy", {"Name": "joins", "Rules": 'operator = "write"\nnode_prefix "" { policy = "write" }'}
    )
    token = app.api.put("/acl/token", {"Policies": [{"ID": token["ID"]}]})["SecretID"]
    app.expect(
        "a join token gives no rights that its maker lacks",
        app.weft("join-token", "create", "-node=x", "-service=db", token=token),
        4,
        "service:write",
    )


def check_apply(app):
    check, shop = app.report.check, ["service-defaults/db", "service-intentions/db web"]
    app.expect("a second run changes nothing", app.apply("shop", SHOP), 0, "No changes")
    app.expect("a plan is shown", app.apply("shop", ROUTER + SHOP, "-dry-run"), 0, "create service-router/db")
    broken = SHOP + 'intention "api" "db" {}\nservice_splitter "cache" { splits = [{ weight = 100 }] }'
    app.expect("an invalid entry is named", app.apply("shop", broken), 1, "cache")
    narrow = app.cluster.token_of("db")
    app.expect(
        "so is a missing right",
        app.apply("mail", 'service_defaults "db" {}\nservice_defaults "mail" {}', token=narrow),
        4,
        "mail",
    )
    check("none of them has written anything", app.entries(), shop)
    app.expect("the proxies are waited for", app.apply("shop", ROUTER + SHOP), 0, "2 of 2 proxies are up to date")
    app.apply("mail", 'intention "mailer" "db" {}')
    app.expect(
        "a peer's service is allowed",
        app.weft("intention", "create", "-peer=east", "shop", "db"),
        0,
        "shop (peer east) => db",
    )
    app.expect("and listed", app.weft("intention", "list"), 0, "shop (peer east)")
    check(
        "intentions are added to each other",
        app.entries()[1:],
        ["service-router/db", "service-intentions/db mailer shop web"],
    )
    app.weft("intention", "delete", "-peer=east", "shop", "db")
    # The router requires HTTP, so switching to TCP is valid only if the router is pruned in the same change.
    pruned = last_result(
        lambda: app.apply("shop", 'service_defaults "db" { protocol = "tcp" }', "-prune", "-dry-run"),
        lambda got: "warning" in got[1],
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
        "config write takes several files, in any order",
        app.weft("config", "write", "a.json", "b.json"),
        0,
        "service-defaults/cache",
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
        for part in (check_run, check_restart, check_worker, check_daemon, check_rights, check_apply):
            if not (IS_PORTABLE and part is check_daemon):
                part(app)
        if report.failed:
            print_logs(folder)
    print(f"application: {report.failed} failed" if report.failed else "application: all passed")
    sys.exit(1 if report.failed else 0)


if __name__ == "__main__":
    main()
