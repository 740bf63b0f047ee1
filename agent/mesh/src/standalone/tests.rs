use std::net::SocketAddr;

use serde_json::json;
use weft_catalog::intention::CallingService;
use weft_proxy::config::TcpOrUnixAddress;

use super::*;

const DOMAIN: &str = "11111111-2222-3333-4444-555555555555.consul";

fn proxy() -> StandaloneProxy {
    let registration = json!({
        "Kind": "connect-proxy", "ID": "web-sidecar-proxy", "Service": "web-sidecar-proxy", "Address": "", "Port": 21001,
        "Proxy": {"DestinationServiceName": "web", "LocalServiceAddress": "127.0.0.1", "LocalServicePort": 5556,
            "Upstreams": [{"DestinationType": "service", "DestinationName": "db", "LocalBindPort": 9191, "MeshGateway": {}}]}
    });
    StandaloneProxy::new(&registration).unwrap()
}

fn known() -> StandaloneProxy {
    let mut proxy = proxy();
    let roots = json!({"TrustDomain": DOMAIN, "Roots": [{"RootCert": "a root"}],
        "CutOffs": [{"SpiffeID": format!("spiffe://{DOMAIN}/ns/default/dc/dc1/svc/old"), "NotIssuedBefore": 7}]});
    proxy.roots(&roots).unwrap();
    let leaf = json!({"SerialNumber": "0a", "CertPEM": "a chain", "PrivateKeyPEM": "a key",
        "ServiceURI": format!("spiffe://{DOMAIN}/ns/default/dc/dc1/svc/web")});
    proxy.leaf(&leaf).unwrap();
    proxy
}

fn intention(source: &str, destination: &str, action: &str) -> Value {
    json!({"SourceName": source, "DestinationName": destination, "Action": action, "Permissions": null, "ModifyIndex": 9})
}

#[test]
fn plan_is_built_from_agent_responses() {
    let mut proxy = known();
    let row = |port: u16, status: &str| {
        json!({"Node": {"Node": "n", "Address": "10.0.0.1"}, "Service": {"ID": "db", "Address": "", "Port": port},
            "Checks": [{"Status": status}]})
    };
    let rows = json!([row(21_000, "passing"), row(21_002, "critical")]);
    proxy.endpoints("db", &rows, 31);
    let (snapshot, problems) = proxy.snapshot();
    assert_eq!(problems, []);
    assert_eq!(snapshot.index, 31);
    let trust = snapshot.trust.unwrap();
    assert_eq!((trust.roots.len(), trust.cut_offs[0].1), (1, UnixMillis(7)));
    let plan = &snapshot.services[0];
    let inbound = plan.inbound.as_ref().unwrap();
    assert_eq!(inbound.bind, SocketAddr::from(([0, 0, 0, 0], 21_001)));
    let application = SocketAddr::from(([127, 0, 0, 1], 5556));
    assert_eq!(inbound.application, TcpOrUnixAddress::Tcp(application));
    let target = &plan.upstreams[0].branches[0].targets[0];
    let addresses = target.endpoints.iter().map(|e| e.address.to_string());
    assert_eq!(addresses.collect::<Vec<_>>(), ["10.0.0.1:21000"]);
    assert_eq!(target.expected[0].service_name(), Some("db"));
}

