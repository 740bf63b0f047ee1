"""Tests the filters of an API gateway, in a cluster with ACLs and TLS."""

import base64
import collections
import gzip
import hashlib
import http.client
import json
import socket
import ssl
import subprocess
import time
import urllib.parse
import zlib

from .tools import (
    HTTP,
    certificate,
    echo,
    gateway,
    problems,
    reason,
    refusal,
    seen,
    send,
    send_on,
    serve,
)

ADDRESS, PORT = "127.0.91.2", 8080
APP = [{"Name": "app"}]


def start(part, listeners=None):
    """Starts and returns an agent with the gateway `edge` and the service `app`."""
    agent = part.agent(part.weft, ADDRESS)
    agent.put("/config", HTTP)
    echo(part, "app", ADDRESS, 9001)
    agent.service("app", 9001, 21001)
    agent.put(
        "/config",
        {
            "Kind": "api-gateway",
            "Name": "edge",
            "Listeners": listeners or [{"Name": "web", "Port": PORT, "Protocol": "http"}],
        },
    )
    gateway(agent, "api", "edge", PORT)
    return agent


def rule(path, services=APP, match="prefix", **filters):
    return {"Matches": [{"Path": {"Match": match, "Value": path}}], "Filters": filters, "Services": services}


def route(*rules, name="main"):
    return {"Kind": "http-route", "Name": name, "Parents": [{"Name": "edge"}], "Rules": list(rules)}


def apply(part, agent, *rules):
    """Replaces the route's rules, and waits until the gateway applies them."""
    mark = str(time.monotonic())
    agent.put("/config", route(*rules, rule("/mark", Headers=[{"Set": {"mark": mark}}])))
    part.soon("the gateway has the rules", lambda: seen(get("/mark"), "mark"), [mark])


def get(path, method="GET", body=None, **headers):
    return send(ADDRESS, PORT, path, method, body, **headers)


def filters(part):
    agent = start(part)
    for step in (rewrites, broken_rules, mirrors_and_attempts, rate_limits, compression, client_networks):
        step(part, agent)


def rewrites(part, agent):
    check = part.report.check
    apply(
        part,
        agent,
        rule("/old", match="segments", URLRewrite={"Path": "/", "Hostname": "inner.example"}),
        rule("/whole", URLRewrite={"FullPath": "/one"}),
        rule("/moved", [], "segments", RequestRedirect={"Path": "/new", "StatusCode": 308}),
        rule("/secure", [], RequestRedirect={"Scheme": "https", "Hostname": "shop.example"}),
        rule("/ping", [], RequestRedirect={"FullPath": "/pong"}),
        rule("/pong", [], RequestRedirect={"FullPath": "/ping"}),
        rule("/grow", [], RequestRedirect={"Path": "/grow/more"}),
    )
    check("host and prefix are replaced", seen(get("/old/a?b=1"), "host", "path"), ["inner.example", "/a?b=1"])
    check("a match of segments takes no longer name", get("/older").status, 404)
    check("the whole path is replaced", seen(get("/whole/a?b=1"), "path"), ["/one?b=1"])
    for path, expected in [
        ("/moved/a?b=1", (308, f"http://{ADDRESS}:{PORT}/new/a?b=1")),
        ("/secure", (302, "https://shop.example/secure")),
    ]:
        answer = get(path)
        check(f"{path} is redirected", (answer.status, answer.headers.get("location")), expected)
    check(
        "redirects in a loop are an error",
        [reason(get(path)) for path in ("/ping", "/grow")],
        [(508, "gateway.redirect_loop")] * 2,
    )
    check(
        "a redirect to the same address is refused",
        "itself" in refusal(agent, route(rule("/", [], RequestRedirect={"StatusCode": 301}))),
        True,
    )


def broken_rules(part, agent):
    agent.put("/config", {"Kind": "service-defaults", "Name": "raw", "Protocol": "tcp"})
    agent.put("/config", route(rule("/admin", [{"Name": "raw"}]), name="not-accepted"))
    apply(part, agent, rule("/"), rule("/empty", []))
    part.report.check(
        "rules that can serve nothing keep their requests",
        [reason(get(path)) for path in ("/admin", "/empty", "/other")],
        [(500, "gateway.no_service"), (500, "gateway.no_service"), (200, None)],
    )
    part.report.check(
        "the status names the route",
        any(one.startswith("gateway.route: http-route not-accepted: ") for one in problems(agent, "edge")),
        True,
    )
    agent.send("DELETE", "/config/http-route/not-accepted")


