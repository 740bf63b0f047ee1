"""Conversations as data: what a client and a server do, step by step."""

import dataclasses

CLIENT, SERVER = "client", "server"
PEER = {CLIENT: SERVER, SERVER: CLIENT}
ABORTS = ("reset", "crash", "vanish")


@dataclasses.dataclass(frozen=True)
class Step:
    """An action of one side:

    open        connects and sends the request head; `value` is the framing of the body
    respond     sends the response head; `value` is the status and the framing of the body
    send        sends messages; `value` is their number and the size of each in bytes
    flood       like `send`, but the peer does not read; the step ends when the sender is blocked
    drain       stops the flood, and the peer reads all of its data
    pause       waits; `value` is the duration in milliseconds
    finish      ends this direction; `value` is the gRPC status, the WebSocket close code, or a flag for trailers
    reset       resets the stream, or the connection if the protocol has no streams
    crash       closes the connection, as the kernel does for a process that has died
    vanish      the server's proxy is killed; a direct connection has no proxy and is reset instead
    """

    side: str
    action: str
    value: object = None

    def __str__(self):
        return f"{self.side} {self.action}" + ("" if self.value is None else f" {self.value}")


# Within a turn, neither side waits for the other. The next turn begins only after all data of this turn has
# arrived, so that observations do not depend on timing.
Turn = list[Step]


@dataclasses.dataclass
class Scenario:
    """Conversations with one service that advance in lockstep. An empty turn waits for the other conversations."""

    part: str
    title: str
    conversations: list[list[Turn]]
    seed: int = 0
    # Whether all conversations are streams on one client connection. Only for HTTP/2 and gRPC.
    shares_connection: bool = False
    skipped_paths: tuple[str, ...] = ()


def describe(turns):
    return "; ".join(" + ".join(map(str, turn)) for turn in turns if turn)


def content_length(turns, side):
    """Returns the Content-Length that a side announces. If the side never finishes, this is one more than it sends."""
    steps = [step for turn in turns for step in turn if step.side == side]
    sent = sum(step.value[0] * step.value[1] for step in steps if step.action == "send")
    return sent if any(step.action == "finish" for step in steps) else sent + 1
