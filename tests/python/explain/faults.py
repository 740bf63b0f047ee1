"""Common faults in service meshes, and what `weft explain` must report for each."""

from ..harness.applications import answers, closes, expects_tls, speaks_resp
from .planting import ADDRESSES, Calls, Fault, Service

UNUSED = 7_000  # A port at which nothing listens.
TAKEN = 21_900  # The first of the ports that another program occupies.
OTHER = "127.0.92.9"  # An address without an agent.


def sidecar(**proxy):
    """Returns a partial service definition that sets fields of the sidecar's `proxy`."""
    return {"connect": {"sidecar_service": {"proxy": proxy}}}


def caller(name, *upstreams, **more):
    """Returns a calling service that has its own upstreams and is not an upstream of `shop`."""
    return Service(name, definition=sidecar(upstreams=list(upstreams)), upstream=None, sources=(), **more)


def upstream(name, port, **more):
    return {"destination_name": name, "local_bind_address": "{address}", "local_bind_port": port, **more}


def check(**more):
    """Returns the definition of an HTTP check of the application, which starts as passing by default."""
    usual = {"http": "http://{address}:{port}/health", "interval": "1s", "status": "passing"}
    return {"check": usual | more}


def entry(kind, name, **fields):
    return {"Kind": kind, "Name": name, **fields}


def protocol(name, value):
    return entry("service-defaults", name, Protocol=value)


def api_only(prefix="/api"):
    """Returns intention sources that allow `shop` only GET requests under `prefix`."""
    permission = {"Action": "allow", "HTTP": {"PathPrefix": prefix, "Methods": ["GET"]}}
    return ({"Name": "shop", "Permissions": [permission]},)


