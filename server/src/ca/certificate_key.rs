//! Handles requests for the certificates that the leader obtains from public CAs. [`crate::leader`] orders the
//! certificates.
//!
//! This module decides which gateways may receive the private key of an `acme-certificate`. The key is encrypted for
//! the requesting gateway, so it never appears in plain text in a log, view or relay.

use std::sync::Arc;

use weft_catalog::ReadTrace;
use weft_catalog::config_entry::{ConfigEntryBody, Kind, ParsedConfigEntry};
use weft_identity::ca::seal;
use weft_identity::server_request::KEY_PURPOSE;
use weft_proto::v1;
use weft_proto::v1::stamped::Command;

use super::{CaError, CertificateAuthority, invalid_request, temporary_error};

impl CertificateAuthority {
    /// Returns the encrypted private key of a certificate, if the gateway's config entry references the certificate.
    pub(super) fn certificate_key(
        &self,
        wanted: &v1::CaCertificateKey,
    ) -> Result<v1::CaSealedCertificateKey, CaError> {
        let name = &wanted.certificate;
        let gateway = &wanted.gateway;
        if !self.serves_certificate(gateway, name) {
            let text =
                format!("api-gateway {gateway:?} does not name the acme-certificate {name:?}");
            return Err(invalid_request("acme.key.gateway", text));
        }
        let entry = self.acme_certificate(name)?;
        let issued = entry
            .acme
            .as_ref()
            .and_then(|state| state.certificate.as_ref());
        let issued = issued.ok_or_else(|| {
            let text = format!("acme-certificate {name:?} is not issued yet");
            temporary_error("acme.key.pending", text)
        })?;
        let key = self.open_secret(KEY_PURPOSE, &issued.keys);
        let key = key.ok_or_else(|| {
            let text = format!(
                "the key of acme-certificate {name:?} is not sealed for this server: weft acme \
                 renew {name} replaces it"
            );
            temporary_error("acme.key.sealed", text)
        })?;
        let sealed = seal(&wanted.public_key, KEY_PURPOSE.as_bytes(), key.reveal());
        let sealed =
            sealed.map_err(|why| invalid_request("acme.key.recipient", why.to_string()))?;
        tracing::info!(acme.certificate = %entry.name, gateway.name = %gateway, caller = %wanted.caller, "sent the private key of a certificate to a gateway");
        Ok(v1::CaSealedCertificateKey {
            sealed: sealed.into(),
            chain: issued.chain.clone(),
        })
    }

    /// Marks a certificate for renewal. The leader's ACME task orders it within a second.
    pub(super) async fn renew_certificate(&self, name: &str) -> Result<v1::CaDone, CaError> {
        let entry = self.acme_certificate(name)?;
        let state = entry.acme.as_deref().cloned().unwrap_or_default();
        let command = v1::AcmeCommand {
            name: entry.name.clone(),
            expect_modify_index: state.modify_index,
            wanted: Some(v1::AcmeState {
                wants_renewal: true,
                retry_at_millis: 0,
                ..state
            }),
        };
        let outcome = self.server.propose(Command::Acme(command)).await;
        let outcome =
            outcome.map_err(|why| temporary_error("acme.not_written", why.to_string()))?;
        match outcome.result {
            Some(v1::outcome::Result::Applied(true)) => Ok(v1::CaDone {
                report: "ordered".to_owned(),
                ..v1::CaDone::default()
            }),
            _ => Err(temporary_error(
                "acme.changed",
                "the certificate was changed at the same time: retry",
            )),
        }
    }

    fn acme_certificate(&self, name: &str) -> Result<Arc<ParsedConfigEntry>, CaError> {
        let state = self.server.state();
        let trace = ReadTrace::off();
        let found = state.read(&trace).config_entry(Kind::AcmeCertificate, name);
        found.rows.cloned().ok_or_else(|| {
            let text = format!("there is no acme-certificate {name:?}: weft acme list shows all");
            invalid_request("acme.unknown", text)
        })
    }

    fn serves_certificate(&self, gateway: &str, name: &str) -> bool {
        let state = self.server.state();
        let trace = ReadTrace::off();
        let entry = state
            .read(&trace)
            .config_entry(Kind::ApiGateway, gateway)
            .rows;
        let Some(ConfigEntryBody::ApiGateway(body)) = entry.map(|entry| &entry.body) else {
            return false;
        };
        let listeners = body.listeners.iter();
        let mut references = listeners.flat_map(|listener| &listener.tls.certificates);
        references.any(|reference| {
            reference.kind == Kind::AcmeCertificate.as_str()
                && reference.name.eq_ignore_ascii_case(name)
        })
    }
}
