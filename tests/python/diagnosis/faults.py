"""Faults that operators cause, with the places where each can occur and its expected cause.

A fault is a function that takes the site, a place, a path and a random generator, and returns a `Planted`.
"""

import dataclasses
from collections.abc import Callable

from ..harness import until
from .machine import APPLICATION_PORT, freeze
from .site import API_PORT, HTTPS_PORT, MESH_PORT, PROXY_PORT, STOCK_PORT

# The service that runs at each place.
SERVICE = {"caller": "shop", "callee": "api", "gateway": "edge", "peer": "stock"}
CALLED = ["callee call", "callee gateway", "peer peer"]
CALLING = ["caller call", "caller peer", "gateway gateway"]
# Tuples of a fault, its place, and a path that it may affect.
COMBINATIONS = []
# For each fault, the pattern that the first line of `weft check` must match.
FIRST_LINES = {}


@dataclasses.dataclass
class Planted:
    undo: Callable[[], object]
    # Reason ids or step kinds. The first cause of a correct explanation must be one of them.
    causes: tuple[str, ...]
    # Words that the summary or remedy of a correct explanation must contain.
    words: tuple[str, ...] = ()
    # The check that must report the fault when `weft check` runs on another machine.
    finding: str = ""
    # Whether the suggested remedy is a command that must repair the fault.
    is_mended_by_remedy: bool = False


def at(*combinations, first_line):
    def add(fault):
        COMBINATIONS.extend((fault, *one.split()) for one in combinations)
        FIRST_LINES[fault] = first_line
        return fault

    return add


def called_port(path):
    return MESH_PORT if path == "peer" else PROXY_PORT


def refusal(random):
    return random.choice(["drop", "reject with tcp reset", "reject with icmpx admin-prohibited"])


# Firewalls


@at(*CALLED, *CALLING, first_line="21000|firewall")
def blocked_proxy_port(site, place, path, random):
    hook = "output" if f"{place} {path}" in CALLING else "input"
    undo = site.machines[place].block(hook, f"tcp dport {called_port(path)} {refusal(random)}")
    return Planted(undo, ("connection", "proxy.connect"), (str(called_port(path)), "firewall"))


@at(*CALLED, first_line="9000|api (accepts no|does not accept)")
def blocked_application_port(site, place, _path, random):
    undo = site.machines[place].block("input", f"tcp dport {APPLICATION_PORT} {refusal(random)}")
    return Planted(undo, ("proxy.no_application",), (SERVICE[place], "firewall"))


@at("caller call", "caller peer", "gateway gateway", first_line="443|500[01]|stopped|no requests")
def blocked_entrance(site, place, path, _random):
    port = {"call": API_PORT, "peer": STOCK_PORT, "gateway": HTTPS_PORT}[path]
    return Planted(site.machines[place].block("input", f"tcp dport {port} drop"), ("probe.local_port",), (str(port),))


# Only the probe of `weft explain` measures packet loss. `weft check` only reports the failing call.
@at(*CALLED, first_line="api.*(without a response|connect|reached)")
def lost_packets(site, place, path, random):
    undo = site.machines[place].block(
        "input", f"tcp dport {called_port(path)} numgen random mod 100 < {random.randint(40, 60)} drop"
    )
    return Planted(undo, ("probe.packet_loss", "connection"))


@at("caller dns", first_line="DNS")
def blocked_dns_port(site, place, _path, random):
    return Planted(
        site.machines[place].block("input", f"udp dport 8600 {random.choice(['drop', 'reject'])}"), ("dns.no_answer",)
    )


@at("callee call", "callee gateway", first_line="callee-west")
def cut_off_before_an_intention(site, place, path, _random):
    restore = site.change_entry("server", "service-intentions", lambda entry: entry["Sources"].pop(path == "gateway"))
    until(lambda: site.clients[path].results[-1][1], False)
    undo = site.machines[place].block("input", "tcp sport 8300 drop")
    restore()
    return Planted(undo, ("call.no_report", "call.proxy_behind"), ("8300", site.machines[place].node), "others.silent")


# Tokens


@at("caller dns", first_line="token")
def deleted_dns_token(site, place, _path, _random):
    site.delete_token("dns", place)
    return Planted(lambda: restore_dns_token(site), ("dns.token",), finding="acl.own_tokens", is_mended_by_remedy=True)


@at("caller dns", first_line="token")
def narrow_dns_token(site, _place, _path, random):
    site.set_dns_token(random.choice([{}, {"NodeIdentities": [{"NodeName": "other", "Datacenter": "west"}]}]))
    return Planted(lambda: restore_dns_token(site), ("dns.token",), finding="dns.answers", is_mended_by_remedy=True)


def restore_dns_token(site):
    site.set_dns_token({"TemplatedPolicies": [{"TemplateName": "builtin/dns"}]})


@at(*CALLED, *CALLING, first_line="token")
def deleted_service_token(site, place, _path, _random):
    site.delete_token(SERVICE[place], place)
    return Planted(
        lambda: site.register(SERVICE[place]), ("proxy.view_refused", "acl.own_tokens"), ("token",), "acl.own_tokens"
    )


# Clocks and certificates


@at("callee call", "callee gateway", "caller call", "caller peer", "gateway gateway", first_line="clock")
def wrong_clock(site, place, _path, random):
    machine = site.machines[place]
    machine.set_clock(random.choice([-1, 1]) * random.randint(100, 400))
    return Planted(lambda: machine.set_clock(0), ("clock.skew",), (machine.node,), "gossip.clocks")


