"""Starts the shop of docker-compose.yml without docker, lets some of its calls fail, and asks Prometheus what every panel
and every alert asks. Run by observability.sh in namespaces that end with it. Usage: observability.py WEFT WEFT-DEMO FOLDER.

Owns: one network namespace for each container that has an address, and the programs in it, as the compose file has them.
The shop's services are those of tests/python/shop, because labels need Docker.
Never: repeats what stands there; Grafana is not run, and in place of Jaeger stands somebody who takes everything.
"""

import json
import pathlib
import re
import subprocess
import sys
import time
import urllib.error
import urllib.parse
import urllib.request

import yaml

WEFT, DEMO, FOLDER = sys.argv[1], sys.argv[2], pathlib.Path(sys.argv[3])
ROOT = pathlib.Path(__file__).resolve().parents[2]
COMPOSED = yaml.safe_load((ROOT / "docker-compose.yml").read_text())["services"]
COMPOSED |= yaml.safe_load((ROOT / "tests/python/shop/machines.yml").read_text())["services"]
del COMPOSED["proxy"], COMPOSED["capture"]
COMPOSED["tracing"]["network_mode"] = "service:agent"
# Without the second cluster, which Prometheus does not observe.
SERVICES = {name: service for name, service in COMPOSED.items() if "peers" not in service.get("profiles", [])}
ADDRESSES = {
    name: service["networks"]["shop"]["ipv4_address"]
    for name, service in SERVICES.items()
    if "ipv4_address" in service.get("networks", {}).get("shop", {})
}
PROMETHEUS = "http://127.0.0.1:9090/api/v1"
PATIENCE_SECONDS = 100

# What nobody can see in this shop, and why.
NOT_HERE = {
    "weft_acme_certificate_expires_seconds": "its gateways have no public certificates",
    "weft_acme_renewal_overdue_seconds": "its gateways have no public certificates",
    "weft_tls_certificate_expires_seconds": "its agents use no TLS",
    "weft_tls_ca_expires_seconds": "its agents use no TLS",
    'weft_gateway_certificate_expires_seconds{source!~"the mesh certificate.*|acme-certificate.*"}': "its gateways were given no certificate",
    "weft_join_certificate_expires_seconds": "its agents joined without tokens",
    'weft_agent_leaves_made_total{result="failed"}': "its CA signs whatever is asked",
}

COLLECTOR = """
import http.server
class Takes(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response(200)
        self.end_headers()
    def log_message(self, *_): pass
http.server.ThreadingHTTPServer(("", 4318), Takes).serve_forever()
"""


def ip(words):
    subprocess.run(["ip", *words.split()], check=True)


def network():
    """All on one bridge, on which this program is, too."""
    subprocess.run("mount -t tmpfs tmpfs /run".split(), check=True)
    ip("link set lo up")
    ip("link add wob type bridge")
    ip("link set wob up")
    ip("addr add 172.31.177.1/24 dev wob")
    for name, address in ADDRESSES.items():
        ip(f"netns add wob-{name}")
        ip(f"link add wob{address.split('.')[-1]} type veth peer name eth0 netns wob-{name}")
        ip(f"link set wob{address.split('.')[-1]} master wob up")
        ip(f"-n wob-{name} addr add {address}/24 dev eth0")
        ip(f"-n wob-{name} link set eth0 up")
        ip(f"-n wob-{name} link set lo up")
    hosts = FOLDER / "hosts"
    hosts.write_text("127.0.0.1 localhost\n" + "".join(f"{address} {name}\n" for name, address in ADDRESSES.items()))
    subprocess.run(["mount", "--bind", hosts, "/etc/hosts"], check=True)


def start(name, command=None):
    """The program of a container, with the host's paths in place of the container's."""
    service = SERVICES[name]
    if command is None:
        programs = {"/weft-demo": DEMO, "/weft": WEFT}
        program = "prometheus" if name == "prometheus" else programs[service.get("entrypoint", ["/weft"])[0]]
        command = [program, *service["command"]]
    volumes = dict(reversed(volume.removesuffix(":ro").split(":")) for volume in service.get("volumes", []))
    for inside, outside in {"/prometheus": "prometheus", **volumes}.items():
        path = ROOT / outside if outside.startswith(".") else FOLDER / outside
        command = [re.sub(f"(^|=){inside}(?=/|$)", lambda found: f"{found[1]}{path}", word) for word in command]
    place = service.get("network_mode", f"service:{name}").removeprefix("service:")
    log = (FOLDER / f"{name}.log").open("w")
    inside = ["ip", "netns", "exec", f"wob-{place}"] if place in ADDRESSES else []
    return subprocess.Popen([*inside, *command], stdout=log, stderr=log, cwd=FOLDER)


def fetch(url):
    """Status and body; no status if nobody answers."""
    try:
        with urllib.request.urlopen(url, timeout=5) as answer:
            return answer.status, answer.read()
    except urllib.error.HTTPError as error:
        return error.code, error.read()
    except OSError as error:
        return None, str(error).encode()


