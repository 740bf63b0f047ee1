"""Long tests of gateways.

    python3 -m tests.python.long.edge WEFT [STEP...]   STEP: split, renewal, survival or egress; all by default

Needs openssl and, for `renewal`, Debian's pebble. Prints one line of measurements per step. If a step fails, its
logs are kept and the exit code is 1.
"""

import argparse
import asyncio
import base64
import collections
import contextlib
import itertools
import json
import os
import pathlib
import shutil
import ssl
import subprocess
import time

from ..harness import Program, Service, reach
from ..harness.applications import answers, read_head, request, send, start
from .steps import (
    CALL_SECONDS_MAX,
    ORDERS_PORT,
    UPSTREAMS_FROM,
    Load,
    new_cluster,
    run,
    running,
)

HOST, BANK_HOST = "api.shop.example", "api.bank.example"
# The gateway's name in its agent's DNS, which pebble uses to resolve it.
DNS_HOST = "edge.service.consul"
HTTP_PORT, HTTPS_PORT = 8080, 8443
# These differ from the gateway's ports, because the gateway may run on the same address.
APPLICATION_PORT, NEXT_PORT = 9001, 9002
PEBBLE_PORT, PEBBLE_ROOTS_PORT = 14000, 15000
# The second version of `orders` responds with a different status, which identifies the version that responded.
NEXT_STATUS = 201
CONNECTIONS = 16
# Under load, every fourth request opens a new connection.
REQUESTS_PER_NEW_CONNECTION = 4


class WebClient:
    """An HTTP client outside the mesh that reuses its connections to a gateway."""

    def __init__(self, address, port, host=HOST, **roots):
        """`roots` is `cafile` or `cadata` with the trusted certificates. Without it, the client uses plain HTTP."""
        self.address, self.port, self.host = address, port, host
        self.tls = ssl.create_default_context(**roots) if roots else None
        self.idle = collections.deque()
        self.certificates = set()

    async def get(self, path="/", headers=None, is_new=False):
        """Returns the status, headers and body of a response. `is_new` uses a new connection for this request."""
        reader, writer = await self.connect() if is_new else await self.take()
        is_kept = False
        try:
            writer.write(request(f"GET {path}", headers or {}, self.host))
            head = (await read_head(reader)).decode()
            if not head:
                raise EOFError("the connection was closed before the response")
            status, *lines = head.strip().split("\r\n")
            fields = {name.lower(): value for name, value in (line.split(": ", 1) for line in lines)}
            body = await reader.readexactly(int(fields.get("content-length", 0)))
            is_kept = not is_new and fields.get("connection") != "close" and "transfer-encoding" not in fields
            return int(status.split(" ")[1]), fields, body.decode()
        finally:
            if is_kept:
                self.idle.append((reader, writer))
            else:
                writer.close()

    async def take(self):
        while self.idle:
            reader, writer = self.idle.popleft()
            if not reader.at_eof():
                return reader, writer
            writer.close()
        return await self.connect()

    async def connect(self):
        name = self.host if self.tls else None
        reader, writer = await asyncio.open_connection(self.address, self.port, ssl=self.tls, server_hostname=name)
        if self.tls:
            self.certificates.add(writer.get_extra_info("ssl_object").getpeercert(binary_form=True))
        return reader, writer

    async def status(self, path="/", headers=None, is_new=False):
        """Returns the response status, or a description if the gateway or the connection reports an error."""
        try:
            async with asyncio.timeout(CALL_SECONDS_MAX):
                status, fields, _ = await self.get(path, headers, is_new)
        except (OSError, EOFError, ValueError) as error:
            return f"{type(error).__name__}: {error}"
        reason = fields.get("x-weft-reason")
        return f"{status} {reason}" if reason else status

    def close(self):
        for _, writer in self.idle:
            writer.close()


