"""Starts Compose projects and inspects their containers."""

import contextlib
import json
import os
import pathlib
import re

from ..harness import until
from .host import run

LISTENER = re.compile(r"\b(tcp|greet|http|udp):(?:[\d.]+:)?(\d+)\b")
# The test waits for the first result of a health check only if its interval is at most this long.
CHECK_INTERVAL_NANOSECONDS_MAX = 10 * 10**9


def transport(kind):
    return "tcp" if kind in ("greet", "http") else kind


def listeners_in(command):
    return {(kind, int(port)) for kind, port in LISTENER.findall(command)}


def mount_namespace(pid):
    return os.readlink(f"/proc/{pid}/ns/mnt")


def is_listening(pid, kind, port):
    table = pathlib.Path(f"/proc/{pid}/net/{transport(kind)}").read_text()
    return f":{port:04X} 00000000:0000" in table


class ComposeContainer:
    def __init__(self, details):
        self.config, self.state = details["Config"], details["State"]
        self.id, self.name, self.pid = details["Id"], details["Name"].lstrip("/"), self.state["Pid"]
        self.labels = self.config["Labels"]
        self.command = " ".join([details["Path"], *details["Args"]])
        self.listeners = listeners_in(self.command)
        self.network_mode = details["HostConfig"]["NetworkMode"]
        self.extra_hosts = [re.split("[:=]", entry)[0] for entry in details["HostConfig"]["ExtraHosts"] or []]
        self.networks = details["NetworkSettings"]["Networks"]
        self.health = self.state.get("Health", {}).get("Status")
        ports = {
            (key.split("/")[1], int(key.split("/")[0])): value
            for key, value in details["NetworkSettings"]["Ports"].items()
        }
        self.exposed = set(ports)
        self.published = {port: bindings for port, bindings in ports.items() if bindings}
        # `owner` is the container that owns the network namespace. `group` lists all containers that share it.
        self.owner, self.group = self, [self]

    @property
    def in_mesh(self):
        return self.owner.labels.get("weft.mesh") == "true" and self.owner.network_mode not in ("host", "none")

    @property
    def service(self):
        return self.labels.get("weft.service") or self.labels["com.docker.compose.service"].replace(".", "-")

    def is_ready(self):
        if self.state["Status"] == "exited":
            return True
        interval = self.config.get("Healthcheck", {}).get("Interval", 0)
        if "stub serve" not in self.command or (
            self.health == "starting" and 0 < interval <= CHECK_INTERVAL_NANOSECONDS_MAX
        ):
            return False
        try:
            return all(is_listening(self.pid, *listener) for listener in self.listeners)
        except OSError:
            return False


class ComposeProject:
    """A Compose project. When used as a context manager, the project is removed on exit."""

    def __init__(self, *files, name=None):
        self.name = name or re.sub("[^a-z0-9]+", "-", files[0].stem.lower())
        self.command = ["docker", "compose", "-p", self.name, *(f"--file={file}" for file in files)]

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.compose("down", "--volumes", "--remove-orphans", "--timeout=0")

    def compose(self, *arguments, check=True):
        return run(*self.command, *arguments, check=check)

    def start(self, *services):
        self.compose("up", "--detach", "--pull=never", *services)

    def containers(self):
        ids = run("docker", "ps", "--all", "--quiet", f"--filter=label=com.docker.compose.project={self.name}").split()
        found = {details["Id"]: ComposeContainer(details) for details in json.loads(run("docker", "inspect", *ids))}
        for one in found.values():
            if owner := found.get(one.network_mode.removeprefix("container:")):
                one.owner, one.group = owner, owner.group
                one.group.append(one)
        return {one.name: one for one in found.values()}

    def wait_ready(self, host):
        """Waits until servers listen, jobs have exited and labelled containers are captured. Sends no traffic."""
        until(lambda: [name for name, one in self.containers().items() if not one.is_ready()], [])
        until(lambda: run("ip", "-6", "-oneline", "address", "show", "tentative", "scope", "link"), "")
        host.wait_captured(
            [name for name, one in self.containers().items() if one.pid and one.in_mesh and "weft.mesh" in one.labels]
        )


class ComposeProjects(contextlib.ExitStack):
    """The projects of a Compose file, or of a folder with files that are named ORDER-PROJECT.yml."""

    def __init__(self, path, with_labels):
        super().__init__()
        files = [one for one in sorted(path.glob("*.yml")) if not one.stem.endswith(".labels")] or [path]
        self.projects = [
            ComposeProject(
                file,
                *([file.with_suffix(f".labels{file.suffix}")] if with_labels else []),
                name=file.stem.partition("-")[2] if path.is_dir() else None,
            )
            for file in files
        ]

    def start(self, host):
        for project in self.projects:
            self.enter_context(project).start()
        for project in self.projects:
            project.wait_ready(host)

    def containers(self):
        return {name: one for project in self.projects for name, one in project.containers().items()}
