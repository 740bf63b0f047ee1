//! Tests for gateway binding, including that invalid routes and listeners do not affect valid routes.

use std::sync::Arc;

use proptest::prelude::*;
use serde_json::{Value, json};

use super::bind::{CertificateState, GatewayFacts, bind, route_status};
use super::{BoundGateway, BoundRule, BoundTls};
use crate::config_entry::{Kind, ParsedConfigEntry};

/// Test fixture in which services named `db*` use `tcp` and all other services use `http`.
struct TestFacts;

impl GatewayFacts for TestFacts {
    fn protocol(&self, service: &str) -> String {
        let is_tcp = service.starts_with("db");
        if is_tcp { "tcp" } else { "http" }.to_owned()
    }

    fn services(&self) -> Vec<String> {
        ["web", "db", "Api"].map(str::to_owned).into()
    }

    fn certificate(&self, _: Kind, name: &str) -> CertificateState {
        match name {
            "missing" => CertificateState::Missing,
            "invalid" => CertificateState::Invalid,
            _ => CertificateState::Usable,
        }
    }

    fn is_denied(&self, gateway: &str, service: &str) -> bool {
        gateway == "edge" && service == "secret"
    }
}

fn entry(value: &Value) -> Arc<ParsedConfigEntry> {
    match ParsedConfigEntry::parse(value) {
        Ok(entry) => Arc::new(entry),
        Err(error) => panic!("{value}\n{error}"),
    }
}

fn entries(values: &[Value]) -> Vec<Arc<ParsedConfigEntry>> {
    values.iter().map(entry).collect()
}

/// Renders a gateway as indented lines: each listener (`name:port protocol hostname tls …`), then its hosts, then each
/// host's rules.
fn render_gateway(bound: &BoundGateway) -> Vec<String> {
    let mut out = Vec::new();
    for listener in &bound.listeners {
        let tls = listener.tls.as_ref().map(tls_text).unwrap_or_default();
        out.push(format!(
            "{}:{} {} {}{tls}",
            listener.name, listener.port, listener.protocol, listener.hostname
        ));
        for host in &listener.hosts {
            out.push(format!(" {}", host.hostname));
            out.extend(host.rules.iter().map(rule_text));
        }
    }
    out
}

fn tls_text(tls: &BoundTls) -> String {
    let names = tls.certificates.iter().map(|(_, name)| name.as_str());
    let mesh = tls.uses_mesh_certificate.then_some("mesh");
    let names: Vec<&str> = names.chain(mesh).collect();
    let clients = tls.client_authority.as_ref();
    let clients = clients.map_or_else(String::new, |(kind, name)| format!(" for {kind} {name}"));
    format!(" tls[{}]{clients}", names.join(" "))
}

fn rule_text(rule: &BoundRule) -> String {
    let http = &rule.matching;
    let mut text = match (&*http.path_exact, &*http.path_prefix, &*http.path_regex) {
        ("", "", "") => "  any".to_owned(),
        ("", "", regex) => format!("  ~{regex}"),
        ("", prefix, _) => format!("  {prefix}*"),
        (exact, _, _) => format!("  {exact}"),
    };
    let headers = http.header.iter().map(|header| &header.name);
    for name in headers.chain(http.query_param.iter().map(|one| &one.name)) {
        text.push_str(&format!(" {name}"));
    }
    if !rule.prefix_rewrite.is_empty() {
        text.push_str(&format!(" as {}", rule.prefix_rewrite));
    }
    text.push_str(" ->");
    for service in &rule.services {
        text.push_str(&format!(" {}*{}", service.name, service.weight));
    }
    text
}

#[track_caller]
fn check(gateway: &Value, routes: &[Value], expected: &[&str]) -> BoundGateway {
    let bound = bind(&entry(gateway), &entries(routes), &TestFacts);
    assert_eq!(render_gateway(&bound), expected, "{gateway}");
    bound
}

fn gateway(listeners: &Value) -> Value {
    json!({"Kind": "api-gateway", "Name": "edge", "Listeners": listeners})
}

/// Builds a route that sends all requests on a listener to one service. `section` may be empty.
fn route(kind: &str, name: &str, section: &str, service: &str) -> Value {
    let services = json!([{"Name": service}]);
    let mut route =
        json!({"Kind": kind, "Name": name, "Parents": [{"Name": "edge", "SectionName": section}]});
    match kind {
        "http-route" => route["Rules"] = json!([{"Services": services}]),
        _ => route["Services"] = services,
    }
    route
}

