//! Table-driven tests for call explanations, with one row per fault.

use serde_json::json;

use super::world::{NOW_MILLIS, TestWorld};
use crate::{ExplainVerdict, StepVerdict, explain_health, explain_request, services_of_request};

/// A test case: its name, a function that injects the fault, the ID of the expected cause step, and a substring of the
/// expected remedy.
type FaultCase = (&'static str, fn(&mut TestWorld), &'static str, &'static str);

#[rustfmt::skip]
const FAULTS: &[FaultCase] = &[
    // ---- services and proxies in the catalog
    ("the caller is misspelt", |w| w.caller = "wbe", "caller", "weft explain call web db"),
    ("the destination is misspelt", |w| w.destination = "dbb", "destination", "weft explain call web db"),
    ("both names are misspelt", |w| {w.caller = "wbe";
w.destination = "dbb";}, "caller", "weft explain call web db"),
    ("the destination is not registered", |w| { w.remove("db"); w.remove("db-proxy"); }, "destination", "weft services register"),
    ("the token may not register the service", |w| { w.remove("db"); w.remove("db-proxy"); w.finding("n2", "agent.in_sync", "1 registrations differ"); }, "destination", "weft acl token create -for-service=db"),
    ("the caller has no sidecar", |w| w.remove("web-proxy"), "caller", "sidecar_service"),
    ("the destination has no sidecar", |w| w.remove("db-proxy"), "destination", "sidecar_service"),
    ("the sidecar names another service", |w| w.proxy("db-proxy", "DestinationServiceName", json!("dbb")), "destination", "destination_service_name of db-proxy to db"),
    ("the sidecar names another instance", |w| w.proxy("db-proxy", "DestinationServiceID", json!("db-9")), "destination", "destination_service_id of db-proxy"),
    ("the catalog refuses the service and its sidecar", |w| w.unregister("db"), "destination", "weft acl token create -for-service=db #"),
    ("another registration is refused", |w| { w.caller = "wbe"; w.finding("n2", "agent.in_sync", "1 registrations differ"); }, "caller", "weft explain call web db"),
    ("there is no leader", |w| w.has_leader = false, "servers", "weft operator raft list-peers"),
    // ---- upstreams
    ("no upstream", |w| w.proxy("web-proxy", "Upstreams", json!([])), "upstream", r#"destination_name = "db", local_bind_port = 5000"#),
    ("the upstream is misspelt", |w| w.upstream("DestinationName", json!("bd")), "upstream", "upstream bd to db"),
    ("the upstream is in another datacenter", |w| { w.upstream("Datacenter", json!("dc2")); w.problem("web-proxy", "proxy.upstream_datacenter", "upstream db: no datacenter dc2 is known"); }, "upstream", "remove datacenter"),
    ("the upstream belongs to a peer", |w| w.upstream("DestinationPeer", json!("east")), "upstream", "remove destination_peer"),
    ("there is an upstream of a peer, too", |w| w.proxy("web-proxy", "Upstreams", json!([{"DestinationName": "db", "DestinationPeer": "east", "LocalBindPort": 5001}, {"DestinationName": "db", "LocalBindAddress": "localhost", "LocalBindPort": 5000}])), "upstream", "correct local_bind_address"),
    ("the upstream is a prepared query", |w| w.upstream("DestinationType", json!("prepared_query")), "upstream", "remove destination_type"),
    ("the named port is misspelt", |w| { w.upstream("DestinationPort", json!("admni")); w.service("db").ports = ports(); }, "upstream", "set destination_port to admin"),
    ("the upstream listens at a name", |w| w.upstream("LocalBindAddress", json!("localhost")), "upstream", "correct local_bind_address"),
    ("another program has the upstream's port", |w| w.problem("web-proxy", "proxy.listen", "cannot listen on 127.0.0.1:5000: Address in use"), "upstream", "'sport = :5000' # on n1"),
    ("another proxy has the upstream's port", |w| w.problem("web-proxy", "proxy.listen", "web-proxy cannot listen on 127.0.0.1:5000: shop-proxy already does"), "upstream", "a different local_bind_port"),
    ("the gateway has no config entry", |w| { gateway(w); w.problem("web", "gateway.entry", "there is no api-gateway entry"); }, "proxies", "weft proxy status"),
    // ---- protocol
    ("the registration sets another protocol", |w| w.upstream("Config", json!({"protocol": "http"})), "protocol", "remove protocol"),
    ("the client does not use HTTP", |w| { http(w); w.fails("web-proxy", "http.malformed"); }, "protocol", "Protocol=tcp"),
    ("the application does not understand HTTP/2", |w| { w.entry(json!({"Kind": "service-defaults", "Name": "db", "Protocol": "http2"})); w.fails("db-proxy", "proxy.application_protocol"); }, "protocol", "Protocol=http"),
    ("the service speaks first, which HTTP does not", |w| { http(w); w.fails("web-proxy", "http.head_timeout"); }, "protocol", "Protocol=tcp"),
    ("the application closes connections with HTTP/2", |w| { w.entry(json!({"Kind": "service-defaults", "Name": "db", "Protocol": "grpc"})); w.fails("db-proxy", "proxy.application_gone"); }, "protocol", "Protocol=http"),
    ("the application is no HTTP server", |w| { http(w); detect_wrong_protocol(w, "db-proxy", "does not answer in HTTP: set Protocol of its service-defaults to the protocol that it speaks"); }, "protocol", "Protocol=tcp"),
    ("the application has HTTP/1 instead of HTTP/2", |w| { http(w); detect_wrong_protocol(w, "db-proxy", "does not answer in HTTP/2: set Protocol of its service-defaults to http"); }, "protocol", "Protocol=http"),
    ("the application has HTTP/2 instead of HTTP/1", |w| { http(w); detect_wrong_protocol(w, "db-proxy", "does not answer in HTTP: set Protocol of its service-defaults to http2 or grpc"); }, "protocol", "Protocol=http2"),
    ("the application expects TLS", |w| { http(w); detect_wrong_protocol(w, "db-proxy", "expects TLS: configure it to accept plain connections, because the proxies encrypt them"); }, "protocol", "plain connections"),
    ("the client uses https", |w| { http(w); detect_wrong_protocol(w, "web-proxy", "sends TLS: configure it to call http:// addresses, because the proxies encrypt the connection"); }, "protocol", "http:// instead of https://"),
    ("the application closes each connection", |w| { http(w); detect_wrong_protocol(w, "db-proxy", "closes the connection without an answer in HTTP: if it speaks another protocol, set Protocol"); }, "application", "log of db"),
    // ---- routes
    ("a split goes to an empty subset", |w| { http(w); w.entry(subsets(json!({}))); w.entry(json!({"Kind": "service-splitter", "Name": "db", "Splits": [{"Weight": 80, "ServiceSubset": "v1"}, {"Weight": 20, "ServiceSubset": "v3"}]})); }, "route", "Weight=100"),
    ("a redirect is misspelt", |w| w.entry(resolver(json!({"Redirect": {"Service": "spar"}}))), "route", "Service=spare"),
    ("a redirect leads to an unknown datacenter", |w| { w.entry(resolver(json!({"Redirect": {"Service": "spare", "Datacenter": "dc2"}}))); w.problem("web-proxy", "proxy.upstream_datacenter", "upstream db: no datacenter dc2 is known: weft catalog datacenters lists them"); }, "route", "weft config delete -kind service-resolver -name db"),
    ("the default subset is empty", |w| w.entry(subsets(json!({"DefaultSubset": "v3"}))), "route", "-unset=DefaultSubset"),
    ("a route leads to an unknown service", |w| { http(w); w.entry(json!({"Kind": "service-router", "Name": "db", "Routes": [{"Match": {"HTTP": {"PathPrefix": "/old"}}, "Destination": {"Service": "gone"}}]})); }, "route", "-unset=Routes"),
    ("the chain is too large", |w| { http(w); w.entry(json!({"Kind": "service-splitter", "Name": "db", "Splits": [{"Weight": 100, "RequestHeaders": {"Set": {"x-large": "v".repeat(100_000)}}}]})); routes(w, 400); }, "route", "weft config read -kind service-router -name db"),
    // ---- faults that resemble other faults
    ("a proxy has no file descriptors", |w| { w.fails("db-proxy", "proxy.no_application").detail = "Too many open files".to_owned(); }, "limits:system", "LimitNOFILE"),
    ("responses are lost", |w| { w.traffic(0, 9, 0); w.observations.calls.iter_mut().for_each(|call| call.outbound = false); w.traffic(0, 9, 9); w.fails("web-proxy", "proxy.client_gone").took_micros = 3_000_000; }, "connection", "MTU"),
    // ---- certificates
    ("the certificate has expired", |w| w.observed("web-proxy").leaf_not_after = 1_700_000_000, "certificate", "weft check -only=ca"),
    ("the token may not get a certificate", |w| w.problem("db-proxy", "proxy.leaf_unknown", "Permission denied"), "certificate", "weft acl token create -for-service=db"),
    ("a new proxy waits for data", |w| { w.problem("web-proxy", "proxy.leaf_unknown", "none yet"); w.problem("web-proxy", "proxy.warming", "the data for db"); w.observed("web-proxy").problems[1].severity = "warning".to_owned(); }, "certificate", "weft check -only=views"),
    ("a clock is wrong", |w| w.finding("n3", "gossip.clocks", "the clock of n2 is 5m behind"), "certificate", "timedatectl set-ntp true # on n2"),
    ("the new root is not there yet", |w| { w.fails("db-proxy", "identity.issuer.unknown"); }, "certificate", "weft check -only=views"),
    ("the client calls a proxy in plain text", |w| { w.fails("web-proxy", "tls.not_tls"); }, "certificate", "local port of the upstream db"),
    // ---- proxies
    ("the proxy process does not run", |w| w.problem("web-proxy", "proxy.process", "the proxy process does not respond"), "proxies", "systemctl restart weft-proxy # on n1"),
    ("another program has the proxy's port", |w| w.problem("db-proxy", "proxy.listen", "cannot listen on 0.0.0.0:21000: Address in use"), "proxies", "'sport = :21000' # on n2"),
    ("no proxy listens", |w| { let request = w.fails("web-proxy", "proxy.connect"); request.upstream = "10.0.0.2:21000".to_owned(); request.detail = "Connection refused (os error 111)".to_owned(); }, "proxies", "systemctl restart weft-proxy # on n2"),
    ("an external proxy does not run", |w| { external(w); w.fail_sidecar_port_check("db-proxy"); }, "proxies", "proxies/hold/db-proxy # on n2"),
    ("an external proxy has just ended", |w| { external(w); let request = w.fails("web-proxy", "proxy.connect"); request.upstream = "10.0.0.2:21000".to_owned(); request.detail = "Connection refused (os error 111)".to_owned(); }, "proxies", "proxies/hold/db-proxy # on n2"),
    ("the proxy is only in the catalog", |w| w.remove_reported_proxy("db-proxy"), "proxies", "register db with the agent"),
    ("a proxy is behind", |w| w.observed("db-proxy").applied_index = 1, "proxies", "systemctl restart weft-proxy # on n2"),
    ("the caller's node has failed", |w| { w.node_check("n1", "serfHealth"); w.remove_report("n1"); }, "proxies", "weft check # on n1"),
    // ---- instances
    ("nothing listens", |w| { w.check("db", "critical", "dial tcp 127.0.0.1:9090: connect: connection refused"); }, "instances", "start db on n2"),
    ("the check's timeout is too short", |w| w.check("db", "critical", "dial tcp 127.0.0.1:9090: i/o timeout after 50ms").timeout = "50ms".to_owned(), "instances", "raise timeout"),
    ("the application hangs", |w| w.check("db", "critical", "dial tcp 127.0.0.1:9090: i/o timeout after 10s").timeout = "10s".to_owned(), "instances", "restart db on n2"),
    ("the application does not report", |w| { w.check("db", "critical", "TTL expired"); }, "instances", "v1/agent/check/pass/check:db"),
    ("the health check has a wrong path", |w| { w.check("db", "critical", "HTTP GET http://127.0.0.1:9090/helth: 404 Not Found Output: "); }, "instances", "see the log of db"),
    ("the first result of a check is critical", |w| { w.check("db", "critical", ""); }, "instances", "v1/agent/checks # on n2"),
    ("the service is in maintenance", |w| w.check("db", "critical", "").id = "_service_maintenance:db".to_owned(), "instances", "weft maint -disable -service=db # on n2"),
    ("the node is in maintenance", |w| w.node_check("n2", "_node_maintenance"), "instances", "weft maint -disable # on n2"),
    ("the called node has failed", |w| { w.node_check("n2", "serfHealth"); w.remove_report("n2"); }, "instances", "weft check # on n2"),
    ("only passing instances are allowed", |w| { w.check("db", "warning", "slow"); w.entry(subsets(json!({"DefaultSubset": "v1"}))); }, "instances", "weft explain health db"),
    ("the weight is 0", |w| w.service("db-proxy").weights = Some(weft_proto::v1::Weights::default()), "instances", "weights.passing"),
    ("the address is a host name", |w| w.service("db-proxy").address = "db.example.org".to_owned(), "instances", "to an IP address"),
    ("failover is in use", |w| { w.check("db", "critical", "connection refused"); w.entry(resolver(json!({"Failover": {"*": {"Service": "spare"}}}))); }, "instances", "start db on n2"),
    ("the proxy does not know the instances yet", |w| { w.observed("web-proxy").upstreams = vec![weft_proto::v1::ObservedUpstream { name: "db".to_owned(), ..Default::default() }]; w.fails("web-proxy", "proxy.no_endpoint"); }, "instances", "weft check -only=views"),
    ("a firewall is between the proxies", |w| w.fails("web-proxy", "proxy.connect_timeout").upstream = "10.0.0.2:21000".to_owned(), "connection", "open port 21000 for TCP from n1"),
    // ---- services outside the mesh
    ("no gateway leads out of the mesh", |w| { outside(w); w.remove("db-proxy"); }, "destination", "terminating-gateway"),
    ("the gateway out of the mesh is not healthy", |w| { outside(w); w.check("db", "critical", "refused"); }, "instances", "weft explain health out"),
    ("the gateway cannot resolve the service", |w| { outside(w); w.problem("db-proxy", "egress.hostname", "db: db.example cannot be resolved"); }, "proxies", "weft proxy status # on n2"),
    ("the gateway cannot reach the service", |w| { outside(w); w.fails("db-proxy", "proxy.no_application"); }, "application", "weft proxy status # on n2"),
    // ---- intentions
    ("the intention is missing", |w| w.denies = true, "intention", "weft intention create -allow web db"),
    ("the intention is misspelt", |w| { w.denies = true; w.entry(intentions("db", json!([{"Name": "wbe", "Action": "allow"}]))); }, "intention", "weft intention create -allow web db"),
    ("a label denies the caller", |w| w.entry(intentions("db", json!([{"Name": "*", "Action": "deny", "Description": "(labels of a container)"}]))), "intention", "add default/web to the label weft.allow of db, then: docker compose up -d"),
    ("an intention denies all callers", |w| w.entry(intentions("db", json!([{"Name": "*", "Action": "deny"}]))), "intention", "weft intention create -allow web db"),
    ("no permission has the path", |w| { only_api(w); w.path = "/admin?all"; }, "intention", r#""PathExact":"/admin""#),
    ("no permission has the method", |w| { only_api(w); w.path = "/api/x"; w.method = "POST"; }, "intention", r#""Methods":["POST"]"#),
    ("a request was denied by a permission", |w| { only_api(w); w.fails("db-proxy", "intention.default_deny").path = "/admin".to_owned(); }, "intention", r#""PathExact":"/admin""#),
    ("the redirect's target denies the caller", |w| { w.entry(resolver(json!({"Redirect": {"Service": "spare"}}))); w.entry(intentions("spare", json!([{"Name": "*", "Action": "deny"}]))); }, "intention", "weft intention create -allow web spare"),
    ("a denial is only recorded", |w| { w.denies = true; w.entry(json!({"Kind": "mesh", "Meta": {"weft-mode": "audit"}})); }, "intention", "weft intention create -allow web db"),
    ("the agent has no intentions yet", |w| w.observed("db-proxy").has_intentions = false, "intention", "weft check -only=servers"),
    ("the called proxy has older intentions", |w| { w.denies = true; w.entry(intentions("db", json!([{"Name": "web", "Action": "allow"}]))); w.observed("db-proxy").applied_index = 1; w.fails("db-proxy", "intention.default_deny"); }, "intention", "systemctl restart weft-proxy # on n2"),
    ("an agent has another default policy", |w| { w.fails("db-proxy", "intention.default_deny"); }, "intention", "default_intention_policy"),
    ("a request has an expired token", |w| { http(w); w.entry(json!({"Kind": "jwt-provider", "Name": "corp", "JSONWebKeySet": {"Local": {"Filename": "/keys"}}})); w.entry(json!({"Kind": "service-intentions", "Name": "db", "Sources": [{"Name": "web", "Action": "allow"}], "JWT": {"Providers": [{"Name": "corp"}]}})); w.fails("db-proxy", "jwt.expired"); }, "intention", "weft explain jwt.expired"),
    // ---- limits
    ("the rate limit is reached", |w| { http(w); w.entry(json!({"Kind": "service-defaults", "Name": "db", "Protocol": "http", "RateLimits": {"InstanceLevel": {"RequestsPerSecond": 1}}})); w.fails("db-proxy", "proxy.rate"); }, "limits", "RateLimits.InstanceLevel.RequestsPerSecond=100"),
    ("the burst of the rate limit is reached", |w| { http(w); w.entry(json!({"Kind": "service-defaults", "Name": "db", "Protocol": "http", "RateLimits": {"InstanceLevel": {"RequestsPerSecond": 1, "RequestsMaxBurst": 1}}})); w.fails("db-proxy", "proxy.rate"); }, "limits", "RateLimits.InstanceLevel.RequestsMaxBurst=100"),
    ("too many connections are open", |w| { w.entry(json!({"Kind": "service-defaults", "Name": "web", "UpstreamConfig": {"Defaults": {"Limits": {"MaxConnections": 1}}}})); w.fails("web-proxy", "proxy.limit"); }, "limits", "raise Limits"),
    ("the registration limits open connections", |w| { w.upstream("Config", json!({"limits": {"max_connections": 1}})); w.fails("web-proxy", "proxy.limit"); }, "limits", "raise limits in config of the upstream db"),
    ("a limit of 0 allows nothing", |w| w.entry(json!({"Kind": "service-defaults", "Name": "web", "UpstreamConfig": {"Defaults": {"Limits": {"MaxConnections": 0}}}})), "limits", "-unset=UpstreamConfig.Defaults.Limits"),
    // ---- the application and its responses
    ("nothing listens behind the proxy", |w| { w.fails("db-proxy", "proxy.no_application"); }, "application", "start db on n2"),
    ("the registered port is wrong", |w| { w.check("db", "passing", "TCP connect 127.0.0.1:9091: Success"); w.fails("db-proxy", "proxy.no_application"); }, "application", "127.0.0.1:9091"),
    ("nothing listens, and there was no call", |w| w.finding("n2", "mesh.services", "db does not accept connections at 127.0.0.1:9090"), "application", "start db on n2"),
    ("the service has no port", |w| w.proxy("db-proxy", "LocalServicePort", json!(0)), "application", "set the port of db"),
    ("the application crashes", |w| { w.fails("db-proxy", "proxy.application_gone"); }, "application", "log of db"),
    ("the application is slower than its timeout", |w| { http(w); w.fails("db-proxy", "proxy.timeout").took_micros = 15_000_000; }, "answer", "LocalRequestTimeoutMs=60000"),
    ("the application is slower than the resolver's timeout", |w| { http(w); w.entry(resolver(json!({"RequestTimeout": "50ms"}))); w.fails("web-proxy", "proxy.timeout").took_micros = 50_000; }, "answer", "RequestTimeout=200ms"),
    ("a timeout is counted too", |w| { http(w); w.entry(resolver(json!({"RequestTimeout": "50ms"}))); w.traffic(0, 1, 1); w.fails("web-proxy", "proxy.timeout").took_micros = 50_000; }, "answer", "RequestTimeout=200ms"),
    ("a login cannot be pinned", |w| { http(w); w.fails("db-proxy", "http.login_needs_tcp").status = 400; }, "answer", "Protocol=tcp"),
    ("the application answers with errors", |w| { http(w); w.fails("db-proxy", "").status = 500; }, "answer", "weft tap db -from=web -failures"),
];

/// Records a `proxy.wrong_protocol` failure in which `proxy` detected the protocol described by `found`.
fn detect_wrong_protocol(world: &mut TestWorld, proxy: &str, found: &str) {
    let request = world.fails(proxy, "proxy.wrong_protocol");
    request.detail = format!("db is declared as http, but its application {found}");
}

/// Turns `web` into a gateway that is not listening.
fn gateway(world: &mut TestWorld) {
    let observed = world.observed("web-proxy");
    observed.id = "web".to_owned();
    observed.listen.clear();
    world.remove("web-proxy");
    world.service("web").kind = "api-gateway".to_owned();
}

/// Replaces the sidecar of `db` with a terminating gateway.
pub(super) fn outside(world: &mut TestWorld) {
    let gateway = world.service("db-proxy");
    gateway.kind = "terminating-gateway".to_owned();
    gateway.name = "out".to_owned();
    gateway.proxy_json = String::new();
    world
        .entry(json!({"Kind": "terminating-gateway", "Name": "out", "Services": [{"Name": "db"}]}));
}

/// Marks the proxy of `db` as run by an external program.
fn external(world: &mut TestWorld) {
    world.observed("db-proxy").run_by = "my proxy".to_owned();
}

fn ports() -> Vec<weft_proto::v1::NamedPort> {
    let port = |name: &str, port| weft_proto::v1::NamedPort {
        name: name.to_owned(),
        port,
        default: name == "http",
    };
    vec![port("http", 9_090), port("admin", 9_091)]
}

/// Sets the protocol of all services to HTTP.
fn http(world: &mut TestWorld) {
    world
        .entry(json!({"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}}));
}

/// Adds a router for `db` with `count` routes to `db`, in addition to the default route.
fn routes(world: &mut TestWorld, count: usize) {
    let routes = vec![json!({"Destination": {"Service": "db"}}); count];
    world.entry(json!({"Kind": "service-router", "Name": "db", "Routes": routes}));
}

fn resolver(mut fields: serde_json::Value) -> serde_json::Value {
    fields["Kind"] = json!("service-resolver");
    fields["Name"] = json!("db");
    fields
}

/// Builds a resolver with two subsets: `v1`, which contains the instance, and `v3`, which is empty.
fn subsets(mut fields: serde_json::Value) -> serde_json::Value {
    fields["Subsets"] = json!({
        "v1": {"Filter": "Service.Meta.version == v1", "OnlyPassing": true},
        "v3": {"Filter": "Service.Meta.version == v3"},
    });
    resolver(fields)
}

fn intentions(name: &str, sources: serde_json::Value) -> serde_json::Value {
    json!({"Kind": "service-intentions", "Name": name, "Sources": sources})
}

/// Restricts `web` to `GET` requests with the path prefix `/api`.
fn only_api(world: &mut TestWorld) {
    http(world);
    world.denies = true;
    let permission = json!({"Action": "allow", "HTTP": {"PathPrefix": "/api", "Methods": ["GET"]}});
    world.entry(intentions(
        "db",
        json!([{"Name": "web", "Permissions": [permission]}]),
    ));
}

#[test]
fn permission_with_ports_is_evaluated_for_the_port_of_the_application() {
    for (action, fallback, cause) in [
        ("allow", "deny", None),
        ("deny", "allow", Some("intention.permission_deny")),
    ] {
        let mut world = TestWorld::healthy();
        let permissions =
            json!([{"Action": action, "Except": [{"Ports": [1]}]}, {"Action": fallback}]);
        world.entry(intentions(
            "db",
            json!([{"Name": "web", "Permissions": permissions}]),
        ));
        let explanation = world.explain_call();
        assert_eq!(
            explanation.cause().map(|step| &*step.reason),
            cause,
            "{explanation:#?}"
        );
    }
}

#[test]
fn each_injected_fault_is_reported_as_cause_with_remedy() {
    for (name, fault, cause, remedy) in FAULTS {
        let mut world = TestWorld::healthy();
        fault(&mut world);
        let explanation = world.explain_call();
        let found = explanation.cause().expect(name);
        assert_eq!(found.id, *cause, "{name}: {explanation:#?}");
        assert!(found.remedy.contains(remedy), "{name}: {explanation:#?}");
        assert!(!explanation.summary.is_empty(), "{name}");
        assert!(!found.reason.is_empty(), "{name}");
    }
}

#[test]
fn healthy_call_is_reported_as_working_once_traffic_is_observed() {
    let mut world = TestWorld::healthy();
    let idle = world.explain_call();
    assert_eq!(idle.verdict, ExplainVerdict::Unknown, "{idle:#?}");
    assert!(idle.summary.contains("there was no call"), "{idle:#?}");
    world.traffic(0, 134, 0);
    let busy = world.explain_call();
    assert_eq!(busy.verdict, ExplainVerdict::Works, "{busy:#?}");
    assert!(busy.summary.contains("(2.0 calls per second)"), "{busy:#?}");
}

#[test]
fn missing_local_port_is_allowed_only_between_containers() {
    let mut world = TestWorld::healthy();
    world.proxy("db-proxy", "LocalServicePort", json!(0));
    let mut cause_with_container = |id| {
        world.service(id).meta.insert(
            weft_config::definition::CONTAINER_META.into(),
            "true".into(),
        );
        world.explain_call().cause().map(|step| step.id.to_string())
    };
    assert_eq!(
        cause_with_container("db-proxy").as_deref(),
        Some("application")
    );
    assert_eq!(cause_with_container("web-proxy"), None);
}

#[test]
fn instance_targeted_by_multiple_routes_is_counted_once() {
    let mut world = TestWorld::healthy();
    http(&mut world);
    routes(&mut world, 3);
    let explanation = world.explain_call();
    let step = explanation.steps.iter().find(|step| step.id == "instances");
    assert_eq!(step.unwrap().text, "1 instance can be called");
}

#[test]
fn verdict_is_unknown_without_agent_reports() {
    let mut world = TestWorld::healthy();
    for node in ["n1", "n2", "n3"] {
        world.remove_report(node);
    }
    let explanation = world.explain_call();
    assert_eq!(
        explanation.verdict,
        ExplainVerdict::Unknown,
        "{explanation:#?}"
    );
}

#[test]
fn failure_is_ignored_after_later_requests_succeed() {
    let mut world = TestWorld::healthy();
    world.fails("db-proxy", "proxy.no_application").began_millis -= 30_000;
    assert_eq!(world.explain_call().verdict, ExplainVerdict::Fails);
    world.traffic(2, 10, 10);
    world.traffic(0, 10, 0);
    let explanation = world.explain_call();
    assert_eq!(
        explanation.verdict,
        ExplainVerdict::Works,
        "{explanation:#?}"
    );
}

#[test]
fn failure_is_ignored_after_config_change_removes_cause() {
    /// A failure's reason ID, duration in milliseconds, and detail message.
    type RepairedFailure = (&'static str, u64, &'static str);
    let repaired: [RepairedFailure; 4] = [
        ("proxy.rate", 1, "db has reached its rate limit"),
        ("proxy.timeout", 200, "db did not respond in time"),
        (
            "proxy.wrong_protocol",
            1,
            "db is declared as http2 or grpc, but its application does not answer in HTTP/2",
        ),
        (
            "proxy.no_application",
            1,
            "cannot connect to the application of db: 127.0.0.1:9999: Connection refused",
        ),
    ];
    for (reason, took, detail) in repaired {
        let mut world = TestWorld::healthy();
        http(&mut world);
        let request = world.fails("db-proxy", reason);
        request.took_micros = took * 1_000;
        request.detail = detail.to_owned();
        world.traffic(0, 1, 1);
        let failing = world.explain_call();
        assert_eq!(failing.verdict, ExplainVerdict::Fails, "{reason}");
        world.changed_millis = NOW_MILLIS;
        let idle = world.explain_call();
        assert_eq!(idle.verdict, ExplainVerdict::Unknown, "{reason}: {idle:#?}");
        assert!(
            idle.summary.contains("no call has succeeded"),
            "{reason}: {idle:#?}"
        );
        world.succeeds(2_000);
        world.expect(ExplainVerdict::Unknown, "no call has succeeded");
        world.succeeds(0);
        let busy = world.explain_call();
        assert!(
            busy.summary.contains("gets responses"),
            "{reason}: {busy:#?}"
        );
    }
}

#[test]
fn failure_is_reported_when_counted_in_following_time_step() {
    let mut world = TestWorld::healthy();
    http(&mut world);
    world.fails("web-proxy", "http.malformed").began_millis -= 9_000;
    world.traffic(0, 1, 0);
    let explanation = world.explain_call();
    assert_eq!(
        explanation.cause().unwrap().id,
        "protocol",
        "{explanation:#?}"
    );
}

#[test]
fn partial_failures_produce_degraded_verdict() {
    let mut world = TestWorld::healthy();
    world.traffic(0, 100, 5);
    world.fails("db-proxy", "").status = 500;
    let explanation = world.explain_call();
    assert_eq!(
        explanation.verdict,
        ExplainVerdict::Degraded,
        "{explanation:#?}"
    );
}

#[test]
fn all_failed_steps_are_reported_in_order() {
    let mut world = TestWorld::healthy();
    world.proxy("web-proxy", "Upstreams", json!([]));
    world.denies = true;
    let explanation = world.explain_call();
    let failed = explanation.steps.iter();
    let failed = failed.filter(|step| step.verdict == StepVerdict::Failed);
    let failed: Vec<&str> = failed.map(|step| step.kind).collect();
    assert_eq!(failed, ["upstream", "intention"]);
}

#[test]
fn request_is_explained_by_request_id() {
    let mut world = TestWorld::healthy();
    http(&mut world);
    world.fails("web-proxy", "proxy.no_application").trail =
        vec!["endpoint 10.0.0.2:21000".to_owned()];
    world.fails("db-proxy", "proxy.no_application");
    world.with_facts(|cluster| {
        let services = services_of_request(cluster.observations, "R1");
        assert_eq!(services, Some(("web", "db")));
        let explanation = explain_request(cluster, "r1").unwrap();
        assert_eq!(
            explanation.cause().unwrap().id,
            "application",
            "{explanation:#?}"
        );
        let mut steps = explanation.steps.iter();
        assert!(steps.any(|step| step.text == "endpoint 10.0.0.2:21000"));
        assert_eq!(explain_request(cluster, "other"), None);
    });
}

#[test]
fn health_explanation_reports_cause_of_critical_instance() {
    let mut world = TestWorld::healthy();
    let healthy = world.with_facts(|cluster| explain_health(cluster, "DB"));
    assert_eq!(healthy.verdict, ExplainVerdict::Works, "{healthy:#?}");
    world.check(
        "db",
        "critical",
        "dial tcp 127.0.0.1:9090: connect: connection refused",
    );
    let critical = world.with_facts(|cluster| explain_health(cluster, "db"));
    assert_eq!(critical.verdict, ExplainVerdict::Fails, "{critical:#?}");
    let cause = critical.cause().unwrap();
    assert_eq!(
        (&*cause.id, &*cause.reason),
        ("instance", "instance.not_listening")
    );
    assert!(cause.text.contains("tcp, every 10s"), "{critical:#?}");
    world.second_instance("db");
    let both = world.with_facts(|cluster| explain_health(cluster, "db"));
    let instances = both.steps.iter().filter(|step| step.kind == "instance");
    let ids: Vec<&str> = instances.map(|step| &*step.id).collect();
    assert_eq!(ids, ["instance:db", "instance:db-2"], "{both:#?}");
    let unknown = world.with_facts(|cluster| explain_health(cluster, "dbb"));
    assert_eq!(unknown.cause().unwrap().remedy, "weft explain health db");
}

#[test]
fn explicit_deny_is_reported_as_intended_without_remedy() {
    for source in [
        json!({"Name": "web", "Action": "deny"}),
        json!({"Name": "web", "Permissions": [{"Action": "deny", "HTTP": {"PathPrefix": "/"}}]}),
    ] {
        let mut world = TestWorld::healthy();
        http(&mut world);
        world.path = "/";
        world.entry(intentions("db", json!([source])));
        world.fails("db-proxy", "intention.deny");
        let found = world.expect(ExplainVerdict::Fails, "intended state");
        assert_eq!(found.cause().unwrap().remedy, "");
        assert!(!format!("{found:?}").contains("there was no call"));
    }
}

#[test]
fn observed_failure_is_reported_without_cause_in_catalog() {
    for reason in [
        "intention.permission_deny",
        "jwt.missing",
        "proxy.outlier",
        "future.reason",
    ] {
        let mut world = TestWorld::healthy();
        world.fails("web-proxy", reason);
        let found = world.expect(ExplainVerdict::Fails, "the call failed");
        assert!(!found.summary.contains(reason), "the id is shown once");
    }
}

#[test]
fn connection_reset_during_response_is_only_a_warning() {
    let mut world = TestWorld::healthy();
    world.traffic(0, 10, 0);
    world.fails("db-proxy", "proxy.reset").progress = "first_byte".to_owned();
    assert!(
        !world
            .expect(ExplainVerdict::Degraded, "if web disconnects")
            .is_failing()
    );
}

#[test]
fn intentions_are_evaluated_against_rewritten_path() {
    let mut world = TestWorld::healthy();
    only_api(&mut world);
    world.entry(json!({"Kind": "service-router", "Name": "db", "Routes": [{"Match": {"HTTP": {"PathPrefix": "/v1"}}, "Destination": {"PrefixRewrite": "/api/"}}]}));
    world.path = "/v1/orders";
    world.expect(
        ExplainVerdict::Unknown,
        "/v1/orders to /api//orders, with a double slash",
    );
}
