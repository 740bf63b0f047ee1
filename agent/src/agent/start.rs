//! Starts the components of an agent in dependency order.

mod certificate_tasks;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use anyhow::Context;
use arc_swap::ArcSwap;
use bytes::Bytes;
use parking_lot::Mutex;
use prometheus_client::registry::Registry;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use weft_acl::AccessControl;
use weft_audit::AuditLog;
use weft_client::views::CatalogViews;
use weft_cluster::{AuditSink, member_tags};
use weft_config::RuntimeConfig;
use weft_config::runtime::BootstrapSetting;
use weft_dns::{DnsDeps, DnsListen, DnsMetrics, DnsServer, HostnameLookup};
use weft_gossip::Gossip;
use weft_http::{HttpDependencies, HttpServer, InProcessApi, ProcessControl};
use weft_identity::SecretFile;
use weft_identity::{SealingKey, ServerKey};
use weft_local::events::UserEvents;
use weft_local::{LocalState, LocalStateTasks};
use weft_login::LoginVerifier;
use weft_mesh::leaf_certificates::{LeafCertificates, LeafDeps};
use weft_mesh::{MeshDeps, NodeMesh};
use weft_proto::clock::Clock;
use weft_server::{Server, ServerConfig};
use weft_xds::{XdsDependencies, XdsServer};

use crate::activation::ActivatedSockets;
use crate::auto_encrypt::AutomaticCertificate;
use crate::cloud_join::JoinAddresses;
use crate::datacenters::{DatacenterLinks, LinkDependencies};
use crate::diagnosis::history_recorder::HistoryRecorder;
use crate::diagnosis::limit_metrics::LimitCollector;
use crate::diagnosis::observation_reporter::{ObservationReporter, ReporterMetrics};
use crate::diagnosis::own_facts::OwnFacts;
use crate::diagnosis::probes::NodeProber;
use crate::diagnosis::requested_findings::RequestedFindings;
use crate::diagnosis::resolver_watch::own_dns_name;
use crate::enrolment::{self, EnrolmentService};
use crate::hostnames::DnsHostnameResolver;
use crate::node::{self};
use crate::replication::{PrimaryFollower, PrimaryServers};
use crate::role::agent_role::AgentRole;
use crate::role::authority_transport::AuthorityTransport;
use crate::role::{client_role, leadership, server_backend};
use crate::service_manager::ServiceManager;
use crate::settings::acl::access_settings;
use crate::settings::dns::{dns_listen, dns_options};
use crate::settings::gossip::gossip_config;
use crate::settings::http::{agent_info, http_config};
use crate::settings::local::{local_config, registration_tokens};
use crate::settings::mesh::mesh_config;
use crate::settings::sealing::{report_clear_text, sealing_key};
use crate::settings::server::server_config;
use crate::settings::views::views_config;
use crate::tls::ConfiguredTls;
use crate::watch::{WatchManager, WatchMetrics};
use crate::{coordinate_reporter, gossip_metrics, health_thread, join, ports, proxy_process};

use super::{RunningAgent, join_errors_text};
use crate::reboot::NewBoot;
use crate::role::agent_role::AgentBackends;
use crate::server_identity::ServerIdentity;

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
        start_reporter(&base, &parts, &mesh, http.in_process());
        start_workload_discovery(&base, &parts, &mesh, pods, http.in_process());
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

