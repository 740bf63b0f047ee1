#!/usr/bin/env python3
"""The dashboards of weft for Grafana, each a list of panels; written to dashboards/ beside this file.

    deploy/grafana/dashboards.py            writes them
    deploy/grafana/dashboards.py --check    fails if they are not what this writes

Any Grafana takes the files by "Import"; provisioning/ is for one that reads them from disk. They ask for the labels
`datacenter` and `instance` as deploy/prometheus/prometheus.yml makes them.
"""

import json
import pathlib
import sys

FOLDER = pathlib.Path(__file__).parent / "dashboards"
SOURCE = {"type": "prometheus", "uid": "${prometheus}"}
WIDTH = 24


def query(expr, legend="", **more):
    return {"datasource": SOURCE, "expr": expr, "legendFormat": legend, **more}


def panel(kind, title, unit, queries, width, height, says, options=None, **defaults):
    """`says` is what the panel answers, shown at its corner."""
    targets = [{"refId": "ABCDEFGH"[number], **target} for number, target in enumerate(queries)]
    return {"type": kind, "title": title, "description": says, "datasource": SOURCE, "targets": targets,
            "gridPos": {"w": width, "h": height}, "options": options or {},
            "fieldConfig": {"defaults": {"unit": unit, **defaults}, "overrides": []}}


def lines(title, unit, *queries, width=8, says="", **defaults):
    options = {"legend": {"displayMode": "list", "placement": "bottom", "showLegend": True, "calcs": []},
               "tooltip": {"mode": "multi", "sort": "desc"}}
    return panel("timeseries", title, unit, queries, width, 8, says, options, min=0, **defaults)


def number(title, unit, expr, legend="", bad=None, low=False, says="", width=4, **more):
    """One figure of now. It is red from `bad` on, or below it if `low`."""
    colours = ("red", "green") if low else ("green", "red")
    steps = [{"value": None, "color": colours[0]}, {"value": bad, "color": colours[1]}] if bad is not None else [
        {"value": None, "color": "text"}]
    options = {"reduceOptions": {"calcs": ["lastNotNull"], "fields": "", "values": False}, "colorMode": "value",
               "graphMode": "none", "textMode": "auto", **more}
    return panel("stat", title, unit, [query(expr, legend, instant=True)], width, 4, says, options,
                 thresholds={"mode": "absolute", "steps": steps})


def variable(label, title, series):
    """A choice among the values of a label."""
    return {"name": label, "label": title, "type": "query", "datasource": SOURCE,
            "query": {"query": f"label_values({series}, {label})", "refId": label}, "refresh": 2, "sort": 1, "multi": True,
            "includeAll": True, "allValue": ".*", "current": {"text": ["All"], "value": ["$__all"]}}


def dashboard(name, title, variables, panels):
    x = y = row = 0
    for number, each in enumerate(panels, 1):
        place = each["gridPos"]
        if x + place["w"] > WIDTH:
            x, y, row = 0, y + row, 0
        place |= {"x": x, "y": y}
        x, row = x + place["w"], max(row, place["h"])
        each["id"] = number
    source = {"name": "prometheus", "label": "Prometheus", "type": "datasource", "query": "prometheus"}
    return {"uid": f"weft-{name}", "title": f"weft: {title}", "tags": ["weft"], "schemaVersion": 39, "editable": True,
            "refresh": "10s", "time": {"from": "now-30m", "to": "now"},
            "links": [{"type": "dashboards", "title": "", "tags": ["weft"], "asDropdown": False, "keepTime": True,
                       "includeVars": True}],
            "templating": {"list": [source, *variables]}, "panels": panels}


DATACENTER = variable("datacenter", "Datacenter", "weft_gossip_members")
HERE = 'datacenter=~"$datacenter"'

