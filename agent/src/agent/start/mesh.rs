//! Starts the service mesh components: leaf certificates, proxy configuration, workload discovery and the xDS server.

use std::sync::Arc;

use tokio::task::JoinHandle;
use weft_containers::ContainerStatuses;
use weft_dns::HostnameLookup;
use weft_http::InProcessApi;
use weft_mesh::leaf_certificates::{LeafCertificates, LeafDeps};
use weft_mesh::{MeshDeps, NodeMesh};
use weft_xds::{XdsDependencies, XdsServer};

use super::{AgentBase, ClusterParts};
use crate::diagnosis::limit_metrics::LimitCollector;
use crate::hostnames::DnsHostnameResolver;
use crate::settings::mesh::mesh_config;
use crate::{ports, proxy_process};

pub(super) fn start_leaves(base: &AgentBase, parts: &ClusterParts) -> LeafCertificates {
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
pub(super) fn start_mesh(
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

/// Starts the tasks that register the containers and pods of this host. Returns the statuses of the containers.
pub(super) fn start_workload_discovery(
    base: &AgentBase,
    parts: &ClusterParts,
    mesh: &NodeMesh,
    pods: Option<crate::pods::RestoredPods>,
    api: InProcessApi,
) -> ContainerStatuses {
    let (statuses, containers) = crate::containers::follow(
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
    statuses
}

pub(super) fn start_xds(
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
