"""Lists the matrix cells in which a setting does not apply, each with a reason.

The last section of the settings reference is generated from this list.
"""

import collections
import fnmatch

from .matrix_views import PROXIES
from .paths import PLACES

# `settings` maps entry kinds to patterns of setting paths. None for `proxies` or `places` means all of them.
Limit = collections.namedtuple("Limit", "settings proxies why places", defaults=[None])
GATEWAYS = ["ingress", "API", "terminating"]
SIDECARS = ["sidecar", "own process", "Envoy"]
TITLE = "## Where a setting does not apply\n"


def but(*proxies):
    return [proxy for proxy in PROXIES if proxy not in proxies]


OF_CALLS = "max_inbound_connections local_*_timeout_ms handshake_timeout_ms"
FOR_CLIENTS = "trusted_proxies proxy_protocol"


def config(keys):
    """Returns patterns for the given `Config` keys, in both proxy-defaults and registrations."""
    return {
        "proxy-defaults": " ".join(f"Config.{key}" for key in keys.split()),
        "registration": " ".join(f"Proxy.Config.{key}" for key in keys.split()),
    }


LIMITS = [
    Limit(
        {
            "*": "Meta Status",
            "service-intentions": "Sources.Description Sources.Type Sources.Precedence Sources.Legacy*",
        },
        None,
        "they only describe",
    ),
    Limit(
        {
            "canary": "*",
            "exported-services": "*",
            "kv-history": "*",
            "mesh": "AllowEnablingPermissiveMutualTLS Peering.*",
        },
        None,
        "servers apply them",
    ),
    Limit(
        {
            "acme-certificate": "*",
            "inline-certificate": "*",
            "file-system-certificate": "*",
            "jwt-provider": "JSONWebKeySet.Remote.* *.Filename",
            "api-gateway": "*.Kind *.SectionName",
            "http-route": "Parents.Kind",
            "tcp-route": "Parents.Kind",
        },
        None,
        "they say where a certificate, key or entry is found, in the same way for each proxy",
    ),
    Limit(
        {
            "registration": "ID Name Tags Address Port TaggedAddresses EnableTagOverride SocketPath Check Checks TagChecks Token Locality.* Weights.* Ports.* Connect.* Kind "
            "Proxy.DestinationService*",
            "service-defaults": "Destination.*",
        },
        None,
        "they define the service and its instances in the catalog",
    ),
    Limit(config("builtin_proxy"), None, "it says which program runs the proxy"),
    Limit(
        {
            "*": "*.ParsedFromCheck",
            "registration": "Namespace Partition EnterpriseMeta *.DestinationType *.DestinationNamespace *.DestinationPartition *.CentrallyConfigured",
            "service-defaults": "UpstreamConfig.Defaults.Name UpstreamConfig.Defaults.Peer",
            "proxy-defaults": "FailoverPolicy.Mode",
            "service-resolver": "*.Policy.Mode *.ChoiceCount *.RingHashConfig.*",
            "mesh": "TLS.*",
            "service-router": "*.Header.Contains *.Namespace *.Partition",
            "service-splitter": "*.Namespace *.Partition",
        },
        None,
        "each value that is neither refused nor reported leads to the same behaviour",
    ),
    Limit({"registration": "*.LocalBindSocketMode"}, None, "it belongs to the file of `LocalBindSocketPath`"),
    Limit(
        {"api-gateway": "*", "http-route": "*", "tcp-route": "*"},
        but("API"),
        "they configure API gateways, which Envoy cannot be",
    ),
    Limit({"ingress-gateway": "*"}, but("ingress", "Envoy"), "it configures ingress gateways"),
    Limit({"terminating-gateway": "*"}, but("terminating", "Envoy"), "it configures terminating gateways"),
    Limit(
        {"http-route": "*.MaxConnections", "tcp-route": "*.MaxConcurrentRequests"},
        ["API"],
        "the first limits TCP services, the second HTTP services",
    ),
    Limit({"*": "*MeshGateway.Mode"}, None, "calls within a datacenter pass no mesh gateway", ["local"]),
    Limit(
        {"*": "PrioritizeByLocality.Mode"}, None, "zones are compared only within a datacenter", ["datacenter", "peer"]
    ),
    Limit(
        {"registration": "*.Config.instance *.DestinationPort"},
        None,
        "they cannot be called in another cluster: the upstream is refused and reported",
        ["datacenter", "peer"],
    ),
    Limit(
        {
            "service-defaults": "Mode MutualTLSMode TransparentProxy.* Expose.*",
            "proxy-defaults": "Mode MutualTLSMode TransparentProxy.* Expose.* Config.bind_port",
            "registration": "Proxy.Mode Proxy.TransparentProxy.* Proxy.Expose.* Proxy.LocalService* Proxy.Upstreams.* Proxy.Config.bind_port Proxy.Config.protocol",
        },
        GATEWAYS,
        "a gateway has no application beside it; its config entry names its ports and services",
    ),
    Limit(
        {
            "service-intentions": "*",
            "service-defaults": "Protocol MaxInboundConnections Local*",
            "proxy-defaults": "EnvoyExtensions",
        },
        ["ingress", "API"],
        "they are about calls from the mesh, which these gateways do not accept",
    ),
    Limit(config(OF_CALLS + " protocol"), ["ingress", "API"], "the same"),
    Limit(
        {"service-defaults": "UpstreamConfig.*"},
        ["ingress", "API"],
        "set `Defaults` of the gateway's entry, or the limits of its services",
    ),
    Limit(config(FOR_CLIENTS), [*SIDECARS, "terminating"], "they are about clients outside the mesh"),
    Limit(config("connect_timeout_ms"), SIDECARS, "it is for gateways; a sidecar has one for each upstream"),
    Limit(config("envoy_gateway_*"), SIDECARS, "they say where gateways listen"),
    Limit({"jwt-provider": "*"}, ["ingress"], "its entry cannot require tokens: use an API gateway, or intentions"),
    Limit(
        {"service-router": "*", "service-resolver": "RequestTimeout"},
        ["API"],
        "its `http-route` takes their place",
        ["local", "datacenter"],
    ),
    Limit({"service-resolver": "RequestTimeout"}, ["API"], "the same", ["peer"]),
    Limit(
        {
            "service-router": "*",
            "service-splitter": "*",
            "service-defaults": "UpstreamConfig.*",
            "*": "*MeshGateway.Mode PrioritizeByLocality.Mode",
            "service-resolver": "DefaultSubset *Timeout Redirect.* Failover.*",
        },
        ["terminating"],
        "the caller's proxy applies them",
    ),
    Limit(
        {"service-resolver": "*.SlowStartWindow *.HashPolicies.*"},
        ["terminating"],
        "they select the gateway, which then selects an instance by load",
    ),
    Limit(
        {"mesh": "TransparentProxy.*"},
        but("Envoy"),
        "it is about transparent sidecars, and weft's have it in the plan of their machine",
    ),
    Limit(
        {"service-resolver": "Subsets.*"},
        ["terminating"],
        "the server names of peers have no subset: their calls reach any instance",
        ["peer"],
    ),
    Limit({"mesh": "HTTP.SanitizeXForwardedClientCert"}, ["terminating"], "it never sends the caller's identity"),
    Limit(
        {"*": "*.outage_timeout_ms"},
        ["Envoy"],
        "it is for tunnels between proxies of weft; Envoy's connections end as TCP decides",
    ),
    Limit(
        {"jwt-provider": "*", "service-intentions": "*JWT.*"},
        ["Envoy"],
        "weft does not set up tokens in Envoy: it denies these requests, and `weft proxy status` reports that",
    ),
    Limit(
        {"service-router": "*.Fault.*", "*": "*MutualTLSMode *.tracing_* *.DestinationPort"},
        ["Envoy"],
        "not built yet for Envoy; `weft proxy status` reports each of them",
    ),
]


