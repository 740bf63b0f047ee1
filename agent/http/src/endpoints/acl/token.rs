//! Token endpoints: `/v1/acl/token*` and `/v1/acl/tokens`.
//!
//! A token's secret is returned to the caller that created or cloned the token, and to requests made with that token.
//! If secrets are stored (`acl.readable_secrets`), callers with `acl:write` can also read them.
//!
//! See the Consul HTTP API docs, "ACL Tokens".

use std::sync::Arc;

use http::StatusCode;
use weft_catalog::acl::{ANONYMOUS_ACCESSOR, secret_hash};
use weft_catalog::acl::{AclAccess, AclResource};
use weft_catalog::{CatalogState, IndexedResult, ReadTrace};
use weft_proto::ids::UnixMillis;
use weft_proto::v1::{self, acl_command::Op};

use super::endpoint::write_with_secret;
use super::endpoint::{
    current_state, decode_body, deleted_after_write, require_enabled, require_writable,
    show_record, show_records, write,
};
use super::expanded_token::{ResolverFacts, write_expanded_token};
use super::expiry::is_expired;
use super::json::{HIDDEN, write_token};
use super::names::is_uuid;
use super::request_body::AclRequestBody;
use super::token_change::{NewToken, RequestedToken, changed_token};
use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::query::QueryString;
use crate::request::reply::ApiReply;

pub(crate) async fn create(mut call: ApiCall) -> Result<ApiReply, ApiError> {
    require_writable(&call)?;
    let request = decode_body(&mut call, AclRequestBody::Token, RequestedToken::parse).await?;
    insert_requested(&call, request).await
}

/// Handles `PUT /v1/acl/token/<accessor id>`. Updates the token, or clones it if the path ends in `/clone`.
pub(crate) async fn update(mut call: ApiCall) -> Result<ApiReply, ApiError> {
    require_writable(&call)?;
    let name = call.path_name()?;
    let request = decode_body(&mut call, AclRequestBody::Token, RequestedToken::parse).await?;
    if let Some(accessor) = name.strip_suffix("/clone") {
        return copy(&call, accessor, request).await;
    }
    if !request.accessor_id.is_empty() && !request.accessor_id.eq_ignore_ascii_case(&name) {
        let text = "Token Accessor ID in URL and payload do not match";
        return Err(ApiError::bad_request("acl.id.mismatch", text));
    }
    if name.is_empty() {
        return insert_requested(&call, request).await;
    }
    let given = request
        .has_secret()
        .then(|| request.secret_id.reveal().clone());
    let state = current_state(&call).await?;
    let token = changed_token(&state, &name, request, call.api.deps.clock.wall())?;
    let shown = given.unwrap_or_else(|| stored_secret(&call, &token));
    let accessor = token.accessor_id.clone();
    let state = write(&call, Op::TokenSet(token), true).await?;
    written_token(&state, &accessor, &shown)
}

async fn insert_requested(call: &ApiCall, request: RequestedToken) -> Result<ApiReply, ApiError> {
    let state = current_state(call).await?;
    let new = NewToken::create(
        &state,
        request,
        call.api.deps.clock.wall(),
        call.query.has("import"),
    )?;
    insert(call, new).await
}

async fn copy(
    call: &ApiCall,
    accessor: &str,
    request: RequestedToken,
) -> Result<ApiReply, ApiError> {
    let state = current_state(call).await?;
    let now = call.api.deps.clock.wall();
    let original = find(&state, accessor)
        .filter(|token| !is_expired(token, now))
        .ok_or_else(unknown)?;
    insert(call, NewToken::copy(&state, &original, request, now)?).await
}

/// Stores a new token and returns it to the client, including its secret.
pub(super) async fn insert(call: &ApiCall, new: NewToken) -> Result<ApiReply, ApiError> {
    let accessor = new.token.accessor_id.clone();
    let state = write_with_secret(call, Op::TokenSet(new.token), new.secret.reveal()).await?;
    written_token(&state, &accessor, new.secret.reveal())
}

fn written_token(state: &CatalogState, accessor: &str, secret: &str) -> Result<ApiReply, ApiError> {
    let trace = ReadTrace::off();
    let reader = state.read(&trace);
    let token = reader.acl_token(accessor).rows;
    let token = token.ok_or_else(|| deleted_after_write("token"))?;
    Ok(ApiReply::json_from(|json| {
        write_token(json, reader, token, secret);
    }))
}

/// Looks up a token by accessor ID.
fn find(state: &CatalogState, accessor: &str) -> Option<Arc<v1::AclToken>> {
    let trace = ReadTrace::off();
    state.read(&trace).acl_token(accessor).rows.cloned()
}

/// Builds the 403 error that Consul returns for an unknown token.
pub(super) fn unknown() -> ApiError {
    ApiError::new(StatusCode::FORBIDDEN, "acl.token.unknown", "ACL not found")
}

/// Returns the token's stored secret, or a placeholder if the secret is not stored. Only use this for callers with
/// `acl:write`.
fn stored_secret(call: &ApiCall, token: &v1::AclToken) -> String {
    call.api
        .deps
        .backend
        .token_secret(token)
        .unwrap_or_else(|| HIDDEN.to_owned())
}

/// Requires `acl:read` and returns a function that yields a token's `SecretID` value. The value is redacted unless the
/// caller has `acl:write`.
fn secret_reader(call: &ApiCall) -> Result<impl Fn(&v1::AclToken) -> String, ApiError> {
    call.guard.require(AclResource::Acl, b"", AclAccess::Read)?;
    require_enabled(call)?;
    let may_see = call.guard.allows(AclResource::Acl, b"", AclAccess::Write);
    Ok(move |token: &v1::AclToken| {
        if may_see {
            stored_secret(call, token)
        } else {
            HIDDEN.to_owned()
        }
    })
}

