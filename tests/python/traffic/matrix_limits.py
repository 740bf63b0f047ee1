"""The cells of the matrix in which a setting does not apply, each with its reason. They are the end of the page on settings."""

import collections
import fnmatch

from .matrix_views import PROXIES
from .paths import PLACES

# `settings`: patterns by kind. `proxies`, `places`: None is all.
Limit = collections.namedtuple("Limit", "settings proxies why places", defaults=[None])
GATEWAYS = ["ingress", "API", "terminating"]
SIDECARS = ["sidecar", "own process", "Envoy"]
TITLE = "## Where a setting does not apply\n"


def but(*proxies):
    return [proxy for proxy in PROXIES if proxy not in proxies]


LIMITS = [
    Limit({"*": "Meta Status"}, None, "they describe the entry"),
    Limit({"canary": "*"}, None, "servers turn it into a splitter"),
    Limit({"exported-services": "*"}, None, "servers send the services to the peer"),
    Limit({"acme-certificate": "*", "inline-certificate": "*", "file-system-certificate": "*"}, None, "the listener of an API gateway gets the certificate that results"),
    Limit({"api-gateway": "*", "http-route": "*", "tcp-route": "*"}, but("API"), "they configure API gateways, which Envoy cannot be"),
    Limit({"ingress-gateway": "*"}, but("ingress", "Envoy"), "it configures ingress gateways"),
    Limit({"terminating-gateway": "*"}, but("terminating", "Envoy"), "it configures terminating gateways"),
    Limit({"service-intentions": "*"}, ["ingress", "API"], "nobody in the mesh calls them"),
    Limit({"service-router": "*", "service-splitter": "*", "service-defaults": "UpstreamConfig.*", "registration": "Proxy.Upstreams.*"}, ["terminating"], "the caller's proxy applies them"),
    Limit({"registration": "Proxy.Upstreams.*"}, ["ingress", "API"], "their config entries say what they call"),
    Limit({"service-router": "*"}, ["API"], "its `http-route` takes the place of the router", ["local", "datacenter"]),
]


def matches(limit, setting):
    kind, path = setting.split()
    return any(fnmatch.fnmatchcase(kind, kinds) and fnmatch.fnmatchcase(path, pattern) for kinds, patterns in limit.settings.items() for pattern in patterns.split())


def excluded(setting):
    """The cells of a setting that have a reason."""
    return {(proxy, place) for limit in LIMITS if matches(limit, setting) for proxy in limit.proxies or PROXIES for place in limit.places or PLACES}


def unused(settings):
    patterns = [{kind: pattern} for limit in LIMITS for kind, patterns in limit.settings.items() for pattern in patterns.split()]
    return [pattern for pattern in patterns if not any(matches(Limit(pattern, None, ""), setting) for setting in settings)]


def page():
    lines = [TITLE, INTRODUCTION, "| Settings | Not for | Why |", "|---|---|---|"]
    for limit in LIMITS:
        names = "; ".join(f"`{kind}`" if patterns == "*" else ", ".join(f"`{name}`" for name in patterns.split()) + ("" if kind == "*" else f" of `{kind}`")
                          for kind, patterns in limit.settings.items())
        where = ", ".join(limit.proxies or ["any plan"]) + (f" ({', '.join(limit.places)})" if limit.places else "")
        lines.append(f"| {names} | {where} | {limit.why} |")
    return "\n".join(lines) + "\n"


INTRODUCTION = """A setting that takes effect does so in a *sidecar* that the agent runs, in one in its *own process*, in *ingress*, *API* and
*terminating* gateways, and in *Envoy*; and for requests that stay *local*, go to another *datacenter*, or to a *peer*. A test
changes each setting and sees the change in each of these plans, or in Envoy's own configuration. These are the exceptions.
"""
