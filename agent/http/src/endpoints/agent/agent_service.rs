//! Handlers for `/v1/agent/service*` and `/v1/agent/health/service/*`.
//!
//! They register, list and deregister this agent's services, and support hash-based blocking queries. Registrations are
//! stored by [`weft_local::LocalState`].
//!
//! See the Consul HTTP API docs, "Service - Agent".

use std::time::Duration;

use http::StatusCode;
use http::header::{ACCEPT, CONTENT_TYPE, HeaderName, HeaderValue};
use weft_catalog::acl::{AclAccess, AclResource};
use weft_catalog::config_entry::effect;
use weft_catalog::mesh;
use weft_config::definition::{
    AggregateStatus, DefinitionError, PlatformNeed, RegistrationSource, ServiceDefinition,
    UnknownKeys,
};
use weft_local::{RegisterOptions, ServiceHealth};
use weft_proto::json::{JsonObject, JsonWriter, records};
use weft_proto::service_name::qualified;
use weft_proto::v1;

use super::service_view::ServiceView;
use super::{agent_check, host_access};
use crate::endpoints::namespace;
use crate::request::body::{mesh_fields, schemas};
use crate::request::call::{ApiCall, parse_bool};
use crate::request::error::ApiError;
use crate::request::options;
use crate::request::reply::ApiReply;
use crate::request::rows::RowSelection;
use crate::request::warnings::with_warnings;

const REASON: HeaderName = HeaderName::from_static("x-consul-reason");
/// Plain text content type without a charset, matching Consul's responses on these endpoints.
const PLAIN: HeaderValue = HeaderValue::from_static("text/plain");
/// Interval at which a blocking query for a sidecar polls for config entry changes.
const ENTRIES_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) async fn register(mut call: ApiCall) -> Result<ApiReply, ApiError> {
    let body = call.json(&schemas::agent::SERVICE).await?;
    let parsed = ServiceDefinition::parse_in(call.namespace(), &body, UnknownKeys::Ignore);
    // Check field types first. Proxy validation treats a value of the wrong type as missing, which would produce a
    // misleading error.
    if matches!(parsed, Ok(_) | Err(DefinitionError::Invalid { .. })) {
        mesh_fields::check_types(&JsonObject::root(&body)?)?;
    }
    let mut definition = parsed?;
    let notices = effect::registration_notices(&body, &call.api.deps.info.datacenter);
    if let Some(notice) = notices.iter().find(|notice| notice.is_refused) {
        return Err(ApiError::bad_request("service.setting", notice.to_string()));
    }
    for one in [&definition]
        .into_iter()
        .chain(definition.sidecar.as_deref())
    {
        authorize(&call, one)?;
        host_access::authorize(&call, &one.service, &definition.service)?;
    }
    for need in definition.platform_needs() {
        require_platform("service.setting", need)?;
    }
    namespace::require(&call, &definition.service.namespace).await?;
    // Do not store the agent's default token with the registration, because it may change. The local registration token
    // is not a default token, so it is stored.
    let token = if call.api.default_token().is_some() {
        call.sent_token()
    } else {
        call.token()
    };
    keep_token(&mut definition, token);
    let subject = format!("service {}", definition.service.id);
    let reply = ApiReply::empty().applied(definition.extensions());
    let replace = call.query.get("replace-existing-checks");
    let options = RegisterOptions {
        replace_existing_checks: replace
            .is_some_and(|text| text.is_empty() || parse_bool(text) == Some(true)),
        source: RegistrationSource::Api,
    };
    call.api
        .deps
        .local
        .register_service(definition, options)
        .await?;
    let warnings = notices
        .iter()
        .filter(|notice| !call.has_warning_about(&notice.field))
        .map(|notice| notice.message_for(&subject));
    Ok(with_warnings(reply, warnings.collect()))
}

/// Rejects a setting that this platform does not support.
pub(super) fn require_platform(reason: &'static str, need: PlatformNeed) -> Result<(), ApiError> {
    need.feature.require().map_err(|error| {
        ApiError::bad_request(reason, format!("{}: {error}", need.field)).with_hint(error.hint())
    })
}

