"""Config entries and registrations that contain every setting. The matrix changes one setting of a sample at a time."""

import base64
import collections
import json
import ssl

from .paths import ALIASES, API_PORT, INGRESS_PORT, SIDECARS, proxy_of
from .tools import HTTP, certificate

# `entries` holds pairs of a host and a document to write to it. `needs` holds such pairs that are written first
# and never changed. `envoy` names the Envoy instance that is observed for the Envoy column. `proxies` restricts
# the sample to these kinds of proxy.
Sample = collections.namedtuple("Sample", "entries needs envoy proxies", defaults=[(), "three-proxy", None])
ENVOY_INGRESS_PORT = 8083


class Either:
    """A setting's initial value and its changed value. None means that the setting is absent.

    `siblings` are other settings of the same object that are set together with the change.
    """

    def __init__(self, before, after, **siblings):
        self.before, self.after, self.siblings = before, after, siblings


class Fixed(Either):
    """A value that this sample does not change."""

    def __init__(self, value):
        super().__init__(value, value)


class Each(list):
    """A list in which every item with the setting is changed. In a plain list, only the first such item is."""


def added(value, **siblings):
    return Either(None, value, **siblings)


PASSIVE = {
    "Interval": "7s",
    "MaxFailures": added(9),
    "Consecutive5xx": added(9),
    "EnforcingConsecutive5xx": 50,
    "ConsecutiveGatewayFailure": 3,
    "EnforcingConsecutiveGatewayFailure": 50,
    "MaxEjectionPercent": 40,
    "BaseEjectionTime": "9s",
}
LIMITS = {"MaxPendingRequests": 80, "MaxConcurrentRequests": added(60)}
GATEWAY_LIMITS = LIMITS | {"PassiveHealthCheck": PASSIVE}
CHANGES = {"Add": {"x-add": "a"}, "Set": {"x-set": "a"}, "Remove": ["x-remove"]}
HEADERS = [
    {"Name": "a", "Exact": "a", "Invert": False, "IgnoreCase": False},
    {"Name": "b", "Prefix": "b"},
    {"Name": "c", "Suffix": "c"},
    {"Name": "e", "Regex": "e"},
    {"Name": "f", "Present": Either(True, None, Exact="f")},
]
METHODS = Either(["GET"], ["PUT"])
CORS = {
    "AllowOrigins": ["https://a.example"],
    "AllowMethods": METHODS,
    "AllowHeaders": ["a"],
    "ExposeHeaders": ["a"],
    "AllowCredentials": False,
    "MaxAge": 60,
}
REDIRECT = {
    "Scheme": Either("https", "http"),
    "Hostname": "a.example",
    "Port": 81,
    "Path": added("/a"),
    "FullPath": added("/a"),
    "StatusCode": 301,
}
HASHES = [
    {"Field": Either("header", "query_parameter"), "FieldValue": "a", "Terminal": False},
    {"Field": "cookie", "FieldValue": "b", "CookieConfig": {"TTL": "9s", "Path": "/a"}},
    {"Field": "cookie", "FieldValue": "c", "CookieConfig": {"Session": Either(True, False, TTL="9s")}},
    {"SourceIP": Either(True, None, Field="header", FieldValue="d")},
]
AUTHORIZATION = {"HttpService": {"Target": {"URI": "127.0.0.1:9191"}}}
EXTENSIONS = added([{"Name": "builtin/ext-authz", "Arguments": {"Config": AUTHORIZATION}}])
HTTP_PROXIES = HTTP | {"Config": {"protocol": Fixed("http")}}
MESH_GATEWAY = {"Mode": added("local")}
JWT = {"Providers": [{"Name": Either("idp", "idp2"), "VerifyClaims": [{"Path": ["role"], "Value": "a"}]}]}
SUBSETS = {name: {"Filter": f"Service.Meta.version != {name}"} for name in ("v1", "v2")}
SUBSET = Either("v1", "v2")
SERVED = [*SIDECARS.values(), "linked"]
GATEWAYS = ["ingress", "edge"]
SUITE = "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256"
COLLECTOR_CA = ssl.DER_cert_to_PEM_cert(ssl.create_default_context().get_ca_certs(binary_form=True)[0])
PROXY_CONFIG = {
    "max_inbound_connections": 70,
    "local_connect_timeout_ms": 700,
    "connect_timeout_ms": added(800),
    "local_request_timeout_ms": 700,
    "local_idle_timeout_ms": 7000,
    "local_keep_alive_timeout_ms": 700,
    "handshake_timeout_ms": 700,
    "max_request_headers_kb": 70,
    "http2_max_streams": 70,
    "access_log_percent": 50,
    "tracing_endpoint": Either("http://127.0.0.1:4318", "http://127.0.0.1:4319"),
    "tracing_percent": 50,
    "tracing_protocol": added("zipkin"),
    "tracing_headers": added({"key": "a"}),
    "tracing_ca": added(COLLECTOR_CA),
    "outage_timeout_ms": 70000,
    "trusted_proxies": Either(["10.0.0.0/8"], ["10.0.0.0/9"]),
    "proxy_protocol": added("require"),
}
BINDS = {
    "envoy_gateway_bind_addresses": added({"more": {"address": "127.0.91.99", "port": 8999}}),
    "envoy_gateway_bind_tagged_addresses": added(True),
    "envoy_gateway_no_default_bind": added(True, envoy_gateway_bind_tagged_addresses=True),
}
ADDRESS = {"bind_address": added("127.0.91.97")}
WHERE = {"local": {}, "datacenter": {"Datacenter": "dc2"}, "peer": {"Peer": "east"}}


