//! A proxy with one shard, for tests.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rustls_pki_types::ServerName;
use weft_catalog::config_entry::ParsedConfigEntry;
use weft_catalog::intention::DefaultPolicy;
use weft_identity::ca::SpiffeId;
use weft_proto::clock::{Clock, SystemClock};
use weft_proto::v1::{ObservedRequest, RequestTap};

use super::{fixtures, unused_address};
use crate::balance::{
    BalancingPolicy, Endpoint, EndpointBalancer, EndpointState, OutlierDetection,
};
use crate::config::{
    ConcurrencyLimit, DestinationIntentions, HttpSettings, InboundListener, MeshService,
    OutboundListener, RunningConfig, TcpOrUnixAddress, UpstreamBranch, UpstreamTarget,
};
use crate::filter::rate::{RateLimitPlan, RequestRateLimit};
use crate::http::route::RequestRoute;
use crate::jwt::{JwtProviderPlan, RequestTokenVerifier};
use crate::observe::access_log::line_queue::{LineDestination, LineQueue};
use crate::observe::request_tap::ActiveTap;
use crate::observe::writer::parse_line;
use crate::plan::RoutePlan;
use crate::shard::{ShardHandle, SharedPorts};
use crate::testing::TestMesh;
use crate::tls::{PreparedLeaf, ProxyTls};

pub(super) fn intentions(sources: &str) -> DestinationIntentions {
    let json = format!(r#"{{"Kind":"service-intentions","Name":"db","Sources":{sources}}}"#);
    let entry = ParsedConfigEntry::parse(&serde_json::from_str(&json).unwrap()).unwrap();
    DestinationIntentions {
        entries: [Some(Arc::new(entry)), None, None],
        default: DefaultPolicy::Deny,
        index: Some(7),
        audits_all: false,
    }
}

/// A proxy with one shard, and its last configuration.
pub(in crate::shard) struct Node {
    pub(super) tls: ProxyTls,
    pub(in crate::shard) running: ShardHandle,
    config: Mutex<RunningConfig>,
    lines: Arc<LineQueue>,
    /// Records that the test has not consumed yet.
    records: Mutex<Vec<ObservedRequest>>,
    /// Whether the node's services run in audit mode, recording denials instead of enforcing them.
    pub(in crate::shard) audits_all: bool,
    /// Whether the node's services have received their intentions.
    pub(in crate::shard) has_intentions: bool,
    /// HTTP settings of the node's services, or `None` for TCP.
    pub(in crate::shard) http: Option<HttpSettings>,
    /// Routes of the node's upstreams. If non-empty, each endpoint is placed in a separate branch.
    pub(in crate::shard) routes: Vec<RoutePlan>,
    /// Rate limits of the node's services.
    pub(in crate::shard) rates: Vec<RateLimitPlan>,
    /// JWT providers of the node's services.
    pub(in crate::shard) jwt_providers: Vec<JwtProviderPlan>,
    /// Named ports of the node's services. `port` below is the named port that its upstreams call.
    pub(in crate::shard) ports: BTreeMap<String, TcpOrUnixAddress>,
    pub(in crate::shard) port: Option<Arc<str>>,
    pub(super) idle_timeout: Duration,
    /// SNI used by the node's upstreams.
    pub(in crate::shard) server_name: &'static str,
    /// Restricts the node's ALPN protocols, to simulate an older version or another proxy. `None` enables all
    /// protocols.
    pub(in crate::shard) protocols: Option<&'static [&'static [u8]]>,
    /// Peered clusters that the node's services are exported to.
    pub(super) exported_to: Vec<Arc<str>>,
    /// Peered cluster that the node's upstreams belong to, or `None` for the local cluster.
    pub(super) peer: Option<Arc<str>>,
}

impl Node {
    pub(in crate::shard) fn new(mesh: &TestMesh) -> Self {
        Self::with_clock(mesh, Arc::new(SystemClock::new()))
    }