def mirrors_and_attempts(part, agent):
    copies = [echo(part, name, ADDRESS, port) for name, port in [("first", 9002), ("second", 9003)]]
    delays = collections.deque([0, 3])

    def slow_once(_):
        time.sleep(delays.popleft() if delays else 0)
        return 200, {}, b"done"

    attempts = serve(part, ADDRESS, 9004, slow_once)
    for name, port in [("first", 9002), ("second", 9003), ("slow", 9004)]:
        agent.service(name, port, port + 12000)
    apply(
        part,
        agent,
        rule("/copied", RequestMirrors=[{"Service": "first"}, {"Service": "second", "Percent": 100}]),
        rule(
            "/slow",
            [{"Name": "slow"}],
            TimeoutFilter={"PerTryTimeout": "1s"},
            RetryFilter={"NumRetries": 1, "RetryOn": ["reset"]},
        ),
    )
    part.soon(
        "each mirror gets a copy",
        lambda: (get("/copied", "POST", b"order").status, [one[:1] for one in copies]),
        (200, [["POST /copied"]] * 2),
    )
    part.soon("the slow service answers", lambda: get("/slow").status, 200)
    part.report.check("an attempt that takes too long is repeated", (get("/slow").status, len(attempts)), (200, 3))


def token_issuer(part, agent):
    """Writes the JWT provider `corp`, and returns a function that signs a token for a subject."""
    key = part.folder / "issuer.key"
    subprocess.run(["openssl", "genrsa", "-out", key, "2048"], check=True, capture_output=True)
    modulus = subprocess.run(
        ["openssl", "rsa", "-in", key, "-noout", "-modulus"], check=True, capture_output=True, text=True
    ).stdout

    def encoded(value):
        return (
            base64.urlsafe_b64encode(value if isinstance(value, bytes) else json.dumps(value).encode())
            .rstrip(b"=")
            .decode()
        )

    keys = {
        "keys": [
            {"kty": "RSA", "alg": "RS256", "e": "AQAB", "n": encoded(bytes.fromhex(modulus.strip().split("=")[1]))}
        ]
    }
    agent.put(
        "/config",
        {
            "Kind": "jwt-provider",
            "Name": "corp",
            "Issuer": "corp",
            "JSONWebKeySet": {"Local": {"JWKS": base64.b64encode(json.dumps(keys).encode()).decode()}},
        },
    )

    def token(subject):
        signed = (
            f"{encoded({'alg': 'RS256'})}.{encoded({'iss': 'corp', 'sub': subject, 'exp': int(time.time()) + 600})}"
        )
        signature = subprocess.run(
            ["openssl", "dgst", "-sha256", "-sign", key], input=signed.encode(), check=True, capture_output=True
        )
        return f"Bearer {signed}.{encoded(signature.stdout)}"

    return token


def rate_limits(part, agent):
    check, token = part.report.check, token_issuer(part, agent)

    def accepted(path, source=ADDRESS, **headers):
        connections = [http.client.HTTPConnection(ADDRESS, PORT, source_address=(source, 0)) for _ in range(6)]
        return [send_on(connection, path, **headers).status for connection in connections].count(200)

    two = {"RequestsPerMinute": 1, "RequestsMaxBurst": 2}
    rules = [
        rule("/all", RateLimits=[two]),
        rule("/address", RateLimits=[two | {"ByClientAddress": True}]),
        rule("/both", RateLimits=[two | {"RequestsMaxBurst": 5}, two | {"ByHeader": "x-key"}]),
        rule("/key", RateLimits=[two | {"ByHeader": "x-key"}]),
        rule("/user", JWT={"Providers": [{"Name": "corp"}]}, RateLimits=[two | {"ByClaim": ["sub"]}]),
        rule("/shared", RateLimits=[{"RequestsPerMinute": 1, "RequestsMaxBurst": 4, "Shared": True}]),
    ]
    # Register a second instance of the gateway, for the shared limit.
    gateway(agent, "api", "edge", PORT, ID="edge-2", Address="127.0.91.3")
    apply(part, agent, *rules)
    check("a limit for all clients", [accepted("/all"), accepted("/all", "127.0.91.4")], [2, 0])
    check(
        "by address",
        [accepted("/address"), accepted("/address", "127.0.91.4"), accepted("/address", x_forwarded_for="10.0.0.1")],
        [2, 2, 0],
    )
    check(
        "by header",
        [accepted("/key", x_key="a"), accepted("/key", x_key="b"), accepted("/key"), accepted("/key", x_key="a")],
        [2, 2, 2, 0],
    )
    check("refused requests use no allowance", [accepted("/both", x_key=key) for key in "abc"], [2, 2, 1])
    check("by claim", [accepted("/user", authorization=token(name)) for name in ("ann", "bob", "ann")], [2, 2, 0])
    other = [send("127.0.91.3", PORT, "/shared").status for _ in range(6)].count(200)
    check("shared by two instances", [accepted("/shared"), other], [2, 2])
    apply(part, agent, *rules)
    answer = get("/all")
    check(
        "a change of the route refills nothing",
        (*reason(answer), "retry-after" in answer.headers),
        (429, "proxy.rate", True),
    )
    agent.put("/agent/service/deregister/edge-2")
    agent.put(
        "/config",
        {"Kind": "service-defaults", "Name": "edge", "RateLimits": {"InstanceLevel": {"RequestsPerSecond": 1}}},
    )
    part.soon("RateLimits of the gateway itself", lambda: accepted("/mark") < 3, True)
    agent.send("DELETE", "/config/service-defaults/edge")