def own_ports(number):
    """Returns the settings that contain ports, which must differ between the proxies on one machine."""
    path = {
        "ListenerPort": 21500 + 10 * number,
        "Path": "/metrics",
        "LocalPathPort": 9000,
        "Protocol": Either("http", "http2"),
    }
    return {
        "Mode": Either("transparent", "direct"),
        "TransparentProxy": {"OutboundListenerPort": 15001 + 10 * number},
        "Expose": {"Paths": [path]},
    }


def tcp_services(host):
    """Returns the entries that define a TCP service `raw-PLACE` for each place."""
    protocols = [
        (host, entry("service-defaults", name, Protocol="tcp"))
        for name in ("raw", *(f"raw-{place}" for place in WHERE))
    ]
    return protocols + [
        (host, entry("service-resolver", f"raw-{place}", Redirect={"Service": "raw"} | where))
        for place, where in WHERE.items()
    ]


def key_set(secret):
    key = {"kty": "OKP", "crv": "Ed25519", "x": base64.urlsafe_b64encode(secret * 32).decode().rstrip("=")}
    return base64.b64encode(json.dumps({"keys": [key]}).encode()).decode()


def entry(kind, name, **settings):
    return {"Kind": kind, "Name": name} | settings


def provider(name, **settings):
    return entry("jwt-provider", name, JSONWebKeySet={"Local": {"JWKS": key_set(b"a")}}) | settings


def samples(part, world):
    for make in (defaults, chains, policies, ingress_and_terminating, api_gateways, registrations):
        yield from make(part, world)


