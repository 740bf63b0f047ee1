"""Checks that a host with existing state stays reachable after its migration, and that Consul's data stays intact."""

from ..harness import Api, until
from .clients import request
from .machines import ROOT, new_token

CHECK = {"tcp": "127.0.0.1:8500", "interval": "20s"}
DATABASE = {"name": "db", "port": 5432, "tags": ["replica"], "enable_tag_override": True, "token": ROOT, "check": CHECK}


def run(site):
    # Consul's default token is the root token. Requests forwarded from weft hosts must not inherit it.
    [c1] = site.servers(site.consul, ["c1"], {"acl": {"tokens": {"default": ROOT}}})
    h1, h2 = site.host("h1", c1, {"service": DATABASE}), site.host("h2", c1)
    h1.api.put("/agent/service/register", {"Name": "api", "Port": 8080, "Connect": {"SidecarService": {}}})
    h1.start("proxy", site.consul, "connect", "proxy", "-sidecar-for=api")
    h1.api.put("/agent/service/register", {"Name": "retired"})
    key = site.new_gossip_key()
    for method, which in ("POST", key), ("PUT", key), ("DELETE", site.gossip_key):
        c1.api.send(method, "/operator/keyring", {"Key": which})
    [w1] = site.servers(site.weft, ["w1"])
    bridge = begin(site, c1, w1, h1)
    refusals(site, h1)
    site.expect(
        "the CA stays",
        w1.run(site.weft, "tls", "ca", "retire", "-force", "-ignore-consul"),
        6,
        "hosts that still run Consul",
    )
    site.expect(
        "and so does the gossip key", w1.run(site.weft, "keyring", f"-use={key}"), 1, "hosts that still run Consul"
    )

    until(lambda: set(c1.health("h1").values()), {"passing"})
    set_tags(c1, ["primary"])
    site.expect("h1 moves", h1.move())
    for cluster in c1, w1:
        site.check(f"{cluster.name} has it healthy at once", set(cluster.health("h1").values()), {"passing"})
        site.check(f"{cluster.name} has its overridden tags", database(cluster)["Tags"], ["primary"])
    site.check(
        "weft has only the present gossip key",
        {known for pool in h1.api.get("/operator/keyring") for known in pool["Keys"]},
        {key},
    )
    site.check(
        "Consul knows no member whose node it would remove",
        sorted(member["Name"] for member in c1.api.get("/agent/members")),
        ["c1", "h2"],
    )
    records(site, c1, h1)
    revocation(site, c1, w1)
    set_tags(w1, ["fenced"])
    h1.api.put("/agent/service/deregister/retired")
    site.expect("h1 goes back", h1.move("-undo"), 0, r"runs Consul again.\n$")
    site.check(
        "with its health and tags", (set(c1.health("h1").values()), database(c1)["Tags"]), ({"passing"}, ["fenced"])
    )

    site.check("and without a service that was deregistered", "retired" in h1.api.get("/agent/services"), False)
    container(site, c1, w1, h2)
    undo_without_weft(site, w1, h2)
    bridge.kill()
    site.expect("the move is given up", w1.migrate("bridge", "-abort"))
    site.check("and has left nothing in Consul", (c1.health("w1"), c1.api.try_get("/kv/weft/?keys")), ({}, None))


def database(cluster):
    return cluster.api.get("/catalog/node/h1")["Services"]["db"]


def set_tags(cluster, tags):
    cluster.api.put(
        "/catalog/register", {"Node": "h1", "SkipNodeUpdate": True, "Service": database(cluster) | {"Tags": tags}}
    )


def begin(site, c1, w1, host):
    source = f"-from={c1.address}:8500"
    revoked = c1.api.put("/acl/token", {})
    c1.api.put("/kv/app/color", "red")
    c1.api.put("/catalog/register", {"Node": "retired", "Address": "10.77.0.99"})
    site.expect("the import", w1.migrate("import", source))
    site.check(
        "it lists no token for deletion",
        "Only in weft" in site.expect("a second one", w1.migrate("import", source)),
        False,
    )
    site.expect("no host gets separate keys", host.move(f"-join={w1.address}"), 1, "no bridge has run")
    w1.api.put("/kv/app/color", "blue")
    site.expect("the bridge hides no key of weft", w1.migrate("bridge", source), 6, "app/color")
    w1.api.send("DELETE", "/kv/app/color")
    c1.api.send("DELETE", f"/acl/token/{revoked['AccessorID']}")
    c1.api.put("/catalog/deregister", {"Node": "retired"})
    bridge = site.start_bridge(w1, c1)
    site.check(
        "a token that was deleted after the import is gone",
        request(w1.address, revoked["SecretID"], "GET", "/acl/token/self").status,
        403,
    )
    site.check("and so is a node", "retired" in str(w1.api.get("/catalog/nodes")), False)
    return bridge


def refusals(site, host):
    host.api.put("/agent/check/register", {"Name": "no-scheme", "HTTP": "localhost/health", "Interval": "1m"})
    site.expect("a dry run names a check that weft cannot run", host.move("-dry-run"), 78, "no-scheme")
    host.api.put("/agent/check/deregister/no-scheme")
    session = host.api.put("/session/create", {"LockDelay": "1ms"})["ID"]
    host.api.put(f"/kv/db/leader?acquire={session}")
    site.expect("a lock without a lock-delay stops the move", host.move(), 6, "db/leader")
    host.api.put(f"/session/destroy/{session}")


