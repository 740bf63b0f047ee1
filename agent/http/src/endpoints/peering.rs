//! Handlers for `/v1/peering/*` and `/v1/peerings`, which manage peerings with other clusters.
//!
//! This module serializes peerings and derives their user-visible state. Token generation and peer connections are
//! delegated to [`PeeringOperator`].
//!
//! See the Consul HTTP API docs, "Cluster Peering".

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use http::StatusCode;
use parking_lot::Mutex;
use serde_json::Value;
use weft_base::saturating_millis;
use weft_catalog::peering::exported_services;
use weft_catalog::{CatalogState, ReadTrace};
use weft_cluster::{
    PeeringEstablishRequest, PeeringFinding, PeeringOperator, PeeringStreamStatus,
    PeeringTokenRequest,
};
use weft_proto::clock::rfc3339;
use weft_proto::ids::UnixMillis;
use weft_proto::json::{JsonObject, JsonWriter};
use weft_proto::v1::{Peering, PeeringStage};

use super::peered_services::imported_services;
use crate::request::blocking::{ReadFeatures, ReadResult, read};
use crate::request::body::schemas;
use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::options::refuse_enterprise_scope;
use crate::request::reply::{ApiReply, BodyKind, ReplyContent};

/// Time without a heartbeat after which an active peering is reported as failing.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(120);
/// Path suffix that requests a peering diagnosis.
const DIAGNOSIS: &str = "/diagnosis";

/// Handles `POST /v1/peering/token`, which generates a peering token.
pub(crate) async fn generate_token(mut call: ApiCall) -> Result<ApiReply, ApiError> {
    let body = call.optional_json(&schemas::mesh::PEERING_TOKEN).await?;
    let object = peering_arguments(&body)?;
    let request = PeeringTokenRequest {
        peer: object.text("PeerName")?,
        meta: object.text_map("Meta")?,
        server_external_addresses: object.texts("ServerExternalAddresses")?,
    };
    if request.peer.is_empty() {
        return Err(ApiError::bad_request(
            "peering.name.missing",
            "PeerName is required in the payload when generating a new peering token.",
        ));
    }
    let token = operator(&call)?.generate_token(request).await?;
    Ok(ApiReply::json_from(|json| {
        json.object(|json| json.key("PeeringToken").string(&token));
    }))
}

/// Handles `POST /v1/peering/establish`, which establishes a peering using the peer's token.
pub(crate) async fn establish(mut call: ApiCall) -> Result<ApiReply, ApiError> {
    let body = call
        .optional_json(&schemas::mesh::PEERING_ESTABLISHMENT)
        .await?;
    let object = peering_arguments(&body)?;
    let request = PeeringEstablishRequest {
        peer: object.text("PeerName")?,
        token: object.text("PeeringToken")?,
        meta: object.text_map("Meta")?,
    };
    for (value, name, reason) in [
        (&request.peer, "PeerName", "peering.name.missing"),
        (&request.token, "PeeringToken", "peering.token.missing"),
    ] {
        if value.is_empty() {
            let text = format!("{name} is required in the payload when establishing a peering.");
            return Err(ApiError::bad_request(reason, text));
        }
    }
    operator(&call)?.establish(request).await?;
    Ok(ApiReply::json(&b"{}"[..]))
}

fn peering_arguments(body: &Value) -> Result<JsonObject<'_>, ApiError> {
    if body.is_null() {
        return Err(ApiError::bad_request(
            "http.body.decode",
            "The peering arguments must be provided in the body",
        ));
    }
    let object = JsonObject::root(body)?;
    let partition = object.text("Partition")?;
    refuse_enterprise_scope(Some(&partition), "field", "Partition", "Partitions are")?;
    Ok(object)
}

/// Handles `DELETE /v1/peering/:name`. As in Consul, deleting a nonexistent peering succeeds.
pub(crate) async fn delete(call: ApiCall) -> Result<ApiReply, ApiError> {
    let name = call.required_name("Must specify a name to fetch.")?;
    operator(&call)?.delete(&name).await?;
    Ok(ApiReply::empty())
}

