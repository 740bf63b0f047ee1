"""Tests external authorization at a gateway and at each kind of sidecar, with HTTP, gRPC and oauth2-proxy."""

import base64
import hashlib
import importlib
import socket
import subprocess
import time
from concurrent import futures

from ..clients.mesh_requests import library
from ..clients.mesh_xds import rejected, sidecar
from .filters import ADDRESS, PORT, apply, get, rule, start
from .tools import HTTP, echo, own_process, problems, reason, refusal, seen, send, serve

HTTP_PORT, GRPC_PORT = 9101, 9102
# Response headers that the gRPC service sets, each with its append action. The application also sends the first
# two.
RESPONSE_ACTIONS = {
    "server": "OVERWRITE_IF_EXISTS_OR_ADD",
    "content-type": "ADD_IF_ABSENT",
    "x-absent": "OVERWRITE_IF_EXISTS",
    "x-added": "APPEND_IF_EXISTS_OR_ADD",
}
RESPONSE_VALUES = ["new", "application/json", None, "new"]


def libraries():
    """Returns the gRPC library and the messages that the gRPC project generates from Envoy's definitions."""
    grpc = library("grpc", "grpcio==1.80.0")
    library("envoy", "xds-protos==1.80.0")
    return grpc, importlib.import_module("envoy.service.auth.v3.external_auth_pb2")


def http_service(part, address):
    def respond(request):
        user = request.headers.get("authorization", "")
        if user == "slow":
            time.sleep(3)
        if user == "ann" and b"forbidden" not in request.body:
            return 200, {"x-user": "ann", "x-session": "7"}, b""
        return (500, {}, b"") if user == "broken" else (401, {"www-authenticate": "Basic"}, b"who are you?")

    return serve(part, address, HTTP_PORT, respond)


def grpc_service(part, address):
    """Starts a gRPC authorization service that allows the user `ann` and TCP connections from the service `caller`.

    Returns a list that collects the attributes of each check request.
    """
    questions = []
    grpc, messages = libraries()

    def decide(question, _):
        questions.append(question.attributes)
        answer, request = messages.CheckResponse(), question.attributes.request.http
        if (
            request.headers.get("authorization") == "ann"
            or not request.method
            and question.attributes.source.principal.endswith("/svc/caller")
        ):
            header = answer.ok_response.headers.add().header
            header.key, header.value = "x-user", "ann"
            answer.ok_response.query_parameters_to_remove.append("ticket")
            for name, action in RESPONSE_ACTIONS.items():
                option = answer.ok_response.response_headers_to_add.add(append_action=action)
                option.header.key, option.header.value = name, "new"
        else:
            answer.status.code, answer.denied_response.status.code, answer.denied_response.body = 7, 401, "who are you?"
        return answer

    method = grpc.unary_unary_rpc_method_handler(
        decide, messages.CheckRequest.FromString, messages.CheckResponse.SerializeToString
    )
    server = grpc.server(futures.ThreadPoolExecutor(4))
    server.add_generic_rpc_handlers(
        [grpc.method_handlers_generic_handler("envoy.service.auth.v3.Authorization", {"Check": method})]
    )
    for host in {address, "127.0.0.1"}:
        server.add_insecure_port(f"{host}:{GRPC_PORT}")
    server.start()
    part.stack.callback(server.stop, 0)
    return questions


def over_http(target, **more):
    returned = {
        "AllowedUpstreamHeaders": [{"Prefix": "x-user"}],
        "AllowedClientHeadersOnSuccess": [{"Exact": "x-session"}],
    }
    return {"HttpService": {"Target": target, "PathPrefix": "/check", "AuthorizationResponse": returned}} | more


def authorization(part):
    agent = start(part)
    questions = http_service(part, ADDRESS)
    attributes = grpc_service(part, ADDRESS)
    agent.put("/config", {"Kind": "service-defaults", "Name": "policy", "Protocol": "grpc"})
    agent.service("guard", HTTP_PORT, 21101)
    agent.service("policy", GRPC_PORT, 21102)
    kinds = {
        "HTTP": over_http({"Service": {"Name": "guard"}}),
        "gRPC": {"GrpcService": {"Target": {"Service": {"Name": "policy"}}}},
    }
    at_gateway(part, agent, kinds, questions)
    after_the_decision(part, agent, kinds, attributes)
    at_sidecars(part, agent, kinds)


def decisions(call):
    denied = call(authorization="bob")
    return seen(call(authorization="ann", x_user="forged"), "x-user"), denied.status, denied.body


def response_values(answer):
    return [answer.headers.get(name) for name in RESPONSE_ACTIONS]


DECIDED = (["ann"], 401, b"who are you?")


