"""Runs a real Vault, and a mesh in which one service calls another continuously."""

import collections
import contextlib
import http.client
import http.server
import json
import os
import pathlib
import signal
import ssl
import subprocess
import threading
import time
from collections.abc import Iterator
from typing import Any

from ..harness import Agent, Cluster, Program, Report, Service, ask, last_result, until

COMMAND_SECONDS_MAX = 60
APPLICATION_PORT, UPSTREAM_PORT = 9001, 9101
CALL_INTERVAL = 0.05
END = "-----END CERTIFICATE-----\n"


class Part:
    """The folder, programs and results of one part of the test."""

    def __init__(self, folder: pathlib.Path, report: Report, stack: contextlib.ExitStack) -> None:
        self.folder, self.check, self.stack = folder, report.check, stack
        # Credentials, and the outputs that must not contain them.
        self.secrets: list[str] = []
        self.outputs: list[str] = []

    def secret(self, text: str) -> str:
        self.secrets.append(text)
        return text

    def file(self, name: str, text: str) -> str:
        path = self.folder / name
        path.touch(mode=0o600)
        path.write_text(text)
        return str(path)

    def openssl(self, arguments: str, data: bytes = b"") -> bytes:
        command = ["openssl", *arguments.split()]
        return subprocess.run(
            command,
            input=data,
            cwd=self.folder,
            capture_output=True,
            check=True,
            timeout=COMMAND_SECONDS_MAX,
        ).stdout

    def certificate(self, name: str, options: str) -> tuple[str, str]:
        """Creates a self-signed certificate, and returns the paths of the certificate and its key."""
        self.openssl(f"req -x509 -nodes -days 900 -subj /CN={name} -keyout {name}.key -out {name}.pem {options}")
        return str(self.folder / f"{name}.pem"), str(self.folder / f"{name}.key")

    def weft(self, agent: Agent, *arguments: str) -> tuple[int, str]:
        """Runs a weft command with the operator's token, and returns its exit code and output."""
        environment = agent.environment | {
            "WEFT_HTTP_ADDR": f"{agent.address}:8500",
            "WEFT_HTTP_TOKEN": agent.api.token,
        }
        command = [agent.executable, *arguments]
        done = subprocess.run(
            command,
            env=environment,
            capture_output=True,
            text=True,
            check=False,
            timeout=COMMAND_SECONDS_MAX,
        )
        self.outputs.append(done.stdout + done.stderr)
        return done.returncode, self.outputs[-1]

    def serve(self, address: str, port: int, answer: object) -> None:
        """Starts a server that responds to every request with `answer` as JSON."""

        class Handler(http.server.BaseHTTPRequestHandler):
            def respond(self) -> None:
                self.rfile.read(int(self.headers.get("Content-Length", 0)))
                body = json.dumps(answer).encode()
                self.send_response(200)
                self.send_header("Content-Length", str(len(body)))
                self.end_headers()
                self.wfile.write(body)

            do_GET = do_POST = respond

            def log_message(self, *_: object) -> None:
                pass

        server = self.stack.enter_context(http.server.ThreadingHTTPServer((address, port), Handler))
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.stack.callback(server.shutdown)

    def check_secrecy(self) -> None:
        """Checks that no credential appears in command outputs, agent logs or data directories."""
        agents = [log for log in self.folder.glob("*-dc?.log")]
        files = agents + [file for log in agents for file in log.with_suffix("").rglob("*") if file.is_file()]
        places = {"an output": "".join(self.outputs).encode()}
        for file in files:
            with contextlib.suppress(FileNotFoundError):
                places[str(file)] = file.read_bytes()
        found = [
            place for place, content in places.items() if any(secret.encode() in content for secret in self.secrets)
        ]
        self.check("no response, log or data file has a credential", found, [])