def matches(limit, setting):
    kind, path = setting.split()
    return any(
        fnmatch.fnmatchcase(kind, kinds) and fnmatch.fnmatchcase(path, pattern)
        for kinds, patterns in limit.settings.items()
        for pattern in patterns.split()
    )


def excluded(setting):
    """Returns the cells in which `setting` does not apply."""
    return {
        (proxy, place)
        for limit in LIMITS
        if matches(limit, setting)
        for proxy in limit.proxies or PROXIES
        for place in limit.places or PLACES
    }


def unused(settings):
    patterns = [
        {kind: pattern} for limit in LIMITS for kind, patterns in limit.settings.items() for pattern in patterns.split()
    ]
    return [
        pattern for pattern in patterns if not any(matches(Limit(pattern, None, ""), setting) for setting in settings)
    ]


def page():
    lines = [TITLE, INTRODUCTION, "| Settings | Not for | Why |", "|---|---|---|"]
    for limit in LIMITS:
        names = "; ".join(
            f"`{kind}`"
            if patterns == "*"
            else ", ".join(f"`{name}`" for name in patterns.split()) + ("" if kind == "*" else f" of `{kind}`")
            for kind, patterns in limit.settings.items()
        )
        where = ", ".join(limit.proxies or ["any plan"]) + (f" ({', '.join(limit.places)})" if limit.places else "")
        lines.append(f"| {names} | {where} | {limit.why} |")
    return "\n".join(lines) + "\n"


INTRODUCTION = """A setting that takes effect does so in a *sidecar* that the agent runs, in one in its *own process*, in *ingress*, *API* and
*terminating* gateways, and in *Envoy*; and for requests that stay *local*, go to another *datacenter*, or to a *peer*. A test
changes each setting and sees the change in each of these plans, or in Envoy's own configuration. These are the exceptions.
"""
