"""Tests migration with several Consul servers behind mutual TLS, a connection limit, and a CA in Vault."""

import time
from concurrent.futures import ThreadPoolExecutor

from ..harness import Program, until
from .clients import Repeating, request
from .machines import GATEWAY, ROOT

CONNECTIONS_MAX = 120


class DirectWriter(Repeating):
    def __init__(self, server):
        super().__init__(0.2)
        self.server = server
        self.start()

    def step(self):
        self.server.api.put("/kv/direct", time.monotonic_ns())


def run(site):
    settings = {
        "ports": {"https": 8501},
        "verify_incoming_https": True,
        "limits": {"http_max_conns_per_client": CONNECTIONS_MAX},
    }
    c1, c2, c3 = site.servers(site.consul, ["c1", "c2", "c3"], settings)
    [w1] = site.servers(site.weft, ["w1"])
    certificate = site.folder / "dc1-server-consul-0"
    tls = [
        f"-ca-file={site.folder}/consul-agent-ca.pem",
        f"-client-cert={certificate}.pem",
        f"-client-key={certificate}-key.pem",
        "-tls-server-name=server.dc1.consul",
    ]
    source = f"-from=https://{c1.address}:8501"
    site.expect("the import", w1.migrate("import", source, *tls))
    bridge = site.start_bridge(w1, c1, source, *tls)
    many_watches(site, w1)

    c1.agent.kill()
    site.soon(
        "keys work without the server of -from", lambda: request(w1.address, ROOT, "PUT", "/kv/color", "3").status, 200
    )
    c1.start_agent(site.consul)
    c1.wait_until_joined()
    until(lambda: w1.migrate("status").returncode, 0)
    until(lambda: c1.api.try_get("/operator/autopilot/health"))
    site.expect("that server stays until the finish", c1.move(), 1, "-finish")
    for server in c2, c3:
        until(lambda: c1.api.try_get("/kv/weft/migrate/bridge"))
        site.expect(f"{server.name} moves before it", server.move())
        site.check("and has Consul's keys", server.api.get("/kv/color?raw"), 3)
    bridge.kill()

    writer = DirectWriter(c1)
    site.expect(
        "the finish names keys that are written past weft", w1.migrate("bridge", "-finish", *tls), 6, r"\n  direct\n"
    )
    writer.stop()
    last = c1.api.get("/kv/direct")
    c1.agent.kill()
    site.check(
        "without Consul, keys are unknown and not missing", request(w1.address, ROOT, "GET", "/kv/direct").status, 500
    )
    site.expect("and the finish is refused", w1.migrate("bridge", "-finish", *tls), 5, "nothing was changed")
    c1.start_agent(site.consul)
    c1.wait_until_joined()
    site.expect("the finish", w1.migrate("bridge", "-finish", *tls))
    site.expect("the last server moves", c1.move(f"-join={w1.address}"))
    site.check("and has the last write", c1.api.get("/kv/direct"), last)


def many_watches(site, server):
    server.api.put("/kv/color", "1")
    index = server.api.get("/kv/color")[0]["ModifyIndex"]
    count = CONNECTIONS_MAX + 40

    def watch():
        while (response := request(server.address, ROOT, "GET", f"/kv/color?raw&index={index}")).index == index:
            pass
        return response.text

    def waiting():
        return next(
            gauge["Value"] for gauge in server.api.get("/agent/metrics")["Gauges"] if "blocking" in gauge["Name"]
        )

    with ThreadPoolExecutor(count) as pool:
        watches = [pool.submit(watch) for _ in range(count)]
        try:
            until(waiting, lambda now: now >= count)
        finally:
            server.api.put("/kv/color", "2")
        site.check("more watches than Consul allows connections see a change", {one.result() for one in watches}, {"2"})


def vault_ca(site):
    Program(
        [
            "vault",
            "server",
            "-dev",
            "-dev-root-token-id=root",
            "-dev-no-store-token",
            f"-dev-listen-address={GATEWAY}:8200",
        ],
        site.folder / "vault.log",
    )
    until(lambda: request(GATEWAY, "root", "GET", "/sys/mounts", port=8200).status, 200)
    config = {
        "address": f"http://{GATEWAY}:8200",
        "token": "root",
        "root_pki_path": "root",
        "intermediate_pki_path": "dc1",
    }
    settings = {"connect": {"ca_provider": "vault", "ca_config": config}}
    [c1] = site.servers(site.consul, ["c1"], settings)
    until(lambda: c1.api.try_get("/agent/connect/ca/leaf/before"))

    def mount():
        issuer, role = (
            request(GATEWAY, "root", "GET", f"/dc1/{path}", port=8200).text for path in ("ca/pem", "roles/leaf-cert")
        )
        return issuer, role[role.index('"data"') :]

    before = mount()
    config["cluster_id"] = c1.api.get("/connect/ca/roots")["TrustDomain"].removesuffix(".consul")
    [w1] = site.servers(site.weft, ["w1"], settings)
    site.soon("weft names the setting", lambda: "set another intermediate_pki_path" in w1.agent.log.read_text(), True)
    site.check("Consul's mount is unchanged", mount(), before)
    w1.agent.kill()
    file = w1.folder / "agent.json"
    file.write_text(file.read_text().replace('"intermediate_pki_path": "dc1"', '"intermediate_pki_path": "dc1-weft"'))
    w1.start_agent(site.weft)
    for cluster in c1, w1:
        site.soon(
            f"{cluster.name} signs",
            lambda cluster=cluster: bool(cluster.api.try_get("/agent/connect/ca/leaf/after")),
            True,
        )
    site.expect("both have the same CA", w1.migrate("import", f"-from={c1.address}:8500"))