    pub(in crate::shard) fn with_clock(mesh: &TestMesh, clock: Arc<dyn Clock>) -> Self {
        let tls = ProxyTls::new(mesh.bundle());
        let lines = Arc::<LineQueue>::default();
        let ports = SharedPorts::default();
        Self {
            running: ShardHandle::start_with(
                0,
                &tls,
                clock,
                1,
                ports,
                Vec::new(),
                Some(lines.clone()),
            )
            .unwrap(),
            tls,
            config: Mutex::default(),
            lines,
            records: Mutex::default(),
            has_intentions: true,
            audits_all: false,
            http: None,
            routes: Vec::new(),
            rates: Vec::new(),
            jwt_providers: Vec::new(),
            ports: BTreeMap::new(),
            port: None,
            server_name: "db.default.dc1.internal.mesh",
            idle_timeout: Duration::ZERO,
            protocols: None,
            exported_to: Vec::new(),
            peer: None,
        }
    }

    pub(super) async fn with(&self, service: MeshService) {
        self.change(|services| {
            services.retain(|one| one.id != service.id);
            services.push(Arc::new(service));
        })
        .await;
    }

    /// Removes the proxy with this registration id.
    pub(in crate::shard) async fn without(&self, id: &str) {
        self.change(|services| services.retain(|one| *one.id != *id))
            .await;
    }

    pub(super) fn configured(&self, id: &str) -> Arc<MeshService> {
        self.config.lock().unwrap().service(id).unwrap().clone()
    }

    /// Replaces the taps.
    pub(in crate::shard) async fn tap(&self, taps: &[RequestTap]) {
        self.config.lock().unwrap().taps = ActiveTap::new(taps);
        self.change(|_| ()).await;
    }

    /// Announces that the mesh gateways at these addresses are about to stop.
    pub(super) async fn drain_gateways(&self, draining: Vec<std::net::IpAddr>) {
        let plan = crate::plan::GatewayPodsPlan {
            draining,
            pods: Vec::new(),
        };
        self.config.lock().unwrap().gateway_pods = crate::config::GatewayPods::new(&plan, None);
        self.change(|_| ()).await;
    }

    async fn change(&self, change: impl FnOnce(&mut Vec<Arc<MeshService>>)) {
        let config = {
            let mut config = self.config.lock().unwrap();
            change(&mut config.services);
            Arc::new(config.clone())
        };
        let failures = self.running.apply(config).await;
        assert!(failures.is_empty(), "{failures:?}");
    }

    pub(super) fn service(&self, mesh: &TestMesh, name: &str) -> (MeshService, PreparedLeaf) {
        let leaf = mesh.leaf(&self.tls, name);
        let mut identity = self.tls.identity(&leaf, 1).unwrap();
        if let Some(protocols) = self.protocols {
            let server = Arc::make_mut(&mut identity.tunnel_server);
            server.alpn_protocols = protocols.iter().map(|name| name.to_vec()).collect();
        }
        (fixtures::service_with_identity(name, identity), leaf)
    }

    /// Adds a service. Returns the proxy's public address.
    pub(in crate::shard) async fn add_service(
        &self,
        mesh: &TestMesh,
        name: &str,
        app: SocketAddr,
        sources: &str,
    ) -> SocketAddr {
        let bind = unused_address().await;
        self.add_service_at(mesh, name, bind, app, sources).await;
        bind
    }

    pub(in crate::shard) async fn add_service_at(
        &self,
        mesh: &TestMesh,
        name: &str,
        bind: SocketAddr,
        app: SocketAddr,
        sources: &str,
    ) {
        let (mut service, _) = self.service(mesh, name);
        service.inbound = Some(Arc::new(InboundListener {
            ports: self.ports.clone(),
            idle_timeout: self.idle_timeout,
            intentions: DestinationIntentions {
                audits_all: self.audits_all,
                index: intentions(sources).index.filter(|_| self.has_intentions),
                ..intentions(sources)
            },
            http: self.http,
            rates: self.rates.iter().map(RequestRateLimit::new).collect(),
            tokens: RequestTokenVerifier::new(&self.jwt_providers),
            peers: self.exported_to.clone(),
            ..fixtures::inbound(bind, app, sources)
        }));
        self.with(service).await;
    }