SERVERS = dashboard("servers", "servers", [DATACENTER], [
    number("Leader", "string", f'weft_raft_is_leader{{{HERE}}} == 1', "{{instance}}", textMode="name",
           says="Without one there are no writes."),
    number("Servers that answer", "short", f'count(weft_raft_term{{{HERE}}})',
           says="Writes need most of all servers: two of three, three of five."),
    number("Least free disk", "bytes", f'min(weft_disk_available_bytes{{{HERE}}} - weft_disk_reserve_bytes)', bad=2**30, low=True,
           says="Writes are refused below 5 % of the disk, or 4 GiB if that is less."),
    number("Agents connected", "short", f'sum(weft_server_agent_connections{{{HERE}}})'),
    number("Services", "short", f'max(weft_catalog_rows{{{HERE}, table="services"}})', says="Instances in the catalog."),
    number("Alerts", "short", f'count(ALERTS{{{HERE}, alertstate="firing"}}) or vector(0)', bad=1,
           says="That fire now, of all parts of weft."),
    lines("Writes", "wps", query(f'sum by (outcome) (rate(weft_raft_proposals_total{{{HERE}}}[$__rate_interval]))', "{{outcome}}"),
          says="What became of changes to the replicated state."),
    lines("Time of a write", "s", *(
        query(f'histogram_quantile({share}, sum by (le) (rate(weft_raft_commit_duration_seconds_bucket{{{HERE}}}[$__rate_interval])))', name)
        for share, name in ((0.5, "half of them"), (0.99, "99 %"))),
          says="From the proposal until it is on the disks of a majority. Slow disks show here first."),
    lines("Changes of the leader", "short", query(f'sum by (instance) (increase(weft_raft_leader_changes_total{{{HERE}}}[$__rate_interval]))', "{{instance}}"),
          says="As each server saw them. More than a few a day are too many."),
    lines("Requests of the API", "reqps", query(f'sum by (instance) (rate(weft_http_requests_total{{{HERE}}}[$__rate_interval]) and on (instance) weft_raft_term)', "{{instance}}")),
    lines("Requests that fail", "reqps", query(f'sum by (instance, route) (rate(weft_http_requests_total{{{HERE}, class="5xx"}}[$__rate_interval]))', "{{instance}} {{route}}"),
          says="Answered by 5xx, on servers and other agents."),
    lines("Free disk", "bytes", query(f'weft_disk_available_bytes{{{HERE}}}', "{{instance}}")),
])

ON = f'{HERE}, instance=~"$instance"'


def most(expr):
    """Of hundreds of machines those ten that are worth a look."""
    return query(f"topk(10, {expr})", "{{instance}}")


AGENTS = dashboard("agents", "agents", [DATACENTER, variable("instance", "Machine", f'weft_gossip_members{{{HERE}}}')], [
    number("Agents that answer", "short", f'count(up{{job="weft", {ON}}} == 1)'),
    number("Agents that do not", "short", f'count(up{{job="weft", {ON}}} == 0) or vector(0)', bad=1),
    number("Failed members", "short", f'max(weft_gossip_members{{{ON}, status="failed"}})', bad=1,
           says="Machines that the others have lost sight of."),
    number("Critical checks", "short", f'sum(weft_agent_checks{{{ON}, status="critical"}})', bad=1),
    number("Out of sync", "short", f'sum(weft_agent_out_of_sync{{{ON}}})', bad=1,
           says="Registrations and states of checks that are not in the catalog yet."),
    number("Longest without servers", "s", f'max(weft_autonomy_seconds{{{ON}}})', bad=60,
           says="Meanwhile an agent answers from what it knows."),
    lines("Critical checks", "short", most(f'sum by (instance) (weft_agent_checks{{{ON}, status="critical"}})')),
    lines("Names asked for", "reqps", query(f'sum by (rcode) (rate(weft_dns_queries_total{{{ON}}}[$__rate_interval]))', "{{rcode}}"),
          says="Questions to the DNS server, by what was answered."),
    lines("Time of a DNS answer", "s", most(f'histogram_quantile(0.99, sum by (instance, le) (rate(weft_dns_query_duration_seconds_bucket{{{ON}}}[$__rate_interval])))'),
          says="99 % are quicker. Other servers' time is included for names that are not weft's."),
    lines("Age of what an agent knows", "s", most(f'weft_view_age_seconds{{{ON}}}'),
          says="Of its oldest view; about a second while a server serves it."),
    lines("Requests of the API", "reqps", most(f'sum by (instance) (rate(weft_http_requests_total{{{ON}}}[$__rate_interval]))')),
    lines("Difference of clocks", "s", most(f'weft_gossip_clock_skew_seconds{{{ON}}}'),
          says="To the member whose clock differs most."),
])

# Each call is counted by both proxies. The caller's knows the calls that arrived nowhere, too.
CALLS = f'{HERE}, direction="outbound", source=~"$source", destination=~"$destination"'
CALLED = f'{HERE}, destination=~"$destination"'
PAIR = "sum by (source, destination)"


