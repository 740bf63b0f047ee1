//! Tests for compiling gateways from config entries, services and certificates.

mod mesh_gateway;
mod namespaces;
mod terminating;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use weft_catalog::Catalog;
use weft_catalog::config_entry::ParsedConfigEntry;
use weft_identity::ca::TrustDomain;
use weft_identity::pki::{self, CaRequest, PemKeyPair};
use weft_identity::{SealedText, Secret, ServerKey};
use weft_outbound::{AddressPolicy, HttpProviderClient};
use weft_proto::clock::SystemClock;
use weft_proto::v1::stamped::Command;
use weft_proxy::config::HttpSettings;
use weft_proxy::plan::UpstreamPlan;

use super::*;
use crate::leaf_certificates::GatewayKeys;
use crate::problem::ProblemSeverity;
use crate::testing::input_reader;

/// A key source that serves a single certificate and its private key.
#[derive(Default)]
struct TestKeySource(parking_lot::Mutex<Option<PemKeyPair>>);

#[async_trait::async_trait]
impl crate::leaf_certificates::GatewayKeySource for TestKeySource {
    async fn certificate(
        &self,
        _: &str,
        _: &str,
    ) -> Result<(String, Secret<String>), crate::leaf_certificates::LeafError> {
        let pair = self
            .0
            .lock()
            .clone()
            .ok_or(crate::leaf_certificates::LeafError::Key)?;
        Ok((pair.certificate, pair.key))
    }
}

/// A cluster with a gateway named `edge`.
struct TestCluster {
    catalog: Catalog,
    compiler: GatewayCompiler,
    keys: Arc<TestKeySource>,
    before: Option<Arc<ServicePlan>>,
    /// The gateway's mesh certificate.
    signed: Option<LeafWithKey>,
    /// The `needs_leaf_since` value from the last compilation.
    needs_leaf_since: Option<u64>,
    is_waiting: bool,
}

impl TestCluster {
    /// Creates a cluster with the HTTP services `orders` and `cart` and the TCP service `db`, each with a sidecar.
    fn new() -> Self {
        let keys = Arc::<TestKeySource>::default();
        let mut cluster = Self {
            catalog: Catalog::new(),
            compiler: GatewayCompiler::new(Arc::default(), keys.clone()),
            keys,
            before: None,
            signed: None,
            needs_leaf_since: None,
            is_waiting: false,
        };
        for (service, port) in [("orders", 21_000), ("cart", 21_001), ("db", 21_002)] {
            cluster.register(v1::Service {
                id: service.to_owned(),
                name: service.to_owned(),
                port: 80,
                ..v1::Service::default()
            });
            let proxy = json!({"DestinationServiceName": service});
            cluster.register(v1::Service {
                id: format!("{service}-proxy"),
                name: format!("{service}-proxy"),
                kind: weft_catalog::mesh::CONNECT_PROXY.to_owned(),
                port,
                proxy_json: proxy.to_string(),
                ..v1::Service::default()
            });
        }
        for service in ["orders", "cart"] {
            cluster.write(json!({"Kind": "service-defaults", "Name": service, "Protocol": "http"}));
        }
        cluster
    }

    fn register(&mut self, service: v1::Service) {
        self.apply(Command::Register(v1::Register {
            node: Some(v1::Node {
                name: "n1".to_owned(),
                address: "10.0.0.1".to_owned(),
                ..v1::Node::default()
            }),
            service: Some(service),
            ..v1::Register::default()
        }));
    }

    fn apply(&mut self, command: Command) {
        self.catalog.apply_accepted(command);
    }

    fn write(&mut self, entry: Value) {
        self.catalog.write_config_entry(&entry);
    }

    fn node(&self, catalog: &CatalogInputReader) -> NodeContext {
        NodeContext {
            bind: catalog.config.bind,
            datacenter: "dc1".to_owned(),
            domain: Some(TrustDomain::parse("1.consul").unwrap()),
            http: HttpSettings::default(),
            resolves_virtual_addresses: true,
        }
    }

