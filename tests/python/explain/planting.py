"""What a fault consists of."""

import dataclasses

from .. import harness
from ..harness.applications import answers

SERVER = "s1"
ADDRESSES = {SERVER: "127.0.92.1", "c1": "127.0.92.2", "c2": "127.0.92.3", "c3": "127.0.92.4"}
# The service that calls the others. Some faults have callers of their own.
CALLER = "shop"


@dataclasses.dataclass
class Service(harness.Service):
    """A service with its application. Without changes it works, and `shop` can call it."""

    # Behaviour of the application; None: it does not run.
    application: object = dataclasses.field(default_factory=answers)
    # Sources of the service's intentions.
    sources: tuple = ({"Name": CALLER, "Action": "allow"},)
    # Where the application listens, if not at the address of its agent.
    address: str = ""
    node: str = SERVER


@dataclasses.dataclass
class Calls:
    """Requests of `shop` to the first service of a fault."""

    line: str = "GET /"
    count: int = 1
    # Sent instead of an HTTP request.
    payload: bytes = b""


@dataclasses.dataclass
class Fault:
    """A fault, a question about it, and what the explanation must contain."""

    name: str
    # Arguments of `weft explain`.
    question: str
    # The first cause: a reason id, or the id of a step.
    cause: str
    # A part of the remedy.
    remedy: str
    services: tuple[Service, ...] = ()
    entries: tuple[dict, ...] = ()
    # A part of the first sentence, if the cause alone does not name the fault.
    summary: str = ""
    calls: Calls | None = None
    # API requests to the server's agent or another one: path, body, node. `{ID}` is that of the previous response.
    requests: tuple[tuple, ...] = ()
    # Nodes and ports at which a proxy listens before these are sent.
    listening: tuple[tuple[str, int], ...] = ()
    # Nodes and ports that another program has.
    taken: tuple[tuple[str, int], ...] = ()
    # The remedy is a command, after which the calls succeed.
    repairs: bool = False
    # The node that has failed when the question is asked, and the node where it is asked.
    lost: str = ""
    asking_node: str = SERVER
