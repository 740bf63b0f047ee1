"""Helpers for HTTP requests, and a client for the agent's API."""

import http.client
import json
import urllib.error
import urllib.request
from typing import Any

REQUEST_SECONDS_MAX = 10


def ask(url: str, method: str = "GET", body: object = None, token: str = "") -> str | None:
    """Returns the response body, or None if no complete response arrives. Raises on an error status.

    A string `body` is sent unchanged; any other value is sent as JSON.
    """
    data = None if body is None else (body if isinstance(body, str) else json.dumps(body)).encode()
    request = urllib.request.Request(url, data, {"X-Consul-Token": token} if token else {}, method=method)
    try:
        with urllib.request.urlopen(request, timeout=REQUEST_SECONDS_MAX) as response:
            return response.read().decode()
    except urllib.error.HTTPError as error:
        raise RuntimeError(f"{method} {url}: {error.code} {error.read().decode()}") from error
    except (OSError, http.client.IncompleteRead):
        # A new deny intention also closes open connections, possibly in the middle of a response.
        return None


class Api:
    """A client for an agent's API that uses one token. Paths are relative to `/v1`."""

    def __init__(self, address: str, token: str = "") -> None:
        self.address, self.token = address, token

    def send(self, method: str, path: str, body: object = None) -> Any:
        """Returns the JSON response, or True if the body is empty. Raises unless the agent accepts the request."""
        text = ask(f"http://{self.address}:8500/v1{path}", method, body, self.token)
        if text is None:
            raise RuntimeError(f"{method} {path}: {self.address} does not respond")
        return json.loads(text or "true")

    def get(self, path: str) -> Any:
        return self.send("GET", path)

    def put(self, path: str, body: object = "") -> Any:
        return self.send("PUT", path, body)

    def try_get(self, path: str) -> Any:
        """Like `get`, but returns None on failure. Use it for polling."""
        try:
            return self.get(path)
        except RuntimeError:
            return None
