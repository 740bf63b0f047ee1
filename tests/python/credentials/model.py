"""Models which credentials must be accepted or refused after a sequence of steps.

The model performs no I/O and never sees weft's results. Time is measured in steps.
"""

import copy
import enum
from dataclasses import dataclass, field

from .steps import (
    DATACENTERS,
    Clone,
    CreateToken,
    Join,
    JoinToken,
    Leave,
    Machine,
    PowerOff,
    Rebuild,
    ReplaceCa,
    Restore,
    Revoke,
    Snapshot,
)


class Verdict(enum.StrEnum):
    ACCEPTED = "accepted"
    REFUSED = "refused"
    # The specification allows both results.
    EITHER = "either"


ACCEPTED, REFUSED, EITHER = Verdict


@dataclass(frozen=True)
class Revocation:
    datacenter: str
    node: str
    time: int
    # Services whose earlier leaf certificates must be refused.
    services: frozenset[str]
    # Services of every machine that has ever had this node name. Their leaf certificates may be refused too.
    possible_services: frozenset[str]


@dataclass
class ServerState:
    """The state of one datacenter's servers, which is also the content of a snapshot."""

    machines: set[Machine] = field(default_factory=set)
    # The verdict on each machine's agent token, ignoring revocations. A missing token is refused.
    agent_tokens: dict[Machine, Verdict] = field(default_factory=dict)
    # The verdict on the certificates of machines whose node name was taken over by another machine.
    superseded: dict[Machine, Verdict] = field(default_factory=dict)
    open_join_tokens: set[JoinToken] = field(default_factory=set)
    # Revocations from the other datacenter affect only leaf certificates.
    revocations: set[Revocation] = field(default_factory=set)