#[test]
fn named_application_ports_are_served() {
    let mut proxy = known();
    let ports = |proxy: &StandaloneProxy| {
        let (snapshot, _) = proxy.snapshot();
        let inbound = snapshot.services[0].inbound.as_ref().unwrap();
        inbound.ports.clone()
    };
    assert_eq!(proxy.application_filter(), r#"Service == "web""#);
    assert!(ports(&proxy).is_empty());
    let web = json!({"ID": "web1", "Service": "web", "Port": 5556, "Ports": [
        {"Name": "http", "Port": 5556, "Default": true}, {"Name": "admin", "Port": 5557, "Default": false}]});
    proxy.application(&json!({ "web1": web }));
    let at = |port: u16| TcpOrUnixAddress::Tcp(SocketAddr::from(([127, 0, 0, 1], port)));
    let expected = BTreeMap::from([
        ("admin".to_owned(), at(5557)),
        ("http".to_owned(), at(5556)),
    ]);
    assert_eq!(ports(&proxy), expected);

    // Switching to another instance of the service discards the previous instance's ports.
    let other = json!({"Kind": "connect-proxy", "ID": "x", "Port": 1,
        "Proxy": {"DestinationServiceName": "web", "DestinationServiceID": "web2", "LocalServicePort": 1}});
    proxy.registration(&other).unwrap();
    assert_eq!(proxy.application_filter(), r#"ID == "web2""#);
    assert!(ports(&proxy).is_empty());
}

#[test]
fn external_services_are_reached_through_terminating_gateways() {
    let mut proxy = known();
    let row = |kind: &str, port: u16| {
        json!({"Node": {"Node": "n", "Address": "10.0.0.1"}, "Checks": [],
            "Service": {"Kind": kind, "ID": kind, "Address": "", "Port": port}})
    };
    let gateway = row("terminating-gateway", 8443);
    let sidecar = row("connect-proxy", 21_000);
    for (rows, expected) in [
        (json!([sidecar, gateway]), "[21000] []"),
        (json!([gateway]), "[8443] []"),
        (json!([sidecar]), "[21000] []"),
        (json!([]), "[] []"),
    ] {
        proxy.endpoints("db", &rows, 31);
        let (snapshot, problems) = proxy.snapshot();
        let target = &snapshot.services[0].upstreams[0].branches[0].targets[0];
        let ports = target.endpoints.iter().map(|e| e.address.port());
        let ports: Vec<u16> = ports.collect();
        let reasons: Vec<&str> = problems.iter().map(|(reason, _)| *reason).collect();
        assert_eq!(format!("{ports:?} {reasons:?}"), expected, "{rows}");
    }
}

#[test]
fn upstream_connects_to_named_destination_port() {
    let instances = json!([{"Node": {"Node": "n", "Address": "10.0.0.1"}, "Checks": [],
        "Service": {"ID": "db", "Port": 5432, "Ports": [
            {"Name": "admin", "Port": 5433, "Default": false}, {"Name": "sql", "Port": 5432, "Default": true}]}}]);
    let none = json!([]);
    for (port, instances, expected) in [
        ("", None, "[None] []"),
        ("admin", Some(&instances), r#"[Some("admin")] []"#),
        // The name of the default port is not sent, because the destination's proxies may not recognize it.
        ("sql", Some(&instances), "[None] []"),
        (
            "debug",
            Some(&instances),
            r#"[Some("debug")] ["proxy.upstream_port"]"#,
        ),
        ("sql", Some(&none), r#"[Some("sql")] []"#),
        ("sql", None, r#"[] ["proxy.endpoints_unknown"]"#),
    ] {
        let mut proxy = known();
        let registration = json!({"Kind": "connect-proxy", "ID": "web-sidecar-proxy", "Port": 21001,
            "Proxy": {"DestinationServiceName": "web", "LocalServicePort": 5556,
                "Upstreams": [{"DestinationName": "db", "DestinationPort": port, "LocalBindPort": 9191}]}});
        proxy.registration(&registration).unwrap();
        assert_eq!(
            proxy.upstreams_by_port().len(),
            usize::from(!port.is_empty())
        );
        proxy.endpoints("db", &json!([]), 31);
        if let Some(instances) = instances {
            proxy.upstream_ports("db", instances);
        }
        let (snapshot, problems) = proxy.snapshot();
        let branches = snapshot.services[0].upstreams[0].branches.iter();
        let targets = branches.flat_map(|branch| &branch.targets);
        let ports: Vec<&Option<String>> = targets.map(|target| &target.port).collect();
        let reasons: Vec<&str> = problems.iter().map(|(reason, _)| *reason).collect();
        assert_eq!(format!("{ports:?} {reasons:?}"), expected, "{port}");
    }
}

#[test]
fn nearby_instances_are_preferred_when_chain_prioritizes_locality() {
    let place = |zone: &str| json!({"Region": "eu", "Zone": zone});
    let row = |port: u16, node: Value, service: Value| {
        json!({"Node": {"Node": "n", "Address": "10.0.0.1", "Locality": node}, "Checks": [],
            "Service": {"Kind": "connect-proxy", "ID": "db", "Port": port, "Locality": service}})
    };
    let rows = json!([
        row(1, place("b"), Value::Null),
        row(2, place("a"), Value::Null),
        // This instance has a different locality than its node.
        row(3, place("b"), place("a")),
    ]);
    let chain = |target: &str, mode: &str| {
        json!({"Chain": {"Nodes": {"resolver": {"Type": "resolver",
            "Resolver": {"Target": target, "PrioritizeByLocality": {"Mode": mode}}}}}})
    };
    let db = "db.default.default.dc1";
    for (answer, own, expected) in [
        (chain(db, "failover"), place("a"), "[[2, 3], [1]] []"),
        (
            chain(&format!("v1.{db}"), "failover"),
            place("a"),
            "[[2, 3], [1]] []",
        ),
        (chain(db, "none"), place("a"), "[[1, 2, 3]] []"),
        (
            chain("other.default.default.dc1", "failover"),
            place("a"),
            "[[1, 2, 3]] []",
        ),
        (
            chain(db, "failover"),
            Value::Null,
            r#"[[1, 2, 3]] ["proxy.locality"]"#,
        ),
    ] {
        let mut proxy = known();
        proxy.set_node_locality(&own);
        proxy.endpoints("db", &rows, 31);
        proxy.upstream_chain("db", &answer);
        let (snapshot, problems) = proxy.snapshot();
        let targets = snapshot.services[0].upstreams[0].branches[0].targets.iter();
        let ports = targets.map(|target| {
            let ports = target.endpoints.iter().map(|e| e.address.port());
            ports.collect::<Vec<_>>()
        });
        let ports: Vec<_> = ports.collect();
        let reasons: Vec<&str> = problems.iter().map(|(reason, _)| *reason).collect();
        assert_eq!(format!("{ports:?} {reasons:?}"), expected, "{answer}");
    }
}

#[test]
fn missing_responses_are_reported_and_callers_are_denied() {
    let (snapshot, problems) = proxy().snapshot();
    let reasons: Vec<&str> = problems.iter().map(|(reason, _)| *reason).collect();
    assert_eq!(reasons, ["proxy.roots_unknown"]);
    let inbound = snapshot.services[0].inbound.as_ref().unwrap();
    assert_eq!(inbound.intentions.index, None);
}

#[test]
fn intention_decisions_match_agent_behavior() {
    let rules = |rows: Value| json!({ "web": rows });
    let none = rules(Value::Null);
    let own = rules(json!([
        intention("api", "web", "allow"),
        intention("*", "web", "deny")
    ]));
    let any = rules(json!([intention("api", "*", "deny")]));
    let l7 = rules(
        json!([{"SourceName": "api", "DestinationName": "web", "Action": "",
        "Permissions": [{"Action": "allow", "HTTP": {"PathPrefix": "/"}}], "ModifyIndex": 9}]),
    );
    let allow = DefaultPolicy::Allow;
    let deny = DefaultPolicy::Deny;
    for (answer, default, caller, expected) in [
        (&none, allow, "api", (true, "intention.default_allow")),
        (&none, deny, "api", (false, "intention.default_deny")),
        (&own, deny, "api", (true, "intention.allow")),
        (&own, allow, "other", (false, "intention.deny")),
        (&any, allow, "api", (false, "intention.deny")),
        (&any, allow, "other", (true, "intention.default_allow")),
        (&l7, allow, "api", (false, "intention.l7")),
    ] {
        let mut proxy = known();
        proxy.intentions(answer, default).unwrap();
        let (snapshot, _) = proxy.snapshot();
        let inbound = snapshot.services[0].inbound.as_ref().unwrap();
        let decision = inbound.intentions.decide(CallingService::local(caller));
        assert_eq!(
            (decision.allowed, decision.reason),
            expected,
            "{caller}: {answer}"
        );
    }
}

#[test]
fn default_policy_probe_uses_caller_matching_no_intention() {
    let named = |answer: Value| known().unmatched_caller(&answer);
    let id = |name: &str| Some(format!("spiffe://{DOMAIN}/ns/default/dc/dc1/svc/{name}"));
    assert_eq!(named(json!({ "web": null })), id("weft-nobody-0"));
    let taken = intention("weft-nobody-0", "web", "allow");
    assert_eq!(named(json!({ "web": [taken] })), id("weft-nobody-1"));
    // A wildcard intention matches every caller, so there is no name to probe with.
    let any = intention("*", "web", "allow");
    assert_eq!(named(json!({ "web": [any] })), None);
    assert_eq!(proxy().unmatched_caller(&json!({ "web": null })), None);
}

#[test]
fn changing_service_discards_certificate_and_intentions() {
    let mut proxy = known();
    proxy
        .intentions(&json!({ "web": null }), DefaultPolicy::Allow)
        .unwrap();
    let other = json!({"Kind": "connect-proxy", "ID": "x", "Port": 1,
        "Proxy": {"DestinationServiceName": "api", "LocalServicePort": 1}});
    proxy.registration(&other).unwrap();
    let (snapshot, _) = proxy.snapshot();
    assert_eq!(snapshot.services[0].leaf, None);
    let inbound = snapshot.services[0].inbound.as_ref().unwrap();
    assert_eq!(inbound.intentions.index, None);
    // A late response to a request sent before the change refers to the previous service.
    let late = proxy.intentions(&json!({ "web": null }), DefaultPolicy::Allow);
    assert!(late.unwrap_err().to_string().contains("api"));
    let (snapshot, _) = proxy.snapshot();
    let inbound = snapshot.services[0].inbound.as_ref().unwrap();
    assert_eq!(inbound.intentions.index, None);
    assert!(proxy.registration(&json!({"Kind": "", "ID": "y"})).is_err());
    assert_eq!(proxy.service(), "api");
}

#[test]
fn namespaced_proxy_distinguishes_services_with_same_name() {
    let mut proxy = known();
    let registration = json!({"Kind": "connect-proxy", "ID": "x", "Namespace": "shop", "Port": 1,
        "Proxy": {"DestinationServiceName": "db", "LocalServicePort": 1,
            "Upstreams": [{"DestinationName": "cache", "LocalBindPort": 9191}]}});
    proxy.registration(&registration).unwrap();
    assert_eq!(Vec::from_iter(proxy.upstreams()), ["shop/cache"]);
    assert_eq!(proxy.application_filter(), r#"Service == "db""#);
    let row = |source, destination, action| {
        let [source, destination] = [source, destination].map(ServiceName::parse);
        let mut row = intention(source.name(), destination.name(), action);
        row["SourceNS"] = source.namespace().into();
        row["DestinationNS"] = destination.namespace().into();
        row
    };
    let rows = [
        row("shop/web", "shop/db", "allow"),
        row("api", "shop/*", "allow"),
        row("*/*", "*/*", "deny"),
    ];
    let answer = json!({proxy.intentions_name(): rows});
    proxy.intentions(&answer, DefaultPolicy::Allow).unwrap();
    let is_allowed = |caller| {
        proxy
            .intentions
            .decide(CallingService::local(caller))
            .allowed
    };
    assert_eq!(
        ["shop/web", "web", "api", "shop/api"].map(is_allowed),
        [true, false, true, false]
    );
}
