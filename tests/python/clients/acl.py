"""Tests third-party clients with restricted tokens against a default-deny server.

The clients are the Consul CLI, py-consul, the npm package consul and Prometheus.
Usage: acl.py WEFT CONSUL PROMETHEUS. Run it with a Python interpreter that has py-consul installed.
"""

import contextlib
import json
import os
import pathlib
import subprocess
import sys
import tempfile
import time

import consul

from ..harness import SOON, Agent, Program, Report, ask, last_result, print_logs, until
from .backend import Backend

weft, command_line, prometheus = sys.argv[1:]
ADDRESS = "127.0.0.23"
SETTINGS = 'acl { enabled = true default_policy = "deny" enable_token_persistence = true }'

# `PUBLIC_KEY` verifies `LOGIN`, a JWT like those of a CI system, valid until 2126. The private key was discarded.
PUBLIC_KEY = """-----BEGIN PUBLIC KEY-----
MFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAEQHixw0PwRIUPaeRrB65ZsuzYbos8
+tXUjymU4lnnSmF8RT+UmvSGq6drIn6pL3FrSfI8r24j4mR7knTC93fYcQ==
-----END PUBLIC KEY-----
"""
LOGIN = (
    "eyJhbGciOiJFUzI1NiIsInR5cCI6IkpXVCJ9.eyJpc3MiOiJ3ZWZ0LXRlc3RzIiwiYXVkIjoibWVzaCIsInN1YiI6ImNpLTciLCJpYXQiOjE3N"
    "jcyMjU2MDAsIm5iZiI6MTc2NzIyNTYwMCwiZXhwIjo0OTIyODk5MjAwLCJzdmMiOiJ3ZWIiLCJ0ZWFtIjoicGF5IiwiZ3JvdXBzIjpbIm9wcyI"
    "sImRldiJdfQ.ZVySumV-foSD_Le7VeWQbDoXwu5SbF85I-XSPKS0MxHcPOxyozV-LmK3dFFM6kmvGz4aYvbGlcAlkzOpdbBAQw"
)

APP_RULES = """
key_prefix "app/" { policy = "write" }
service "web" { policy = "write" }
node_prefix "" { policy = "read" }
session_prefix "" { policy = "write" }
"""
# The permissions that Prometheus needs, restricted to one service.
SCRAPE_RULES = """
agent_prefix "" { policy = "read" }
node_prefix "" { policy = "read" }
service "web" { policy = "read" }
"""


def run(token, *arguments):
    """Runs the Consul CLI and returns its exit code and output."""
    environment = {"CONSUL_HTTP_ADDR": f"{ADDRESS}:8500", "CONSUL_HTTP_TOKEN": token}
    command = [command_line, *arguments]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=SOON, check=False)
    return done.returncode, done.stdout + done.stderr


def made(token, *arguments):
    """Runs a Consul CLI command that must succeed, and returns its parsed JSON output."""
    code, output = run(token, *arguments, "-format=json")
    if code != 0:
        raise RuntimeError(f"consul {' '.join(arguments)}: {output}")
    return json.loads(output)


def bootstrap():
    """Bootstraps ACLs and returns the management token. Retries until the new server is ready."""
    end = time.monotonic() + SOON
    while True:
        try:
            return made("", "acl", "bootstrap")["SecretID"]
        except RuntimeError:
            if time.monotonic() > end:
                raise
            time.sleep(0.2)