/// Handles `GET /v1/peering/:name` and `GET /v1/peering/:name/diagnosis`.
pub(crate) async fn get(call: ApiCall) -> Result<ApiReply, ApiError> {
    let name = call.required_name("Must specify a name to fetch.")?;
    let (name, wants_diagnosis) = match name.strip_suffix(DIAGNOSIS) {
        Some(name) => (name, true),
        None => (name.as_str(), false),
    };
    let found = Mutex::new(None);
    let reply = read(&call, ReadFeatures::PLAIN, |pass| {
        let answer = pass.reader.peering(name);
        let index = answer.index.get();
        if !pass.wants(index) {
            return ReadResult::unchanged(index);
        }
        *found.lock() = answer.rows.map(|row| PeeringContent::of(row, pass.state));
        ReadResult::exact(index, ApiReply::empty())
    })
    .await?;
    let Some(content) = found.into_inner() else {
        let text = format!("Peering not found for {name:?}");
        return Err(ApiError::not_found("peering.unknown", text));
    };
    let operator = operator(&call)?;
    if wants_diagnosis {
        let findings = operator.diagnose(&content.record.name).await;
        return Ok(with_json(reply, |json| {
            json.list(&findings, write_finding);
        }));
    }
    let streams = operator.streams().await;
    let now = call.api.deps.clock.wall();
    Ok(with_json(reply, |json| content.write(json, &streams, now)))
}

/// Handles `GET /v1/peerings`, which lists all peerings.
pub(crate) async fn list(call: ApiCall) -> Result<ApiReply, ApiError> {
    let found = Mutex::new(Vec::new());
    let reply = read(&call, ReadFeatures::PLAIN, |pass| {
        let answer = pass.reader.peerings();
        let index = answer.index.get();
        if !pass.wants(index) {
            return ReadResult::unchanged(index);
        }
        let rows = answer.rows.iter();
        *found.lock() = rows
            .map(|row| PeeringContent::of(row, pass.state))
            .collect();
        ReadResult::exact(index, ApiReply::empty())
    })
    .await?;
    let streams = operator(&call)?.streams().await;
    let now = call.api.deps.clock.wall();
    Ok(with_json(reply, |json| {
        json.list(&found.into_inner(), |json, row| {
            row.write(json, &streams, now);
        });
    }))
}

/// Sets the JSON body on a response that only contains the read's headers. The body is built separately so that stream
/// status is fetched after a blocking query has finished waiting.
fn with_json(mut reply: ApiReply, write: impl FnOnce(&mut JsonWriter)) -> ApiReply {
    let mut json = JsonWriter::with_capacity(1_024);
    write(&mut json);
    reply.content = ReplyContent::Whole(BodyKind::Json, json.into_bytes().into());
    reply
}

/// Returns the peering operator, or an error if peering is disabled.
fn operator(call: &ApiCall) -> Result<&dyn PeeringOperator, ApiError> {
    call.api.deps.peerings.as_deref().ok_or_else(|| {
        let text = "peering is off on this server: its configuration has peering.enabled = false";
        let status = StatusCode::SERVICE_UNAVAILABLE;
        ApiError::new(status, "peering.unavailable", text)
    })
}

/// A peering record with its imported and exported services, as read from the replicated state.
struct PeeringContent {
    record: Peering,
    imported: Vec<String>,
    exported: Vec<String>,
}

impl PeeringContent {
    fn of(record: &Peering, state: &CatalogState) -> Self {
        let (_, imported) = imported_services(state, &record.name, &ReadTrace::off());
        let exported = match record.stage() {
            PeeringStage::Active => exported_services(state, &record.name),
            // Nothing is exported if the peer has not used its token yet, or if either side has deleted the peering.
            _ => BTreeSet::new(),
        };
        Self {
            record: record.clone(),
            imported,
            exported: exported.iter().map(|name| name.to_string()).collect(),
        }
    }

