//! Login endpoints: `/v1/acl/login`, `/v1/acl/logout` and `/v1/acl/oidc/*`.
//!
//! A login creates a token with the TTL and locality of the auth method and the grants from the matching binding rules.
//! Credentials are verified by [`weft_login`].
//!
//! See the Consul HTTP API docs, "ACLs".

use std::collections::BTreeMap;
use std::sync::Arc;

use http::StatusCode;
use weft_catalog::acl::secret_hash;
use weft_catalog::{CatalogState, ReadTrace};
use weft_identity::Secret;
use weft_login::{LoginClaims, LoginGrants};
use weft_proto::json::{DecodeError, JsonObject, JsonWriter};
use weft_proto::v1;

use super::auth_method;
use super::endpoint::{current_state, decode_body, require_writable, write};
use super::grants::{GrantOwner, GrantedIdentities};
use super::request_body::AclRequestBody;
use super::token;
use super::token_change::NewToken;
use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::reply::ApiReply;

/// Request body shared by the login and OIDC endpoints.
struct LoginRequest {
    auth_method: String,
    bearer_token: Secret<String>,
    meta: BTreeMap<String, String>,
    redirect_uri: String,
    state: String,
    code: String,
    client_nonce: String,
}

impl LoginRequest {
    fn parse(object: &JsonObject<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            auth_method: object.text("AuthMethod")?,
            bearer_token: Secret::new(object.text("BearerToken")?),
            meta: object.text_map("Meta")?,
            redirect_uri: object.text("RedirectURI")?,
            state: object.text("State")?,
            code: object.text("Code")?,
            client_nonce: object.text("ClientNonce")?,
        })
    }
}

pub(crate) async fn login(mut call: ApiCall) -> Result<ApiReply, ApiError> {
    let (request, method) = begin(&mut call, AclRequestBody::Login).await?;
    let verifier = &call.api.deps.login;
    let login = async {
        let claims = verifier
            .verify(&method, request.bearer_token.reveal())
            .await?;
        let description = describe(&method, &claims, "token created via login", &request.meta);
        create_token(&call, &method, &claims, description).await
    };
    counted(&call, &method, login.await)
}

/// Returns the authorization URL at which the browser starts an OIDC login.
pub(crate) async fn oidc_auth_url(mut call: ApiCall) -> Result<ApiReply, ApiError> {
    let (request, method) = begin(&mut call, AclRequestBody::OidcAuthUrl).await?;
    let verifier = &call.api.deps.login;
    let url = verifier
        .oidc_auth_url(
            &method,
            &request.redirect_uri,
            &request.client_nonce,
            &request.meta,
        )
        .await?;
    Ok(ApiReply::json_from(|json| {
        json.object(|json| json.key("AuthURL").string(&url));
    }))
}

/// Completes an OIDC login using the authorization code from the provider.
pub(crate) async fn oidc_callback(mut call: ApiCall) -> Result<ApiReply, ApiError> {
    let (request, method) = begin(&mut call, AclRequestBody::OidcCallback).await?;
    let verifier = &call.api.deps.login;
    let login = async {
        let claims = verifier
            .oidc_callback(
                &method,
                &request.state,
                &request.code,
                &request.client_nonce,
            )
            .await?;
        let prefix = "token created via OIDC login";
        let description = describe(&method, &claims, prefix, claims.meta());
        create_token(&call, &method, &claims, description).await
    };
    counted(&call, &method, login.await)
}

