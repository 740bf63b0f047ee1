"""Checks that every setting takes effect in every kind of proxy, for local, cross-datacenter and peer requests.

A cell of the matrix is a pair of a proxy kind and a destination ("place"). A cell is closed once changing the
setting changes that proxy's configuration, or if `matrix_limits` lists an exception for it.

`WEFT_WRITE_PAGE=1` updates the last section of the settings reference. `WEFT_MATRIX=PATTERN` tests only the
matching settings.
"""

import collections
import datetime
import fnmatch
import os
import pathlib
import re
import time

from ..clients.mesh_xds import rejected
from ..harness import SOON
from . import matrix_limits
from .matrix_samples import ENVOY_INGRESS_PORT, Each, Either, Fixed, gateways, samples
from .matrix_views import ADMIN_PORTS, PROXIES, views
from .paths import PLACES, three_clusters
from .tools import envoy_gateway, gateway

PAGE = pathlib.Path(__file__).parents[3] / "docs/src/reference/settings.md"
CELLS = {(proxy, place) for proxy in PROXIES for place in PLACES}


def settings_with_effect(page):
    """Returns `KIND PATH` for each setting that the settings reference marks as "takes effect"."""
    kind, settings = None, []
    for line in page.splitlines():
        if line.startswith("## "):
            kind = line[3:].strip("`") if "`" in line else "registration"
        elif "| takes effect" in line:
            names, _, parents = line.split("|")[1].partition(" of ")
            prefixes = [parent + "." for parent in re.findall("`(.*?)`", parents)] or [""]
            settings += [f"{kind} {prefix}{name}" for prefix in prefixes for name in re.findall("`(.*?)`", names)]
    return settings


def original(value):
    """Returns a sample value with every `Either` replaced by its initial value."""
    if isinstance(value, Either):
        return original(value.before)
    if isinstance(value, list):
        return [original(item) for item in value]
    if isinstance(value, dict):
        return {
            key: member
            for key, member in ((key, original(member)) for key, member in value.items())
            if member is not None
        }
    return value


def another(value):
    """Returns a different value of the same type."""
    match value:
        case Either():
            return value.after
        case bool():
            return not value
        case int():
            return value + 1
        case list():
            return [another(value[0]), *value[1:]]
        case dict():
            return {key: another(member) for key, member in value.items()}
    return f"{int(value[:-1]) + 1}s" if re.fullmatch(r"\d+s", value) else value + "x"


def changed(value, path):
    """Returns the sample with a different value at `path`, or None if the sample has no such setting."""
    if isinstance(value, list):
        results = [(at, result) for at, item in enumerate(value) if (result := changed(item, path)) is not None]
        results = dict(results if isinstance(value, Each) else results[:1])
        return [results.get(at, item) for at, item in enumerate(value)] if results else None
    if not isinstance(value, dict):
        return None
    key = next(iter(value), None) if path[0] == "*" else path[0]
    if value.get(key) is None or isinstance(value[key], Fixed):
        return None
    if len(path) == 1:
        return value | {key: another(value[key])} | getattr(value[key], "siblings", {})
    member = changed(value[key], path[1:])
    return None if member is None else value | {key: member}


def kind_of(document):
    return "registration" if "Port" in document else document["Kind"]


def write(host, document):
    host.put("/agent/service/register" if kind_of(document) == "registration" else "/config", original(document))


def wait_for(look, is_done):
    deadline = time.monotonic() + SOON
    while not is_done(seen := look()) and time.monotonic() < deadline:
        time.sleep(0.02)
    return seen


def settled(look):
    seen, deadline = look(), time.monotonic() + SOON
    while time.monotonic() < deadline:
        time.sleep(0.4)
        before, seen = seen, look()
        if before == seen:
            return seen
    raise RuntimeError(f"the configuration of the proxies still changes after {SOON} s")


