"""Conversations as data: what a client and a server do, step by step."""

import dataclasses

CLIENT, SERVER = "client", "server"
PEER = {CLIENT: SERVER, SERVER: CLIENT}
ABORTS = ("reset", "crash", "vanish")


@dataclasses.dataclass(frozen=True)
class Step:
    """An action of one side:

    open        connects, and sends the head of the request; `value`: the framing of its body
    respond     sends the head of the response; `value`: its status and the framing of its body
    send        `value`: the number of messages, and the bytes of each
    flood       like `send`, but the peer does not read; the step ends when the sender is blocked
    drain       stops the flood, and the peer reads all of it
    pause       `value`: milliseconds
    finish      ends this direction; `value`: gRPC's status, WebSocket's close code, or whether there are trailers
    reset       resets the stream, or the connection if the protocol has no streams
    crash       closes the connection, as the kernel does for a process that has died
    vanish      the server's proxy is killed; on a direct connection, which has none, the connection is reset"""

    side: str
    action: str
    value: object = None

    def __str__(self):
        return f"{self.side} {self.action}" + ("" if self.value is None else f" {self.value}")


# Neither side waits for the other within a turn. The next turn begins when all of this one has arrived, so that the
# observations do not depend on speed.
Turn = list[Step]


@dataclasses.dataclass
class Scenario:
    """Conversations with one service. They take their turns together; an empty turn waits for the others."""

    part: str
    title: str
    conversations: list[list[Turn]]
    seed: int = 0
    # With HTTP/2 and gRPC: all conversations are streams of one client connection.
    shares_connection: bool = False
    skipped_paths: tuple[str, ...] = ()


def describe(turns):
    return "; ".join(" + ".join(map(str, turn)) for turn in turns if turn)


def content_length(turns, side):
    """The length that a side announces. If it never finishes, a byte remains missing."""
    steps = [step for turn in turns for step in turn if step.side == side]
    sent = sum(step.value[0] * step.value[1] for step in steps if step.action == "send")
    return sent if any(step.action == "finish" for step in steps) else sent + 1