#[test]
fn route_is_bound_to_referenced_listener() {
    let listeners = json!([
        {"Name": "web", "Port": 80, "Protocol": "http"},
        {"Name": "tls", "Port": 443, "Protocol": "http", "Hostname": "*.shop.example",
            "TLS": {"Certificates": [{"Kind": "file-system-certificate", "Name": "shop"}]}}]);
    let orders = json!({"Kind": "http-route", "Name": "orders", "Hostnames": ["api.shop.example"],
        "Parents": [{"Name": "edge", "SectionName": "tls"}],
        "Rules": [{"Matches": [{"Path": {"Match": "prefix", "Value": "/orders"}}],
            "Filters": {"URLRewrite": {"Path": "/"}, "TimeoutFilter": {"RequestTimeout": "5s"}},
            "Services": [{"Name": "orders", "Weight": 9}, {"Name": "orders-next", "Weight": 1}]}]});
    let bound = check(
        &gateway(&listeners),
        &[orders],
        &[
            "web:80 http *",
            "tls:443 http *.shop.example tls[shop]",
            " api.shop.example",
            "  /orders/* as / -> orders*9 orders-next*1",
            "  /orders* as / -> orders*9 orders-next*1",
        ],
    );
    let rule = &bound.listeners[1].hosts[0].rules[0];
    assert_eq!(rule.source, "rule[0] of http-route orders");
    let seconds = [rule.request_timeout, rule.idle_timeout].map(|time| time.nanos / 1_000_000_000);
    assert_eq!(seconds, [5, 300]);
}

#[test]
fn rules_are_sorted_by_specificity_across_routes() {
    let path = |kind: &str, value: &str| json!({"Match": kind, "Value": value});
    let condition = json!([{"Match": "present", "Name": "x"}]);
    let route = |name: &str, matches: Value| {
        json!({"Kind": "http-route", "Name": name, "Parents": [{"Name": "edge"}],
            "Rules": [{"Matches": matches, "Services": [{"Name": name}]}]})
    };
    let b = route(
        "b",
        json!([{"Path": path("prefix", "/")}, {"Path": path("regex", "/a.c")}, {"Path": path("prefix", "/abc")},
            {"Path": path("exact", "/abc")}, {"Path": path("prefix", "/abc"), "Headers": condition}]),
    );
    let a = route(
        "a",
        json!([{"Path": path("prefix", "/abc")}, {"Path": path("prefix", "/abc"), "Query": condition}]),
    );
    let listeners = json!([{"Name": "web", "Port": 80, "Protocol": "http2"}]);
    check(
        &gateway(&listeners),
        &[b, a],
        &[
            "web:80 http2 *",
            " *",
            "  /abc -> b*1",
            "  /abc* x -> b*1",
            "  /abc* x -> a*1",
            "  /abc* -> a*1",
            "  /abc* -> b*1",
            "  ~/a.c -> b*1",
            "  /* -> b*1",
        ],
    );
}

#[test]
fn tcp_listener_reports_conflict_for_multiple_routes() {
    let gateway = gateway(&json!([
        {"Name": "db", "Port": 5432, "Protocol": "tcp"}, {"Name": "idle", "Port": 5433, "Protocol": "tcp"}]));
    let first = route("tcp-route", "first", "db", "db");
    let second = route("tcp-route", "second", "db", "db-next");
    let broken = route("tcp-route", "broken", "db", "web");
    check(
        &gateway,
        &[first.clone(), broken],
        &["db:5432 tcp *", " *", "  any -> db*1"],
    );
    let bound = check(&gateway, &[first, second], &[]);
    let conflicts = bound.conditions.iter();
    let conflicts = conflicts.filter(|condition| condition.reason == "RouteConflict");
    let sections: Vec<&str> = conflicts
        .map(|condition| condition.resource.2.as_str())
        .collect();
    assert_eq!(sections, ["db"]);
}