def try_sample(world, sample, open_cells):
    """Changes each of the sample's settings that has open cells, and closes the cells whose configuration changes."""
    written = [*sample.needs, *sample.entries]
    # Deduplicate the entries. One that is written twice is restored once, after the entries written in between.
    entries = {
        (host, document["Kind"], document["Name"]): None
        for host, document in written
        if kind_of(document) != "registration"
    }
    stored = [
        (host, f"{kind}/{name}", [row for row in host.get(f"/config/{kind}") if row.get("Name", "mesh") == name])
        for host, kind, name in entries
    ]

    def look():
        return views(world, sample.envoy)

    for host, document in written:
        write(host, document)
    base = settled(look)
    for setting, all_cells in open_cells.items():
        kind, path = setting.split()
        cells = {cell for cell in all_cells if cell[0] in (sample.proxies or PROXIES)}
        changes = [
            (host, document, changed(document, path.split(".")))
            for host, document in sample.entries
            if cells and kind_of(document) == kind
        ]
        changes = [change for change in changes if change[2]]
        if not changes:
            continue
        try:
            for host, _, document in changes:
                write(host, document)
            seen = wait_for(look, lambda seen, cells=cells, base=base: all(seen[cell] != base[cell] for cell in cells))
            all_cells -= {cell for cell in cells if seen[cell] != base[cell]}
        except RuntimeError as error:
            print(f"      {setting}: {error}", flush=True)
        for host, document, _ in changes:
            write(host, document)
        if wait_for(look, lambda seen, base=base: seen == base) != base:
            raise RuntimeError(f"{setting}: the configuration is another one after the setting has been restored")
    for host, name, rows in reversed(stored):
        if rows:
            host.put("/config", rows[0])
        else:
            host.send("DELETE", f"/config/{name}")


def complete(part, world):
    """Adds Envoy gateways, and service instances that are in another zone and have a warning status."""
    here = world.here
    for registration in gateways(here):
        here.put("/agent/service/register", registration)
    for host, name in [(here, "app"), (world.far, "app"), (world.east, "app"), (here, "linked")]:
        sidecar = {"Connect": {"SidecarService": {"Port": 21050}}} if name == "app" else {}
        host.put(
            "/agent/service/register",
            {
                "ID": f"{name}-b",
                "Name": name,
                "Address": host.address,
                "Port": 9050,
                "Locality": {"Region": "r", "Zone": "b"},
                "Check": {"TTL": "1h", "Status": "warning"},
            }
            | sidecar,
        )
    ingress = here.get("/config/ingress-gateway/ingress")
    ingress["Listeners"][0]["Port"] = ENVOY_INGRESS_PORT
    here.put("/config", ingress | {"Name": "ingress-envoy"})
    here.put("/config", here.get("/config/terminating-gateway/out") | {"Name": "out-envoy"})
    for host, kind, name, port in [
        (here, "ingress", "ingress-envoy", ENVOY_INGRESS_PORT),
        (here, "terminating", "out-envoy", 8445),
        (world.east, "mesh", "mesh-envoy", 8445),
    ]:
        gateway(host, kind, name, port)
        envoy_gateway(part, host, kind, name, ADMIN_PORTS[name], "")


def matrix(part):
    table, _, limits = PAGE.read_text().partition(matrix_limits.TITLE)
    if os.environ.get("WEFT_WRITE_PAGE"):
        PAGE.write_text(table + matrix_limits.page())
    else:
        part.report.check("the page has the limits", matrix_limits.TITLE + limits == matrix_limits.page(), True)
    everything = settings_with_effect(table)
    part.report.check("each limit is about a setting", matrix_limits.unused(everything), [])
    settings = fnmatch.filter(everything, os.environ.get("WEFT_MATRIX", "*"))
    open_cells = {setting: CELLS - matrix_limits.excluded(setting) for setting in settings}
    expected = sum(map(len, open_cells.values()))
    world = three_clusters(part)
    complete(part, world)
    now = datetime.datetime.now(datetime.UTC)
    world.in_an_hour, world.in_two_hours = (
        f"{now + datetime.timedelta(hours=hours):%Y-%m-%dT%H:%M:%SZ}" for hours in (1, 2)
    )
    for sample in samples(part, world):
        try_sample(world, sample, open_cells)
    left = collections.defaultdict(list)
    for setting, cells in open_cells.items():
        places = {proxy: [place for place in PLACES if (proxy, place) in cells] for proxy in PROXIES}
        left["; ".join(f"{proxy}: {' '.join(where)}" for proxy, where in places.items() if where)].append(setting)
    left.pop("", None)
    for cells, names in left.items():
        print(f"      open for {cells}\n        " + "\n        ".join(names))
    part.report.check(
        f"{len(settings)} settings: {expected} cells show an effect, the other {len(settings) * len(CELLS) - expected} have a reason",
        len(left),
        0,
    )
    part.report.check("the Envoys have refused nothing", rejected(world.here) + rejected(world.east), [])
