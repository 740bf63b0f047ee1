//! Policy endpoints: `/v1/acl/policy*` and `/v1/acl/policies`.
//!
//! Policy rules are parsed here, so that servers do not need to parse them when they apply the write.
//!
//! See the Consul HTTP API docs, "ACL Policies".

use std::sync::Arc;

use weft_catalog::acl::{MANAGEMENT_POLICY, READ_ONLY_POLICY, has_glob_rules, rule_warnings};
use weft_catalog::{CatalogState, IndexedResult, ReadTrace};
use weft_config::acl_rules;
use weft_proto::ids;
use weft_proto::json::{DecodeError, JsonObject};
use weft_proto::v1::{self, acl_command::Op};

use super::endpoint::is_import;
use super::endpoint::{
    current_state, decode_body, deleted_after_write, require_enabled, require_writable,
    show_records, write,
};
use super::json::{write_policy, write_policy_stub};
use super::names::{is_policy_name, is_uuid};
use super::request_body::AclRequestBody;
use crate::request::blocking::{ReadFeatures, ReadPass, ReadResult, read};
use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::reply::ApiReply;
use crate::request::warnings::with_warnings;

/// Reason ID of a warning about a deny rule that protects less than it appears to.
const INEFFECTIVE_REASON: &str = "acl.policy.ineffective_rule";

fn parse(object: &JsonObject<'_>) -> Result<v1::AclPolicy, DecodeError> {
    Ok(v1::AclPolicy {
        id: object.text("ID")?,
        name: object.text("Name")?,
        description: object.text("Description")?,
        rules: object.text("Rules")?,
        datacenters: object.texts("Datacenters")?,
        ..v1::AclPolicy::default()
    })
}

pub(crate) async fn create(mut call: ApiCall) -> Result<ApiReply, ApiError> {
    require_writable(&call)?;
    let policy = decode_body(&mut call, AclRequestBody::Policy, parse).await?;
    if !policy.id.is_empty() {
        let text = "Cannot specify the ID when creating a new policy";
        return Err(ApiError::bad_request("acl.id.given", text));
    }
    put(&call, policy).await
}

pub(crate) async fn update(mut call: ApiCall) -> Result<ApiReply, ApiError> {
    require_writable(&call)?;
    let id = call.path_name()?;
    let policy = decode_body(&mut call, AclRequestBody::Policy, parse).await?;
    if !policy.id.is_empty() && !policy.id.eq_ignore_ascii_case(&id) {
        let text = "Policy ID in URL and payload do not match";
        return Err(ApiError::bad_request("acl.id.mismatch", text));
    }
    put(&call, v1::AclPolicy { id, ..policy }).await
}

/// Creates the policy, or updates it if it has an ID.
async fn put(call: &ApiCall, policy: v1::AclPolicy) -> Result<ApiReply, ApiError> {
    let state = current_state(call).await?;
    let is_import = is_import(
        call,
        state
            .read(&ReadTrace::off())
            .acl_policy(&policy.id)
            .rows
            .is_some(),
    ) && is_uuid(&policy.id);
    let is_update = !policy.id.is_empty() && !is_import;
    let policy = if is_import {
        v1::AclPolicy {
            id: policy.id.clone(),
            ..checked(
                &state,
                v1::AclPolicy {
                    id: String::new(),
                    ..policy
                },
            )?
        }
    } else {
        checked(&state, policy)?
    };
    let id = policy.id.clone();
    let state = write(call, Op::PolicySet(policy), is_update).await?;
    let trace = ReadTrace::off();
    let written = state.read(&trace).acl_policy(&id).rows;
    let written = written.ok_or_else(|| deleted_after_write("policy"))?;
    if let Some(detail) = rule_warnings(&written.parsed).first() {
        call.api
            .metrics
            .count_body_warning(call.route, INEFFECTIVE_REASON);
        tracing::warn!(reason = INEFFECTIVE_REASON, acl.policy = %written.name, %detail, "a deny rule protects less than it appears to");
    }
    let reply = policy_reply(written);
    // Consul stores glob rules and ignores them, so a client needs a confirmation that they are enforced.
    Ok(reply.applied(has_glob_rules(&written.parsed).then_some("globs")))
}

/// Builds the response with a policy, and with the warnings about its rules.
fn policy_reply(policy: &v1::AclPolicy) -> ApiReply {
    let warnings = rule_warnings(&policy.parsed).into_iter();
    with_warnings(
        ApiReply::json_from(|json| write_policy(json, policy)),
        warnings
            .map(|warning| format!("Rules: {warning}"))
            .collect(),
    )
}

async fn show_policy(
    call: &ApiCall,
    find: impl for<'a> Fn(&ReadPass<'a>) -> IndexedResult<Option<&'a Arc<v1::AclPolicy>>> + Send + Sync,
) -> Result<ApiReply, ApiError> {
    read(call, ReadFeatures::PLAIN, |pass| {
        let found = find(pass);
        let reply = found
            .rows
            .map_or_else(|| unknown().into_reply(), |policy| policy_reply(policy));
        ReadResult::coarse(found.index.get(), reply)
    })
    .await
}

