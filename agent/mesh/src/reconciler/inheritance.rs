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
    pub(super) fn resume_from(&mut self, held: InheritedState) {
        self.inputs.catalog.set_confirmed_from(held.snapshot.index);
        self.inherited = registration_fingerprint::decode(&held.memo);
        self.state.requests.token_keys.inherit(&held.snapshot);
        self.state.requests.server_names.inherit(&held.snapshot);
        self.state
            .requests
            .virtual_addresses
            .inherit(&held.snapshot);
        let made = CompiledMesh {
            snapshot: held.snapshot,
            ..CompiledMesh::default()
        };
        // Record a synthetic fault, so that this agent's first snapshot is always applied.
        let reason = "proxy.taken_over";
        let fault = SnapshotFault {
            service: String::new(),
            reason,
            detail: String::new(),
        };
        self.applied = Some((made, vec![fault]));
    }

    /// Returns `true` if the plan inherited from a previous agent should remain active. This is the case while the
    /// registration is unchanged and this agent's data may be stale.
    pub(super) fn keeps_inherited(&mut self, service: &v1::Service, is_unconfirmed: bool) -> bool {
        let Some(mark) = self.inherited.get(&service.id) else {
            return false;
        };
        let holds = is_unconfirmed && *mark == registration_fingerprint::fingerprint(service);
        if !holds {
            self.inherited.remove(&service.id);
        }
        holds
    }

    /// Returns the metadata that the proxy process stores with the snapshot.
    pub(super) fn snapshot_metadata(&self, made: &CompiledMesh) -> SnapshotMetadata {
        let registered = self.local.services_with_pods();
        let plans = made.snapshot.services.iter();
        let marks = plans.filter_map(|plan| {
            let local = registered.get(plan.registration())?;
            Some((
                plan.registration().to_owned(),
                registration_fingerprint::fingerprint(&local.service),
            ))
        });
        let plans = made.snapshot.services.iter();
        // Mesh gateways need no certificate, so they can run without an agent indefinitely.
        let ends = plans.filter_map(|plan| {
            if plan.passthrough.is_some() {
                Some(i64::MAX)
            } else {
                made.leaves_expire_at.get(&plan.id).copied()
            }
        });
        SnapshotMetadata {
            registration_fingerprints: registration_fingerprint::encode(marks),
            leaves_expire_at: ends.max().unwrap_or_default(),
        }
    }
}

/// Returns the plan inherited from a previous agent, updated with the latest leaf certificate and this agent's access
/// log and tracing settings.
pub(super) fn inherited_plan(was: &Arc<ServicePlan>, now: &ServicePlan) -> Arc<ServicePlan> {
    let plan = ServicePlan {
        leaf: now.leaf.clone().or_else(|| was.leaf.clone()),
        log: now.log.clone(),
        tracing: now.tracing.clone(),
        ..(**was).clone()
    };
    if plan == **was {
        was.clone()
    } else {
        Arc::new(plan)
    }
}
