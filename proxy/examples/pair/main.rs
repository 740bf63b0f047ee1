//! Runs proxies on loopback for benchmarks:
//!
//! * `pair ca DIR` creates the certificates and a token.
//! * `pair called DIR LISTEN APPLICATION` and `pair caller DIR LISTEN ENDPOINT` run the proxies of two nodes.
//! * `pair both DIR LISTEN APPLICATION` runs a single proxy for traffic within a node.
//! * `pair gateway DIR LISTEN ENDPOINT` runs a gateway with TLS for clients outside the mesh.
//! * `pair many DIR LISTEN COUNT ENDPOINT...` runs a client proxy with COUNT upstreams on consecutive ports starting at
//!   LISTEN. The upstreams route to the endpoint at the index most recently read from standard input (initially 0).
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a tool for measuring"
)]

mod gateway;
mod tokens;

use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use rustls_pki_types::ServerName;
use weft_identity::Secret;
use weft_identity::ca::{
    Authority, SpiffeId, TrustBundle, TrustDomain, create_request, csr_public_key,
};
use weft_proto::clock::{Clock as _, SystemClock};
use weft_proxy::balance::{BalancingPolicy, Endpoint, EndpointBalancer, OutlierDetection};
use weft_proxy::config::{
    ConcurrencyLimit, HttpSettings, InboundListener, MeshService, OutboundListener,
    PlaintextPolicy, RunningConfig, TcpOrUnixAddress, UpstreamTarget,
};
use weft_proxy::data_plane::DataPlane;
use weft_proxy::observe::access_log::line_queue::{LineDestination, LineQueue};
use weft_proxy::observe::access_log::{ALL, AccessLog, AccessLogPlan, LogFormatPlan};
use weft_proxy::observe::trace::{RequestTracer, TracePlan};
use weft_proxy::plan::{
    BranchLimits, BranchPlan, EndpointPlan, LeafPlan, MeshTrust, ProxySnapshot, ServicePlan,
    TargetPlan, UpstreamPlan,
};
use weft_proxy::shard::ShardHandle;
use weft_proxy::tls::{PreparedLeaf, ProxyTls};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const DAY: Duration = Duration::from_secs(86_400);

fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
    match *words {
        ["ca", dir] => certificates(Path::new(dir)),
        ["called", dir, listen, application] => {
            serve(dir, |material| vec![material.called(listen, application)])
        }
        ["caller", dir, listen, endpoint] => serve(dir, |material| {
            vec![material.caller(listen, endpoint, None)]
        }),
        ["both", dir, listen, application] => serve(dir, |material| {
            let here = "127.0.0.1:1";
            vec![
                material.called("127.0.0.1:0", application),
                material.caller(listen, here, Some("db")),
            ]
        }),
        ["gateway", dir, listen, endpoint] => gateway::run(
            Path::new(dir),
            listen.parse().unwrap(),
            endpoint.parse().unwrap(),
        ),
        ["many", dir, listen, count, ref endpoints @ ..] => many(
            dir,
            listen.parse().unwrap(),
            count.parse().unwrap(),
            endpoints,
        ),
        _ => {
            eprintln!(
                "usage: pair ca DIR | called DIR LISTEN APPLICATION | caller DIR LISTEN ENDPOINT | both DIR LISTEN APPLICATION | gateway DIR LISTEN ENDPOINT | many DIR LISTEN COUNT ENDPOINT..."
            );
            std::process::exit(2);
        }
    }
}

fn domain() -> TrustDomain {
    TrustDomain::from_cluster_id("11111111-2222-3333-4444-555555555555").unwrap()
}

fn spiffe(name: &str) -> SpiffeId {
    SpiffeId::service(&domain(), "dc1", name).unwrap()
}

fn certificates(dir: &Path) {
    let now = SystemClock::new().wall();
    let pems = Authority::create(&domain(), DAY * 30, now).unwrap();
    let authority = Authority::load(&pems, &domain(), now).unwrap();
    std::fs::create_dir_all(dir).unwrap();
    std::fs::write(dir.join("root.pem"), authority.certificate()).unwrap();
    for name in ["web", "db"] {
        let request = create_request(&spiffe(name).to_string()).unwrap();
        let key = csr_public_key(&request.request).unwrap();
        let leaf = authority.sign_leaf(&spiffe(name), &key, DAY, now).unwrap();
        std::fs::write(dir.join(format!("{name}.pem")), leaf.certificate).unwrap();
        std::fs::write(dir.join(format!("{name}.key")), request.key.reveal()).unwrap();
    }
    gateway::write_certificate(dir);
    tokens::write_token(dir);
}

fn read(dir: &Path, name: &str) -> String {
    std::fs::read_to_string(dir.join(name)).unwrap()
}