@at("gateway gateway", first_line="expired")
def expired_certificate(site, _place, _path, _random):
    site.api("server").put("/config", site.certificates.entry(seconds_left=2))
    return Planted(
        lambda: site.api("server").put("/config", site.certificates.entry()),
        ("gateway.certificate",),
        ("shop",),
        "ca.gateways",
    )


# Addresses


@at(*CALLED, first_line=r":9\d{3}|api (accepts no|does not accept)")
def wrong_application_port(site, place, _path, random):
    port = random.randint(9001, 9999)
    site.register(SERVICE[place], lambda service: service.update(Port=port))
    return Planted(lambda: site.register(SERVICE[place]), ("proxy.no_application",), (SERVICE[place],))


@at(*CALLED, first_line=r"10\.53\.0\.(37|1)\b")
def wrong_address(site, place, path, random):
    name = "mesh" if path == "peer" else "api"
    # The first address is unused. The second belongs to a machine that does not run this proxy.
    address = random.choice([site.machines[place].address + "7", site.machines["server"].address])

    def change(service):
        proxy = service["Connect"]["SidecarService"] if name == "api" else service
        proxy.update(Address=address, Proxy={"Config": {"bind_address": "0.0.0.0"}})

    site.register(name, change)
    return Planted(lambda: site.register(name), ("connection", "proxy.connect"), (address,))


# Names


def misspelt(name, random):
    at = random.randrange(len(name) - 1)
    return random.choice([name[:at] + name[at + 1] + name[at] + name[at + 2 :], name + "s", name[:at] + name[at + 1 :]])


@at("server call", "server gateway", "peer peer", first_line="intention")
def misspelt_intention(site, place, path, random):
    def change(entry):
        source = entry["Sources"][path == "gateway"]
        source["Name"] = misspelt(source["Name"], random)

    return Planted(
        site.change_entry(place, "service-intentions", change), ("intention",), is_mended_by_remedy=place == "server"
    )


@at("caller call", "caller peer", first_line="upstream")
def misspelt_upstream(site, _place, path, random):
    def change(service):
        upstream = service["Connect"]["SidecarService"]["Proxy"]["Upstreams"][path == "peer"]
        upstream["DestinationName"] = misspelt(upstream["DestinationName"], random)

    site.register("shop", change)
    return Planted(lambda: site.register("shop"), ("upstream",))


@at("server gateway", first_line="route")
def misspelt_route(site, place, _path, random):
    def change(entry):
        reference = random.choice([entry["Parents"][0], entry["Rules"][0]["Services"][0]])
        reference["Name"] = misspelt(reference["Name"], random)

    return Planted(site.change_entry(place, "http-route", change), ("route", "upstream"), ("route",))


@at("server call", "server gateway", first_line="subset")
def misspelt_subset(site, place, _path, random):
    subsets = {"v1": {"Filter": f"Service.Meta.{misspelt('version', random)} == v1"}}
    return Planted(
        site.change_entry(place, "service-resolver", lambda entry: entry.update(Subsets=subsets)),
        ("call.empty_subset",),
    )


@at("peer peer", first_line="export")
def misspelt_export(site, place, _path, random):
    undo = site.change_entry(
        place, "exported-services", lambda entry: entry["Services"][0].update(Name=misspelt("stock", random))
    )
    return Planted(undo, ("proxy.not_imported",), ("export",))


# Processes


@at(*CALLED, first_line="api.*(slow|respon|answer)")
def slow_application(site, place, _path, random):
    site.machines[place].start_application(delay=random.randint(3, 9))
    return Planted(site.machines[place].start_application, ("application",), ("slow",))


@at(*CALLED, first_line=r"api.*\b5(0\d|xx)")
def failing_application(site, place, _path, random):
    status = random.choice([500, 502, 503])
    site.machines[place].start_application(status)
    return Planted(site.machines[place].start_application, ("application", "answer"), (str(status), "application"))


@at(*CALLED, first_line="9000|api (accepts no|does not accept)")
def dead_application(site, place, _path, _random):
    site.machines[place].stop_application()
    return Planted(site.machines[place].start_application, ("proxy.no_application",), (SERVICE[place],))


@at(*CALLED, first_line="api.*(slow|respon|answer)")
def frozen_application(site, place, _path, _random):
    return Planted(freeze(site.machines[place].application.process.pid), ("application",), (SERVICE[place],))


@at(*CALLED, *CALLING, first_line="prox(y|ies)")
def frozen_proxy(site, place, _path, _random):
    return Planted(freeze(site.machines[place].proxy_process()), ("proxies",))


@at("callee call", "callee dns", "callee gateway", first_line="maintenance")
def forgotten_maintenance(site, place, _path, random):
    flag = random.choice(["", "-service=api"])
    site.machines[place].run(f"weft maint -enable {flag}")
    undo = lambda: site.machines[place].run(f"weft maint -disable {flag}")
    return Planted(
        undo,
        ("instance", "instances", "dns.nothing_healthy"),
        ("maint",),
        "agent.maintenance",
        is_mended_by_remedy=True,
    )


@at("server call", "server dns", first_line="server|leader")
def frozen_server(site, place, _path, _random):
    return Planted(freeze(site.machines[place].agent.process.pid), ("servers",))
