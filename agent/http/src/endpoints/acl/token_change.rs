//! Builds new or updated tokens from requests.
//!
//! Decodes the request, generates IDs and secrets, and rejects changes to immutable fields. The resulting token is
//! written by [`super::token`].
//!
//! See the Consul HTTP API docs, "ACL Tokens".

use weft_catalog::acl::secret_hash;
use weft_catalog::{CatalogState, ReadTrace, StateReader};
use weft_identity::Secret;
use weft_proto::ids::{self, UnixMillis};
use weft_proto::json::{DecodeError, JsonObject};
use weft_proto::v1;

use super::expiry::{RequestedExpiry, check_lifetime, is_expired};
use super::grants::{GrantOwner, RequestedGrants, ResolvedGrants};
use super::json::HIDDEN;
use super::names::is_uuid;
use crate::request::error::ApiError;
use crate::request::narrowing_fields::unsupported;

/// ID prefix reserved for built-in records.
const RESERVED_ID_PREFIX: &str = "00000000-0000-0000-0000-0000000000";

/// The body of a request that creates or changes a token.
pub(super) struct RequestedToken {
    pub(super) accessor_id: String,
    pub(super) secret_id: Secret<String>,
    pub(super) description: String,
    grants: RequestedGrants,
    local: bool,
    auth_method: String,
    expiry: RequestedExpiry,
}

impl RequestedToken {
    pub(super) fn parse(object: &JsonObject<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            accessor_id: object.text("AccessorID")?,
            secret_id: Secret::new(object.text("SecretID")?),
            description: object.text("Description")?,
            grants: RequestedGrants::parse(object)?,
            local: object.flag("Local")?,
            auth_method: object.text("AuthMethod")?,
            expiry: RequestedExpiry::parse(object)?,
        })
    }

    /// Returns `true` if the request contains an actual secret, rather than an empty string or the redaction
    /// placeholder.
    pub(super) fn has_secret(&self) -> bool {
        !matches!(self.secret_id.reveal().as_str(), "" | HIDDEN)
    }
}

/// A token that has not been stored yet, together with its secret.
pub(super) struct NewToken {
    pub(super) token: v1::AclToken,
    pub(super) secret: Secret<String>,
}

impl NewToken {
    /// Creates a token with a random accessor ID and secret. The caller sets the remaining fields.
    pub(super) fn random(now: UnixMillis) -> Self {
        Self::with_secret(Secret::new(ids::new_uuid()), now)
    }

    /// Like [`NewToken::random`], but uses the given secret.
    pub(super) fn with_secret(secret: Secret<String>, now: UnixMillis) -> Self {
        let token = v1::AclToken {
            accessor_id: ids::new_uuid(),
            secret_hash: secret_hash(secret.reveal()).to_vec().into(),
            created_millis: now.get(),
            ..v1::AclToken::default()
        };
        Self { token, secret }
    }

    /// Builds a new token from a request.
    ///
    /// `is_import` relaxes validation for a token imported from another cluster: the token may have been created by a
    /// login, have a non-UUID secret, or be about to expire.
    pub(super) fn create(
        state: &CatalogState,
        request: RequestedToken,
        now: UnixMillis,
        is_import: bool,
    ) -> Result<Self, ApiError> {
        let trace = ReadTrace::off();
        let reader = state.read(&trace);
        if !request.auth_method.is_empty() && !is_import {
            let text = "AuthMethod field is disallowed outside of login";
            return Err(ApiError::internal("acl.token.auth_method", text));
        }
        let secret = request.secret_id.reveal();
        check_new_id(reader, "AccessorID", &request.accessor_id)?;
        if !is_import {
            check_new_id(reader, "SecretID", secret)?;
        }
        let mut new = if secret.is_empty() {
            Self::random(now)
        } else {
            Self::with_secret(request.secret_id.clone(), now)
        };
        if !request.accessor_id.is_empty() {
            new.token.accessor_id = request.accessor_id;
        }
        new.token.expires_millis = match request.expiry.time.filter(|_| is_import) {
            // Clamp to at least 1, because 0 indicates that the token never expires.
            Some(time) => time.get().max(1),
            None => request.expiry.for_new_token(now)?,
        };
        new.token.auth_method = request.auth_method;
        new.token.local = request.local;
        new.token.description = request.description;
        let owner = GrantOwner::Token {
            local: request.local,
        };
        grant(&mut new.token, request.grants.resolve(reader, owner)?);
        Ok(new)
    }

    /// Clones a token, generating a new accessor ID and secret. The request may only override the description.
    pub(super) fn copy(
        state: &CatalogState,
        original: &v1::AclToken,
        request: RequestedToken,
        now: UnixMillis,
    ) -> Result<Self, ApiError> {
        if !original.auth_method.is_empty() {
            let text = "Cannot clone a token created from an auth method";
            return Err(ApiError::internal("acl.token.auth_method", text));
        }
        if original.expires_millis != 0 {
            check_lifetime(now, original.expires_millis)?;
        }
        let description = request.description.clone();
        check_same_permissions(state, original, request)?;
        let Self { token: ids, secret } = Self::random(now);
        let mut token = v1::AclToken {
            accessor_id: ids.accessor_id,
            secret_hash: ids.secret_hash,
            sealed_secret: ids.sealed_secret,
            created_millis: ids.created_millis,
            create_index: 0,
            modify_index: 0,
            ..original.clone()
        };
        if !description.is_empty() {
            token.description = description;
        }
        Ok(Self { token, secret })
    }
}

