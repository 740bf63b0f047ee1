"""Tests NTLM, which authenticates a connection rather than a request. curl is the client, pyspnego the server."""

import base64
import os
import ssl
import subprocess

from ..clients.mesh_requests import library
from ..clients.mesh_xds import rejected, sidecar
from .authorization import extension, over_http
from .filters import ADDRESS, PORT, apply, rule, start
from .tools import certificate, echo, gateway, own_process, reason, send, serve

PATH = "/account"
# Only the first of the three requests on a connection has credentials.
LOGGED_IN = ["ann by NTLM", "ann by connection", "ann by connection"]
# Number of unauthenticated requests after a login. Many are needed because each proxy thread has its own pool,
# and the kernel chooses the thread for a connection.
STRANGERS = 16
# What `visit` returns if the login works, and if it is refused.
WORKS = (LOGGED_IN, {401})
REFUSED = (["400 http.login_needs_tcp"] * 3, {401})


def spnego():
    return library("spnego", "pyspnego==0.13.0")


def accounts(part):
    """Returns a request handler with the user `ann`. Like IIS, it remembers the user of each connection."""
    users = part.folder / "ntlm-users"
    users.write_text("SHOP:ann:secret\n")
    os.environ["NTLM_USER_FILE"] = str(users)
    module = spnego()

    def respond(connection):
        scheme, _, token = connection.headers.get("authorization", "").partition(" ")
        if scheme == "NTLM":
            message = base64.b64decode(token)
            is_first_message = message[8] == 1
            if is_first_message:
                connection.login = module.server(protocol="ntlm", options=module.NegotiateOptions.use_ntlm)
            if hasattr(connection, "login") and (challenge := connection.login.step(message)):
                return 401, {"www-authenticate": f"NTLM {base64.b64encode(challenge).decode()}"}, b""
        if not (hasattr(connection, "login") and connection.login.complete):
            return 401, {"www-authenticate": "NTLM"}, b""
        user = connection.login.client_principal.removeprefix("SHOP\\")
        return 200, {"x-account": f"{user} by {scheme or 'connection'}"}, b""

    return respond


def log_in(url, *flags):
    """Makes three requests on one connection. Returns the account, or the status and reason ID, for each."""
    result = "%{stderr}%header{x-account}|%{http_code} %header{x-weft-reason}\\n"
    command = ["curl", "-s", "-m", "10", "--ntlm", "-u", "SHOP\\ann:secret", "-w", result, *flags, url, url, url]
    lines = subprocess.run(command, capture_output=True, text=True, check=False).stderr.splitlines()
    return [account or failure for account, failure in (line.split("|") for line in lines)]


def visit(address, port, path=PATH, host="shop"):
    """Logs in as `ann`, and returns those results and the statuses of later unauthenticated requests."""
    results = log_in(f"http://{address}:{port}{path}", "-H", f"Host: {host}")
    return results, {send(address, port, path, host=host).status for _ in range(STRANGERS)}


def windows_logins(part):
    """Tests NTLM logins in a cluster with ACLs and TLS. `paths` covers the other kinds of proxies and clusters."""
    files = certificate(part, "shop.example", is_authority=False)
    agent = start(part)
    for number in (1, 2):
        serve(part, ADDRESS, 9010 + number, accounts(part))
        agent.put(
            "/agent/service/register",
            {
                "ID": f"shop-{number}",
                "Name": "shop",
                "Port": 9010 + number,
                "Connect": {"SidecarService": {"Port": 21010 + number, "Proxy": {"LocalServiceAddress": ADDRESS}}},
            },
        )
    agent.put("/config", {"Kind": "service-resolver", "Name": "shop", "LoadBalancer": {"Policy": "round_robin"}})
    agent.service("web", 1, 21002, {"shop": 9101, "envoyed": 9102, "bank": 9104})
    own_process(part, agent, "web")
    part.soon("both instances are healthy", lambda: len(agent.get("/health/connect/shop?passing")), 2)
    part.soon("a login stays on one of two instances", lambda: [visit(ADDRESS, 9101) for _ in range(3)], [WORKS] * 3)
    at_gateway(part, agent, files)
    outside_the_mesh(part, agent, files)
    with_authorization(part, agent)
    with_tcp(part, agent)