class Vault:
    """An initialized and unsealed Vault. It uses file storage unless `storage` is given."""

    def __init__(
        self,
        part: Part,
        storage: dict[str, Any] | None = None,
        port: int = 8200,
        tls: bool = False,
        first: Any = None,
    ) -> None:
        """Starts Vault. `first` is another Vault that has already initialized the same storage, if any."""
        self.part, self.port, self.context = part, port, None
        self.address = f"{'https' if tls else 'http'}://127.0.0.1:{port}"
        listener: dict[str, Any] = {
            "address": f"127.0.0.1:{port}",
            "tls_disable": not tls,
        }
        if tls:
            options = "-newkey rsa:2048 -addext subjectAltName=IP:127.0.0.1,DNS:vault.example -addext basicConstraints=CA:FALSE"
            self.ca_file, key = part.certificate("vault", options)
            listener |= {"tls_cert_file": self.ca_file, "tls_key_file": key}
            self.context = ssl.create_default_context(cafile=self.ca_file)
        storage = storage or {"file": {"path": str(part.folder / "vault")}}
        settings = {
            "storage": storage,
            "listener": {"tcp": listener},
            "api_addr": self.address,
            "disable_mlock": True,
        }
        self.settings = part.file(f"vault-{port}.json", json.dumps(settings))
        self.key, self.root_token = (first.key, first.root_token) if first else ("", "")
        self.start()

    def start(self) -> None:
        environment = {"PATH": os.environ["PATH"], "HOME": str(self.part.folder)}
        program = Program(
            ["vault", "server", f"-config={self.settings}"],
            self.part.folder / f"vault-{self.port}.log",
            env=environment,
        )
        self.program = self.part.stack.enter_context(program)
        until(lambda: self.send("GET", "sys/seal-status")[0], 200)
        if not self.key:
            created = self.write("sys/init", secret_shares=1, secret_threshold=1)
            self.key, self.root_token = created["keys"][0], created["root_token"]
        self.unseal()

    def unseal(self) -> None:
        self.write("sys/unseal", key=self.key)
        until(lambda: self.send("GET", "sys/health?standbyok=true")[0], 200)
        until(lambda: self.send("GET", "sys/mounts")[0], 200)

    def send(self, method: str, path: str, body: object = None) -> tuple[int, str]:
        """Returns the status and body of the response, or 0 and the error message if the request fails."""
        options = {"context": self.context} if self.context else {}
        kind = http.client.HTTPSConnection if self.context else http.client.HTTPConnection
        with contextlib.closing(kind("127.0.0.1", self.port, timeout=COMMAND_SECONDS_MAX, **options)) as connection:
            try:
                connection.request(
                    method,
                    f"/v1/{path}",
                    body and json.dumps(body),
                    {"X-Vault-Token": self.root_token},
                )
                response = connection.getresponse()
                return response.status, response.read().decode()
            except OSError as error:
                return 0, str(error)

    def require(self, method: str, path: str, body: object = None) -> str:
        status, text = self.send(method, path, body)
        if status not in (200, 204):
            raise RuntimeError(f"Vault: {method} {path}: {status} {text}")
        return text

    def write(self, path: str, /, **body: object) -> Any:
        return json.loads(self.require("POST", path, body or None) or "{}")

    def read(self, path: str) -> Any:
        return json.loads(self.require("GET", path))["data"]

    def policy(self, name: str, paths: dict[str, str]) -> None:
        rules = {path: {"capabilities": capabilities.split()} for path, capabilities in paths.items()}
        self.write(f"sys/policies/acl/{name}", policy=json.dumps({"path": rules}))

    def token(self, *policies: str, **options: object) -> str:
        return self.part.secret(self.write("auth/token/create", policies=policies, **options)["auth"]["client_token"])

    def root(self, mount: str = "root") -> str:
        return self.require("GET", f"{mount}/ca/pem")

    def ca_config(self, **changes: object) -> dict[str, Any]:
        return {
            "Address": self.address,
            "RootPKIPath": "root",
            "IntermediatePKIPath": "inter",
        } | changes

    @contextlib.contextmanager
    def sealed(self) -> Iterator[None]:
        self.write("sys/seal")
        yield
        self.unseal()

    @contextlib.contextmanager
    def stopped(self) -> Iterator[None]:
        self.program.process.send_signal(signal.SIGSTOP)
        yield
        self.program.process.send_signal(signal.SIGCONT)

    @contextlib.contextmanager
    def gone(self) -> Iterator[None]:
        self.program.kill()
        yield
        self.start()


