//! Starts and stops the parts of a client agent that a sidecar needs: checks, views, DNS, certificates and the proxy.
//!
//! None of these parts has a data directory.

use std::net::IpAddr;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use prometheus_client::registry::Registry;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use weft_acl::{AccessControl, AccessSettings};
use weft_catalog::acl::AclDefaults;
use weft_catalog::intention::DefaultPolicy;
use weft_client::views::{CatalogViews, ViewsConfig};
use weft_config::definition::{RegistrationSource, ServiceDefinition};
use weft_config::runtime::DnsConfig;
use weft_config::{AclDownPolicy, AclTokensConfig};
use weft_containers::ContainerStatuses;
use weft_dns::{DnsDeps, DnsMetrics, DnsOptions, DnsServer, HostnameLookup};
use weft_identity::Secret;
use weft_local::{LocalConfig, LocalState, LocalStateTasks, RegisterOptions};
use weft_mesh::leaf_certificates::{LeafCertificates, LeafDeps};
use weft_mesh::{MeshConfig, MeshDeps, NodeMesh};
use weft_proto::clock::Clock;
use weft_proto::v1;
use weft_server::sidecar_protocol::ClusterPolicies;

use super::servers::{ServerLink, any_address};
use super::settings::SidecarSettings;
use crate::diagnosis::observation_reporter::{ObservationReporter, ReporterMetrics};
use crate::diagnosis::probes::NodeProber;
use crate::diagnosis::traffic_recorder::TrafficRecorder;
use crate::hostnames::DnsHostnameResolver;
use crate::role::client_role::{ClientBackend, ClientObservations, ViewStreams};
use crate::settings::dns::response_options;
use crate::settings::local::registration_tokens;

const ALT_DOMAIN: &str = "weft";
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum time to wait for the catalog during a drain. Callers cannot learn of the drain while the servers are down.
const DRAIN_SYNC_TIMEOUT: Duration = Duration::from_secs(3);
const DRAIN_REASON: &str = "the sidecar is stopping";
const DENIAL_MESSAGE: &str = "the sidecar's token may not read an upstream or a DNS name; for a service in another \
    namespace, add the templated policy builtin/namespace-read for that namespace to the token or to its binding rule";

/// The values that the components of a sidecar are built from.
pub(super) struct SidecarBase<'a> {
    pub(super) settings: &'a SidecarSettings,
    pub(super) link: &'a ServerLink,
    pub(super) node: &'a v1::Node,
    pub(super) address: IpAddr,
    pub(super) policies: ClusterPolicies,
    pub(super) clock: &'a Arc<dyn Clock>,
    pub(super) seed: u64,
}

/// The running components of a sidecar.
pub(super) struct SidecarComponents {
    pub(super) local: LocalState,
    pub(super) access: AccessControl,
    pub(super) mesh: NodeMesh,
    pub(super) proxy_id: String,
    /// ID of the service instance, or `None` if the application only makes calls.
    instance_id: Option<String>,
    upstreams: usize,
    local_tasks: LocalStateTasks,
    mesh_task: JoinHandle<()>,
    stop: CancellationToken,
    _dns: Option<DnsServer>,
}

impl SidecarComponents {
    /// Starts the components and registers `definition`. Their metrics are added to `registry`.
    pub(super) async fn start(
        base: &SidecarBase<'_>,
        definition: ServiceDefinition,
        registry: &parking_lot::Mutex<Registry>,
    ) -> anyhow::Result<Self> {
        let stop = CancellationToken::new();
        let client = &base.link.client;
        let backend = base.backend();
        let access = base.access(&backend);
        let local = base.local_state()?;
        let dns_metrics = DnsMetrics::default();
        let hostnames = HostnameLookup::new(base.dns_options().recursors, dns_metrics.clone())?;
        let dns = base
            .start_dns(&backend, &access, &dns_metrics, &stop)
            .await?;
        let id = definition.service.id.clone();
        let proxy_id = definition
            .sidecar
            .as_ref()
            .map(|proxy| proxy.service.id.clone());
        let options = RegisterOptions {
            replace_existing_checks: true,
            source: RegistrationSource::Api,
        };
        local.register_service(definition, options).await?;
        let local_tasks = local.start(backend.clone(), registration_tokens(&access));
        let streams = Arc::new(ViewStreams {
            client: client.clone(),
            access: access.clone(),
            local: local.clone(),
        });
        tokio::spawn(backend.views.clone().run(streams, stop.clone()));
        tokio::spawn(client.clone().run(stop.clone()));
        let leaves = base.leaves(&backend, &local, &access);
        tokio::spawn(leaves.clone().run(stop.clone()));
        let mesh = NodeMesh::new();
        let reporter = base.reporter(&backend, &mesh, &access);
        {
            let mut registry = registry.lock();
            client.register_metrics(&mut registry);
            backend.views.register_metrics(&mut registry);
            local.metrics().register(&mut registry, &local);
            dns_metrics.register(&mut registry);
            leaves.register_metrics(&mut registry);
            mesh.register_metrics(&mut registry);
        }
        let deps = MeshDeps {
            local: local.clone(),
            leaf_certificates: leaves,
            views: Some(backend.views.clone()),
            backend,
            datacenters: None,
            hostnames: Arc::new(DnsHostnameResolver(hostnames)),
            clock: base.clock.clone(),
        };
        let mesh_task = tokio::spawn(mesh.clone().run(base.mesh_config(), deps, stop.clone()));
        tokio::spawn(reporter.run(stop.clone()));
        Ok(Self {
            local,
            access,
            mesh,
            instance_id: proxy_id.is_some().then(|| id.clone()),
            proxy_id: proxy_id.unwrap_or(id),
            upstreams: base.settings.service.upstreams.len(),
            local_tasks,
            mesh_task,
            stop,
            _dns: dns,
        })
    }

