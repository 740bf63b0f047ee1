//! Status conditions for ACME certificates.
//!
//! Builds the `Status` of an `acme-certificate`, and the renewal failure conditions in a gateway's status. The leader
//! orders the certificates.

use weft_proto::clock::rfc3339;
use weft_proto::ids::UnixMillis;
use weft_proto::v1;

use super::{ConditionResource, GatewayCondition};
use crate::config_entry::api_gateway::ApiGateway;
use crate::config_entry::{Kind, ParsedConfigEntry};

/// Returns the `Status` conditions of an `acme-certificate`.
pub(super) fn conditions(entry: &ParsedConfigEntry) -> Vec<GatewayCondition> {
    let nothing = v1::AcmeState::default();
    let state = entry.acme.as_deref().unwrap_or(&nothing);
    let (is_issued, reason, message) = match &state.certificate {
        Some(certificate) => (
            true,
            "Issued",
            format!("valid until {}", time(certificate.not_after_millis)),
        ),
        None if state.reason.is_empty() => (
            false,
            "Pending",
            "the certificate is being ordered".to_owned(),
        ),
        None => (false, "Failed", failure(state)),
    };
    let issued = GatewayCondition::new(
        "Issued",
        is_issued,
        reason,
        message,
        ConditionResource::NONE,
    );
    let mut out = vec![issued];
    out.extend(renewal_failure(entry, "", ""));
    out
}

/// Returns a condition for each of the gateway's certificates that failed to renew. `find` looks up an
/// `acme-certificate` by name.
pub(super) fn renewal_conditions<'a>(
    gateway: &ApiGateway,
    mut find: impl FnMut(&str) -> Option<&'a ParsedConfigEntry>,
) -> Vec<GatewayCondition> {
    let listeners = gateway.listeners.iter();
    let references = listeners.flat_map(|listener| &listener.tls.certificates);
    let kind = Kind::AcmeCertificate.as_str();
    let references = references.filter(|reference| reference.kind == kind);
    let mut names: Vec<&str> = references.map(|reference| &*reference.name).collect();
    names.sort_unstable();
    names.dedup();
    let failures = names.into_iter().filter_map(|name| {
        let entry = find(name)?;
        renewal_failure(entry, kind, name)
    });
    failures.collect()
}

/// Returns a `RenewalFailed` condition if the last renewal failed. Returns `None` if there is no failure or no
/// certificate has been issued yet.
fn renewal_failure(entry: &ParsedConfigEntry, kind: &str, name: &str) -> Option<GatewayCondition> {
    let state = entry
        .acme
        .as_deref()
        .filter(|state| !state.reason.is_empty())?;
    let certificate = state.certificate.as_ref()?;
    let message = format!(
        "{}. The current certificate is served, and valid until {}",
        failure(state),
        time(certificate.not_after_millis)
    );
    let resource = ConditionResource {
        kind,
        name,
        section: "",
    };
    Some(GatewayCondition::new(
        "Renewed",
        false,
        "RenewalFailed",
        message,
        resource,
    ))
}

fn failure(state: &v1::AcmeState) -> String {
    let next = match state.retry_at_millis {
        0 => String::new(),
        next => format!("; next attempt {}", time(next)),
    };
    format!("{} ({}){next}", state.message, state.reason)
}

fn time(millis: u64) -> String {
    rfc3339(UnixMillis(millis))
}