def check_command_line(management, folder):
    """Tests the `consul acl` commands. Returns the number of failures and a token for applications."""
    report = Report("consul acl")
    code, output = run("", "acl", "bootstrap")
    report.check("a second bootstrap is refused", (code, "no longer allowed" in output), (1, True))
    policy = made(management, "acl", "policy", "create", "-name=app", f"-rules={APP_RULES}")
    found = made(management, "acl", "policy", "read", "-name=app")
    report.check("a policy is read by its name", (found["ID"], found["Rules"]), (policy["ID"], APP_RULES))
    names = [policy["Name"] for policy in made(management, "acl", "policy", "list")]
    listed = {"app", "global-management"} <= set(names)
    report.check("policies are listed", listed, True)
    made(management, "acl", "role", "create", "-name=apps", "-policy-name=app")
    token = made(management, "acl", "token", "create", "-role-name=apps", "-description=first", "-expires-ttl=1h")
    report.check("a token has its role", [role["Name"] for role in token["Roles"]], ["apps"])
    itself = made(token["SecretID"], "acl", "token", "read", "-self")
    report.check("it may read itself", itself["AccessorID"], token["AccessorID"])
    code, output = run(token["SecretID"], "acl", "token", "list")
    report.check("but not the others", (code, "Permission denied" in output), (1, True))
    copy = made(management, "acl", "token", "clone", f"-id={token['AccessorID']}")
    report.check("a clone has the role too", [role["Name"] for role in copy["Roles"]], ["apps"])
    changed = made(
        management,
        "acl",
        "token",
        "update",
        f"-id={copy['AccessorID']}",
        "-merge-roles",
        "-service-identity=cart",
        "-description=second",
    )
    identities = [identity["ServiceName"] for identity in changed["ServiceIdentities"]]
    report.check("an update adds an identity", (changed["Description"], identities), ("second", ["cart"]))
    code, _ = run(management, "acl", "token", "delete", f"-id={copy['AccessorID']}")
    report.check("a token is deleted", code, 0)
    code, output = run(copy["SecretID"], "kv", "get", "app/a")
    report.check("and has no rights any more", (code, "403" in output), (1, True))
    code, _ = run(management, "acl", "set-agent-token", "agent", management)
    report.check("the agent gets its token", code, 0)
    check_login(report, management, folder)
    return report.failed, token["SecretID"]


def check_login(report, management, folder):
    """Tests `consul login` with a JWT signed by a CI system."""
    config = {"JWTValidationPubKeys": [PUBLIC_KEY], "BoundAudiences": ["mesh"], "ClaimMappings": {"team": "team"}}
    made(management, "acl", "auth-method", "create", "-name=ci", "-type=jwt", f"-config={json.dumps(config)}")
    made(
        management,
        "acl",
        "binding-rule",
        "create",
        "-method=ci",
        "-bind-type=role",
        "-bind-name=apps",
        '-selector=value.team == "pay"',
    )
    (folder / "jwt").write_text(LOGIN)
    sink = folder / "token"
    code, output = run("", "login", "-method=ci", f"-bearer-token-file={folder}/jwt", f"-token-sink-file={sink}")
    report.check("login", (code, output), (0, ""))
    secret = sink.read_text()
    itself = made(secret, "acl", "token", "read", "-self")
    report.check("the binding rule gives it the role", [role["Name"] for role in itself["Roles"]], ["apps"])
    report.check("logout", run(secret, "logout"), (0, ""))
    report.check("it ends the token", run(secret, "acl", "token", "read", "-self")[0], 1)


def refused(call, *arguments, **options):
    """Returns whether the call raises a permission error."""
    try:
        call(*arguments, **options)
    except consul.ACLPermissionDenied:
        return True
    return False


