"""Generates the server counts and steps of a run.

Both depend only on the seed, and a longer run begins with the same steps as a shorter run.
"""

import random

from .model import ACCEPTED, EITHER, REFUSED, Model
from .steps import (
    DATACENTERS,
    GROUP_PREFIX,
    SET_UP,
    Clone,
    CreateToken,
    Failover,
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

# Both datacenters share a small set of node names, so that names are reused often.
NODES = [f"{GROUP_PREFIX}{number}" for number in (1, 2, 3)]
SERVICES = ["web", "api", "cache"]
# Maximum number of running machines per datacenter, not counting db.
RUNNING_MAX = 2
WEIGHTS = {
    Join: 12,
    Revoke: 6,
    Snapshot: 2.5,
    Restore: 3,
    Clone: 3,
    Leave: 3,
    PowerOff: 3,
    Rebuild: 2,
    Failover: 1,
    CreateToken: 0.5,
    ReplaceCa: 0.5,
}
# Probability of switching to the other datacenter. It is low, because bugs take several steps in one datacenter
# to appear.
SWITCH_PROBABILITY = 0.25


def generate(seed, count):
    """Returns the number of servers by datacenter, and `count` steps that follow `SET_UP`."""
    generator = Generator(seed)
    servers = dict(zip(DATACENTERS, generator.random.choice([(3, 1), (1, 3)]), strict=True))
    return servers, [generator.next_step() for _ in range(count)]


class Generator:
    def __init__(self, seed):
        self.random = random.Random(seed)
        self.datacenter = self.random.choice(DATACENTERS)
        self.model = Model()
        self.kinds = []
        for step in SET_UP:
            self.model.apply(step)

    def next_step(self):
        if self.random.random() < SWITCH_PROBABILITY:
            self.datacenter = next(name for name in DATACENTERS if name != self.datacenter)
        step = None
        while step is None:
            [kind] = self.random.choices(list(WEIGHTS), [self.weight(kind) for kind in WEIGHTS])
            step = self.propose(kind)
        self.model.apply(step)
        self.kinds.append(type(step))
        return step

    def weight(self, kind):
        """Returns a step kind's weight, raised if it has not occurred yet and lowered if it occurred recently."""
        return WEIGHTS[kind] * (2 if kind not in self.kinds else 0.3 if kind in self.kinds[-2:] else 1)

    def propose(self, kind):
        """Returns a step of this kind, or None if none is suitable in the current state."""
        model, datacenter, choose = self.model, self.datacenter, self.random.choice
        machines = [
            machine for machine in model.joined_at if machine.datacenter == datacenter and machine.node in NODES
        ]
        running = [machine for machine in machines if machine in model.running]
        snapshots = [snapshot for snapshot in model.snapshots if snapshot.datacenter == datacenter]
        if kind is Join:
            return self.if_decided(self.join(machines), running)
        if kind is Clone and machines:
            return self.if_decided(self.clone(choose(machines)), running)
        if kind is CreateToken:
            return CreateToken(self.new_token(choose([None, choose(NODES)])))
        if kind in (Leave, PowerOff) and running:
            return kind(choose(running))
        if kind is Revoke and machines:
            machine = choose(machines)
            is_repeated = all(model.by_revocation(one) is REFUSED for one in model.named(datacenter, machine.node))
            if not is_repeated or self.random.random() < 0.1:
                return Revoke(datacenter, machine.node, choose([datacenter, *DATACENTERS]))
        if kind is Snapshot and machines:
            return Snapshot(datacenter, self.label("snapshot"))
        if kind in (Restore, Rebuild) and snapshots:
            return kind(datacenter, choose(snapshots).label)
        if kind is Failover and machines:
            return Failover(datacenter)
        if kind is ReplaceCa and machines:
            return ReplaceCa()
        return None

    def join(self, machines):
        node = self.random.choice(NODES + [machine.node for machine in machines])
        token = self.some_token(self.random.choice([node, None]))
        return Join(Machine(self.label("machine"), self.datacenter, node, token.services), token)

    def clone(self, source):
        node = self.random.choice([node for node in NODES if node != source.node])
        token = self.some_token(None) if self.random.random() < 0.8 else None
        machine = Machine(self.label("machine"), self.datacenter, node, (token or source).services)
        return Clone(machine, token, source)

    def if_decided(self, step, running):
        """Returns the step only if the specification determines its result, on which later steps depend."""
        verdict = self.model.admission(step)
        is_name_in_use = any(machine.node == step.machine.node for machine in running)
        if verdict is EITHER or (verdict is ACCEPTED and (is_name_in_use or len(running) >= RUNNING_MAX)):
            return None
        # Keep steps with a name conflict rare, because the agent retries for several seconds in that case.
        return step if not is_name_in_use or self.random.random() < 0.1 else None

    def some_token(self, node):
        """Returns a new token or an earlier token, which may no longer be valid."""
        earlier = [
            token for token in self.model.created_at if (token.datacenter, token.node) == (self.datacenter, node)
        ]
        return self.random.choice(earlier) if earlier and self.random.random() < 0.55 else self.new_token(node)

    def new_token(self, node):
        services = self.random.sample(SERVICES, self.random.choice([1, 1, 2]))
        return JoinToken(self.label("token"), self.datacenter, node, tuple(services))

    def label(self, kind):
        """Returns a label that ends with the number of the next step."""
        return f"{kind}-{self.model.now + 1 - len(SET_UP)}"