    /// Compiles the gateway, makes the result the active plan, and returns the problems found.
    fn compile(&mut self, kind: &str) -> Vec<ProxyProblem> {
        let catalog = input_reader(&mut self.catalog, "n1");
        let node = self.node(&catalog);
        let service = v1::Service {
            id: "edge".to_owned(),
            name: "edge".to_owned(),
            kind: kind.to_owned(),
            address: "10.0.0.9".to_owned(),
            ..v1::Service::default()
        };
        let fetcher = KeyFetcher {
            client: Arc::new(HttpProviderClient(AddressPolicy::ConfigEntries)),
            clock: Arc::new(SystemClock::new()),
        };
        let compiled = self.compiler.compile(GatewayInputs {
            reserved_ports: &Default::default(),
            service: &service,
            leaf: None,
            signed: self.signed.as_ref(),
            before: self.before.as_ref(),
            catalog: &catalog,
            node: &node,
            proxies: &BTreeMap::new(),
            clock: &SystemClock::new(),
            token_keys: &ProviderKeys::new(Arc::default()),
            key_fetcher: &fetcher,
        });
        self.needs_leaf_since = compiled.needs_leaf_since;
        self.is_waiting = compiled.is_waiting;
        self.before = Some(Arc::new(compiled.plan));
        compiled.problems
    }

    /// Returns the chain of the first certificate that the gateway serves.
    fn certificate_in_use(&self) -> Option<String> {
        let ports = &self.before.as_ref().unwrap().gateway_ports;
        let listeners = ports.iter().flat_map(|port| &port.listeners);
        let mut tls = listeners.filter_map(|listener| listener.tls.as_ref());
        tls.next().map(|tls| tls.certificates[0].chain.clone())
    }

    /// Formats the gateway's listeners, with one line per host.
    fn listeners(&self) -> Vec<String> {
        let plan = self.before.as_ref().unwrap();
        let mut lines = Vec::new();
        for port in &plan.gateway_ports {
            for listener in &port.listeners {
                let tls = if listener.tls.is_some() { " tls" } else { "" };
                for host in &listener.hosts {
                    let mut upstreams = plan.upstreams.iter();
                    let upstream = upstreams.find(|one| one.name == host.upstream);
                    let routes = routes(upstream.expect("each host has an upstream"));
                    lines.push(format!("{}{tls} {}: {routes}", port.bind, host.hostname));
                }
            }
        }
        lines
    }
}

/// Formats each route as `PATH 90=orders 10=cart`, and the fallback route as `404`.
fn routes(upstream: &UpstreamPlan) -> String {
    let branch = |at: usize| {
        let target = upstream.branches[at].targets.first();
        target.map_or("nothing", |target| &*target.service)
    };
    if upstream.routes.is_empty() {
        return branch(0).to_owned();
    }
    let routes = upstream.routes.iter().map(|route| {
        if route.response.is_some() {
            return "404".to_owned();
        }
        let splits = route.splits.iter();
        let splits =
            splits.map(|split| format!(" {}={}", split.weight / 100, branch(split.branch)));
        let splits: String = splits.collect();
        format!(
            "{}{}{splits}",
            route.test.path_exact, route.test.path_prefix
        )
    });
    routes.collect::<Vec<_>>().join(", ")
}

fn reasons(problems: &[ProxyProblem]) -> Vec<&str> {
    problems.iter().map(|problem| problem.reason).collect()
}

fn certificate(domain: &str) -> PemKeyPair {
    let now = SystemClock::new().wall();
    pki::create_ca(&CaRequest::new(domain), now).unwrap()
}

fn inline_certificate(pair: &PemKeyPair, key: &str) -> Value {
    json!({"Kind": "inline-certificate", "Name": "shop", "Certificate": pair.certificate, "PrivateKey": key})
}

fn api_gateway() -> Value {
    let certificates = json!([{"Kind": "inline-certificate", "Name": "shop"}]);
    json!({"Kind": "api-gateway", "Name": "edge", "Listeners": [
        {"Name": "web", "Port": 80, "Protocol": "http"},
        {"Name": "tls", "Port": 443, "Protocol": "http", "Hostname": "*.shop.example",
            "TLS": {"Certificates": certificates}},
        {"Name": "db", "Port": 5432, "Protocol": "tcp"},
    ]})
}