def failed(by):
    """The share of requests without an answer or with 5xx: 0 where none failed, not nothing."""
    asked = f'{by} (rate(weft_proxy_requests_total{{{CALLS}}}[$__rate_interval]))'
    lost = f'{by} (rate(weft_proxy_requests_total{{{CALLS}, status=~"5xx|none"}}[$__rate_interval]))'
    return f'({lost} or 0 * {asked}) / {asked}'


def quicker(share, by):
    return f'histogram_quantile({share}, {by} (rate(weft_proxy_request_seconds_bucket{{{CALLS}}}[$__rate_interval])))'


def who_calls_whom():
    asked = f'{PAIR} (rate(weft_proxy_requests_total{{{CALLS}}}[$__rate_interval]))'
    edges = f'label_join(label_replace({asked}, "target", "$1", "destination", "(.*)"), "id", " to ", "source", "destination")'
    found = panel("nodeGraph", "Who calls whom", "", [query(edges, refId="edges", format="table", instant=True)], 10, 12,
                  "Requests a second; on a service those that come to it.", {"edges": {"mainStatUnit": "/s"}})
    found["transformations"] = [{"id": "organize", "options": {
        "excludeByName": {"Time": True, "destination": True}, "renameByName": {"Value": "mainstat"}, "indexByName": {}}}]
    return found


def pairs():
    columns = [
        ("Requests", "reqps", f'{PAIR} (rate(weft_proxy_requests_total{{{CALLS}}}[$__rate_interval]))'),
        ("Failed", "percentunit", failed(PAIR)),
        ("Half within", "s", quicker(0.5, "sum by (source, destination, le)")),
        ("99 % within", "s", quicker(0.99, "sum by (source, destination, le)")),
        ("Connections", "cps", f'{PAIR} (rate(weft_proxy_connections_opened_total{{{CALLS}}}[$__rate_interval]))'),
    ]
    found = panel("table", "Pairs of services", "short", [query(expr, format="table", instant=True) for _, _, expr in columns],
                  14, 12, "As their callers see it. Services that speak no HTTP have connections only.",
                  {"sortBy": [{"displayName": "Requests", "desc": True}]})
    names = {f"Value #{'ABCDEFGH'[number]}": name for number, (name, _, _) in enumerate(columns)}
    found["transformations"] = [
        {"id": "merge", "options": {}},
        {"id": "organize", "options": {"excludeByName": {"Time": True}, "indexByName": {},
                                       "renameByName": {"source": "From", "destination": "To", **names}}}]
    found["fieldConfig"]["overrides"] = [
        {"matcher": {"id": "byName", "options": name}, "properties": [{"id": "unit", "value": unit}]} for name, unit, _ in columns]
    return found


def mutual_tls_share() -> str:
    def share(metric: str) -> str:
        total, proven = (f'sum by (destination) (rate(weft_proxy_{metric}_total{{{CALLED}, direction="inbound", source!="(exposed)"{more}}}[$__rate_interval]))'
                         for more in ("", ', source!="(unproven)"'))
        return f"({proven} or 0 * {total}) / ({total} > 0)"

    return f"{share('requests')} or {share('connections_opened')}"


def propagation_time() -> str:
    buckets = f"weft_proxy_propagation_seconds_bucket{{{HERE}}}"
    return " >= 0 or ".join(f"histogram_quantile(0.99, sum by (le) ({counts}))" for counts in (f"rate({buckets}[$__rate_interval])", buckets))


