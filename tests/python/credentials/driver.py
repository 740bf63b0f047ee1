"""Performs steps on a deployment, keeps a copy of every credential, and compares each with the model after every step."""

import concurrent.futures
import functools
import itertools
import json
import ssl
import time
from collections.abc import Callable
from dataclasses import dataclass

from ..harness import SOON, last_result, until
from ..harness.process import tail
from . import probes
from .deployment import CommandFailed, fetch_leaf
from .model import ACCEPTED, EITHER, REFUSED, Model, Verdict
from .steps import (
    DATACENTERS,
    SET_UP,
    Clone,
    CreateToken,
    Failover,
    Join,
    Leave,
    Machine,
    PowerOff,
    Rebuild,
    ReplaceCa,
    Restore,
    Revoke,
    Snapshot,
)

CHECKS = {
    "server-port": "a certificate at a server port of its datacenter, under its node name",
    "other-name": "a certificate at that port under another node name",
    "other-datacenter": "a certificate at a server port of the other datacenter",
    "https": "a certificate at an HTTPS port of its datacenter",
    "remote-https": "a certificate at an HTTPS port of the other datacenter",
    "agent-token": "an agent token at the API of a server",
    "leaf": "a leaf certificate at the proxy of db",
    "join-token": "a join token in the listing",
    "dns": "a running machine resolves a service of the other datacenter",
    "admission": "whether an agent joins or exits",
    "service": "a running agent registers its service, and gets credentials that work",
    "command": "the exit code and the output of a command or a refused agent",
}
# A running agent checks at least once a minute whether its token is still valid.
TOKEN_CHECK_SECONDS = 60
# The servers remove the token of a departed machine after about ten minutes, so it is certain to exist for this
# long.
TOKEN_KEPT_SECONDS = 9 * 60
RETRY_SECONDS = 0.3
CONCURRENT_PROBES = 16
NOT_FOUND_EXIT_CODE, PANIC_EXIT_CODE = 3, 101


@dataclass(frozen=True)
class Mismatch:
    kind: str
    subject: str
    expected: str
    observed: str


@dataclass
class Credential:
    """A certificate with its key."""

    name: str
    machine: Machine
    # The model's time (step number) when the test first saw the certificate.
    issued_at: int
    context: ssl.SSLContext
    # The service name. Set only for leaf certificates.
    service: str = ""


@dataclass
class Check:
    kind: str
    subject: str
    expected: Verdict
    probe: Callable[[], probes.Observation]
    # Whether a refusal must be in effect when the step's command returns.
    is_immediate: bool = False
    seconds: int = SOON


