"""Tests long streams and timeouts through an API gateway.

A gRPC stream and server-sent events must last two minutes with default settings. A route's timeout must override
the default timeout of the destination's proxy.
"""

import http.client
import time
from concurrent import futures

from .authorization import libraries
from .filters import ADDRESS, PORT, apply, rule, start
from .tools import send_on, serve

# One message every five seconds.
MESSAGES, PAUSE = 25, 5


def paced():
    for number in range(MESSAGES):
        time.sleep(PAUSE if number else 0)
        yield b"data: %d\n\n" % number


def streams(part):
    grpc, _ = libraries()
    agent = start(part)
    serve(part, ADDRESS, 9002, lambda _: (200, {"content-type": "text/event-stream"}, paced()))
    server = grpc.server(futures.ThreadPoolExecutor(2))
    server.add_generic_rpc_handlers(
        [
            grpc.method_handlers_generic_handler(
                "weft.Clock", {"Tick": grpc.unary_stream_rpc_method_handler(lambda *_: paced())}
            )
        ]
    )
    server.add_insecure_port(f"{ADDRESS}:9003")
    server.start()
    part.stack.callback(server.stop, 0)
    agent.put("/config", {"Kind": "service-defaults", "Name": "clock", "Protocol": "grpc"})
    agent.service("events", 9002, 21002)
    agent.service("clock", 9003, 21003)
    agent.put(
        "/config",
        {
            "Kind": "api-gateway",
            "Name": "edge",
            "Listeners": [
                {"Name": "web", "Port": PORT, "Protocol": "http"},
                {"Name": "calls", "Port": PORT + 1, "Protocol": "grpc"},
            ],
        },
    )
    part.soon(
        "the proxies are healthy",
        lambda: [len(agent.get(f"/health/connect/{name}?passing")) for name in ("events", "clock")],
        [1, 1],
    )
    apply(part, agent, rule("/events", [{"Name": "events"}]), rule("/weft.Clock/", [{"Name": "clock"}]))

    def events():
        connection = http.client.HTTPConnection(ADDRESS, PORT, timeout=4 * PAUSE)
        connection.request("GET", "/events")
        return connection.getresponse().read().count(b"data: ")

    channel = part.stack.enter_context(grpc.insecure_channel(f"{ADDRESS}:{PORT + 1}"))
    with futures.ThreadPoolExecutor() as pool:
        counted = pool.submit(events)
        part.report.check(
            "all messages of gRPC arrive", sum(1 for _ in channel.unary_stream("/weft.Clock/Tick")(b"")), MESSAGES
        )
        part.report.check("all events arrive", counted.result(), MESSAGES)


def timeouts(part):
    agent = start(part)

    def respond(request):
        time.sleep(int(request.headers.get("pause", 0)))
        return 200, {}, b""

    def statuses(pause):
        calls = [
            ("/stated", "text/plain"),
            ("/default", "text/plain"),
            ("/default", "application/grpc"),
            ("/strict", "text/plain"),
        ]
        with futures.ThreadPoolExecutor(len(calls)) as pool:
            answers = pool.map(
                lambda call: send_on(
                    http.client.HTTPConnection(ADDRESS, PORT, timeout=60), call[0], pause=pause, content_type=call[1]
                ),
                calls,
            )
            return [answer.headers.get("x-weft-reason", answer.status) for answer in answers]

    for port in (9002, 9003):
        serve(part, ADDRESS, port, respond)
    agent.service("slow", 9002, 21002)
    agent.service("strict", 9003, 21003, local_request_timeout_ms=5000)
    minute = {"RequestTimeout": "60s"}
    apply(
        part,
        agent,
        rule("/stated", [{"Name": "slow"}], TimeoutFilter=minute),
        rule("/default", [{"Name": "slow"}]),
        rule("/strict", [{"Name": "strict"}], TimeoutFilter=minute),
    )
    part.soon("the services answer", lambda: statuses(0), [200] * 4)
    part.report.check(
        "the default gives way to a route and to gRPC, a setting does not",
        statuses(17),
        [200, "proxy.timeout", 200, "proxy.timeout"],
    )