class WebLoad(Load):
    """Sends requests through a `WebClient` at a fixed rate, or more slowly if the machine cannot keep up."""

    def __init__(self, client, rate):
        super().__init__([client], rate)
        self.numbers, self.has_ended = itertools.count(), False
        self.began, self.seconds = time.monotonic(), 0.0

    async def __aexit__(self, *details):
        # Wait for the requests in flight, so that they are counted too.
        self.has_ended = True
        await asyncio.gather(*self.requests)
        self.seconds = time.monotonic() - self.began
        self.targets[0].close()
        await super().__aexit__(*details)

    async def send(self, client):
        return await client.status(is_new=next(self.numbers) % REQUESTS_PER_NEW_CONNECTION == 0)

    async def send_all(self):
        self.began, turns = time.monotonic(), itertools.count()
        self.requests = {asyncio.create_task(self.work(turns)) for _ in range(CONNECTIONS)}

    async def work(self, turns):
        while not self.has_ended:
            await asyncio.sleep(self.began + next(turns) / self.rate - time.monotonic())
            await self.measure(self.targets[0])

    async def pause(self, seconds, event):
        """Waits after an event, then raises an error that names the event if any request has failed."""
        await asyncio.sleep(seconds)
        try:
            self.figures()
        except RuntimeError as error:
            raise RuntimeError(f"{event}: {error}") from error

    def summary(self):
        return f"{self.figures()}, {self.statuses.total() / self.seconds:.0f} requests/s"


def define_gateway(agent, kind="api-gateway", name="edge"):
    return {"name": name, "kind": kind, "address": agent.address, "port": HTTPS_PORT}


def allow(source, *services):
    """Yields the config entries that allow `source` to call `services` over HTTP."""
    for name in services:
        yield {"Kind": "service-defaults", "Name": name, "Protocol": "http"}
        yield {"Kind": "service-intentions", "Name": name, "Sources": [{"Name": source, "Action": "allow"}]}


def listeners(certificate):
    """Returns the config entry of the gateway `edge`, with an HTTPS port and an HTTP port that redirects to it."""
    tls = {"Certificates": [certificate]}
    ports = [
        {"Name": "web", "Port": HTTP_PORT, "Protocol": "http"},
        {"Name": "tls", "Port": HTTPS_PORT, "Protocol": "http", "TLS": tls},
    ]
    return {"Kind": "api-gateway", "Name": "edge", "Meta": {"weft-https-redirect": "true"}, "Listeners": ports}


def route(host, services, **rule):
    """Returns a route for all requests to `host`. `services` maps service names to weights."""
    rule["Services"] = [{"Name": name, "Weight": weight} for name, weight in services.items()]
    parents = [{"Name": "edge", "SectionName": "tls"}]
    return {"Kind": "http-route", "Name": "orders", "Hostnames": [host], "Parents": parents, "Rules": [rule]}


async def write(agent, *entries):
    for entry in entries:
        await agent.put("/config", entry)


async def make_certificate(agent, *options):
    """Creates a CA and a certificate, and returns the paths of the certificate, its key and the CA."""
    create = " ".join(["weft tls cert create -server -domain=shop", *options])
    code, output = await agent.run(f"cd {agent.folder} && weft tls ca create -domain=shop && {create}")
    if code:
        raise RuntimeError(f"no certificate: {output}")
    names = ("dc1-server-shop-0.pem", "dc1-server-shop-0-key.pem", "shop-agent-ca.pem")
    return [str(agent.folder / name) for name in names]


class TokenIssuer:
    """Signs JSON Web Tokens."""

    NAME = "https://issuer.example"

    def __init__(self, folder):
        self.key = folder / "issuer.pem"
        self.openssl("genrsa", "-out", self.key, "2048")

    def openssl(self, *arguments, data=b""):
        return subprocess.run(["openssl", *arguments], input=data, capture_output=True, check=True).stdout

    def provider(self):
        modulus = self.openssl("rsa", "-in", self.key, "-noout", "-modulus").decode().strip().removeprefix("Modulus=")
        key = {"kty": "RSA", "alg": "RS256", "kid": "1", "n": encoded(bytes.fromhex(modulus)), "e": "AQAB"}
        keys = base64.b64encode(json.dumps({"keys": [key]}).encode()).decode()
        provider = {"Kind": "jwt-provider", "Name": "corp", "Issuer": self.NAME, "Audiences": ["shop"]}
        return provider | {"JSONWebKeySet": {"Local": {"JWKS": keys}}}

    def authorize(self, role):
        """Returns an Authorization header with a token for the given role."""
        claims = {"iss": self.NAME, "aud": "shop", "role": role, "exp": int(time.time()) + 3600}
        parts = [{"alg": "RS256", "typ": "JWT", "kid": "1"}, claims]
        signed = ".".join(encoded(json.dumps(part).encode()) for part in parts)
        signature = self.openssl("dgst", "-sha256", "-sign", self.key, data=signed.encode())
        return {"Authorization": f"Bearer {signed}.{encoded(signature)}"}