def trouble():
    """What the panels about failures are for, and what hardly anybody does in the shop."""
    web, api = ADDRESSES["agent"], ADDRESSES["agent-api"]
    fetch(f"http://{web}:8080/peek")  # an intention denies it
    fetch(f"http://{web}:8500/v1/catalog/nodes?dc=elsewhere")  # 500
    fetch(f"http://{api}:21000/")  # no certificate
    subprocess.run(
        ["dig", f"@{web}", "-p", "8600", "+short", "+tries=1", "+time=1", "api.service.consul"],
        stdout=subprocess.DEVNULL,
    )


def outage():
    """Takes the API out of service until a call has failed. Otherwise calls fail only by chance, while the shop starts."""

    def maintenance(enable):
        url = f"http://{ADDRESSES['agent-api']}:8500/v1/agent/maintenance?enable={enable}"
        urllib.request.urlopen(urllib.request.Request(url, method="PUT"), timeout=5).close()

    maintenance("true")
    end = time.monotonic() + PATIENCE_SECONDS
    while ask('weft_proxy_requests_total{direction="outbound", destination="api", status="5xx"}'):
        if time.monotonic() > end:
            sys.exit("FAIL  no call has failed while the API was in maintenance")
        fetch(f"http://{ADDRESSES['agent']}:8080/")
        time.sleep(0.2)
    maintenance("false")


def ask(expression):
    """What is wrong with a query, or None."""
    status, body = fetch(f"{PROMETHEUS}/query?{urllib.parse.urlencode({'query': expression})}")
    if status != 200:
        return body.decode()
    found = json.loads(body)["data"]["result"]
    return None if any(row["value"][1] != "NaN" for row in found) else "no figures"


def panels():
    """What is shown → its query, as Grafana asks it with everything chosen."""
    for path in sorted((ROOT / "deploy/grafana/dashboards").glob("*.json")):
        board = json.loads(path.read_text())
        for variable in board["templating"]["list"][1:]:
            series, label = re.fullmatch(r"label_values\((.*), (\w+)\)", variable["query"]["query"]).groups()
            name, _, labels = series.rstrip("}").partition("{")
            yield f"{path.stem}: variable {label}", f'{name}{{{labels}{labels and ", "}{label}!=""}}'
        for panel in board["panels"]:
            for target in panel["targets"]:
                yield f"{path.stem}: {panel['title']}, {target['refId']}", target["expr"]


def conditions():
    """What alerts look at → each series of it. Together they are silent in a shop that is well."""
    for group in yaml.safe_load((ROOT / "deploy/prometheus/weft.rules.yml").read_text())["groups"]:
        for rule in group["rules"]:
            for series in re.findall(r"\b(?:weft_\w+|up\b)(?:\{[^}]*\})?", rule["expr"]):
                if series not in NOT_HERE:
                    yield f"{rule['alert']}: {series}", series


def rules():
    """Alerts that Prometheus could not evaluate."""
    groups = json.loads(fetch(f"{PROMETHEUS}/rules")[1])["data"]["groups"]
    return [
        f"{rule['name']}: {rule.get('lastError')}"
        for group in groups
        for rule in group["rules"]
        if rule["health"] != "ok"
    ]


def runbooks():
    """Alerts whose runbook is no heading of the guide."""
    for group in yaml.safe_load((ROOT / "deploy/prometheus/weft.rules.yml").read_text())["groups"]:
        for rule in group["rules"]:
            page, anchor = rule["annotations"]["runbook"].split("#")
            headings = re.findall(r"^### (.*)$", (ROOT / page).read_text(), re.M)
            if anchor not in [heading.lower() for heading in headings]:
                yield f"{rule['alert']}: no heading {anchor} in {page}"


def main():
    problems = list(runbooks())
    network()
    for name in SERVICES:
        if name not in ("grafana", "jaeger", "tracing", "welcome"):
            start(name)
    start("jaeger", [sys.executable, "-c", COLLECTOR])
    for name in ("welcome", "tracing"):
        if start(name).wait(150) != 0:
            sys.exit(f"FAIL  {name}: {(FOLDER / name).with_suffix('.log').read_text()}")
    print(f"ok    the shop is open after {time.monotonic() - BEGUN:.0f} s", flush=True)
    outage()

    asked = dict(
        [
            *panels(),
            *conditions(),
            ("spans of proxies", "weft_proxy_spans_total > 0"),
            ("agents", f"count(up == 1) == {sum(name.startswith(('agent', 'server')) for name in ADDRESSES)}"),
        ]
    )
    everything = {
        "$__rate_interval": "20s",
        "$datacenter": ".*",
        "$instance": ".*",
        "$source": ".*",
        "$destination": ".*",
    }
    for what, expression in asked.items():
        for variable, value in everything.items():
            expression = expression.replace(variable, value)
        asked[what] = expression
    open_questions, end = asked, time.monotonic() + PATIENCE_SECONDS
    while open_questions and time.monotonic() < end:
        trouble()
        time.sleep(1)
        open_questions = {what: expression for what, expression in open_questions.items() if ask(expression)}
    problems += [
        f"{what}: {ask(expression) or 'late'}: {expression}" for what, expression in open_questions.items()
    ] + rules()
    for problem in problems:
        print(f"FAIL  {problem}")
    print(
        f"{'FAIL' if problems else 'ok  '}  {len(asked)} queries of panels and alerts after {time.monotonic() - BEGUN:.0f} s"
    )
    sys.exit(1 if problems else 0)


BEGUN = time.monotonic()
main()
