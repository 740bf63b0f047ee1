//! Templated policy endpoints: `/v1/acl/templated-policies` and `/v1/acl/templated-policy/*`.
//!
//! See the Consul HTTP API docs, "ACL Templated Policies".

use weft_catalog::acl::identity::{TEMPLATES, TemplateInfo, template_rules};
use weft_proto::json::{DecodeError, JsonObject, JsonWriter};

use super::endpoint::{decode_body, require_enabled};
use super::expanded_token::synthetic_policy;
use super::grants::check_variable;
use super::json::write_policy;
use super::request_body::AclRequestBody;
use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::reply::ApiReply;

const MISSING_NAME: &str = "Missing templated policy Name";
const REASON: &str = "acl.template";

pub(crate) async fn list(call: ApiCall) -> Result<ApiReply, ApiError> {
    require_enabled(&call)?;
    let mut templates: Vec<&TemplateInfo> = TEMPLATES.iter().collect();
    templates.sort_by_key(|info| info.name);
    Ok(ApiReply::json_from(|json| {
        json.object(|json| {
            for info in templates {
                write_template(json.dynamic_key(info.name), info);
            }
        });
    }))
}

fn write_template(json: &mut JsonWriter, info: &TemplateInfo) {
    json.object(|json| {
        json.key("TemplateName").string(info.name);
        json.key("Schema").string(info.schema);
        json.key("Template").string(info.template);
        json.key("Description").string(info.description);
    });
}

fn find(name: &str) -> Option<&'static TemplateInfo> {
    TEMPLATES.iter().find(|info| info.name == name)
}

pub(crate) async fn get(call: ApiCall) -> Result<ApiReply, ApiError> {
    require_enabled(&call)?;
    let name = call.required_name(MISSING_NAME)?;
    let info = find(&name).ok_or_else(|| {
        let text = format!("Invalid templated policy Name: {name}");
        ApiError::bad_request(REASON, text)
    })?;
    Ok(ApiReply::json_from(|json| write_template(json, info)))
}

/// Renders a template with the variable from the request body and returns the resulting policy.
pub(crate) async fn preview(mut call: ApiCall) -> Result<ApiReply, ApiError> {
    require_enabled(&call)?;
    let name = call.required_name(MISSING_NAME)?;
    let info = find(&name).ok_or_else(|| {
        let text = format!("templated policy {name:?} does not exist");
        ApiError::bad_request(REASON, text)
    })?;
    let variable =
        decode_body(&mut call, AclRequestBody::TemplateVariables, parse_variable).await?;
    let rules = check_variable(info, &variable).and_then(|()| {
        template_rules(info.name, &variable).ok_or_else(|| "it has no rules".to_owned())
    });
    let rules = rules.map_err(|why| {
        let text = format!("validation error for templated policy: {name:?}: {why}");
        ApiError::bad_request(REASON, text)
    })?;
    let policy = synthetic_policy(info.name, &rules, &[]);
    Ok(ApiReply::json_from(|json| write_policy(json, &policy)))
}

fn parse_variable(object: &JsonObject<'_>) -> Result<String, DecodeError> {
    object.text("Name")
}