class Mesh:
    """A cluster with the production profile, in which `shop` continuously calls `orders` on another client agent."""

    def __init__(self, part: Part, servers: int = 1, **settings: Any) -> None:
        addresses = {f"s{number}": f"127.0.54.{number}" for number in range(1, servers + 1)} | {
            "a": "127.0.54.11",
            "b": "127.0.54.12",
        }
        self.part, self.cluster = (
            part,
            part.stack.enter_context(Cluster(part.folder, "dc1", addresses, **settings)),
        )
        self.caller, self.called = self.cluster.agents["a"], self.cluster.agents["b"]
        self.api, self.leaves, self.calls = (
            self.caller.api,
            0,
            collections.Counter[str](),
        )
        orders = Service("orders")
        upstreams = [orders.define_upstream(self.caller.address, UPSTREAM_PORT)]
        shop = Service(
            "shop",
            definition={"connect": {"sidecar_service": {"proxy": {"upstreams": upstreams}}}},
        )
        self.cluster.services[self.caller] = [shop.define(self.caller.address, APPLICATION_PORT)]
        self.cluster.services[self.called] = [orders.define(self.called.address, APPLICATION_PORT)]
        part.serve(self.called.address, APPLICATION_PORT, "yes")
        self.cluster.start_all()
        self.api.put(
            "/config",
            {
                "Kind": "service-intentions",
                "Name": "orders",
                "Sources": [{"Name": "shop", "Action": "allow"}],
            },
        )
        until(self.call, "ok")
        self.ended = threading.Event()
        thread = threading.Thread(target=self.keep_calling)
        thread.start()
        part.stack.callback(thread.join)
        part.stack.callback(self.ended.set)

    def call(self) -> str:
        return (
            "ok"
            if ask(f"http://{self.caller.address}:{UPSTREAM_PORT}/") == '"yes"'
            else f"failed at {time.strftime('%T')}"
        )

    def keep_calling(self) -> None:
        while not self.ended.wait(CALL_INTERVAL):
            self.calls[self.call()] += 1

    def check_calls(self, when: str) -> None:
        """Waits for 10 more calls, and checks that no call has failed since the previous check."""
        wanted = self.calls.total() + 10
        until(lambda: self.calls.total() >= wanted)
        calls, self.calls = self.calls, collections.Counter()
        self.part.check(f"{when}: no call fails", dict(calls), {"ok": max(calls["ok"], 10)})

    def set_config(self, provider: str, config: dict[str, Any], **options: object) -> str:
        """Runs `weft connect ca set-config`. Returns its output if it fails, and an empty string otherwise."""
        file = self.part.file("ca.json", json.dumps({"Provider": provider, "Config": config} | options))
        code, output = self.part.weft(self.caller, "connect", "ca", "set-config", f"-config-file={file}")
        return output if code else ""

    def use(self, when: str, provider: str, config: dict[str, Any]) -> None:
        self.part.check(f"{when}: the settings are accepted", self.set_config(provider, config), "")
        self.part.weft(self.caller, "connect", "ca", "get-config")
        self.part.weft(self.caller, "ca", "status", "-o", "json")

    def status(self) -> dict[str, Any]:
        status = self.api.try_get("/operator/ca/provider") or {}
        self.part.outputs.append(json.dumps(status))
        return status

    def active_root(self) -> str:
        return next(root["RootCert"] for root in self.api.get("/connect/ca/roots")["Roots"] if root["Active"])

    def new_leaf(self, agent: Agent | None = None) -> str:
        """Requests a certificate for a new service name. Returns the certificate, or the reason ID of the refusal."""
        self.leaves += 1
        return leaf(self.part, agent or self.caller, f"new-{self.leaves}")

    def check_signs(self, when: str, root: str) -> None:
        chain = last_result(self.new_leaf, lambda chain: leads_to(self.part, chain, root))
        self.part.check(
            f"{when}: a new certificate leads to the root",
            leads_to(self.part, chain, root) or chain,
            True,
        )

    def check_moved(self, when: str, root: str) -> None:
        """Checks that both proxies get certificates that chain to `root`, and that no call fails meanwhile."""
        leaves = [(self.caller, "shop"), (self.called, "orders")]
        moved = last_result(
            lambda: all(leads_to(self.part, leaf(self.part, agent, name), root) for agent, name in leaves)
        )
        self.part.check(f"{when}: the certificates of both proxies lead to the root", moved, True)
        self.check_calls(when)

    def leader(self) -> Agent | None:
        address = self.api.try_get("/status/leader")
        return next(
            (server for server in self.cluster.servers if address == f"{server.address}:8300"),
            None,
        )

    def replace_leader(self) -> None:
        """Kills the leader, and restarts it once another server has been elected."""
        before = until(self.leader)
        before.kill()
        self.part.check(
            "another server leads",
            last_result(lambda: self.leader() not in (None, before)),
            True,
        )
        self.cluster.start(before)
        before.wait_ready()


def leaf(part: Part, agent: Agent, service: str) -> str:
    """Returns a service's certificate chain, or the reason ID if the request is refused."""
    with contextlib.closing(http.client.HTTPConnection(agent.address, 8500, timeout=COMMAND_SECONDS_MAX)) as connection:
        connection.request(
            "GET",
            f"/v1/agent/connect/ca/leaf/{service}",
            headers={"X-Consul-Token": agent.api.token},
        )
        response = connection.getresponse()
        part.outputs.append(body := response.read().decode())
        return json.loads(body)["CertPEM"] if response.status == 200 else response.headers.get("X-Weft-Reason", body)


def leads_to(part: Part, chain: str, root: str) -> bool:
    """Returns whether `root` signed the certificate or its issuer. Cross-signed roots in the chain are ignored."""
    if END not in chain:
        return False
    first, second, *_ = [*(text + END for text in chain.split(END)[:-1]), ""]
    is_intermediate = second and b"pathlen:0" in part.openssl("x509 -noout -ext basicConstraints", second.encode())
    part.file("verified.pem", first + (second if is_intermediate else ""))
    part.file("trusted.pem", root)
    try:
        part.openssl("verify -no-CApath -no-CAstore -CAfile trusted.pem -untrusted verified.pem verified.pem")
    except subprocess.CalledProcessError:
        return False
    return True