def defaults(part, world):
    here = world.here

    def of_services(**settings):
        return [(here, entry("service-defaults", name, **settings)) for name in SERVED + GATEWAYS]

    def of_all(**settings):
        return [(here, HTTP_PROXIES | settings)]

    rate = {"RequestsPerSecond": 7, "RequestsMaxBurst": 70}
    rates = rate | {"Routes": [rate | {name: "/a"} for name in ("PathExact", "PathPrefix", "PathRegex")]}
    yield Sample(
        of_services(
            Protocol=Either("http", "http2"),
            MaxInboundConnections=70,
            LocalConnectTimeoutMs=700,
            LocalRequestTimeoutMs=700,
            MaxRequestHeadersKB=70,
            RateLimits={"InstanceLevel": rates},
            EnvoyExtensions=EXTENSIONS,
            MeshGateway=MESH_GATEWAY,
        )
    )
    yield Sample(
        of_all(EnvoyExtensions=EXTENSIONS, MeshGateway=MESH_GATEWAY, PrioritizeByLocality={"Mode": added("failover")})
    )

    permissive = (here, entry("mesh", "mesh", AllowEnablingPermissiveMutualTLS=True))
    own = {
        name: (here, entry("service-defaults", name, MutualTLSMode=added("permissive"), **own_ports(at)))
        for at, name in enumerate(SIDECARS.values())
    }
    yield Sample(list(own.values()), [permissive])
    for proxy, name in SIDECARS.items():
        others = [row for other, row in own.items() if other != name]
        others += [
            (here, entry("service-defaults", other, **own_ports(at))) for at, other in enumerate(["app", "other"], 6)
        ]
        yield Sample(of_all(MutualTLSMode=added("permissive"), **own_ports(5)), [permissive, *others], proxies=[proxy])
    yield Sample(
        [(here, entry("mesh", "mesh", TransparentProxy={"MeshDestinationsOnly": False}))], [permissive, *own.values()]
    )

    upstream = {
        "Protocol": added("http2"),
        "ConnectTimeoutMs": 700,
        "MeshGateway": MESH_GATEWAY,
        "Limits": LIMITS,
        "PassiveHealthCheck": PASSIVE,
    }
    for settings in (upstream, {"Protocol": Fixed("tcp"), "Limits": {"MaxConnections": 70}}):
        yield Sample(of_services(UpstreamConfig={"Defaults": settings}))
        overrides = Each(
            settings | {"Name": "app", "Peer": Either(peer, f"north{at}")} for at, peer in enumerate([None, "east"])
        )
        yield Sample(of_services(UpstreamConfig={"Overrides": overrides}))
    log = {
        "Enabled": True,
        "Type": Either("file", "stderr", Path=None),
        "Path": str(part.folder / "access"),
        "JSONFormat": added('{"a": "%PROTOCOL%"}'),
        "TextFormat": added("%PROTOCOL%"),
    }
    yield Sample(of_all(AccessLogs=log, Config=PROXY_CONFIG | BINDS | {"protocol": Fixed("http")}))
    # The services of the ingress gateways must keep their protocol.
    kept = [(here, entry("service-defaults", name, Protocol="http")) for name in ALIASES.values()]
    yield Sample([(here, HTTP | {"Config": {"protocol": Either("http", "http2")}})], kept)


def chains(_, world):
    here, east = world.here, world.east
    needs = [
        (host, entry("service-resolver", name, Subsets=SUBSETS))
        for host in (here, east)
        for name in ("other", "otherx")
    ]
    # Ingress and API gateways reach the other datacenter through the redirect `app-dc`. A peer applies its own
    # entries.
    owners = [(here, "app"), (here, "app-dc"), (east, "app")]
    queries = [
        {"Name": "a", "Exact": "a"},
        {"Name": "b", "Regex": "b"},
        {"Name": "c", "Present": Either(True, None, Exact="c")},
    ]
    fault = {
        "Until": Either(world.in_an_hour, world.in_two_hours),
        "Header": HEADERS,
        "Delay": {"FixedDelay": "1s", "Percentage": 5},
        "Abort": {"HTTPStatus": 500, "GRPCStatus": added(14, HTTPStatus=None), "Percentage": 5},
    }
    destination = {
        "Service": "other",
        "ServiceSubset": SUBSET,
        "PrefixRewrite": added("/b"),
        "PathRewrite": added("/b"),
        "HostRewrite": "a",
        "RequestTimeout": "7s",
        "IdleTimeout": "7s",
        "PerTryTimeout": "2s",
        "NumRetries": 2,
        "RetryOnConnectFailure": False,
        "RetryOn": Either(["reset"], ["5xx"]),
        "RetryOnStatusCodes": [502],
        "RequestHeaders": CHANGES,
        "ResponseHeaders": CHANGES,
        "Fault": fault,
        "Mirror": {"Service": "other", "ServiceSubset": SUBSET, "Percent": 5},
        "CORS": CORS,
    }
    routes = [
        {
            "Match": {
                "HTTP": {
                    "PathPrefix": "/a",
                    "CaseInsensitive": False,
                    "Methods": METHODS,
                    "Header": HEADERS,
                    "QueryParam": queries,
                }
            },
            "Destination": destination,
        },
        {"Match": {"HTTP": {"PathExact": "/c"}}, "Destination": {"Redirect": REDIRECT}},
        {"Match": {"HTTP": {"PathRegex": "/d"}}},
    ]
    yield Sample([(host, entry("service-router", name, Routes=routes)) for host, name in owners], needs)
    split = {
        "Weight": Either(50, 40),
        "Service": "other",
        "ServiceSubset": SUBSET,
        "RequestHeaders": CHANGES,
        "ResponseHeaders": CHANGES,
    }
    splits = Each([split, {"Weight": Either(50, 60)}])
    yield Sample(
        [(host, entry("service-splitter", name, Splits=splits, HashPolicies=HASHES)) for host, name in owners], needs
    )

    # With a router, the peer's mesh gateway compiles the discovery chain.
    routed = [*needs, (east, entry("service-router", "app", Routes=[routes[2]]))]

    def resolvers(**settings):
        return Sample(
            [
                (host, entry("service-resolver", name, **settings))
                for host, name in [(here, "app"), (here, "linked"), (east, "app")]
            ],
            routed,
        )

    subsets = SUBSETS | {
        "v1": {"Filter": Either("Service.Meta.version != v1", "Service.Meta.version == v1"), "OnlyPassing": False}
    }
    yield resolvers(
        DefaultSubset=SUBSET,
        Subsets=subsets,
        ConnectTimeout="7s",
        PrioritizeByLocality={"Mode": added("failover")},
        LoadBalancer={"Policy": Either("round_robin", "random", SlowStartWindow=None), "SlowStartWindow": "7s"},
    )
    yield resolvers(LoadBalancer={"Policy": "ring_hash", "HashPolicies": HASHES})
    target = {
        "Service": "other",
        "ServiceSubset": SUBSET,
        "Datacenter": added("dc3"),
        "Peer": added("north", ServiceSubset=None),
    }
    yield resolvers(Redirect=target)
    yield resolvers(Failover={"*": {"Targets": [target]}})
    yield resolvers(Failover={"*": {"Service": "other", "ServiceSubset": SUBSET, "Datacenters": added(["dc3"])}})
    yield resolvers(RequestTimeout="7s")._replace(needs=[])