/// Returns a copy of the existing token with the requested changes applied.
pub(super) fn changed_token(
    state: &CatalogState,
    accessor: &str,
    request: RequestedToken,
    now: UnixMillis,
) -> Result<v1::AclToken, ApiError> {
    if !is_uuid(accessor) {
        return Err(ApiError::internal(
            "acl.id.invalid",
            "AccessorID is not a valid UUID",
        ));
    }
    let trace = ReadTrace::off();
    let reader = state.read(&trace);
    let known = reader.acl_token(accessor).rows;
    let known = known.filter(|token| !is_expired(token, now));
    let known = known.ok_or_else(|| {
        ApiError::internal(
            "acl.token.unknown",
            format!("Cannot find token {accessor:?}"),
        )
    })?;
    check_unchanged(&request, known)?;
    let mut token = v1::AclToken::clone(known);
    token.description = request.description;
    let owner = GrantOwner::Token { local: token.local };
    grant(&mut token, request.grants.resolve(reader, owner)?);
    Ok(token)
}

fn grant(token: &mut v1::AclToken, grants: ResolvedGrants) {
    token.policy_ids = grants.policy_ids;
    token.role_ids = grants.role_ids;
    token.service_identities = grants.identities.services;
    token.node_identities = grants.identities.nodes;
    token.templated_policies = grants.identities.templated;
}

/// Rejects a clone request that specifies different permissions or a different expiry than the original token, because
/// those fields would be ignored.
fn check_same_permissions(
    state: &CatalogState,
    original: &v1::AclToken,
    request: RequestedToken,
) -> Result<(), ApiError> {
    fn differs<T: PartialEq>(requested: &[T], own: &[T]) -> bool {
        !requested.is_empty()
            && (requested.len() != own.len() || requested.iter().any(|one| !own.contains(one)))
    }
    let trace = ReadTrace::off();
    let owner = GrantOwner::Token {
        local: original.local,
    };
    let grants = request.grants.resolve(state.read(&trace), owner)?;
    let identities = &grants.identities;
    let fields = [
        ("Local", request.local && !original.local),
        (
            request.expiry.field(),
            !request.expiry.matches_token(original),
        ),
        (
            "Policies",
            differs(&grants.policy_ids, &original.policy_ids),
        ),
        ("Roles", differs(&grants.role_ids, &original.role_ids)),
        (
            "ServiceIdentities",
            differs(&identities.services, &original.service_identities),
        ),
        (
            "NodeIdentities",
            differs(&identities.nodes, &original.node_identities),
        ),
        (
            "TemplatedPolicies",
            differs(&identities.templated, &original.templated_policies),
        ),
    ];
    let advice =
        "a clone has the permissions and the lifetime of the original; create a new token instead";
    match fields.into_iter().find(|(_, is_different)| *is_different) {
        Some((field, _)) => Err(unsupported(field, advice)),
        None => Ok(()),
    }
}

/// Rejects changes to a token's immutable fields.
fn check_unchanged(request: &RequestedToken, known: &v1::AclToken) -> Result<(), ApiError> {
    let id = &known.accessor_id;
    let secret = request.secret_id.reveal();
    let text = if request.has_secret() && secret_hash(secret)[..] != known.secret_hash[..] {
        "Changing a token's SecretID is not permitted".to_owned()
    } else if request.local != known.local {
        format!("Cannot toggle local mode of {id}")
    } else if !request.auth_method.is_empty() && request.auth_method != known.auth_method {
        format!("Cannot change AuthMethod of {id}")
    } else if !request.expiry.matches_token(known) {
        format!("Cannot change expiration time of {id}")
    } else {
        return Ok(());
    };
    Err(ApiError::bad_request("acl.token.immutable", text))
}

/// Validates a client-specified ID for a new token. An empty ID is accepted, because an ID is then generated.
fn check_new_id(reader: StateReader<'_>, field: &str, id: &str) -> Result<(), ApiError> {
    if id.is_empty() {
        return Ok(());
    }
    let refused = |reason, why: String| {
        let text = format!("Invalid Token: {field} {why}");
        Err(ApiError::internal(reason, text))
    };
    if id.starts_with(RESERVED_ID_PREFIX) {
        let why = format!("- UUIDs with the prefix {RESERVED_ID_PREFIX:?} are reserved");
        return refused("acl.token.reserved", why);
    }
    if !is_uuid(id) {
        return refused("acl.id.invalid", "- not a valid UUID".to_owned());
    }
    let is_secret = reader.acl_token_by_hash(&secret_hash(id)).rows.is_some();
    if is_secret || reader.acl_token(id).rows.is_some() {
        return refused("acl.token.exists", "is already in use".to_owned());
    }
    Ok(())
}