#[test]
fn listeners_with_same_port_and_protocol_are_merged() {
    let listeners = json!([
        {"Name": "a", "Port": 80, "Protocol": "http"}, {"Name": "b", "Port": 80, "Protocol": "http"}]);
    let routes = [
        route("http-route", "one", "a", "web"),
        route("http-route", "two", "b", "api"),
        // This route attaches to both listeners, but must appear only once after merging.
        route("http-route", "zero", "", "all"),
    ];
    let expected = [
        "a:80 http *",
        " *",
        "  /* -> web*1",
        "  /* -> api*1",
        "  /* -> all*1",
    ];
    check(&gateway(&listeners), &routes, &expected);
}

#[test]
fn listener_serves_only_usable_certificates() {
    let listener = |port: u32, names: &[&str]| {
        let names: Vec<Value> = names.iter().map(|name| json!({"Name": name})).collect();
        json!({"Name": format!("l{port}"), "Port": port, "Protocol": "http", "TLS": {"Certificates": names}})
    };
    let mut gateway = gateway(&json!([
        listener(1, &["missing", "shop"]),
        listener(2, &["invalid"]),
        listener(3, &[])
    ]));
    let bound = check(
        &gateway,
        &[],
        &["l1:1 http * tls[shop]", "l2:2 http * tls[]", "l3:3 http *"],
    );
    let accepted = &bound.conditions[0];
    assert_eq!(
        (accepted.status, accepted.reason),
        ("False", "InvalidCertificates")
    );
    // The mesh certificate must not be used as a fallback for an invalid certificate.
    gateway["TLS"] = json!({"Enabled": true});
    let expected = [
        "l1:1 http * tls[shop]",
        "l2:2 http * tls[]",
        "l3:3 http * tls[mesh]",
    ];
    check(&gateway, &[], &expected);
}

#[test]
fn frontend_tls_selects_client_ca_per_port() {
    let clients = |mode: &str, kind: &str, name: &str| json!({"Mode": mode, "CACertificateRefs": [{"Kind": kind, "Name": name}]});
    let files = "file-system-certificate";
    for (default, expected, why) in [
        (
            clients("", "", "ca"),
            "tls[shop] for file-system-certificate ca",
            "",
        ),
        (
            clients("AllowValidOnly", "inline-certificate", "ca"),
            "tls[shop] for inline-certificate ca",
            "",
        ),
        (
            clients("AllowInsecureFallback", files, "ca"),
            "tls[shop]",
            "",
        ),
        // Without a usable CA, the listener rejects all connections instead of skipping client verification.
        (clients("", "", "missing"), "tls[]", "does not exist"),
        (clients("", "", "invalid"), "tls[]", "no valid certificate"),
        (
            clients("", "acme-certificate", "ca"),
            "tls[]",
            "has no CA certificates",
        ),
        (json!({"Mode": "DenyAll"}), "tls[]", "refuses all clients"),
    ] {
        let shop = json!({"Certificates": [{"Name": "shop"}]});
        let mut gateway = gateway(&json!([
            {"Name": "a", "Port": 1, "Protocol": "http", "TLS": shop},
            {"Name": "b", "Port": 2, "Protocol": "http", "TLS": shop},
            {"Name": "c", "Port": 3, "Protocol": "http", "TLS": shop}]));
        gateway["FrontendTLS"] = json!({"Default": default, "PerPort": [
            {"Port": 2}, {"Port": 3, "Validation": clients("", "", "partners")}]});
        let first = format!("a:1 http * {expected}");
        let expected = [
            &*first,
            "b:2 http * tls[shop]",
            "c:3 http * tls[shop] for file-system-certificate partners",
        ];
        let bound = check(&gateway, &[], &expected);
        let conditions = bound.conditions.iter();
        let mut broken = conditions.filter(|one| one.reason == "InvalidCertificateRef");
        let message = broken.next().map_or("", |one| &*one.message);
        assert!(message.contains(why), "{message}");
        assert_eq!(message.is_empty(), why.is_empty(), "{message}");
    }
}

