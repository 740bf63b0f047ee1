"""Faults between a gateway and its clients. Each fault makes all client requests fail.

A fault is a generator with three steps, separated by `yield`: prepare the site, inject the fault, and repair it.
"""

import dataclasses
from collections.abc import Callable, Iterator

from ..harness import until
from ..traffic.filters import token_issuer
from .site import HOST_NAME, HTTPS_PORT, NETWORK, Site, allow

HTTP_PORT = 80
GATEWAY_FAULTS = {}


@dataclasses.dataclass
class Fault:
    steps: Callable[[Site], Iterator[None]]
    # Patterns that a text must all match to count as a description of the cause.
    patterns: tuple[str, ...]
    path: str = "gateway"
    # The place where `weft check` and `weft explain` run.
    queried: str = "server"


def named_by(*patterns):
    def add(steps):
        GATEWAY_FAULTS[steps.__name__] = Fault(steps, patterns)
        return steps

    return add


def replaced_certificate(site, **changes):
    yield
    site.api("server").put("/config", site.certificates.entry(**changes))
    yield
    site.api("server").put("/config", site.certificates.entry())


def replaced_call(site, call):
    yield
    site.clients["gateway"].call = call
    yield
    site.clients["gateway"].call = site.gateway_call()


def changed_route(site, **fields):
    yield
    restore = site.change_entry("server", "http-route", lambda route: route.update(fields))
    yield
    restore()


# Certificates


@named_by("certificate", "intermediate|chain")
def certificate_without_intermediate(site):
    yield from replaced_certificate(site, has_chain=False)


@named_by("certificate", r"(shop|blog)\.example|\bname")
def certificate_for_another_host(site):
    yield from replaced_certificate(site, host="blog.example")


# Faults of a load balancer in front of the gateway, simulated by the client


@named_by("edge", "PROXY.protocol")
def unexpected_proxy_protocol(site):
    header = f"PROXY TCP4 {NETWORK}.200 {site.machines['gateway'].address} 40000 {HTTPS_PORT}\r\n"
    yield from replaced_call(site, site.gateway_call(preface=header.encode()))


@named_by("edge", "plain|without TLS|clear text|unencrypted")
def plain_http_at_tls_port(site):
    yield from replaced_call(site, site.gateway_call(authority=None))


@named_by("edge", "redirect")
def redirect_loop(site):
    """The load balancer starts to terminate TLS, and forwards to the port that redirects to HTTPS."""

    def add_redirect(gateway):
        gateway["Listeners"].append({"Name": "plain", "Port": HTTP_PORT, "Protocol": "http"})
        gateway["Meta"] = {"weft-https-redirect": "true"}

    site.change_entry("server", "http-route", lambda route: route["Parents"][0].update(SectionName="web"))
    site.change_entry("server", "api-gateway", add_redirect)
    yield from replaced_call(
        site, site.gateway_call(port=HTTP_PORT, authority=None, headers={"X-Forwarded-Proto": "https"})
    )


@named_by("edge", "stopped|no longer|no (more )?(requests|traffic)")
def load_balancer_stops_sending(site):
    yield from replaced_call(site, lambda: False)


# Routes


@named_by("route", "blog")
def route_of_another_team(site):
    """Another team's route takes over the traffic, because a route with a host name wins over a route without one."""
    api = site.api("server")
    site.run_service("caller", "blog", 9001, body="news")
    api.put("/config", {"Kind": "service-intentions", "Name": "blog", "Sources": allow({"Name": "edge"})})
    yield
    api.put(
        "/config",
        {
            "Kind": "http-route",
            "Name": "blog",
            "Parents": [{"Name": "edge"}],
            "Hostnames": [HOST_NAME],
            "Rules": [{"Services": [{"Name": "blog"}]}],
        },
    )
    yield
    api.send("DELETE", "/config/http-route/blog")


@named_by("edge", "route", "404|no route|host")
def changed_host_name(site):
    yield from changed_route(site, Hostnames=[f"www.{HOST_NAME}"])


@named_by("404", "route|rewrit")
def wrong_rewrite(site):
    rule = {
        "Matches": [{"Path": {"Match": "prefix", "Value": "/"}}],
        "Filters": {"URLRewrite": {"Path": "/v2/"}},
        "Services": [{"Name": "api"}],
    }
    yield from changed_route(site, Rules=[rule])


@named_by("token|JWT", "issue[dr]")
def wrong_jwt_issuer(site):
    api = site.api("server")
    token = token_issuer(site, api)
    site.clients["gateway"].call = site.gateway_call(headers={"Authorization": token("ann")})
    until(site.clients["gateway"].is_well)
    site.change_entry(
        "server",
        "http-route",
        lambda route: route["Rules"][0].update(Filters={"JWT": {"Providers": [{"Name": "corp"}]}}),
    )
    provider = api.get("/config/jwt-provider/corp")
    yield
    api.put("/config", provider | {"Issuer": provider["Issuer"] + "/"})
    yield
    api.put("/config", provider)