def policies(_, world):
    here = world.here
    providers = [(here, provider("idp")), (here, provider("idp2"))]
    permissions = [
        {
            "Action": Either("allow", "deny"),
            "HTTP": {"PathPrefix": "/a", "Methods": METHODS, "Header": [*HEADERS, {"Name": "d", "Contains": "d"}]},
        },
        {"Action": "deny", "HTTP": {"PathExact": "/b"}},
        {"Action": "deny", "HTTP": {"PathRegex": "/c"}},
    ]

    def intentions(**settings):
        return [(here, entry("service-intentions", name, **settings)) for name in SERVED]

    yield Sample(
        intentions(
            Sources=[
                {"Name": "a", "Peer": added("east"), "Action": Either("deny", "allow")},
                {"Name": "b", "Permissions": permissions},
            ]
        )
    )
    yield Sample(
        intentions(
            JWT=JWT,
            Sources=[{"Name": "b", "Permissions": [{"Action": "allow", "HTTP": {"PathPrefix": "/"}, "JWT": JWT}]}],
        ),
        providers,
    )
    locations = [
        {"Header": {"Name": "a", "ValuePrefix": "a", "Forward": False}},
        {"QueryParam": {"Name": "a"}},
        {"Cookie": {"Name": "a"}},
    ]
    changed = provider(
        "idp",
        Issuer="a",
        Audiences=["a"],
        ClockSkewSeconds=7,
        Locations=locations,
        Forwarding={"HeaderName": "a", "PadForwardPayloadHeader": False},
        JSONWebKeySet={"Local": {"JWKS": Either(key_set(b"a"), key_set(b"b"))}},
    )
    required = {"JWT": {"Providers": [{"Name": "idp"}]}}
    listener = {"Name": "web", "Port": API_PORT, "Protocol": "http", "Default": required}
    yield Sample(
        [(here, changed)],
        [
            *providers,
            *intentions(Sources=[{"Name": "b", "Action": "allow"}], **required),
            (here, entry("api-gateway", "edge", Listeners=[listener])),
        ],
    )
    normalization = {
        "InsecureDisablePathNormalization": False,
        "MergeSlashes": False,
        "PathWithEscapedSlashesAction": added("REJECT_REQUEST"),
        "HeadersWithUnderscoresAction": added("REJECT_REQUEST"),
    }
    http = {"SanitizeXForwardedClientCert": False, "Incoming": {"RequestNormalization": normalization}}
    yield Sample([(here, entry("mesh", "mesh", HTTP=http))])


