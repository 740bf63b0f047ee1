"""Chooses the servers and the steps of a run. They depend only on the seed, and a longer run begins with the same steps."""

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

# Few names, the same in both datacenters, so that they are reused often.
NODES = [f"{GROUP_PREFIX}{number}" for number in (1, 2, 3)]
SERVICES = ["web", "api", "cache"]
# In each datacenter, beside db.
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
# Faults need several steps in one datacenter, so the generator tends to stay there.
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
        """Prefers kinds that have not occurred yet to those of the last two steps."""
        return WEIGHTS[kind] * (2 if kind not in self.kinds else 0.3 if kind in self.kinds[-2:] else 1)

    def propose(self, kind):
        """A step of this kind; None: there is none in this state."""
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
        """Returns the step if the specification determines its result, because the later steps depend on that."""
        verdict = self.model.admission(step)
        is_name_in_use = any(machine.node == step.machine.node for machine in running)
        if verdict is EITHER or (verdict is ACCEPTED and (is_name_in_use or len(running) >= RUNNING_MAX)):
            return None
        # An agent retries for several seconds if its name is in use, so these steps are rare.
        return step if not is_name_in_use or self.random.random() < 0.1 else None

    def some_token(self, node):
        """An earlier token, which may be of no use any more, or a new one."""
        earlier = [
            token for token in self.model.created_at if (token.datacenter, token.node) == (self.datacenter, node)
        ]
        return self.random.choice(earlier) if earlier and self.random.random() < 0.55 else self.new_token(node)

    def new_token(self, node):
        services = self.random.sample(SERVICES, self.random.choice([1, 1, 2]))
        return JoinToken(self.label("token"), self.datacenter, node, tuple(services))

    def label(self, kind):
        """Ends in the number of the step."""
        return f"{kind}-{self.model.now + 1 - len(SET_UP)}"