def compression(part, agent):
    check, text, release = part.report.check, b"all work and no play " * 5000, collections.deque()

    def slowly():
        yield b"first"
        while not release:
            time.sleep(0.02)
        yield b"second"

    def respond(request):
        kind = "image/png" if request.path == "/image" else "text/html; charset=utf-8"
        return (
            200,
            {"content-type": kind, "etag": '"7"'},
            {"/short": b"short", "/stream": slowly()}.get(request.path, text),
        )

    serve(part, ADDRESS, 9005, respond)
    agent.service("pages", 9005, 21005)
    apply(part, agent, rule("/", [{"Name": "pages"}]) | {"ResponseFilters": {"Compression": {}}})
    part.soon("the pages are there", lambda: get("/").body == text, True)
    answer = get("/", accept_encoding="br, gzip")
    check(
        "a page is compressed", (gzip.decompress(answer.body) == text, len(answer.body) < len(text) / 20), (True, True)
    )
    check(
        "with these headers",
        [answer.headers.get(name) for name in ("content-encoding", "etag", "vary")],
        ["gzip", 'W/"7"', "accept-encoding"],
    )
    others = [
        get(path, method, accept_encoding="gzip")
        for path, method in [("/image", "GET"), ("/short", "GET"), ("/", "HEAD")]
    ]
    check("others are not", [answer.headers.get("content-encoding") for answer in others], [None] * 3)
    over_http2 = subprocess.run(
        [
            "curl",
            "-s",
            "--compressed",
            "--http2-prior-knowledge",
            "-w",
            "%header{content-encoding}",
            f"http://{ADDRESS}:{PORT}/",
        ],
        capture_output=True,
        check=False,
    )
    check("also with HTTP/2", over_http2.stdout == text + b"gzip", True)
    connection = http.client.HTTPConnection(ADDRESS, PORT, timeout=10)
    connection.request("GET", "/stream", headers={"accept-encoding": "gzip"})
    response, decoder = connection.getresponse(), zlib.decompressobj(31)
    first = decoder.decompress(response.read1())
    release.append(True)
    check(
        "no part of a stream is held back",
        (first, decoder.decompress(response.read()), decoder.eof),
        (b"first", b"second", True),
    )


