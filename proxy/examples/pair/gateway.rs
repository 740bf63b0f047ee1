//! A gateway with TLS, one host and one route.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use weft_catalog::config_entry::routing::HttpMatch;
use weft_identity::Secret;
use weft_proto::clock::SystemClock;
use weft_proxy::config::TcpOrUnixAddress;
use weft_proxy::data_plane::DataPlane;
use weft_proxy::plan::gateway::{
    AcmeAnswersPlan, ClientAddressPlan, GatewayCertificatePlan, GatewayHostPlan,
    GatewayListenerPlan, GatewayPortPlan, GatewayTlsPlan,
};
use weft_proxy::plan::{ProxySnapshot, RoutePlan, RouteResponse, ServicePlan, UpstreamPlan};

use super::{endpoint_branch, http, leaf, read, trust};

/// Hostname that clients connect to.
const HOST: &str = "db";

/// Generates the gateway's self-signed certificate and key, and writes both to `dir`.
pub(super) fn write_certificate(dir: &Path) {
    let made = rcgen::generate_simple_self_signed([HOST.to_owned()]).unwrap();
    std::fs::write(dir.join("public.pem"), made.cert.pem()).unwrap();
    std::fs::write(dir.join("public.key"), made.signing_key.serialize_pem()).unwrap();
}

/// Runs the gateway with the identity `web`.
pub(super) fn run(dir: &Path, listen: SocketAddr, endpoint: SocketAddr) {
    let route = |prefix: &str, response| RoutePlan {
        test: HttpMatch::from_json(&format!(r#"{{"PathPrefix":"{prefix}"}}"#)).unwrap(),
        response,
        ..RoutePlan::default()
    };
    let upstream = UpstreamPlan {
        name: "db".into(),
        bind: TcpOrUnixAddress::Tcp("0.0.0.0:0".parse().unwrap()),
        branches: vec![endpoint_branch("db", endpoint)],
        routes: vec![
            route("/v1/", None),
            route("/", Some(RouteResponse::NotFound)),
        ],
        idle_timeout: Duration::from_secs(3_600),
        max_connections: 100_000,
        max_pending: 100_000,
        http: http(),
    };
    let certificate = GatewayCertificatePlan {
        source: "public.pem".to_owned(),
        chain: read(dir, "public.pem"),
        key: Secret::new(read(dir, "public.key")),
    };
    let listener = GatewayListenerPlan {
        passes_tls: Default::default(),
        name: HOST.into(),
        hostname: HOST.to_owned(),
        tls: Some(GatewayTlsPlan {
            certificates: vec![certificate],
            client_authority: None,
            accepts_tls12: true,
            accepts_tls13: true,
            cipher_suites: Vec::new(),
        }),
        hosts: vec![GatewayHostPlan {
            hostname: HOST.to_owned(),
            upstream: "db".into(),
        }],
        redirects_to_https: false,
    };
    let service = ServicePlan {
        exposed: Default::default(),
        gateway_rates: Default::default(),
        id: "web".to_owned(),
        name: "web".into(),
        leaf: Some(leaf(dir, "web")),
        inbound: None,
        upstreams: vec![upstream],
        captured: None,
        container: None,
        passthrough: None,
        gateway_ports: vec![GatewayPortPlan {
            bind: listen,
            listeners: vec![listener],
            http: http(),
            client_addresses: ClientAddressPlan::default(),
            head_bytes_max: 0,
            acme: AcmeAnswersPlan::default(),
            jwt_providers: Vec::new(),
        }],
        log: None,
        tracing: None,
        outage_timeout: Default::default(),
    };
    let snapshot = ProxySnapshot {
        index: 1,
        trust: Some(trust(dir)),
        services: vec![Arc::new(service)],
        taps: Arc::default(),
        gateway_pods: Default::default(),
        egress: None,
        peers: Vec::new(),
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let mut plane = DataPlane::new(Arc::new(SystemClock::new()), 1);
    let faults = runtime.block_on(plane.apply(&snapshot));
    assert!(faults.is_empty(), "{faults:?}");
    println!("ready");
    loop {
        std::thread::park();
    }
}
