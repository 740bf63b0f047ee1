"""The steps of a run. Each is plain data, which the model and the driver interpret independently."""

from dataclasses import dataclass

DATACENTERS = PRIMARY, SECONDARY = "dc1", "dc2"
GROUP_PREFIX = "vm-"


@dataclass(frozen=True)
class JoinToken:
    label: str
    datacenter: str
    # The node for which the token is valid, or None for a group token (any node with `GROUP_PREFIX`).
    node: str | None
    services: tuple[str, ...]

    def __str__(self):
        return f"{self.label} (for {self.node or 'the group'}: {', '.join(self.services)})"


@dataclass(frozen=True)
class Machine:
    """A machine with its own data directory. Machines can share a node name, so `label` is the unique identifier."""

    label: str
    datacenter: str
    node: str
    # The services that the machine's join token allows. The machine runs the first service.
    services: tuple[str, ...]

    def __str__(self):
        return f"{self.label} ({self.node} in {self.datacenter})"


@dataclass(frozen=True)
class CreateToken:
    token: JoinToken

    def __str__(self):
        return f"create {self.token} in {self.token.datacenter}"


@dataclass(frozen=True)
class Join:
    """Starts an agent with an empty data directory. Creates the token first, unless an earlier step did."""

    machine: Machine
    token: JoinToken

    def __str__(self):
        return f"join {self.machine} with {self.token}"


@dataclass(frozen=True)
class Clone:
    """Like `Join`, but on a copy of the data directory of `source`, which has another node name."""

    machine: Machine
    token: JoinToken | None
    source: Machine

    def __str__(self):
        return f"clone {self.source} as {self.machine} with {self.token or 'no token'}"


@dataclass(frozen=True)
class Leave:
    machine: Machine

    def __str__(self):
        return f"leave {self.machine}"


@dataclass(frozen=True)
class PowerOff:
    machine: Machine

    def __str__(self):
        return f"power off {self.machine}"


@dataclass(frozen=True)
class Revoke:
    datacenter: str
    node: str
    # The datacenter in which the command runs.
    origin: str

    def __str__(self):
        return f"revoke {self.node} in {self.datacenter}" + (
            f" from {self.origin}" if self.origin != self.datacenter else ""
        )


@dataclass(frozen=True)
class Snapshot:
    datacenter: str
    label: str

    def __str__(self):
        return f"save {self.label} of {self.datacenter}"


@dataclass(frozen=True)
class Restore:
    """Restores a snapshot into the running cluster."""

    datacenter: str
    label: str

    def __str__(self):
        return f"restore {self.label} into the running {self.datacenter}"


@dataclass(frozen=True)
class Rebuild:
    """Destroys all servers of a datacenter, and restores a snapshot onto empty servers."""

    datacenter: str
    label: str

    def __str__(self):
        return f"restore {self.label} onto empty servers of {self.datacenter}"


@dataclass(frozen=True)
class ReplaceCa:
    """Replaces the cluster's CA in both datacenters, and retires the old one."""

    def __str__(self):
        return "replace the CA"


@dataclass(frozen=True)
class Failover:
    """Kills the leader and starts it again."""

    datacenter: str

    def __str__(self):
        return f"kill and restart the leader of {self.datacenter}"


# The first steps of every run. The proxies of these two machines verify leaf certificates, and no later step
# targets the machines.
SET_UP = [
    Join(Machine(f"db-{name}", name, "db", ("db",)), JoinToken(f"db-token-{name}", name, "db", ("db",)))
    for name in DATACENTERS
]