def check_python(token):
    """Tests py-consul with a token that is restricted to one service and one key prefix."""
    report = Report("py-consul with a token")
    c = consul.Consul(host=ADDRESS, port=8500, token=token)
    report.check("put", c.kv.put("app/a", "one"), True)
    report.check("get", c.kv.get("app/a")[1]["Value"], b"one")
    report.check("a key of others", refused(c.kv.get, "secret/a"), True)
    report.check("a write there", refused(c.kv.put, "secret/b", "x"), True)
    report.check("recurse shows its own keys", [key["Key"] for key in c.kv.get("", recurse=True)[1]], ["app/a"])
    register = c.agent.service.register
    report.check("register", register("web", port=9101, address="127.0.75.1", check=consul.Check.ttl("1h")), True)
    report.check("beat", c.agent.check.ttl_pass("service:web"), True)
    report.check("register a service of others", refused(register, "db"), True)
    report.check("the agent lists its own service", list(c.agent.services()), ["web"])
    seen = last_result(lambda: list(c.catalog.services()[1]), ["web"])
    report.check("so does the catalog", seen, ["web"])
    report.check("others are not there", c.health.service("hidden")[1], [])
    session = c.session.create(lock_delay=0)
    report.check("acquire", c.kv.put("app/lock", "x", acquire=session), True)
    report.check("destroy", c.session.destroy(session), True)
    unknown = "5ec2e700-0000-4000-8000-00000000000f"
    report.check("an unknown token", refused(c.kv.get, "app/a", token=unknown), True)
    report.check("no token", refused(consul.Consul(host=ADDRESS, port=8500).kv.get, "app/a"), True)
    return report.failed


def check_prometheus(tokens, folder):
    """Tests service discovery in Prometheus. `tokens` maps each job to its token and the services it should find."""
    report = Report("Prometheus with a token")
    listen = f"{ADDRESS}:9090"
    jobs = "".join(
        f"- job_name: {job}\n  consul_sd_configs: "
        f"[{{server: '{ADDRESS}:8500', token: {token}, refresh_interval: 1s}}]\n"
        for job, (token, _) in tokens.items()
    )
    (folder / "prometheus.yml").write_text(f"scrape_configs:\n{jobs}")

    def targets():
        found = {job: [] for job in tokens}
        for target in (
            json.loads(ask(f"http://{listen}/api/v1/targets") or "{}").get("data", {}).get("activeTargets", [])
        ):
            found[target["labels"]["job"]].append(target["discoveredLabels"]["__meta_consul_service"])
        return {job: sorted(services) for job, services in found.items()}

    def ready():
        try:
            return ask(f"http://{listen}/-/ready") is not None
        except RuntimeError:  # Prometheus responds with 503 while it starts.
            return False

    arguments = [
        prometheus,
        f"--config.file={folder}/prometheus.yml",
        f"--storage.tsdb.path={folder}/prometheus",
        f"--web.listen-address={listen}",
    ]
    with Program(arguments, folder / "prometheus.log") as program:
        report.check("it starts", last_result(ready, True), True)
        wanted = {job: services for job, (_, services) in tokens.items()}
        report.check("it finds what each token may read", last_result(targets, wanted), wanted)
        if report.failed:
            print(program.tail())
    return report.failed


def main():
    with tempfile.TemporaryDirectory() as name:
        folder = pathlib.Path(name)
        with contextlib.ExitStack() as stack:
            # Start a bare server, because the Consul CLI must bootstrap ACLs and `weft init` would already have
            # done so.
            server = Agent(folder, "closed", ADDRESS, weft)
            stack.callback(server.kill)
            server.start("-server", "-bootstrap-expect=1", f"-data-dir={server.data_dir}", f"-hcl={SETTINGS}")
            management = bootstrap()
            failed, app = check_command_line(management, folder)
            everything = consul.Consul(host=ADDRESS, port=8500, token=management)
            everything.kv.put("secret/a", "hidden")
            everything.agent.service.register("hidden", port=9101, address="127.0.75.2")
            until(lambda: "hidden" in everything.catalog.services()[1], True)
            failed += check_python(app)
            script = pathlib.Path(__file__).with_name("acl.mjs")
            failed += subprocess.run(["node", script, ADDRESS, app], env=os.environ, check=False).returncode
            made(management, "acl", "policy", "create", "-name=scrape", f"-rules={SCRAPE_RULES}")
            scrape = made(management, "acl", "token", "create", "-policy-name=scrape")["SecretID"]
            Backend("web", "127.0.75.1", 9101)
            failed += check_prometheus({"narrow": (scrape, ["web"]), "without": (app, [])}, folder)
            if failed:
                print_logs(folder)
    sys.exit(1 if failed else 0)


main()