def encoded(data):
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


async def split(folder, options):
    """Checks that a gateway with TLS, an HTTPS redirect and JWT validation splits requests between two services."""
    cluster = new_cluster(folder, "split", 7, ["s1"])
    agent = cluster.agents["s1"]
    ports = {"orders": APPLICATION_PORT, "orders-next": NEXT_PORT}
    cluster.services[agent] = [Service(name).define(agent.address, port) for name, port in ports.items()]
    cluster.services[agent].append(define_gateway(agent))
    certificate, key, roots = await make_certificate(agent, f"-additional-dnsname={HOST}")
    issuer = TokenIssuer(folder)
    buyers = {"Providers": [{"Name": "corp", "VerifyClaims": [{"Path": ["role"], "Value": "buyer"}]}]}
    async with (
        running(cluster),
        await start(answers(), agent.address, APPLICATION_PORT),
        await start(answers(NEXT_STATUS), agent.address, NEXT_PORT),
    ):
        await write(
            agent,
            *allow("edge", *ports),
            issuer.provider(),
            {"Kind": "file-system-certificate", "Name": "shop", "Certificate": certificate, "PrivateKey": key},
            listeners({"Kind": "file-system-certificate", "Name": "shop"}),
            route(HOST, {"orders": 90, "orders-next": 10}, Filters={"JWT": buyers}),
        )
        client, buyer = WebClient(agent.address, HTTPS_PORT, cafile=roots), issuer.authorize("buyer")
        for status in (200, NEXT_STATUS):
            await reach(f"response {status}", lambda: client.status(headers=buyer), lambda found, s=status: found == s)
        statuses = await send_requests(client, options.requests, buyer)
        share = 100 * statuses[NEXT_STATUS] / options.requests
        text = f"{options.requests} requests, {share:.2f} % to the service with 10 %"
        if set(statuses) != {200, NEXT_STATUS} or abs(share - 10) > 1:
            raise RuntimeError(f"{text}; statuses: {dict(statuses)}")
        plain = WebClient(agent.address, HTTP_PORT)
        expected = {"redirect": 308, "no token": "401 jwt.missing", "wrong claim": "403 jwt.claims"}
        found = {
            "redirect": (await plain.get())[0],
            "no token": await client.status(),
            "wrong claim": await client.status(headers=issuer.authorize("guest")),
        }
        client.close()
        plain.close()
        if found != expected:
            raise RuntimeError(f"{text}; {found} instead of {expected}")
        return f"{text}; {', '.join(f'{name}: {status}' for name, status in found.items())}"


async def send_requests(client, count, headers):
    """Sends requests as fast as possible, and returns the count of each status."""
    statuses, turns = collections.Counter(), iter(range(count))

    async def work():
        for _ in turns:
            statuses[await client.status(headers=headers)] += 1

    await asyncio.gather(*[work() for _ in range(CONNECTIONS)])
    return statuses