def at_gateway(part, agent, kinds, questions):
    check = part.report.check
    apply(
        part,
        agent,
        *(rule(f"/{name}", ExtAuthz=settings) for name, settings in kinds.items()),
        rule("/body", ExtAuthz=kinds["HTTP"] | {"WithRequestBody": {"MaxRequestBytes": 20}}),
        rule("/gone", ExtAuthz=over_http({"URI": "localhost:9"}, StatusOnError=503)),
        rule("/nobody", ExtAuthz=over_http({"Service": {"Name": "nobody"}})),
    )
    for name in kinds:
        part.soon(
            f"the gateway asks with {name}",
            lambda name=name: decisions(lambda **headers: get(f"/{name}", **headers)),
            DECIDED,
        )
    answer = get("/HTTP/7?a=b", "POST", b"order", authorization="ann", x_user_role="admin")
    check("the service gets the request line", questions[-1], "POST /check/HTTP/7?a=b")
    check(
        "headers go where they are allowed",
        (seen(answer, "body", "x-user-role"), answer.headers.get("x-session")),
        (["order", None], "7"),
    )
    check(
        "append_action decides about the response's headers",
        response_values(get("/gRPC", authorization="ann")),
        RESPONSE_VALUES,
    )
    bodies = [get("/body", "POST", body, authorization="ann") for body in (b"fine", b"forbidden", b"x" * 21)]
    check("it can decide by the body", [seen(answer, "body") for answer in bodies], [["fine"], 401, 413])
    failures = [
        get("/HTTP", authorization="slow"),
        get("/HTTP", authorization="broken"),
        get("/nobody", authorization="ann"),
        get("/gone"),
    ]
    check(
        "without a decision, requests are refused",
        [reason(answer) for answer in failures],
        [(403, "authz.unavailable")] * 3 + [(503, "authz.unavailable")],
    )
    agent.intend("deny", "edge", "guard")
    part.soon(
        "also if the gateway may not ask", lambda: reason(get("/HTTP", authorization="ann")), (403, "authz.unavailable")
    )
    agent.intend(None, "edge", "guard")


def after_the_decision(part, agent, kinds, attributes):
    check, log = part.report.check, part.folder / "access.log"
    agent.put(
        "/config",
        HTTP
        | {
            "AccessLogs": {
                "Enabled": True,
                "Type": "file",
                "Path": str(log),
                "TextFormat": "%REQ(:PATH)% %REQ(x-user)%",
            }
        },
    )
    filters = {
        "Headers": [{"Set": {"login": "%REQ(x-user)%"}}],
        "RateLimits": [{"RequestsPerMinute": 1, "RequestsMaxBurst": 2, "ByHeader": "x-user"}],
    }
    apply(
        part,
        agent,
        *(rule(f"/as/{name}", ExtAuthz=settings, **filters) for name, settings in kinds.items()),
        rule("/upload", ExtAuthz=kinds["gRPC"] | {"WithRequestBody": {"MaxRequestBytes": 20}}),
    )
    part.soon("the log is written", lambda: (get("/as/HTTP", x_user="forged").status, log.exists()), (401, True))
    for name in kinds:
        answers = [get(f"/as/{name}", authorization="ann", x_user=f"forged-{number}") for number in range(3)]
        check(
            f"variables and limits have the user that the {name} service names",
            [seen(answer, "login") for answer in answers],
            [["ann"], ["ann"], 429],
        )
    part.soon(
        "the log too",
        lambda: {line for line in log.read_text().splitlines() if line.startswith("/as/")},
        {"/as/HTTP -", "/as/HTTP ann", "/as/gRPC ann"},
    )
    path, request_id = seen(
        get("/upload?ticket=1&page=2", "POST", b"order", authorization="ann"), "path", "x-request-id"
    )
    check("the service removes a parameter", path, "/upload?page=2")
    request, port = attributes[-1].request, attributes[-1].destination.address.socket_address.port_value
    check(
        "it learns id, size, port and time",
        [
            request.http.id,
            request.http.size,
            request.http.headers["content-length"],
            port,
            abs(request.time.seconds - time.time()) < 60,
        ],
        [request_id, 5, "5", PORT, True],
    )
    upload = [
        "curl",
        "-si",
        "-d",
        "order",
        "-H",
        "authorization: ann",
        "-H",
        "expect: 100-continue",
        "--expect100-timeout",
        "60",
        f"{ADDRESS}:{PORT}/upload",
    ]
    lines = subprocess.run(upload, capture_output=True, text=True, check=False).stdout.splitlines()
    check(
        "a client is asked once for its body",
        [line.split()[1] for line in lines if line.startswith("HTTP/")],
        ["100", "200"],
    )
    agent.put("/config", HTTP)


