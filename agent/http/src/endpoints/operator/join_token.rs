//! Handlers for `/v1/operator/join-token*`, a weft extension. New nodes use join tokens to obtain their certificate.
//!
//! A token's secret is returned only once, on creation. Only its hash is stored.

use std::time::Duration;

use http::StatusCode;
use weft_base::saturating_millis;
use weft_catalog::acl::{AclAccess, AclResource};
use weft_catalog::machine::{MACHINE_SERVICES_MAX, name_count};
use weft_catalog::required_cluster_version;
use weft_catalog::revocation::CREDENTIALS_MIN_VERSION;
use weft_catalog::{FINALIZE_HINT, GROUP_TOKEN_TTL_MILLIS_MAX, JOIN_TOKEN_TTL_MILLIS_MAX};
use weft_cluster::{ReadConsistency, permission_denied_text};
use weft_proto::clock::rfc3339;
use weft_proto::duration;
use weft_proto::ids::{self, UnixMillis};
use weft_proto::json::{JsonObject, JsonWriter};
use weft_proto::service_name::{DEFAULT_NAMESPACE, is_default, parse_namespace};
use weft_proto::v1::join_token_command::Op;
use weft_proto::v1::{self, stamped::Command};

use super::namespace_grant::require_support;
use crate::endpoints::acl::names::is_service_identity_name;
use crate::request::blocking::{ReadFeatures, ReadResult, read};
use crate::request::body::schemas;
use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::reply::ApiReply;

/// Default `TTL` of a single-node join token.
const TTL_DEFAULT: Duration = Duration::from_hours(1);
/// Default `TTL` of a group join token.
const GROUP_TTL_DEFAULT: Duration = Duration::from_hours(30 * 24);

pub(crate) async fn create(mut call: ApiCall) -> Result<ApiReply, ApiError> {
    call.guard
        .require(AclResource::Operator, b"", AclAccess::Write)?;
    let body = call.optional_json(&schemas::operator::JOIN_TOKEN).await?;
    let body = JsonObject::root(&body)?;
    // Reject `Namespace` instead of ignoring it. If it were ignored, the machines would be granted services in
    // `default` rather than in the intended namespace.
    if !is_default(&body.text("Namespace")?) {
        let text = "Namespace is not supported here: write NAMESPACE/NAME in Services and Gateways, or use ReadNamespaces";
        return Err(ApiError::bad_request("namespace.invalid", text));
    }
    let node = body.text("Node")?;
    let group = requested_group(&body, &node)?;
    // The new agent receives an ACL token with write access to its node, so the caller needs that permission too. A
    // group token requires `acl:write`, because its node names are not known in advance.
    let (ttl_default, ttl_millis_max) = if group.is_some() {
        call.guard
            .require(AclResource::Acl, b"", AclAccess::Write)?;
        (GROUP_TTL_DEFAULT, GROUP_TOKEN_TTL_MILLIS_MAX)
    } else {
        call.guard
            .require(AclResource::Node, node.as_bytes(), AclAccess::Write)?;
        (TTL_DEFAULT, JOIN_TOKEN_TTL_MILLIS_MAX)
    };
    let allowed = requested_services(&body, "")?;
    authorize_services(&call, &allowed.services, &allowed.gateways)?;
    authorize_namespaces(&call, &allowed.read_namespaces).await?;
    let namespaces = granted_namespaces(&call, &body).await?;
    let docker_host = namespaces.is_some();
    let ttl = body.duration("TTL")?.unwrap_or(ttl_default);
    let ttl_millis = saturating_millis(ttl);
    if !(1_000..=ttl_millis_max).contains(&ttl_millis) {
        return Err(ApiError::bad_request(
            "join_token.ttl",
            format!(
                "TTL {} is not between 1s and {}h",
                duration::format(ttl),
                ttl_millis_max / 3_600_000
            ),
        ));
    }
    let deps = &call.api.deps;
    let expires = deps.clock.wall().get().saturating_add(ttl_millis);
    let ticket = deps
        .operator
        .join_ticket(v1::JoinTicket {
            node: node.clone(),
            node_prefix: group.clone().unwrap_or_default().node_prefix,
            servers: body.texts("Servers")?,
            expires_millis: expires,
            ..v1::JoinTicket::default()
        })
        .await?;
    let id = ids::new_uuid();
    let create = v1::JoinTokenCreate {
        id: id.clone(),
        secret_hash: ticket.secret_hash,
        node: node.clone(),
        ttl_millis,
        services: allowed.services,
        gateways: allowed.gateways,
        read_namespaces: allowed.read_namespaces.clone(),
        docker_host,
        namespaces: namespaces.unwrap_or_default(),
        group: group.clone(),
    };
    let command = Command::JoinToken(v1::JoinTokenCommand {
        op: Some(Op::Create(create)),
    });
    if required_cluster_version(&command) > deps.backend.state().cluster_version().max(1) {
        return Err(ApiError::internal(
            "join_token.not_ready",
            format!("a join token cannot name services or a group yet: {FINALIZE_HINT}"),
        ));
    }
    call.write(command).await?;
    Ok(ApiReply::json_from(|json| {
        json.object(|json| {
            json.key("ID").string(&id);
            json.key("Node").string(&node);
            group_fields(json, group.as_ref(), 0);
            if !allowed.read_namespaces.is_empty() {
                json.key("ReadNamespaces").strings(&allowed.read_namespaces);
            }
            if docker_host {
                json.key("DockerHost").boolean(true);
            }
            json.key("Token").string(&ticket.text);
            json.key("ExpiresAt").string(&rfc3339(UnixMillis(expires)));
        });
    }))
}

