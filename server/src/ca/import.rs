//! Imports the CA and trust domain of a Consul cluster, so that the proxies of both clusters trust each other.
//!
//! This module decides whether the current CA may be replaced. `weft migrate import` reads the data from Consul.

use weft_base::saturating_millis;
use weft_catalog::ReadTrace;
use weft_identity::ca::{TrustDomain, root_facts};
use weft_proto::v1;

use super::call::ca_not_ready;
use super::config::{BUILT_IN, CaConfig};
use super::{CaError, CertificateAuthority, invalid_request};

impl CertificateAuthority {
    pub(super) async fn import(&self, import: &v1::CaImport) -> Result<v1::CaDone, CaError> {
        let value = serde_json::from_str(&import.config_json)
            .map_err(|why| invalid_request("ca.config.form", why.to_string()))?;
        let config = CaConfig::parse(BUILT_IN, &value)
            .map_err(|why| invalid_request(why.reason, why.to_string()))?;
        let (Some(cluster_id), Some(_), Some(_)) =
            (&config.cluster_id, &config.root_cert, &config.root_key)
        else {
            return Err(invalid_request(
                "ca.config.pair",
                "Config needs ClusterID, RootCert and PrivateKey",
            ));
        };
        let domain = TrustDomain::from_cluster_id(cluster_id)
            .map_err(|why| invalid_request("ca.trust_domain", why.to_string()))?;
        let candidate = self.root_from_config(&config, &domain).await?;
        let mut roots = vec![v1::MeshRoot {
            given: false,
            ..self
                .usable_root(candidate, &config, &domain, import.cross_signed.clone())
                .await?
        }];
        let _changing = self.row_lock.lock().await;
        let row = self.row().ok_or_else(ca_not_ready)?;
        if row.roots.iter().any(|known| known.id == roots[0].id) {
            return Ok(self.ca_done("known".into()));
        }
        let mut older = import.older_roots.clone();
        if row.trust_domain == domain.as_str() {
            // Consul has rotated its root since the last import.
            older.extend(row.roots.iter().map(|root| root.certificate.clone()));
        } else {
            self.check_mesh_is_unused()?;
        }
        let now = self
            .server
            .time
            .now(self.server.clock.monotonic(), self.now())
            .get();
        for certificate in older {
            let facts = root_facts(&certificate).ok_or_else(|| {
                invalid_request("ca.root.certificate", "an older root cannot be read")
            })?;
            if roots.iter().all(|root| root.id != facts.id) {
                roots.push(v1::MeshRoot {
                    id: facts.id,
                    certificate,
                    rotated_out_at_millis: now.max(1),
                    leaf_ttl_max_millis: saturating_millis(config.leaf_ttl),
                    ..v1::MeshRoot::default()
                });
            }
        }
        let wanted = v1::MeshCa {
            trust_domain: domain.to_string(),
            config_json: config.with_own_root().public_json,
            provider: BUILT_IN.to_owned(),
            roots,
            ..row.clone()
        };
        self.install_rotated_row(&row, wanted).await?;
        Ok(self.ca_done("imported".into()))
    }

    fn check_mesh_is_unused(&self) -> Result<(), CaError> {
        let state = self.server.state();
        let trace = ReadTrace::off();
        let reader = state.read(&trace);
        let is_run_by_agent = |service: &String| {
            let instances = reader.connect_instances(service).rows;
            instances
                .iter()
                .any(|row| row.checks.iter().any(|check| check.id == "serfHealth"))
        };
        let service = reader
            .mesh_services()
            .rows
            .into_iter()
            .find(is_run_by_agent);
        let peering = reader
            .peerings()
            .rows
            .first()
            .map(|peering| peering.name.clone());
        match service.or(peering) {
            None => Ok(()),
            Some(user) => Err(invalid_request(
                "ca.import.in_use",
                format!(
                    "{user:?} relies on this cluster's own trust domain: import into a cluster without a mesh and without peerings"
                ),
            )),
        }
    }
}
