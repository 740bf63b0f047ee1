//! Handler for `/v1/internal/acl/authorize`, which checks a list of permissions against the request's token.
//!
//! See the Consul HTTP API docs, "ACLs".

use std::sync::Arc;

use weft_catalog::acl::{AclAccess, AclDefaults, AclResource, Authorizer as _, TokenAuthorizer};
use weft_proto::json::decode;
use weft_proto::service_name::ServiceName;

use super::endpoint::{decode_failed, require_enabled};
use super::permission::parse_permission;
use crate::request::body::schemas;
use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::narrowing_fields::refuse_partition;
use crate::request::reply::ApiReply;

/// Maximum number of permissions per request, as in Consul.
const PERMISSIONS_MAX: usize = 64;
const DECODE_FAILED: &str = "Failed to decode request body";

/// A requested permission and its authorization result.
struct PermissionResult {
    resource: String,
    segment: String,
    access: String,
    allowed: bool,
}

pub(crate) async fn check(mut call: ApiCall) -> Result<ApiReply, ApiError> {
    require_enabled(&call)?;
    let body = call.json(&schemas::acl::PERMISSION).await?;
    let rows = decode::rows(&body).map_err(|error| decode_failed(DECODE_FAILED, &error))?;
    if rows.len() > PERMISSIONS_MAX {
        let text =
            format!("Refusing to process more than {PERMISSIONS_MAX} authorizations at once");
        return Err(ApiError::bad_request("acl.authorize.too_many", text));
    }
    let authorizer = call.guard.authorizer();
    let mut decided = Vec::with_capacity(rows.len());
    for row in &rows {
        let text = |name| {
            row.text(name)
                .map_err(|error| decode_failed(DECODE_FAILED, &error))
        };
        let resource = text("Resource")?;
        let access = text("Access")?;
        let segment = text("Segment")?;
        let (kind, level) = parse_permission(&resource, &access)
            .map_err(|why| ApiError::bad_request("acl.right.invalid", why))?;
        refuse_partition(row)?;
        let namespace = Some(text("Namespace")?).filter(|written| !written.is_empty());
        let namespace = namespace.as_deref().unwrap_or(call.namespace());
        let name = if kind.has_namespaces() {
            ServiceName::new(namespace, &segment).to_string()
        } else {
            segment.clone()
        };
        let mut allowed = authorizer.allows(kind, name.as_bytes(), level).allowed;
        // Without `enable_key_list_policy`, every token may list keys. Evaluate as if the setting were enabled, because
        // this endpoint reports what the token's rules grant.
        if let (AclResource::KeyPrefix, AclAccess::List, Some(token)) =
            (kind, level, authorizer.token())
        {
            let defaults = AclDefaults {
                key_list_policy: true,
                ..call.api.deps.access.defaults()
            };
            allowed = TokenAuthorizer::new(Arc::new(token.clone()), defaults)
                .allows(kind, segment.as_bytes(), level)
                .allowed;
        }
        decided.push(PermissionResult {
            resource,
            segment,
            access,
            allowed,
        });
    }
    Ok(ApiReply::json_from(|json| {
        json.list(&decided, |json, permission| {
            json.object(|json| {
                json.key("Resource").string(&permission.resource);
                if !permission.segment.is_empty() {
                    json.key("Segment").string(&permission.segment);
                }
                json.key("Access").string(&permission.access);
                json.key("Allow").boolean(permission.allowed);
            });
        });
    }))
}