def ingress_and_terminating(part, world):
    here = world.here
    tls = {
        "Enabled": True,
        "TLSMinVersion": added("TLSv1_3"),
        "TLSMaxVersion": added("TLSv1_2"),
        "CipherSuites": added([SUITE], TLSMinVersion="TLSv1_2"),
    }
    tls["Enabled"] = Either(True, False)

    def ingress(listener=None, service=None, **settings):
        services = Each(
            {"Name": Either(name, "other" + place), "Hosts": Either([place], [place, place + ".example"])}
            | (service or {})
            for place, name in ALIASES.items()
        )
        listeners = {
            name: [
                {"Port": Either(port, port + 100), "Protocol": Fixed("http"), "Services": services} | (listener or {})
            ]
            for name, port in [("ingress", INGRESS_PORT), ("ingress-envoy", ENVOY_INGRESS_PORT)]
        }
        return Sample(
            [(here, entry("ingress-gateway", name, Listeners=ports, **settings)) for name, ports in listeners.items()],
            envoy="ingress-envoy",
        )

    yield ingress(TLS=tls, Defaults=GATEWAY_LIMITS)
    yield ingress({"TLS": tls}, GATEWAY_LIMITS | {"RequestHeaders": CHANGES, "ResponseHeaders": CHANGES})
    yield ingress({"Protocol": Either("http", "tcp", Services=[{"Name": "raw"}])})._replace(needs=tcp_services(here))
    for service, settings in [({"MaxConnections": 70}, {}), ({}, {"Defaults": {"MaxConnections": 70}})]:
        ports = {
            name: Each(
                {"Port": Fixed(port + 10 * at), "Services": [{"Name": Fixed(f"raw-{place}")} | service]}
                for at, place in enumerate(WHERE)
            )
            for name, port in [("ingress", INGRESS_PORT), ("ingress-envoy", ENVOY_INGRESS_PORT)]
        }
        yield Sample(
            [
                (here, entry("ingress-gateway", name, Listeners=listeners, **settings))
                for name, listeners in ports.items()
            ],
            tcp_services(here),
            "ingress-envoy",
        )
    first, second = certificate(part, "first"), certificate(part, "second")
    linked = {
        "Name": Either("linked", "other"),
        "CAFile": Either(first[0], second[0]),
        "CertFile": Either(first[0], second[0], KeyFile=second[1]),
        "KeyFile": Either(first[1], second[1], CertFile=second[0]),
        "SNI": "a",
        "DisableAutoHostRewrite": False,
    }
    yield Sample(
        [(here, entry("terminating-gateway", name, Services=[linked])) for name in ("out", "out-envoy")],
        envoy="out-envoy",
    )