def at_gateway(part, agent, files):
    agent.put(
        "/config", {"Kind": "file-system-certificate", "Name": "shop", "Certificate": files[0], "PrivateKey": files[1]}
    )
    agent.put(
        "/config",
        {
            "Kind": "api-gateway",
            "Name": "edge",
            "Listeners": [
                {"Name": "web", "Port": PORT, "Protocol": "http"},
                {
                    "Name": "secure",
                    "Port": 8443,
                    "Protocol": "http",
                    "Hostname": "shop.example",
                    "TLS": {"Certificates": [{"Kind": "file-system-certificate", "Name": "shop"}]},
                },
            ],
        },
    )
    apply(part, agent, rule(PATH, [{"Name": "shop"}]))
    part.soon("and through a gateway", lambda: visit(ADDRESS, PORT), WORKS)
    flags = ["--http2", "--cacert", files[0], "--resolve", f"shop.example:8443:{ADDRESS}"]
    part.soon(
        "a client that offers HTTP/2 logs in with HTTP/1.1",
        lambda: log_in(f"https://shop.example:8443{PATH}", *flags),
        LOGGED_IN,
    )


def outside_the_mesh(part, agent, files):
    own = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    own.load_cert_chain(*files)
    for port in (9031, 9032):
        serve(part, ADDRESS, port, accounts(part), own)
        agent.put("/agent/service/register", {"ID": f"bank-{port}", "Name": "bank", "Address": ADDRESS, "Port": port})
    agent.put("/config", {"Kind": "service-resolver", "Name": "bank", "LoadBalancer": {"Policy": "round_robin"}})
    agent.put(
        "/config",
        {
            "Kind": "terminating-gateway",
            "Name": "out",
            "Services": [{"Name": "bank", "CAFile": files[0], "SNI": "shop.example"}],
        },
    )
    gateway(agent, "terminating", "out", 8444, "bank")
    part.soon(
        "a terminating gateway keeps a login on one of two instances with TLS",
        lambda: [visit(ADDRESS, 9104) for _ in range(3)],
        [WORKS] * 3,
    )


def with_authorization(part, agent):
    def guard(connection):
        connection.is_known = getattr(connection, "is_known", False) or "authorization" in connection.headers
        return 200 if connection.is_known else 403, {}, b""

    def calls(port):
        return [send(ADDRESS, port, **headers).status for headers in [{"authorization": "Negotiate ann"}] + [{}] * 6]

    serve(part, "127.0.0.1", 9020, guard)
    serve(part, ADDRESS, 9021, guard)
    agent.service("guard", 9021, 21021)
    for kind, target in [("a local port", {"URI": "127.0.0.1:9020"}), ("a service", {"Service": {"Name": "guard"}})]:
        apply(part, agent, rule("/", ExtAuthz=over_http(target)))
        part.soon(f"an authorization service at {kind} stays logged out", lambda: calls(PORT), [200] + [403] * 6)

    echo(part, "envoyed", ADDRESS, 9022)
    agent.service("envoyed", 9022, 21022, {"shop": 9103})
    agent.put("/config", extension("envoyed", over_http({"URI": "127.0.0.1:9020"})))
    sidecar(part, agent, "envoyed", 19001)
    part.soon("also behind Envoy, which gets no login", lambda: calls(9102), [400] + [403] * 6)
    logins = [
        {"authorization": "nTlM \xff"},
        {"authorization": "Basic x, Kerberos y"},
        {"proxy_authorization": "Negotiate"},
    ]
    part.soon(
        "Envoy refuses logins in any form",
        lambda: {reason(send(ADDRESS, 9103, **headers)) for headers in logins},
        {(400, "http.login_needs_tcp")},
    )
    part.report.check(
        "and passes other credentials on", reason(send(ADDRESS, 9103, authorization="Bearer NTLM")), (401, None)
    )
    part.report.check("Envoy has refused nothing of its configuration", rejected(agent), [])


def with_tcp(part, agent):
    agent.send("DELETE", "/config/service-resolver/shop")
    agent.put("/config", {"Kind": "service-defaults", "Name": "shop", "Protocol": "tcp"})
    part.soon("with the protocol tcp, the login works through Envoy too", lambda: visit(ADDRESS, 9103), WORKS)
