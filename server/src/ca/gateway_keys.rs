//! Distributes the private keys of the certificates that gateways present to clients outside the mesh.
//!
//! A gateway receives the keys together with its leaf certificate, because that request already requires write access
//! to the gateway's name. The keys are always encrypted with the public key from the request.

use std::collections::BTreeSet;
use std::time::Duration;

use weft_catalog::ReadTrace;
use weft_catalog::config_entry::Kind;
use weft_identity::SealedText;
use weft_identity::ca::{csr_public_point, seal};
use weft_identity::sealed_text::certificate_purpose;
use weft_proto::v1;

use super::CertificateAuthority;

/// Maximum time to wait for a gateway's registration. An agent may request the gateway's certificate before the
/// registration has reached the catalog.
const REGISTRATION_WAIT: Duration = Duration::from_secs(2);
const REGISTRATION_CHECK_INTERVAL: Duration = Duration::from_millis(50);

impl CertificateAuthority {
    /// Returns the private keys for a gateway that requests a leaf certificate, encrypted with the request's
    /// `public_key`. Returns an empty list if the service is not a gateway or the calling node does not run it.
    pub(super) async fn gateway_keys(
        &self,
        sign: &v1::CaSign,
        public_key: &[u8],
    ) -> Vec<v1::CaGatewayKey> {
        let names = self.certificate_names(&sign.service);
        if names.is_empty() || !self.is_registered(sign).await {
            return Vec::new();
        }
        let names = names.iter();
        names
            .filter_map(|name| self.gateway_key(name, csr_public_point(public_key)))
            .collect()
    }

    fn certificate_names(&self, gateway: &str) -> BTreeSet<String> {
        let state = self.server.state();
        let trace = ReadTrace::off();
        state.read(&trace).inline_certificates_of(gateway).rows
    }

    /// Returns `true` if the caller's node runs the gateway. Waits briefly for the registration.
    async fn is_registered(&self, sign: &v1::CaSign) -> bool {
        let clock = &self.server.clock;
        let deadline = clock.monotonic() + REGISTRATION_WAIT;
        while !self.has_gateway(&sign.caller, &sign.service) {
            if clock.monotonic() >= deadline {
                return false;
            }
            tokio::time::sleep(REGISTRATION_CHECK_INTERVAL).await;
        }
        true
    }

    fn has_gateway(&self, node: &str, gateway: &str) -> bool {
        let state = self.server.state();
        let trace = ReadTrace::off();
        let instances = state.read(&trace).service_instances(gateway).rows;
        instances.iter().any(|instance| {
            weft_pod_records::agent_node(&instance.node.name, |key| {
                instance.node.meta.contains_key(key)
            })
            .eq_ignore_ascii_case(node)
                && instance.service.kind == Kind::ApiGateway.as_str()
        })
    }

    /// Encrypts a certificate's private key for a gateway. Returns `None` if the config entry does not exist, or if its
    /// key is still stored in plain text, in which case agents read the key from the entry.
    fn gateway_key(&self, certificate: &str, public_point: &[u8]) -> Option<v1::CaGatewayKey> {
        let state = self.server.state();
        let trace = ReadTrace::off();
        let entry = state
            .read(&trace)
            .config_entry(Kind::InlineCertificate, certificate);
        let stored = entry.rows?.stored_secret()?;
        if !SealedText::is_sealed(stored) {
            return None;
        }
        let purpose = certificate_purpose(certificate);
        let key = self.server.open_secret(&purpose, stored);
        let sealed = key.map(|key| seal(public_point, purpose.as_bytes(), key.reveal().as_bytes()));
        let (sealed, problem) = match sealed {
            Some(Ok(sealed)) => (sealed, String::new()),
            Some(Err(why)) => (Vec::new(), why.to_string()),
            None => (
                Vec::new(),
                "its private key is sealed for the servers of another cluster: write the entry \
                 again, with the key"
                    .to_owned(),
            ),
        };
        Some(v1::CaGatewayKey {
            certificate: certificate.to_owned(),
            sealed: sealed.into(),
            problem,
        })
    }
}
