"""Builds service definitions for agent configuration files."""

import dataclasses
import json


@dataclasses.dataclass
class Service:
    """A service with a sidecar proxy."""

    name: str
    _: dataclasses.KW_ONLY
    # Overrides for the default service definition. A value of None removes the field.
    definition: dict = dataclasses.field(default_factory=dict)
    # Overrides for the caller's upstream to this service, or None if the caller has no such upstream.
    upstream: dict | None = dataclasses.field(default_factory=dict)

    def define(self, address: str, port: int) -> dict:
        """Returns the service definition for the agent's configuration."""
        sidecar = {"proxy": {"local_service_address": address}}
        usual = {"name": self.name, "port": port, "connect": {"sidecar_service": sidecar}}
        text = json.dumps(merged(usual, self.definition))
        return json.loads(text.replace("{address}", address).replace("{port}", str(port)))

    def define_upstream(self, address: str, port: int) -> dict:
        usual = {"destination_name": self.name, "local_bind_address": address, "local_bind_port": port}
        return merged(usual, self.upstream)


def merged(base: dict, changes: dict) -> dict:
    """Returns `base` with `changes` merged in recursively. A value of None removes the field."""
    result = dict(base)
    for key, change in changes.items():
        if change is None:
            result.pop(key, None)
        elif isinstance(change, dict) and isinstance(result.get(key), dict):
            result[key] = merged(result[key], change)
        else:
            result[key] = change
    return result
