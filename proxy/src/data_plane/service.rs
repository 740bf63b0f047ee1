//! Builds the running configuration of one service from its plan.
//!
//! Parts that are unchanged since the previous plan are reused, so that their connections and counters are preserved.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use rustls::ClientConfig;
use rustls_pki_types::ServerName;
use weft_catalog::intention::requests::RequestRules;
use weft_identity::ca::SpiffeId;

use super::gateway::{GatewayBuilder, GatewayState};
use super::trust::called_peers;
use super::{DataPlane, SnapshotFault, gateway};
use crate::balance::EndpointBalancer;
use crate::config::{
    CaptureListener, CapturedContainer, ConcurrencyLimit, GatewayBackend, GatewayPort,
    InboundListener, MeshService, OutboundListener, UpstreamBranch, UpstreamTarget,
};
use crate::filter::authorize::RequestAuthorizer;
use crate::filter::rate::RequestRateLimit;
use crate::jwt::RequestTokenVerifier;
use crate::observe::access_log::AccessLog;
use crate::observe::trace::RequestTracer;
use crate::plan::{
    BackendPlan, BranchPlan, ContainerPlan, InboundPlan, LeafPlan, ServicePlan, TargetPlan,
    UpstreamPlan,
};
use crate::tls::{PreparedLeaf, ProxyTls, PublicTls, ServiceIdentity};
use crate::wire::PORT_BYTES_MAX;

/// A running service, with the plan it was made from.
pub(super) struct AppliedService {
    pub(super) plan: Arc<ServicePlan>,
    prepared_identity: PreparedIdentity,
    pub(super) service: Arc<MeshService>,
    pub(super) inbound_open: ConcurrencyLimit,
    gates: HashMap<Arc<str>, ConcurrencyLimit>,
    pub(super) gateway: Arc<GatewayState>,
}

/// Cache key for a client TLS config: the peered cluster (`None` for the local cluster), the accepted SPIFFE IDs, and
/// the server name. The server name is included because a terminating gateway serves all subsets on one address and
/// distinguishes them by SNI.
type CalledIdentities = (Option<Arc<str>>, Vec<SpiffeId>, String);

/// A leaf certificate together with the TLS settings built for a specific set of roots.
#[derive(Clone)]
struct PreparedIdentity {
    round: u64,
    leaf: PreparedLeaf,
    identity: Arc<ServiceIdentity>,
    /// Client TLS configs, keyed by destination. Tunnels are reused as long as their config is unchanged.
    clients: BTreeMap<CalledIdentities, Arc<ClientConfig>>,
}