class Driver:
    def __init__(self, deployment, report, ignored):
        """`report` receives each mismatch and may raise to end the run. `ignored` lists `CHECKS` keys to skip."""
        self.deployment, self.report, self.ignored = deployment, report, ignored
        self.model = Model()
        # The agents of the machines that have joined. After a mismatch, the model may contain additional
        # machines.
        self.agents = {}
        self.stopped_at = {}
        # Credentials, keyed by their PEM text.
        self.certificates, self.leaves = {}, {}
        self.agent_tokens, self.join_token_ids = {}, {}
        self.ca_of_snapshot = {}
        # Expected verdicts, keyed by subject. `confirmed` holds those that were observed, and `reported` those
        # that caused a mismatch.
        self.confirmed, self.reported = {}, {}
        self.verdict_counts = dict.fromkeys(Verdict, 0)

    def run(self, step):
        admission = self.model.admission(step) if isinstance(step, Join | Clone) else None
        self.model.apply(step)
        self.perform(step, admission)
        if self.model.now < len(SET_UP):
            return
        # Compare first, so that the proxies have applied a revocation before new leaf certificates are collected.
        # Otherwise a revoked certificate could be recorded as new.
        self.compare(self.checks())
        self.stop_machines(step)
        known = {check.subject for check in self.checks()}
        self.collect()
        self.compare(check for check in self.checks() if check.subject not in known)

    def mismatch(self, kind, subject, expected, observed):
        if kind not in self.ignored:
            self.report(Mismatch(kind, subject, str(expected), str(observed)))

    def perform(self, step, admission):
        deployment = self.deployment
        if isinstance(step, CreateToken | Join | Clone) and step.token and step.token not in self.join_token_ids:
            self.join_token_ids[step.token] = deployment.create_join_token(step.token)
        match step:
            case Join() | Clone():
                self.start_machine(step, admission)
            case Leave(machine) if machine in self.agents:
                deployment.command_at(self.agents[machine], "leave")
                until(self.agents[machine].has_ended)
            case PowerOff(machine) if machine in self.agents:
                self.agents[machine].kill()
            case Revoke(datacenter, node, origin):
                try:
                    deployment.command(
                        origin, "revoke", *([f"-datacenter={datacenter}"] if origin != datacenter else []), node
                    )
                except CommandFailed as error:
                    if error.exit_code != NOT_FOUND_EXIT_CODE or not self.model.is_known_only_elsewhere(
                        datacenter, node
                    ):
                        self.mismatch("command", "weft revoke", "success", error)
            case Snapshot(datacenter, label):
                deployment.command(datacenter, "snapshot", "save", str(deployment.folder / label))
                self.ca_of_snapshot[label] = deployment.ca_directories[-1]
            case Restore(datacenter, label):
                deployment.command(datacenter, "snapshot", "restore", str(deployment.folder / label))
            case Rebuild(datacenter, label):
                self.rebuild(datacenter, label)
            case ReplaceCa():
                deployment.replace_ca({(machine.datacenter, machine.node) for machine in self.running()})
            case Failover(datacenter):
                deployment.fail_over(datacenter)
        if isinstance(step, Restore | Rebuild):
            # After a restore, valid credentials may fail briefly, but refused credentials must stay refused.
            self.confirmed = {subject: verdict for subject, verdict in self.confirmed.items() if verdict is REFUSED}

    def running(self):
        return [machine for machine in self.model.running if machine in self.agents]

    def start_machine(self, step, expected):
        machine, deployment = step.machine, self.deployment
        if isinstance(step, Clone):
            if step.source not in self.agents:
                return
            deployment.copy_data_directory(step.source, machine)
        if not any(other in self.running() for other in self.model.named(machine.datacenter, machine.node)):
            deployment.wait_until_gone(machine.datacenter, machine.node)
        agent = deployment.start_machine(machine, step.token)
        observed, error = self.observe_start(agent)
        if observed != expected:
            self.mismatch("admission", str(machine), expected, f"{observed} {error}".strip())
            agent.kill()
        elif expected is ACCEPTED:
            self.agents[machine], self.agent_tokens[machine] = agent, read_agent_token(agent)
            if step in SET_UP:
                deployment.serve_db(agent)
        elif isinstance(step, Join) and self.model.is_of_replaced_ca(step.token) and "CA was replaced" not in error:
            self.mismatch("command", f"the error of {machine}", "contains 'CA was replaced'", error)

    def observe_start(self, agent):
        """Returns whether the agent joined with its own credentials or exited, and its error message."""
        has_servers = last_result(lambda: agent.has_ended() or agent.api.try_get("/status/leader"))
        if agent.has_ended():
            code = agent.process.returncode
            error = tail(agent.log).strip().rpartition("\n")[2]
            return (REFUSED if code > 0 and code != PANIC_EXIT_CODE else f"exit code {code}"), error
        if not has_servers:
            return "runs without reaching a server", ""
        is_copy = read_agent_token(agent) in self.agent_tokens.values() or read_certificate(agent) in self.certificates
        return ("runs with the credentials of its source" if is_copy else ACCEPTED), ""

    def rebuild(self, datacenter, label):
        deployment = self.deployment
        self.stop_machines(None)
        is_of_earlier_ca = self.ca_of_snapshot[label] != deployment.ca_directories[-1]
        output = deployment.rebuild(datacenter, deployment.folder / label, is_of_earlier_ca)
        tokens = [token for token in self.join_token_ids if token.datacenter == datacenter]
        restored = [
            self.join_token_ids[token] for token in tokens if self.model.join_token_in_listing(token) is ACCEPTED
        ]
        for text in ["weft revoke", *restored]:
            if text not in output:
                self.mismatch("command", "the output of the restore", f"contains {text!r}", repr(output))

    def stop_machines(self, step):
        """Kills the agents that the model considers stopped. A revoked agent must exit by itself."""
        for machine, agent in self.agents.items():
            if machine not in self.model.running and machine not in self.stopped_at:
                if isinstance(step, Revoke) and not last_result(agent.has_ended):
                    self.mismatch("admission", f"the revoked {machine}", "exits", "runs")
                agent.kill()
                self.stopped_at[machine] = time.monotonic()

    def collect(self):
        """Records the current credentials of all running machines."""
        for machine in self.running():
            agent, service = self.agents[machine], machine.services[0]
            self.keep(self.certificates, read_certificate(agent), "certificate", machine)
            is_registered = functools.partial(self.deployment.is_registered, machine.datacenter, agent, service)
            if not self.eventually(machine, "its service in the catalog", is_registered):
                continue
            self.collect_leaf(machine, service, agent, "its agent")
            self.collect_leaf(machine, machine.services[-1], self.deployment.servers[machine.datacenter][0], "a server")

    def collect_leaf(self, machine, service, agent, origin):
        """Records a working leaf certificate, waiting for the agent to replace a revoked one if necessary."""

        def has_working_leaf():
            text = fetch_leaf(agent.address, self.agent_tokens[machine], service)
            if not text:
                return False
            context = self.leaves[text].context if text in self.leaves else self.context_of(text)
            if probes.call_db(context, self.db_address(machine.datacenter)).verdict is not ACCEPTED:
                return False
            self.keep(self.leaves, text, f"leaf certificate for {service} from {origin}", machine, service)
            return True

        self.eventually(machine, f"a valid leaf certificate for {service} from {origin}", has_working_leaf)

    def eventually(self, machine, what, probe):
        subject = f"{machine} has {what}"
        if subject not in self.reported and not last_result(probe):
            self.reported[subject] = ACCEPTED
            self.mismatch(
                "service", subject, "yes", "no, its agent has exited" if self.agents[machine].has_ended() else "no"
            )
        return subject not in self.reported

    def keep(self, credentials, text, what, machine, service=""):
        if text not in credentials:
            name = f"{what} of {machine} since step {self.model.now - len(SET_UP)}"
            credentials[text] = Credential(name, machine, self.model.now, self.context_of(text), service)

    def context_of(self, text):
        file = self.deployment.folder / "credential.pem"
        file.write_text(text)
        return probes.client_context(file)

    def db_address(self, datacenter):
        return next(self.agents[step.machine].address for step in SET_UP if step.machine.datacenter == datacenter)

    def checks(self):
        """Yields checks for every credential, at each datacenter's leader and at a follower that rotates per step."""
        for datacenter in DATACENTERS:
            leader = self.deployment.leader(datacenter)
            followers = [server for server in self.deployment.servers[datacenter] if server is not leader]
            yield from self.checks_at_server(datacenter, leader, is_leader=True)
            if followers:
                yield from self.checks_at_server(
                    datacenter, followers[self.model.now % len(followers)], is_leader=False
                )
            for token, identifier in self.join_token_ids.items():
                if token.datacenter == datacenter:
                    probe = functools.partial(probes.find_join_token, identifier, leader.api)
                    yield Check(
                        "join-token", str(token), self.model.join_token_in_listing(token), probe, is_immediate=True
                    )
        for machine, datacenter in itertools.product(self.running(), DATACENTERS):
            if datacenter != machine.datacenter:
                probe = functools.partial(probes.resolve_servers, self.agents[machine].address, datacenter)
                yield Check(
                    "dns",
                    f"DNS query of {machine} for {datacenter}",
                    ACCEPTED,
                    probe,
                    seconds=SOON + TOKEN_CHECK_SECONDS,
                )
        for datacenter in DATACENTERS:
            for leaf in self.leaves.values():
                expected = self.model.leaf(leaf.machine.datacenter, leaf.service, leaf.issued_at, datacenter)
                probe = functools.partial(probes.call_db, leaf.context, self.db_address(datacenter))
                yield Check("leaf", f"{leaf.name} at db in {datacenter}", expected, probe)

    def checks_at_server(self, datacenter, server, is_leader):
        model = self.model
        for certificate in self.certificates.values():
            machine, issued_at, context = certificate.machine, certificate.issued_at, certificate.context
            is_local = machine.datacenter == datacenter
            if not is_local and not is_leader:
                continue
            # A CA's retirement takes a few seconds to reach the servers, so it need not take effect immediately.
            is_immediate = is_leader and is_local and model.ca_replaced_at != model.now
            for node in (machine.node, "vm-other"):
                kind = "other-datacenter" if not is_local else "server-port" if node == machine.node else "other-name"
                expected = model.certificate_at_server_port(machine, issued_at, datacenter, node)
                probe = functools.partial(probes.greet, context, server.address, datacenter, node)
                subject = f"{certificate.name} as {node} at the server port of {server.node}"
                yield Check(kind, subject, expected, probe, is_immediate or kind != "server-port")
            expected = model.certificate_at_https_port(machine, issued_at, datacenter)
            probe = functools.partial(probes.call_https, context, server.address)
            subject = f"{certificate.name} at the HTTPS port of {server.node}"
            yield Check("https" if is_local else "remote-https", subject, expected, probe, is_immediate)
        for machine, secret in self.agent_tokens.items():
            expected = model.agent_token(machine, datacenter)
            if (
                expected is ACCEPTED
                and time.monotonic() > self.stopped_at.get(machine, time.monotonic()) + TOKEN_KEPT_SECONDS
            ):
                expected = EITHER
            probe = functools.partial(probes.read_own_token, secret, server.address)
            is_immediate = is_leader and machine.datacenter == datacenter
            subject = f"agent token of {machine} at {server.node}"
            seconds = SOON + TOKEN_CHECK_SECONDS if expected is ACCEPTED else SOON
            yield Check("agent-token", subject, expected, probe, is_immediate, seconds)

    def compare(self, checks):
        """Repeats each probe until it returns the expected result or its time limit expires."""
        start = time.monotonic()
        pending = [
            check
            for check in checks
            if check.kind not in self.ignored and self.reported.get(check.subject) is not check.expected
        ]
        for check in pending:
            self.verdict_counts[check.expected] += 1
        while pending:
            seconds = time.monotonic() - start
            with concurrent.futures.ThreadPoolExecutor(CONCURRENT_PROBES) as pool:
                results = list(pool.map(lambda check: (check, check.probe()), pending))
            pending = [check for check, observed in results if not self.is_decided(check, observed, seconds)]
            if pending:
                time.sleep(RETRY_SECONDS)

    def is_decided(self, check, observed, seconds):
        if check.expected in (EITHER, observed.verdict):
            self.confirmed[check.subject] = check.expected
            return True
        # A server accepts a certificate from another datacenter if that datacenter's servers do not respond
        # within a second. A `remote-https` result may therefore change after it was confirmed.
        was_confirmed = self.confirmed.get(check.subject) is check.expected and check.kind != "remote-https"
        must_hold_now = was_confirmed or (check.is_immediate and check.expected is REFUSED)
        if seconds < check.seconds and not (must_hold_now and observed.verdict):
            return False
        self.reported[check.subject] = check.expected
        condition = "as before" if was_confirmed else "at once" if must_hold_now else f"within {check.seconds} s"
        self.mismatch(check.kind, check.subject, f"{check.expected} {condition}", observed)
        return True


def read_certificate(agent):
    return "\n".join((agent.data_dir / "identity" / name).read_text() for name in ("agent.pem", "agent-key.pem"))


def read_agent_token(agent):
    return json.loads((agent.data_dir / "identity/enrolled.json").read_text())["acl"]["tokens"]["agent"]
