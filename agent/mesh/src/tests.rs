//! Table-driven tests for compiling registrations, config entries and instances into proxy plans.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use serde_json::{Value, json};
use weft_catalog::InstanceHealth;
use weft_catalog::config_entry::{Kind, ParsedConfigEntry};
use weft_catalog::intention::DefaultPolicy;
use weft_catalog::mesh::registration::ProxyRegistration;
use weft_identity::ca::TrustDomain;
use weft_proto::v1;
use weft_proxy::config::{DestinationIntentions, TcpOrUnixAddress};
use weft_proxy::plan::{RoutePlan, TargetPlan};

use crate::central_config::CentralConfig;
use crate::chain::cluster_place::{CalledPeer, ClusterGateways, ClusterPlace};
use crate::chain::entries::ChainEntryReader;
use crate::chain::locality::KnownEndpoints;
use crate::chain::located_endpoints::LocatedEndpoint;
use crate::chain::peer::resolve_in_peer;
use crate::chain::remote_cluster::unreachable_chain;
use crate::chain::resolver;
use crate::chain::resolver::{DiscoveryChain, DiscoveryTarget};
use crate::compile::proxy;
use crate::compile::proxy::{ChainKey, DiscoveryChains, NodeContext, ProxyInputs, TargetEndpoints};

const DOMAIN: &str = "11111111-2222-3333-4444-555555555555.consul";