#[tokio::test]
async fn gateway_routes_apply_splitters_but_ignore_routers() {
    let mut cluster = TestCluster::new();
    assert_eq!(reasons(&cluster.compile("api-gateway")), ["gateway.entry"]);

    let pair = certificate("shop.example");
    cluster.write(inline_certificate(&pair, pair.key.reveal()));
    cluster.write(api_gateway());
    cluster.write(
        json!({"Kind": "tcp-route", "Name": "db", "Parents": [{"Name": "edge"}], "Services": [{"Name": "db"}]}),
    );
    cluster.write(
        json!({"Kind": "http-route", "Name": "orders", "Hostnames": ["api.shop.example"],
        "Parents": [{"Name": "edge", "SectionName": "tls"}],
        "Rules": [{"Matches": [{"Path": {"Match": "prefix", "Value": "/orders"}}],
            "Services": [{"Name": "orders", "Weight": 3}, {"Name": "cart", "Weight": 1}]}]}),
    );
    // The gateway applies a service's splitter but ignores its router.
    cluster.write(json!({"Kind": "service-splitter", "Name": "orders",
        "Splits": [{"Weight": 80}, {"Weight": 20, "Service": "cart"}]}));
    cluster.write(json!({"Kind": "service-router", "Name": "cart",
        "Routes": [{"Match": {"HTTP": {"PathPrefix": "/"}}, "Destination": {"Service": "orders"}}]}));
    let problems = cluster.compile("api-gateway");
    assert_eq!(reasons(&problems), [""; 0], "{problems:?}");
    let tls = "10.0.0.9:443 tls api.shop.example: /orders 60=orders 40=cart, 404";
    assert_eq!(cluster.listeners(), [tls, "10.0.0.9:5432 *: db"]);
}

#[tokio::test]
async fn tcp_route_splits_connections_by_weight_and_limits_each_service() {
    let mut cluster = TestCluster::new();
    let listener = json!({"Name": "db", "Port": 5432, "Protocol": "tcp"});
    cluster.write(json!({"Kind": "api-gateway", "Name": "edge", "Listeners": [listener]}));
    let db = json!({"Name": "db", "Weight": 3, "Limits": {"MaxConnections": 7}});
    let services = json!([db, {"Name": "next", "Weight": 1}]);
    cluster.write(json!({"Kind": "tcp-route", "Name": "db", "Parents": [{"Name": "edge"}], "Services": services}));
    cluster.compile("api-gateway");
    assert_eq!(cluster.listeners(), ["10.0.0.9:5432 *:  75=db 25=next"]);
    let branches = &cluster.before.as_ref().unwrap().upstreams[0].branches;
    assert!(
        branches
            .iter()
            .map(|one| one.limits.max_requests)
            .eq([7, 0])
    );
}

#[tokio::test]
async fn limits_apply_per_service_when_host_has_several_services() {
    let mut cluster = TestCluster::new();
    cluster.write(json!({"Kind": "api-gateway", "Name": "edge", "Listeners": [
        {"Name": "web", "Port": 80, "Protocol": "http"}]}));
    let limits = json!({"MaxConcurrentRequests": 2, "MaxPendingRequests": 3});
    let orders = json!({"Name": "orders", "Limits": limits});
    cluster.write(json!({"Kind": "service-defaults", "Name": "alias", "Protocol": "http"}));
    cluster.write(
        json!({"Kind": "service-resolver", "Name": "alias", "Redirect": {"Service": "orders"}}),
    );
    for (services, expected) in [
        (
            json!([{"Name": "alias", "Limits": limits}, {"Name": "cart"}]),
            vec![(2, 3), (0, 0)],
        ),
        (json!([orders, {"Name": "cart"}]), vec![(2, 3), (0, 0)]),
        // With a single service, the limits are set on the upstream instead of the branch.
        (json!([orders]), vec![(0, 0)]),
    ] {
        cluster.write(
            json!({"Kind": "http-route", "Name": "r", "Parents": [{"Name": "edge"}],
            "Rules": [{"Services": services}]}),
        );
        let problems = cluster.compile("api-gateway");
        assert_eq!(reasons(&problems), [""; 0], "{problems:?}");
        let upstream = &cluster.before.as_ref().unwrap().upstreams[0];
        let limits = upstream.branches.iter().map(|branch| branch.limits);
        let limits = limits.map(|limits| (limits.max_requests, limits.max_pending));
        assert_eq!(limits.collect::<Vec<_>>(), expected);
        assert_eq!(upstream.max_connections == 2, expected.len() == 1);
    }
}

