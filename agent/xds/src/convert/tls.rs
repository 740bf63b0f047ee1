//! Mutual TLS between sidecars, with the certificates in the configuration itself.
//!
//! Owns: which identities a peer may have. Never: authorizes a caller; the intentions do.

use std::collections::BTreeSet;

use envoy_types::pb::envoy::config::core::v3::TransportSocket;
use envoy_types::pb::envoy::extensions::transport_sockets::tls::v3::common_tls_context::ValidationContextType;
use envoy_types::pb::envoy::extensions::transport_sockets::tls::v3::downstream_tls_context::SessionTicketKeysType;
use envoy_types::pb::envoy::extensions::transport_sockets::tls::v3::subject_alt_name_matcher::SanType;
use envoy_types::pb::envoy::extensions::transport_sockets::tls::v3::tls_parameters::TlsProtocol;
use envoy_types::pb::envoy::extensions::transport_sockets::tls::v3::{
    CertificateValidationContext, CommonTlsContext, DownstreamTlsContext, SubjectAltNameMatcher,
    TlsCertificate, TlsParameters, UpstreamTlsContext,
};
use envoy_types::pb::envoy::r#type::matcher::v3::StringMatcher;
use envoy_types::pb::envoy::r#type::matcher::v3::string_matcher::MatchPattern;
use envoy_types::util::pack_any;
use weft_identity::ca::SpiffeId;
use weft_proxy::plan::{LeafPlan, MeshTrust, TargetPlan};

use super::short_forms::{boolean, inline, text_matcher, tls_socket};

/// The certificate of a service, and the roots that it trusts.
pub(super) struct TlsMaterial<'a> {
    pub(super) leaf: &'a LeafPlan,
    trust: &'a MeshTrust,
}

impl<'a> TlsMaterial<'a> {
    pub(super) const fn new(leaf: &'a LeafPlan, trust: &'a MeshTrust) -> Self {
        Self { leaf, trust }
    }

    /// Identities of which some certificates were revoked. Envoy cannot tell these from newer ones, so it has to refuse
    /// all of them until the revoked ones have expired.
    pub(super) fn revoked(&self) -> BTreeSet<&'a SpiffeId> {
        self.trust.cut_offs.iter().map(|(id, _)| id).collect()
    }

    /// TLS for callers, which need a certificate with one of these names; `None`: any certificate of the mesh.
    pub(super) fn inbound(&self, callers: Option<Vec<StringMatcher>>) -> Option<TransportSocket> {
        let names = callers.map_or_else(Vec::new, name_matchers);
        tls_socket(pack_any(DownstreamTlsContext {
            common_tls_context: Some(self.common(names)),
            require_client_certificate: boolean(true),
            // A resumed session would not be verified against newer roots.
            disable_stateful_session_resumption: true,
            session_ticket_keys_type: Some(
                SessionTicketKeysType::DisableStatelessSessionResumption(true),
            ),
            ..DownstreamTlsContext::default()
        }))
    }

    /// TLS for calls to a target: its endpoints must prove that they are the called service.
    pub(super) fn outbound(&self, target: &TargetPlan) -> Option<TransportSocket> {
        let expected = target.expected.iter();
        let expected = expected.map(|id| exact_name(id.to_string())).collect();
        tls_socket(pack_any(UpstreamTlsContext {
            common_tls_context: Some(self.common(name_matchers(expected))),
            sni: target.server_name.clone(),
            ..UpstreamTlsContext::default()
        }))
    }

    fn common(&self, names: Vec<SubjectAltNameMatcher>) -> CommonTlsContext {
        let certificate = TlsCertificate {
            certificate_chain: inline(&self.leaf.chain),
            private_key: inline(self.leaf.key.reveal()),
            ..TlsCertificate::default()
        };
        let validation = CertificateValidationContext {
            trusted_ca: inline(&self.trust.roots.join("\n")),
            match_typed_subject_alt_names: names,
            ..CertificateValidationContext::default()
        };
        CommonTlsContext {
            tls_params: Some(TlsParameters {
                tls_minimum_protocol_version: TlsProtocol::TlSv12.into(),
                ..TlsParameters::default()
            }),
            tls_certificates: vec![certificate],
            validation_context_type: Some(ValidationContextType::ValidationContext(validation)),
            ..CommonTlsContext::default()
        }
    }
}

/// Conditions on the names in a certificate, of which one must match.
fn name_matchers(mut names: Vec<StringMatcher>) -> Vec<SubjectAltNameMatcher> {
    if names.is_empty() {
        // Without a condition, Envoy would accept every service of the mesh.
        names.push(exact_name("spiffe://none.invalid".to_owned()));
    }
    let matchers = names.into_iter().map(|name| SubjectAltNameMatcher {
        san_type: SanType::Uri.into(),
        matcher: Some(name),
        ..SubjectAltNameMatcher::default()
    });
    matchers.collect()
}

fn exact_name(name: String) -> StringMatcher {
    text_matcher(MatchPattern::Exact(name), false)
}