class Model:
    def __init__(self):
        self.now = 0
        self.ca_replaced_at = 0
        self.servers = {name: ServerState() for name in DATACENTERS}
        self.snapshots: dict[Snapshot, ServerState] = {}
        self.created_at: dict[JoinToken, int] = {}
        self.joined_at: dict[Machine, int] = {}
        self.running: list[Machine] = []
        # All revocations ever made, including those lost when a datacenter was rebuilt.
        self.revocations: list[Revocation] = []

    def certificate_at_server_port(self, machine, issued_at, datacenter, node):
        if (datacenter, node) != (machine.datacenter, machine.node):
            return REFUSED
        return self.certificate(machine, issued_at)

    def certificate_at_https_port(self, machine, issued_at, datacenter):
        if datacenter != machine.datacenter:
            return strictest(self.by_ca(issued_at), self.by_revocation(machine), EITHER)
        return self.certificate(machine, issued_at)

    def certificate(self, machine, issued_at):
        by_name = self.servers[machine.datacenter].superseded.get(machine, ACCEPTED)
        return strictest(self.by_ca(issued_at), self.by_revocation(machine), by_name)

    def agent_token(self, machine, datacenter):
        stored = self.servers[machine.datacenter].agent_tokens.get(machine, REFUSED)
        by_revocation = self.by_revocation(machine)
        verdict = stored if by_revocation is ACCEPTED else by_revocation
        return verdict if datacenter == machine.datacenter else strictest(verdict, EITHER)

    def leaf(self, origin, service, issued_at, datacenter):
        """Returns the verdict of a proxy in `datacenter` on a leaf certificate that was issued in `origin`."""
        verdict = ACCEPTED
        for revocation in self.revocations:
            if (
                revocation.datacenter == origin
                and revocation.time > issued_at
                and service in revocation.possible_services
            ):
                is_known = all(revocation in self.servers[name].revocations for name in (origin, datacenter))
                verdict = strictest(verdict, REFUSED if is_known and service in revocation.services else EITHER)
        return verdict

    def join_token_in_listing(self, token):
        """Returns `ACCEPTED` if the token must be listed as open, and `REFUSED` if it must not be."""
        if token not in self.servers[token.datacenter].open_join_tokens:
            return REFUSED
        return EITHER if self.is_of_replaced_ca(token) else ACCEPTED

    def admission(self, step):
        """Returns the verdict on a `Join` or `Clone` that has not been applied yet."""
        machine, token = step.machine, step.token
        if token is None:
            return REFUSED
        verdicts = [self.by_revocation(step.source)] if isinstance(step, Clone) else []
        if token in self.created_at:
            verdicts += [self.join_token_in_listing(token), self.by_ca(self.created_at[token])]
        if token.node is None:
            verdicts.append(self.by_revocation_since(machine, self.created_at.get(token, self.now + 1)))
            verdicts += [REFUSED for other in self.named(machine.datacenter, machine.node) if other in self.running]
        return strictest(*verdicts)

    def is_known_only_elsewhere(self, datacenter, node):
        """Returns whether only the other datacenter has this node, in which case `weft revoke` may fail."""
        is_known_here = any(machine.node == node for machine in self.servers[datacenter].machines)
        return not is_known_here and any(self.named(other, node) for other in DATACENTERS if other != datacenter)

    def is_of_replaced_ca(self, token):
        return token in self.created_at and self.by_ca(self.created_at[token]) is REFUSED

    def by_ca(self, issued_at):
        return REFUSED if issued_at < self.ca_replaced_at else ACCEPTED

    def by_revocation(self, machine):
        return self.by_revocation_since(machine, self.joined_at[machine])

    def by_revocation_since(self, machine, time):
        kept = self.servers[machine.datacenter].revocations
        later = [
            one
            for one in self.revocations
            if (one.datacenter, one.node) == (machine.datacenter, machine.node) and one.time > time
        ]
        return strictest(*(REFUSED if one in kept else EITHER for one in later))

    def named(self, datacenter, node):
        return [machine for machine in self.joined_at if (machine.datacenter, machine.node) == (datacenter, node)]

    def apply(self, step):
        is_admitted = isinstance(step, Join | Clone) and self.admission(step) is ACCEPTED
        self.now += 1
        if isinstance(step, CreateToken | Join | Clone) and step.token and step.token not in self.created_at:
            self.created_at[step.token] = self.now
            self.servers[step.token.datacenter].open_join_tokens.add(step.token)
        match step:
            case Join(machine, token) | Clone(machine, token) if is_admitted:
                self.admit(machine, token)
            case Leave(machine) | PowerOff(machine):
                self.running.remove(machine)
            case Revoke(datacenter, node):
                self.revoke(datacenter, node)
            case Snapshot(datacenter):
                self.snapshots[step] = copy.deepcopy(self.servers[datacenter])
            case Restore(datacenter, label):
                self.restore_tokens(datacenter, self.snapshots[Snapshot(datacenter, label)])
            case Rebuild(datacenter, label):
                self.rebuild(Snapshot(datacenter, label))
            case ReplaceCa():
                self.ca_replaced_at = self.now

    def admit(self, machine, token):
        state = self.servers[machine.datacenter]
        for earlier in self.named(machine.datacenter, machine.node):
            if token.node is None:
                state.superseded[earlier] = state.agent_tokens[earlier] = REFUSED
            else:
                state.superseded.setdefault(earlier, EITHER)
                state.agent_tokens[earlier] = strictest(state.agent_tokens.get(earlier, REFUSED), EITHER)
        if token.node:
            state.open_join_tokens.remove(token)
        state.machines.add(machine)
        state.agent_tokens[machine] = ACCEPTED
        self.joined_at[machine] = self.now
        self.running.append(machine)

    def revoke(self, datacenter, node):
        state, named = self.servers[datacenter], self.named(datacenter, node)
        current = [
            one
            for one in named
            if one in state.machines and one not in state.superseded and self.by_revocation(one) is not REFUSED
        ]
        revocation = Revocation(datacenter, node, self.now, services_of(current), services_of(named))
        self.revocations.append(revocation)
        for name in DATACENTERS:
            self.servers[name].revocations.add(revocation)
        state.open_join_tokens = {token for token in state.open_join_tokens if token.node != node}
        self.running = [machine for machine in self.running if machine not in named]

    def restore_tokens(self, datacenter, saved):
        state = self.servers[datacenter]
        state.agent_tokens = dict(saved.agent_tokens)
        for machine in state.superseded:
            state.agent_tokens[machine] = strictest(saved.agent_tokens.get(machine, REFUSED), EITHER)
        # A running agent restores its own token automatically.
        state.agent_tokens |= {machine: ACCEPTED for machine in self.running if machine.datacenter == datacenter}

    def rebuild(self, snapshot):
        datacenter, saved = snapshot.datacenter, self.snapshots[snapshot]
        lost, state = self.servers[datacenter], copy.deepcopy(saved)
        self.servers[datacenter] = state
        state.open_join_tokens = {token for token in saved.open_join_tokens if token.node is None}
        state.superseded = dict.fromkeys(lost.superseded, EITHER) | saved.superseded
        # The snapshot assigns the node names of the displaced machines to earlier machines. The operator powers
        # off the displaced machines.
        taken = {machine.node for machine in saved.machines if self.by_revocation(machine) is not REFUSED}
        displaced = [
            one
            for one in self.joined_at
            if one.datacenter == datacenter and one.node in taken and one not in saved.machines
        ]
        state.superseded = dict.fromkeys(displaced, EITHER) | state.superseded
        self.running = [machine for machine in self.running if machine not in displaced]
        state.machines |= {machine for machine in self.running if machine.datacenter == datacenter}
        self.restore_tokens(datacenter, saved)
        # Later snapshots were lost with the servers.
        later = list(self.snapshots)[list(self.snapshots).index(snapshot) + 1 :]
        self.snapshots = {
            key: value for key, value in self.snapshots.items() if key not in later or key.datacenter != datacenter
        }


def strictest(*verdicts):
    """Combines the verdicts of several conditions that a credential must all pass."""
    return next((verdict for verdict in (REFUSED, EITHER) if verdict in verdicts), ACCEPTED)


def services_of(machines):
    return frozenset(service for machine in machines for service in machine.services)
