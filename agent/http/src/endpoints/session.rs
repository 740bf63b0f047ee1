//! Handlers for `/v1/session/*`.
//!
//! The TTL range is validated here because it depends on the agent's configuration. Session expiry timers run on the
//! leader.
//!
//! See the Consul HTTP API docs, "Sessions".

use std::time::Duration;

use weft_catalog::acl::{AclAccess, AclResource};
use weft_catalog::{CatalogState, ReadTrace};
use weft_proto::json::{DecodeError, JsonObject, JsonWriter, input, records};
use weft_proto::v1::{self, stamped::Command};
use weft_proto::{duration, ids};

use crate::request::blocking::{ReadFeatures, ReadResult, read};
use crate::request::body::schemas;
use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::narrowing_fields::{refuse_field, refuse_partition};
use crate::request::reply::ApiReply;

/// Maximum TTL, as in Consul.
const TTL_MAX: Duration = Duration::from_secs(86_400);

pub(crate) async fn create(mut call: ApiCall) -> Result<ApiReply, ApiError> {
    let body = call.optional_json(&schemas::catalog::SESSION).await?;
    let object = JsonObject::root(&body)?;
    refuse_partition(&object)?;
    refuse_field(
        &object,
        "Namespace",
        "sessions exist only in the namespace default; remove the field",
    )?;
    let session = input::session(&object, ids::new_uuid(), call.agent_node());
    let session = session.map_err(decode_failed)?;
    call.guard.require(
        AclResource::Session,
        session.node.as_bytes(),
        AclAccess::Write,
    )?;
    check_ttl(&session, call.api.config.session_ttl_min)?;
    if !matches!(session.behavior.as_str(), "release" | "delete") {
        let text = format!("Invalid Behavior setting '{}'", session.behavior);
        return Err(ApiError::internal("session.behavior", text));
    }
    let id = session.id.clone();
    let outcome = call
        .write(Command::SessionCreate(v1::SessionCreate {
            session: Some(session),
        }))
        .await?;
    let id = match outcome.result {
        Some(v1::outcome::Result::Session(made)) => made.id,
        _ => id,
    };
    Ok(ApiReply::json_from(|json| {
        json.object(|json| json.key("ID").string(&id))
    }))
}

/// Converts a decode error to an API error. An invalid TTL results in a 500 to match Consul, which parses the TTL after
/// the rest of the body.
fn decode_failed(error: DecodeError) -> ApiError {
    let is_ttl = matches!(&error, DecodeError::Value { field, .. } if field == "TTL");
    let failure = ApiError::from(error);
    if is_ttl {
        failure.into_internal()
    } else {
        failure
    }
}

/// Checks that the TTL is within the allowed range. The 500 status and the message match Consul's, because clients
/// match on the message.
fn check_ttl(session: &v1::Session, min: Duration) -> Result<(), ApiError> {
    // Re-parse the string instead of using the millisecond value, so that a sub-millisecond TTL is not rounded down to
    // "no TTL".
    let ttl = duration::parse(&session.ttl).unwrap_or_default();
    if ttl.is_zero() || (min..=TTL_MAX).contains(&ttl) {
        return Ok(());
    }
    let text = format!(
        "Invalid Session TTL '{}', must be between [{}={}]",
        ttl.as_nanos(),
        duration::format(min),
        duration::format(TTL_MAX)
    );
    Err(ApiError::internal("session.ttl", text))
}

fn id(call: &ApiCall) -> Result<String, ApiError> {
    call.required_name("Missing session")
}

/// Requires `session:write` on the session's node, and returns `true` if the session exists. An unknown session needs
/// no permission, so that clients can always detect that their session has expired.
async fn require_on_node(call: &ApiCall, id: &str) -> Result<bool, ApiError> {
    let node_in = |state: &CatalogState| {
        let trace = ReadTrace::off();
        let session = state.read(&trace).session(id).rows;
        session.map(|session| session.node.clone())
    };
    let mut node = node_in(&call.api.deps.backend.state());
    if node.is_none() {
        // Retry with an up-to-date state, because this server may not have applied the session's creation yet.
        let state = call.state_for_permissions().await?;
        node = node_in(&state);
    }
    let Some(node) = node else {
        return Ok(false);
    };
    call.guard
        .require(AclResource::Session, node.as_bytes(), AclAccess::Write)?;
    Ok(true)
}

pub(crate) async fn destroy(call: ApiCall) -> Result<ApiReply, ApiError> {
    let id = id(&call)?;
    let exists = require_on_node(&call, &id).await?;
    if !exists && call.guard.is_enforced() {
        // Consul only returns this error when ACLs are enabled.
        let text = format!("Unknown session {id:?}");
        return Err(ApiError::internal("session.unknown", text));
    }
    call.write(Command::SessionDestroy(v1::SessionDestroy { id }))
        .await?;
    Ok(ApiReply::json_bool(true))
}

pub(crate) async fn renew(call: ApiCall) -> Result<ApiReply, ApiError> {
    let id = id(&call)?;
    require_on_node(&call, &id).await?;
    let outcome = call
        .write(Command::SessionRenew(v1::SessionRenew { id: id.clone() }))
        .await?;
    match outcome.result {
        Some(v1::outcome::Result::Session(session)) => Ok(ApiReply::json_from(|json| {
            json.array(|json| records::session(json, &session))
        })),
        _ => Err(ApiError::not_found(
            "session.unknown",
            format!("Session id {id:?} not found"),
        )),
    }
}

pub(crate) async fn info(call: ApiCall) -> Result<ApiReply, ApiError> {
    let id = id(&call)?;
    read(&call, ReadFeatures::PLAIN, |pass| {
        let answer = pass.reader.session(&id);
        let index = answer.index.get();
        let present = answer.rows.is_some();
        let reply = sessions(&call, answer.rows);
        if present {
            ReadResult::exact(index, reply)
        } else {
            ReadResult::coarse(index, reply)
        }
    })
    .await
}

pub(crate) async fn list(call: ApiCall) -> Result<ApiReply, ApiError> {
    read(&call, ReadFeatures::PLAIN, |pass| {
        let answer = pass.reader.sessions();
        let index = answer.index.get();
        if !pass.wants(index) {
            return ReadResult::unchanged(index);
        }
        ReadResult::exact(index, sessions(&call, answer.rows))
    })
    .await
}

pub(crate) async fn of_node(call: ApiCall) -> Result<ApiReply, ApiError> {
    let node = call.required_name("Missing node name")?;
    read(&call, ReadFeatures::PLAIN, |pass| {
        let answer = pass.reader.sessions_of_node(&node);
        ReadResult::coarse(answer.index.get(), sessions(&call, answer.rows))
    })
    .await
}

fn sessions<'a>(
    call: &ApiCall,
    rows: impl IntoIterator<Item = &'a std::sync::Arc<v1::Session>>,
) -> ApiReply {
    let shown = rows.into_iter().filter(|session| {
        call.guard
            .may_read(AclResource::Session, session.node.as_bytes())
    });
    let mut json = JsonWriter::default();
    json.list(shown, |json, session| records::session(json, session));
    ApiReply::json(json.into_bytes())
}
