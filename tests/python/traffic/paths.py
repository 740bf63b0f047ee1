"""Sends real requests from each kind of proxy to each kind of cluster, and through a peer's routes."""

import types

from ..clients.mesh_hosts import Host
from ..clients.mesh_xds import rejected, sidecar
from ..harness import Cluster
from .tools import (
    HTTP,
    echo,
    envoy_gateway,
    gateway,
    own_process,
    peer,
    problems,
    seen,
    send,
)
from .windows_logins import PATH, REFUSED, WORKS, accounts, visit

PLACES = {"local": {}, "datacenter": {"Datacenter": "dc2"}, "peer": {"DestinationPeer": "east"}}
# Maps each kind of sidecar to the service that uses it.
SIDECARS = {"sidecar": "one", "own process": "two", "Envoy": "three"}
# Names under which gateways reach `app` in each place.
ALIASES = {"local": "app", "datacenter": "app-dc", "peer": "app-peer"}
ENVOY_ADMIN, INGRESS_PORT, API_PORT = 19001, 8081, 8082


def route(prefix, **destination):
    return {"Match": {"HTTP": {"PathPrefix": prefix}}, "Destination": destination}


def upstream_port(service, place):
    return 9300 + 10 * list(SIDECARS.values()).index(service) + list(PLACES).index(place)


def proxy_of(agent, service, **more):
    """Returns the proxy registration for a service in `SIDECARS`, with an upstream to `app` in each place.

    `more` is merged into each upstream.
    """
    number = list(SIDECARS.values()).index(service)
    upstreams = [
        {"DestinationName": "app", "LocalBindAddress": agent.address, "LocalBindPort": upstream_port(service, place)}
        | where
        | more
        for place, where in PLACES.items()
    ]
    proxy = {
        "DestinationServiceName": service,
        "DestinationServiceID": service,
        "LocalServiceAddress": agent.address,
        "LocalServicePort": 9200 + number,
        "Upstreams": upstreams,
    }
    return {
        "Kind": "connect-proxy",
        "ID": f"{service}-proxy",
        "Name": f"{service}-sidecar-proxy",
        "Port": 21200 + number,
        "Address": agent.address,
        "Proxy": proxy,
    }


def three_clusters(part):
    """Starts a datacenter with every kind of proxy, a second datacenter, and a peer. Each has `app` and `other`."""
    hosts, pages = {}, {PATH: accounts(part)}
    for number, name in enumerate(["dc1", "dc2", "east"], 20):
        settings = {} if name == "east" else {"primary_datacenter": "dc1", "retry_join_wan": ["127.0.91.20"]}
        cluster = Cluster(
            part.folder,
            name,
            {"s1": f"127.0.91.{number}"},
            plain=True,
            ports={"grpc": 8502},
            locality={"region": "r", "zone": "a"},
            **settings,
        )
        part.stack.enter_context(cluster).start_all()
        host = hosts[name] = Host(cluster.agents["s1"], lambda *_: "")
        if name != "dc2":
            host.put("/config", HTTP)
        gateway(host, "mesh", "mesh-gateway", 8443)
        for service, port in [("app", 9001), ("other", 9002)]:
            echo(part, f"{service} in {name}", host.address, port, pages=pages)
            host.service(service, port, port + 12000)
    here, east = hosts["dc1"], hosts["east"]
    peer(east, "east", here, "west")
    east.put(
        "/config",
        {
            "Kind": "exported-services",
            "Name": "default",
            "Services": [{"Name": "app", "Consumers": [{"Peer": "west"}]}],
        },
    )
    for number, service in enumerate([*SIDECARS.values(), "linked"]):
        echo(part, service, here.address, 9200 + number, pages=pages)
        here.service(service, 9200 + number)
        if service != "linked":
            here.put("/agent/service/register", proxy_of(here, service))
    own_process(part, here, "two")
    sidecar(part, here, "three", ENVOY_ADMIN)
    for place, where in [("datacenter", {"Datacenter": "dc2"}), ("peer", {"Peer": "east"})]:
        here.put(
            "/config", {"Kind": "service-resolver", "Name": ALIASES[place], "Redirect": {"Service": "app"} | where}
        )
    here.put(
        "/config",
        {
            "Kind": "ingress-gateway",
            "Name": "ingress",
            "Listeners": [
                {
                    "Port": INGRESS_PORT,
                    "Protocol": "http",
                    "Services": [{"Name": name, "Hosts": [place]} for place, name in ALIASES.items()],
                }
            ],
        },
    )
    here.put(
        "/config",
        {"Kind": "api-gateway", "Name": "edge", "Listeners": [{"Name": "web", "Port": API_PORT, "Protocol": "http"}]},
    )
    for place, name in ALIASES.items():
        here.put(
            "/config",
            {
                "Kind": "http-route",
                "Name": place,
                "Hostnames": [place],
                "Parents": [{"Name": "edge"}],
                "Rules": [{"Services": [{"Name": name}]}],
            },
        )
    here.put("/config", {"Kind": "terminating-gateway", "Name": "out", "Services": [{"Name": "linked"}]})
    for kind, name, port in [
        ("ingress", "ingress", INGRESS_PORT),
        ("api", "edge", API_PORT),
        ("terminating", "out", 8444),
    ]:
        gateway(here, kind, name, port)
    world = types.SimpleNamespace(here=here, far=hosts["dc2"], east=east)
    for proxy in [*SIDECARS, "ingress", "API"]:
        for place, cluster in zip(PLACES, hosts, strict=True):
            part.soon(
                f"{proxy} calls {place}",
                lambda proxy=proxy, place=place: seen(call(world, proxy, place), "name"),
                [f"app in {cluster}"],
            )
    return world