/// Starts the cluster components. Also returns the local state's background tasks and the task that persists token
/// permissions.
async fn start_cluster_parts(
    base: &AgentBase,
    join_addresses: &JoinAddresses,
    health: &tokio::runtime::Handle,
) -> anyhow::Result<(ClusterParts, LocalStateTasks, Option<JoinHandle<()>>)> {
    let AgentBase {
        config,
        id,
        clock,
        sealing,
        tls,
        stop,
        ..
    } = base;
    let seed = base.seed;
    // Check for a duplicate node ID before contacting other Raft members, so that a server with a copied data directory
    // is not mistaken for the original.
    weft_gossip::refuse_duplicate_id(
        &gossip_config(config, id, None, sealing)?,
        &config.join.retry_join,
    )
    .await?;
    let audit = open_audit_log(config, clock)?;
    let role = start_role(base, join_addresses, audit.as_ref()).await?;
    let boot = NewBoot::detect(config.data_dir.as_deref());
    let has_rebooted = boot.as_ref().is_some_and(|boot| boot.is_reboot);
    let mut gossip = gossip_config(config, id, role.raft_id().as_deref(), sealing)?;
    if has_rebooted {
        gossip
            .core
            .tags
            .insert(member_tags::BOOTING.into(), "1".into());
    }
    let gossip = Arc::new(health_thread::start_gossip(health, gossip, clock.clone()).await?);
    role.attach_gossip(&gossip, &config.datacenter);
    let mut settings = local_config(config, tls, sealing, id, seed);
    settings.has_rebooted = has_rebooted;
    let local = LocalState::open(settings, clock.clone())?;
    local
        .replace_files(config.services.clone(), config.node_checks.clone())
        .await
        .map_err(|causes| anyhow::anyhow!(join_errors_text(&causes)))?;
    let backends = role.backends(&config.node.name, config.acl.enabled, || {
        CatalogViews::open(
            views_config(config, gossip.local().cluster(), seed),
            clock.clone(),
        )
    });
    let settings = access_settings(config, sealing);
    let access = AccessControl::open(settings, backends.tokens.clone(), role.clock(clock));

    let stored_tokens = config
        .data_dir
        .as_ref()
        .filter(|_| !config.server)
        .map(|dir| SecretFile::new(dir.join("acl-cache"), sealing));
    let storing = stored_tokens.map(|file| {
        access.load_cache(&file);
        tokio::spawn(
            access
                .clone()
                .store_cache(file, stop.clone().cancelled_owned()),
        )
    });
    role.attach_access(&access);
    local.probe_on(health.clone());
    let running = local.start(backends.backend.clone(), registration_tokens(&access));
    if let Some(boot) = boot {
        tokio::spawn(boot.complete(gossip.clone(), local.clone()));
    }
    let events = UserEvents::new(local.clone());
    tokio::spawn(coordinate_reporter::report_coordinates(
        gossip.clone(),
        backends.backend.clone(),
        config.node.name.clone(),
    ));
    tokio::spawn(server_backend::forward_user_events(
        gossip.clone(),
        events.clone(),
    ));

    let datacenters = DatacenterLinks::start(LinkDependencies {
        config,
        node_id: id,
        tls,
        role: &role,
        lan: gossip.clone(),
        local: local.clone(),
        health,
        sealing,
        access: access.clone(),
        clock: clock.clone(),
        seed,
        stop: stop.clone(),
    })
    .await?;
    Ok((
        ClusterParts {
            role,
            gossip,
            backends,
            local,
            access,
            audit,
            events,
            datacenters,
        },
        running,
        storing,
    ))
}