fn trust(dir: &Path) -> Arc<MeshTrust> {
    Arc::new(MeshTrust {
        domain: domain(),
        roots: vec![read(dir, "root.pem")],
        cut_offs: Vec::new(),
    })
}

fn leaf(dir: &Path, name: &str) -> LeafPlan {
    LeafPlan {
        spiffe: spiffe(name),
        serial: "01".to_owned(),
        chain: read(dir, &format!("{name}.pem")),
        key: Secret::new(read(dir, &format!("{name}.key"))),
    }
}

/// Builds a branch with a single endpoint for `service`.
fn endpoint_branch(service: &str, endpoint: SocketAddr) -> BranchPlan {
    BranchPlan {
        targets: vec![TargetPlan {
            service: service.into(),
            port: None,
            // All services use the same server name and identity so that they share tunnels, because a service limits
            // the number of tunnels per caller.
            server_name: "db.default.dc1.internal.mesh".to_owned(),
            expected: vec![spiffe("db")],
            endpoints: EndpointPlan {
                address: endpoint,
                weight: 1,
                local_proxy_id: None,
                instance: None,
                is_plaintext: false,
            }
            .into(),
            policy: BalancingPolicy::LeastLoad,
            outlier: OutlierDetection::default(),
            is_outside_mesh: false,
            backend: None,
            peer: None,
        }],
        connect_timeout: Duration::from_secs(5),
        hash: Vec::new(),
        slow_start: Duration::ZERO,
        limits: BranchLimits::default(),
    }
}

/// Returns the HTTP settings. Setting `PAIR_HTTP` enables HTTP/1.1, and `PAIR_HTTP=2` enables HTTP/2.
fn http() -> Option<HttpSettings> {
    let version = std::env::var("PAIR_HTTP").ok()?;
    Some(HttpSettings {
        timeout: Duration::from_secs(15),
        uses_http2: version == "2",
        ..HttpSettings::default()
    })
}

fn logs_all() -> bool {
    std::env::var_os("PAIR_TOLD").is_some_and(|reported| reported == "all")
}

/// Returns the queue for access log lines, if `PAIR_TOLD` is set.
///
/// `PAIR_TOLD=all` logs every request. `PAIR_TOLD=failures` logs only failures and traces 1 % of requests. The lines
/// are discarded, because writing them is the agent's job and not part of the benchmark.
fn reported() -> Option<Arc<LineQueue>> {
    std::env::var_os("PAIR_TOLD")?;
    static OUTBOX: OnceLock<Arc<LineQueue>> = OnceLock::new();
    let outbox = OUTBOX.get_or_init(|| {
        let outbox = Arc::<LineQueue>::default();
        let lines = outbox.clone();
        std::thread::spawn(move || {
            let mut runtime = tokio::runtime::Builder::new_current_thread();
            let runtime = runtime.enable_time().build().unwrap();
            runtime.block_on(async {
                loop {
                    drop(lines.next().await);
                }
            });
        });
        outbox
    });
    Some(outbox.clone())
}

struct Material {
    tls: ProxyTls,
    dir: std::path::PathBuf,
}

impl Material {
    fn leaf(&self, name: &str) -> PreparedLeaf {
        let read = |suffix: &str| {
            std::fs::read_to_string(self.dir.join(format!("{name}.{suffix}"))).unwrap()
        };
        self.tls
            .leaf(spiffe(name), &read("pem"), &read("key"))
            .unwrap()
    }

    fn service(&self, name: &str) -> MeshService {
        MeshService {
            exposed: Default::default(),
            outage_timeout: Duration::ZERO,
            gateway_rates: Default::default(),
            id: name.into(),
            name: name.into(),
            identity: Arc::new(self.tls.identity(&self.leaf(name), 1).unwrap()),
            inbound: None,
            outbounds: Vec::new(),
            gateway_ports: Vec::new(),
            captured: None,
            log: reported().map(|outbox| {
                let plan = AccessLogPlan {
                    sink: LineDestination::Stdout,
                    form: LogFormatPlan::Default,
                    share: if logs_all() { ALL } else { 0 },
                };
                Arc::new(AccessLog::new(&plan, outbox))
            }),
            tracer: reported().filter(|_| !logs_all()).map(|outbox| {
                let plan = TracePlan {
                    export: Arc::default(),
                    endpoint: "http://127.0.0.1:4318".to_owned(),
                    share: ALL / 100,
                };
                Arc::new(RequestTracer::new(&plan, name, outbox))
            }),
        }
    }