def port_of(proxy, place):
    return {"ingress": INGRESS_PORT, "API": API_PORT}.get(proxy) or upstream_port(SIDECARS[proxy], place)


def call(world, proxy, place, path="/", **headers):
    return send(world.here.address, port_of(proxy, place), path, host=place, **headers)


def paths(part):
    world = three_clusters(part)
    routes_of_callers(part, world)
    rules_of_services(part, world)
    logins(part, world)
    one_instance(part, world)
    part.report.check("Envoy has refused nothing", rejected(world.here), [])


def routes_of_callers(part, world):
    """Tests a router with every filter. An API gateway ignores local routers, so it is tested only with the peer."""
    cors = {"AllowOrigins": ["https://*.shop.example"], "AllowMethods": ["PUT"]}
    routes = [
        route(
            "/new", PathRewrite="/whole", HostRewrite="inner", CORS=cors, RequestHeaders={"Set": {"x-routed": "yes"}}
        ),
        route("/old", Redirect={"Hostname": "shop.example", "Scheme": "https", "Path": "/new", "StatusCode": 307}),
    ]
    for host, name in [(world.here, "app"), (world.here, "app-dc"), (world.east, "app")]:
        host.put("/config", {"Kind": "service-router", "Name": name, "Routes": routes})

    def effects(proxy, place):
        preflight = send(
            world.here.address,
            port_of(proxy, place),
            "/new",
            "OPTIONS",
            host=place,
            origin="https://a.shop.example",
            access_control_request_method="PUT",
        )
        moved = call(world, proxy, place, "/old/7")
        return [
            seen(call(world, proxy, place, "/new/7?a=b"), "path", "host", "x-routed"),
            moved.status,
            moved.headers.get("location"),
            preflight.headers.get("access-control-allow-methods"),
        ]

    for proxy, place in [(proxy, place) for proxy in [*SIDECARS, "ingress"] for place in PLACES] + [("API", "peer")]:
        part.soon(
            f"routes from {proxy} to {place}",
            lambda proxy=proxy, place=place: effects(proxy, place),
            [["/whole?a=b", "inner", "yes"], 307, "https://shop.example/new/7", "PUT"],
        )


