//! Handler for `/v1/acl/why`, a weft extension. It reports whether a token has a permission, which rule determines the
//! result, and which command would grant the permission.
//!
//! This module parses the request, finds the token and serializes the response. The permission is evaluated by
//! [`TokenAuthorizer`], as for any other request.

mod cause;
mod command;

use std::sync::Arc;

use http::StatusCode;
use weft_acl::TokenSlot;
use weft_catalog::CatalogState;
use weft_catalog::acl::{
    ANONYMOUS_ACCESSOR, AclAccess, AclDefaults, AclResource, DecisionPath, MatchedRule,
    TokenAuthorizer, secret_hash,
};
use weft_proto::ids::UnixMillis;
use weft_proto::json::JsonWriter;
use weft_proto::service_name::{ServiceName, is_default};
use weft_proto::v1;

use super::endpoint::{current_state, require_enabled};
use super::expanded_token::default_policy;
use super::permission::parse_permission;
use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::query::QueryString;
use crate::request::reply::ApiReply;

/// The permission to explain.
struct RequestedPermission {
    resource: AclResource,
    access: AclAccess,
    /// Name of the resource (service, key, node, etc.). Empty for resource types without names.
    name: String,
}

impl RequestedPermission {
    fn parse(query: &QueryString) -> Result<Self, ApiError> {
        let text = query.get("resource").unwrap_or_default();
        let (resource, access) = text.split_once(':').ok_or_else(|| {
            let text =
                "Missing resource: set it to a resource and an access level, such as service:write";
            ApiError::bad_request("acl.right.invalid", text)
        })?;
        let (resource, access) = parse_permission(resource, access)
            .map_err(|why| ApiError::bad_request("acl.right.invalid", why))?;
        let name = query.get("name").unwrap_or_default().to_owned();
        Ok(Self {
            resource,
            access,
            name,
        })
    }

    fn decide(&self, authorizer: &TokenAuthorizer) -> DecisionPath {
        authorizer.explain(self.resource, self.name.as_bytes(), self.access)
    }
}

/// Formats the permission as, for example, `service:write on "web"`.
impl std::fmt::Display for RequestedPermission {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}:{}", self.resource.as_str(), self.access.as_str())?;
        if self.name.is_empty() {
            Ok(())
        } else {
            write!(f, " on {:?}", self.name)
        }
    }
}

/// Source of the token that is being explained.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TokenOrigin {
    /// The token was selected by the `accessor` query parameter.
    Accessor,
    /// The client sent the token with the request.
    Request,
    /// The agent's `default` token, which is used for requests without a token.
    AgentDefault,
    /// The request has no token, and no default token applies.
    Missing,
}

/// Inputs for explaining an authorization decision.
struct DecisionFacts<'a> {
    state: &'a CatalogState,
    permission: &'a RequestedPermission,
    token: Arc<v1::AclResolvedToken>,
    origin: TokenOrigin,
    authorizer: TokenAuthorizer,
    path: DecisionPath,
    defaults: AclDefaults,
    datacenter: &'a str,
    /// Node name of the agent that the client is connected to.
    agent: &'a str,
    /// True if a client agent forwarded the request to this server.
    is_forwarded: bool,
    now: UnixMillis,
}

/// The reason why a permission is allowed or denied, and a command that fixes the problem. `fix` is empty if no change
/// is needed.
#[derive(Debug, PartialEq, Eq)]
struct AccessExplanation {
    cause: String,
    fix: String,
}

pub(crate) async fn explain(call: ApiCall) -> Result<ApiReply, ApiError> {
    require_enabled(&call)?;
    let mut permission = RequestedPermission::parse(&call.query)?;
    if permission.resource.has_namespaces() && !is_default(call.namespace()) {
        permission.name = ServiceName::parse_in(call.namespace(), &permission.name).to_string();
    }
    let state = current_state(&call).await?;
    let (token, origin) = find_token(&call, &state)?;
    let datacenter = &call.api.deps.info.datacenter;
    let Some(token) = token else {
        let explanation = cause::of_unknown_token(&permission, origin, datacenter);
        return Ok(answer(&call, &permission, None, &explanation));
    };
    let token = Arc::new(token);
    let defaults = call.api.deps.access.defaults();
    let authorizer = TokenAuthorizer::new(Arc::clone(&token), defaults);
    let facts = DecisionFacts {
        state: &state,
        permission: &permission,
        origin,
        path: permission.decide(&authorizer),
        authorizer,
        token,
        defaults,
        datacenter,
        agent: call.agent_node(),
        is_forwarded: call.forwarding_node().is_some(),
        now: call.api.deps.clock.wall(),
    };
    let explanation = cause::explain(&facts);
    Ok(answer(&call, &permission, Some(&facts), &explanation))
}