    fn called(&self, listen: &str, application: &str) -> Arc<MeshService> {
        let mut service = self.service("db");
        let access = tokens::access(&self.dir);
        service.inbound = Some(Arc::new(InboundListener {
            authorizers: Default::default(),
            bind: listen.parse().unwrap(),
            application: TcpOrUnixAddress::Tcp(application.parse().unwrap()),
            ports: Default::default(),
            connect_timeout: Duration::from_secs(1),
            handshake_timeout: Duration::from_secs(10),
            idle_timeout: Duration::from_secs(3_600),
            gate: ConcurrencyLimit::new(100_000),
            intentions: access.intentions,
            rules: access.rules,
            tokens: access.verifier,
            http: http(),
            rates: Vec::new(),
            plaintext: PlaintextPolicy::NotCaptured,
            external: None,
            peers: Vec::new(),
        }));
        Arc::new(service)
    }

    fn caller(&self, listen: &str, endpoint: &str, here: Option<&str>) -> Arc<MeshService> {
        let mut service = self.service("web");
        let address: SocketAddr = endpoint.parse().unwrap();
        let endpoint = Endpoint {
            address,
            weight: 1,
            local_proxy_id: here.map(Arc::from),
            state: Arc::default(),
            behind: None,
            is_plaintext: false,
        };
        let target = UpstreamTarget {
            service: "db".into(),
            port: None,
            server_name: ServerName::try_from("db.default.dc1.internal.mesh").unwrap(),
            client: self
                .tls
                .client(&self.leaf("web"), vec![spiffe("db")])
                .unwrap(),
            balancer: EndpointBalancer::new(
                vec![endpoint],
                BalancingPolicy::LeastLoad,
                OutlierDetection::default(),
            ),
            is_outside_mesh: false,
            backend: None,
            peer: None,
        };
        let bind = TcpOrUnixAddress::Tcp(listen.parse().unwrap());
        service.outbounds = vec![Arc::new(OutboundListener {
            idle_timeout: Duration::from_secs(3_600),
            http: http(),
            ..OutboundListener::new("db", bind, vec![target])
        })];
        Arc::new(service)
    }
}

fn serve(dir: &str, services: impl Fn(&Material) -> Vec<Arc<MeshService>>) {
    let root = std::fs::read_to_string(Path::new(dir).join("root.pem")).unwrap();
    let tls = ProxyTls::new(TrustBundle::new(domain(), [root.as_str()]).unwrap());
    let material = Material {
        tls: tls.clone(),
        dir: dir.into(),
    };
    let config = RunningConfig {
        index: 1,
        services: services(&material),
        passthroughs: Vec::new(),
        taps: Arc::default(),
        gateway_pods: Default::default(),
        egress: None,
    };
    let shard = ShardHandle::start(0, &tls, Arc::new(SystemClock::new()), 1).unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .build()
        .unwrap();
    let failures = runtime.block_on(shard.apply(Arc::new(config)));
    assert!(failures.is_empty(), "{failures:?}");
    println!("ready");
    loop {
        std::thread::park();
    }
}

/// Runs a client proxy that is configured by applying snapshots, the same way an agent configures a proxy.
fn many(dir: &str, first: SocketAddr, count: u16, endpoints: &[&str]) {
    let dir = Path::new(dir);
    let trust = trust(dir);
    let leaf = leaf(dir, "web");
    let upstream = |number: u16, endpoint: SocketAddr| UpstreamPlan {
        name: format!("db-{number}").into(),
        bind: TcpOrUnixAddress::Tcp(SocketAddr::new(first.ip(), first.port() + number)),
        branches: vec![endpoint_branch(&format!("db-{number}"), endpoint)],
        routes: Vec::new(),
        idle_timeout: Duration::from_secs(3_600),
        max_connections: 100_000,
        max_pending: 100_000,
        http: http(),
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let mut plane = DataPlane::new(Arc::new(SystemClock::new()), 1);
    let mut place = 0;
    for index in 1.. {
        let endpoint = endpoints[place].parse().unwrap();
        let service = ServicePlan {
            exposed: Default::default(),
            gateway_rates: Default::default(),
            id: "web".to_owned(),
            name: "web".into(),
            leaf: Some(leaf.clone()),
            inbound: None,
            upstreams: (0..count)
                .map(|number| upstream(number, endpoint))
                .collect(),
            log: None,
            tracing: None,
            outage_timeout: Default::default(),
            captured: None,
            container: None,
            gateway_ports: Vec::new(),
            passthrough: None,
        };
        let snapshot = ProxySnapshot {
            index,
            trust: Some(trust.clone()),
            services: vec![Arc::new(service)],
            taps: Arc::default(),
            gateway_pods: Default::default(),
            egress: None,
            peers: Vec::new(),
        };
        let clock = SystemClock::new();
        let began = clock.monotonic();
        let faults = runtime.block_on(plane.apply(&snapshot));
        assert!(faults.is_empty(), "{faults:?}");
        println!("applied in {:?}", clock.monotonic() - began);
        let mut line = String::new();
        if std::io::stdin().read_line(&mut line).unwrap() == 0 {
            return;
        }
        place = line.trim().parse().unwrap();
    }
}