def rules_of_services(part, world):
    """Tests L7 intentions and exposed paths at each kind of proxy, for callers in each place."""
    here, called = world.here, [*SIDECARS.values(), "linked"]
    here.put(
        "/config",
        {
            "Kind": "exported-services",
            "Name": "default",
            "Services": [{"Name": name, "Consumers": [{"Peer": "east"}]} for name in called],
        },
    )
    callers = {
        "local": (here, {}),
        "datacenter": (world.far, {"Datacenter": "dc1"}),
        "peer": (world.east, {"DestinationPeer": "west"}),
    }
    for host, where in callers.values():
        upstreams = [
            {"DestinationName": name, "LocalBindAddress": host.address, "LocalBindPort": 9500 + at} | where
            for at, name in enumerate(called)
        ]
        host.put(
            "/agent/service/register",
            {
                "Name": "client",
                "Port": 1,
                "Connect": {"SidecarService": {"Port": 21300, "Proxy": {"Upstreams": upstreams}}},
            },
        )
    permissions = [{"Action": "deny", "HTTP": {"PathPrefix": "/admin"}}]
    for at, name in enumerate(called):
        here.put(
            "/config",
            {
                "Kind": "service-intentions",
                "Name": name,
                "Sources": [{"Name": "client", "Peer": peer, "Permissions": permissions} for peer in ("", "east")],
            },
        )
        for place, (host, _) in callers.items():
            part.soon(
                f"{place} calls {name}",
                lambda host=host, at=at: [
                    seen(send(host.address, 9500 + at, path), "name") for path in ("/", "/admin")
                ],
                [[name], 403],
            )
    for at, name in enumerate(SIDECARS.values()):
        exposed = [
            {"Path": "/metrics", "ListenerPort": 21500 + at, "LocalPathPort": 9200 + at},
            {"Path": "/v1/kv/", "ListenerPort": 21500 + at, "LocalPathPort": 8500},
        ]
        here.put("/config", {"Kind": "service-defaults", "Name": name, "Expose": {"Paths": exposed}})
        part.soon(
            f"only the exposed path of {name} needs no certificate",
            lambda at=at: [
                seen(send(here.address, 21500 + at, path), "path")
                for path in ("/metrics?a=b", "/", "/metrics/../x", "/v1/kv/?keys")
            ],
            [["/metrics?a=b"], 404, 404, 404],
        )


def logins(part, world):
    """Tests NTLM logins from and to each kind of proxy.

    Relies on the earlier steps, which make the peer's mesh gateway route requests and register `client`.
    """
    here = world.here
    for proxy in [*SIDECARS, "ingress", "API"]:
        for place in PLACES:
            part.report.check(
                f"a login from {proxy} to {place}",
                visit(here.address, port_of(proxy, place), host=place),
                REFUSED if proxy == "Envoy" else WORKS,
            )
    for at, proxy in enumerate([*SIDECARS, "a terminating gateway"]):
        for place, host in zip(PLACES, [here, world.far, world.east], strict=True):
            part.report.check(
                f"a login from {place} to {proxy}",
                visit(host.address, 9500 + at),
                REFUSED if proxy == "Envoy" else WORKS,
            )
    for at, (proxy, name) in enumerate(SIDECARS.items()):
        here.put(
            "/config",
            {
                "Kind": "service-defaults",
                "Name": name,
                "Expose": {"Paths": [{"Path": PATH, "ListenerPort": 21500 + at, "LocalPathPort": 9200 + at}]},
            },
        )
        part.soon(
            f"a login at an exposed path of {proxy}",
            lambda at=at: visit(here.address, 21500 + at),
            REFUSED if proxy == "Envoy" else WORKS,
        )


def one_instance(part, world):
    """Checks that an upstream with `instance` reaches exactly that instance, as Kafka clients require."""
    here = world.here
    here.put("/config", {"Kind": "service-defaults", "Name": "broker", "Protocol": "tcp"})
    for number in (0, 1):
        echo(part, f"broker-{number}", here.address, 9600 + number)
        here.put(
            "/agent/service/register",
            {
                "ID": f"broker-{number}",
                "Name": "broker",
                "Port": 9600 + number,
                "Connect": {"SidecarService": {"Port": 21600 + number, "Proxy": {"LocalServiceAddress": here.address}}},
            },
        )
    for at, service in enumerate(SIDECARS.values()):
        registration = proxy_of(here, service)
        registration["Proxy"]["Upstreams"] = [
            {
                "DestinationName": "broker",
                "LocalBindAddress": here.address,
                "LocalBindPort": 9700 + 10 * at + number,
                "Config": {"instance": name},
            }
            for number, name in enumerate(["broker-0", "broker-1", 2])
        ]
        here.put("/agent/service/register", registration)
        part.soon(
            f"{service} calls one instance",
            lambda at=at: [seen(send(here.address, 9700 + 10 * at + number % 3), "name") for number in range(12)],
            [["broker-0"], ["broker-1"], None] * 4,
        )
        part.report.check(
            "an unknown id is reported",
            any('has the id "2"' in one for one in problems(here, f"{service}-proxy")),
            True,
        )


