//! Binding rule endpoints: `/v1/acl/binding-rule*` and `/v1/acl/binding-rules`.
//!
//! The rules are evaluated by [`weft_login`] on each login.
//!
//! See the Consul HTTP API docs, "ACL Binding Rules".

use std::collections::BTreeMap;
use std::sync::Arc;

use weft_catalog::{CatalogState, ReadTrace};
use weft_proto::ids;
use weft_proto::json::{DecodeError, JsonObject};
use weft_proto::v1::{self, acl_command::Op};

use super::auth_method;
use super::endpoint::is_import;
use super::endpoint::{
    current_state, decode_body, deleted_after_write, require_enabled, require_writable,
    show_record, show_records, write,
};
use super::json::{BIND_VARIABLE, write_binding_rule};
use super::names::is_uuid;
use super::request_body::AclRequestBody;
use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::narrowing_fields::unsupported;
use crate::request::reply::ApiReply;

fn parse(object: &JsonObject<'_>) -> Result<v1::AclBindingRule, DecodeError> {
    let mut bind_vars = BTreeMap::new();
    if let Some(variables) = object.object("BindVars")? {
        bind_vars.insert(BIND_VARIABLE.to_owned(), variables.text(BIND_VARIABLE)?);
    }
    Ok(v1::AclBindingRule {
        id: object.text("ID")?,
        description: object.text("Description")?,
        auth_method: object.text("AuthMethod")?,
        selector: object.text("Selector")?,
        bind_type: object.text("BindType")?,
        bind_name: object.text("BindName")?,
        bind_vars,
        ..v1::AclBindingRule::default()
    })
}

pub(crate) async fn create(call: ApiCall) -> Result<ApiReply, ApiError> {
    put(call, String::new()).await
}

pub(crate) async fn update(call: ApiCall) -> Result<ApiReply, ApiError> {
    let id = call.path_name()?;
    put(call, id).await
}

/// Creates a binding rule if `id` is empty, and updates the rule with that ID otherwise.
async fn put(mut call: ApiCall, id: String) -> Result<ApiReply, ApiError> {
    require_writable(&call)?;
    let rule = decode_body(&mut call, AclRequestBody::BindingRule, parse).await?;
    if !rule.id.is_empty() && !rule.id.eq_ignore_ascii_case(&id) {
        let text = "BindingRule ID in URL and payload do not match";
        return Err(ApiError::bad_request("acl.id.mismatch", text));
    }
    let state = current_state(&call).await?;
    let is_import = is_import(&call, find(&state, &id).is_some()) && is_uuid(&id);
    let is_update = !id.is_empty() && !is_import;
    let rule = if is_import {
        v1::AclBindingRule {
            id,
            ..checked(
                &state,
                v1::AclBindingRule {
                    id: String::new(),
                    ..rule
                },
            )?
        }
    } else {
        checked(&state, v1::AclBindingRule { id, ..rule })?
    };
    let id = rule.id.clone();
    let state = write(&call, Op::BindingRuleSet(rule), is_update).await?;
    let written = find(&state, &id).ok_or_else(|| deleted_after_write("binding rule"))?;
    Ok(ApiReply::json_from(|json| {
        write_binding_rule(json, &written);
    }))
}

/// Validates a binding rule, and generates an ID if the rule is new.
fn checked(
    state: &CatalogState,
    mut rule: v1::AclBindingRule,
) -> Result<v1::AclBindingRule, ApiError> {
    if rule.id.is_empty() {
        rule.id = ids::new_uuid();
    } else if !is_uuid(&rule.id) {
        let text = "Binding Rule ID invalid UUID";
        return Err(ApiError::internal("acl.id.invalid", text));
    } else {
        let known = find(state, &rule.id).ok_or_else(|| {
            let text = format!("cannot find binding rule {}", rule.id);
            ApiError::internal("acl.binding_rule.unknown", text)
        })?;
        if rule.auth_method.is_empty() {
            rule.auth_method.clone_from(&known.auth_method);
        } else if rule.auth_method != known.auth_method {
            let text = "the AuthMethod field of an Binding Rule is immutable";
            return Err(ApiError::internal("acl.binding_rule.immutable", text));
        }
    }
    for (field, value) in [
        ("AuthMethod", &rule.auth_method),
        ("BindType", &rule.bind_type),
        ("BindName", &rule.bind_name),
    ] {
        if value.is_empty() {
            let text = format!("Invalid Binding Rule: no {field} is set");
            return Err(ApiError::internal("acl.binding_rule.incomplete", text));
        }
    }
    if rule.bind_type != "templated-policy" && !rule.bind_vars.is_empty() {
        let text =
            "invalid Binding Rule: BindVars cannot be set when bind type is not templated-policy.";
        return Err(ApiError::internal("acl.binding_rule.variables", text));
    }
    let method = auth_method::find(state, &rule.auth_method).ok_or_else(|| {
        let text = format!("cannot find auth method with name {:?}", rule.auth_method);
        ApiError::internal("acl.auth_method.unknown", text)
    })?;
    refuse_namespace_in_variable(state, &rule)?;
    weft_login::check_binding_rule_of_method(&rule, &method)?;
    Ok(rule)
}

/// Rejects a template variable that starts with a namespace. A login token stores only the interpolated variable, so a
/// slash in the variable is always interpreted as part of a name in the `default` namespace.
fn refuse_namespace_in_variable(
    state: &CatalogState,
    rule: &v1::AclBindingRule,
) -> Result<(), ApiError> {
    let variable = rule.bind_vars.get(BIND_VARIABLE);
    let prefix = variable.and_then(|name| Some(name.split_once('/')?.0));
    if prefix.is_some_and(|prefix| prefix.contains("${") || state.has_namespace(prefix)) {
        let advice = "the variable of a templated policy cannot name a namespace in a binding rule; use the BindType service with a BindName such as \"shop/web\", or bind a role";
        return Err(unsupported("BindVars", advice));
    }
    Ok(())
}

fn find(state: &CatalogState, id: &str) -> Option<Arc<v1::AclBindingRule>> {
    let trace = ReadTrace::off();
    state.read(&trace).acl_binding_rule(id).rows.cloned()
}

fn unknown() -> ApiError {
    let text = "Requested binding rule does not exist: ACL not found";
    ApiError::not_found("acl.binding_rule.unknown", text)
}

pub(crate) async fn get(call: ApiCall) -> Result<ApiReply, ApiError> {
    require_enabled(&call)?;
    let id = call.required_name("Missing binding rule ID")?;
    show_record(
        &call,
        |pass| pass.reader.acl_binding_rule(&id),
        unknown,
        |json, _, rule| write_binding_rule(json, rule),
    )
    .await
}

pub(crate) async fn list(call: ApiCall) -> Result<ApiReply, ApiError> {
    require_enabled(&call)?;
    let method = call.query.get("authmethod").unwrap_or_default();
    show_records(
        &call,
        |reader| reader.acl_binding_rules(),
        |rule| method.is_empty() || rule.auth_method.eq_ignore_ascii_case(method),
        |json, _, rule| write_binding_rule(json, rule),
    )
    .await
}

pub(crate) async fn delete(call: ApiCall) -> Result<ApiReply, ApiError> {
    require_writable(&call)?;
    let id = call.required_name("Missing binding rule ID")?;
    let state = current_state(&call).await?;
    let rule = find(&state, &id).ok_or_else(|| {
        let text = "Cannot find binding rule to delete";
        ApiError::not_found("acl.binding_rule.unknown", text)
    })?;
    write(&call, Op::BindingRuleDelete(rule.id.clone()), false).await?;
    Ok(ApiReply::json_bool(true))
}