impl DataPlane {
    pub(super) fn serve(
        &mut self,
        plan: &Arc<ServicePlan>,
        before: Option<&AppliedService>,
    ) -> Result<AppliedService, SnapshotFault> {
        let mut prepared_identity = self.prepare_identity(plan, before)?;
        let is_same_identity = before.is_some_and(|kept| {
            Arc::ptr_eq(
                &kept.prepared_identity.identity,
                &prepared_identity.identity,
            )
        });
        if let Some(kept) = before.filter(|kept| is_same_identity && kept.plan == *plan) {
            return Ok(kept.share());
        }
        let inbound_open = before.map_or_else(
            || ConcurrencyLimit::new(0),
            |kept| kept.inbound_open.clone(),
        );
        let inbound = match &plan.inbound {
            None => None,
            Some(wanted) => {
                let same = before.filter(|kept| kept.plan.inbound.as_ref() == Some(wanted));
                Some(match same.and_then(|kept| kept.service.inbound.clone()) {
                    Some(same) => same,
                    None => Arc::new(InboundListener {
                        external: self.external(plan, wanted, before)?,
                        ..build_inbound_listener(wanted, &inbound_open)
                    }),
                })
            }
        };
        // `kept.service.outbounds` has the same order as `kept.plan.upstreams`.
        let running = before.filter(|_| is_same_identity).into_iter();
        let running =
            running.flat_map(|kept| kept.plan.upstreams.iter().zip(&kept.service.outbounds));
        let running: HashMap<_, _> = running.map(|pair| (&pair.0.name, pair)).collect();
        let mut gates = HashMap::new();
        let mut outbounds = Vec::new();
        for wanted in &plan.upstreams {
            let gate = before
                .and_then(|kept| kept.gates.get(&wanted.name))
                .cloned();
            let gate = ConcurrencyLimit {
                max: wanted.max_connections,
                ..gate.unwrap_or_else(|| ConcurrencyLimit::new(0))
            };
            gates.insert(wanted.name.clone(), gate.clone());
            let known = before.map(|kept| &kept.gates);
            let of_services = gateway::service_gates(wanted, known);
            gates.extend(of_services.clone());
            let was = running.get(&wanted.name);
            outbounds.push(match was.filter(|(plan, _)| *plan == wanted) {
                Some((_, outbound)) => Arc::clone(outbound),
                None => {
                    let before = was.map_or(&[][..], |(_, outbound)| &outbound.branches);
                    Arc::new(self.outbound(
                        plan,
                        wanted,
                        &mut prepared_identity,
                        gate,
                        of_services,
                        before,
                    )?)
                }
            });
        }
        let (gateway_ports, gateway) = self.gateway(plan, &outbounds, before)?;
        let service = MeshService {
            id: plan.id.as_str().into(),
            name: plan.name.clone(),
            identity: prepared_identity.identity.clone(),
            inbound,
            outbounds,
            captured: plan.captured.map(|bind| CaptureListener {
                bind,
                address_requests: self.outbox.clone(),
                outside_calls: self.outside_calls.clone(),
                container: plan
                    .container
                    .as_ref()
                    .map(|container| captured_container(container, before)),
            }),
            gateway_ports,
            gateway_rates: match before.filter(|kept| kept.plan.gateway_rates == plan.gateway_rates)
            {
                Some(kept) => kept.service.gateway_rates.clone(),
                None => plan
                    .gateway_rates
                    .iter()
                    .map(RequestRateLimit::new)
                    .collect(),
            },
            exposed: plan.exposed.clone(),
            log: plan
                .log
                .as_ref()
                .map(|log| Arc::new(AccessLog::new(log, self.outbox.clone()))),
            outage_timeout: plan.outage_timeout,
            tracer: plan.tracing.as_ref().map(|tracing| {
                Arc::new(RequestTracer::new(tracing, &plan.name, self.outbox.clone()))
            }),
        };
        Ok(AppliedService {
            plan: plan.clone(),
            prepared_identity,
            service: Arc::new(service),
            inbound_open,
            gates,
            gateway: Arc::new(gateway),
        })
    }

    /// Builds the ports of a gateway. Returns an empty list if the service is not a gateway.
    fn gateway(
        &mut self,
        plan: &ServicePlan,
        outbounds: &[Arc<OutboundListener>],
        before: Option<&AppliedService>,
    ) -> Result<(Vec<Arc<GatewayPort>>, GatewayState), SnapshotFault> {
        if plan.gateway_ports.is_empty() {
            return Ok(Default::default());
        }
        let tls = match self.public_tls.take() {
            Some(tls) => tls,
            None => {
                PublicTls::new().map_err(|why| SnapshotFault::of(&plan.id, "gateway.tls", &why))?
            }
        };
        let tls = self.public_tls.insert(tls);
        let before = before.map(|kept| &*kept.gateway);
        Ok(GatewayBuilder::new(plan, tls, outbounds, before).build())
    }

    /// Builds the service's TLS identity from its leaf certificate and the current roots. Reuses the previous identity
    /// if both are unchanged.
    ///
    /// Root changes in peered clusters that the service does not call are ignored, because inbound callers are verified
    /// again after the handshake.
    fn prepare_identity(
        &mut self,
        plan: &ServicePlan,
        before: Option<&AppliedService>,
    ) -> Result<PreparedIdentity, SnapshotFault> {
        let missing = |reason, what: &str| SnapshotFault::of(&plan.id, reason, &what);
        let trusted = self.trusted.as_ref();
        let trusted = trusted
            .ok_or_else(|| missing("proxy.roots_unknown", "the CA roots are not known yet"))?;
        let leaf = plan.leaf.as_ref();
        let leaf = leaf.ok_or_else(|| {
            missing(
                "proxy.leaf_unknown",
                "the service has no leaf certificate yet",
            )
        })?;
        let changed = trusted.last_change(called_peers(plan));
        let same = before.filter(|kept| {
            kept.prepared_identity.round >= changed && kept.plan.leaf.as_ref() == Some(leaf)
        });
        if let Some(kept) = same {
            return Ok(kept.prepared_identity.clone());
        }
        let bad = |error: rustls::Error| SnapshotFault::of(&plan.id, "proxy.leaf", &error);
        let ready = ready(&trusted.tls, leaf).map_err(bad)?;
        self.generation += 1;
        let identity = trusted.tls.identity(&ready, self.generation).map_err(bad)?;
        Ok(PreparedIdentity {
            round: trusted.round,
            leaf: ready,
            identity: Arc::new(identity),
            clients: BTreeMap::new(),
        })
    }