    /// Adds a service with `called` as its upstream, at these endpoints. Returns the upstream's local address.
    pub(in crate::shard) async fn add_caller(
        &self,
        mesh: &TestMesh,
        name: &str,
        called: &str,
        endpoints: &[SocketAddr],
    ) -> SocketAddr {
        self.add_caller_expecting(mesh, name, mesh.spiffe(called), endpoints, None)
            .await
    }

    pub(in crate::shard) async fn add_caller_expecting(
        &self,
        mesh: &TestMesh,
        name: &str,
        expected: SpiffeId,
        endpoints: &[SocketAddr],
        here: Option<&str>,
    ) -> SocketAddr {
        let bind = unused_address().await;
        let (mut service, leaf) = self.service(mesh, name);
        let endpoints = endpoints.iter().map(|address| Endpoint {
            address: *address,
            weight: 1,
            local_proxy_id: here.map(Arc::from),
            state: Arc::new(EndpointState::default()),
            behind: None,
            is_plaintext: false,
        });
        let client = self.tls.client_of(&leaf, vec![expected], self.peer.clone());
        let mut client = client.unwrap();
        if let Some(protocols) = self.protocols {
            Arc::make_mut(&mut client).alpn_protocols =
                protocols.iter().map(|name| name.to_vec()).collect();
        }
        let target = |endpoints| UpstreamTarget {
            service: "db".into(),
            port: self.port.clone(),
            server_name: ServerName::try_from(self.server_name).unwrap(),
            client: client.clone(),
            balancer: EndpointBalancer::new(
                endpoints,
                BalancingPolicy::RoundRobin,
                OutlierDetection::default(),
            ),
            is_outside_mesh: false,
            backend: None,
            peer: self.peer.clone(),
        };
        let bind_at = TcpOrUnixAddress::Tcp(bind);
        let mut outbound = OutboundListener {
            gate: ConcurrencyLimit::new(100),
            http: self.http,
            routes: self.routes.iter().map(RequestRoute::new).collect(),
            ..OutboundListener::new("db", bind_at, vec![])
        };
        let branch = |targets| UpstreamBranch {
            targets,
            connect_timeout: Duration::from_secs(5),
            ..UpstreamBranch::default()
        };
        outbound.branches = if self.routes.is_empty() {
            vec![branch(vec![target(endpoints.collect())])]
        } else {
            endpoints
                .map(|one| branch(vec![target(vec![one])]))
                .collect()
        };
        service.outbounds = vec![Arc::new(outbound)];
        self.with(service).await;
        bind
    }

    /// Waits for the next record that matches `is_wanted`.
    pub(in crate::shard) async fn record(
        &self,
        is_wanted: impl Fn(&ObservedRequest) -> bool,
    ) -> ObservedRequest {
        loop {
            let found = {
                let mut records = self.records.lock().unwrap();
                let at = records.iter().position(&is_wanted);
                at.map(|at| records.remove(at))
            };
            if let Some(found) = found {
                return found;
            }
            let batch = self.lines.next().await;
            let lines = batch.parts.iter().map(|(_, lines)| lines);
            let lines = lines.flat_map(|lines| lines.split(|byte| *byte == b'\n'));
            let mut records = self.records.lock().unwrap();
            records.extend(lines.filter_map(parse_line));
        }
    }

    /// Waits until the proxy requests a refresh of a JWT provider's keys.
    pub(in crate::shard) async fn key_request(&self) {
        let is_it = |(to, _): &(LineDestination, _)| *to == LineDestination::TokenKeys;
        while !self.lines.next().await.parts.iter().any(is_it) {}
    }

    pub(super) async fn reasons(&self) -> Vec<String> {
        let metrics = self.running.metrics().await;
        let refused = metrics.pairs().values().flat_map(|c| c.reasons.keys());
        let turned = metrics.handshakes.keys().map(|(_, reason)| reason);
        refused.chain(turned).map(|r| (*r).to_owned()).collect()
    }

    pub(in crate::shard) async fn until_reason(&self, reason: &str) {
        for _ in 0..5_000 {
            if self.reasons().await.iter().any(|r| r == reason) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        panic!("no {reason} among {:?}", self.reasons().await);
    }
}
