//! Starts the tasks that renew this agent's certificate and announce its CA.

use super::{AgentBase, ClusterParts};
use crate::enrolment::{self, server_certificate::ServerCertificateRenewal};
use crate::role::agent_role::AgentRole;

pub(super) fn start(base: &AgentBase, parts: &ClusterParts) {
    let Some(context) = base.tls.rpc_context() else {
        return;
    };
    let role = parts.role.clone();
    let remote = parts.datacenters.remote.clone();
    let stop = &base.stop;
    let pools = parts.datacenters.pool().into_iter().chain([&parts.gossip]);
    let publishing = enrolment::ca_tag::publish(
        context.clone(),
        pools.cloned().collect(),
        base.clock.clone(),
        move || {
            role.reconnect();
            remote.reconnect();
        },
    );
    tokio::spawn(stop.clone().run_until_cancelled_owned(publishing));
    if let AgentRole::Server(_, enrolment) = &parts.role {
        let renewal = ServerCertificateRenewal {
            ca: enrolment.ca.clone(),
            gossip: parts.gossip.clone(),
        };
        tokio::spawn(stop.clone().run_until_cancelled_owned(renewal.run(context)));
    }
    if let Some(renewal) = enrolment::CertificateRenewal::new(
        &base.config,
        &base.sealing,
        &base.tls,
        &parts.gossip,
        &parts.access,
        base.clock.clone(),
        base.seed,
    ) {
        renewal.register_metrics(&mut base.registry.lock());
        tokio::spawn(renewal.run(base.local_registration, stop.clone()));
    }
}