    fn outbound(
        &mut self,
        service: &ServicePlan,
        plan: &UpstreamPlan,
        prepared_identity: &mut PreparedIdentity,
        gate: ConcurrencyLimit,
        of_services: HashMap<Arc<str>, ConcurrencyLimit>,
        before: &[UpstreamBranch],
    ) -> Result<OutboundListener, SnapshotFault> {
        let branches = plan.branches.iter();
        let branches = branches.enumerate().map(|(at, branch)| {
            let before = before.get(at).map_or(&[][..], |was| &was.targets);
            let key = gateway::service_gate_key(plan, branch);
            Ok::<_, SnapshotFault>(UpstreamBranch {
                gate: key.and_then(|key| of_services.get(&key).cloned()),
                ..self.branch(service, branch, prepared_identity, before)?
            })
        });
        Ok(OutboundListener {
            name: plan.name.clone(),
            destination: plan.service(),
            bind: plan.bind.clone(),
            branches: branches.collect::<Result<_, _>>()?,
            routes: plan
                .routes
                .iter()
                .map(|route| self.rates.route(&service.id, route))
                .collect(),
            branch_pairs: gateway::branch_pairs(service, plan),
            idle_timeout: plan.idle_timeout,
            gate,
            pending: ConcurrencyLimit::new(plan.max_pending),
            retrying: ConcurrencyLimit::new(0),
            http: plan.http,
        })
    }

    fn branch(
        &mut self,
        service: &ServicePlan,
        plan: &BranchPlan,
        prepared_identity: &mut PreparedIdentity,
        before: &[UpstreamTarget],
    ) -> Result<UpstreamBranch, SnapshotFault> {
        let targets = plan.targets.iter().enumerate().map(|(at, target)| {
            let target = self.target(service, target, prepared_identity, before.get(at))?;
            Ok::<_, SnapshotFault>(UpstreamTarget {
                balancer: target.balancer.with_slow_start(plan.slow_start),
                ..target
            })
        });
        Ok(UpstreamBranch {
            targets: targets.collect::<Result<_, _>>()?,
            connect_timeout: plan.connect_timeout,
            hash: plan.hash.clone(),
            gate: None,
            pending: match plan.limits.max_pending {
                0 => None,
                max => Some(ConcurrencyLimit::new(max)),
            },
        })
    }

    fn target(
        &mut self,
        service: &ServicePlan,
        plan: &TargetPlan,
        prepared_identity: &mut PreparedIdentity,
        before: Option<&UpstreamTarget>,
    ) -> Result<UpstreamTarget, SnapshotFault> {
        if let Some(port) = plan.port.as_ref()
            && port.len() > PORT_BYTES_MAX
        {
            let what = format!(
                "{}: name of the port is longer than {PORT_BYTES_MAX} bytes",
                plan.service
            );
            return Err(SnapshotFault::of(&service.id, "proxy.no_port", &what));
        }
        let server_name = ServerName::try_from(plan.server_name.clone());
        let server_name =
            server_name.map_err(|why| SnapshotFault::of(&service.id, "proxy.server_name", &why))?;
        let accepted = (
            plan.peer.clone(),
            plan.expected.clone(),
            plan.server_name.clone(),
        );
        let client = match prepared_identity.clients.get(&accepted) {
            Some(client) => client.clone(),
            None => {
                let tls = self.trusted.as_ref().map(|trusted| &trusted.tls);
                let tls = tls.ok_or_else(|| {
                    SnapshotFault::of(
                        &service.id,
                        "proxy.roots_unknown",
                        &"the CA roots are not known yet",
                    )
                })?;
                let (peer, expected, _) = accepted.clone();
                let client = tls.client_of(&prepared_identity.leaf, expected, peer);
                let client =
                    client.map_err(|why| SnapshotFault::of(&service.id, "proxy.leaf", &why))?;
                prepared_identity.clients.insert(accepted, client.clone());
                client
            }
        };
        let before = before.filter(|was| {
            was.server_name == server_name && was.port.as_deref() == plan.port.as_deref()
        });
        let endpoints = self
            .endpoints
            .endpoints(plan, before.map_or(&[], |was| was.balancer.endpoints()));
        let mut target = UpstreamTarget {
            service: plan.service.clone(),
            port: plan.port.as_deref().map(Arc::from),
            server_name,
            client,
            balancer: EndpointBalancer::new(endpoints, plan.policy, plan.outlier),
            is_outside_mesh: plan.is_outside_mesh,
            peer: plan.peer.clone(),
            backend: None,
        };
        if let Some(backend) = &plan.backend {
            self.set_backend(&mut target, backend, before)
                .map_err(|why| {
                    let detail = format!("TLS to {}: {why}", plan.service);
                    SnapshotFault::of(&service.id, "egress.tls", &detail)
                })?;
        }
        Ok(target)
    }

