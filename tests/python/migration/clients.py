"""Clients that use keys and locks through their host's agent, and record the results."""

import base64
import collections
import http.client
import itertools
import json
import random
import threading
import time

from ..harness import until

REGISTERS, LOCKS = ("app/a", "app/b"), ("app/lock-a", "app/lock-b")
Response = collections.namedtuple("Response", "status text index")
NOT_SENT, NO_RESPONSE = Response("not sent", "", 0), Response("no response", "", 0)


def request(address, token, method, path, body="", port=8500):
    connection = http.client.HTTPConnection(address, port, timeout=60)
    try:
        connection.request(method, f"/v1{path}", body, {"Authorization": f"Bearer {token}"} if token else {})
        response = connection.getresponse()
        return Response(response.status, response.read().decode(), int(response.getheader("X-Consul-Index", "0")))
    except ConnectionRefusedError:
        return NOT_SENT
    except (OSError, http.client.HTTPException):
        return NO_RESPONSE
    finally:
        connection.close()


class Repeating(threading.Thread):
    """Calls `step` until it is stopped. `done` counts the writes that have succeeded."""

    def __init__(self, pause):
        super().__init__(daemon=True)
        self.pause, self.stopping, self.done = pause, threading.Event(), 0

    def run(self):
        while not self.stopping.wait(self.pause):
            self.step()

    def stop(self):
        assert self.is_alive()
        self.stopping.set()
        self.join()


def wait_for_writes(*programs):
    goals = [(program, program.done + 5) for program in programs]
    until(lambda: all(program.done >= goal for program, goal in goals))


class History:
    """The operations on each key, in the input format of `weft-chaos --check`."""

    def __init__(self):
        self.keys = {key: [] for key in REGISTERS + LOCKS}
        self.numbers = itertools.count(1)
        self.sessions = {}
        self.begun = time.monotonic_ns()

    def now(self):
        seconds, nanos = divmod(time.monotonic_ns() - self.begun, 10**9)
        return {"secs": seconds, "nanos": nanos}

    def add(self, key, client, start, operation, outcome):
        self.keys[key].append(
            {"client": client, "start": start, "end": self.now(), "request": operation, "outcome": outcome}
        )


class KeyClient(Repeating):
    def __init__(self, history, machine, token):
        super().__init__(0.06)
        self.history, self.machine, self.token = history, machine, token
        self.number = int(machine.address.rsplit(".", 1)[1])
        self.random = random.Random(self.number)
        self.session = None
        # Start time of this host's current switch between Consul and weft. A session may end only during a
        # switch.
        self.switched = None
        self.modify_indexes, self.response_indexes = {}, {}
        self.falls, self.failures = [], []
        self.start()

    def send(self, method, path, body=""):
        return request(self.machine.address, self.token, method, path, body)

    def step(self):
        if not self.session:
            return self.create_session()
        value, key = next(self.history.numbers), self.random.choice(REGISTERS + LOCKS)
        holder = {"value": value, "session": self.history.sessions[self.session]}
        index = self.modify_indexes.get(key, 0)
        if key in LOCKS:
            writes = [
                ({"Acquire": holder}, f"acquire={self.session}"),
                ({"Release": holder}, f"release={self.session}"),
            ]
        else:
            writes = [({"Put": {"value": value}}, ""), ({"Cas": {"value": value, "index": index}}, f"cas={index}")]
        if self.random.random() < 0.5:
            return self.read(key)
        return self.write(key, value, *self.random.choice(writes))

    def create_session(self):
        response = self.send("PUT", "/session/create", '{"LockDelay": "0s", "TTL": "1h"}')
        if response.status == 200:
            session = json.loads(response.text)["ID"]
            self.history.sessions[session] = next(self.history.numbers)
            self.session = session

    def read(self, key):
        start = self.history.now()
        response = self.send("GET", f"/kv/{key}")
        if response.status == 404:
            self.history.add(key, self.number, start, "Get", {"Read": None})
        elif response.status == 200:
            [row] = json.loads(response.text)
            session = self.history.sessions[row["Session"]] if "Session" in row else None
            record = {"value": int(base64.b64decode(row["Value"])), "index": row["ModifyIndex"], "session": session}
            self.history.add(key, self.number, start, "Get", {"Read": record})
            if response.index < self.response_indexes.get(key, 0):
                self.falls.append((key, self.response_indexes[key], response.index))
            self.modify_indexes[key], self.response_indexes[key] = row["ModifyIndex"], response.index
        else:
            self.failures.append(response)

    def write(self, key, value, operation, query):
        start = self.history.now()
        response = self.send("PUT", f"/kv/{key}?{query}", str(value))
        if response.status == 200:
            self.history.add(key, self.number, start, operation, {"Written": json.loads(response.text)})
            self.done += json.loads(response.text)
            return
        self.failures.append(response)
        if "invalid session" in response.text:
            self.session_has_ended(self.switched)
        elif response != NOT_SENT:
            self.history.add(key, self.number, start, operation, "Unknown")
            # Back off, because each unknown outcome doubles the number of orderings that the checker may have to
            # try.
            time.sleep(1)

    def session_has_ended(self, since):
        assert since, f"the session of {self.machine.name} has ended without a switch"
        for key in LOCKS:
            self.history.add(
                key,
                self.number,
                since,
                {"EndSession": {"session": self.history.sessions[self.session]}},
                {"Written": True},
            )
        self.session = None

    def leave(self):
        self.stop()
        start = self.history.now()
        self.machine.api.put(f"/session/destroy/{self.session}")
        self.session_has_ended(start)


class VaultUser(Repeating):
    """A Vault with its storage and its leader lock in Consul, and a client that writes versions of a secret."""

    def __init__(self, machine, token):
        super().__init__(0.3)
        self.machine, self.token, self.written = machine, "", []
        settings = {
            "storage": {"consul": {"token": token}},
            "listener": {"tcp": {"address": "0.0.0.0:8200", "tls_disable": True}},
            "api_addr": f"http://{machine.address}:8200",
            "disable_mlock": True,
        }
        (machine.folder / "vault.json").write_text(json.dumps(settings))
        self.start_server()
        keys = self.call("PUT", "/sys/init", {"secret_shares": 1, "secret_threshold": 1})
        self.token, [self.key] = keys["root_token"], keys["keys"]
        self.unseal()
        self.call("POST", "/sys/mounts/secret", {"type": "kv-v2"})
        until(lambda: self.call("POST", "/secret/config", {"max_versions": 10000}))
        self.start()

    def call(self, method, path, body=None):
        response = request(self.machine.address, self.token, method, path, json.dumps(body) if body else "", port=8200)
        return json.loads(response.text or "true") if response.status in (200, 204) else None

    def start_server(self):
        self.server = self.machine.start("vault", "vault", "server", f"-config={self.machine.folder}/vault.json")
        until(lambda: self.call("GET", "/sys/init"))

    def unseal(self):
        self.call("PUT", "/sys/unseal", {"key": self.key})
        until(lambda: self.call("GET", "/sys/mounts"))

    def step(self):
        password = str(time.monotonic_ns())
        if written := self.call("POST", "/secret/data/db", {"data": {"password": password}}):
            self.written.append((written["data"]["version"], password))
            self.done += 1

    def lost_versions(self):
        """Returns the written versions that are missing. Restarts Vault first, so that it cannot use its cache."""
        self.stop()
        self.server.process.terminate()
        self.server.process.wait()
        self.start_server()
        self.unseal()
        return [
            version
            for version, password in self.written
            if password not in str(self.call("GET", f"/secret/data/db?version={version}"))
        ]