async fn start_role(
    base: &AgentBase,
    join_addresses: &JoinAddresses,
    audit: Option<&Arc<AuditLog>>,
) -> anyhow::Result<AgentRole> {
    let config = &base.config;
    let tls = &base.tls;
    let clock = base.clock.clone();
    if !config.server {
        let role = client_role::create_client_role(config, &base.id, tls, base.seed, clock);
        return Ok(AgentRole::Client(role));
    }
    let mut settings = server_config(config, &base.id, base.seed);
    settings.join = join_addresses.known();
    let server = start_server(config, settings, tls, &base.sealing, clock).await?;
    if let Some(audit) = audit {
        server.attach_audit(audit.clone());
    }
    let enrolment = EnrolmentService::new(config, tls, server.clone(), server.clock());
    Ok(AgentRole::Server(server, Arc::new(enrolment)))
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

fn start_leaves(base: &AgentBase, parts: &ClusterParts) -> LeafCertificates {
    let AgentBase {
        config,
        clock,
        sealing,
        registry,
        stop,
        ..
    } = base;
    let ClusterParts {
        backends,
        local,
        access,
        ..
    } = parts;
    let leaves = LeafCertificates::open(
        LeafDeps {
            operator: backends.operator.clone(),
            relay: backends.relay.clone(),
            backend: backends.backend.clone(),
            views: backends.views.clone(),
            local: local.clone(),
            access: access.clone(),
            node_name: config.node.name.clone(),
            dns_domains: [Some(&config.domain), config.alt_domain.as_ref()]
                .into_iter()
                .flatten()
                .cloned()
                .collect(),
            dir: config
                .data_dir
                .as_ref()
                .map(|dir| (dir.join("leaves"), sealing.clone())),
            seed: base.seed,
        },
        clock.clone(),
    );
    leaves.register_metrics(&mut registry.lock());
    tokio::spawn(leaves.clone().run(stop.clone()));
    leaves
}

/// Starts the task that configures the proxies.
fn start_mesh(
    base: &AgentBase,
    parts: &ClusterParts,
    leaves: &LeafCertificates,
    hostnames: &HostnameLookup,
) -> anyhow::Result<(NodeMesh, JoinHandle<()>)> {
    let AgentBase {
        config,
        clock,
        registry,
        stop,
        ..
    } = base;
    let ClusterParts {
        role,
        backends,
        local,
        datacenters,
        ..
    } = parts;
    let mesh = NodeMesh::new();
    mesh.register_metrics(&mut registry.lock());
    registry.lock().register_collector(Box::new(LimitCollector {
        role: role.clone(),
        gossip: parts.gossip.clone(),
        members_max: crate::settings::gossip::members_max(config),
        views: backends.views.clone(),
        mesh: mesh.clone(),
    }));
    let task = tokio::spawn(mesh.clone().run(
        mesh_config(config, base.seed, proxy_process::settings(config)?),
        MeshDeps {
            local: local.clone(),
            leaf_certificates: leaves.clone(),
            backend: backends.backend.clone(),
            views: backends.views.clone(),
            datacenters: Some(datacenters.remote.clone()),
            hostnames: Arc::new(DnsHostnameResolver(hostnames.clone())),
            clock: clock.clone(),
        },
        stop.clone(),
    ));
    Ok((mesh, task))
}

/// Starts the tasks that register the containers and pods of this host.
fn start_workload_discovery(
    base: &AgentBase,
    parts: &ClusterParts,
    mesh: &NodeMesh,
    pods: Option<crate::pods::RestoredPods>,
    api: InProcessApi,
) {
    let containers = crate::containers::follow(
        &base.config,
        &parts.local,
        &parts.access,
        mesh,
        api.clone(),
        &mut base.registry.lock(),
        base.clock.clone(),
    );
    tokio::spawn(base.stop.clone().run_until_cancelled_owned(containers));
    if let Some(pods) = pods {
        let following = pods.follow(api, &mut base.registry.lock());
        tokio::spawn(base.stop.clone().run_until_cancelled_owned(following));
    }
}

fn start_xds(
    server: XdsServer,
    base: &AgentBase,
    parts: &ClusterParts,
    mesh: &NodeMesh,
    api: InProcessApi,
) {
    let deps = XdsDependencies {
        mesh: mesh.clone(),
        local: parts.local.clone(),
        access: parts.access.clone(),
    };
    let check = ports::envoy::certificate_check(api);
    tokio::spawn(server.run(deps, check, base.stop.clone()));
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

fn start_reporter(base: &AgentBase, parts: &ClusterParts, mesh: &NodeMesh, api: InProcessApi) {
    let AgentBase {
        config,
        clock,
        registry,
        stop,
        ..
    } = base;
    let facts = Arc::new(OwnFacts {
        api: api.clone(),
        access: parts.access.clone(),
    });
    let recorder = Arc::new(HistoryRecorder::new(
        config,
        registry.clone(),
        parts.gossip.clone(),
        parts.local.clone(),
    ));
    let requested = Arc::new(RequestedFindings::new(
        facts.clone(),
        recorder.clone(),
        clock.clone(),
        &mut registry.lock(),
    ));
    api.attach_diagnostics(Arc::downgrade(&requested) as _);
    let reporter = ObservationReporter {
        node_name: config.node.name.clone(),
        sink: parts.backends.observations.clone(),
        mesh: mesh.clone(),
        facts,
        prober: NodeProber {
            mesh: mesh.clone(),
            access: parts.access.clone(),
            dns: config.network.dns.first().copied(),
            own_dns_name: own_dns_name(config),
        },
        clock: clock.clone(),
        metrics: ReporterMetrics::default(),
    };
    reporter.metrics.register(&mut registry.lock());
    let reporting = reporter.run(stop.clone());
    let clock = clock.clone();
    let stop = stop.clone();
    tokio::spawn(async move {
        tokio::join!(reporting, stop.run_until_cancelled(recorder.run(&*clock)));
        drop(requested);
    });
}

/// Starts the tasks that are specific to the server or client role. On a client agent, returns the task that maintains
/// the catalog views.
fn start_role_tasks(
    base: &AgentBase,
    parts: &ClusterParts,
    primary: Option<PrimaryServers>,
) -> Option<JoinHandle<()>> {
    let AgentBase {
        config,
        clock,
        registry,
        stop,
        ..
    } = base;
    let ClusterParts {
        role,
        gossip,
        backends,
        local,
        access,
        ..
    } = parts;
    if let (AgentRole::Server(server, _), Some(primary)) = (role, primary) {
        let follower = PrimaryFollower::new(
            server.clone(),
            config,
            primary,
            access.clone(),
            clock.clone(),
        );
        follower.register_metrics(&mut registry.lock());
        tokio::spawn(follower.run(stop.clone()));
    }
    if let AgentRole::Server(server, _) = role {
        tokio::spawn(leadership::log_leaders(server.clone(), stop.clone()));
        // Secondary datacenters replicate their config entries from the primary datacenter.
        if config.primary_datacenter == config.datacenter {
            let entries = config.first_entries.clone();
            tokio::spawn(crate::role::first_entries::write_as_leader(
                server.clone(),
                entries,
                stop.clone(),
            ));
        }
        let node = config.node.name.clone();
        tokio::spawn(leadership::log_synced(server.clone(), node, stop.clone()));
    }
    if let AgentRole::Client(client) = role {
        tokio::spawn(client.clone().run(stop.clone()));
        tokio::spawn(client_role::follow_cluster(gossip.clone(), local.clone()));
    }
    certificate_tasks::start(base, parts);
    backends
        .views
        .clone()
        .zip(role.client())
        .map(|(views, client)| {
            let streams = client_role::ViewStreams {
                client: client.clone(),
                access: access.clone(),
                local: local.clone(),
            };
            tokio::spawn(views.run(Arc::new(streams), stop.clone()))
        })
}

/// Starts joining the gossip pools. Returns a receiver that becomes `true` once the LAN pool is joined, and a receiver
/// for the error if the agent gives up.
fn start_joining(
    base: &AgentBase,
    parts: &ClusterParts,
    join_addresses: JoinAddresses,
) -> (
    tokio::sync::watch::Receiver<bool>,
    tokio::sync::mpsc::Receiver<String>,
) {
    let config = &base.config;
    let ClusterParts {
        gossip,
        datacenters,
        ..
    } = parts;
    let wan_addresses = JoinAddresses::new(&config.join_wan, base.clock.clone());
    let (give_up, given_up) = tokio::sync::mpsc::channel(1);
    if let Some(pool) = datacenters.pool() {
        let pool = pool.clone();
        let join = config.join_wan.clone();
        tokio::spawn(async move {
            let joining = join::retry_join(pool, join, "WAN", &wan_addresses, true);
            // A failed WAN join is not fatal, because the local cluster does not depend on other datacenters.
            if let Err(cause) = joining.await {
                tracing::error!(reason = "gossip.wan_join", error = %cause, "this server has stopped trying to join other datacenters; run `weft join -wan` to retry");
            }
        });
    }
    let (set_joined, joined) = tokio::sync::watch::channel(false);
    tokio::spawn({
        let gossip = gossip.clone();
        let join = config.join.clone();
        let forms_alone = config.bootstrap == BootstrapSetting::SingleServer;
        let client_of = (!config.server).then(|| config.datacenter.clone());
        async move {
            match join::retry_join(
                gossip.clone(),
                join.clone(),
                "LAN",
                &join_addresses,
                forms_alone,
            )
            .await
            {
                Ok(()) => {
                    set_joined.send_replace(true);
                    if let Some(datacenter) = client_of {
                        join::rejoin_without_servers(&gossip, &join, &join_addresses, &datacenter)
                            .await;
                    }
                }
                Err(cause) => {
                    let _ = give_up.send(cause.to_string()).await;
                }
            }
        }
    });
    (joined, given_up)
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

async fn start_server(
    config: &RuntimeConfig,
    settings: ServerConfig,
    tls: &ConfiguredTls,
    sealing: &SealingKey,
    clock: Arc<dyn Clock>,
) -> anyhow::Result<Server> {
    let (key, public_key) = match &config.data_dir {
        Some(dir) => {
            let key = ServerKey::load_or_create(dir, sealing).context("the server's own key")?;
            let public_key = Bytes::copy_from_slice(key.public_key());
            (key, public_key)
        }
        // Without a data directory the key is ephemeral, so no public key is registered for this server.
        None => (
            ServerKey::ephemeral().context("the server's own key")?,
            Bytes::new(),
        ),
    };
    let recovery_key = crate::settings::sealing::recovery_key(config)?;
    let server = Server::start(settings, tls.rpc(), public_key, clock).await?;
    if let Some(key) = recovery_key {
        server.attach_recovery_key(key);
    }
    server.attach_ca(Arc::new(key), config.mesh_ca.as_ref())?;
    server.attach_acme(Arc::new(AuthorityTransport::default()));
    Ok(server)
}

/// Opens the audit log, if it is enabled.
fn open_audit_log(
    config: &RuntimeConfig,
    clock: &Arc<dyn Clock>,
) -> anyhow::Result<Option<Arc<AuditLog>>> {
    let Some(settings) = config.audit.clone().filter(|audit| audit.enabled) else {
        return Ok(None);
    };
    let log = AuditLog::open(settings, clock.clone()).context("audit")?;
    Ok(Some(Arc::new(log.with_node(&config.node.name))))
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