    /// Configures `target` as a gateway's backend. `before` is the same target in the previous configuration.
    fn set_backend(
        &mut self,
        target: &mut UpstreamTarget,
        plan: &Arc<BackendPlan>,
        before: Option<&UpstreamTarget>,
    ) -> Result<(), rustls::Error> {
        let is_same =
            |was: &&UpstreamTarget| was.backend.as_ref().is_some_and(|own| own.plan == *plan);
        if let Some(same) = before.filter(is_same) {
            target.client = same.client.clone();
            target.backend.clone_from(&same.backend);
            return Ok(());
        }
        let backend = GatewayBackend::new(plan, &mut self.external_authorities)?;
        target.backend = Some(Arc::new(backend));
        // The client configuration identifies pooled connections, so a copy keeps connections that were verified with
        // other settings from being reused. Without ALPN, the destination's proxy forwards the bytes unchanged.
        let mut client = ClientConfig::clone(&target.client);
        client.alpn_protocols.clear();
        target.client = Arc::new(client);
        Ok(())
    }
}

impl AppliedService {
    pub(super) fn share(&self) -> Self {
        Self {
            plan: self.plan.clone(),
            prepared_identity: self.prepared_identity.clone(),
            service: self.service.clone(),
            inbound_open: self.inbound_open.clone(),
            gates: self.gates.clone(),
            gateway: self.gateway.clone(),
        }
    }
}

/// Builds the runtime state of a container. If the network namespace is unchanged, reuses its handle so that spare
/// sockets are preserved.
fn captured_container(
    plan: &ContainerPlan,
    before: Option<&AppliedService>,
) -> Arc<CapturedContainer> {
    let same = before
        .and_then(|kept| kept.service.container())
        .filter(|was| was.plan.namespace == plan.namespace && was.plan.helper == plan.helper);
    let new = || {
        Arc::new(weft_capture::NetworkNamespace::new(
            plan.helper.clone(),
            plan.namespace.clone(),
        ))
    };
    Arc::new(CapturedContainer {
        plan: plan.clone(),
        namespace: same.map_or_else(new, |was| was.namespace.clone()),
        early_connections: same
            .map(|was| was.early_connections.clone())
            .unwrap_or_default(),
    })
}

pub(super) fn ready(tls: &ProxyTls, leaf: &LeafPlan) -> Result<PreparedLeaf, rustls::Error> {
    tls.leaf(leaf.spiffe.clone(), &leaf.chain, leaf.key.reveal())
}

fn build_inbound_listener(plan: &InboundPlan, open: &ConcurrencyLimit) -> InboundListener {
    InboundListener {
        bind: plan.bind,
        application: plan.application.clone(),
        ports: plan.ports.clone(),
        connect_timeout: plan.connect_timeout,
        handshake_timeout: plan.handshake_timeout,
        idle_timeout: plan.idle_timeout,
        gate: ConcurrencyLimit {
            max: plan.max_connections,
            open: open.open.clone(),
        },
        intentions: plan.intentions.clone(),
        // Build request rules even for non-HTTP services, because a caller on this node may pass in HTTP requests
        // regardless of this service's protocol.
        rules: RequestRules::new(plan.intentions.entries()),
        http: plan.http,
        rates: plan.rates.iter().map(RequestRateLimit::new).collect(),
        plaintext: plan.plaintext,
        tokens: RequestTokenVerifier::new(&plan.jwt_providers),
        external: None,
        peers: plan.peers.clone(),
        authorizers: plan
            .authorizers
            .iter()
            .map(RequestAuthorizer::new)
            .collect(),
    }
}
