"""Defines how labels may change the result of a call. All other results must be the same as without weft."""

from .matrix import SEPARATED, ProbeCall
from .project import transport


def accepted_results(containers, call, plain):
    """Returns the acceptable results with labels for a call whose result without labels is `plain`."""
    if plain == "Temporary failure in name resolution" and ".consul " in call and containers[call.split()[0]].in_mesh:
        # An internal network has no upstream resolver, but the agent still resolves `.consul` names.
        return ["Name or service not known"]
    if not isinstance(call, ProbeCall) or call.kind == "ping" or plain in (SEPARATED, "no answer"):
        return [plain]
    target = containers.get(call.target)
    if not target or not target.in_mesh:
        return [plain]
    caller = containers[call.caller].owner if call.caller in containers else None
    from_host = call.caller == "host" or (caller and caller.network_mode == "host")
    from_mesh = caller and caller.in_mesh
    allowed = from_mesh and (caller is target or allows(target, caller))
    is_open = str(call.port) in label_values(target, "weft.public") or (from_host and is_for_host(target, call))
    answered = isinstance(plain, dict)

    is_http = target.labels.get("weft.protocol", "tcp") != "tcp" and call.port == service_port(target)
    if call.target != call.address.owner:
        if is_open or not answered:
            return [plain]
        if not from_mesh or call.kind == "udp":
            # The call arrives from the host, without an identity.
            return ["no answer", "refused", "closed"]
        if not allows(target, caller):
            return ["HTTP 403" if is_http else "closed"]
        # The proxy carries the call, so the application does not see the address of Docker's gateway.
        return [plain | {"peer": peer} for peer in (plain["local"], plain["local"]._replace(owner=caller.name))]
    if call.kind == "udp":
        return [plain] if allowed or is_open else ["no answer"]
    if not from_mesh:
        return [plain] if is_open else ["refused"]
    if not allowed:
        # A denied call to a closed port may fail because of either the denial or the closed port.
        return ["HTTP 403" if is_http else "reset", *([] if answered else [plain])]
    return [plain | {"peer": plain["local"]}] if is_http and answered else [plain]


def label_values(container, label):
    return {value.strip() for one in container.group for value in one.labels.get(label, "").split(",")}


def allows(target, caller):
    names = [
        "*",
        *(
            name
            for one in caller.group
            for name in (one.service, one.labels.get("weft.service") or one.labels["com.docker.compose.service"])
        ),
    ]
    project = caller.labels["com.docker.compose.project"]
    prefixes = [
        "*/",
        "default/",
        f"{project}/",
        *([""] if project == target.labels["com.docker.compose.project"] else []),
    ]
    return any(prefix + name in label_values(target, "weft.allow") for prefix in prefixes for name in names)


def is_for_host(target, call):
    bindings = target.published.get((transport(call.kind), call.port))
    return bindings and all(one["HostIp"].startswith("127.") or one["HostIp"] == "::1" for one in bindings)


def service_port(container):
    ports = [
        port for ports in (container.published, container.exposed) for kind, port in sorted(ports) if kind == "tcp"
    ]
    return int(container.labels.get("weft.port") or next(iter(ports), 0))
