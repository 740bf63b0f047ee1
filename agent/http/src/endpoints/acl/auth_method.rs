//! Auth method endpoints: `/v1/acl/auth-method*` and `/v1/acl/auth-methods`.
//!
//! Secrets in an auth method's configuration are only shown to callers with `acl:write`. The configuration is validated
//! by [`weft_login`].
//!
//! See the Consul HTTP API docs, "ACL Auth Methods".

use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use serde_json::Value;
use weft_base::saturating_millis;
use weft_catalog::acl::{AclAccess, AclResource};
use weft_catalog::{CatalogState, FINALIZE_HINT, ReadTrace};
use weft_proto::duration;
use weft_proto::json::{DecodeError, JsonObject, JsonWriter};
use weft_proto::v1::{self, acl_command::Op};

use super::endpoint::{
    current_state, decode_body, deleted_after_write, require_enabled, require_writable,
    show_record, show_records, write,
};
use super::expiry::{TOKEN_TTL_MAX, TOKEN_TTL_MIN};
use super::json::write_auth_method;
use super::masked_config::{hide_secrets, restore_secrets};
use super::names::is_auth_method_name;
use super::request_body::AclRequestBody;
use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::reply::ApiReply;

/// The first cluster version in which every server can verify an `aws-iam` login. Older servers would store the auth
/// method, but reject the logins that they receive.
const AWS_IAM_MIN_VERSION: u32 = 7;

/// The body of a request that creates or changes an auth method.
struct RequestedMethod {
    /// All fields of the auth method except its configuration.
    method: v1::AclAuthMethod,
    max_token_ttl: Duration,
    config: Value,
}

impl RequestedMethod {
    fn parse(object: &JsonObject<'_>) -> Result<Self, DecodeError> {
        let max_token_ttl = object.duration("MaxTokenTTL")?.unwrap_or_default();
        let config = object.object("Config")?;
        let method = v1::AclAuthMethod {
            name: object.text("Name")?,
            r#type: object.text("Type")?,
            display_name: object.text("DisplayName")?,
            description: object.text("Description")?,
            max_token_ttl_millis: saturating_millis(max_token_ttl),
            token_locality: object.text("TokenLocality")?,
            token_name_format: object.text("TokenNameFormat")?,
            ..v1::AclAuthMethod::default()
        };
        Ok(Self {
            method,
            max_token_ttl,
            config: config.map_or_else(Value::default, |config| config.map().clone().into()),
        })
    }

    /// Validates all fields except the configuration. `known` is the existing auth method, if this is an update.
    fn check(&mut self, known: Option<&v1::AclAuthMethod>) -> Result<(), ApiError> {
        let method = &mut self.method;
        if method.name.is_empty() {
            let text = "Invalid Auth Method: no Name is set";
            return Err(ApiError::internal("acl.auth_method.name", text));
        }
        if !is_auth_method_name(&method.name) {
            let text = "Invalid Auth Method: invalid Name. Only alphanumeric characters, '-' and '_' are allowed";
            return Err(ApiError::internal("acl.auth_method.name", text));
        }
        if let Some(known) = known {
            if method.r#type.is_empty() {
                method.r#type.clone_from(&known.r#type);
            } else if method.r#type != known.r#type {
                let text = "the Type field of an Auth Method is immutable";
                return Err(ApiError::internal("acl.auth_method.immutable", text));
            }
        }
        if !matches!(&*method.r#type, "aws-iam" | "jwt" | "kubernetes" | "oidc") {
            let text = "Invalid Auth Method: Type should be one of: [aws-iam jwt kubernetes oidc]";
            return Err(ApiError::internal("acl.auth_method.type", text));
        }
        if !matches!(method.token_locality.as_str(), "" | "local" | "global") {
            let text = "Invalid Auth Method: TokenLocality should be one of 'local' or 'global'";
            return Err(ApiError::internal("acl.auth_method.locality", text));
        }
        check_ttl(&method.r#type, self.max_token_ttl)
            .map_err(|text| ApiError::internal("acl.auth_method.ttl", text))
    }
}

/// Validates the auth method's maximum token TTL. Zero means unlimited.
fn check_ttl(kind: &str, ttl: Duration) -> Result<(), String> {
    if ttl.is_zero() {
        return if kind == "oidc" {
            Err("Invalid Auth Method: MaxTokenTTL is required for type oidc".to_owned())
        } else {
            Ok(())
        };
    }
    let (limit, bound) = if ttl > TOKEN_TTL_MAX {
        ("more", TOKEN_TTL_MAX)
    } else if ttl < TOKEN_TTL_MIN {
        ("less", TOKEN_TTL_MIN)
    } else {
        return Ok(());
    };
    Err(format!(
        "MaxTokenTTL {} cannot be {limit} than {}",
        duration::format(ttl),
        duration::format(bound)
    ))
}

pub(crate) async fn create(call: ApiCall) -> Result<ApiReply, ApiError> {
    put(call, String::new()).await
}

pub(crate) async fn update(call: ApiCall) -> Result<ApiReply, ApiError> {
    let name = call.path_name()?;
    put(call, name).await
}

