//! Handlers for `/v1/acme`, which report the state of the certificates that the servers obtain from public CAs.
//!
//! Private keys are never returned in plaintext. Certificates are ordered by the leader.

use weft_catalog::acl::{AclAccess, AclResource};
use weft_catalog::config_entry::{ConfigEntryBody, Kind, ParsedConfigEntry};
use weft_proto::clock::rfc3339;
use weft_proto::ids::UnixMillis;
use weft_proto::json::JsonWriter;
use weft_proto::v1;
use weft_proto::v1::ca_reply::Result as CaResult;
use weft_proto::v1::ca_request::Op;

use super::connect_ca::call_ca;
use crate::request::blocking::{ReadFeatures, ReadResult, read};
use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::reply::ApiReply;

/// Size in bytes of an uncompressed P-256 point.
const POINT_BYTES: u64 = 65;

/// `GET /v1/acme/certificates`: lists the certificates with their state.
pub(crate) async fn list(call: ApiCall) -> Result<ApiReply, ApiError> {
    let now = call.api.deps.clock.wall().get();
    read(&call, ReadFeatures::PLAIN, |pass| {
        let answer = pass.reader.config_entries(Kind::AcmeCertificate);
        let reply = ApiReply::json_from(|json| {
            let rows = answer.rows.iter();
            let rows = rows.filter(|entry| call.lists_unless_other(&entry.name));
            json.list(rows, |json, entry| write(json, entry, now));
        });
        ReadResult::exact(answer.index.get(), reply)
    })
    .await
}

/// `PUT /v1/acme/renew/:name`: orders a certificate now.
pub(crate) async fn renew(call: ApiCall) -> Result<ApiReply, ApiError> {
    let certificate = call.required_name("Missing certificate name")?;
    let op = Op::RenewCertificate(v1::CaRenewCertificate { certificate });
    call_ca(&call, op).await?;
    Ok(ApiReply::json_bool(true))
}

/// Handles `PUT /v1/internal/connect/ca/key/:gateway`. Returns the private key of a certificate that the gateway
/// serves, encrypted to the public key in the request body.
pub(crate) async fn gateway_key(mut call: ApiCall) -> Result<ApiReply, ApiError> {
    let gateway = call.required_name("Missing gateway name")?;
    call.guard
        .require(AclResource::Service, gateway.as_bytes(), AclAccess::Write)?;
    let certificate = call.query.get("certificate").unwrap_or_default().to_owned();
    let body = call.body(POINT_BYTES, "the size of a public key").await?;
    let key = v1::CaCertificateKey {
        certificate,
        gateway,
        public_key: body,
        caller: call.agent_node().to_owned(),
    };
    let CaResult::CertificateKey(key) = call_ca(&call, Op::CertificateKey(key)).await? else {
        return Err(ApiError::internal(
            "ca.reply",
            "unexpected type of reply from the leader",
        ));
    };
    Ok(ApiReply::bytes(
        "application/octet-stream",
        prost::Message::encode_to_vec(&key).into(),
    ))
}

fn write(json: &mut JsonWriter, entry: &ParsedConfigEntry, now: u64) {
    let ConfigEntryBody::AcmeCertificate(settings) = &entry.body else {
        return json.null();
    };
    let nothing = v1::AcmeState::default();
    let state = entry.acme.as_deref().unwrap_or(&nothing);
    let issued = state.certificate.as_ref();
    json.object(|json| {
        json.key("Name").string(&entry.name);
        json.key("Hostnames").strings(&settings.hostnames);
        json.key("Directory").string(&settings.directory);
        json.key("State").string(state_name(state, now));
        let time = |json: &mut JsonWriter, millis: Option<u64>| match millis {
            Some(millis @ 1..) => json.string(&rfc3339(UnixMillis(millis))),
            _ => json.null(),
        };
        time(
            json.key("ValidAfter"),
            issued.map(|one| one.not_before_millis),
        );
        time(
            json.key("ValidBefore"),
            issued.map(|one| one.not_after_millis),
        );
        time(json.key("RenewalAt"), issued.map(|_| state.renew_at_millis));
        json.key("Reason").string(&state.reason);
        json.key("Message").string(&state.message);
        json.key("Failures").number(state.failures.into());
        time(json.key("NextAttempt"), Some(state.retry_at_millis));
    });
}

/// Returns the certificate's state: `issued`, `renewal-failed`, `expired`, `ordering` or `failed`.
fn state_name(state: &v1::AcmeState, now: u64) -> &'static str {
    match &state.certificate {
        Some(issued) if issued.not_after_millis < now => "expired",
        Some(_) if state.reason.is_empty() => "issued",
        Some(_) => "renewal-failed",
        None if state.reason.is_empty() => "ordering",
        None => "failed",
    }
}
