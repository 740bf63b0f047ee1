//! Role endpoints: `/v1/acl/role*` and `/v1/acl/roles`.
//!
//! See the Consul HTTP API docs, "ACL Roles".

use weft_catalog::{CatalogState, ReadTrace};
use weft_proto::ids;
use weft_proto::json::{DecodeError, JsonObject};
use weft_proto::v1::{self, acl_command::Op};

use super::endpoint::is_import;
use super::endpoint::{
    current_state, decode_body, deleted_after_write, require_enabled, require_writable,
    show_record, show_records, write,
};
use super::grants::{GrantOwner, RequestedGrants};
use super::json::write_role;
use super::names::{is_role_name, is_uuid};
use super::request_body::AclRequestBody;
use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::reply::ApiReply;

/// The body of a request that creates or changes a role.
struct RequestedRole {
    id: String,
    name: String,
    description: String,
    grants: RequestedGrants,
}

impl RequestedRole {
    fn parse(object: &JsonObject<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            id: object.text("ID")?,
            name: object.text("Name")?,
            description: object.text("Description")?,
            grants: RequestedGrants::parse(object)?,
        })
    }
}

pub(crate) async fn create(call: ApiCall) -> Result<ApiReply, ApiError> {
    put(call, String::new()).await
}

pub(crate) async fn update(call: ApiCall) -> Result<ApiReply, ApiError> {
    let id = call.path_name()?;
    put(call, id).await
}

/// Creates a role if `id` is empty, and updates the role with that ID otherwise.
async fn put(mut call: ApiCall, id: String) -> Result<ApiReply, ApiError> {
    require_writable(&call)?;
    let request = decode_body(&mut call, AclRequestBody::Role, RequestedRole::parse).await?;
    if !request.id.is_empty() && !request.id.eq_ignore_ascii_case(&id) {
        let text = "Role ID in URL and payload do not match";
        return Err(ApiError::bad_request("acl.id.mismatch", text));
    }
    let state = current_state(&call).await?;
    let is_import = is_import(
        &call,
        state.read(&ReadTrace::off()).acl_role(&id).rows.is_some(),
    ) && is_uuid(&id);
    let is_update = !id.is_empty() && !is_import;
    let role = if is_import {
        v1::AclRole {
            id,
            ..checked(&state, String::new(), request)?
        }
    } else {
        checked(&state, id, request)?
    };
    let id = role.id.clone();
    let state = write(&call, Op::RoleSet(role), is_update).await?;
    let trace = ReadTrace::off();
    let reader = state.read(&trace);
    let written = reader.acl_role(&id).rows;
    let written = written.ok_or_else(|| deleted_after_write("role"))?;
    Ok(ApiReply::json_from(|json| {
        write_role(json, reader, written);
    }))
}

/// Validates the role against the existing roles and resolves its links. Generates an ID if the role is new.
fn checked(
    state: &CatalogState,
    id: String,
    request: RequestedRole,
) -> Result<v1::AclRole, ApiError> {
    let trace = ReadTrace::off();
    let reader = state.read(&trace);
    check_name(&request.name)?;
    let known = match id.as_str() {
        "" => None,
        id if !is_uuid(id) => {
            return Err(ApiError::internal("acl.id.invalid", "Role ID invalid UUID"));
        }
        id => Some(reader.acl_role(id).rows.ok_or_else(|| {
            ApiError::internal("acl.role.unknown", format!("cannot find role {id}"))
        })?),
    };
    let is_renamed = known.is_none_or(|known| known.name != request.name);
    if is_renamed && reader.acl_role_by_name(&request.name).rows.is_some() {
        // Consul capitalizes this message differently for creates and updates.
        let what = if known.is_none() {
            "Role with Name"
        } else {
            "role with name"
        };
        let text = format!("Invalid Role: A {what} {:?} already exists", request.name);
        return Err(ApiError::internal("acl.role.name_taken", text));
    }
    let grants = request.grants.resolve(reader, GrantOwner::Role)?;
    Ok(v1::AclRole {
        id: known.map_or_else(ids::new_uuid, |known| known.id.clone()),
        name: request.name,
        description: request.description,
        policy_ids: grants.policy_ids,
        service_identities: grants.identities.services,
        node_identities: grants.identities.nodes,
        templated_policies: grants.identities.templated,
        ..v1::AclRole::default()
    })
}

fn check_name(name: &str) -> Result<(), ApiError> {
    let text = if name.is_empty() {
        "Invalid Role: no Name is set"
    } else if !is_role_name(name) {
        "Invalid Role: invalid Name. Only alphanumeric characters, '-' and '_' are allowed"
    } else {
        return Ok(());
    };
    Err(ApiError::internal("acl.role.name", text))
}

fn unknown() -> ApiError {
    let text = "Requested role does not exist: ACL not found";
    ApiError::not_found("acl.role.unknown", text)
}

pub(crate) async fn get(call: ApiCall) -> Result<ApiReply, ApiError> {
    require_enabled(&call)?;
    let id = call.required_name("Missing role ID")?;
    show_record(&call, |pass| pass.reader.acl_role(&id), unknown, write_role).await
}

pub(crate) async fn get_by_name(call: ApiCall) -> Result<ApiReply, ApiError> {
    require_enabled(&call)?;
    let name = call.required_name("Missing role Name")?;
    show_record(
        &call,
        |pass| pass.reader.acl_role_by_name(&name),
        unknown,
        write_role,
    )
    .await
}

pub(crate) async fn list(call: ApiCall) -> Result<ApiReply, ApiError> {
    require_enabled(&call)?;
    let policy = call.query.get("policy").unwrap_or_default();
    show_records(
        &call,
        |reader| reader.acl_roles(),
        |role| {
            let mut policies = role.policy_ids.iter();
            policy.is_empty() || policies.any(|id| id.eq_ignore_ascii_case(policy))
        },
        write_role,
    )
    .await
}

pub(crate) async fn delete(call: ApiCall) -> Result<ApiReply, ApiError> {
    require_writable(&call)?;
    let id = call.required_name("Missing role ID")?;
    let state = current_state(&call).await?;
    let known = {
        let trace = ReadTrace::off();
        state.read(&trace).acl_role(&id).rows.cloned()
    };
    let role = known
        .ok_or_else(|| ApiError::not_found("acl.role.unknown", "Cannot find role to delete"))?;
    write(&call, Op::RoleDelete(role.id.clone()), false).await?;
    Ok(ApiReply::json_bool(true))
}
