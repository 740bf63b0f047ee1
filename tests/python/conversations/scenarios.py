"""Generates the conversations: random ones from a seed, and fixed ones with paused readers and lost links."""

import random

from .script import CLIENT, PEER, SERVER, Scenario, Step

PROTOCOLS = ("tcp", "http1", "http2", "grpc", "websocket", "events")
PARTS = ("random", "paused", "outage", "killed")
# Message sizes near the limits of frames, TLS records and flow-control windows.
SIZES = (1, 9, 100, 1_400, 16_383, 16_384, 16_385, 65_535, 65_536, 300_000)
GRPC_ERRORS = (
    "CANCELLED",
    "UNKNOWN",
    "INVALID_ARGUMENT",
    "DEADLINE_EXCEEDED",
    "NOT_FOUND",
    "ALREADY_EXISTS",
    "PERMISSION_DENIED",
    "RESOURCE_EXHAUSTED",
    "FAILED_PRECONDITION",
    "ABORTED",
    "OUT_OF_RANGE",
    "UNIMPLEMENTED",
    "INTERNAL",
    "UNAVAILABLE",
    "DATA_LOSS",
    "UNAUTHENTICATED",
)
NORMAL_FINISH = {"grpc": "OK", "websocket": 1000}
# Each value is (paused readers, (maximum messages per reader, message size)). Large messages must block the
# sender before the maximum is reached.
FLOODS = {"large": (6, (2_048, 65_536)), "small": (1, (3_000, 100))}
# HTTP/2 needs larger floods to reach its per-connection limits: the window and the number of unread frames.
HTTP2_FLOODS = {"large": (24, (2_048, 65_536)), "small": (1, (14_000, 16))}
# Enough callers that both threads of a proxy serve some of them.
OTHER_CALLERS = 8


def seeded(protocol, seed):
    rng = random.Random(f"{protocol} {seed}")
    generate = {"tcp": tcp_steps, "websocket": websocket_steps}.get(protocol, request_steps)
    turns = group_into_turns(rng, generate(rng, protocol))
    if rng.random() < 0.5:
        turns = abort(rng, protocol, turns)
    return Scenario("random", f"seed {seed}", [turns], seed)


def messages(rng, *sides):
    steps = []
    for _ in range(rng.randrange(4)):
        side, size = rng.choice(sides), rng.choice(SIZES)
        if rng.random() < 0.25:
            steps.append(Step(side, "pause", rng.choice((1, 10, 100))))
        steps.append(Step(side, "send", (rng.randint(1, 20 if size < 2_000 else 2), size)))
    return steps


def tcp_steps(rng, _protocol):
    first, second = rng.sample((CLIENT, SERVER), 2)
    return [
        Step(CLIENT, "open"),
        *messages(rng, first, second),
        Step(first, "finish"),
        *messages(rng, second),
        Step(second, "finish"),
    ]


def websocket_steps(rng, _protocol):
    sides, code = rng.sample((CLIENT, SERVER), 2), rng.choice((1000, 1001, 4000))
    handshake = [Step(CLIENT, "open"), Step(SERVER, "respond", (101, None))]
    return [*handshake, *messages(rng, *sides), *messages(rng, *sides), *(Step(side, "finish", code) for side in sides)]


def request_steps(rng, protocol):
    request = rng.choice({"events": ["none"], "grpc": ["stream"]}.get(protocol, ["none", "length", "stream"]))
    framings = {
        "events": ["stream", "close"],
        "grpc": ["stream"],
        "http1": ["length", "stream", "close"],
        "http2": ["length", "stream"],
    }
    response = rng.choice(framings[protocol])
    status = rng.choice((200, 200, 200, 201, 302, 404, 500, 503)) if protocol in ("http1", "http2") else 200
    respond = [Step(SERVER, "respond", (status, response))]
    request_end = Step(
        CLIENT, "finish", "trailers" if request == "stream" and protocol != "grpc" and rng.random() < 0.3 else None
    )
    result = "trailers" if response == "stream" and rng.random() < 0.3 else None
    if protocol == "grpc":
        result = rng.choice(("OK", rng.choice(GRPC_ERRORS)))

    steps = [Step(CLIENT, "open", request), *([] if request == "none" else messages(rng, CLIENT))]
    shape = rng.choice(["plain"] if request == "none" else ["plain", "plain", "duplex", "early"])
    if shape == "duplex":
        steps += [*respond, *messages(rng, CLIENT, SERVER)]
        respond = []
    if shape != "early":
        steps.append(request_end)
    is_trailers_only = protocol == "grpc" and rng.random() < 0.3
    steps += [] if is_trailers_only else [*respond, *messages(rng, SERVER)]
    # With Content-Length, the last byte completes the response, so send that byte after all of the client's
    # steps.
    steps += [Step(SERVER, "send", (1, 1))] if response == "length" else []
    return [*steps, Step(SERVER, "finish", result)]