async def renewal(folder, options):
    """Obtains a certificate from pebble, and renews it under load."""
    cluster = new_cluster(folder, "renewal", 8, ["s1"])
    agent = cluster.agents["s1"]
    cluster.services[agent] = [Service("orders").define(agent.address, APPLICATION_PORT), define_gateway(agent)]
    certificate, key, roots = await make_certificate(agent, f"-additional-ipaddress={agent.address}")
    async with running(cluster), await start(answers(), agent.address, APPLICATION_PORT):
        with pebble(agent, certificate, key):
            await write(
                agent,
                *allow("edge", "orders"),
                listeners({"Kind": "acme-certificate", "Name": "shop"}),
                route(DNS_HOST, {"orders": 1}),
                {
                    "Kind": "acme-certificate",
                    "Name": "shop",
                    "Hostnames": [DNS_HOST],
                    "Directory": f"https://{agent.address}:{PEBBLE_PORT}/dir",
                    "DirectoryCA": pathlib.Path(roots).read_text(),
                },
            )
            authority = WebClient(agent.address, PEBBLE_ROOTS_PORT, agent.address, cafile=roots)
            await reach("root of pebble", lambda: authority.status("/roots/0"), lambda status: status == 200)
            _, _, issued_by = await authority.get("/roots/0")
            authority.close()
            client = WebClient(agent.address, HTTPS_PORT, DNS_HOST, cadata=issued_by)
            async with WebLoad(client, options.renewal_rate) as load:
                for number in range(options.renewals):
                    await load.pause(options.pause, f"certificate {number + 1}")
                    await renew(agent, client)
                await load.pause(options.pause, "last certificate")
            return f"{len(client.certificates) - 1} renewals; {load.summary()}"


async def renew(agent, client):
    """Renews the certificate, and waits until the client has received the new one."""
    known = len(client.certificates)
    code, output = await agent.run("weft acme renew shop")
    if code:
        raise RuntimeError(f"weft acme renew: {output}")

    async def is_replaced():
        return len(client.certificates) > known

    await reach("new certificate", is_replaced)


def pebble(agent, certificate, key):
    """Starts pebble, the test CA of Let's Encrypt, on the agent's address and with the agent as its DNS server."""
    settings = {
        "listenAddress": f"{agent.address}:{PEBBLE_PORT}",
        "managementListenAddress": f"{agent.address}:{PEBBLE_ROOTS_PORT}",
        "certificate": certificate,
        "privateKey": key,
        "httpPort": HTTP_PORT,
        "tlsPort": HTTPS_PORT,
    }
    file = agent.folder / "pebble.json"
    file.write_text(json.dumps({"pebble": settings}))
    command = ["pebble", "-config", file, "-dnsserver", f"{agent.address}:8600"]
    return Program(command, agent.folder / "pebble.log", env=os.environ | {"PEBBLE_VA_NOSLEEP": "1"})


async def survival(folder, options):
    """Kills and restarts the gateway's agent, the leader and all servers under load, then upgrades the binary."""
    # Agents must not leave the cluster when they are restarted.
    settings = {"proxy": {"in_process": False}, "leave_on_terminate": False}
    cluster = new_cluster(folder, "survival", 9, ["s1", "s2", "s3", "apps", "edge"], **settings)
    apps, edge = cluster.agents["apps"], cluster.agents["edge"]
    cluster.services[apps] = [Service("orders").define(apps.address, APPLICATION_PORT)]
    cluster.services[edge] = [define_gateway(edge)]
    certificate, key, roots = await make_certificate(edge, f"-additional-dnsname={HOST}")
    async with ending_proxies(cluster), running(cluster), await start(answers(), apps.address, APPLICATION_PORT):
        await write(
            apps,
            *allow("edge", "orders"),
            {"Kind": "file-system-certificate", "Name": "shop", "Certificate": certificate, "PrivateKey": key},
            listeners({"Kind": "file-system-certificate", "Name": "shop"}),
            route(HOST, {"orders": 1}),
        )
        async with WebLoad(WebClient(edge.address, HTTPS_PORT, cafile=roots), options.rate) as load:
            await load.pause(options.pause, "before the first event")
            process = await proxy_process(edge)
            edge.kill()
            await load.pause(options.pause, "agent of the gateway killed")
            leader = await reach("leader", cluster.leader)
            leader.kill()
            await load.pause(options.pause, "leader killed")
            for server in cluster.servers:
                server.kill()
            await load.pause(options.pause, "all servers killed")
            for agent in [*cluster.servers, edge]:
                cluster.start(agent)
            await reach("complete cluster", cluster.is_complete)
            await load.pause(options.pause, "all agents returned")
            if await proxy_process(edge) != process:
                raise RuntimeError("the proxy process of the gateway was replaced")
            replace_program(folder)
            for agent in (edge, apps):
                await upgrade(cluster, agent)
                await load.pause(options.pause, f"{agent.node} upgraded")
        return f"agent, leader and servers killed, proxies of gateway and service upgraded; {load.summary()}"


