"""An agent on a loopback address: its process, its API and its commands."""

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
    """An agent of weft or Consul. `api` blocks; `get`, `put` and `run` are for tests that keep a load running."""

    def __init__(
        self, folder: pathlib.Path, node: str, address: str, program: str | pathlib.Path = "", token: str = ""
    ) -> None:
        """`folder` gets the agent's files, and has the program `weft` unless `program` is another. `token`: the operator's."""
        self.folder, self.node, self.address = folder, node, address
        self.executable = program or folder / "weft"
        self.log, self.data_dir = folder / f"{node}.log", folder / node
        self.api = Api(address, token)
        self.process: subprocess.Popen[bytes] | None = None
        # Nothing of the caller's environment leads to another agent.
        self.environment = {"PATH": f"{folder}:{os.environ['PATH']}"}
        # Sockets that the environment assigns to the agent.
        self.descriptors: list[int] = []
        # A command that runs the agent at every start, such as in a network of its own.
        self.prefix: list[str] = []

    def start(self, *options: str, settings: dict[str, Any] | None = None, wrapper: Sequence[str] = ()) -> None:
        """Starts the agent without waiting for it. `wrapper`: a command that runs it."""
        addresses = [f"-bind={self.address}", f"-client={self.address}"]
        arguments = [*self.prefix, *wrapper, self.executable, "agent", f"-node={self.node}", *addresses, *options]
        arguments.append(f"-config-file={self.configure(settings or {})}")
        self.process = Program(arguments, self.log, env=self.environment, pass_fds=self.descriptors).process

    def configure(self, settings: dict[str, Any]) -> pathlib.Path:
        """Writes the file of settings, for the next start or reload."""
        file = self.folder / f"{self.node}.json"
        file.write_text(json.dumps(settings))
        return file

    def wait_ready(self) -> None:
        """Waits until the node is in the catalog and the mesh has a root, without which there are no certificates."""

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
        """The JSON of a response; None: the agent cannot respond yet."""
        return await asyncio.to_thread(self.api.try_get, path)

    async def put(self, path: str, body: object = None) -> Any:
        """Sends JSON. A refused request is an error."""
        return await asyncio.to_thread(self.api.put, path, "" if body is None else json.dumps(body))

    async def run(self, command: str) -> tuple[int | None, str]:
        """Exit code and output of a command of the operator on the agent's machine."""
        environment = self.environment | {"WEFT_HTTP_ADDR": f"{self.address}:8500", "WEFT_HTTP_TOKEN": self.api.token}
        process = await asyncio.create_subprocess_exec(
            "sh", "-c", command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, env=environment
        )
        output, _ = await process.communicate()
        return process.returncode, output.decode()