#[tokio::test]
async fn sealed_private_key_is_delivered_with_mesh_certificate() {
    let mut cluster = TestCluster::new();
    cluster.write(api_gateway());
    let pair = certificate("shop.example");
    let entry = ParsedConfigEntry::parse(&inline_certificate(&pair, pair.key.reveal())).unwrap();
    let server = ServerKey::ephemeral().unwrap();
    let sealed = SealedText::seal(&[server.public_key()], "shop", pair.key.reveal()).unwrap();
    let mut row = entry.row();
    ParsedConfigEntry::set_secret(&mut row, &sealed.to_string()).unwrap();
    cluster.apply(Command::ConfigEntry(v1::ConfigEntryCommand {
        verb: v1::ConfigEntryVerb::Set.into(),
        entry: Some(row),
    }));
    let written_at = cluster.catalog.state().index().get();
    let has_certificate = |cluster: &TestCluster| {
        let ports = &cluster.before.as_ref().unwrap().gateway_ports;
        let mut listeners = ports.iter().flat_map(|port| &port.listeners);
        listeners.any(|listener| listener.tls.is_some())
    };
    let leaf = |index, gateway_keys| LeafWithKey {
        key_sec1: Secret::new(String::new()),
        chain: String::new(),
        serial: String::new(),
        uri: String::new(),
        not_before: 0,
        not_after: 0,
        index,
        root_id: String::new(),
        gateway_keys,
    };
    // A mesh certificate signed before the entry was written does not include the private key.
    cluster.signed = Some(leaf(written_at - 1, GatewayKeys::new()));
    cluster.compile("api-gateway");
    assert!(!has_certificate(&cluster) && cluster.needs_leaf_since >= Some(written_at));
    assert!(cluster.is_waiting);

    let index = cluster.needs_leaf_since.unwrap();
    cluster.signed = Some(leaf(
        index,
        [("shop".to_owned(), Ok(pair.key.clone()))].into(),
    ));
    let problems = cluster.compile("api-gateway");
    assert!(!reasons(&problems).contains(&"gateway.certificate"));
    assert!(has_certificate(&cluster) && cluster.needs_leaf_since.is_none());
    assert!(!cluster.is_waiting);
}

#[tokio::test]
async fn gateway_waits_until_certificate_files_are_read() {
    let mut cluster = TestCluster::new();
    let changed = Arc::<Notify>::default();
    cluster.compiler = GatewayCompiler::new(changed.clone(), cluster.keys.clone());
    cluster.write(json!({"Kind": "file-system-certificate", "Name": "shop", "Certificate": "/absent.pem", "PrivateKey": "/absent.key"}));
    let mut gateway = api_gateway();
    gateway["Listeners"][1]["TLS"]["Certificates"][0]["Kind"] = "file-system-certificate".into();
    cluster.write(gateway);
    assert_eq!(cluster.compile("api-gateway"), []);
    assert!(cluster.is_waiting);

    changed.notified().await;
    assert!(reasons(&cluster.compile("api-gateway")).contains(&"gateway.certificate"));
    assert!(!cluster.is_waiting);
}

#[tokio::test]
async fn invalid_certificate_update_keeps_previous_certificate() {
    let mut cluster = TestCluster::new();
    let pair = certificate("shop.example");
    let other = certificate("other.example");
    cluster.write(api_gateway());
    cluster.write(inline_certificate(&pair, other.key.reveal()));
    let problems = cluster.compile("api-gateway");
    assert!(reasons(&problems).contains(&"gateway.certificate"));
    assert_eq!(
        cluster.certificate_in_use(),
        None,
        "the port must stay closed"
    );

    cluster.write(inline_certificate(&pair, pair.key.reveal()));
    assert!(!reasons(&cluster.compile("api-gateway")).contains(&"gateway.certificate"));
    assert_eq!(cluster.certificate_in_use(), Some(pair.certificate.clone()));

    cluster.write(inline_certificate(&other, pair.key.reveal()));
    let problems = cluster.compile("api-gateway");
    let problem = problems
        .iter()
        .find(|one| one.reason == "gateway.certificate");
    assert_eq!(problem.unwrap().severity, ProblemSeverity::Warning);
    assert_eq!(cluster.certificate_in_use(), Some(pair.certificate));
}

