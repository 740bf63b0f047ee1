"""The commands of weft.exe, with a development agent."""

import json
import os
import signal
import subprocess
import urllib.parse

from ..harness import Api, ask, until
from .machine import DEMO, WEFT, WindowsScenario

SCRIPTS = r"C:\Program Files\My App"
REFUSED_SETTINGS = {
    "server = true": "server: a server with a data directory is not supported on Windows",
    "enable_syslog = true": "set log_file instead",
    "docker { enabled = true }": "docker.enabled: capturing the traffic of containers",
    'addresses { http = "unix:///a.sock" }': "addresses.http: a Unix socket is not supported on Windows",
    'proxy { user = "weft" }': "proxy.user: a separate proxy process",
    'service { name = "a" port = 1 connect { sidecar_service { proxy { mode = "transparent" } } } }': (
        "list the service's upstreams with local ports instead"
    ),
}
REFUSED_COMMANDS = {
    "setup": "run `weft service install` instead",
    "capture": "not supported on Windows",
    "migrate host": "not supported on Windows",
    "connect redirect-traffic -proxy-uid=1 -proxy-id=a": "transparent capture is not supported on Windows",
}


class CommandScenario(WindowsScenario):
    def run(self):
        self.refuse_unsupported_input()
        self.complete_in_powershell()
        self.api = Api("127.0.0.1")
        agent = self.stack.enter_context(self.windows.start("dev", WEFT, "agent", "-dev", "-enable-script-checks"))
        until(lambda: (self.api.try_get("/connect/ca/roots") or {}).get("Roots"))
        self.use_files()
        self.run_checks()
        self.run_programs()
        os.killpg(agent.process.pid, signal.SIGINT)
        self.report.check("Ctrl-C stops the agent", agent.process.wait(60), 0)

    def refuse_unsupported_input(self):
        for setting, text in REFUSED_SETTINGS.items():
            self.expect(f"refuses {setting[:30]}", self.windows.weft("agent", f"-hcl={setting}"), 78, text)
        for command, text in REFUSED_COMMANDS.items():
            self.expect(f"refuses weft {command}", self.windows.weft(*command.split()), 78, text)
        self.report.check("refusals create no files", self.windows.path(r"C:\ProgramData\weft").exists(), False)

    def complete_in_powershell(self):
        script = self.folder / "weft.ps1"
        script.write_text(self.windows.weft("completion", "powershell")[1])
        line = "weft service un"
        ask_shell = f". {script}; (TabExpansion2 '{line}' {len(line)}).CompletionMatches.CompletionText"
        completed = subprocess.run(["pwsh", "-NoProfile", "-Command", ask_shell], capture_output=True, check=False)
        self.report.check("PowerShell completes a command", completed.stdout.split(), [b"uninstall"])

    def use_files(self):
        weft = self.windows.weft
        for encoding in ("utf-16", "utf-8-sig"):
            file = rf"{SCRIPTS}\{encoding}.hcl"
            self.windows.write(file, f'service {{\n  name = "{encoding}"\n}}\n', encoding)
            self.expect(f"reads {encoding} with CRLF", weft("services", "register", file), 0, encoding)
        weft("kv", "put", "a", "before")
        snapshot = rf"{SCRIPTS}\backup.snap"
        self.expect("saves a snapshot", weft("snapshot", "save", snapshot), 0, "Saved and verified")
        weft("kv", "put", "a", "after")
        weft("snapshot", "restore", snapshot)
        self.expect("restores the snapshot", weft("kv", "get", "a"), 0, "before")
        self.expect("runs a command with a lock", weft("lock", "job", "echo one&& echo two"), 0, "one\ntwo")
        self.expect(
            "writes a debug bundle",
            weft("debug", rf"-output={SCRIPTS}\bundle", "-duration=5s", "-interval=5s"),
            0,
            "bundle",
        )

    def run_checks(self):
        self.windows.write(rf"{SCRIPTS}\check.cmd", "@echo disk %~1\n@exit /b %2\n", "ascii")
        checks = {
            "batch file": ({"Args": [rf"{SCRIPTS}\check.cmd", "is fine", "0"]}, "passing disk is fine"),
            "cmd": ({"Args": ["cmd", "/c", rf'"{SCRIPTS}\check.cmd" "is full" 1']}, "warning disk is full"),
            "slashes": ({"Args": ["C:/Program Files/My App/check", "failed", "2"]}, "critical disk failed"),
            "timeout": (
                {"Args": ["cmd", "/c", DEMO, "hello", "127.0.0.1:9100", "x"], "Timeout": "5s"},
                "critical Timed out",
            ),
            "running service": ({"OSService": "PlugPlay"}, 'passing Service "PlugPlay" is healthy'),
            "stopped service": ({"OSService": "Spooler"}, 'critical Service "Spooler" is not running: Stopped'),
            "missing service": ({"OSService": "MSSQL$SQL EXPRESS"}, "is not installed"),
            "http": ({"HTTP": "http://localhost:8500/v1/status/leader"}, "passing"),
            "tcp": ({"TCP": "127.0.0.1:8500"}, "passing"),
            "closed tcp": ({"TCP": "127.0.0.1:9"}, "refused"),
            "closed udp": ({"UDP": "127.0.0.1:9", "Timeout": "1s"}, "critical"),
        }
        for name, (check, _) in checks.items():
            self.api.put("/agent/check/register", {"Name": name, "Interval": "1s", "Status": "warning"} | check)
            if name == "timeout":
                self.soon("a check's grandchild starts", lambda: ask("http://127.0.0.1:9100"), "hello")
        for name, (_, text) in checks.items():
            self.soon(f"check: {name}", lambda name=name: self.check_result(name), text)
        for name in checks:
            self.api.put(f"/agent/check/deregister/{urllib.parse.quote(name)}")
        self.report.soon("ending a check ends the grandchild", lambda: ask("http://127.0.0.1:9100"), None)

    def check_result(self, name):
        check = self.api.get("/agent/checks")[name]
        return f"{check['Status']} {check['Output']}"

    def run_programs(self):
        """Starts a server through a batch file, which also leaves a helper in the background."""
        script = f'start /b "" "{DEMO}" hello 127.0.0.1:9102 helper\n"{DEMO}" hello 127.0.0.1:9101 web\n'
        self.windows.write(rf"{SCRIPTS}\start.cmd", script, "ascii")

        def listening():
            return [ask(f"http://127.0.0.1:{port}") for port in (9101, 9102)]

        def start():
            command = [WEFT, "run", "-service=web", "-port=9101", "--", rf"{SCRIPTS}\start.cmd"]
            program = self.stack.enter_context(self.windows.start("run", *command))
            self.report.soon("run starts the tree", listening, ["hello from web\n", "hello from helper\n"])
            self.soon("run registers the service", lambda: self.api.get("/health/service/web?passing"), "9101")
            return program

        program = start()
        os.killpg(program.process.pid, signal.SIGINT)
        program.process.wait(60)
        self.report.check("Ctrl-C stops the whole tree", listening(), [None, None])
        self.report.check("Ctrl-C deregisters the service", "web" in json.dumps(self.api.get("/agent/services")), False)

        start().kill()
        self.report.soon("killing run ends the whole tree", listening, [None, None])

        self.windows.write(rf"{SCRIPTS}\fail.cmd", f'start /b "" "{DEMO}" hello 127.0.0.1:9102 x\nexit /b 7\n', "ascii")
        code, _ = self.windows.weft("run", "-service=job", "--", rf"{SCRIPTS}\fail.cmd")
        self.report.check("run returns the exit code, and ends what is left", (code, listening()), (7, [None, None]))