/// Counts the result of a login, and returns that result.
fn counted(
    call: &ApiCall,
    method: &v1::AclAuthMethod,
    result: Result<ApiReply, ApiError>,
) -> Result<ApiReply, ApiError> {
    let outcome = match &result {
        Ok(_) => "succeeded",
        Err(error) if error.status.is_client_error() => "denied",
        Err(_) => "failed",
    };
    call.api.metrics.count_login(&method.r#type, outcome);
    result
}

/// Decodes a login request and looks up its auth method.
async fn begin(
    call: &mut ApiCall,
    kind: AclRequestBody,
) -> Result<(LoginRequest, Arc<v1::AclAuthMethod>), ApiError> {
    require_writable(call)?;
    let request = decode_body(call, kind, LoginRequest::parse).await?;
    let state = current_state(call).await?;
    let method = auth_method::find(&state, &request.auth_method).ok_or_else(|| {
        let name = &request.auth_method;
        let text = format!("ACL not found: auth method {name:?} not found");
        ApiError::new(StatusCode::FORBIDDEN, "acl.auth_method.unknown", text)
    })?;
    Ok((request, method))
}

/// Builds a login token's description: the name generated from `TokenNameFormat` (falling back to `default`), followed
/// by the client-supplied metadata.
fn describe(
    method: &v1::AclAuthMethod,
    claims: &LoginClaims,
    default: &str,
    meta: &BTreeMap<String, String>,
) -> String {
    let name = weft_login::token_name(method, claims);
    with_meta(name.as_deref().unwrap_or(default), meta)
}

fn with_meta(prefix: &str, meta: &BTreeMap<String, String>) -> String {
    if meta.is_empty() {
        return prefix.to_owned();
    }
    let mut json = JsonWriter::default();
    json.string_map(meta);
    let meta = json.into_bytes();
    format!("{prefix}: {}", String::from_utf8_lossy(&meta))
}

async fn create_token(
    call: &ApiCall,
    method: &v1::AclAuthMethod,
    claims: &LoginClaims,
    description: String,
) -> Result<ApiReply, ApiError> {
    let datacenter = &call.api.deps.info.datacenter;
    let now = call.api.deps.clock.wall();
    let state = current_state(call).await?;
    let mut new = NewToken::random(now);
    new.token.description = description;
    new.token.auth_method.clone_from(&method.name);
    new.token.local = method.token_locality != "global";
    if method.max_token_ttl_millis != 0 {
        new.token.expires_millis = now.get().saturating_add(method.max_token_ttl_millis);
    }
    let grants = weft_login::bind(claims, &binding_rules(&state, &method.name))?;
    grant(&mut new.token, grants, &state, datacenter)?;
    token::insert(call, new).await
}

fn binding_rules(state: &CatalogState, method: &str) -> Vec<Arc<v1::AclBindingRule>> {
    let trace = ReadTrace::off();
    let rules = state.read(&trace).acl_binding_rules().rows.into_iter();
    let own = rules.filter(|rule| rule.auth_method.eq_ignore_ascii_case(method));
    own.cloned().collect()
}

/// Adds the grants from a login to the new token. Nonexistent policies and roles are ignored, as in Consul. Returns an
/// error if the login grants nothing.
fn grant(
    token: &mut v1::AclToken,
    grants: LoginGrants,
    state: &CatalogState,
    datacenter: &str,
) -> Result<(), ApiError> {
    let trace = ReadTrace::off();
    let reader = state.read(&trace);
    let policy = |name: &String| {
        let policy = reader.acl_policy_by_name(name).rows?;
        Some(policy.id.clone())
    };
    let role = |name: &String| {
        let role = reader.acl_role_by_name(name).rows?;
        Some(role.id.clone())
    };
    token.policy_ids = grants.policies.iter().filter_map(policy).collect();
    token.role_ids = grants.roles.iter().filter_map(role).collect();
    let mut identities = GrantedIdentities {
        services: grants.service_identities,
        nodes: grants.node_identities,
        templated: grants.templated_policies,
    };
    for node in &mut identities.nodes {
        if node.datacenter.is_empty() {
            datacenter.clone_into(&mut node.datacenter);
        }
    }
    let identities = identities.checked(GrantOwner::Token { local: token.local })?;
    let grants_nothing = token.policy_ids.is_empty()
        && token.role_ids.is_empty()
        && identities.services.is_empty()
        && identities.nodes.is_empty()
        && identities.templated.is_empty();
    if grants_nothing {
        let text = "Permission denied";
        return Err(ApiError::new(
            StatusCode::FORBIDDEN,
            "acl.denied.no_binding",
            text,
        ));
    }
    token.service_identities = identities.services;
    token.node_identities = identities.nodes;
    token.templated_policies = identities.templated;
    Ok(())
}

/// Deletes the caller's token. Only tokens that were created by a login can be deleted this way.
pub(crate) async fn logout(call: ApiCall) -> Result<ApiReply, ApiError> {
    require_writable(&call)?;
    let secret = call.token();
    if secret.is_empty() {
        let text = "Supplied token does not exist";
        return Err(ApiError::new(
            StatusCode::UNAUTHORIZED,
            "acl.token.missing",
            text,
        ));
    }
    let state = current_state(&call).await?;
    let known = {
        let trace = ReadTrace::off();
        let found = state.read(&trace).acl_token_by_hash(&secret_hash(secret));
        found.rows.cloned()
    };
    let known = known.ok_or_else(token::unknown)?;
    if known.auth_method.is_empty() {
        let text = "Permission denied: token wasn't created via login";
        return Err(ApiError::new(
            StatusCode::FORBIDDEN,
            "acl.denied.not_a_login",
            text,
        ));
    }
    write(&call, token::delete_one(&known), false).await?;
    Ok(ApiReply::json_bool(true))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn login_token_description_includes_metadata_as_json() {
        let mut meta = BTreeMap::new();
        assert_eq!(
            with_meta("token created via login", &meta),
            "token created via login"
        );
        meta.insert("pod".to_owned(), "web-1".to_owned());
        assert_eq!(
            with_meta("token created via login", &meta),
            r#"token created via login: {"pod":"web-1"}"#
        );
    }
}