@contextlib.asynccontextmanager
async def ending_proxies(cluster):
    """Stops the proxy processes after the block. They outlive their agents, but exit when their data is removed."""
    try:
        yield
    finally:
        for agent in cluster.agents.values():
            shutil.rmtree(agent.data_dir, ignore_errors=True)


async def proxy_process(agent):
    """Returns the ID of the process that runs an agent's proxies."""

    async def find():
        proxies = await agent.get("/agent/connect/proxies")
        return proxies and (proxies[0].get("Process") or {}).get("PID")

    return await reach(f"proxy process of {agent.node}", find)


def replace_program(folder):
    """Replaces the binary with a copy, which weft treats as a different build."""
    program, copy = folder / "weft", folder / "weft-new"
    shutil.copy(program.resolve(), copy)
    copy.replace(program)


async def upgrade(cluster, agent):
    """Restarts an agent, and waits until a process of the new binary has taken over its proxies."""
    before = await proxy_process(agent)
    agent.process.terminate()
    await asyncio.to_thread(agent.process.wait)
    cluster.start(agent)
    await reach("newer proxy process", lambda: proxy_process(agent), lambda process: process != before)


async def egress(folder, _options):
    """Checks that an intention allows only one of two services to call an external TLS service."""
    cluster = new_cluster(folder, "egress", 10, ["s1", "apps"])
    server, apps = cluster.agents.values()
    cluster.services[server] = [define_gateway(server, "terminating-gateway", "out")]
    cluster.linked["out"] = ["bank"]
    ports = {"web": UPSTREAMS_FROM, "batch": UPSTREAMS_FROM + 1}
    for number, (name, port) in enumerate(ports.items()):
        upstream = Service("bank").define_upstream(apps.address, port)
        sidecar = {"connect": {"sidecar_service": {"proxy": {"upstreams": [upstream]}}}}
        cluster.services[apps].append(Service(name, definition=sidecar).define(apps.address, APPLICATION_PORT + number))
    certificate, key, roots = await make_certificate(server, f"-additional-dnsname={BANK_HOST}")
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    tls.load_cert_chain(certificate, key)
    async with running(cluster), await start(answers(), server.address, ORDERS_PORT, tls):
        bank = {"Service": "bank", "Port": ORDERS_PORT}
        outside = {"Node": "bank", "Address": server.address, "NodeMeta": {"external-node": "true"}, "Service": bank}
        await server.put("/catalog/register", outside)
        link = {"Name": "bank", "CAFile": roots, "SNI": BANK_HOST}
        await write(server, *allow("web", "bank"), {"Kind": "terminating-gateway", "Name": "out", "Services": [link]})

        async def call(name):
            return await send(apps.address, ports[name], request("GET /", {}), CALL_SECONDS_MAX)

        await reach("allowed call", lambda: call("web"), lambda status: status == 200)
        # Until the caller's proxy has discovered the gateway, calls get no response or status 503.
        denied = await reach("denied call", lambda: call("batch"), lambda status: status not in (0, 503))
        if denied != 403:
            raise RuntimeError(f"the denied call has status {denied}")
        return "the allowed call has status 200, the denied one 403"


STEPS = {step.__name__: step for step in (split, renewal, survival, egress)}


def parse():
    parser = argparse.ArgumentParser(description="Long tests of gateways.")
    parser.add_argument("weft", type=pathlib.Path, help="the program")
    parser.add_argument("steps", nargs="*", metavar="STEP", help=f"{', '.join(STEPS)}; all by default")
    parser.add_argument("--requests", type=int, default=20_000, help="number of requests that are divided")
    parser.add_argument("--renewals", type=int, default=3, help="number of renewals")
    parser.add_argument("--renewal-rate", type=float, default=500, help="requests per second during renewals")
    parser.add_argument("--rate", type=float, default=100, help="requests per second in `survival`")
    parser.add_argument("--pause", type=float, default=5, help="seconds between two events")
    options = parser.parse_args()
    if unknown := set(options.steps) - set(STEPS):
        parser.error(f"unknown steps: {', '.join(sorted(unknown))}")
    return options


if __name__ == "__main__":
    run(STEPS, parse())
