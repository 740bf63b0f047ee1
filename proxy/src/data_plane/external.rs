//! Builds external services from their plans.
//!
//! TLS settings are reused where possible, so that existing connections remain usable when only the instances change.

use std::collections::BTreeMap;
use std::sync::Arc;

use rustls_pki_types::ServerName;

use super::service::AppliedService;
use super::{DataPlane, SnapshotFault};
use crate::balance::{Endpoint, EndpointBalancer, OutlierDetection};
use crate::config::{ExternalService, ExternalTls};
use crate::plan::external::{ExternalServicePlan, ExternalTlsPlan};
use crate::plan::{InboundPlan, ServicePlan};
use crate::tls::external_client;

impl DataPlane {
    /// Builds the external service that `inbound` forwards to, if any. `before` is the previous configuration.
    pub(super) fn external(
        &mut self,
        service: &ServicePlan,
        inbound: &InboundPlan,
        before: Option<&AppliedService>,
    ) -> Result<Option<ExternalService>, SnapshotFault> {
        let Some(plan) = &inbound.external else {
            return Ok(None);
        };
        let uses_http2 = inbound.http.is_some_and(|http| http.uses_http2);
        let tls = match &plan.tls {
            None => None,
            Some(tls) => match before.and_then(|kept| same_tls(kept, tls, uses_http2)) {
                Some(same) => Some(same),
                None => Some(self.external_tls(service, tls, uses_http2)?),
            },
        };
        let instances = plan.instances.iter().map(|instance| Endpoint {
            address: instance.address,
            weight: instance.weight,
            local_proxy_id: None,
            state: self.endpoints.at(&service.name, None, instance.address),
            behind: None,
            is_plaintext: false,
        });
        let instances = instances.collect();

        Ok(Some(ExternalService {
            gateway: plan.gateway.clone(),
            ports: plan.ports.clone(),
            balancer: EndpointBalancer::new(instances, plan.policy, OutlierDetection::default()),
            hash: plan.hash.clone(),
            hostnames: hostnames(plan),
            tls,
            rewrites_host: plan.rewrites_host,
            subset: plan.subset.clone(),
        }))
    }

    fn external_tls(
        &mut self,
        service: &ServicePlan,
        plan: &ExternalTlsPlan,
        uses_http2: bool,
    ) -> Result<ExternalTls, SnapshotFault> {
        let fault = |why: &dyn std::fmt::Display| {
            let detail = format!("TLS to {}: {why}", service.name);
            SnapshotFault::of(&service.id, "egress.tls", &detail)
        };
        let roots = self.external_authorities.roots(&plan.authorities);
        let roots = roots.map_err(|why| fault(&why))?;
        let client = external_client(
            roots,
            plan.certificate
                .as_ref()
                .map(|own| (own.chain.as_str(), &own.key)),
            uses_http2,
        );
        let server_name = match plan.server_name.as_str() {
            "" => None,
            name => {
                let parsed = ServerName::try_from(name.to_owned());
                Some(parsed.map_err(|_| fault(&format_args!("SNI {name:?} is not a host name")))?)
            }
        };
        Ok(ExternalTls {
            client: Arc::new(client.map_err(|why| fault(&why))?),
            server_name,
        })
    }
}

fn hostnames(plan: &ExternalServicePlan) -> BTreeMap<std::net::SocketAddr, Arc<str>> {
    let named = plan.instances.iter();
    let named = named.filter(|instance| !instance.hostname.is_empty());
    named
        .map(|instance| (instance.address, instance.hostname.as_str().into()))
        .collect()
}

/// Returns the TLS settings currently in use, if they were built from an identical plan.
fn same_tls(
    before: &AppliedService,
    tls: &ExternalTlsPlan,
    uses_http2: bool,
) -> Option<ExternalTls> {
    let plan = before.plan.inbound.as_ref()?;
    let had_http2 = plan.http.is_some_and(|http| http.uses_http2);
    let is_same = plan.external.as_ref()?.tls.as_ref() == Some(tls) && had_http2 == uses_http2;
    let running = before.service.inbound.as_ref()?.external.as_ref()?;
    running.tls.clone().filter(|_| is_same)
}