def extension(service, settings, protocol="http"):
    return {
        "Kind": "service-defaults",
        "Name": service,
        "Protocol": protocol,
        "EnvoyExtensions": [
            {"Name": "builtin/ext-authz", "Arguments": {"ProxyType": "connect-proxy", "Config": settings}}
        ],
    }


def at_sidecars(part, agent, kinds):
    services = {"built-in": 1, "separate": 2, "envoyed": 3}
    for name, number in services.items():
        # Envoy keeps the old filters on open connections, so only a proxy's first configuration applies to every request.
        agent.put("/config", extension(name, kinds["gRPC"]))
        echo(part, name, ADDRESS, 9200 + number)
        agent.service(name, 9200 + number, 21200 + number)
    agent.service("caller", 1, 21210, {name: 9300 + number for name, number in services.items()})
    agent.service("stranger", 2, 21211, {name: 9400 + number for name, number in services.items()})
    own_process(part, agent, "separate")
    sidecar(part, agent, "envoyed", 19001)
    for name, number in services.items():
        for kind in ("gRPC", "HTTP"):
            agent.put("/config", extension(name, kinds[kind]))
            part.soon(
                f"the proxy of {name} asks with {kind}",
                lambda at=9300 + number: decisions(lambda **headers: send(ADDRESS, at, **headers)),
                DECIDED,
            )
            if kind == "gRPC":
                part.report.check(
                    "and follows append_action",
                    response_values(send(ADDRESS, 9300 + number, authorization="ann")),
                    RESPONSE_VALUES,
                )
            agent.put("/config", extension(name, over_http({"URI": "127.0.0.1:9"})))
            part.soon(
                "and refuses without it", lambda at=9300 + number: send(ADDRESS, at, authorization="ann").status, 403
            )
        agent.put("/config", extension(name, kinds["gRPC"], "tcp"))
        part.soon(
            "it asks about TCP connections",
            lambda at=number: [send(ADDRESS, base + at).status for base in (9300, 9400)],
            [200, None],
        )
    part.report.check("Envoy has refused nothing", rejected(agent), [])
    agent.put("/config", extension("built-in", over_http({"URI": "localhost:8500"})))
    part.soon(
        "an entry cannot lead a proxy to the agent",
        lambda: any("belongs to the agent" in one for one in problems(agent, "built-in-proxy")),
        True,
    )
    part.report.check(
        "nor to another machine",
        "clear text" in refusal(agent, extension("built-in", over_http({"URI": "10.0.0.1:80"}))),
        True,
    )


def login(part):
    """Tests a login through oauth2-proxy, set up as the guide describes."""
    agent = start(part)
    users = part.folder / "users"
    users.write_text("ann:{SHA}" + base64.b64encode(hashlib.sha1(b"secret").digest()).decode())
    issuer = "http://127.0.0.1:9/"
    part.run(
        "oauth2-proxy",
        [
            "oauth2-proxy",
            f"--http-address={ADDRESS}:4180",
            "--upstream=static://200",
            "--set-xauthrequest",
            "--reverse-proxy",
            f"--htpasswd-file={users}",
            "--email-domain=*",
            f"--cookie-secret={'k' * 32}",
            "--cookie-secure=false",
            "--provider=github",
            "--client-id=shop",
            "--client-secret=none",
            f"--login-url={issuer}login",
        ],
    )
    part.soon("oauth2-proxy listens", lambda: socket.socket().connect_ex((ADDRESS, 4180)), 0)
    agent.service("login", 4180, 21100)
    settings = {
        "Target": {"Service": {"Name": "login"}},
        "AuthorizationRequest": {"AllowedHeaders": [{"Exact": "cookie"}]},
        "AuthorizationResponse": {"AllowedUpstreamHeaders": [{"Prefix": "x-auth-request-"}]},
    }
    apply(part, agent, rule("/oauth2/", [{"Name": "login"}]), rule("/orders", ExtAuthz={"HttpService": settings}))
    part.soon("a stranger gets the page for the login", lambda: b"/oauth2/sign_in" in get("/orders").body, True)
    form = get(
        "/oauth2/sign_in",
        "POST",
        b"username=ann&password=secret&rd=/orders",
        content_type="application/x-www-form-urlencoded",
    )
    part.report.check("its form leads back", (form.status, form.headers.get("location")), (302, "/orders"))
    known = get("/orders", cookie=form.headers.get("set-cookie", "").split(";")[0])
    part.report.check(
        "the application learns who the user is", seen(known, "path", "x-auth-request-user"), ["/orders", "ann"]
    )