def group_into_turns(rng, steps):
    """Groups steps into turns. To avoid races, a turn has steps of both sides only if all are sends or pauses."""
    turns = [[steps[0]]]
    for step in steps[1:]:
        joined = [*turns[-1], step]
        is_one_side = all(one.side == step.side for one in joined)
        is_duplex = all(one.action in ("send", "pause") for one in joined)
        # The head of a request without a body also ends the request, so `open` and `finish` must share a turn.
        if turns[-1] == [Step(CLIENT, "open", "none")] or ((is_one_side or is_duplex) and rng.random() < 0.6):
            turns[-1] = joined
        else:
            turns.append([step])
    return turns


def abort(rng, protocol, turns):
    """Replaces the last turns with a reset or a crash."""
    turns = turns[: rng.randrange(1, len(turns))]
    side = rng.choice((CLIENT, SERVER))
    # grpcio's server has no call that resets a stream.
    action = "crash" if (protocol, side) == ("grpc", SERVER) else rng.choice(("reset", "crash"))
    if (protocol, action) == ("tcp", "reset") and all(
        step.action in ("open", "pause") for turn in turns for step in turn
    ):
        # Send a byte first. Otherwise the reset could arrive before the proxy's connect completes, and the proxy
        # would count no connection.
        turns.append([Step(SERVER, "send", (1, 1))])
    return [*turns, [Step(side, action)]]


def opening(protocol):
    """Returns the turns that establish a stream and send one message on it."""
    request = [Step(CLIENT, "open", "none" if protocol == "events" else "stream")]
    response = (
        [] if protocol == "tcp" else [Step(SERVER, "respond", (101 if protocol == "websocket" else 200, "stream"))]
    )
    return [request, [*response, Step(SERVER, "send", (1, 100))]]


def closing(protocol):
    """Returns the turns that send data on an established stream and then end it."""
    sides = [SERVER] if protocol == "events" else [CLIENT, SERVER]
    ends = [[Step(side, "finish", NORMAL_FINISH.get(protocol))] for side in (CLIENT, SERVER)]
    return [[Step(side, "send", (1, 70_000)) for side in sides], *ends]


def paused(protocol):
    """Yields scenarios in which some readers pause.

    Meanwhile, established streams must continue and new streams must open. Afterwards, the paused readers must
    receive all their data.
    """
    start, end = opening(protocol), closing(protocol)
    is_http2 = protocol in ("http2", "grpc")
    for sender in [SERVER] if protocol == "events" else [SERVER, CLIENT]:
        for name, (readers, flood) in (HTTP2_FLOODS if is_http2 else FLOODS).items():
            # grpcio is slow with many small messages, so test only one proxied path and one direction. The HTTP/2
            # scenarios cover small frames on the other paths.
            skipped = ("two-agents", "gateway") if (protocol, name) == ("grpc", "small") else ()
            if skipped and sender == CLIENT:
                continue
            stalled = [
                *start,
                [Step(sender, "flood", flood)],
                *[[]] * len(start + end),
                [Step(sender, "drain")],
                *end[1:],
            ]
            established, new = [*start, [], *end], [*[[]] * (len(start) + 1), *start, *end]
            title = f"{readers} paused {PEER[sender]}(s) with {name} messages beside other callers"
            # Downloads share the proxy's connection to the server. Uploads must share the client's connection to
            # the proxy to compete with each other.
            is_shared = sender == CLIENT and is_http2
            conversations = [stalled] * readers + [established, new] * OTHER_CALLERS
            yield Scenario("paused", title, conversations, shares_connection=is_shared, skipped_paths=skipped)


def outage(protocol):
    """Returns a scenario in which the network link fails during the empty turn."""
    return Scenario("outage", "an idle stream during an outage", [[*opening(protocol), [], *closing(protocol)]])


def killed(protocol):
    """Returns a scenario in which the server's proxy is killed during the empty turn."""
    return Scenario("killed", "the server's proxy is killed", [[*opening(protocol), [], [Step(SERVER, "vanish")]]])