    fn write(
        &self,
        json: &mut JsonWriter,
        streams: &BTreeMap<String, PeeringStreamStatus>,
        now: UnixMillis,
    ) {
        let record = &self.record;
        let stream = streams.get(&record.name);
        json.object(|json| {
            json.key("ID").string(&record.id);
            json.key("Name").string(&record.name);
            if !record.meta.is_empty() {
                json.key("Meta").string_map(&record.meta);
            }
            json.key("State").string(state_name(record, stream));
            let peer_server = match record.trust_domain.as_str() {
                "" => String::new(),
                domain => format!("server.{}.peering.{domain}", record.peer_datacenter),
            };
            for (name, text) in [
                ("PeerID", &record.peer_id),
                ("PeerServerName", &peer_server),
            ] {
                if !text.is_empty() {
                    json.key(name).string(text);
                }
            }
            for (name, texts) in [
                ("PeerCAPems", &record.server_roots),
                ("PeerServerAddresses", &record.server_addresses),
            ] {
                if !texts.is_empty() {
                    json.key(name).strings(texts);
                }
            }
            json.key("StreamStatus").object(|json| {
                json.key("ImportedServices").strings(&self.imported);
                json.key("ExportedServices").strings(&self.exported);
                let mut time = |name: &'static str, age: Option<Duration>| match age {
                    Some(age) => {
                        let at = now.get().saturating_sub(saturating_millis(age));
                        json.key(name).string(&rfc3339(UnixMillis(at)));
                    }
                    None => json.key(name).null(),
                };
                time("LastHeartbeat", stream.and_then(|one| one.last_heartbeat));
                time("LastReceive", stream.and_then(|one| one.last_receive));
                time("LastSend", stream.and_then(|one| one.last_send));
                // `LastError` is a weft extension that explains why the stream is disconnected.
                if let Some(error) = stream.and_then(|one| one.last_error.as_deref()) {
                    json.key("LastError").string(error);
                }
            });
            json.key("Remote").object(|json| {
                json.key("Partition").string("");
                json.key("Datacenter").string(&record.peer_datacenter);
            });
            json.key("CreateIndex").number(record.create_index);
            json.key("ModifyIndex").number(record.modify_index);
        });
    }
}

/// Returns Consul's name for the state of a peering.
fn state_name(record: &Peering, stream: Option<&PeeringStreamStatus>) -> &'static str {
    match record.stage() {
        PeeringStage::Unspecified => "UNDEFINED",
        PeeringStage::Pending => "PENDING",
        PeeringStage::Establishing => "ESTABLISHING",
        PeeringStage::Active if is_heartbeat_overdue(stream) => "FAILING",
        PeeringStage::Active => "ACTIVE",
        PeeringStage::Deleting => "DELETING",
        PeeringStage::Terminated => "TERMINATED",
    }
}

/// Returns `true` if the peer's last heartbeat is too old. If no heartbeat has been received yet (e.g. after a
/// restart), returns `true` unless the stream is connected.
fn is_heartbeat_overdue(stream: Option<&PeeringStreamStatus>) -> bool {
    stream.is_none_or(|stream| match stream.last_heartbeat {
        Some(age) => age > HEARTBEAT_TIMEOUT,
        None => !stream.is_connected,
    })
}

fn write_finding(json: &mut JsonWriter, finding: &PeeringFinding) {
    json.object(|json| {
        json.key("Step").string(&finding.step);
        json.key("OK").boolean(finding.is_ok);
        json.key("Detail").string(&finding.detail);
        json.key("Remedy").string(&finding.remedy);
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn active_peering_without_heartbeat_is_reported_as_failing() {
        let record = |stage: PeeringStage| Peering {
            stage: stage.into(),
            ..Peering::default()
        };
        let stream = |is_connected: bool, heartbeat: Option<u64>| PeeringStreamStatus {
            is_connected,
            last_heartbeat: heartbeat.map(Duration::from_secs),
            ..PeeringStreamStatus::default()
        };
        for (stage, stream, name) in [
            (PeeringStage::Pending, None, "PENDING"),
            (PeeringStage::Active, Some(stream(true, None)), "ACTIVE"),
            (
                PeeringStage::Active,
                Some(stream(false, Some(60))),
                "ACTIVE",
            ),
            (
                PeeringStage::Active,
                Some(stream(false, Some(121))),
                "FAILING",
            ),
            (PeeringStage::Active, Some(stream(false, None)), "FAILING"),
            (PeeringStage::Active, None, "FAILING"),
            (PeeringStage::Terminated, None, "TERMINATED"),
        ] {
            assert_eq!(state_name(&record(stage), stream.as_ref()), name);
        }
    }
}