def records(site, c1, moved):
    site.check(
        "a request without a token stays anonymous", request(moved.address, "", "GET", "/kv/app/color").status, 403
    )
    app = Api(
        moved.address, new_token(moved, "job", 'service "job" { policy = "write" } session "h1" { policy = "write" }')
    )
    app.put("/agent/service/register", {"Name": "job", "Check": {"TTL": "1h", "Status": "passing"}})
    session = app.put("/session/create", {"Checks": ["serfHealth", "service:job"]})["ID"]
    site.check("a new token and a new check work at once", c1.api.get(f"/session/info/{session}")[0]["Node"], "h1")
    moved.api.send("POST", "/query", {"Name": "jobs", "Session": session, "Service": {"Service": "job"}})
    site.soon("a query of that session resolves", lambda: bool(moved.api.try_get("/query/jobs/execute")), True)
    site.expect(
        "weft's own command creates a token", moved.run(site.weft, "acl", "token", "create", "-policy-name=job")
    )
    app.put("/agent/service/deregister/job")
    site.soon("the session ends with its check", lambda: c1.api.get(f"/session/info/{session}"), [])
    entry, path = {"Kind": "service-defaults", "Name": "job"}, "/config/service-defaults/job"
    moved.api.put("/config", entry)
    moved.api.put(f"/config?cas={moved.api.get(path)['ModifyIndex']}", entry | {"Protocol": "http"})
    moved.api.put("/config?dry-run", entry | {"Protocol": "grpc"})
    site.check("entries are written in Consul, also by compare-and-set", c1.api.get(path).get("Protocol"), "http")
    moved.api.put("/catalog/register", {"Node": "hosted", "Address": "10.77.0.98", "Service": {"Service": "mail"}})
    site.check("and so are nodes without an agent", len(c1.api.get("/catalog/service/mail")), 1)
    site.soon("which weft then resolves", lambda: len(moved.api.get("/catalog/service/mail")), 1)


def revocation(site, c1, w1):
    secret = new_token(w1, "lost", 'node "lost" { policy = "write" } key_prefix "app/" { policy = "read" }')

    def statuses():
        return [request(cluster.address, secret, "GET", "/kv/app/color").status for cluster in (c1, w1)]

    site.check("an agent's token reads keys in both clusters", statuses(), [200, 200])
    site.expect("its machine is revoked", w1.run(site.weft, "revoke", "lost"), 0, "hosts that run Consul accept")
    site.check("and the token ends in both clusters", statuses(), [403, 403])
    revived = c1.api.put("/acl/token", {"SecretID": secret, "Policies": [{"Name": "lost"}]})
    site.check("weft forwards no request with it, even if Consul has it again", statuses(), [200, 403])
    c1.api.send("DELETE", f"/acl/token/{revived['AccessorID']}")


def undo_without_weft(site, w1, host):
    site.expect("h2 moves", host.move())
    w1.agent.kill()
    site.expect("and goes back while weft has no server", host.move("-undo"))
    site.check("with a node that can have sessions", "ID" in host.api.put("/session/create", {}), True)
    w1.start_agent(site.weft)

    def in_weft():
        return {
            check["CheckID"]: check["Status"]
            for check in w1.api.try_get("/health/state/any") or []
            if check["Node"] == host.name
        }

    site.soon("weft then has it as a live host of Consul", in_weft, {"weft-migrate-agent": "passing"})


def container(site, c1, w1, host):
    def consuls_files():
        return {
            file: file.read_bytes()
            for file in (host.folder / "data").rglob("*")
            if file.is_file() and "weft-data" not in file.parts
        }

    host.api.put("/agent/service/register", {"Name": "web"})
    host.stop_agent()
    before = consuls_files()
    host.start_agent(site.weft, f"-retry-join={w1.address}")
    host.wait_until_joined()
    site.check("weft starts on Consul's volume", list(host.api.get("/agent/services")), ["web"])

    operator = c1.api.put("/acl/token", {"Policies": [{"Name": "global-management"}]})["SecretID"]
    replacement = c1.api.put(f"/acl/token/{host.token['AccessorID']}/clone", {})["SecretID"]
    c1.api.send("DELETE", f"/acl/token/{host.token['AccessorID']}")
    until(lambda: host.api.try_get("/catalog/nodes"), None)
    repair = (site.weft, "acl", "set-agent-token")
    site.expect(
        "only an operator replaces an agent token", host.run(*repair, f"-token={replacement}", "agent", replacement), 4
    )
    site.expect(
        "which works after the old one has ended", host.run(*repair, f"-token={operator}", "agent", replacement)
    )
    host.wait_until_joined()

    host.stop_agent()
    site.check("Consul's files are unchanged", consuls_files() == before, True)
    host.start_agent(site.consul, f'-hcl=acl {{ tokens {{ agent = "{replacement}" }} }}')
    host.wait_until_joined()
    site.check("Consul has its services again", list(host.api.get("/agent/services")), ["web"])
