"""Defines how the mesh label may change the results of a call. All else must behave as in plain Kubernetes."""

from typing import NamedTuple

from .objects import EXCLUDED_PORTS, INTENTIONS
from .targets import Endpoint

DENIALS = {"refused", "reset", "closed", "HTTP 403"}
# Placeholder for the caller's own address, in the address family of the call.
CALLER = "the caller"


class Answer(NamedTuple):
    endpoint: Endpoint
    peer: str

    def __str__(self):
        return f"{self.endpoint.pod}:{self.endpoint.port} sees {self.peer}"


def endpoints_in(results):
    return {one.endpoint for one in results if isinstance(one, Answer)}


def has_intention(account, name):
    return account == "client" or name in INTENTIONS.get(account, ())


def is_allowed(live, caller, target, endpoint):
    pod = live.workloads[endpoint.pod]
    if (
        target.kind == "udp"
        or pod.mesh == "disabled"
        or str(endpoint.port) in pod.annotations.get(EXCLUDED_PORTS, "").split(",")
    ):
        return True
    if target.address in caller.addresses:
        # The call does not leave the pod.
        return True
    if caller.mesh == "disabled":
        return pod.mesh == "permissive"
    names = {target.service} if target.service else guarding_names(live, endpoint)
    return any(has_intention(caller.account, name) for name in names)


def guarding_names(live, endpoint):
    """Returns the names for which an intention allows calls to this port at the pod's own address."""
    services, without_ports = live.services_of(endpoint), live.services_of(Endpoint(endpoint.pod, None))
    has_cluster_ip = any(live.services[name]["spec"]["clusterIP"] != "None" for name in services)
    return services | without_ports | (set() if has_cluster_ip else {live.workloads[endpoint.pod].account})


def accepted_results(live, caller, target, plain):
    """Returns the accepted results with the label, for a call whose results without the label are `plain`.

    Every endpoint in the returned set must respond.
    """
    accepted = set()
    for result in plain:
        if isinstance(result, Answer):
            # weft may preserve the caller's address where kube-proxy masquerades it.
            accepted |= (
                {result, result._replace(peer=CALLER)} if is_allowed(live, caller, target, result.endpoint) else DENIALS
            )
            continue
        # Where packets are dropped without the mesh, weft may fail the connection attempt immediately.
        accepted |= {result, "refused", "unreachable"} if result == "timeout" else {result}
        # With externalTrafficPolicy Local, kube-proxy intends pods to reach all endpoints, but the response of an
        # endpoint on the caller's own node is lost. With weft, such a call may succeed.
        if result == "timeout" and target.route == "NodePort" and caller.mesh != "disabled":
            accepted |= {
                Answer(endpoint, CALLER) for endpoint in target.endpoints if is_allowed(live, caller, target, endpoint)
            }
        # If a call both fails without the mesh and is denied by an intention, either error may occur first.
        if not all(is_allowed(live, caller, target, endpoint) for endpoint in target.endpoints):
            accepted |= DENIALS
    return accepted


def difference(results, accepted):
    """Returns a description of how `results` differ from `accepted`, or None if they match."""
    got, wanted = endpoints_in(results), endpoints_in(accepted)
    if got - wanted:
        return "another pod or port answers" if wanted else "ANSWERS, but must fail"
    if failures := sorted({"closed" if one == "reset" else one for one in results - accepted if isinstance(one, str)}):
        return f"{', '.join(failures)} in place of {'an answer' if wanted else 'a denial' if accepted >= DENIALS else ' or '.join(sorted(accepted))}"
    if wanted - got:
        return "a pod never answers"
    return "the application sees another address" if results - accepted else None