/// Parses and authorizes `DockerHost` and `Namespaces`. Returns the namespaces that are granted to the Docker host, or
/// `None` if the token is not for a Docker host.
async fn granted_namespaces(
    call: &ApiCall,
    body: &JsonObject<'_>,
) -> Result<Option<Vec<String>>, ApiError> {
    let invalid =
        |text: String| ApiError::bad_request("namespace.invalid", format!("Namespaces: {text}"));
    let mut names = body.texts("Namespaces")?;
    if !body.flag("DockerHost")? {
        return match names[..] {
            [] => Ok(None),
            _ => Err(invalid(
                "only a Docker host is granted namespaces: set DockerHost".to_owned(),
            )),
        };
    }
    // The host's namespaces are not known in advance, so no narrower permission covers them.
    call.guard
        .require(AclResource::Acl, b"", AclAccess::Write)?;
    if names.len() > MACHINE_SERVICES_MAX {
        return Err(invalid(format!(
            "at most {MACHINE_SERVICES_MAX} are allowed"
        )));
    }
    call.barrier(ReadConsistency::Default).await?;
    require_support(call)?;
    let state = call.api.deps.backend.state();
    for name in &mut names {
        let namespace = parse_namespace(name).map_err(|why| invalid(why.to_string()))?;
        state.require_namespace(&namespace)?;
        *name = if namespace.is_empty() {
            DEFAULT_NAMESPACE.to_owned()
        } else {
            namespace
        };
    }
    names.sort();
    names.dedup();
    Ok(Some(names))
}

/// Parses the group settings (`NodePrefix` and `MaxUses`). Returns `None` if the token is for the single node `node`.
fn requested_group(body: &JsonObject<'_>, node: &str) -> Result<Option<v1::JoinGroup>, ApiError> {
    let node_prefix = body.text("NodePrefix")?;
    let uses_max = body.unsigned32("MaxUses")?;
    let (reason, problem) = match (node, node_prefix.as_str()) {
        ("", "") => (
            "join_token.node",
            "Missing Node: set the name of one node, or NodePrefix and MaxUses for a group",
        ),
        (_, "") if uses_max > 1 => (
            "join_token.uses",
            "a join token for one node can be used once: set NodePrefix instead of Node",
        ),
        (_, "") => return Ok(None),
        ("", _) if uses_max == 0 => (
            "join_token.uses",
            "Missing MaxUses: set how many machines may join with this token",
        ),
        ("", _) => {
            return Ok(Some(v1::JoinGroup {
                node_prefix,
                uses_max,
            }));
        }
        _ => ("join_token.node", "set either Node or NodePrefix, not both"),
    };
    Err(ApiError::bad_request(reason, problem))
}

/// Parses and validates the `Services`, `Gateways` and `ReadNamespaces` fields, with `prefix` prepended to each field
/// name.
pub(super) fn requested_services(
    body: &JsonObject<'_>,
    prefix: &str,
) -> Result<v1::MachineServices, ApiError> {
    let mut allowed = v1::MachineServices {
        services: body.texts(&format!("{prefix}Services"))?,
        gateways: body.texts(&format!("{prefix}Gateways"))?,
        ..v1::MachineServices::default()
    };
    let field = format!("{prefix}ReadNamespaces");
    for text in body.texts(&field)? {
        let namespace = parse_namespace(&text)
            .map_err(|why| ApiError::bad_request("namespace.invalid", format!("{field}: {why}")))?;
        // Skip `default`, which every machine may already read.
        if !namespace.is_empty() && !allowed.read_namespaces.contains(&namespace) {
            allowed.read_namespaces.push(namespace);
        }
    }
    let invalid = |text| Err(ApiError::bad_request("join_token.service", text));
    if name_count(&allowed) > MACHINE_SERVICES_MAX {
        return invalid(format!(
            "a machine runs at most {MACHINE_SERVICES_MAX} services and gateways, including its additional namespaces"
        ));
    }
    let mut names = allowed.services.iter().chain(&allowed.gateways);
    match names.find(|name| !is_service_identity_name(name)) {
        Some(name) => invalid(format!(
            "{name:?} cannot be the name of a service in a token: use lower-case letters, digits, - and _"
        )),
        None => Ok(allowed),
    }
}