def api_gateways(part, world):
    here = world.here
    needs = [
        (here, provider("idp")),
        (here, provider("idp2")),
        *((here, entry("service-resolver", name, Subsets=SUBSETS)) for name in ("other", "otherx")),
    ]
    for name in ("first", "second"):
        files = certificate(part, name)
        needs.append((here, entry("file-system-certificate", name, Certificate=files[0], PrivateKey=files[1])))
    reference = [{"Kind": Fixed("file-system-certificate"), "Name": Either("first", "second")}]
    versions = {"MinVersion": added("TLSv1_3"), "MaxVersion": added("TLSv1_2")}
    suites = {"CipherSuites": added([SUITE])}
    validation = {"Mode": added("DenyAll", CACertificateRefs=None), "CACertificateRefs": reference}
    listener = {
        "Name": "web",
        "Hostname": added("other.example"),
        "Port": Either(API_PORT, API_PORT + 100),
        "Protocol": Either("http", "tcp", Override=None, MaxRequestHeadersKB=None),
        "MaxRequestHeadersKB": 70,
        "TLS": {"Certificates": reference} | versions | suites,
        "Override": {"JWT": JWT},
        "AllowedClientNetworks": added(["127.0.0.0/8"]),
    }
    tls = {"TLS" + name: value for name, value in versions.items()} | suites
    yield Sample(
        [
            (
                here,
                entry(
                    "api-gateway",
                    "edge",
                    Listeners=[listener],
                    Defaults=GATEWAY_LIMITS,
                    TLS=tls,
                    FrontendTLS={"Default": validation},
                ),
            )
        ],
        needs,
    )
    per_port = [{"Port": Either(API_PORT, API_PORT + 100), "Validation": validation}]
    plain = {"Name": "web", "Port": API_PORT, "Protocol": "http"}
    secure = [
        plain | {"Port": port, "Name": name, "TLS": {"Certificates": reference}}
        for name, port in [("web", API_PORT), ("more", API_PORT + 100)]
    ]
    yield Sample([(here, entry("api-gateway", "edge", Listeners=secure, FrontendTLS={"PerPort": per_port}))], needs)
    yield Sample(
        [
            (
                here,
                entry(
                    "api-gateway",
                    "edge",
                    Listeners=[plain | {"Default": {"JWT": JWT}}],
                    TLS={"Enabled": Either(False, True)},
                ),
            )
        ],
        needs,
    )

    rate = {
        "RequestsPerSecond": 7,
        "RequestsPerMinute": added(7, RequestsPerSecond=None),
        "RequestsMaxBurst": 70,
        "ByClientAddress": added(True),
        "ByHeader": added("a"),
        "ByClaim": added(["sub"]),
        "Shared": False,
    }
    filters = {
        "Headers": [CHANGES],
        "JWT": JWT,
        "URLRewrite": {"Path": added("/b"), "FullPath": added("/b"), "Hostname": "a"},
        "CORS": CORS,
        "RateLimits": [rate],
        "TimeoutFilter": {"RequestTimeout": "7s", "IdleTimeout": "7s", "PerTryTimeout": "2s"},
        "ExtAuthz": added(AUTHORIZATION),
        "RetryFilter": {
            "NumRetries": 2,
            "RetryOn": Either(["reset"], ["5xx"]),
            "RetryOnStatusCodes": [502],
            "RetryOnConnectFailure": False,
        },
        "RequestMirrors": [{"Service": "other", "ServiceSubset": SUBSET, "Percent": 5}],
        "AllowedClientNetworks": added(["127.0.0.0/8"]),
    }
    both = {
        "Filters": filters,
        "ResponseFilters": {"Headers": [CHANGES], "Compression": {"MinLength": 70, "ContentTypes": ["text/plain"]}},
    }
    test = {"Match": Either("exact", "regex"), "Name": "a", "Value": "a"}
    matches = [
        {
            "Method": Either("GET", "PUT"),
            "Path": {"Match": Either("prefix", "exact"), "Value": "/a"},
            "Headers": [test | {"Invert": False}],
            "Query": [test],
        }
    ]
    parents = [{"Kind": Fixed("api-gateway"), "Name": Either("edge", "elsewhere"), "SectionName": added("elsewhere")}]

    def routes(rule=None, service=None, more=()):
        rules = {
            place: [
                {"Matches": matches, "Services": [{"Name": Either(name, "other")} | (service or {}), *more]}
                | (rule or {})
            ]
            for place, name in ALIASES.items()
        }
        return Sample(
            [
                (
                    here,
                    entry("http-route", place, Hostnames=Either([place], ["no-" + place]), Parents=parents, Rules=rule),
                )
                for place, rule in rules.items()
            ],
            needs,
        )

    yield routes(both, {"Limits": GATEWAY_LIMITS, "Weight": 1}, [{"Name": "other", "Weight": 1}])
    yield routes(service=both)
    yield routes({"Filters": {"RequestRedirect": REDIRECT}, "Services": None})
    yield routes(service={"Filters": {"RequestRedirect": REDIRECT}})

    passing = [plain, {"Name": "pass", "Port": API_PORT + 100, "Protocol": "tls"}]

    def tcp_routes(**service):
        return [
            (
                here,
                entry(
                    "tcp-route",
                    f"raw-{place}",
                    AllowedClientNetworks=added(["127.0.0.0/8"]),
                    Hostnames=Either([place], ["no-" + place]),
                    Parents=parents,
                    Services=[{"Name": Either(f"raw-{place}", "other")} | service],
                ),
            )
            for place in WHERE
        ]

    gateway = entry("api-gateway", "edge", Listeners=passing)
    yield Sample(
        tcp_routes(Limits={"MaxConnections": 70, "MaxPendingRequests": 80, "PassiveHealthCheck": PASSIVE}),
        [*tcp_services(here), (here, gateway)],
    )
    weighted = [{"Name": f"raw-{place}", "Weight": 3} for place in WHERE]
    yield Sample(
        [(here, entry("tcp-route", "weighted", Hostnames=["weighted"], Parents=parents, Services=weighted))],
        [*tcp_services(here), (here, gateway)],
    )
    yield Sample([(here, gateway | {"Defaults": {"MaxConnections": 70}})], [*tcp_services(here), *tcp_routes()])


