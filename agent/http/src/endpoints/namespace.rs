//! Handlers for `/v1/namespace` and `/v1/namespaces`.
//!
//! They serialize namespaces and check permissions. The catalog determines whether a namespace is still in use.
//!
//! See the Consul HTTP API docs, "Namespaces".

use std::time::Duration;

use bytes::Bytes;
use http::{Method, StatusCode};
use weft_catalog::acl::docker_host::is_docker_host;
use weft_catalog::acl::{AclAccess, AclResource};
use weft_catalog::{ReadTrace, version_refusal};
use weft_cluster::{ReadConsistency, RelayBody};
use weft_proto::json::{JsonObject, JsonWriter};
use weft_proto::service_name::{
    DEFAULT_NAMESPACE, ServiceName, WILDCARD, is_default, parse_namespace,
};
use weft_proto::v1::{self, NamespaceVerb, stamped::Command};

use crate::request::blocking::{ReadFeatures, ReadResult, read};
use crate::request::body::schemas;
use crate::request::call::{ApiCall, parse_bool};
use crate::request::error::ApiError;
use crate::request::namespace::{invalid, may_see_namespace};
use crate::request::options::refuse_enterprise_scope;
use crate::request::origin::RequestOrigin;
use crate::request::query::QueryString;
use crate::request::reply::ApiReply;

const MISSING_NAME: &str = "Missing namespace name";
/// Timeout for checking with the servers that a namespace exists. If the check times out, the agent accepts the
/// registration.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) async fn create(mut call: ApiCall) -> Result<ApiReply, ApiError> {
    let mut namespace = written(&mut call, "").await?;
    // Write access to all services in the namespace is also sufficient, because agents and controllers create
    // namespaces for their projects without operator permissions.
    let authorizer = call.guard.authorizer();
    if !authorizer.allows_all_in(&namespace.name, AclResource::Service, AclAccess::Write) {
        namespace
            .hosts
            .extend(creating_host(&call, &namespace.name));
        if namespace.hosts.is_empty() {
            require_operator(&call)?;
        }
    }
    set(&call, NamespaceVerb::Create, namespace).await
}

/// Returns the Docker host that may create the namespace for itself (ADR 76), or `None` if the caller is not a Docker
/// host or a rule denies it the namespace.
fn creating_host(call: &ApiCall, name: &str) -> Option<v1::NamespaceHost> {
    let authorizer = call.guard.authorizer();
    let token = authorizer.token().filter(|token| is_docker_host(token))?;
    let deps = &call.api.deps;
    let state = deps.backend.state();
    let host = state.host_of_token(&token.accessor_id, &deps.info.datacenter)?;
    authorizer
        .allows_all_in(name, AclResource::Service, AclAccess::Read)
        .then_some(host)
}

pub(crate) async fn update(mut call: ApiCall) -> Result<ApiReply, ApiError> {
    require_operator(&call)?;
    let name = call.required_name(MISSING_NAME)?;
    let namespace = written(&mut call, &name).await?;
    set(&call, NamespaceVerb::Set, namespace).await
}

pub(crate) async fn delete(call: ApiCall) -> Result<ApiReply, ApiError> {
    require_operator(&call)?;
    let name = checked_name(&call.required_name(MISSING_NAME)?)?;
    let force = call.query.get("force");
    let verb = if force.is_some_and(|text| text.is_empty() || parse_bool(text) == Some(true)) {
        NamespaceVerb::DeleteWithEntries
    } else {
        NamespaceVerb::Delete
    };
    if verb == NamespaceVerb::DeleteWithEntries {
        let all = format!("{name}/*");
        call.guard
            .require(AclResource::Intention, all.as_bytes(), AclAccess::Write)?;
    }
    let namespace = v1::Namespace {
        name: name.clone(),
        ..v1::Namespace::default()
    };
    run(&call, verb, namespace).await?;
    tracing::info!(namespace.name = %name, "namespace deleted");
    Ok(ApiReply::empty())
}