/// Requires the caller to have read access to each additional namespace that the machine will be granted.
async fn authorize_namespaces(call: &ApiCall, namespaces: &[String]) -> Result<(), ApiError> {
    let authorizer = call.guard.authorizer();
    let is_unreadable = |namespace: &&String| {
        !authorizer.allows_all_in(namespace, AclResource::Service, AclAccess::Read)
    };
    if let Some(namespace) = namespaces.iter().find(is_unreadable) {
        let name = format!("{namespace}/*");
        let text = permission_denied_text(
            call.guard.accessor(),
            AclResource::Service,
            &name,
            AclAccess::Read,
        );
        return Err(ApiError::new(StatusCode::FORBIDDEN, "acl.denied", text));
    }
    require_namespaces(call, namespaces).await
}

/// Checks that all `namespaces` exist, so that a typo is reported now rather than when the machine's requests fail.
pub(super) async fn require_namespaces(
    call: &ApiCall,
    namespaces: &[String],
) -> Result<(), ApiError> {
    if namespaces.is_empty() {
        return Ok(());
    }
    call.barrier(ReadConsistency::Default).await?;
    let state = call.api.deps.backend.state();
    if state.cluster_version() < CREDENTIALS_MIN_VERSION {
        let text = format!("a machine cannot be given additional namespaces yet: {FINALIZE_HINT}");
        return Err(ApiError::internal("join_token.not_ready", text));
    }
    for namespace in namespaces {
        state.require_namespace(namespace).map_err(|refusal| {
            ApiError::bad_request(
                "namespace.unknown",
                format!("ReadNamespaces: {}", refusal.message),
            )
        })?;
    }
    Ok(())
}

/// Requires the caller to hold the permissions that the machine will be granted for its services and gateways.
fn authorize_services(
    call: &ApiCall,
    services: &[String],
    gateways: &[String],
) -> Result<(), ApiError> {
    for name in services.iter().chain(gateways) {
        call.guard
            .require(AclResource::Service, name.as_bytes(), AclAccess::Write)?;
    }
    for name in services {
        call.guard.require(
            AclResource::Service,
            format!("{name}-sidecar-proxy").as_bytes(),
            AclAccess::Write,
        )?;
    }
    match gateways {
        [] => Ok(()),
        _ => call.guard.require(AclResource::Mesh, b"", AclAccess::Read),
    }
}

pub(crate) async fn list(call: ApiCall) -> Result<ApiReply, ApiError> {
    let now = call.api.deps.clock.wall().get();
    read(&call, ReadFeatures::PLAIN, |pass| {
        let answer = pass.reader.join_tokens();
        let rows = answer.rows;
        let reply = ApiReply::json_from(|json| {
            json.list(&rows, |json, token| row(json, token, now));
        });
        ReadResult::coarse(answer.index.get(), reply)
    })
    .await
}

fn row(json: &mut JsonWriter, token: &v1::JoinToken, now: u64) {
    let status = match (token.used_millis, token.expires_millis) {
        (0, expires) if expires <= now => "expired",
        (0, _) => "open",
        _ => "used",
    };
    json.object(|json| {
        json.key("ID").string(&token.id);
        json.key("Node").string(&token.node);
        group_fields(json, token.group.as_ref(), token.uses);
        json.key("Status").string(status);
        for (key, names) in [
            ("Services", &token.services),
            ("Gateways", &token.gateways),
            ("ReadNamespaces", &token.read_namespaces),
            ("Namespaces", &token.namespaces),
        ] {
            if !names.is_empty() {
                json.key(key).strings(names);
            }
        }
        if token.docker_host {
            json.key("DockerHost").boolean(true);
        }
        json.key("CreatedAt")
            .string(&rfc3339(UnixMillis(token.created_millis)));
        json.key("ExpiresAt")
            .string(&rfc3339(UnixMillis(token.expires_millis)));
        if token.used_millis != 0 {
            json.key("UsedAt")
                .string(&rfc3339(UnixMillis(token.used_millis)));
        }
        json.key("CreateIndex").number(token.create_index);
        json.key("ModifyIndex").number(token.modify_index);
    });
}

fn group_fields(json: &mut JsonWriter, group: Option<&v1::JoinGroup>, uses: u32) {
    if let Some(group) = group {
        json.key("NodePrefix").string(&group.node_prefix);
        json.key("Uses").number(u64::from(uses));
        json.key("MaxUses").number(u64::from(group.uses_max));
    }
}

pub(crate) async fn revoke(call: ApiCall) -> Result<ApiReply, ApiError> {
    let id = call.required_name("Missing join token ID")?;
    call.write(Command::JoinToken(v1::JoinTokenCommand {
        op: Some(Op::Revoke(id)),
    }))
    .await?;
    Ok(ApiReply::json_bool(true))
}