def client_networks(part, agent):
    member, admin, stranger, balancer = "127.0.92.1", "127.0.92.2", "127.0.93.1", "127.0.94.1"

    def call(source, path="/", port=PORT, **headers):
        return send_on(
            http.client.HTTPConnection(ADDRESS, port, timeout=10, source_address=(source, 0)), path, **headers
        )

    def statuses(**request):
        return [call(source, **request).status for source in (member, admin, stranger)]

    allowed = {"AllowedClientNetworks": ["127.0.92.0/24", "2001:db8::/32"]}
    echo(part, "raw", ADDRESS, 9006)
    agent.service("raw", 9006, 21006)
    gateway(agent, "api", "edge", PORT, Proxy={"Config": {"trusted_proxies": [balancer]}})
    apply(part, agent, rule("/"), rule("/admin", AllowedClientNetworks=[admin, stranger]))
    agent.put(
        "/config",
        {
            "Kind": "api-gateway",
            "Name": "edge",
            "Listeners": [
                {"Name": "web", "Port": PORT, "Protocol": "http"} | allowed,
                {"Name": "raw", "Port": PORT + 1, "Protocol": "tcp"} | allowed,
            ],
        },
    )
    agent.put(
        "/config",
        {
            "Kind": "tcp-route",
            "Name": "raw",
            "Parents": [{"Name": "edge"}],
            "Services": [{"Name": "raw"}],
            "AllowedClientNetworks": [admin, stranger],
        },
    )
    part.soon("a listener admits its networks", statuses, [200, 200, 403])
    part.soon(
        "a connection must be in the lists of listener and route", lambda: statuses(port=PORT + 1), [None, 200, None]
    )
    part.report.check("a request too", statuses(path="/admin"), [403, 200, 403])
    stated = [call(source, x_forwarded_for=member, x_request_id="7") for source in (balancer, stranger, member)]
    part.report.check(
        "only a trusted balancer states the address",
        [reason(answer) for answer in stated[:2]],
        [(200, None), (403, "gateway.client_network")],
    )
    part.report.check(
        "and the request's id", [seen(answer, "x-request-id") == ["7"] for answer in stated], [True, False, False]
    )
    agent.put("/config", route(rule("/", AllowedClientNetworks=[balancer])))
    agent.put(
        "/config",
        {"Kind": "api-gateway", "Name": "edge", "Listeners": [{"Name": "web", "Port": PORT, "Protocol": "http"}]},
    )
    part.soon(
        "an unknown client does not pass as its balancer",
        lambda: [call(balancer).status, call(balancer, x_forwarded_for="unknown").status],
        [200, 403],
    )
    for networks in ([], ["10.0.0.0/33"], ["intranet"]):
        part.report.check(
            f"{networks} is refused",
            "AllowedClientNetworks" in refusal(agent, route(rule("/", AllowedClientNetworks=networks))),
            True,
        )


def tls(part):
    """Checks that one port terminates TLS for one host and passes TLS through for another."""
    check, files = (
        part.report.check,
        {name: certificate(part, name) for name in ("shop.example", "bank.pass.example", "partner.example")},
    )
    agent = start(part)
    own = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    own.load_cert_chain(*files["bank.pass.example"])
    echo(part, "bank", ADDRESS, 9002, own)
    agent.put("/config", {"Kind": "service-defaults", "Name": "bank", "Protocol": "tcp"})
    agent.service("bank", 9002, 21002)
    agent.put(
        "/config",
        {"Kind": "file-system-certificate", "Name": "shop"}
        | dict(zip(["Certificate", "PrivateKey"], files["shop.example"], strict=True)),
    )
    agent.put(
        "/config", {"Kind": "file-system-certificate", "Name": "partners", "Certificate": files["partner.example"][0]}
    )
    agent.put(
        "/config",
        {
            "Kind": "api-gateway",
            "Name": "edge",
            "FrontendTLS": {"Default": {"CACertificateRefs": [{"Name": "partners"}]}},
            "Listeners": [
                {"Name": "pass", "Port": 8443, "Protocol": "tls", "Hostname": "*.pass.example"},
                {"Name": "web", "Port": PORT, "Protocol": "http"},
                {
                    "Name": "shop",
                    "Port": 8443,
                    "Protocol": "http",
                    "Hostname": "shop.example",
                    "TLS": {"Certificates": [{"Kind": "file-system-certificate", "Name": "shop"}]},
                },
            ],
        },
    )
    agent.put(
        "/config",
        {
            "Kind": "tcp-route",
            "Name": "bank",
            "Parents": [{"Name": "edge"}],
            "Hostnames": ["bank.pass.example"],
            "Services": [{"Name": "bank"}],
        },
    )
    variables = {
        "x-client-cert": "%DOWNSTREAM_PEER_CERT%",
        "x-client-hash": "%DOWNSTREAM_PEER_FINGERPRINT_256%",
        "x-client": "%DOWNSTREAM_PEER_DNS_SAN%",
    }
    apply(part, agent, rule("/", Headers=[{"Set": variables}]))

    def connect(name, trusted):
        context = ssl.create_default_context(cafile=files[trusted][0])
        context.load_cert_chain(*files["partner.example"])
        return context.wrap_socket(socket.create_connection((ADDRESS, 8443), 5), server_hostname=name)

    def handshake_failure(name, trusted):
        try:
            connect(name, trusted).close()
        except (ssl.SSLEOFError, ConnectionResetError):
            return "closed"
        except OSError as error:
            return repr(error)
        return None

    def call(name, trusted, **headers):
        connection = http.client.HTTPConnection(name, timeout=5)
        try:
            connection.sock = connect(name, trusted)
        except OSError:
            return None
        return send_on(connection, **headers)

    part.soon(
        "the client gets the application's own certificate",
        lambda: (answer := call("bank.pass.example", "bank.pass.example")) and seen(answer, "name"),
        ["bank"],
    )
    check("a name without a route is closed", handshake_failure("other.pass.example", "bank.pass.example"), "closed")
    check(
        "its host is not served on another connection",
        call("shop.example", "shop.example", host="bank.pass.example").status,
        421,
    )
    pem = (part.folder / "partner.example.crt").read_text()
    sent, digest, name = seen(call("shop.example", "shop.example", x_client="forged"), *variables)
    check(
        "the application gets the client's certificate",
        [urllib.parse.unquote(sent), digest, name],
        [pem, hashlib.sha256(ssl.PEM_cert_to_DER_cert(pem)).hexdigest(), "partner.example"],
    )
    check("a client without one cannot forge it", seen(get("/", x_client="forged"), "x-client"), [None])
    serve(
        part,
        "127.0.0.1",
        9100,
        lambda request: (
            200,
            {"x-seen": str(request.headers.get_all("x-weft-principal")) + str(request.headers.get_all("x-client"))},
            b"",
        ),
    )
    guard = {
        "Target": {"URI": "localhost:9100"},
        "AuthorizationRequest": {"AllowedHeaders": [{"Prefix": "x-"}]},
        "AuthorizationResponse": {"AllowedUpstreamHeaders": [{"Exact": "x-seen"}]},
    }
    apply(part, agent, rule("/", Headers=[{"Set": variables}], ExtAuthz={"HttpService": guard}))
    forged = {"x_client": "forged", "x_weft_principal": "forged"}
    check(
        "an authorization service learns the verified name, and no other",
        [seen(answer, "x-seen") for answer in (call("shop.example", "shop.example", **forged), get("/", **forged))],
        [["['partner.example']" * 2], ["NoneNone"]],
    )