    /// Returns the reason that the proxy does not serve yet, or `None` if it serves.
    pub(super) fn why_not_ready(&self) -> Option<String> {
        let proxies = self.mesh.status();
        let Some(proxy) = proxies.first() else {
            return Some("the proxy has no configuration yet".to_owned());
        };
        let has_problem = |reason| proxy.problems.iter().any(|one| one.reason == reason);
        let missing = if proxy.leaf_serial.is_empty() || has_problem("proxy.roots_unknown") {
            "its certificates"
        } else if has_problem("proxy.listen")
            || proxy.applied_index == 0
            || proxy.upstreams.len() < self.upstreams
        {
            "its listeners"
        } else if self.instance_id.is_some() && proxy.intentions_index.is_none() {
            "its intentions"
        } else if !self.local.is_in_sync(&self.proxy_id) {
            "its registration"
        } else {
            return None;
        };
        let details = proxy.problems.iter();
        let details = details.map(|problem| format!("; {} ({})", problem.detail, problem.reason));
        Some(format!(
            "the proxy lacks {missing}{}",
            String::from_iter(details)
        ))
    }

    /// Takes the instance out of load balancing, and waits until its inbound requests have finished. The upstreams
    /// keep working meanwhile, because the application needs them for these requests.
    pub(super) async fn drain(&self, settings: &SidecarSettings) {
        let Some(id) = &self.instance_id else {
            return tokio::time::sleep(settings.drain_delay).await;
        };
        for id in [&self.proxy_id, id] {
            // This cannot fail, because the service exists and is not saved.
            let _ = self
                .local
                .enable_service_maintenance(id, DRAIN_REASON)
                .await;
        }
        let synced = async {
            while !self.local.is_in_sync(&self.proxy_id) {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        let _ = tokio::time::timeout(DRAIN_SYNC_TIMEOUT, synced).await;
        tokio::time::sleep(settings.drain_delay).await;
        let finished = async {
            while self
                .mesh
                .open_inbound(&self.proxy_id)
                .await
                .is_some_and(|open| open > 0)
            {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        if tokio::time::timeout(settings.drain_timeout, finished)
            .await
            .is_err()
        {
            tracing::warn!(reason = "sidecar.drain_timeout", limit = ?settings.drain_timeout, "requests or connections are still open; stopping anyway");
        }
    }

    /// Stops all components, and runs `release` while the proxy closes its connections.
    pub(super) async fn stop(self, release: impl Future<Output = ()>) {
        drop(self.local_tasks);
        self.stop.cancel();
        // A panic of the task has already been logged.
        let (_, ()) = tokio::join!(self.mesh_task, release);
    }
}

impl SidecarBase<'_> {
    fn backend(&self) -> Arc<ClientBackend> {
        let config = ViewsConfig {
            node_name: self.node.name.clone(),
            datacenter: self.node.datacenter.clone(),
            seed: self.seed,
            denial_message: Some(DENIAL_MESSAGE),
            ..ViewsConfig::default()
        };
        Arc::new(ClientBackend {
            client: self.link.client.clone(),
            node: self.node.name.clone(),
            views: CatalogViews::open(config, self.clock.clone()),
            acl_enabled: !self.policies.are_acls_disabled,
        })
    }

    fn access(&self, backend: &Arc<ClientBackend>) -> AccessControl {
        let settings = AccessSettings {
            enabled: !self.policies.are_acls_disabled,
            defaults: AclDefaults {
                allow: self.policies.acls_allow_by_default,
                key_list_policy: false,
            },
            down_policy: AclDownPolicy::AsyncCache,
            ttl: Duration::from_secs(30),
            tokens: AclTokensConfig {
                default: Some(Secret::new(self.link.client.agent_token().to_string())),
                ..AclTokensConfig::default()
            },
            tokens_file: None,
            datacenter: self.node.datacenter.clone(),
            node_name: self.node.name.clone(),
        };
        AccessControl::open(settings, backend.clone(), self.clock.clone())
    }

    fn local_state(&self) -> anyhow::Result<LocalState> {
        let config = LocalConfig {
            bind: any_address(self.address),
            seed: self.seed,
            ..LocalConfig::in_memory(self.node.clone())
        };
        Ok(LocalState::open(config, self.clock.clone())?)
    }

    async fn start_dns(
        &self,
        backend: &ClientBackend,
        access: &AccessControl,
        metrics: &DnsMetrics,
        stop: &CancellationToken,
    ) -> anyhow::Result<Option<DnsServer>> {
        let Some(address) = self.settings.dns else {
            return Ok(None);
        };
        let deps = DnsDeps {
            view: Arc::new(backend.views.clone()),
            datacenters: None,
            access: access.clone(),
            metrics: metrics.clone(),
            clock: self.clock.clone(),
        };
        let server = DnsServer::start(address, self.dns_options(), deps, self.seed, stop.clone());
        Ok(Some(server.await.context("WEFT_SIDECAR_DNS_ADDRESS")?))
    }

    /// Returns the default DNS settings of an agent.
    fn dns_options(&self) -> DnsOptions {
        let dns = DnsConfig {
            recursors: self.settings.recursors.clone(),
            ..DnsConfig::default()
        };
        let domain = &self.settings.domain;
        DnsOptions {
            alt_domain: (domain != ALT_DOMAIN).then(|| ALT_DOMAIN.to_owned()),
            ..response_options(&dns, domain, &self.node.datacenter, &self.node.name)
        }
    }

    fn leaves(
        &self,
        backend: &Arc<ClientBackend>,
        local: &LocalState,
        access: &AccessControl,
    ) -> LeafCertificates {
        let deps = LeafDeps {
            operator: backend.clone(),
            relay: Some(Arc::new(self.link.client.clone())),
            backend: backend.clone(),
            views: Some(backend.views.clone()),
            local: local.clone(),
            access: access.clone(),
            node_name: self.node.name.clone(),
            dns_domains: vec![self.settings.domain.clone()],
            dir: None,
            seed: self.seed,
        };
        LeafCertificates::open(deps, self.clock.clone())
    }

    fn mesh_config(&self) -> MeshConfig {
        MeshConfig {
            node_name: self.node.name.clone(),
            datacenter: self.node.datacenter.clone(),
            bind: any_address(self.address),
            default_policy: if self.policies.intentions_allow_by_default {
                DefaultPolicy::Allow
            } else {
                DefaultPolicy::Deny
            },
            agent_ports: self.settings.status.iter().map(|at| at.port()).collect(),
            dns: None,
            domain: self.settings.domain.clone(),
            builtin_proxy: true,
            seed: self.seed,
            threads: Some(NonZeroUsize::MIN),
            process: None,
            previous_process: None,
        }
    }

    fn reporter(
        &self,
        backend: &ClientBackend,
        mesh: &NodeMesh,
        access: &AccessControl,
    ) -> ObservationReporter {
        let mut sink = ClientObservations::new(self.link.client.clone(), backend.views.clone());
        let link = self.link.clone();
        sink.listed_name = Some(Box::new(move |name| link.listed_name(name)));
        ObservationReporter {
            node_name: self.node.name.clone(),
            sink: Arc::new(sink),
            mesh: mesh.clone(),
            facts: None,
            containers: ContainerStatuses::default(),
            prober: NodeProber {
                mesh: mesh.clone(),
                access: access.clone(),
                dns: self.settings.dns,
                own_dns_name: format!("{}.node.{}", self.node.name, self.settings.domain),
            },
            history: TrafficRecorder::new(mesh.clone(), self.clock.clone(), None),
            clock: self.clock.clone(),
            metrics: ReporterMetrics::default(),
        }
    }
}
