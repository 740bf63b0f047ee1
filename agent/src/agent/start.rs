//! Starts the components of an agent in dependency order.

mod background_tasks;
mod certificate_tasks;
mod cluster_parts;
mod mesh;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use prometheus_client::registry::Registry;
use tokio_util::sync::CancellationToken;
use weft_acl::AccessControl;
use weft_audit::AuditLog;
use weft_cluster::AuditSink;
use weft_config::RuntimeConfig;
use weft_dns::{DnsDeps, DnsListen, DnsMetrics, DnsServer, HostnameLookup};
use weft_gossip::Gossip;
use weft_http::{HttpDependencies, HttpServer, ProcessControl};
use weft_identity::SealingKey;
use weft_local::LocalState;
use weft_local::events::UserEvents;
use weft_login::LoginVerifier;
use weft_mesh::NodeMesh;
use weft_mesh::leaf_certificates::LeafCertificates;
use weft_proto::clock::Clock;

use self::background_tasks::{start_joining, start_reporter, start_role_tasks};
use self::cluster_parts::start_cluster_parts;
use self::mesh::{start_leaves, start_mesh, start_workload_discovery, start_xds};
use super::RunningAgent;
use crate::activation::ActivatedSockets;
use crate::auto_encrypt::AutomaticCertificate;
use crate::cloud_join::JoinAddresses;
use crate::datacenters::DatacenterLinks;
use crate::enrolment;
use crate::node;
use crate::replication::PrimaryServers;
use crate::role::agent_role::{AgentBackends, AgentRole};
use crate::role::server_backend;
use crate::server_identity::ServerIdentity;
use crate::service_manager::ServiceManager;
use crate::settings::dns::{dns_listen, dns_options};
use crate::settings::http::{agent_info, http_config};
use crate::settings::sealing::{report_clear_text, sealing_key};
use crate::tls::ConfiguredTls;
use crate::watch::{WatchManager, WatchMetrics};
use crate::{gossip_metrics, ports};

/// Configuration and shared state needed to start every component.
struct AgentBase {
    config: RuntimeConfig,
    local_registration: enrolment::LocalRegistration,
    /// Node ID.
    id: String,
    seed: u64,
    clock: Arc<dyn Clock>,
    sealing: SealingKey,
    tls: ConfiguredTls,
    registry: Arc<Mutex<Registry>>,
    stop: CancellationToken,
}

/// The components that make this agent a member of its cluster.
struct ClusterParts {
    role: AgentRole,
    gossip: Arc<Gossip>,
    backends: AgentBackends,
    local: LocalState,
    access: AccessControl,
    audit: Option<Arc<AuditLog>>,
    events: UserEvents,
    datacenters: DatacenterLinks,
}

impl RunningAgent {
    /// Starts the server or client role, gossip, local registrations, HTTP and DNS. `health` is the runtime of
    /// [`health_thread`].
    ///
    /// On failure, the error names the component that failed and how to fix the problem.
    pub(crate) async fn start(
        config: RuntimeConfig,
        local_registration: enrolment::LocalRegistration,
        clock: Arc<dyn Clock>,
        control: Arc<dyn ProcessControl>,
        manager: &ServiceManager,
        mut sockets: ActivatedSockets,
        health: &tokio::runtime::Handle,
    ) -> anyhow::Result<Self> {
        let data_dir = node::lock_data_dir(config.data_dir.as_deref())?;
        let sealing = sealing_key(&config)?;
        let id = node::node_id(&config)?;
        if let Some(identity) = ServerIdentity::of(&config, &sealing) {
            identity.renew_before_start(clock.wall());
        }
        let automatic = AutomaticCertificate::open(&config, &sealing, clock.clone())?;
        let tls = ConfiguredTls::load(&config, &sealing, clock.clone())?;
        let seed = seed_of(&id, clock.as_ref());
        let base = AgentBase {
            config,
            local_registration,
            id,
            seed,
            clock,
            sealing,
            tls,
            registry: Arc::default(),
            stop: CancellationToken::new(),
        };
        let join_addresses = JoinAddresses::new(&base.config.join, base.clock.clone());
        let (parts, running, storing) = start_cluster_parts(&base, &join_addresses, health).await?;
        let dns_metrics = DnsMetrics::default();
        let watch_metrics = WatchMetrics::default();
        {
            let mut registry = base.registry.lock();
            parts.register_metrics(&mut registry);
            join_addresses.register_metrics(&mut registry);
            dns_metrics.register(&mut registry);
            watch_metrics.register(&mut registry);
            registry.register_collector(Box::new(base.tls.clone()));
            manager.register_metrics(&mut registry);
            sockets.register_metrics(&mut registry);
        }
        let listen = dns_listen(&base.config, &mut sockets);
        let hostnames =
            HostnameLookup::new(dns_options(&base.config).recursors, dns_metrics.clone())?;
        let dns_deps = DnsDeps {
            view: parts.backends.view.clone(),
            datacenters: Some(Arc::new(parts.datacenters.remote.clone())),
            access: parts.access.clone(),
            metrics: dns_metrics,
            clock: base.clock.clone(),
        };
        let dns = start_dns(listen, &base.config, &dns_deps, seed, &base.stop).await?;
        let pods = crate::pods::RestoredPods::of(&base.config, &parts.local, base.clock.clone());
        let leaves = start_leaves(&base, &parts);
        if let Some(certificate) = automatic {
            let renewing = certificate.run(leaves.clone(), parts.access.clone(), base.tls.clone());
            tokio::spawn(base.stop.clone().run_until_cancelled_owned(renewing));
        }
        report_clear_text(
            base.config.data_dir.as_deref(),
            &base.sealing,
            &mut base.registry.lock(),
        );
        let (mesh, mesh_task) = start_mesh(&base, &parts, &leaves, &hostnames)?;
        // Bind the xDS port before the HTTP port, because clients treat an HTTP response as a sign that the agent is
        // ready.
        let server = parts.role.server();
        let xds = ports::envoy::bind(&base.config, &base.tls, server, &base.registry).await?;
        let primary = PrimaryServers::of(&base.config, &parts.datacenters.remote);
        let deps = http_dependencies(&base, &parts, leaves, &mesh, primary.clone(), control);
        let settings = http_config(&base.config, &base.tls, &sockets, seed)?;
        let http = HttpServer::start(settings, deps, base.stop.clone()).await?;
        if let Some(xds) = xds {
            start_xds(xds, &base, &parts, &mesh, http.in_process());
        }
        crate::socket_owner::apply(&base.config)?;
        ports::metrics::start(&base.config.network.metrics, http.in_process(), &base.stop).await?;
        parts.role.attach_api(http.in_process());
        let containers = start_workload_discovery(&base, &parts, &mesh, pods, http.in_process());
        start_reporter(&base, &parts, &mesh, containers, http.in_process());
        let viewing = start_role_tasks(&base, &parts, primary);
        let watches =
            WatchManager::new(http.in_process(), parts.access.clone(), watch_metrics, seed);
        watches.replace(&base.config.watches);
        let (joined, join_failed) = start_joining(&base, &parts, join_addresses);
        Ok(Self {
            config: ArcSwap::from_pointee(base.config),
            role: parts.role,
            access: parts.access,
            audit: parts.audit,
            gossip: parts.gossip,
            datacenters: parts.datacenters,
            leaving: AtomicBool::new(false),
            local: parts.local,
            running: Mutex::new(Some(running)),
            cache_tasks: Mutex::new(viewing.into_iter().chain(storing).collect()),
            sealing: base.sealing,
            mesh_task: Mutex::new(Some(mesh_task)),
            mesh,
            in_process_api: http.in_process(),
            http: Mutex::new(Some(http)),
            dns,
            hostnames,
            watches,
            tls: base.tls,
            stop: base.stop,
            join_failed: tokio::sync::Mutex::new(join_failed),
            joined,
            _data_dir: data_dir,
        })
    }
}