pub(crate) async fn get(call: ApiCall) -> Result<ApiReply, ApiError> {
    let name = checked_name(&call.required_name(MISSING_NAME)?)?;
    read(&call, ReadFeatures::PLAIN, |pass| {
        let answer = pass.reader.namespaces();
        let default = default_namespace();
        let mut all = answer.rows.iter().map(|row| &***row).chain([&default]);
        let reply = match all.find(|row| row.name == name && may_see(&call, row)) {
            Some(row) => ApiReply::json_from(|json| write(json, &call, row)),
            None => ApiError::not_found(
                "namespace.unknown",
                format!("Namespace not found: {name:?}"),
            )
            .into_reply(),
        };
        ReadResult::coarse(answer.index.get(), reply)
    })
    .await
}

pub(crate) async fn list(call: ApiCall) -> Result<ApiReply, ApiError> {
    read(&call, ReadFeatures::PLAIN, |pass| {
        let answer = pass.reader.namespaces();
        let default = default_namespace();
        let all = [&default]
            .into_iter()
            .chain(answer.rows.iter().map(|row| &***row));
        let shown = all.filter(|row| {
            let is_shown = may_see(&call, row);
            if !is_shown {
                call.guard.count_hidden();
            }
            is_shown
        });
        let reply =
            ApiReply::json_from(|json| json.list(shown, |json, row| write(json, &call, row)));
        ReadResult::coarse(answer.index.get(), reply)
    })
    .await
}

/// Rejects a catalog read in a nonexistent namespace, which would otherwise look like an empty namespace. The check is
/// skipped for tokens with no permissions in the namespace, so that it does not reveal whether the namespace exists.
pub(crate) async fn require_for_read(call: &ApiCall) -> Result<(), ApiError> {
    let name = call.namespace();
    let is_catalog = || {
        ["/v1/catalog/", "/v1/health/"]
            .iter()
            .any(|start| call.route.path.starts_with(start))
    };
    if is_default(name) || name == WILDCARD || call.head.method != Method::GET || !is_catalog() {
        return Ok(());
    }
    // Skip the check for cached views, which do not contain namespaces, and for peer queries, because a peer's
    // namespaces need not exist locally.
    if call.view.is_none()
        && call.peer().is_none()
        && may_see_namespace(call, ServiceName::new(name, ""))
    {
        Box::pin(require(call, name)).await
    } else {
        Ok(())
    }
}

/// Rejects a local service registration in a nonexistent namespace, because it could never be synced to the catalog.
pub(crate) async fn require(call: &ApiCall, name: &str) -> Result<(), ApiError> {
    if is_default(name) {
        return Ok(());
    }
    let Err(refusal) = call.api.deps.backend.state().require_namespace(name) else {
        return Ok(());
    };
    match tokio::time::timeout(LOOKUP_TIMEOUT, Box::pin(exists(call, name))).await {
        Ok(Some(false)) => Err(refusal.into()),
        _ => Ok(()),
    }
}

/// Returns whether the namespace exists, or `None` if the servers cannot be reached.
async fn exists(call: &ApiCall, name: &str) -> Option<bool> {
    let deps = &call.api.deps;
    let Some(relay) = deps.relay.as_deref() else {
        call.barrier(ReadConsistency::Default).await.ok()?;
        return Some(deps.backend.state().has_namespace(name));
    };
    let request = http::Request::get(format!("/v1/namespace/{name}"));
    let request = request.header("x-consul-token", call.token()).body(());
    let (head, ()) = request.ok()?.into_parts();
    let body = RelayBody::Whole(Bytes::new());
    let query = QueryString::default();
    let origin = RequestOrigin::direct(call.client_address());
    let reply = call
        .api
        .forward_to_server(relay, head, body, &query, origin);
    Some(reply.await.ok()?.status != StatusCode::NOT_FOUND)
}

fn require_operator(call: &ApiCall) -> Result<(), ApiError> {
    call.guard
        .require(AclResource::Operator, b"", AclAccess::Write)
}

fn may_see(call: &ApiCall, namespace: &v1::Namespace) -> bool {
    let authorizer = call.guard.authorizer();
    authorizer.allows_any_in(&namespace.name, AclResource::Service, AclAccess::Read)
        || call
            .guard
            .allows(AclResource::Operator, b"", AclAccess::Read)
}

/// Validates a namespace name and returns it in lowercase. The name `default` is preserved.
fn checked_name(text: &str) -> Result<String, ApiError> {
    parse_namespace(text).map_err(|error| invalid(&error))?;
    Ok(text.to_ascii_lowercase())
}

