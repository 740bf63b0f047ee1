"""Data classes that describe a fault."""

import dataclasses

from .. import harness
from ..harness.applications import answers

SERVER = "s1"
ADDRESSES = {SERVER: "127.0.92.1", "c1": "127.0.92.2", "c2": "127.0.92.3", "c3": "127.0.92.4"}
# The service that calls the others. Some faults have callers of their own.
CALLER = "shop"


@dataclasses.dataclass
class Service(harness.Service):
    """A service and its application. With the defaults, the service works and `shop` can call it."""

    # The application's behaviour, or None if the application is not running.
    application: object = dataclasses.field(default_factory=answers)
    # Sources of the service's intentions.
    sources: tuple = ({"Name": CALLER, "Action": "allow"},)
    # The application's listen address. Defaults to the address of its agent.
    address: str = ""
    node: str = SERVER


@dataclasses.dataclass
class Calls:
    """The requests that `shop` sends to the first service of a fault."""

    line: str = "GET /"
    count: int = 1
    # Raw bytes to send instead of an HTTP request.
    payload: bytes = b""


@dataclasses.dataclass
class Fault:
    """A fault, the `weft explain` arguments that diagnose it, and what the explanation must contain."""

    name: str
    # Arguments of `weft explain`.
    question: str
    # The expected first cause, as a reason id or a step id.
    cause: str
    # Text that the remedy must contain.
    remedy: str
    services: tuple[Service, ...] = ()
    entries: tuple[dict, ...] = ()
    # Text that the summary must contain, if the cause alone does not identify the fault.
    summary: str = ""
    calls: Calls | None = None
    # API requests that inject the fault, as (path, body, node). `{ID}` in a path is replaced with the ID from the
    # previous response.
    requests: tuple[tuple, ...] = ()
    # The (node, port) pairs on which a proxy must listen before `requests` are sent.
    listening: tuple[tuple[str, int], ...] = ()
    # The (node, port) pairs that another program occupies.
    taken: tuple[tuple[str, int], ...] = ()
    # Whether the remedy is a command after which the calls must succeed.
    repairs: bool = False
    # `lost` is the node that must be down when `weft explain` runs. `asking_node` is the node on which it runs.
    lost: str = ""
    asking_node: str = SERVER