#[test]
fn ingress_gateway_routes_to_services_by_host_name() {
    let gateway = json!({"Kind": "ingress-gateway", "Name": "in", "Meta": {"weft-https-redirect": "true"},
        "Defaults": {"MaxConnections": 7, "MaxPendingRequests": 8, "PassiveHealthCheck": {"MaxFailures": 3, "Interval": "9s"}},
        "Listeners": [
            {"Port": 8080, "Protocol": "http", "Services": [{"Name": "*"},
                {"Name": "web", "Hosts": ["A.example"], "MaxConnections": 5, "PassiveHealthCheck": {"MaxFailures": 4},
                    "RequestHeaders": {"Set": {"x": "1"}}}]},
            {"Port": 9090, "TLS": {"Enabled": true}, "Services": [{"Name": "db"}]}]});
    let bound = check(
        &gateway,
        &[],
        &[
            "8080:8080 http *",
            " a.example",
            "  any -> web*1",
            " api.ingress.*",
            "  any -> Api*1",
            "9090:9090 tcp * tls[mesh]",
            " *",
            "  any -> db*1",
        ],
    );
    assert!(bound.listeners[0].redirects_to_https && !bound.listeners[1].redirects_to_https);
    let web = &bound.listeners[0].hosts[0].rules[0].services[0];
    let limits = (web.limits.max_connections, web.limits.max_pending_requests);
    assert_eq!(limits, (Some(5), Some(8)));
    let check = web.passive_health_check.as_ref().unwrap();
    assert_eq!(
        (check.max_failures, check.interval.nanos),
        (4, 9_000_000_000)
    );
    assert_eq!(web.request_headers[0].set["x"], "1");
}

#[test]
fn jwt_precedence_is_override_service_rule_then_default() {
    let jwt = |name: &str| json!({"Providers": [{"Name": name}]});
    for (default, own, of_service, over, expected) in [
        ("", "", "", "", &[][..]),
        ("d", "", "", "", &["d"]),
        ("d", "r", "", "", &["r"]),
        ("d", "r", "r", "", &["r"]),
        // The second service has no JWT filter, so it inherits the requirement of the rule or the listener.
        ("", "", "s", "", &["s"]),
        ("d", "", "s", "", &["s", "d"]),
        ("d", "r", "s", "", &["s", "r"]),
        ("d", "r", "s", "o", &["o"]),
    ] {
        let policy = |name: &str| match name {
            "" => Value::Null,
            name => json!({"JWT": jwt(name)}),
        };
        let listeners = json!([{"Name": "web", "Port": 80, "Protocol": "http",
            "Default": policy(default), "Override": policy(over)}]);
        let mut route = route("http-route", "r", "", "web");
        let rule = &mut route["Rules"][0];
        rule["Filters"] = policy(own);
        rule["Services"] = json!([{"Name": "web", "Filters": policy(of_service)}, {"Name": "api"}]);
        let bound = bind(&entry(&gateway(&listeners)), &entries(&[route]), &TestFacts);
        let needed = bound.listeners[0].hosts[0].rules[0].tokens.iter();
        let needed = needed.map(|jwt| jwt.providers[0].name.as_str());
        assert_eq!(needed.collect::<Vec<_>>(), expected);
    }
}

#[test]
fn route_status_reports_why_route_is_not_served() {
    let gateways = entries(&[gateway(&json!([
        {"Name": "web", "Port": 80, "Protocol": "http"},
        {"Name": "shop", "Port": 81, "Protocol": "http", "Hostname": "*.shop.example"},
        {"Name": "db", "Port": 5432, "Protocol": "tcp"}]))]);
    let mut elsewhere = route("http-route", "r", "shop", "web");
    elsewhere["Hostnames"] = json!(["a.example"]);
    let mut nowhere = route("http-route", "r", "", "web");
    nowhere["Parents"] = json!([{"Name": "none"}, {"Name": "Edge"}]);
    let status = route_status(&entry(&nowhere), &gateways, &TestFacts);
    assert!(
        status[1].message.contains("\"none\""),
        "{}",
        status[1].message
    );
    let mut empty = route("http-route", "r", "", "web");
    empty["Rules"] = json!([]);
    for (route, expected) in [
        (
            route("http-route", "r", "", "web"),
            &["Accepted", "Bound"][..],
        ),
        (route("tcp-route", "r", "", "db"), &["Accepted", "Bound"]),
        (
            route("http-route", "r", "", "secret"),
            &["Accepted", "Bound", "!IntentionDenied"],
        ),
        (
            route("http-route", "r", "db", "web"),
            &["Accepted", "!FailedToBind"],
        ),
        (
            route("http-route", "r", "none", "web"),
            &["Accepted", "!FailedToBind"],
        ),
        (elsewhere, &["Accepted", "!FailedToBind"]),
        (nowhere, &["Accepted", "!GatewayNotFound", "Bound"]),
        (empty, &["!NoUpstreamServicesTargeted", "!FailedToBind"]),
        (
            route("http-route", "r", "", "db"),
            &["!InvalidDiscoveryChain", "!FailedToBind"],
        ),
    ] {
        let status = route_status(&entry(&route), &gateways, &TestFacts);
        let reasons = status.iter().map(|condition| {
            let sign = if condition.status == "True" { "" } else { "!" };
            format!("{sign}{}", condition.reason)
        });
        assert_eq!(reasons.collect::<Vec<_>>(), expected, "{route}");
    }
}