/// Finds the token to explain: the token selected by the `accessor` parameter if present, or else the request's token.
fn find_token(
    call: &ApiCall,
    state: &CatalogState,
) -> Result<(Option<v1::AclResolvedToken>, TokenOrigin), ApiError> {
    let datacenter = &call.api.deps.info.datacenter;
    if let Some(accessor) = call.query.get("accessor").filter(|id| !id.is_empty()) {
        require_acl_read(call)?;
        let token = state.resolve_accessor(accessor, datacenter);
        return Ok((token, TokenOrigin::Accessor));
    }
    // The server's `default` token only applies to direct clients, not to forwarded requests.
    let default: Arc<str> = match call.forwarding_node() {
        None => call.api.deps.access.token(TokenSlot::Default),
        Some(_) => "".into(),
    };
    let secret = match call.token() {
        "" => &*default,
        sent => sent,
    };
    if secret.is_empty() {
        return Ok((state.resolve_token(&[], datacenter), TokenOrigin::Missing));
    }
    let origin = if secret == &*default {
        TokenOrigin::AgentDefault
    } else {
        TokenOrigin::Request
    };
    let token = state.resolve_token(&secret_hash(secret), datacenter);
    Ok((token, origin))
}

/// Requires `acl:read`, which is needed to inspect a token by accessor ID. The route itself requires no permission,
/// because any client may inspect the token that it sends.
fn require_acl_read(call: &ApiCall) -> Result<(), ApiError> {
    let authorizer = call.guard.authorizer();
    if authorizer
        .allows(AclResource::Acl, b"", AclAccess::Read)
        .allowed
    {
        return Ok(());
    }
    let accessor = authorizer.token().map(|token| token.accessor_id.as_str());
    let token = match accessor {
        None | Some(ANONYMOUS_ACCESSOR) => "anonymous token".to_owned(),
        Some(accessor) => format!("token with AccessorID '{accessor}'"),
    };
    let text = format!("Permission denied: {token} lacks permission 'acl:read'");
    Err(ApiError::new(StatusCode::FORBIDDEN, "acl.denied", text))
}

fn answer(
    call: &ApiCall,
    permission: &RequestedPermission,
    facts: Option<&DecisionFacts<'_>>,
    explanation: &AccessExplanation,
) -> ApiReply {
    let token = facts.map(|facts| &*facts.token);
    let path = facts.map(|facts| &facts.path);
    ApiReply::json_from(|json| {
        json.object(|json| {
            let allowed = facts.is_some_and(DecisionFacts::is_allowed);
            json.key("Allowed").boolean(allowed);
            let accessor = token.map_or("", |token| &token.accessor_id);
            json.key("AccessorID").string(accessor);
            let description = token.map_or("", |token| &token.description);
            json.key("Description").string(description);
            json.key("Resource").string(permission.resource.as_str());
            json.key("Access").string(permission.access.as_str());
            json.key("Name").string(&permission.name);
            json.key("Rule");
            match path.and_then(|path| path.deciding.as_ref()) {
                Some(rule) => write_rule(json, rule),
                None => json.null(),
            }
            let others = path.map(|path| path.others.as_slice());
            json.key("OtherRules")
                .list(others.unwrap_or_default(), write_rule);
            json.key("DefaultPolicy").string(default_policy(call));
            json.key("Cause").string(&explanation.cause);
            json.key("Fix").string(&explanation.fix);
        });
    })
}

fn write_rule(json: &mut JsonWriter, rule: &MatchedRule) {
    json.object(|json| {
        json.key("Source").string(&rule.source);
        json.key("Role").string(&rule.role);
        json.key("Rule").string(&rule.text());
    });
}

impl DecisionFacts<'_> {
    fn is_expired(&self) -> bool {
        self.token.expires_millis != 0 && self.token.expires_millis <= self.now.get()
    }

    fn is_allowed(&self) -> bool {
        self.path.allowed && !self.is_expired()
    }
}
