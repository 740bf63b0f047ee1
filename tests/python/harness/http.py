"""HTTP requests, and the API of an agent."""

import http.client
import json
import urllib.error
import urllib.request
from typing import Any

REQUEST_SECONDS_MAX = 10


def ask(url: str, method: str = "GET", body: object = None, token: str = "") -> str | None:
    """The body of a response; None: there is no whole one. An error status raises. `body`: a text, or else sent as JSON."""
    data = None if body is None else (body if isinstance(body, str) else json.dumps(body)).encode()
    request = urllib.request.Request(url, data, {"X-Consul-Token": token} if token else {}, method=method)
    try:
        with urllib.request.urlopen(request, timeout=REQUEST_SECONDS_MAX) as response:
            return response.read().decode()
    except urllib.error.HTTPError as error:
        raise RuntimeError(f"{method} {url}: {error.code} {error.read().decode()}") from error
    except (OSError, http.client.IncompleteRead):
        # A new intention that denies a call also closes its open connections, which may be within a response.
        return None


class Api:
    """The API of an agent, as one token sees it. Paths are those after `/v1`."""

    def __init__(self, address: str, token: str = "") -> None:
        self.address, self.token = address, token

    def send(self, method: str, path: str, body: object = None) -> Any:
        """The JSON of a response, or True if it is empty. Raises unless the agent has accepted the request."""
        text = ask(f"http://{self.address}:8500/v1{path}", method, body, self.token)
        if text is None:
            raise RuntimeError(f"{method} {path}: {self.address} does not respond")
        return json.loads(text or "true")

    def get(self, path: str) -> Any:
        return self.send("GET", path)

    def put(self, path: str, body: object = "") -> Any:
        return self.send("PUT", path, body)

    def try_get(self, path: str) -> Any:
        """Like `get`, for waits; None: the agent cannot answer yet."""
        try:
            return self.get(path)
        except RuntimeError:
            return None