/// Creates or updates an auth method. `name` is the name from the URL path and may be empty.
async fn put(mut call: ApiCall, name: String) -> Result<ApiReply, ApiError> {
    require_writable(&call)?;
    let mut request = decode_body(
        &mut call,
        AclRequestBody::AuthMethod,
        RequestedMethod::parse,
    )
    .await?;
    let given = &mut request.method.name;
    if given.is_empty() {
        *given = name;
    } else if !name.is_empty() && *given != name {
        let text = "AuthMethod Name in URL and payload do not match";
        return Err(ApiError::bad_request("acl.id.mismatch", text));
    }
    let state = current_state(&call).await?;
    let known = find(&state, &request.method.name);
    request.check(known.as_deref())?;
    let mut method = request.method;
    if method.r#type == "aws-iam" && state.cluster_version() < AWS_IAM_MIN_VERSION {
        return Err(ApiError::new(
            StatusCode::CONFLICT,
            "acl.auth_method.servers_outdated",
            format!("the cluster version does not support the type aws-iam: {FINALIZE_HINT}"),
        ));
    }
    let mut config = request.config;
    if let Some(known) = &known {
        restore_secrets(&mut config, &parse_config(known));
        method.name.clone_from(&known.name);
    }
    method.config_json = JsonWriter::text_of(&config);
    method.config_json = call.api.deps.login.check_method(&method)?;
    let name = method.name.clone();
    let state = write(&call, Op::AuthMethodSet(method), known.is_some()).await?;
    let written = find(&state, &name).ok_or_else(|| deleted_after_write("auth method"))?;
    Ok(ApiReply::json_from(|json| {
        write_auth_method(json, &written, Some(&parse_config(&written)));
    }))
}

/// Looks up an auth method by name.
pub(super) fn find(state: &CatalogState, name: &str) -> Option<Arc<v1::AclAuthMethod>> {
    let trace = ReadTrace::off();
    state.read(&trace).acl_auth_method(name).rows.cloned()
}

fn parse_config(method: &v1::AclAuthMethod) -> Value {
    serde_json::from_str(&method.config_json).unwrap_or_default()
}

fn unknown() -> ApiError {
    let text = "Requested auth method does not exist: ACL not found";
    ApiError::not_found("acl.auth_method.unknown", text)
}

pub(crate) async fn get(call: ApiCall) -> Result<ApiReply, ApiError> {
    require_enabled(&call)?;
    let name = call.required_name("Missing auth method name")?;
    show_record(
        &call,
        |pass| pass.reader.acl_auth_method(&name),
        unknown,
        |json, _, method| {
            let mut config = parse_config(method);
            let authorizer = call.guard.authorizer();
            let may_change = authorizer.allows(AclResource::Acl, b"", AclAccess::Write);
            if !may_change.allowed {
                hide_secrets(&mut config);
            }
            write_auth_method(json, method, Some(&config));
        },
    )
    .await
}

pub(crate) async fn list(call: ApiCall) -> Result<ApiReply, ApiError> {
    require_enabled(&call)?;
    show_records(
        &call,
        |reader| reader.acl_auth_methods(),
        |_| true,
        |json, _, method| write_auth_method(json, method, None),
    )
    .await
}

/// Deletes the method, with its binding rules and tokens.
pub(crate) async fn delete(call: ApiCall) -> Result<ApiReply, ApiError> {
    require_writable(&call)?;
    let name = call.required_name("Missing auth method name")?;
    let state = current_state(&call).await?;
    let method = find(&state, &name).ok_or_else(|| {
        let text = "Cannot find auth method to delete";
        ApiError::not_found("acl.auth_method.unknown", text)
    })?;
    write(&call, Op::AuthMethodDelete(method.name.clone()), false).await?;
    Ok(ApiReply::json_bool(true))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn invalid_auth_method_errors_match_consul() {
        let known = v1::AclAuthMethod {
            r#type: "kubernetes".to_owned(),
            ..v1::AclAuthMethod::default()
        };
        for (body, known, text) in [
            (json!({}), None, "Invalid Auth Method: no Name is set"),
            (
                json!({"Name": "a b"}),
                None,
                "Invalid Auth Method: invalid Name. Only alphanumeric characters, '-' and '_' are allowed",
            ),
            (
                json!({"Name": "a", "Type": "ldap"}),
                None,
                "Invalid Auth Method: Type should be one of: [aws-iam jwt kubernetes oidc]",
            ),
            (
                json!({"Name": "a", "Type": "jwt"}),
                Some(&known),
                "the Type field of an Auth Method is immutable",
            ),
            (
                json!({"Name": "a", "Type": "jwt", "MaxTokenTTL": "5s"}),
                None,
                "MaxTokenTTL 5s cannot be less than 1m0s",
            ),
            (
                json!({"Name": "a", "Type": "jwt", "MaxTokenTTL": "48h"}),
                None,
                "MaxTokenTTL 48h0m0s cannot be more than 24h0m0s",
            ),
            (
                json!({"Name": "a", "Type": "jwt", "TokenLocality": "world"}),
                None,
                "Invalid Auth Method: TokenLocality should be one of 'local' or 'global'",
            ),
        ] {
            let object = JsonObject::root(&body).unwrap();
            let mut request = RequestedMethod::parse(&object).unwrap();
            assert_eq!(request.check(known).unwrap_err().text, text, "{body}");
        }
        let body = json!({"Name": "a", "MaxTokenTTL": "5m"});
        let mut request = RequestedMethod::parse(&JsonObject::root(&body).unwrap()).unwrap();
        request.check(Some(&known)).unwrap();
        assert_eq!(request.method.r#type, "kubernetes");
    }
}
