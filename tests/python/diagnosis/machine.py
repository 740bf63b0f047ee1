"""A simulated machine: an agent with its own network namespace, firewall and clock."""

import ctypes
import json
import os
import pathlib
import signal
import subprocess
import sys

from ..harness import Program, until
from ..harness.lan import NetworkNamespace, shell

CLONE_NEWNET = 0x40000000
APPLICATION_PORT = 9000
COMMAND_SECONDS_MAX = 60


def application(port, status=200, delay=0, body="yes"):
    return [sys.executable, "-B", "-m", f"{__package__}.application", str(port), str(status), str(delay), body]


class Machine:
    """Isolates an agent on a simulated machine. The agent must not have started yet."""

    def __init__(self, agent):
        self.agent, self.node, self.address = agent, agent.node, agent.address
        self.application = None
        self.clock = agent.folder / f"{agent.node}.clock"
        self.set_clock(0)
        agent.environment |= {
            "LD_PRELOAD": str(next(pathlib.Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"))),
            "FAKETIME_TIMESTAMP_FILE": str(self.clock),
            "FAKETIME_CACHE_DURATION": "1",
            "FAKETIME_DONT_FAKE_MONOTONIC": "1",
            "NO_FAKE_STAT": "1",
        }
        namespace = NetworkNamespace(self.address)
        self.network = namespace.path
        agent.prefix = namespace.prefix

    def enter(self):
        """Moves the calling thread into the machine's network namespace."""
        with open(self.network) as network:
            if ctypes.CDLL(None, use_errno=True).setns(network.fileno(), CLONE_NEWNET):
                raise OSError(ctypes.get_errno(), "setns")

    def run(self, command, token=None):
        """Runs a shell command and returns its exit code and output. Uses the operator's token by default."""
        token = self.agent.api.token if token is None else token
        environment = {
            "PATH": self.agent.environment["PATH"],
            "WEFT_HTTP_ADDR": f"{self.address}:8500",
            "WEFT_HTTP_TOKEN": token,
        }
        done = subprocess.run(
            [*self.agent.prefix, "sh", "-c", command],
            env=environment,
            text=True,
            check=False,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            timeout=COMMAND_SECONDS_MAX,
        )
        return done.returncode, done.stdout

    def json_of(self, command):
        code, output = self.run(f"weft {command} -o json")
        try:
            return code, json.JSONDecoder().raw_decode(output)[0]
        except ValueError:
            return code, {"Summary": output}

    def set_clock(self, hours):
        new = self.clock.with_suffix(".new")
        new.write_text(f"{hours * 3600:+}\n")
        new.rename(self.clock)

    def block(self, hook, rule):
        """Adds an nftables rule, and returns a function that removes it."""
        shell(
            f"nft 'add table inet fault; add chain inet fault rules {{ type filter hook {hook} priority 0; }};"
            f" add rule inet fault rules {rule}'",
            *self.agent.prefix,
        )
        return lambda: shell("nft delete table inet fault", *self.agent.prefix)

    def start_application(self, status=200, delay=0):
        self.stop_application()
        arguments = application(APPLICATION_PORT, status, delay)
        self.application = Program([*self.agent.prefix, *arguments], self.agent.folder / f"{self.node}-application.log")
        until(lambda: self.run(f"ss -Hltn sport = {APPLICATION_PORT}")[1])

    def stop_application(self):
        if self.application:
            self.application.kill()

    def proxy_process(self):
        """Returns the id of the process that runs the agent's proxies."""
        for process in pathlib.Path("/proc").glob("[0-9]*"):
            try:
                is_here = os.readlink(process / "ns/net") == os.readlink(self.network)
                if is_here and (process / "cmdline").read_bytes().split(b"\0")[1:3] == [b"proxy", b"run"]:
                    return int(process.name)
            except OSError:
                continue
        raise RuntimeError(f"{self.node} has no proxy process")


def freeze(process_id):
    """Suspends a process, and returns a function that resumes it."""
    os.kill(process_id, signal.SIGSTOP)
    return lambda: os.kill(process_id, signal.SIGCONT)
