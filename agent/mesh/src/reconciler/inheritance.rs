//! Takes over the proxy plans of a previous agent after a restart.
//!
//! The proxy process outlives the agent and stores metadata with each snapshot. An inherited plan may be newer than
//! this agent's data, so the plan remains active until a server has confirmed that data.

use std::sync::Arc;

use weft_proto::v1;
use weft_proxy::data_plane::SnapshotFault;
use weft_proxy::plan::ServicePlan;
use weft_proxy::process::InheritedState;

use super::MeshReconciler;
use crate::compile::compiled_mesh::CompiledMesh;
use crate::runtime::proxy_process::SnapshotMetadata;
use crate::runtime::registration_fingerprint;

impl MeshReconciler {
    /// Resumes from the snapshot that the proxy process is still running.
    pub(super) fn resume_from(&mut self, inherited: InheritedState) {
        self.inputs
            .catalog
            .set_confirmed_from(inherited.snapshot.index);
        self.inherited = registration_fingerprint::decode(&inherited.memo);
        self.state.requests.token_keys.inherit(&inherited.snapshot);
        self.state
            .requests
            .server_names
            .inherit(&inherited.snapshot);
        self.state
            .requests
            .virtual_addresses
            .inherit(&inherited.snapshot);
        let compiled = CompiledMesh {
            snapshot: inherited.snapshot,
            ..CompiledMesh::default()
        };
        // Record a synthetic fault, so that this agent's first snapshot is always applied.
        let reason = "proxy.taken_over";
        let fault = SnapshotFault {
            service: String::new(),
            reason,
            detail: String::new(),
        };
        self.applied = Some((compiled, vec![fault]));
    }

    /// Returns `true` if the plan inherited from a previous agent should remain active. This is the case while the
    /// registration is unchanged and this agent's data may be stale.
    pub(super) fn keeps_inherited(&mut self, service: &v1::Service, is_unconfirmed: bool) -> bool {
        let Some(fingerprint) = self.inherited.get(&service.id) else {
            return false;
        };
        let is_kept =
            is_unconfirmed && *fingerprint == registration_fingerprint::fingerprint(service);
        if !is_kept {
            self.inherited.remove(&service.id);
        }
        is_kept
    }

    /// Returns the metadata that the proxy process stores with the snapshot.
    pub(super) fn snapshot_metadata(&self, compiled: &CompiledMesh) -> SnapshotMetadata {
        let registered = self.local.services_with_pods();
        let plans = compiled.snapshot.services.iter();
        let fingerprints = plans.filter_map(|plan| {
            let local = registered.get(plan.registration())?;
            Some((
                plan.registration().to_owned(),
                registration_fingerprint::fingerprint(&local.service),
            ))
        });
        let plans = compiled.snapshot.services.iter();
        // Mesh gateways need no certificate, so they can run without an agent indefinitely.
        let expiry_times = plans.filter_map(|plan| {
            if plan.passthrough.is_some() {
                Some(i64::MAX)
            } else {
                compiled.leaves_expire_at.get(&plan.id).copied()
            }
        });
        SnapshotMetadata {
            registration_fingerprints: registration_fingerprint::encode(fingerprints),
            leaves_expire_at: expiry_times.max().unwrap_or_default(),
        }
    }
}

/// Returns the plan inherited from a previous agent, updated with the latest leaf certificate and this agent's access
/// log and tracing settings.
pub(super) fn inherited_plan(
    previous: &Arc<ServicePlan>,
    current: &ServicePlan,
) -> Arc<ServicePlan> {
    let plan = ServicePlan {
        leaf: current.leaf.clone().or_else(|| previous.leaf.clone()),
        log: current.log.clone(),
        tracing: current.tracing.clone(),
        ..(**previous).clone()
    };
    if plan == **previous {
        previous.clone()
    } else {
        Arc::new(plan)
    }
}