#[tokio::test]
async fn acme_certificate_is_served_after_private_key_arrives() {
    let mut cluster = TestCluster::new();
    cluster.write(
        json!({"Kind": "acme-certificate", "Name": "shop", "Hostnames": ["api.shop.example"]}),
    );
    let mut gateway = api_gateway();
    gateway["Listeners"][1]["TLS"]["Certificates"] =
        json!([{"Kind": "acme-certificate", "Name": "shop"}]);
    cluster.write(gateway);
    let problems = cluster.compile("api-gateway");
    let is_ordered = |one: &ProxyProblem| one.detail.contains("the servers are ordering it");
    assert!(problems.iter().any(is_ordered), "{problems:?}");

    let pair = certificate("shop.example");
    *cluster.keys.0.lock() = Some(pair.clone());
    cluster.apply(Command::Acme(v1::AcmeCommand {
        name: "shop".to_owned(),
        expect_modify_index: 0,
        wanted: Some(v1::AcmeState {
            account: Some(v1::AcmeAccount {
                thumbprint: "thumbprint".to_owned(),
                ..v1::AcmeAccount::default()
            }),
            certificate: Some(v1::AcmeIssuedCertificate {
                chain: pair.certificate.clone(),
                ..v1::AcmeIssuedCertificate::default()
            }),
            ..v1::AcmeState::default()
        }),
    }));
    for _ in 0..1_000 {
        cluster.compile("api-gateway");
        if cluster.certificate_in_use().is_some() {
            break;
        }
        tokio::task::yield_now().await;
    }
    assert_eq!(cluster.certificate_in_use(), Some(pair.certificate));
    let plan = cluster.before.as_ref().unwrap();
    let accounts = &plan.gateway_ports[0].acme.accounts;
    assert_eq!(accounts["api.shop.example"], "thumbprint");
}

#[tokio::test]
async fn gateway_uses_latest_keys_of_referenced_jwt_providers() {
    let mut cluster = TestCluster::new();
    cluster.write(json!({"Kind": "api-gateway", "Name": "edge", "Listeners": [
        {"Name": "web", "Port": 80, "Protocol": "http"},
        {"Name": "db", "Port": 5432, "Protocol": "tcp"}]}));
    cluster.write(json!({"Kind": "http-route", "Name": "orders", "Parents": [{"Name": "edge"}],
        "Rules": [{"Filters": {"JWT": {"Providers": [{"Name": "Corp"}]}}, "Services": [{"Name": "orders"}]}]}));
    cluster.write(
        json!({"Kind": "tcp-route", "Name": "db", "Parents": [{"Name": "edge"}], "Services": [{"Name": "db"}]}),
    );
    let problems = cluster.compile("api-gateway");
    assert_eq!(reasons(&problems), ["gateway.jwt"], "{problems:?}");
    let x = "A".repeat(43);
    for id in ["old", "new"] {
        let keys = json!({"keys": [{"kty": "OKP", "crv": "Ed25519", "kid": id, "x": x}]});
        let keys = STANDARD.encode(keys.to_string());
        cluster.write(
            json!({"Kind": "jwt-provider", "Name": "corp", "JSONWebKeySet": {"Local": {"JWKS": keys}}}),
        );
        let problems = cluster.compile("api-gateway");
        assert_eq!(reasons(&problems), [""; 0], "{problems:?}");
        let ports = &cluster.before.as_ref().unwrap().gateway_ports;
        let known = ports.iter().map(|port| {
            let mut keys = port.jwt_providers.iter().map(|one| &one.keys);
            let keys = keys.next().and_then(|keys| keys.key_set.as_deref());
            keys.is_some_and(|keys| keys.contains(id))
        });
        assert_eq!(known.collect::<Vec<_>>(), [true, false]);
    }
}

#[tokio::test]
async fn ingress_gateway_reports_services_denied_by_intentions() {
    let mut cluster = TestCluster::new();
    cluster.write(
        json!({"Kind": "ingress-gateway", "Name": "edge", "Listeners": [
            {"Port": 8080, "Protocol": "http", "Services": [{"Name": "*"}]},
            {"Port": 5432, "Protocol": "tcp", "Services": [{"Name": "db"}]},
        ]}),
    );
    cluster.write(json!({"Kind": "service-intentions", "Name": "db",
        "Sources": [{"Name": "edge", "Action": "deny"}]}));
    let problems = cluster.compile("ingress-gateway");
    assert_eq!(reasons(&problems), ["gateway.intention"], "{problems:?}");
    let expected = [
        "10.0.0.9:5432 *: db",
        "10.0.0.9:8080 orders.ingress.*:  100=orders, 404",
        "10.0.0.9:8080 cart.ingress.*:  100=cart, 404",
    ];
    assert_eq!(cluster.listeners(), expected);
}