/// Checks the permissions for a registration.
fn authorize(call: &ApiCall, definition: &ServiceDefinition) -> Result<(), ApiError> {
    let service = &definition.service;
    let write = |name: &str| {
        let name = name.as_bytes();
        call.guard
            .require(AclResource::Service, name, AclAccess::Write)
    };
    write(&service.qualified_name())?;
    // The mesh interprets any name that contains a slash as namespace-qualified, so check that name too.
    if service.name.contains('/') && (!service.kind.is_empty() || mesh::is_native(service)) {
        write(&service.name)?;
    }
    // The ID may belong to an existing service with a different name. Replacing that service requires write access to
    // both names.
    require_write(call, &service.id)?;
    for check in &definition.checks {
        agent_check::require_on(call, &check.id)?;
    }
    let stored = call.api.deps.local.registration(&service.id);
    if mesh::needs_mesh_write(service, stored.as_ref().map(|local| &local.service)) {
        call.guard
            .require(AclResource::Mesh, b"", AclAccess::Write)?;
    }
    // A proxy receives the traffic for its destination service, so also require write access to the destination.
    mesh::destination(service).map_or(Ok(()), |name| write(&name))
}

/// Stores the request's token with the registration, for use when the service is synced to the catalog. A token in the
/// request body takes precedence.
fn keep_token(definition: &mut ServiceDefinition, token: &str) {
    if definition.token.is_empty() {
        token.clone_into(&mut definition.token);
    }
    if let Some(sidecar) = &mut definition.sidecar {
        keep_token(sidecar, token);
    }
}

/// Requires write access to the name of the service with this id. An unknown id needs no permission, because there is
/// nothing to change.
pub(super) fn require_write(call: &ApiCall, id: &str) -> Result<(), ApiError> {
    let Some(local) = call.api.deps.local.registration(id) else {
        return Ok(());
    };
    call.guard.require_for_id(
        AclResource::Service,
        &local.service.qualified_name(),
        id,
        AclAccess::Write,
    )
}

/// Returns `true` if the caller may read the service. Handlers treat an unreadable service as nonexistent.
pub(super) fn may_read(call: &ApiCall, service: &v1::Service) -> bool {
    call.guard
        .may_read(AclResource::Service, service.qualified_name().as_bytes())
}

pub(crate) async fn deregister(call: ApiCall) -> Result<ApiReply, ApiError> {
    let id = call.required_name_or(StatusCode::NOT_FOUND, "Missing service ID")?;
    require_write(&call, &id)?;
    call.api.deps.local.deregister_service(&id).await?;
    Ok(ApiReply::empty())
}

pub(crate) async fn maintenance(call: ApiCall) -> Result<ApiReply, ApiError> {
    let id = call.required_name("Missing service ID")?;
    let enable = call.enable()?;
    require_write(&call, &id)?;
    let local = &call.api.deps.local;
    if enable {
        local
            .enable_service_maintenance(&id, call.query.get("reason").unwrap_or_default())
            .await?;
    } else {
        local.disable_service_maintenance(&id).await?;
    }
    Ok(ApiReply::empty())
}

pub(crate) async fn list(call: ApiCall) -> Result<ApiReply, ApiError> {
    let selection = RowSelection::parse::<v1::Service>(&call)?;
    let services = call.api.deps.local.services();
    let datacenter = &call.api.deps.info.datacenter;
    let shown = services.iter().filter(|(_, local)| {
        call.lists(local.service.service_name())
            && selection.matches_filter(&local.service)
            && call.guard.may_read(
                AclResource::Service,
                local.service.qualified_name().as_bytes(),
            )
    });
    let reply = ApiReply::json_from(|json| {
        json.object(|json| {
            for (id, local) in shown {
                records::agent_service(
                    json.dynamic_key(call.listed_name(id)),
                    &local.service,
                    datacenter,
                    |_| {},
                );
            }
        });
    });
    Ok(call.mark_filtered(reply))
}

pub(crate) async fn get(call: ApiCall) -> Result<ApiReply, ApiError> {
    let id = call.required_name("Missing service ID")?;
    let known = call.query.get("hash").unwrap_or_default();
    let wait = options::wait(&call.query)?;
    let with_sources = flag(&call, "sources", "http.sources.invalid")?;
    if !known.is_empty() {
        let _slot = call.api.blocking_queries.enter(&call.api.limits(), None)?;
        tokio::select! {
            () = wait_for_other_hash(&call, &id, known) => {}
            () = tokio::time::sleep(call.api.wait_time(wait)) => {}
            () = call.api.stopping.cancelled() => {}
        }
        call.renew_permissions().await?;
    }
    let Some(view) = ServiceView::find(&call, &id).await else {
        return Err(ApiError::not_found(
            "local.service.unknown",
            format!("unknown service ID: {id}"),
        ));
    };
    let reply = view.reply(&call, with_sources);
    Ok(reply.applied(with_sources.then_some("sources")))
}

