//! The running agent: all components, started in order and stopped in reverse.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Context;
use arc_swap::ArcSwap;
use bytes::Bytes;
use parking_lot::Mutex;
use prometheus_client::registry::Registry;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio_util::sync::CancellationToken;
use weft_acl::AccessControl;
use weft_audit::AuditLog;
use weft_client::views::CatalogViews;
use weft_cluster::AuditSink;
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
use weft_xds::XdsDependencies;

use super::activation::ActivatedSockets;
use super::authority_transport::AuthorityTransport;
use super::cloud_join::JoinAddresses;
use super::datacenters::{DatacenterLinks, LinkDependencies};
use super::enrolment::{self, EnrolmentService};
use super::hostnames::DnsHostnameResolver;
use super::node::{self, DataDirLock};
use super::observation_reporter::{ObservationReporter, ReporterMetrics};
use super::own_facts::OwnFacts;
use super::replication::{PrimaryFollower, PrimaryServers};
use super::role::AgentRole;
use super::service_manager::ServiceManager;
use super::settings::acl::access_settings;
use super::settings::dns::{dns_listen, dns_options};
use super::settings::gossip::gossip_config;
use super::settings::http::{agent_info, http_config, http_limits, http_naming, http_rates};
use super::settings::local::{local_config, registration_tokens};
use super::settings::mesh::mesh_config;
use super::settings::sealing::{report_clear_text, sealing_key};
use super::settings::server::{rpc_max_conns, server_config};
use super::settings::views::views_config;
use super::tls::ConfiguredTls;
use super::watch::{WatchManager, WatchMetrics};
use super::{
    client_role, coordinate_reporter, envoy_ports, gossip_metrics, health_thread, join, leadership,
    logging, proxy_process, server_backend,
};
use crate::enrolment::server_certificate::{self, ServerCertificateRenewal};

/// Time for a leaving node's message to spread through the gossip pool.
const GOSSIP_LEAVE_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum time for all components to stop; the process ends then.
const STOP_LIMIT: Duration = Duration::from_secs(15);
/// Maximum time for the cluster to remove this server.
const LEAVE_LIMIT: Duration = Duration::from_secs(60);

/// The running agent's components.
pub(crate) struct RunningAgent {
    config: ArcSwap<RuntimeConfig>,
    role: AgentRole,
    access: AccessControl,
    audit: Option<Arc<AuditLog>>,
    gossip: Arc<Gossip>,
    datacenters: DatacenterLinks,
    /// This agent has left the gossip pool, so the end of the gossip task is expected.
    leaving: AtomicBool,
    local: LocalState,
    running: Mutex<Option<LocalStateTasks>>,
    /// Tasks that keep cached views and permissions up to date. They save them when they end.
    cache_tasks: Mutex<Vec<tokio::task::JoinHandle<()>>>,
    sealing: SealingKey,
    /// Task that keeps the proxies configured. It ends when their connections have ended, or soon after.
    mesh_task: Mutex<Option<tokio::task::JoinHandle<()>>>,
    mesh: NodeMesh,
    http: Mutex<Option<HttpServer>>,
    in_process_api: InProcessApi,
    dns: Vec<DnsServer>,
    /// Looks up names outside the cluster for terminating gateways.
    hostnames: HostnameLookup,
    watches: WatchManager,
    tls: ConfiguredTls,
    stop: CancellationToken,
    /// Receives the error if joining was given up; the process must end then.
    join_failed: tokio::sync::Mutex<tokio::sync::mpsc::Receiver<String>>,
    /// True once a retry_join address has answered, or when none is configured.
    joined: tokio::sync::watch::Receiver<bool>,
    _data_dir: DataDirLock,
}