#[tokio::test]
async fn ingress_gateway_applies_service_router() {
    let mut cluster = TestCluster::new();
    cluster.write(json!({"Kind": "service-defaults", "Name": "site", "Protocol": "http"}));
    let destination = json!({"Service": "orders", "PrefixRewrite": "/", "RequestHeaders": {"Set": {"a": "route", "b": "route"}}});
    cluster.write(json!({"Kind": "service-router", "Name": "site",
        "Routes": [{"Match": {"HTTP": {"PathPrefix": "/orders/"}}, "Destination": destination}]}));
    cluster.write(
        json!({"Kind": "service-resolver", "Name": "site", "Redirect": {"Service": "cart"}}),
    );
    let site = json!({"Name": "site", "Hosts": ["*"], "RequestHeaders": {"Set": {"b": "gateway"}}});
    cluster.write(json!({"Kind": "ingress-gateway", "Name": "edge",
        "Listeners": [{"Port": 8080, "Protocol": "http", "Services": [site]}]}));
    let problems = cluster.compile("ingress-gateway");
    assert_eq!(reasons(&problems), [""; 0], "{problems:?}");
    assert_eq!(
        cluster.listeners(),
        ["10.0.0.9:8080 *: /orders/ 100=orders,  100=cart, 404"]
    );
    let routes = &cluster.before.as_ref().unwrap().upstreams[0].routes;
    let headers = |route: &weft_proxy::plan::RoutePlan| {
        let set = route.splits[0].request.set.iter();
        set.map(|(name, value)| format!("{name}={value}"))
            .collect::<Vec<_>>()
    };
    assert_eq!(routes[0].prefix_rewrite, "/");
    assert_eq!(headers(&routes[0]), ["a=route", "b=gateway"]);
    assert_eq!(headers(&routes[1]), ["b=gateway"]);
}

#[tokio::test]
async fn request_timeout_applies_only_when_positive() {
    let mut cluster = TestCluster::new();
    cluster.write(json!({"Kind": "api-gateway", "Name": "edge", "Listeners": [{"Name": "web", "Port": 80, "Protocol": "http"}]}));
    for (filter, seconds) in [
        (json!(null), [0, 300]),
        (
            json!({"RequestTimeout": "0s", "IdleTimeout": "0s"}),
            [0, 300],
        ),
        (
            json!({"RequestTimeout": "-1s", "IdleTimeout": "-1s"}),
            [0, 0],
        ),
        (json!({"RequestTimeout": "5s", "IdleTimeout": "2s"}), [5, 2]),
    ] {
        cluster.write(
            json!({"Kind": "http-route", "Name": "r", "Parents": [{"Name": "edge"}],
            "Rules": [{"Filters": {"TimeoutFilter": filter}, "Services": [{"Name": "orders"}]}]}),
        );
        cluster.compile("api-gateway");
        let route = &cluster.before.as_ref().unwrap().upstreams[0].routes[0];
        assert_eq!(
            [route.timeout, route.idle_timeout].map(|time| time.as_secs()),
            seconds,
            "{filter}"
        );
    }
}

#[tokio::test]
async fn listener_header_size_limit_applies_to_gateway_port() {
    let mut cluster = TestCluster::new();
    cluster.write(json!({"Kind": "api-gateway", "Name": "edge",
        "Listeners": [{"Name": "web", "Port": 80, "Protocol": "http", "MaxRequestHeadersKB": 96}]}));
    cluster.compile("api-gateway");
    let port = &cluster.before.as_ref().unwrap().gateway_ports[0];
    assert_eq!(
        [port.head_bytes_max, port.http.unwrap().head_bytes_max],
        [96 << 10; 2]
    );
}

#[test]
fn port_in_use_is_reported_as_gateway_listen_fault() {
    let fault = |service: &str, reason, detail: &str| SnapshotFault {
        service: service.to_owned(),
        reason,
        detail: detail.to_owned(),
    };
    let mut cluster = TestCluster::new();
    cluster.write(
        json!({"Kind": "ingress-gateway", "Name": "edge", "Listeners": [
        {"Port": 5432, "Protocol": "tcp", "Services": [{"Name": "db"}]}]}),
    );
    cluster.compile("ingress-gateway");
    let snapshot = ProxySnapshot {
        services: cluster.before.iter().cloned().collect(),
        ..ProxySnapshot::default()
    };
    for (proxy, expected) in [("edge", LISTEN), ("db-proxy", "proxy.listen")] {
        let detail = "cannot listen on 10.0.0.9:5432: in use";
        let faults = vec![fault(proxy, "proxy.listen", detail)];
        let expected = [fault(proxy, expected, detail)];
        assert_eq!(attribute_gateway_faults(faults, &snapshot), expected);
    }
}