/// An instance in the catalog: its service, port, version and health.
type Instance = (&'static str, u16, &'static str, &'static str);

/// Test instances on the node 10.0.0.9, each with a unique port.
const INSTANCES: [Instance; 5] = [
    ("db", 1, "v1", "passing"),
    ("db", 2, "v2", "passing"),
    ("db", 3, "v2", "warning"),
    ("db", 4, "v2", "critical"),
    ("spare", 5, "v1", "passing"),
];

/// Returns the locality of `zone` in the test region `eu`.
fn locality(zone: &str) -> Option<v1::Locality> {
    Some(v1::Locality {
        region: "eu".to_owned(),
        zone: zone.to_owned(),
    })
}

/// Returns the endpoints of a target. Each instance's zone is named after its version.
fn endpoints(target: &resolver::DiscoveryTarget) -> Vec<LocatedEndpoint> {
    let node = Arc::new(v1::Node {
        name: "far".to_owned(),
        address: "10.0.0.9".to_owned(),
        ..v1::Node::default()
    });
    let rows = INSTANCES
        .iter()
        .filter(|(name, ..)| *name == target.service);
    let rows: Vec<_> = rows
        .map(|(_, port, version, status)| {
            let service = v1::Service {
                port: u32::from(*port),
                meta: [("version".to_owned(), (*version).to_owned())].into(),
                locality: locality(version),
                ..v1::Service::default()
            };
            let check = v1::Check {
                status: (*status).to_owned(),
                ..v1::Check::default()
            };
            (Arc::new(service), Arc::new(check))
        })
        .collect();
    let rows: Vec<_> = rows
        .iter()
        .map(|(service, check)| InstanceHealth {
            node: &node,
            service,
            checks: vec![check],
        })
        .collect();
    proxy::endpoints(
        target,
        &rows,
        proxy::LocalProxies {
            node: "near",
            contains: &|_| false,
        },
    )
}

/// Resolves the chain of an upstream. The test setup has the datacenters dc1 and dc2, and a peer east with no config
/// entries.
fn upstream_chain(
    service: &str,
    key: &ChainKey,
    fetch: &mut ChainEntryReader<'_>,
) -> DiscoveryChain {
    let name = service;
    let protocol = key.protocol.as_str();
    match &key.place {
        ClusterPlace::Local => resolver::resolve(name, protocol, "dc1", fetch),
        ClusterPlace::Datacenter(at) if at == "dc2" => {
            resolver::resolve_at(name, protocol, at, "dc1", fetch)
        }
        ClusterPlace::Peer(peer) if peer == "east" => {
            resolve_in_peer(name, protocol, peer, "dc1", &mut |_, _| Some(None))
        }
        unknown => unreachable_chain(unknown.unknown_problem().expect("another cluster")),
    }
}

/// Returns the endpoints of a target. All clusters have the same instances, and remote instances are labeled with their
/// port.
pub(crate) fn known_endpoints(target: &DiscoveryTarget) -> KnownEndpoints {
    let mut known = KnownEndpoints {
        endpoints: endpoints(target).into_iter().collect(),
        ..KnownEndpoints::default()
    };
    if target.place == ClusterPlace::Local {
        return known;
    }
    let labelled = endpoints(target).into_iter().map(|mut endpoint| {
        let label = endpoint.plan.address.port().to_string();
        endpoint.plan.instance = Some(label.into());
        endpoint
    });
    known.endpoints = labelled.collect();
    let gateway = |port: u16| SocketAddr::from(([10, 0, 0, 8], port));
    known.gateways = ClusterGateways {
        default_mode: Default::default(),
        own: vec![gateway(7_001)],
        remote: vec![gateway(8_001), gateway(8_002)],
    };
    known.peer = Some(CalledPeer {
        domain: TrustDomain::parse("east.consul").expect("a domain"),
        datacenter: "dc1".to_owned(),
        local_cluster_name: "west".to_owned(),
    });
    known
}

/// Compiles the proxy of `web` and formats its plan as text, one line per part.
fn compiled(entries: &Value, proxy: &Value) -> Vec<String> {
    let entries = entries.as_array().expect("a list").iter();
    let entries: Vec<_> = entries
        .map(|entry| Arc::new(ParsedConfigEntry::parse(entry).expect("an entry")))
        .collect();
    let fetch = |kind: Kind, name: &str| {
        let found = entries
            .iter()
            .find(|entry| entry.kind == kind && entry.name == name);
        found.cloned()
    };
    let mut registered = json!({"DestinationServiceName": "web", "LocalServicePort": 80});
    for (name, value) in proxy.as_object().expect("an object") {
        registered[name] = value.clone();
    }
    let service = v1::Service {
        id: "web-sidecar-proxy".to_owned(),
        kind: "connect-proxy".to_owned(),
        port: 21_000,
        proxy_json: registered.to_string(),
        locality: locality("v2"),
        ..v1::Service::default()
    };
    let central = CentralConfig::read([&service].into_iter(), &mut |kind, name| {
        (1, fetch(kind, name))
    });
    let service = central.merged(&service).expect("a sidecar");
    let registration = ProxyRegistration::from_service(&service).expect("a registration");
    let mut chains = DiscoveryChains::new();
    for upstream in &registration.upstreams {
        let key = proxy::chain_key(upstream, "dc1");
        let chain = upstream_chain(&upstream.name, &key, &mut |kind, name| {
            Some(fetch(kind, name))
        });
        chains.insert(key, chain);
    }
    let chain_targets = chains.values().flat_map(resolver::DiscoveryChain::targets);
    let endpoints: TargetEndpoints = chain_targets
        .map(|chain_target| (chain_target.clone(), Some(known_endpoints(chain_target))))
        .collect();
    let known = ProxyInputs {
        service: &service,
        registration: &registration,
        leaf: None,
        intentions: DestinationIntentions {
            entries: [None, None, None],
            default: DefaultPolicy::Deny,
            index: None,
            audits_all: false,
        },
        rates: None,
        chains: &chains,
        endpoints: &endpoints,
    };
    let place = NodeContext {
        bind: IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        datacenter: "dc1".to_owned(),
        domain: Some(TrustDomain::parse(DOMAIN).expect("a domain")),
        http: weft_proxy::config::HttpSettings::default(),
        resolves_virtual_addresses: true,
    };
    let (plan, problems) = proxy::plan_with_notices(known, &place);
    let inbound = plan.inbound.iter().map(|inbound| {
        let to = address(&inbound.application);
        let connect = inbound.connect_timeout;
        let max = inbound.max_connections;
        format!("{} to {to} connect {connect:?} max {max}", inbound.bind)
    });
    let upstreams = plan.upstreams.iter().map(|upstream| {
        let branches = upstream.branches.iter().map(|branch| {
            let targets: Vec<_> = branch.targets.iter().map(target).collect();
            let targets = targets.join(", then ");
            format!("{targets} connect {:?}", branch.connect_timeout)
        });
        let branches: Vec<_> = branches.collect();
        let routes = upstream.routes.iter().map(route);
        let at = address(&upstream.bind);
        let max = upstream.max_connections;
        let routes: String = routes.collect();
        format!("{at} to {} max {max}{routes}", branches.join(" or "))
    });
    let problems = problems.iter().map(|problem| problem.reason.to_owned());
    inbound.chain(upstreams).chain(problems).collect()
}

fn address(address: &TcpOrUnixAddress) -> String {
    match address {
        TcpOrUnixAddress::Tcp(address) => address.to_string(),
        TcpOrUnixAddress::Unix(path, _) => path.display().to_string(),
    }
}

fn target(target: &TargetPlan) -> String {
    let ports: Vec<_> = target
        .endpoints
        .iter()
        .map(|endpoint| {
            let instance = endpoint.instance.iter().map(|label| format!("{label}@"));
            let instance: String = instance.collect();
            format!("{instance}{}", endpoint.address.port())
        })
        .collect();
    let name = target.server_name.split(".default.").next();
    let failures = match target.outlier.max_failures {
        5 => String::new(),
        other => format!(" out after {other}"),
    };
    let port = target.port.iter().map(|port| format!(" port {port}"));
    let port: String = port.collect();
    format!(
        "{}:{}{port}{failures}",
        name.unwrap_or_default(),
        ports.join("+")
    )
}

/// Formats a route as `; PATH TIMEOUT 25%=BRANCH …`.
fn route(plan: &RoutePlan) -> String {
    let splits = plan.splits.iter().map(|split| {
        let fields = split.request.set.iter().map(|(name, _)| name.as_str());
        let fields: String = fields.collect();
        format!(
            " {}%={}{fields}",
            f64::from(split.weight) / 100.0,
            split.branch
        )
    });
    let splits: String = splits.collect();
    let test = &plan.test;
    let retries = &plan.retries;
    let path = format!("{}{}", test.path_exact, test.path_prefix);
    let retries = match retries.most {
        0 => String::new(),
        most => format!(" again {most} on {:?}{:?}", retries.on, retries.statuses),
    };
    let percent = |share| f64::from(share) / 100.0;
    let policies = [
        (!plan.split_hash.is_empty()).then(|| " sticky".to_owned()),
        (!plan.try_timeout.is_zero()).then(|| format!(" each {:?}", plan.try_timeout)),
        plan.mirrors
            .first()
            .map(|mirror| format!(" copy {}%={}", percent(mirror.share), mirror.branch)),
        plan.fault.as_ref().and_then(|fault| {
            let abort = fault.abort?;
            Some(format!(" fault {}%={}", percent(abort.share), abort.status))
        }),
    ];
    let policies: String = policies.into_iter().flatten().collect();
    format!("; {path} {:?}{splits}{retries}{policies}", plan.timeout)
}

const INBOUND: &str = "0.0.0.0:21000 to 127.0.0.1:80 connect 5s max 16384";

#[test]
fn most_specific_inbound_setting_takes_precedence() {
    let defaults = json!({"Kind": "proxy-defaults", "Name": "global",
        "Config": {"local_connect_timeout_ms": 100, "max_inbound_connections": 10}});
    let web = json!({"Kind": "service-defaults", "Name": "web", "LocalConnectTimeoutMs": 200, "MaxInboundConnections": 20});
    let own = json!({"Config": {"local_connect_timeout_ms": 300, "bind_address": "127.0.0.9", "bind_port": 7}});
    for (entries, proxy, expected) in [
        (json!([]), json!({}), INBOUND),
        (
            json!([defaults]),
            json!({}),
            "0.0.0.0:21000 to 127.0.0.1:80 connect 100ms max 10",
        ),
        (
            json!([defaults, web]),
            json!({}),
            "0.0.0.0:21000 to 127.0.0.1:80 connect 200ms max 20",
        ),
        (
            json!([defaults, web]),
            own,
            "127.0.0.9:7 to 127.0.0.1:80 connect 300ms max 20",
        ),
        (
            json!([]),
            json!({"LocalServiceSocketPath": "/run/web"}),
            "0.0.0.0:21000 to /run/web connect 5s max 16384",
        ),
    ] {
        assert_eq!(compiled(&entries, &proxy), [expected], "{entries} {proxy}");
    }
}

#[test]
fn most_specific_upstream_setting_takes_precedence() {
    let web = |upstreams: Value| json!([{"Kind": "service-defaults", "Name": "web", "UpstreamConfig": upstreams}]);
    let defaults = json!({"ConnectTimeoutMs": 100, "Limits": {"MaxConnections": 10}});
    let special = json!([{"Name": "db", "ConnectTimeoutMs": 200}]);
    let resolver = json!([{"Kind": "service-resolver", "Name": "db", "ConnectTimeout": "50ms"}]);
    let own = json!({"connect_timeout_ms": 300, "limits": {"max_connections": 30}});
    for (entries, config, expected) in [
        (json!([]), json!({}), "connect 5s max 16384"),
        (resolver, json!({}), "connect 50ms max 16384"),
        (
            web(json!({"Defaults": defaults})),
            json!({}),
            "connect 100ms max 10",
        ),
        (
            web(json!({"Defaults": defaults, "Overrides": special})),
            json!({}),
            "connect 200ms max 10",
        ),
        (
            web(json!({"Defaults": defaults, "Overrides": special})),
            own,
            "connect 300ms max 30",
        ),
    ] {
        let proxy = json!({"Upstreams": [{"DestinationName": "db", "LocalBindPort": 5000, "Config": config}]});
        let expected = format!("127.0.0.1:5000 to db:1+2+3 {expected}");
        assert_eq!(
            compiled(&entries, &proxy),
            [INBOUND, &expected],
            "{entries}"
        );
    }
}

#[test]
fn passive_health_check_sets_ejection_threshold() {
    for (check, expected) in [
        (json!({}), ""),
        (json!({"MaxFailures": 3}), " out after 3"),
        (
            json!({"MaxFailures": 3, "Consecutive5xx": 7}),
            " out after 7",
        ),
        (
            json!({"MaxFailures": 3, "EnforcingConsecutive5xx": 0}),
            " out after 0",
        ),
    ] {
        let entries = json!([{"Kind": "service-defaults", "Name": "web",
            "UpstreamConfig": {"Defaults": {"PassiveHealthCheck": check}}}]);
        let proxy = json!({"Upstreams": [{"DestinationName": "db", "LocalBindPort": 5000}]});
        let upstream = format!("127.0.0.1:5000 to db:1+2+3{expected} connect 5s max 16384");
        assert_eq!(compiled(&entries, &proxy), [INBOUND, &upstream], "{check}");
    }
}

#[test]
fn upstream_plan_includes_named_destination_port() {
    let proxy = json!({"Upstreams": [{"DestinationName": "db", "DestinationPort": "admin", "LocalBindPort": 5000}]});
    let upstream = "127.0.0.1:5000 to db:1+2+3 port admin connect 5s max 16384";
    assert_eq!(compiled(&json!([]), &proxy), [INBOUND, upstream]);
}

#[test]
fn resolver_determines_upstream_instances() {
    let subsets = json!({"v1": {"Filter": "Service.Meta.version == v1"},
        "v2": {"Filter": "Service.Meta.version == v2", "OnlyPassing": true}});
    let db = |rest: Value| {
        let mut entry = json!({"Kind": "service-resolver", "Name": "db"});
        for (name, value) in rest.as_object().expect("an object") {
            entry[name] = value.clone();
        }
        entry
    };
    let elsewhere = json!({"*": {"Datacenters": ["dc2", "dc1"], "Service": "spare"}});
    for (entries, expected, problem) in [
        (
            json!([db(json!({"Subsets": subsets, "DefaultSubset": "v2"}))]),
            "v2.db:2",
            None,
        ),
        (
            json!([db(json!({"Redirect": {"Service": "spare"}}))]),
            "spare:5",
            None,
        ),
        (
            json!([db(json!({"Failover": {"*": {"Service": "spare"}}}))]),
            "db:1+2+3, then spare:5",
            None,
        ),
        (
            json!([db(
                json!({"Subsets": subsets, "DefaultSubset": "v2", "Failover": {"v2": {"ServiceSubset": "v1"}}})
            )]),
            "v2.db:2, then v1.db:1",
            None,
        ),
        (
            json!([db(
                json!({"Redirect": {"Service": "db", "Datacenter": "dc1"}})
            )]),
            "db:1+2+3",
            None,
        ),
        (
            json!([db(
                json!({"Subsets": subsets, "DefaultSubset": "v2", "Failover": {"*": {"Datacenters": ["dc1"]}}})
            )]),
            "v2.db:2",
            None,
        ),
        (
            json!([db(json!({"Failover": elsewhere}))]),
            "db:1+2+3, then spare:5, then spare:5",
            None,
        ),
    ] {
        let proxy = json!({"Upstreams": [{"DestinationName": "db", "LocalBindPort": 5000}]});
        let upstream = format!("127.0.0.1:5000 to {expected} connect 5s max 16384");
        let expected: Vec<&str> = [INBOUND, &upstream].into_iter().chain(problem).collect();
        assert_eq!(compiled(&entries, &proxy), expected, "{entries}");
    }
}

#[test]
fn routers_and_splitters_are_compiled_into_routes() {
    let http = json!({"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}});
    let subsets = json!({"Kind": "service-resolver", "Name": "db", "RequestTimeout": "3s",
        "Subsets": {"v1": {"Filter": "Service.Meta.version == v1"}, "v2": {"Filter": "Service.Meta.version == v2"}}});
    let splitter = |name: &str, splits: Value| json!({"Kind": "service-splitter", "Name": name, "Splits": splits});
    let halves = splitter(
        "db",
        json!([{"Weight": 90, "ServiceSubset": "v1", "RequestHeaders": {"Set": {"old": "1"}}},
            {"Weight": 10, "Service": "spare"}]),
    );
    let below = splitter(
        "spare",
        json!([{"Weight": 50}, {"Weight": 50, "Service": "db", "ServiceSubset": "v2"}]),
    );
    let router = json!({"Kind": "service-router", "Name": "db", "Routes": [
        {"Match": {"HTTP": {"PathPrefix": "/a"}}, "Destination": {"Service": "spare", "RequestTimeout": "1s",
            "NumRetries": 3, "RetryOn": ["5xx"], "RetryOnStatusCodes": [404], "RetryOnConnectFailure": true}},
        {"Match": {"HTTP": {"PathExact": "/b"}}, "Destination": {"ServiceSubset": "v2",
            "RequestHeaders": {"Set": {"Host": "x"}}}}]});
    let straight = "db:1+2+3 connect 5s max 16384";
    for (entries, expected, problem) in [
        (json!([http]), straight.to_owned(), None),
        (json!([subsets]), straight.to_owned(), None),
        (
            json!([http, subsets]),
            format!("{straight};  3s 100%=0"),
            None,
        ),
        (
            json!([http, subsets, halves]),
            "v1.db:1 connect 5s or spare:5 connect 5s max 16384;  0ns 90%=0old 10%=1".to_owned(),
            None,
        ),
        (
            json!([http, subsets, halves, below]),
            "v1.db:1 connect 5s or spare:5 connect 5s or v2.db:2+3 connect 5s max 16384;  0ns \
             90%=0old 5%=1 5%=2"
                .to_owned(),
            None,
        ),
        (
            json!([http, subsets, router]),
            "spare:5 connect 5s or v2.db:2+3 connect 5s or db:1+2+3 connect 5s max 16384; /a 1s \
             100%=0 again 3 on [ServerError, ConnectFailure][404]; /b 0ns 100%=1;  0ns 100%=2"
                .to_owned(),
            Some("proxy.headers"),
        ),
    ] {
        let proxy = json!({"Upstreams": [{"DestinationName": "db", "LocalBindPort": 5000}]});
        let upstream = format!("127.0.0.1:5000 to {expected}");
        let expected: Vec<&str> = [INBOUND, &upstream].into_iter().chain(problem).collect();
        assert_eq!(compiled(&entries, &proxy), expected, "{entries}");
    }
}

#[test]
fn route_policies_are_compiled_into_plan() {
    let http = json!({"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}});
    let tcp = json!({"Kind": "service-defaults", "Name": "spare", "Protocol": "tcp"});
    let splitter = json!({"Kind": "service-splitter", "Name": "db",
        "Splits": [{"Weight": 90}, {"Weight": 10, "Service": "spare"}],
        "HashPolicies": [{"SourceIP": true}]});
    let router = |destination: Value| {
        json!({"Kind": "service-router", "Name": "db", "Routes": [
            {"Match": {"HTTP": {"PathPrefix": "/a"}}, "Destination": destination}]})
    };
    let fault = json!({"Fault": {"Until": "2026-11-23T09:30:00Z",
        "Abort": {"GRPCStatus": "UNAVAILABLE", "Percentage": 0.5}}});
    let mirror = json!({"Mirror": {"Service": "spare", "Percent": 5}});
    let one = "db:1+2+3 connect 5s";
    let two = "db:1+2+3 connect 5s or spare:5 connect 5s";
    for (entries, branches, routes, problem) in [
        (
            json!([http, splitter]),
            two,
            ";  0ns 90%=0 10%=1 sticky",
            None,
        ),
        (
            json!([http, router(fault)]),
            one,
            "; /a 0ns 100%=0 fault 0.5%=503;  0ns 100%=0",
            None,
        ),
        (
            json!([http, router(json!({"PerTryTimeout": "1s"}))]),
            one,
            "; /a 0ns 100%=0 each 1s;  0ns 100%=0",
            None,
        ),
        (
            json!([http, router(mirror.clone())]),
            two,
            "; /a 0ns 100%=0 copy 5%=1;  0ns 100%=0",
            None,
        ),
        (
            json!([http, tcp, router(mirror)]),
            one,
            "; /a 0ns 100%=0;  0ns 100%=0",
            Some("proxy.mirror"),
        ),
    ] {
        let proxy = json!({"Upstreams": [{"DestinationName": "db", "LocalBindPort": 5000}]});
        let upstream = format!("127.0.0.1:5000 to {branches} max 16384{routes}");
        let expected: Vec<&str> = [INBOUND, &upstream].into_iter().chain(problem).collect();
        assert_eq!(compiled(&entries, &proxy), expected, "{entries}");
    }
}

#[test]
fn nearby_instances_are_preferred_when_configured() {
    let of_all = json!({"Kind": "proxy-defaults", "Name": "global", "PrioritizeByLocality": {"Mode": "failover"}});
    let of_db = |mode: &str| json!({"Kind": "service-resolver", "Name": "db", "PrioritizeByLocality": {"Mode": mode}});
    for (entries, expected) in [
        (json!([]), "db:1+2+3"),
        (json!([of_all]), "db:2+3, then db:1"),
        (json!([of_db("failover")]), "db:2+3, then db:1"),
        (json!([of_all, of_db("none")]), "db:1+2+3"),
    ] {
        let proxy = json!({"Upstreams": [{"DestinationName": "db", "LocalBindPort": 5000}]});
        let upstream = format!("127.0.0.1:5000 to {expected} connect 5s max 16384");
        assert_eq!(
            compiled(&entries, &proxy),
            [INBOUND, &upstream],
            "{entries}"
        );
    }
}

#[test]
fn mesh_gateway_mode_selects_path_to_remote_cluster() {
    let remote = "spare:5@8001+5@8002";
    let local = format!("spare:5@7001, then {remote}");
    let defaults =
        json!({"Kind": "proxy-defaults", "Name": "global", "MeshGateway": {"Mode": "local"}});
    let own = json!({"Kind": "service-defaults", "Name": "web", "MeshGateway": {"Mode": "remote"}});
    let none = json!([]);
    let all = json!([defaults]);
    let both = json!([defaults, own]);
    for (entries, place, mode, expected) in [
        (&none, json!({"Datacenter": "dc1"}), "local", "spare:5"),
        (&none, json!({"Datacenter": "dc2"}), "", "spare:5"),
        (&none, json!({"Datacenter": "dc2"}), "none", "spare:5"),
        (&none, json!({"Datacenter": "dc2"}), "remote", remote),
        (&none, json!({"Datacenter": "dc2"}), "local", &local),
        (&none, json!({"DestinationPeer": "east"}), "", remote),
        (&none, json!({"DestinationPeer": "east"}), "none", remote),
        (&none, json!({"DestinationPeer": "east"}), "local", &local),
        (&all, json!({"Datacenter": "dc2"}), "", &local),
        (&both, json!({"Datacenter": "dc2"}), "", remote),
        (&both, json!({"Datacenter": "dc2"}), "none", "spare:5"),
    ] {
        let mut upstream = json!({"DestinationName": "spare", "LocalBindPort": 5000, "MeshGateway": {"Mode": mode}});
        for (name, value) in place.as_object().expect("an object") {
            upstream[name] = value.clone();
        }
        let proxy = json!({"Upstreams": [upstream]});
        let upstream = format!("127.0.0.1:5000 to {expected} connect 5s max 16384");
        assert_eq!(compiled(entries, &proxy), [INBOUND, &upstream], "{proxy}");
    }
    let upstream = json!({"DestinationName": "spare", "LocalBindPort": 5000, "Datacenter": "dc2"});
    let proxy = json!({"Upstreams": [upstream], "MeshGateway": {"Mode": "local"}});
    let upstream = format!("127.0.0.1:5000 to {local} connect 5s max 16384");
    assert_eq!(compiled(&both, &proxy), [INBOUND, &upstream]);
}

#[test]
fn unsupported_settings_are_reported() {
    let upstream = |more: Value| {
        let mut upstream = json!({"DestinationName": "db", "LocalBindPort": 5000});
        for (name, value) in more.as_object().expect("an object") {
            upstream[name] = value.clone();
        }
        json!({"Upstreams": [upstream]})
    };
    for (proxy, problem) in [
        (
            upstream(json!({"Datacenter": "dc3"})),
            "proxy.upstream_datacenter",
        ),
        (
            upstream(json!({"DestinationPeer": "north"})),
            "proxy.upstream_peer",
        ),
        (
            upstream(json!({"DestinationType": "prepared_query"})),
            "proxy.upstream_type",
        ),
        (
            upstream(json!({"LocalBindAddress": "localhost"})),
            "proxy.upstream_bind",
        ),
        (json!({"Expose": {"Checks": true}}), "proxy.expose"),
        (
            json!({"TransparentProxy": {"DialedDirectly": true}}),
            "proxy.dialed_directly",
        ),
        (
            json!({"Config": {"envoy_public_listener_json": "{}"}}),
            "proxy.envoy_setting",
        ),
        (json!({"Config": {"no_such": 1}}), "proxy.setting"),
        (
            json!({"Config": {"outage_timeout_ms": "30s"}}),
            "proxy.setting",
        ),
        (
            json!({"Config": {"tracing_endpoint": "http://user:password@collector"}}),
            "proxy.setting",
        ),
    ] {
        assert_eq!(compiled(&json!([]), &proxy), [INBOUND, problem], "{proxy}");
    }
}

#[test]
fn converging_splitters_do_not_cause_exponential_blowup() {
    let mut entries =
        vec![json!({"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}})];
    // Each level has two splitters, and each of them splits to both splitters of the next level. This yields 2^30 paths
    // in total.
    for step in 0..30 {
        for side in ["a", "b"] {
            let name = if step == 0 && side == "a" {
                "db".to_owned()
            } else {
                format!("{side}{step}")
            };
            let next = |side: &str| json!({"Weight": 50, "Service": format!("{side}{}", step + 1)});
            let splits = json!([next("a"), next("b")]);
            entries.push(json!({"Kind": "service-splitter", "Name": name, "Splits": splits}));
        }
    }
    let proxy = json!({"Upstreams": [{"DestinationName": "db", "LocalBindPort": 5000}]});
    let compiled = compiled(&json!(entries), &proxy);
    let shares = compiled[1].split(';').nth(1).unwrap();
    assert_eq!(shares, "  0ns 50%=0 50%=1", "{compiled:?}");
}