impl RunningAgent {
    /// Starts the server or client role, gossip, local registrations, HTTP and DNS. `health`: runtime of
    /// [`health_thread`].
    ///
    /// Errors: which component failed, and the remedy.
    pub(crate) async fn start(
        config: RuntimeConfig,
        clock: Arc<dyn Clock>,
        control: Arc<dyn ProcessControl>,
        manager: &ServiceManager,
        mut sockets: ActivatedSockets,
        health: &tokio::runtime::Handle,
    ) -> anyhow::Result<Self> {
        let data_dir = node::lock_data_dir(config.data_dir.as_deref())?;
        let sealing = sealing_key(&config)?;
        let id = node::node_id(&config)?;
        server_certificate::renew_before_start(&config, clock.wall());
        let tls = ConfiguredTls::load(&config, &sealing, clock.clone())?;
        let seed = seed_of(&id, clock.as_ref());
        let registry = Arc::new(Mutex::new(Registry::default()));
        // Checked before the server contacts other Raft members: a copied data directory must not count as the original
        // server.
        weft_gossip::refuse_duplicate_id(
            &gossip_config(&config, &id, None, &sealing)?,
            &config.join.retry_join,
        )
        .await?;
        let audit = open_audit_log(&config, &clock)?;
        let join_addresses = JoinAddresses::new(&config.join, clock.clone());
        let wan_addresses = JoinAddresses::new(&config.join_wan, clock.clone());
        let role = if config.server {
            let mut settings = server_config(&config, &id, seed);
            settings.join = join_addresses.known();
            let server = start_server(&config, settings, &tls, &sealing, clock.clone()).await?;
            if let Some(audit) = &audit {
                server.attach_audit(audit.clone());
            }
            let office = EnrolmentService::new(&config, &tls, server.clone(), clock.clone());
            AgentRole::Server(server, Arc::new(office))
        } else {
            AgentRole::Client(client_role::create_client_role(
                &config,
                &id,
                &tls,
                seed,
                clock.clone(),
            ))
        };
        let gossip = gossip_config(&config, &id, role.raft_id().as_deref(), &sealing)?;
        let gossip = Arc::new(health_thread::start_gossip(health, gossip, clock.clone()).await?);
        role.attach_gossip(&gossip, &config.datacenter);
        let settings = local_config(&config, &tls, &sealing, &id, seed);
        let local = LocalState::open(settings, clock.clone())?;
        local
            .replace_files(config.services.clone(), config.node_checks.clone())
            .await
            .map_err(|causes| anyhow::anyhow!(join_errors_text(&causes)))?;
        let seams = role.backends(&config.node.name, config.acl.enabled, || {
            CatalogViews::open(
                views_config(&config, gossip.local().cluster(), seed),
                clock.clone(),
            )
        });
        let settings = access_settings(&config, &sealing);
        let access = AccessControl::open(settings, seams.tokens, clock.clone());
        let stop = CancellationToken::new();
        let stored_tokens = config
            .data_dir
            .as_ref()
            .filter(|_| !config.server)
            .map(|dir| SecretFile::new(dir.join("acl-cache"), &sealing));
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
        let running = local.start(seams.backend.clone(), registration_tokens(&access));
        let events = UserEvents::new(local.clone());
        tokio::spawn(coordinate_reporter::report_coordinates(
            gossip.clone(),
            seams.backend.clone(),
            config.node.name.clone(),
        ));
        tokio::spawn(server_backend::forward_user_events(
            gossip.clone(),
            events.clone(),
        ));

        let datacenters = DatacenterLinks::start(LinkDependencies {
            config: &config,
            node_id: &id,
            tls: &tls,
            role: &role,
            lan: gossip.clone(),
            local: local.clone(),
            health,
            sealing: &sealing,
            access: access.clone(),
            clock: clock.clone(),
            seed,
            stop: stop.clone(),
        })
        .await?;
        let dns_metrics = DnsMetrics::default();
        let watch_metrics = WatchMetrics::default();
        {
            let mut registry = registry.lock();
            role.register_metrics(&mut registry);
            access.register_metrics(&mut registry);
            join_addresses.register_metrics(&mut registry);
            if let Some(audit) = &audit {
                audit.register_metrics(&mut registry);
            }
            local.metrics().register(&mut registry, &local);
            dns_metrics.register(&mut registry);
            watch_metrics.register(&mut registry);
            if let Some(views) = &seams.views {
                views.register_metrics(&mut registry);
            }
            events.register(&mut registry);
            registry.register_collector(Box::new(tls.clone()));
            gossip_metrics::register(&mut registry, gossip.clone());
            if let Some(pool) = datacenters.pool() {
                gossip_metrics::register_wan(&mut registry, pool.clone());
            }
            datacenters.register_metrics(&mut registry);
            manager.register_metrics(&mut registry);
            sockets.register_metrics(&mut registry);
        }
        let listen = dns_listen(&config, &mut sockets);
        let recursors = dns_options(&config).recursors;
        let hostnames = HostnameLookup::new(recursors, dns_metrics.clone())?;
        let dns_deps = DnsDeps {
            view: seams.view,
            datacenters: Some(Arc::new(datacenters.remote.clone())),
            access: access.clone(),
            metrics: dns_metrics,
            clock: clock.clone(),
        };
        let dns = start_dns(listen, &config, &dns_deps, seed, &stop).await?;
        let leaves = LeafCertificates::open(
            LeafDeps {
                operator: seams.operator.clone(),
                relay: seams.relay.clone(),
                backend: seams.backend.clone(),
                views: seams.views.clone(),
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
                seed,
            },
            clock.clone(),
        );
        leaves.register_metrics(&mut registry.lock());
        report_clear_text(config.data_dir.as_deref(), &sealing, &mut registry.lock());
        tokio::spawn(leaves.clone().run(stop.clone()));
        let mesh = NodeMesh::new();
        mesh.register_metrics(&mut registry.lock());
        let meshing = tokio::spawn(mesh.clone().run(
            mesh_config(&config, seed, proxy_process::settings(&config)?),
            MeshDeps {
                local: local.clone(),
                leaf_certificates: leaves.clone(),
                backend: seams.backend.clone(),
                views: seams.views.clone(),
                datacenters: Some(datacenters.remote.clone()),
                hostnames: Arc::new(DnsHostnameResolver(hostnames.clone())),
                clock: clock.clone(),
            },
            stop.clone(),
        ));
        let envoys = XdsDependencies {
            mesh: mesh.clone(),
            local: local.clone(),
            access: access.clone(),
        };
        let server = role.server();
        envoy_ports::start(&config, &tls, server, envoys, &registry, stop.clone()).await?;
        let primary = PrimaryServers::of(&config, &datacenters.remote);
        let deps = HttpDependencies {
            primary: primary.clone().map(|servers| Arc::new(servers) as _),
            leaves,
            mesh: mesh.clone(),
            backend: seams.backend,
            relay: seams.relay,
            views: seams.views.clone(),
            operator: seams.operator,
            observer: seams.observer,
            peerings: seams.peerings,
            membership: Arc::new(server_backend::GossipMembership(gossip.clone())),
            wan: datacenters.membership(),
            datacenters: Some(datacenters.remote.clone()),
            local: Arc::new(local.clone()),
            events,
            control,
            access: access.clone(),
            audit: audit.clone().map(|log| log as Arc<dyn AuditSink>),
            login: LoginVerifier::new(clock.clone()),
            clock: clock.clone(),
            registry: registry.clone(),
            info: Arc::new(agent_info(&config, &id)),
        };
        let http = HttpServer::start(
            http_config(&config, &tls, &sockets, seed)?,
            deps,
            stop.clone(),
        )
        .await?;
        role.attach_api(http.in_process());
        let reporter = ObservationReporter {
            node_name: config.node.name.clone(),
            sink: seams.observations,
            mesh: mesh.clone(),
            facts: Arc::new(OwnFacts {
                api: http.in_process(),
                access: access.clone(),
            }),
            clock: clock.clone(),
            metrics: ReporterMetrics::default(),
        };
        reporter.metrics.register(&mut registry.lock());
        tokio::spawn(reporter.run(stop.clone()));
        if let (AgentRole::Server(server, _), Some(primary)) = (&role, primary) {
            let source = (primary, access.clone());
            let follower = PrimaryFollower::new(server.clone(), &config, source, clock.clone());
            follower.register_metrics(&mut registry.lock());
            tokio::spawn(follower.run(stop.clone()));
        }
        if let AgentRole::Server(server, _) = &role {
            tokio::spawn(leadership::log_leaders(server.clone(), stop.clone()));
            let node = config.node.name.clone();
            tokio::spawn(leadership::log_synced(server.clone(), node, stop.clone()));
        }
        if let AgentRole::Client(client) = &role {
            tokio::spawn(client.clone().run(stop.clone()));
            tokio::spawn(client_role::follow_cluster(
                gossip.clone(),
                local.clone(),
                access.clone(),
            ));
        }
        if let (Some(server), Some(file)) =
            (role.server(), server_certificate::renewed_file(&config))
        {
            let renewal = ServerCertificateRenewal {
                file,
                tls: tls.clone(),
                server: server.clone(),
                gossip: gossip.clone(),
                clock: clock.clone(),
            };
            tokio::spawn(renewal.run(stop.clone()));
        }
        if let Some(renewal) = enrolment::CertificateRenewal::new(
            &config,
            &sealing,
            &tls,
            (&gossip, &access),
            clock,
            seed,
        ) {
            renewal.register_metrics(&mut registry.lock());
            tokio::spawn(renewal.run(stop.clone()));
        }
        let viewing = seams.views.zip(role.client()).map(|(views, client)| {
            let streams = client_role::ViewStreams {
                client: client.clone(),
                access: access.clone(),
                local: local.clone(),
            };
            tokio::spawn(views.run(Arc::new(streams), stop.clone()))
        });
        let watches = WatchManager::new(http.in_process(), access.clone(), watch_metrics, seed);
        watches.replace(&config.watches);
        let (give_up, given_up) = tokio::sync::mpsc::channel(1);
        if let Some(pool) = datacenters.pool() {
            let (pool, join) = (pool.clone(), config.join_wan.clone());
            tokio::spawn(async move {
                let joining = join::retry_join(pool, join, "WAN", &wan_addresses, true);
                // The agent runs on: its own cluster needs no other one.
                if let Err(cause) = joining.await {
                    tracing::error!(reason = "gossip.wan_join", error = %cause, "this server joins no other datacenter any more; `weft join -wan` tries again");
                }
            });
        }
        let (set_joined, joined) = tokio::sync::watch::channel(false);
        tokio::spawn({
            let (gossip, join) = (gossip.clone(), config.join.clone());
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
                            join::rejoin_without_servers(
                                &gossip,
                                &join,
                                &join_addresses,
                                &datacenter,
                            )
                            .await;
                        }
                    }
                    Err(cause) => {
                        let _ = give_up.send(cause.to_string()).await;
                    }
                }
            }
        });
        Ok(Self {
            config: ArcSwap::from_pointee(config),
            role,
            access,
            audit,
            gossip,
            datacenters,
            leaving: AtomicBool::new(false),
            local,
            running: Mutex::new(Some(running)),
            cache_tasks: Mutex::new(viewing.into_iter().chain(storing).collect()),
            sealing,
            mesh_task: Mutex::new(Some(meshing)),
            mesh,
            in_process_api: http.in_process(),
            http: Mutex::new(Some(http)),
            dns,
            hostnames,
            watches,
            tls,
            stop,
            join_failed: tokio::sync::Mutex::new(given_up),
            joined,
            _data_dir: data_dir,
        })
    }

    /// The effective configuration.
    pub(crate) fn config(&self) -> Arc<RuntimeConfig> {
        self.config.load_full()
    }

    /// Resolves once an address to join has answered, or immediately if none is configured.
    pub(crate) async fn joined(&self) {
        if self
            .joined
            .clone()
            .wait_for(|joined| *joined)
            .await
            .is_err()
        {
            // Joining was given up, and the process is about to end.
            std::future::pending::<()>().await;
        }
    }

    /// One line about the agent's role and the gossip pool, for the service manager.
    pub(crate) fn summary(&self) -> String {
        let members = self.gossip.members();
        let (mut servers, mut alive) = (0, 0);
        for member in members.iter() {
            if member.status == weft_gossip::GossipMemberStatus::Alive {
                alive += 1;
                servers += usize::from(member.is_server());
            }
        }
        let datacenter = &self.config().datacenter;
        let standing = self.role.summary(&self.gossip, datacenter);
        let gone = members.len() - alive;
        format!("{standing}; {servers} servers and {alive} members alive, {gone} not")
    }

    /// Checks that the API answers a call from within this process. The call needs no token.
    pub(crate) async fn check_api(&self) -> Result<(), String> {
        let Ok(mut stream) = self.in_process_api.connect() else {
            // The connection limit was reached: the API is busy, so it works.
            return Ok(());
        };
        let call =
            b"GET /v1/agent/version HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
        let mut answer = Vec::new();
        let exchange = async {
            stream.write_all(call).await?;
            stream.read_to_end(&mut answer).await
        };
        exchange.await.map_err(|cause| cause.to_string())?;
        if answer.starts_with(b"HTTP/1.1 200") {
            return Ok(());
        }
        let line = answer.split(|byte| *byte == b'\r').next();
        Err(String::from_utf8_lossy(line.unwrap_or_default()).into_owned())
    }

    /// Resolves with the reason when the process must end.
    pub(crate) async fn fatal(&self) -> String {
        let mut given_up = self.join_failed.lock().await;
        tokio::select! {
            why = self.role.failed() => why,
            Some(why) = given_up.recv() => why,
            why = self.gossip_ended_early() => why,
        }
    }

    /// Resolves with the reason if the gossip task has ended although this agent is not leaving.
    async fn gossip_ended_early(&self) -> String {
        self.gossip.ended().await;
        if self.leaving.load(Ordering::SeqCst) {
            std::future::pending::<()>().await;
        }
        match self.gossip.take_fatal_error() {
            Some(fate) => format!("{}: {fate}", fate.reason()),
            None => "gossip.stopped: the gossip task ended; this is a defect of weft".into(),
        }
    }

    /// Applies a new configuration as far as a running agent can. Settings that need a restart are logged.
    pub(crate) async fn reload(&self, new: RuntimeConfig) -> Result<(), String> {
        let old = self.config();
        let mut changes = weft_config::config_changes(&old, &new);
        if old.network.https.is_empty() && !new.network.https.is_empty() {
            // The port may be configured already, but it has no certificate until the restart.
            changes.needs_restart.retain(|key| key != "ports.https");
            changes.needs_restart.push("ports.https".into());
        }
        let switched = self.tls.reload(&new, &self.sealing);
        changes
            .needs_restart
            .extend(switched.map_err(|cause| format!("{cause:#}"))?);
        // Before the registrations, which are written with these tokens.
        self.access.reload(&new.acl.tokens);
        self.local
            .replace_files(new.services.clone(), new.node_checks.clone())
            .await
            .map_err(|causes| join_errors_text(&causes))?;
        let mut record = self.local.node();
        record.meta = node::record(&new, &record.id).meta;
        self.local.set_node(record);
        logging::set_level(&new.log);
        for dns in &self.dns {
            dns.reload(dns_options(&new));
        }
        self.hostnames.set_recursors(dns_options(&new).recursors);
        self.watches.replace(&new.watches);
        self.in_process_api
            .set_limits(http_limits(&new), http_rates(&new));
        self.in_process_api.set_naming(http_naming(&new));
        self.role.set_rpc_max_conns(rpc_max_conns(&new));
        if !changes.needs_restart.is_empty() {
            tracing::warn!(keys = ?changes.needs_restart, "these settings changed but need a restart");
        }
        self.config.store(Arc::new(new));
        Ok(())
    }

    /// Leaves the cluster permanently: first the Raft membership, then the gossip pool.
    pub(crate) async fn leave(&self) -> Result<(), String> {
        self.leaving.store(true, Ordering::SeqCst);
        // A client agent's registrations are removed with its node: anti-entropy must not restore them.
        let running = match &self.role {
            AgentRole::Client(_) => self.running.lock().take(),
            AgentRole::Server(..) => None,
        };
        if let Some(running) = running {
            within_limit(STOP_LIMIT, "ending checks", running.stop()).await;
        }
        let leaving = within_limit(LEAVE_LIMIT, "leaving", self.role.leave()).await;
        let left = leaving.unwrap_or_else(|| Err(format!("no answer within {LEAVE_LIMIT:?}")));
        tokio::join!(
            self.gossip.leave(GOSSIP_LEAVE_TIMEOUT),
            self.datacenters.leave(GOSSIP_LEAVE_TIMEOUT),
        );
        left
    }

    /// Stops the proxies together with this agent, which will not come back to them.
    pub(crate) fn end_proxies(&self) {
        self.mesh.leave();
    }

    /// Stops all components within [`STOP_LIMIT`]. Durable data is on disk already. Returns whether all have stopped.
    pub(crate) async fn stop(&self) -> bool {
        within_limit(STOP_LIMIT, "stopping", self.stop_all())
            .await
            .is_some()
    }

    async fn stop_all(&self) {
        self.watches.stop().await;
        self.stop.cancel();
        let http = self.http.lock().take();
        if let Some(http) = http {
            let _ = tokio::time::timeout(Duration::from_secs(2), http.stopped()).await;
        }
        let running = self.running.lock().take();
        if let Some(running) = running {
            let _ = tokio::time::timeout(Duration::from_secs(2), running.stop()).await;
        }
        let meshing = self.mesh_task.lock().take();
        if let Some(meshing) = meshing {
            let _ = tokio::time::timeout(Duration::from_secs(6), meshing).await;
        }
        let saving = futures::future::join_all(std::mem::take(&mut *self.cache_tasks.lock()));
        let _ = tokio::time::timeout(Duration::from_secs(5), saving).await;
        self.role.shutdown().await;
        self.gossip.shutdown().await;
        self.datacenters.shutdown().await;
        if let Some(audit) = &self.audit {
            audit.close();
        }
    }
}

/// Returns the result of `work`. If it takes too long, logs an error and returns `None`.
async fn within_limit<T>(limit: Duration, what: &str, work: impl Future<Output = T>) -> Option<T> {
    let done = tokio::time::timeout(limit, work).await.ok();
    if done.is_none() {
        tracing::error!(reason = "process.stop_limit", limit = ?limit, "{what} takes too long; continuing without it");
    }
    done
}

/// Joins all errors into one message, so that the user can fix them together.
fn join_errors_text(causes: &[weft_local::LocalError]) -> String {
    causes
        .iter()
        .map(ToString::to_string)
        .collect::<Vec<_>>()
        .join("; ")
}

/// A seed that differs by node and start. Not for cryptographic use.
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
        // Without a data directory, the key is lost with the process, so nothing is bound to it.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn what_never_ends_is_given_up() {
        let limit = Duration::from_millis(5);
        let never = within_limit(limit, "waiting", std::future::pending::<()>()).await;
        assert_eq!(never, None);
        assert_eq!(within_limit(limit, "counting", async { 3 }).await, Some(3));
    }
}