/// Parses a query parameter that is true if it has no value.
pub(super) fn flag(call: &ApiCall, name: &str, reason: &'static str) -> Result<bool, ApiError> {
    match call.query.get(name) {
        None => Ok(false),
        Some("") => Ok(true),
        Some(text) => parse_bool(text).ok_or_else(|| {
            let message = format!("Invalid value for {name}: {text:?} is neither true nor false");
            ApiError::bad_request(reason, message)
        }),
    }
}

async fn wait_for_other_hash(call: &ApiCall, id: &str, known: &str) {
    let mut changes = call.api.deps.local.services_changed();
    while let Some(ServiceView { service, .. }) = ServiceView::find(call, id)
        .await
        .filter(|view| view.hash == known)
    {
        tokio::select! {
            changed = changes.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(ENTRIES_INTERVAL), if service.kind == mesh::CONNECT_PROXY => {}
        }
    }
}

pub(super) fn header(text: &str) -> HeaderValue {
    HeaderValue::from_str(text).unwrap_or(HeaderValue::from_static(""))
}

pub(crate) async fn health_by_id(call: ApiCall) -> Result<ApiReply, ApiError> {
    let id = call.required_name_or(StatusCode::INTERNAL_SERVER_ERROR, "Missing service ID")?;
    let health = call.api.deps.local.health_by_id(&id);
    let Some(health) = health.filter(|health| may_read(&call, &health.service.service)) else {
        let empty = r#"{"AggregatedStatus":"critical","Service":null,"Checks":null}"#;
        return Ok(absent(&call, format!("ServiceId {id} not found"), empty));
    };

    let mut json = JsonWriter::with_capacity(1_024);
    write_health(&mut json, &call, &health);
    Ok(present(&call, health.status, json))
}

pub(crate) async fn health_by_name(call: ApiCall) -> Result<ApiReply, ApiError> {
    let name = call.required_name_or(StatusCode::INTERNAL_SERVER_ERROR, "Missing service Name")?;
    let qualified = qualified(call.namespace(), &name);
    call.guard
        .require(AclResource::Service, qualified.as_bytes(), AclAccess::Read)?;
    let mut instances = call.api.deps.local.health_by_name(&name);
    instances.retain(|health| call.lists(health.service.service.service_name()));
    let Some(worst) = instances.iter().map(|health| health.status).max() else {
        return Ok(absent(&call, format!("ServiceName {name} Not Found"), "[]"));
    };
    let mut json = JsonWriter::with_capacity(instances.len() * 1_024);
    json.list(&instances, |json, health| write_health(json, &call, health));
    Ok(present(&call, worst, json))
}

fn write_health(json: &mut JsonWriter, call: &ApiCall, health: &ServiceHealth) {
    json.object(|json| {
        json.key("AggregatedStatus").string(health.status.as_str());
        let datacenter = &call.api.deps.info.datacenter;
        records::agent_service(
            json.key("Service"),
            &health.service.service,
            datacenter,
            |_| {},
        );
        json.key("Checks").list(&health.checks, records::check);
    });
}

fn wants_text(call: &ApiCall) -> bool {
    let accept = call
        .head
        .headers
        .get(ACCEPT)
        .and_then(|value| value.to_str().ok());
    call.query.get("format") == Some("text")
        || accept.is_some_and(|text| text.starts_with("text/plain"))
}

/// Builds a health response. The HTTP status code reflects the health status, because load balancers only check the
/// status code.
fn present(call: &ApiCall, status: AggregateStatus, json: JsonWriter) -> ApiReply {
    let code = match status {
        AggregateStatus::Passing => StatusCode::OK,
        AggregateStatus::Warning => StatusCode::TOO_MANY_REQUESTS,
        AggregateStatus::Critical | AggregateStatus::Maintenance => StatusCode::SERVICE_UNAVAILABLE,
    };
    let word = status.as_str();
    let reply = if wants_text(call) {
        ApiReply::text(word).with(CONTENT_TYPE, PLAIN)
    } else {
        ApiReply::json(json.into_bytes())
    };
    reply
        .status(code)
        .with(REASON, HeaderValue::from_static(word))
}

fn absent(call: &ApiCall, reason: String, json: &'static str) -> ApiReply {
    let value = header(&reason);
    let reply = if wants_text(call) {
        ApiReply::text(reason).with(CONTENT_TYPE, PLAIN)
    } else {
        ApiReply::json(json)
    };
    reply.status(StatusCode::NOT_FOUND).with(REASON, value)
}