/// Parses a namespace from the request body. `in_path` is the name from the URL path, or empty if the path has no name.
async fn written(call: &mut ApiCall, in_path: &str) -> Result<v1::Namespace, ApiError> {
    let body = call.json(&schemas::catalog::NAMESPACE).await?;
    let body = JsonObject::root(&body)?;
    let name = match (body.text("Name")?, in_path) {
        (name, "") if name.is_empty() => return Err(invalid(&MISSING_NAME)),
        (name, "") => name,
        (name, _) if name.is_empty() || name.eq_ignore_ascii_case(in_path) => in_path.to_owned(),
        (name, _) => {
            return Err(invalid(&format!(
                "the name is {name:?} in the body, but {in_path:?} in the path: a namespace cannot be renamed"
            )));
        }
    };
    let partition = body.text("Partition")?;
    refuse_enterprise_scope(Some(&partition), "field", "Partition", "Partitions are")?;
    if let Some(acls) = body.object("ACLs")?
        && !(acls.objects("PolicyDefaults")?.is_empty() && acls.objects("RoleDefaults")?.is_empty())
    {
        return Err(invalid(
            &"ACLs.PolicyDefaults and ACLs.RoleDefaults cannot be set, because a namespace has no tokens: link the policies and roles to the tokens",
        ));
    }
    Ok(v1::Namespace {
        name: checked_name(&name)?,
        description: body.text("Description")?,
        meta: body.text_map("Meta")?,
        ..v1::Namespace::default()
    })
}

async fn set(
    call: &ApiCall,
    verb: NamespaceVerb,
    mut namespace: v1::Namespace,
) -> Result<ApiReply, ApiError> {
    let index = run(call, verb, namespace.clone()).await?;
    tracing::info!(namespace.name = %namespace.name, "namespace written");
    let state = call.api.deps.backend.state();
    let trace = ReadTrace::off();
    let rows = state.read(&trace).namespaces().rows;
    let stored = rows.iter().find(|row| row.name == namespace.name);
    if let Some(row) = stored {
        namespace.hosts.clone_from(&row.hosts);
    }
    (namespace.create_index, namespace.modify_index) =
        stored.map_or((index, index), |row| (row.create_index, row.modify_index));
    Ok(ApiReply::json_from(|json| write(json, call, &namespace)))
}

/// Applies a namespace command and returns the index of the write.
async fn run(
    call: &ApiCall,
    verb: NamespaceVerb,
    namespace: v1::Namespace,
) -> Result<u64, ApiError> {
    let command = Command::Namespace(v1::NamespaceCommand {
        verb: verb.into(),
        namespace: Some(namespace),
    });
    if let Some(refusal) =
        version_refusal(call.api.deps.backend.state().cluster_version(), &command)
    {
        return Err(refusal.into());
    }
    Ok(call.write(command).await?.index)
}

fn default_namespace() -> v1::Namespace {
    v1::Namespace {
        name: DEFAULT_NAMESPACE.to_owned(),
        description: "Builtin Default Namespace".to_owned(),
        create_index: 1,
        modify_index: 1,
        ..v1::Namespace::default()
    }
}

fn write(json: &mut JsonWriter, call: &ApiCall, namespace: &v1::Namespace) {
    let nodes = namespace.hosts.iter().map(|host| host.node.clone());
    let authorizer = call.guard.authorizer();
    let nodes: Vec<_> = nodes
        .filter(|node| {
            authorizer
                .allows(AclResource::Node, node.as_bytes(), AclAccess::Read)
                .allowed
        })
        .collect();
    json.object(|json| {
        json.key("Name").string(&namespace.name);
        json.key("Description").string(&namespace.description);
        // The Terraform provider fails if the `ACLs` field is missing.
        json.key("ACLs")
            .raw(r#"{"PolicyDefaults":[],"RoleDefaults":[]}"#);
        json.key("Meta").string_map(&namespace.meta);
        if !nodes.is_empty() {
            json.key("Hosts").strings(&nodes);
        }
        json.key("CreateIndex").number(namespace.create_index);
        json.key("ModifyIndex").number(namespace.modify_index);
    });
}