PAGE = """<body><script>
const attempt = (path, options) => fetch("http://%s:%d" + path, options).then(answer => answer.status, () => "blocked");
const put = authorization => ({method: "PUT", credentials: "include", headers: {authorization, "content-type": "application/json"}});
Promise.all([attempt("/orders", put("%s")), attempt("/orders", put("Bearer wrong")), attempt("/gone"), attempt("/closed")])
  .then(results => document.body.textContent = "results: " + results.join(" "));
</script>"""


def browser(part):
    """Tests CORS with Chromium, which calls the gateway from pages of two other origins."""
    agent = start(part)
    token = token_issuer(part, agent)
    cors = {
        "AllowOrigins": [f"http://{ADDRESS}:7001"],
        "AllowMethods": ["PUT"],
        "AllowHeaders": ["authorization", "content-type"],
        "AllowCredentials": True,
    }
    orders = rule("/orders", CORS=cors, JWT={"Providers": [{"Name": "corp"}]})
    orders["Matches"][0]["Method"] = "PUT"
    apply(part, agent, orders, rule("/gone", [{"Name": "gone"}], CORS=cors), rule("/closed"))
    page = (PAGE % (ADDRESS, PORT, token("ann"))).encode()
    for port, expected in [(7001, "200 401 503 blocked"), (7002, "blocked blocked blocked blocked")]:
        serve(part, ADDRESS, port, lambda _: (200, {"content-type": "text/html"}, page))
        shown = subprocess.run(
            [
                "chromium",
                "--headless",
                "--no-sandbox",
                "--disable-gpu",
                f"--user-data-dir={part.folder / 'browser'}",
                "--virtual-time-budget=20000",
                "--dump-dom",
                f"http://{ADDRESS}:{port}/",
            ],
            capture_output=True,
            text=True,
            timeout=120,
            check=False,
        ).stdout
        part.report.check(f"a page at port {port}", shown.partition("results: ")[2].partition("<")[0], expected)
    wide = route(rule("/", CORS=cors | {"AllowOrigins": ["*"]}))
    part.report.check("any origin with credentials is refused", "any web site" in refusal(agent, wide), True)
