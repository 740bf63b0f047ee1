"""Runs an agent on a loopback address, and gives access to its API and CLI."""

import asyncio
import json
import os
import pathlib
import subprocess
from collections.abc import Sequence
from typing import Any

from .http import Api
from .process import Program, tail
from .wait import last_result


class Agent:
    """A weft or Consul agent.

    Calls through `api` block. `get`, `put` and `run` are async, for tests that generate load at the same time.
    """

    def __init__(
        self, folder: pathlib.Path, node: str, address: str, program: str | pathlib.Path = "", token: str = ""
    ) -> None:
        """Prepares an agent that keeps its files in `folder`.

        `program` defaults to `weft` in that folder. `token` is the operator's ACL token.
        """
        self.folder, self.node, self.address = folder, node, address
        self.executable = program or folder / "weft"
        self.log, self.data_dir = folder / f"{node}.log", folder / node
        self.api = Api(address, token)
        self.process: subprocess.Popen[bytes] | None = None
        # Only PATH is inherited, so that no variable of the caller can point to another agent.
        self.environment = {"PATH": f"{folder}:{os.environ['PATH']}"}
        # File descriptors of the sockets that the agent inherits. Environment variables assign them to its
        # listeners.
        self.descriptors: list[int] = []
        # Command prefix for every start of the agent, for example to enter a network namespace.
        self.prefix: list[str] = []

    def start(self, *options: str, settings: dict[str, Any] | None = None, wrapper: Sequence[str] = ()) -> None:
        """Starts the agent without waiting for it. `wrapper` is a command prefix for this start only."""
        addresses = [f"-bind={self.address}", f"-client={self.address}"]
        arguments = [*self.prefix, *wrapper, self.executable, "agent", f"-node={self.node}", *addresses, *options]
        arguments.append(f"-config-file={self.configure(settings or {})}")
        self.process = Program(arguments, self.log, env=self.environment, pass_fds=self.descriptors).process

    def configure(self, settings: dict[str, Any]) -> pathlib.Path:
        """Writes the configuration file for the next start or reload, and returns its path."""
        file = self.folder / f"{self.node}.json"
        file.write_text(json.dumps(settings))
        return file

    def wait_ready(self) -> None:
        """Waits until the node is in the catalog and the CA has a root, which is needed to issue certificates."""

        def is_ready() -> bool:
            roots = self.api.try_get("/connect/ca/roots") or {}
            return bool(roots.get("Roots") and self.api.try_get(f"/health/node/{self.node}"))

        if not last_result(lambda: self.has_ended() or is_ready()) or self.has_ended():
            raise RuntimeError(f"{self.node} is not ready; its log ends with:\n{tail(self.log)}")

    def has_ended(self) -> bool:
        return self.process is None or self.process.poll() is not None

    def kill(self) -> None:
        if self.process:
            self.process.kill()
            self.process.wait()

    async def get(self, path: str) -> Any:
        """Returns the JSON response, or None if the agent cannot respond yet."""
        return await asyncio.to_thread(self.api.try_get, path)

    async def put(self, path: str, body: object = None) -> Any:
        """Sends `body` as JSON. Raises if the agent rejects the request."""
        return await asyncio.to_thread(self.api.put, path, "" if body is None else json.dumps(body))

    async def run(self, command: str) -> tuple[int | None, str]:
        """Runs a shell command with the agent's address and the operator's token. Returns its exit code and output."""
        environment = self.environment | {"WEFT_HTTP_ADDR": f"{self.address}:8500", "WEFT_HTTP_TOKEN": self.api.token}
        process = await asyncio.create_subprocess_exec(
            "sh", "-c", command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, env=environment
        )
        output, _ = await process.communicate()
        return process.returncode, output.decode()