/// Builds the gateway for the property test. Only the `web` and `db` listeners have valid routes.
fn property_test_gateway(with_broken_listener: bool) -> Value {
    let mut listeners = vec![
        json!({"Name": "web", "Port": 80, "Protocol": "http", "Hostname": "*.example"}),
        json!({"Name": "db", "Port": 5432, "Protocol": "tcp"}),
    ];
    if with_broken_listener {
        let tls = json!({"Certificates": [{"Name": "missing"}]});
        listeners.push(json!({"Name": "broken", "Port": 443, "Protocol": "http", "TLS": tls}));
    }
    gateway(&listeners.into())
}

fn http_route(name: String) -> impl Strategy<Value = Value> {
    let hosts = prop::sample::subsequence(vec!["a.example", "b.example", "*.a.example"], 0..=3);
    let paths = prop::sample::subsequence(vec!["/", "/a", "/a/b"], 0..=3);
    let service = prop::sample::select(vec!["web", "api"]);
    (hosts, paths, service).prop_map(move |(hosts, paths, service)| {
        let paths = paths
            .iter()
            .map(|path| json!({"Path": {"Match": "prefix", "Value": path}}));
        let mut route = route("http-route", &name, "web", service);
        route["Rules"][0]["Matches"] = paths.collect();
        route["Hostnames"] = json!(hosts);
        route
    })
}

/// Generates a misconfigured route that no listener can serve.
fn broken_route(name: String) -> impl Strategy<Value = Value> {
    (0..6_u8).prop_map(move |kind| {
        let mut broken = route("http-route", &name, "web", "web");
        match kind {
            0 => broken["Rules"][0]["Services"] = json!([{"Name": "web"}, {"Name": "db"}]),
            1 => broken["Rules"] = json!([{}]),
            2 => broken["Hostnames"] = json!(["a.elsewhere"]),
            3 => broken["Parents"] = json!([{"Name": "other"}]),
            4 => broken["Parents"] = json!([{"Name": "edge", "SectionName": "none"}]),
            _ => broken = route("tcp-route", &name, "", "web"),
        }
        broken
    })
}

fn good_and_broken_routes() -> impl Strategy<Value = (Vec<Value>, Vec<Value>)> {
    let good: Vec<_> = (0..4).map(|at| http_route(format!("m{at}"))).collect();
    // The invalid routes' names sort before, between and after the valid routes' names.
    let broken = ["a", "m1x", "z"].map(|name| broken_route(name.to_owned()));
    (good, Vec::from(broken)).prop_flat_map(|(mut good, broken)| {
        good.push(route("tcp-route", "tcp", "db", "db"));
        let all = [good.clone(), broken].concat();
        (Just(good), Just(all).prop_shuffle())
    })
}

proptest! {
    #[test]
    fn invalid_routes_and_listeners_do_not_affect_valid_routes((good, all) in good_and_broken_routes()) {
        let expected = bind(&entry(&property_test_gateway(false)), &entries(&good), &TestFacts);
        let mut bound = bind(&entry(&property_test_gateway(true)), &entries(&all), &TestFacts);
        bound.listeners.retain(|listener| listener.name != "broken");
        // The rules of invalid routes match every request, so they sort last.
        for listener in &mut bound.listeners {
            for host in &mut listener.hosts {
                while host.rules.pop_if(|rule| rule.services.is_empty()).is_some() {}
            }
            listener.hosts.retain(|host| !host.rules.is_empty());
        }
        prop_assert_eq!(bound.listeners, expected.listeners);
    }
}