MESH = dashboard("mesh", "mesh", [
    DATACENTER,
    variable("source", "From", f'weft_proxy_connections_opened_total{{{HERE}}}'),
    variable("destination", "To", f'weft_proxy_connections_opened_total{{{HERE}}}')], [
    who_calls_whom(),
    pairs(),
    lines("Requests", "reqps", query(f'sum by (destination) (rate(weft_proxy_requests_total{{{CALLS}}}[$__rate_interval]))', "{{destination}}")),
    lines("Requests that fail", "percentunit", query(failed(PAIR), "{{source}} to {{destination}}"),
          says="Answered by 5xx or a server error of gRPC, or not at all."),
    lines("Time of a request", "s", query(quicker(0.99, "sum by (destination, le)"), "{{destination}}"),
          says="99 % are quicker, from the first byte until the answer is over."),
    lines("Refused by proxies", "cps", query(f'sum by (source, destination, reason) (rate(weft_proxy_refusals_total{{{HERE}, source=~"$source", destination=~"$destination"}}[$__rate_interval]))', "{{source}} to {{destination}}: {{reason}}"),
          says="Connections and requests that intentions forbid, that found no instance, or that ended early; both proxies of a call may count one."),
    lines("Asked again", "reqps", query(f'{PAIR} (rate(weft_proxy_retries_total{{{CALLS}}}[$__rate_interval]))', "{{source}} to {{destination}}"),
          says="Requests that a service-router has tried once more."),
    lines("Bytes", "Bps", query(f'sum by (destination) (rate(weft_proxy_request_bytes_total{{{CALLS}}}[$__rate_interval]) + rate(weft_proxy_response_bytes_total{{{CALLS}}}[$__rate_interval]))', "{{destination}}"),
          says="In both directions, also on open connections."),
    lines("Calls with mutual TLS", "percentunit", query(mutual_tls_share(), "{{destination}}"),
          says="Share of the requests to a service, or of its connections with TCP. It is below 100 % only in permissive mode."),
    lines("Ejected instances", "short", query(f'sum by (destination) (increase(weft_proxy_ejections_total{{{CALLED}}}[$__rate_interval]))', "{{destination}}"),
          says="Ejections by passive health checks. Each calling machine counts its own."),
    lines("Failovers", "cps", query(f'{PAIR} (rate(weft_proxy_failovers_total{{{CALLS}}}[$__rate_interval]))', "{{source}} to {{destination}}"),
          says="Requests and connections that went to a failover target or a more distant zone."),
    lines("Time from a write to the proxies", "s", query(propagation_time(), "99th percentile"),
          says="While nothing changes, it covers all writes since the agents started."),
    lines("CPU of proxies", "percentunit", query(f'rate(weft_proxy_cpu_seconds_total{{{HERE}}}[$__rate_interval])', "{{instance}}"), says="Share of one core."),
    lines("Memory of proxies", "bytes", query(f'weft_proxy_resident_memory_bytes{{{HERE}}}', "{{instance}}")),
])

CERTIFICATES = dashboard("certificates", "certificates", [DATACENTER], [
    number("The root ends in", "s", f'max(weft_ca_root_expires_seconds{{{HERE}}})', bad=30 * 86400, low=True, width=6,
           says="weft replaces a root of its own when a tenth of its life is left."),
    number("Trusted roots", "short", f'max(weft_ca_roots{{{HERE}}})', width=6, says="Two for some days after a rotation."),
    number("The first leaf ends in", "s", f'min(weft_agent_leaf_expires_seconds{{{HERE}}} and weft_agent_leaves > 0)', bad=86400, low=True, width=6,
           says="Leaves live for 72 hours and are renewed before half of that. One of a service that has gone just ends."),
    number("Leaves kept", "short", f'sum(weft_agent_leaves{{{HERE}}})', width=6, says="One for each service on each machine."),
    lines("Leaves end in", "s", query(f'weft_agent_leaf_expires_seconds{{{HERE}}} and weft_agent_leaves > 0', "{{instance}}"),
          says="The first of each machine. A line that falls below half of a leaf's life means that renewals fail."),
    lines("Leaves asked for", "short", query(f'sum by (instance, result) (increase(weft_agent_leaves_made_total{{{HERE}}}[$__rate_interval]))', "{{instance}} {{result}}")),
    lines("Callers turned away", "cps", query(f'sum by (destination, reason) (rate(weft_proxy_handshakes_refused_total{{{HERE}}}[$__rate_interval]))', "{{destination}}: {{reason}}"),
          says="They could not prove who they are."),
])


def main():
    wanted = {f"{board['uid']}.json": json.dumps(board, indent=1) + "\n" for board in (SERVERS, AGENTS, MESH, CERTIFICATES)}
    if sys.argv[1:] == ["--check"]:
        found = {path.name: path.read_text() for path in FOLDER.glob("*.json")}
        if found != wanted:
            sys.exit("error: deploy/grafana/dashboards is not what dashboards.py writes: run it")
        return
    if sys.argv[1:]:
        sys.exit(__doc__)
    FOLDER.mkdir(exist_ok=True)
    for name, text in wanted.items():
        (FOLDER / name).write_text(text)


if __name__ == "__main__":
    main()