def registrations(part, world):
    here = world.here
    logged = [(here, HTTP | {"AccessLogs": {"Enabled": True, "Type": "file", "Path": str(part.folder / "access")}})]
    config = {
        "protocol": added("http2"),
        "connect_timeout_ms": 700,
        "idle_timeout_ms": 7000,
        "load_balancer": added("random"),
        "passive_health_check": PASSIVE,
        "instance": added("app"),
        "limits": {"max_pending_requests": 80, "max_concurrent_requests": added(60)},
    }
    rows = []
    for number, service in enumerate(SIDECARS.values()):
        row = proxy_of(
            here,
            service,
            Config=config,
            MeshGateway=MESH_GATEWAY,
            DestinationName=Either("app", "other"),
            DestinationPort=added("admin"),
            LocalBindAddress=Either(here.address, "127.0.0.1"),
        )
        upstreams = Each(row["Proxy"]["Upstreams"])
        for at, upstream in enumerate(upstreams):
            upstream["LocalBindPort"] = Either(upstream["LocalBindPort"], upstream["LocalBindPort"] + 100)
            upstream["LocalBindSocketPath"] = added(
                str(part.folder / f"{service}-{at}"), LocalBindAddress=None, LocalBindPort=None
            )
            upstream["Datacenter"] = Either(upstream.get("Datacenter"), f"dc{at + 3}", DestinationPeer=None)
            upstream["DestinationPeer"] = Either(upstream.get("DestinationPeer"), f"north{at}", Datacenter=None)
        row["Proxy"] |= own_ports(number) | {
            "Upstreams": upstreams,
            "MeshGateway": MESH_GATEWAY,
            "LocalServiceAddress": Either(here.address, "127.0.0.1"),
            "LocalServiceSocketPath": added(
                str(part.folder / service), LocalServiceAddress=None, LocalServicePort=None
            ),
            "Config": PROXY_CONFIG
            | {"protocol": Either("http", "http2"), "bind_port": added(21400 + number)}
            | ADDRESS,
        }
        rows.append((here, row))
    rows += [
        (here, registration | {"Proxy": {"Config": PROXY_CONFIG | BINDS | ADDRESS, "MeshGateway": MESH_GATEWAY}})
        for registration in gateways(here)
    ]
    yield Sample(rows, logged)
    limited = {"protocol": Fixed("tcp"), "limits": {"max_connections": 70}}
    rows = [proxy_of(here, service, Config=limited) for service in SIDECARS.values()]
    yield Sample(
        [(here, row | {"Proxy": row["Proxy"] | {"Upstreams": Each(row["Proxy"]["Upstreams"])}}) for row in rows]
    )

    # These samples come last, because they move all proxies to addresses that their health checks do not probe.
    yield Sample(
        [(here, HTTP | {"Config": {"protocol": Fixed("http")} | ADDRESS})],
        [(here, registration) for registration in gateways(here)],
    )
    apart = proxy_of(here, SIDECARS["Envoy"])
    apart["Proxy"]["Config"] = {"bind_address": "127.0.91.96"}
    yield Sample([(here, HTTP | {"Config": {"protocol": Fixed("http"), "bind_port": added(21400)}})], [(here, apart)])


def gateways(host):
    """Returns the registrations of weft's gateways, each with an additional tagged address."""
    return [
        {
            "Kind": f"{kind}-gateway",
            "Name": name,
            "Address": host.address,
            "Port": port,
            "TaggedAddresses": {"wan": {"Address": "127.0.91.98", "Port": port}},
        }
        for kind, name, port in [
            ("ingress", "ingress", INGRESS_PORT),
            ("api", "edge", API_PORT),
            ("terminating", "out", 8444),
        ]
    ]