def peer_routes(part):
    """Checks that an exported service's routes apply in its own cluster, with weft's proxy and Envoy, under ACLs."""
    east, west = (
        part.agent(part.weft, address, name) for address, name in [("127.0.91.10", "east"), ("127.0.91.11", "west")]
    )
    peer(east, "east", west, "west")
    east.put("/config", HTTP)
    token = gateway(east, "mesh", "mesh-gateway", 8443)
    for number, name in enumerate(["shop", "images", "db-new"]):
        echo(part, name, east.address, 9001 + number)
        east.service(name, 9001 + number, 21001 + number)
    secret = {
        "Match": {"HTTP": {"Header": [{"Name": "x-beta", "Exact": "secret"}]}},
        "Destination": {"Service": "images"},
    }
    for entry in [
        {
            "Kind": "service-router",
            "Name": "shop",
            "Routes": [route("/images/", Service="images", PrefixRewrite="/"), secret],
        },
        {"Kind": "service-resolver", "Name": "virtual", "Redirect": {"Service": "images"}},
        *({"Kind": "service-defaults", "Name": name, "Protocol": "tcp"} for name in ("db", "db-new")),
        {"Kind": "service-resolver", "Name": "db", "Redirect": {"Service": "db-new"}},
        {
            "Kind": "exported-services",
            "Name": "default",
            "Services": [{"Name": name, "Consumers": [{"Peer": "west"}]} for name in ("shop", "virtual", "db")],
        },
    ]:
        east.put("/config", entry)
    west.service("web", 1, 21001, {"shop@east": 9101, "virtual@east": 9102, "db@east": 9103, "images@east": 9104})

    def allow(name, *sources):
        east.put(
            "/config",
            {
                "Kind": "service-intentions",
                "Name": name,
                "Sources": [source | {"Action": "allow"} for source in sources],
            },
        )

    def answers():
        forged = {"x_weft_peer_caller": "west spiffe://other.consul/ns/default/dc/west/svc/admin"}
        calls = [
            (9101, "/", {}),
            (9101, "/images/a", forged),
            (9101, "/", {"x_beta": "secret"}),
            (9102, "/", {}),
            (9103, "/", {}),
            (9104, "/", {}),
        ]
        return [seen(send(west.address, port, path, **headers), "name", "path") for port, path, headers in calls]

    def check(title):
        for name in ("shop", "images", "db-new"):
            allow(name, {"Name": "web", "Peer": "west"})
        part.soon(
            title, answers, [["shop", "/"], ["images", "/a"], ["images", "/"], ["images", "/"], ["db-new", "/"], None]
        )
        allow("images", {"Name": "*"}, {"Name": "admin", "Peer": "west"})
        part.soon(
            "the intentions of the target judge the peer's service",
            lambda: answers()[:4],
            [["shop", "/"], 403, 403, 403],
        )

    check("the peer's calls follow the routes")
    part.report.check(
        "the application sees the peer's service",
        seen(send(west.address, 9101), "x-forwarded-client-cert")[0].endswith("/dc/west/svc/web"),
        True,
    )
    plan = str(west.get("/agent/connect/proxies/config/web-proxy")["Config"]["Upstreams"][0])
    part.report.check(
        "the peer sees neither routes nor targets",
        ["images" in plan, sorted(west.get("/catalog/services?peer=east"))],
        [False, ["db-new", "shop"]],
    )
    sidecar(part, east, "images", 19001)
    check("also to an Envoy")
    envoy_gateway(part, east, "mesh", "mesh-gateway", 19002, token)
    check("and through an Envoy")
    part.report.check("nothing in the exporting cluster has a problem", problems(east), [])