/// Validates the policy against the existing policies and parses its rules. Generates an ID if the policy is new.
fn checked(state: &CatalogState, policy: v1::AclPolicy) -> Result<v1::AclPolicy, ApiError> {
    let trace = ReadTrace::off();
    let reader = state.read(&trace);
    let known = match policy.id.as_str() {
        "" => None,
        id if !is_uuid(id) => {
            let text = "Policy ID invalid UUID";
            return Err(ApiError::internal("acl.id.invalid", text));
        }
        id => Some(reader.acl_policy(id).rows.ok_or_else(|| {
            ApiError::internal("acl.policy.unknown", format!("cannot find policy {id}"))
        })?),
    };
    if known.is_none_or(|known| known.name != policy.name) {
        check_name(&policy.name)?;
        if reader.acl_policy_by_name(&policy.name).rows.is_some() {
            // Consul capitalizes this message differently for creates and updates.
            let what = if known.is_none() {
                "Policy with Name"
            } else {
                "policy with name"
            };
            let text = format!("Invalid Policy: A {what} {:?} already exists", policy.name);
            return Err(ApiError::internal("acl.policy.name_taken", text));
        }
    }
    let (id, parsed) = match known {
        None => (ids::new_uuid(), parse_rules(&policy.rules)?),
        Some(known) => {
            check_builtin(known, &policy)?;
            // Do not re-parse unchanged rules, so that they remain valid even if the parser has become stricter.
            let parsed = if policy.rules == known.rules {
                known.parsed.clone()
            } else {
                parse_rules(&policy.rules)?
            };
            (known.id.clone(), parsed)
        }
    };
    Ok(v1::AclPolicy {
        id,
        parsed,
        ..policy
    })
}

/// Rejects changes to the rules or datacenters of a built-in policy.
fn check_builtin(known: &v1::AclPolicy, policy: &v1::AclPolicy) -> Result<(), ApiError> {
    let changed = if !policy.datacenters.is_empty() {
        "Datacenters of"
    } else if policy.rules != known.rules {
        "Rules for"
    } else {
        return Ok(());
    };
    if !is_builtin(&known.id) {
        return Ok(());
    }
    let name = &known.name;
    let text = format!("Changing the {changed} the builtin {name} policy is not permitted");
    Err(ApiError::internal("acl.policy.builtin", text))
}

fn check_name(name: &str) -> Result<(), ApiError> {
    let text = if name.is_empty() {
        "Invalid Policy: no Name is set"
    } else if !is_policy_name(name) {
        "Invalid Policy: invalid Name. Only alphanumeric characters, '-' and '_' are allowed"
    } else {
        return Ok(());
    };
    Err(ApiError::internal("acl.policy.name", text))
}

fn parse_rules(rules: &str) -> Result<Vec<v1::AclRule>, ApiError> {
    acl_rules::parse(rules).map_err(|error| {
        let text = format!("Failed to parse ACL rules: {error}");
        ApiError::bad_request("acl.policy.rules", text)
    })
}

fn is_builtin(id: &str) -> bool {
    id == MANAGEMENT_POLICY || id == READ_ONLY_POLICY
}

fn unknown() -> ApiError {
    let text = "Requested policy does not exist: ACL not found";
    ApiError::not_found("acl.policy.unknown", text)
}

pub(crate) async fn get(call: ApiCall) -> Result<ApiReply, ApiError> {
    require_enabled(&call)?;
    let id = call.required_name("Missing policy ID")?;
    show_policy(&call, |pass| pass.reader.acl_policy(&id)).await
}

pub(crate) async fn get_by_name(call: ApiCall) -> Result<ApiReply, ApiError> {
    require_enabled(&call)?;
    let name = call.required_name("Missing policy Name")?;
    show_policy(&call, |pass| pass.reader.acl_policy_by_name(&name)).await
}

pub(crate) async fn list(call: ApiCall) -> Result<ApiReply, ApiError> {
    require_enabled(&call)?;
    show_records(
        &call,
        |reader| reader.acl_policies(),
        |_| true,
        |json, _, policy| write_policy_stub(json, policy),
    )
    .await
}

pub(crate) async fn delete(call: ApiCall) -> Result<ApiReply, ApiError> {
    require_writable(&call)?;
    let id = call.required_name("Missing policy ID")?;
    let state = current_state(&call).await?;
    let id = deletable(&state, &id)?;
    write(&call, Op::PolicyDelete(id), false).await?;
    Ok(ApiReply::json_bool(true))
}

/// Checks that the policy exists and is not built in, and returns its stored ID.
fn deletable(state: &CatalogState, id: &str) -> Result<String, ApiError> {
    let trace = ReadTrace::off();
    let policy = state.read(&trace).acl_policy(id).rows;
    let policy = policy
        .ok_or_else(|| ApiError::not_found("acl.policy.unknown", "Cannot find policy to delete"))?;
    if is_builtin(&policy.id) {
        let name = &policy.name;
        let text = format!("Delete operation not permitted on the builtin {name} policy");
        return Err(ApiError::internal("acl.policy.builtin", text));
    }
    Ok(policy.id.clone())
}
