//! `/v1/operator/join-token*`: tokens with which new nodes obtain their certificate. Not in Consul.
//!
//! Owns: their JSON. The text of a token is returned only once.
//! Never: stores a secret; the state contains its hash.

use std::time::Duration;

use weft_catalog::acl::{AclAccess, AclResource};
use weft_catalog::required_cluster_version;
use weft_catalog::{FINALIZE_HINT, JOIN_TOKEN_TTL_MILLIS_MAX};
use weft_proto::clock::rfc3339;
use weft_proto::duration;
use weft_proto::ids::{self, UnixMillis};
use weft_proto::json::{JsonObject, JsonWriter};
use weft_proto::v1::join_token_command::Op;
use weft_proto::v1::{self, stamped::Command};

use crate::endpoints::acl::names::is_service_identity_name;
use crate::request::blocking::{ReadFeatures, ReadResult, read};
use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::reply::ApiReply;

/// Default of `TTL`.
const TTL_DEFAULT: Duration = Duration::from_hours(1);

const SERVICES_MAX: usize = 64;

pub(crate) async fn create(mut call: ApiCall) -> Result<ApiReply, ApiError> {
    call.guard
        .require(AclResource::Operator, b"", AclAccess::Write)?;
    let body = call.optional_json().await?;
    let body = JsonObject::root(&body)?;
    let node = body.text("Node")?;
    if node.is_empty() {
        return Err(ApiError::bad_request(
            "join_token.node",
            "Missing Node: a join token is valid for one node; set its name",
        ));
    }
    // The new agent gets an ACL token with write access to its node.
    call.guard
        .require(AclResource::Node, node.as_bytes(), AclAccess::Write)?;
    let (services, gateways) = (body.texts("Services")?, body.texts("Gateways")?);
    authorize_services(&call, &services, &gateways)?;
    let ttl = body.duration("TTL")?.unwrap_or(TTL_DEFAULT);
    let ttl_millis = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
    if !(1_000..=JOIN_TOKEN_TTL_MILLIS_MAX).contains(&ttl_millis) {
        return Err(ApiError::bad_request(
            "join_token.ttl",
            format!("TTL {} is not between 1s and 168h", duration::format(ttl)),
        ));
    }
    let deps = &call.api.deps;
    let expires = deps.clock.wall().get().saturating_add(ttl_millis);
    let ticket = deps.operator.join_ticket(&node, expires)?;
    let id = ids::new_uuid();
    let create = v1::JoinTokenCreate {
        id: id.clone(),
        secret_hash: ticket.secret_hash,
        node: node.clone(),
        ttl_millis,
        services,
        gateways,
    };
    let command = Command::JoinToken(v1::JoinTokenCommand {
        op: Some(Op::Create(create)),
    });
    if required_cluster_version(&command) > deps.backend.state().cluster_version().max(1) {
        return Err(ApiError::internal(
            "join_token.not_ready",
            format!("a join token cannot name services yet: {FINALIZE_HINT}"),
        ));
    }
    call.write(command).await?;
    Ok(ApiReply::json_from(|json| {
        json.object(|json| {
            json.key("ID").string(&id);
            json.key("Node").string(&node);
            json.key("Token").string(&ticket.text);
            json.key("ExpiresAt").string(&rfc3339(UnixMillis(expires)));
        });
    }))
}

/// Requires the rights that the machine gets for its services and gateways.
fn authorize_services(
    call: &ApiCall,
    services: &[String],
    gateways: &[String],
) -> Result<(), ApiError> {
    let invalid = |text| Err(ApiError::bad_request("join_token.service", text));
    if services.len() + gateways.len() > SERVICES_MAX {
        return invalid(format!(
            "a join token names at most {SERVICES_MAX} services and gateways"
        ));
    }
    for name in services.iter().chain(gateways) {
        if !is_service_identity_name(name) {
            return invalid(format!(
                "{name:?} cannot be the name of a service in a token: use lower-case letters, digits, - and _"
            ));
        }
        call.guard
            .require(AclResource::Service, name.as_bytes(), AclAccess::Write)?;
    }
    for name in services {
        call.guard.require(
            AclResource::Service,
            format!("{name}-sidecar-proxy").as_bytes(),
            AclAccess::Write,
        )?;
    }
    match gateways {
        [] => Ok(()),
        _ => call.guard.require(AclResource::Mesh, b"", AclAccess::Read),
    }
}

pub(crate) async fn list(call: ApiCall) -> Result<ApiReply, ApiError> {
    let now = call.api.deps.clock.wall().get();
    read(&call, ReadFeatures::PLAIN, |pass| {
        let answer = pass.reader.join_tokens();
        let rows = answer.rows;
        let reply = ApiReply::json_from(|json| {
            json.list(&rows, |json, token| row(json, token, now));
        });
        ReadResult::coarse(answer.index.get(), reply)
    })
    .await
}

fn row(json: &mut JsonWriter, token: &v1::JoinToken, now: u64) {
    let status = match (token.used_millis, token.expires_millis) {
        (0, expires) if expires <= now => "expired",
        (0, _) => "open",
        _ => "used",
    };
    json.object(|json| {
        json.key("ID").string(&token.id);
        json.key("Node").string(&token.node);
        json.key("Status").string(status);
        for (key, names) in [("Services", &token.services), ("Gateways", &token.gateways)] {
            if !names.is_empty() {
                json.key(key).strings(names);
            }
        }
        json.key("CreatedAt")
            .string(&rfc3339(UnixMillis(token.created_millis)));
        json.key("ExpiresAt")
            .string(&rfc3339(UnixMillis(token.expires_millis)));
        if token.used_millis != 0 {
            json.key("UsedAt")
                .string(&rfc3339(UnixMillis(token.used_millis)));
        }
        json.key("CreateIndex").number(token.create_index);
        json.key("ModifyIndex").number(token.modify_index);
    });
}

pub(crate) async fn revoke(call: ApiCall) -> Result<ApiReply, ApiError> {
    let id = call.required_name("Missing join token ID")?;
    call.write(Command::JoinToken(v1::JoinTokenCommand {
        op: Some(Op::Revoke(id)),
    }))
    .await?;
    Ok(ApiReply::json_bool(true))
}