pub(crate) async fn get(call: ApiCall) -> Result<ApiReply, ApiError> {
    let secret = secret_reader(&call)?;
    let accessor = call.required_name("Missing token AccessorID")?;
    let clock = &call.api.deps.clock;
    let expanded = call.query.has("expanded").then(|| ResolverFacts::of(&call));
    show_record(
        &call,
        |pass| unexpired(pass.reader.acl_token(&accessor), clock.wall()),
        unknown,
        |json, reader, token| match &expanded {
            Some(facts) => write_expanded_token(json, reader, token, &secret(token), facts),
            None => write_token(json, reader, token, &secret(token)),
        },
    )
    .await
}

/// Returns the caller's token. A token is always allowed to read itself.
pub(crate) async fn get_own(call: ApiCall) -> Result<ApiReply, ApiError> {
    require_enabled(&call)?;
    let secret = call.token();
    if secret.is_empty() {
        return Err(unknown());
    }
    let hash = secret_hash(secret);
    let clock = &call.api.deps.clock;
    show_record(
        &call,
        |pass| unexpired(pass.reader.acl_token_by_hash(&hash), clock.wall()),
        unknown,
        |json, reader, token| write_token(json, reader, token, secret),
    )
    .await
}

fn unexpired(
    mut found: IndexedResult<Option<&Arc<v1::AclToken>>>,
    now: UnixMillis,
) -> IndexedResult<Option<&Arc<v1::AclToken>>> {
    found.rows = found.rows.filter(|token| !is_expired(token, now));
    found
}

pub(crate) async fn list(call: ApiCall) -> Result<ApiReply, ApiError> {
    let secret = secret_reader(&call)?;
    let filter = TokenFilter::parse(&call.query)?;
    let clock = &call.api.deps.clock;
    show_records(
        &call,
        |reader| reader.acl_tokens(),
        |token| filter.matches(token) && !is_expired(token, clock.wall()),
        |json, reader, token| write_token(json, reader, token, &secret(token)),
    )
    .await
}

/// Filter for listing tokens by linked policy, role, service identity or auth method.
#[derive(Debug)]
enum TokenFilter {
    All,
    Policy(String),
    Role(String),
    Service(String),
    AuthMethod(String),
}

impl TokenFilter {
    fn parse(query: &QueryString) -> Result<Self, ApiError> {
        let given = |name| {
            let value = query.get(name).filter(|value| !value.is_empty());
            value.map(str::to_owned)
        };
        let mut filters = [
            given("policy").map(Self::Policy),
            given("role").map(Self::Role),
            given("servicename").map(Self::Service),
            given("authmethod").map(Self::AuthMethod),
        ]
        .into_iter()
        .flatten();
        match (filters.next(), filters.next()) {
            (None, _) => Ok(Self::All),
            (Some(filter), None) => Ok(filter),
            _ => {
                let text =
                    "can only filter by one of policy, role, serviceName, or methodName at a time";
                Err(ApiError::internal("acl.token.filter", text))
            }
        }
    }

    fn matches(&self, token: &v1::AclToken) -> bool {
        let has = |ids: &[String], id: &str| ids.iter().any(|own| own.eq_ignore_ascii_case(id));
        match self {
            Self::All => true,
            Self::Policy(id) => has(&token.policy_ids, id),
            Self::Role(id) => has(&token.role_ids, id),
            Self::Service(name) => {
                let mut services = token.service_identities.iter();
                services.any(|service| service.service_name.eq_ignore_ascii_case(name))
            }
            Self::AuthMethod(name) => token.auth_method.eq_ignore_ascii_case(name),
        }
    }
}

pub(crate) async fn delete(call: ApiCall) -> Result<ApiReply, ApiError> {
    require_writable(&call)?;
    let accessor = call.required_name("Missing token AccessorID")?;
    if !is_uuid(&accessor) {
        let text = "Accessor ID is missing or an invalid UUID";
        return Err(ApiError::internal("acl.id.invalid", text));
    }
    if accessor == ANONYMOUS_ACCESSOR {
        let text = "Delete operation not permitted on the anonymous token";
        return Err(ApiError::internal("acl.token.immutable", text));
    }
    let state = current_state(&call).await?;
    let token = find(&state, &accessor).ok_or_else(|| {
        let text = "Cannot find token to delete";
        ApiError::not_found("acl.token.unknown", text)
    })?;
    write(&call, delete_one(&token), false).await?;
    Ok(ApiReply::json_bool(true))
}

/// Builds the operation that deletes `token`.
pub(super) fn delete_one(token: &v1::AclToken) -> Op {
    Op::TokensDelete(v1::AclTokensDelete {
        accessor_ids: vec![token.accessor_id.clone()],
        expired: false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_list_accepts_at_most_one_filter() {
        let token = v1::AclToken {
            policy_ids: vec!["p1".to_owned()],
            auth_method: "ci".to_owned(),
            service_identities: vec![v1::AclServiceIdentity {
                service_name: "web".to_owned(),
                datacenters: Vec::new(),
            }],
            ..v1::AclToken::default()
        };
        for (query, matches) in [
            ("", true),
            ("policy=", true),
            ("policy=P1", true),
            ("policy=p2", false),
            ("role=p1", false),
            ("servicename=web", true),
            ("authmethod=ci", true),
            ("authmethod=k8s", false),
        ] {
            let filter = TokenFilter::parse(&QueryString::parse(query).unwrap()).unwrap();
            assert_eq!(filter.matches(&token), matches, "{query}");
        }
        let both = QueryString::parse("policy=p1&role=r1").unwrap();
        assert!(TokenFilter::parse(&both).is_err());
    }
}