FAULTS = [
    # ---- ports and addresses
    Fault(
        "the registered port is wrong",
        "call shop billing",
        "proxy.no_application",
        "register billing with the address",
        (Service("billing", definition={"port": UNUSED} | check(status="critical")),),
        calls=Calls(),
    ),
    Fault(
        "the application is bound to another address",
        "call shop catalog",
        "proxy.no_application",
        "start catalog on s1, so that it listens at 127.0.92.1:",
        (Service("catalog", address=OTHER),),
        calls=Calls(),
    ),
    Fault(
        "the application does not run",
        "call shop wishlist",
        "proxy.no_application",
        "start wishlist",
        (Service("wishlist", application=None),),
        calls=Calls(),
    ),
    Fault(
        "another program has the sidecar's port",
        "call shop tracking",
        "proxy.listen",
        f"sport = :{TAKEN}",
        (Service("tracking", definition={"connect": {"sidecar_service": {"port": TAKEN}}}, node="c3"),),
        taken=(("c3", TAKEN),),
    ),
    Fault(
        "another program has the local port of the upstream",
        "call till giftcards",
        "proxy.listen",
        f"sport = :{TAKEN + 1}",
        (Service("giftcards"), caller("till", upstream("giftcards", TAKEN + 1), node="c3")),
        taken=(("c3", TAKEN + 1),),
    ),
    Fault(
        "upstreams of two services have the same local port",
        "call scanner labels",
        "proxy.listen",
        "a different local_bind_port for the upstream labels of scanner",
        (Service("labels"), caller("cashier", upstream("labels", 6_900), node="c3")),
        # Wait until the proxy of `cashier` listens, because the first proxy to bind the port keeps it.
        listening=(("c3", 6_900),),
        requests=(
            (
                "/agent/service/register",
                caller("scanner", upstream("labels", 6_900)).define(ADDRESSES["c3"], UNUSED),
                "c3",
            ),
        ),
    ),
    Fault(
        "the named port does not exist",
        "call shop media",
        "proxy.upstream_port",
        "destination_port",
        (Service("media", upstream={"destination_port": "admin"}),),
    ),
    # ---- health
    Fault(
        "the timeout of the check is too short",
        "call shop search",
        "instance.check_timeout",
        "raise timeout",
        (Service("search", answers(health_delay=0.5), definition=check(timeout="100ms")),),
    ),
    Fault(
        "all instances are critical",
        "call shop stock",
        "instance.critical",
        "why its health check fails",
        (
            Service("stock", answers(health=503), definition=check()),
            Service("stock", answers(health=503), definition=check() | {"id": "stock-2"}, upstream=None, sources=()),
        ),
        calls=Calls(),
    ),
    Fault(
        "the service is in maintenance",
        "call shop emails",
        "instance.maintenance",
        "weft maint -disable -service=emails",
        (Service("emails"),),
        calls=Calls(),
        requests=(("/agent/service/maintenance/emails?enable=true&reason=upgrade", None, "s1"),),
        repairs=True,
    ),
    Fault(
        "the application does not report to its check",
        "health scheduler",
        "instance.ttl",
        "/v1/agent/check/pass/",
        (Service("scheduler", definition={"check": {"ttl": "1s", "status": "passing"}}),),
    ),
    Fault(
        "the path of the check is wrong",
        "health recipes",
        "instance.critical",
        "why its health check fails",
        (Service("recipes", answers(health=404), definition=check()),),
    ),
    Fault(
        "the check has the wrong port",
        "call shop translations",
        "instance.not_listening",
        "register",
        (Service("translations", definition=check(http=None, tcp="{address}:7000")),),
        calls=Calls(),
    ),
    Fault(
        "a new service fails its first check",
        "call shop newsletter",
        "instance.not_listening",
        "start newsletter",
        (Service("newsletter", None, definition=check(status="critical")),),
    ),
    Fault(
        "the node of the called service has failed",
        "call shop fleet",
        "instance.node_failed",
        "weft check # on c1",
        (Service("fleet", node="c1"),),
        lost="c1",
    ),
    Fault(
        "the node of the calling service has failed",
        "call depot routes",
        "instance.node_failed",
        "weft check # on c1",
        (Service("routes"), caller("depot", upstream("routes", 6_000), node="c1")),
        lost="c1",
    ),
    Fault(
        "the node is in maintenance",
        "call shop archive",
        "instance.maintenance",
        "weft maint -disable # on c2",
        (Service("archive", node="c2"),),
        requests=(("/agent/maintenance?enable=true&reason=disk", None, "c2"),),
    ),
    Fault(
        "instances with a warning are not called",
        "call shop weather",
        "proxy.no_endpoint",
        "weft explain health weather",
        (Service("weather", answers(health=429), definition=check()),),
        (entry("service-resolver", "weather", DefaultSubset="all", Subsets={"all": {"OnlyPassing": True}}),),
    ),
    # ---- intentions
    Fault(
        "the intention is missing",
        "call shop payments",
        "intention.default_deny",
        "weft intention create -allow shop payments",
        (Service("payments", sources=()),),
        calls=Calls(),
        repairs=True,
    ),
    Fault(
        "the intention is for a misspelt service",
        "call shop invoices",
        "intention.default_deny",
        "weft intention create -allow shop invoices",
        (Service("invoices", sources=({"Name": "shpo", "Action": "allow"},)),),
        summary="shpo",
        calls=Calls(),
        repairs=True,
    ),
    Fault(
        "a deny of higher precedence",
        "call shop accounts",
        "intention.deny",
        "",
        (Service("accounts", sources=({"Name": "*", "Action": "allow"}, {"Name": "shop", "Action": "deny"})),),
        summary="intended state",
        calls=Calls(),
    ),
    Fault(
        "no permission has the method",
        "call shop orders -method=POST -path=/api/orders",
        "intention.default_deny",
        '"Methods":["POST"]',
        (Service("orders", sources=api_only()),),
        calls=Calls("POST /api/orders"),
        repairs=True,
    ),
    Fault(
        "the path of a permission differs in letter case",
        "call shop prices -path=/api/prices",
        "intention.default_deny",
        '"PathExact":"/api/prices"',
        (Service("prices", sources=api_only("/API")),),
        calls=Calls("GET /api/prices"),
        repairs=True,
    ),
    Fault(
        "the target of a redirect denies the caller",
        "call shop taxes",
        "intention.default_deny",
        "weft intention create -allow shop duties",
        (Service("taxes"), Service("duties", sources=())),
        (entry("service-resolver", "taxes", Redirect={"Service": "duties"}),),
        calls=Calls(),
        repairs=True,
    ),
    # ---- protocols
    Fault(
        "http is declared, but the application is a Redis server",
        "call shop cache",
        "protocol",
        "weft config set service-defaults/cache Protocol=tcp",
        (Service("cache", speaks_resp),),
        calls=Calls(),
    ),
    Fault(
        "http2 is declared, but the application has HTTP/1",
        "call shop images",
        "protocol",
        "weft config set service-defaults/images Protocol=http",
        (Service("images"),),
        (protocol("images", "http2"),),
        calls=Calls(),
        repairs=True,
    ),
    Fault(
        "grpc is declared, but the application has HTTP/1",
        "call shop quotes",
        "protocol",
        "weft config set service-defaults/quotes Protocol=http",
        (Service("quotes"),),
        (protocol("quotes", "grpc"),),
        calls=Calls(),
        repairs=True,
    ),
    Fault(
        "the application expects TLS",
        "call shop vault",
        "protocol",
        "plain",
        (Service("vault", expects_tls),),
        calls=Calls(),
    ),
    Fault(
        "the client uses https for an upstream",
        "call shop contracts",
        "protocol",
        "http://",
        (Service("contracts"),),
        calls=Calls(payload=b"\x16\x03\x01\x00\x05\x01\x00\x00\x01\x00"),
    ),
    # ---- routes
    Fault(
        "a split goes to a subset without instances",
        "call shop reviews",
        "call.empty_subset",
        "Weight=100",
        (Service("reviews", definition={"meta": {"version": "v1"}}),),
        (
            entry(
                "service-resolver",
                "reviews",
                Subsets={v: {"Filter": f"Service.Meta.version == {v}"} for v in ("v1", "v2")},
            ),
            entry("service-splitter", "reviews", Splits=[{"Weight": 50, "ServiceSubset": v} for v in ("v1", "v2")]),
        ),
        calls=Calls(count=4),
        repairs=True,
    ),
    Fault(
        "a redirect leads to an unknown service",
        "call shop blog",
        "call.unknown_target",
        "weft config delete -kind service-resolver -name blog",
        (Service("blog"),),
        (entry("service-resolver", "blog", Redirect={"Service": "magazine"}),),
        calls=Calls(),
        repairs=True,
    ),
    Fault(
        "a route leads to an unknown service",
        "call shop pages -path=/help/faq",
        "call.unknown_target",
        "weft config set service-router/pages -unset=Routes",
        (Service("pages"),),
        (
            entry(
                "service-router",
                "pages",
                Routes=[{"Match": {"HTTP": {"PathPrefix": "/help"}}, "Destination": {"Service": "wiki"}}],
            ),
        ),
        calls=Calls("GET /help/faq"),
        repairs=True,
    ),
    Fault(
        "the filter of a subset differs in letter case",
        "call shop trips",
        "call.empty_subset",
        "weft config set service-resolver/trips -unset=DefaultSubset",
        (Service("trips", definition={"meta": {"version": "v2"}}),),
        (
            entry(
                "service-resolver",
                "trips",
                DefaultSubset="v2",
                Subsets={"v2": {"Filter": "Service.Meta.version == V2"}},
            ),
        ),
        summary="== V2",
        calls=Calls(),
        repairs=True,
    ),
    Fault(
        "requests fail over to another service",
        "call shop maps",
        "call.failover",
        "maps",
        (Service("maps", answers(health=503), definition=check()), Service("atlas")),
        (entry("service-resolver", "maps", Failover={"*": {"Service": "atlas"}}),),
        calls=Calls(),
    ),
    # ---- registrations
    Fault(
        "the service has no sidecar",
        "call shop printer",
        "call.no_sidecar",
        "sidecar_service",
        (Service("printer", definition={"connect": None}),),
        calls=Calls(),
    ),
    Fault(
        "the upstream is misspelt",
        "call kiosk loyalty",
        "call.no_upstream",
        "upstream loyalti to loyalty",
        (Service("loyalty"), caller("kiosk", upstream("loyalti", 6_001))),
    ),
    Fault(
        "the upstream is missing",
        "call terminal vouchers",
        "call.no_upstream",
        'destination_name = "vouchers"',
        (Service("vouchers"), caller("terminal")),
    ),
    Fault(
        "the sidecar belongs to another service id",
        "call shop couriers",
        "call.other_sidecar",
        "destination_service_id",
        (
            Service("couriers", definition={"connect": None, "id": "couriers-2"}),
            Service(
                "couriers-proxy",
                None,
                definition={
                    "connect": None,
                    "kind": "connect-proxy",
                    "port": 21_800,
                    "proxy": {
                        "destination_service_name": "couriers",
                        "destination_service_id": "couriers-1",
                        "local_service_address": "{address}",
                        "local_service_port": 7_000,
                    },
                },
                upstream=None,
                sources=(),
            ),
        ),
        calls=Calls(),
    ),
    Fault(
        "the proxy is claimed by a program that is gone",
        "call shop fraud",
        "call.external_proxy",
        "hold/fraud-sidecar-proxy",
        (Service("fraud"),),
        requests=(("/agent/connect/proxies/hold/fraud-sidecar-proxy", {"Holder": "my proxy", "TTL": "10m"}, "s1"),),
        calls=Calls(),
    ),
    Fault(
        "another program is to run the proxy, but does not",
        "call shop risk",
        "call.external_proxy",
        "builtin_proxy",
        (Service("risk", definition=sidecar(config={"builtin_proxy": False})),),
        calls=Calls(),
    ),
    Fault(
        "the calling service is misspelt",
        "call shpo billing",
        "call.unknown_service",
        "weft explain call shop billing",
    ),
    Fault(
        "the service is not registered",
        "call shop teleport",
        "call.unknown_service",
        "weft services register",
    ),
    Fault(
        "the catalog refuses the registration",
        "call shop warehouse",
        "acl.denied",
        "weft acl token create -for-service=warehouse",
        (
            Service(
                "warehouse",
                definition={"token": "no-such-token", "connect": {"sidecar_service": {"token": "no-such-token"}}},
                node="c3",
            ),
        ),
    ),
    Fault(
        "the upstream is in another datacenter",
        "call shop exchange",
        "proxy.upstream_datacenter",
        "remove datacenter",
        (Service("exchange", upstream={"datacenter": "dc2"}),),
    ),
    # ---- limits and responses
    Fault(
        "the rate limit is reached",
        "call shop coupons",
        "proxy.rate",
        "RateLimits.InstanceLevel.RequestsPerSecond=100",
        (Service("coupons"),),
        (
            entry(
                "service-defaults",
                "coupons",
                Protocol="http",
                RateLimits={"InstanceLevel": {"RequestsPerSecond": 1, "RequestsMaxBurst": 1}},
            ),
        ),
        calls=Calls(count=8),
        repairs=True,
    ),
    Fault(
        "the limit of concurrent requests is reached",
        "call shop exports",
        "proxy.limit",
        "limits in config of the upstream exports",
        (Service("exports", answers(delay=0.5), upstream={"config": {"limits": {"max_concurrent_requests": 1}}}),),
        calls=Calls(count=4),
    ),
    Fault(
        "the response is slower than the timeout",
        "call shop reports",
        "proxy.timeout",
        "weft config set service-resolver/reports RequestTimeout=",
        (Service("reports", answers(delay=0.5)),),
        (entry("service-resolver", "reports", RequestTimeout="200ms"),),
        calls=Calls(),
        repairs=True,
    ),
    Fault(
        "the application closes connections",
        "call shop uploads",
        "application",
        "log of uploads",
        (Service("uploads", closes),),
        calls=Calls(),
    ),
    Fault(
        "the application answers with errors",
        "call shop basket",
        "call.failures",
        "weft tap basket",
        (Service("basket", answers(status=500)),),
        calls=Calls(),
    ),
    Fault(
        "one of two instances answers with errors",
        "call shop gallery",
        "call.failures",
        "weft maint -enable -service=gallery-2",
        (
            Service("gallery"),
            Service("gallery", answers(status=500), definition={"id": "gallery-2"}, upstream=None, sources=()),
        ),
        # Use round robin, because the default policy may avoid the instance before it has failed often enough to
        # be reported.
        (entry("service-resolver", "gallery", LoadBalancer={"Policy": "round_robin"}),),
        calls=Calls(count=10),
        repairs=True,
    ),
    Fault(
        "a certain request failed",
        "request ratings-request",
        "call.failures",
        "weft tap ratings",
        (Service("ratings", answers(status=500)),),
        calls=Calls(),
    ),
    # ---- names
    Fault(
        "all instances behind a name are critical",
        "dns stock.service.consul",
        "dns.nothing_healthy",
        "why its health check fails",
    ),
    Fault("a name is misspelt", "dns bilingg.service.consul", "dns.unknown_service", "billing.service.consul"),
    Fault("no instance has the tag", "dns v2.billing.service.consul", "dns.no_such_tag", "billing.service.consul"),
    Fault("the name is in another domain", "dns billing.service.consol", "dns.foreign_name", "billing.service.consul"),
    Fault("the name lacks its kind", "dns billing.consul", "dns.not_a_name", "billing.service.consul"),
    Fault(
        "no instance has the named port",
        "dns admin.port.billing.service.consul",
        "dns.no_such_port",
        "billing.service.consul",
    ),
    Fault(
        "the name is in another datacenter",
        "dns billing.service.dc2.consul",
        "dns.unknown_datacenter",
        "billing.service.consul",
    ),
    # ---- cluster
    Fault(
        "the holder of a lock is dead",
        "lock leader/importer",
        "lock",
        "weft session destroy",
        requests=(("/session/create", {"Name": "importer"}, "s1"), ("/kv/leader/importer?acquire={ID}", "me", "s1")),
    ),
    Fault("no server can be reached", "call shop billing", "servers", "weft members", lost="s1", asking_node="c2"),
]
