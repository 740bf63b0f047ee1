"""Migrates a cluster while a real Vault and clients on all hosts write, compare-and-set and compete for locks."""

import base64
import json
import os
import random
import signal
from concurrent.futures import ThreadPoolExecutor

from ..harness import until
from .clients import History, KeyClient, VaultUser, request, wait_for_writes
from .machines import ROOT, new_token

STOCK_MEGABYTES = int(os.environ.get("WEFT_STOCK_MEGABYTES", "2"))
SESSIONS = 'session_prefix "" { policy = "write" }'
VAULT_RULES = (
    'key_prefix "vault/" { policy = "write" } service "vault" { policy = "write" } agent_prefix "" { policy = "read" }'
)


def run(site):
    [c1] = site.servers(site.consul, ["c1"])
    h1, h2 = (site.host(name, c1) for name in ("h1", "h2"))
    for number in range(10 * STOCK_MEGABYTES):
        value = base64.b64encode(random.Random(number).randbytes(100_000)).decode()
        c1.api.put("/txn", [{"KV": {"Verb": "set", "Key": f"stock/{number} é", "Value": value, "Flags": 2**64 - 1}}])
    history = History()
    token = new_token(c1, "app", 'key_prefix "app/" { policy = "write" } ' + SESSIONS)
    clients = {machine: KeyClient(history, machine, token) for machine in (c1, h1, h2)}
    vault = VaultUser(h1, new_token(c1, "vault", f"{VAULT_RULES} {SESSIONS}"))
    w1, w2, _ = site.servers(site.weft, ["w1", "w2", "w3"])
    try:
        snapshot = site.folder / "consul.snap"
        c1.run(site.consul, "snapshot", "save", snapshot).check_returncode()
        for command in "inspect", "verify", "restore":
            site.expect(
                f"snapshot {command} refers to the import",
                w1.run(site.weft, "snapshot", command, snapshot),
                1,
                "weft migrate import",
            )
        site.expect("the import", w1.migrate("import", f"-from={c1.address}:8500"))
        c1.api.send("DELETE", "/kv/stock/1?recurse")
        stock = c1.api.get("/kv/stock/?recurse")
        bridge = site.start_bridge(w1, c1)
        clients[w2] = KeyClient(history, w2, token)
        move_hosts(site, bridge, (c1, w1, h1, h2), clients, vault)
        finish(site, (c1, w1, h2), clients)
        c1.agent.kill()
        wait_for_writes(vault, *clients.values())
        site.check("other keys have their values, flags and indexes", h2.api.get("/kv/stock/?recurse") == stock, True)
    finally:
        for client in clients.values():
            client.stop()
        (site.folder / "history.json").write_text(json.dumps(history.keys))
        print(
            site.expect(
                "the history is linearizable, with one holder for each lock",
                w1.run(site.checker, f"--check={site.folder}/history.json"),
            )
        )
        site.check("no index falls", [fall for client in clients.values() for fall in client.falls], [])
        lost = vault.lost_versions()
        site.check(f"Vault has all {len(vault.written)} versions of its secret", lost, [])


def move_hosts(site, bridge, machines, clients, vault):
    c1, w1, h1, h2 = machines
    # Earlier releases do not have this flag, and the test must still run against them to reproduce their bugs.
    consent = ["-release-locks"] if "-release-locks" in h1.migrate("host", "-h").stdout else []

    def switch(name, host, *flags):
        client = clients[host]
        client.switched, ended = client.history.now(), client.session
        site.expect(name, host.move(*consent, *flags))
        until(lambda: client.session not in (None, ended) and host.api.try_get(f"/session/info/{client.session}"))
        client.switched = None

    switch("h1 moves", h1)
    wait_for_writes(*clients.values())
    bridge.process.send_signal(signal.SIGSTOP)
    wait_for_writes(vault, *clients.values())
    bridge.process.send_signal(signal.SIGCONT)
    wait_for_writes(*clients.values())
    bridge.kill()
    wait_for_writes(*clients.values())
    site.expect("the finish waits for all hosts", w1.migrate("bridge", "-finish"), 6, "h2 still runs Consul")
    bridge = site.start_bridge(w1, c1)
    switch("h1 goes back", h1, "-undo")
    switch("h2 moves", h2)
    wait_for_writes(vault)
    switch("h1 moves again", h1)
    bridge.kill()
    c1.api.put(f"/kv/app/backup?acquire={clients[c1].session}")
    site.expect(
        "the finish names the locks of Consul's server",
        w1.migrate("bridge", "-finish"),
        6,
        "of c1, which holds app/backup",
    )
    clients.pop(c1).leave()
    wait_for_writes(vault)


def finish(site, machines, clients):
    c1, w1, host = machines
    interrupted = w1.start("finish", site.weft, "migrate", "bridge", "-finish")
    until(lambda: w1.api.get("/status/migration"), "finishing")
    interrupted.kill()
    wait_for_writes(*clients.values())
    site.check("writes continue in Consul after a killed finish", w1.api.get("/status/migration"), "bridged")

    holder, lost, other = (host.api.put("/session/create", {"LockDelay": "60s"})["ID"] for _ in range(3))
    assert host.api.put(f"/kv/held?acquire={holder}") and host.api.put(f"/kv/delayed?acquire={lost}")
    host.api.put(f"/session/destroy/{lost}")
    vault_lock = host.api.get("/kv/vault/core/lock")
    index = host.api.get("/kv/held")[0]["ModifyIndex"]
    watch = ThreadPoolExecutor().submit(request, host.address, ROOT, "GET", f"/kv/held?index={index}&wait=10m")
    for client in clients.values():
        client.failures.clear()
    print(site.expect("the finish", w1.migrate("bridge", "-finish"), 0, "The migration is finished"))
    wait_for_writes(*clients.values())
    site.check(
        "no request fails during it", [failure for client in clients.values() for failure in client.failures], []
    )
    site.check("a blocking query leaves Consul with a higher index", watch.result().index > index, True)
    site.check(
        "locks and lock-delays continue",
        [host.api.put(f"/kv/{key}?acquire={other}") for key in ("held", "delayed")],
        [False, False],
    )
    site.check("Vault keeps its lock", host.api.get("/kv/vault/core/lock"), vault_lock)
    site.expect("the finish can be repeated", w1.migrate("bridge", "-finish"), 0, "The migration is finished")
    site.expect("no host goes back after it", host.move("-undo"), 1, "weft owns the keys")
    for command in "import", "bridge":
        site.expect(
            f"no {command} runs after it",
            w1.migrate(command, f"-from={c1.address}:8500"),
            1,
            "the migration is finished",
        )