impl ClusterParts {
    fn register_metrics(&self, registry: &mut Registry) {
        self.role.register_metrics(registry);
        self.access.register_metrics(registry);
        if let Some(audit) = &self.audit {
            audit.register_metrics(registry);
        }
        self.local.metrics().register(registry, &self.local);
        if let Some(views) = &self.backends.views {
            views.register_metrics(registry);
        }
        self.events.register(registry);
        gossip_metrics::register(registry, self.gossip.clone());
        if let Some(pool) = self.datacenters.pool() {
            gossip_metrics::register_wan(registry, pool.clone());
        }
        self.datacenters.register_metrics(registry);
    }
}

fn http_dependencies(
    base: &AgentBase,
    parts: &ClusterParts,
    leaves: LeafCertificates,
    mesh: &NodeMesh,
    primary: Option<PrimaryServers>,
    control: Arc<dyn ProcessControl>,
) -> HttpDependencies {
    let AgentBase {
        config,
        id,
        clock,
        registry,
        ..
    } = base;
    let ClusterParts {
        gossip,
        backends,
        local,
        access,
        audit,
        events,
        datacenters,
        ..
    } = parts;
    HttpDependencies {
        primary: primary.map(|servers| Arc::new(servers) as _),
        leaves,
        mesh: mesh.clone(),
        backend: backends.backend.clone(),
        relay: backends.relay.clone(),
        views: backends.views.clone(),
        operator: backends.operator.clone(),
        observer: backends.observer.clone(),
        peerings: backends.peerings.clone().filter(|_| config.peering_enabled),
        membership: Arc::new(server_backend::GossipMembership(gossip.clone())),
        wan: datacenters.membership(),
        datacenters: Some(datacenters.remote.clone()),
        local: Arc::new(local.clone()),
        events: events.clone(),
        control,
        access: access.clone(),
        audit: audit.clone().map(|log| log as Arc<dyn AuditSink>),
        login: if config.allow_open_http {
            LoginVerifier::with_open_http(parts.role.clock(clock))
        } else {
            LoginVerifier::new(parts.role.clock(clock))
        },
        clock: parts.role.clock(clock),
        registry: registry.clone(),
        info: Arc::new(agent_info(config, id)),
    }
}

/// Returns a random seed derived from the node ID and the start time. Not for cryptographic use.
fn seed_of(node_id: &str, clock: &dyn Clock) -> u64 {
    let start = clock.wall().get();
    node_id
        .bytes()
        .fold(start.wrapping_mul(0x9e37_79b9_7f4a_7c15), |seed, byte| {
            (seed ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
        })
}

async fn start_dns(
    listen: Vec<DnsListen>,
    config: &RuntimeConfig,
    deps: &DnsDeps,
    seed: u64,
    stop: &CancellationToken,
) -> anyhow::Result<Vec<DnsServer>> {
    let mut servers = Vec::new();
    for at in listen {
        let server = DnsServer::start(
            at,
            dns_options(config),
            deps.clone(),
            seed.wrapping_add(servers.len() as u64),
            stop.clone(),
        )
        .await?;
        tracing::info!(dns.addr = %server.local_addr(), "DNS is up");
        servers.push(server);
    }
    Ok(servers)
}
