//! Handlers for `/v1/config`, which authorize and perform reads, writes and deletions of config entries.
//!
//! Entries are validated by the catalog. The handlers pass in the current time.
//!
//! See the Consul HTTP API docs, "Config".

use std::sync::Arc;

use http::StatusCode;
use weft_catalog::acl::{AclAccess, AclResource};
use weft_catalog::config_entry::{
    BOUND_API_GATEWAY, CONFIG_ENTRY_BYTES_MAX, ConfigEntryError, ConfigEntryKindError, Kind,
    ParsedConfigEntry,
};
use weft_catalog::intention::DefaultPolicy;
use weft_catalog::{CatalogState, ReadTrace, required_cluster_version};
use weft_catalog::{FINALIZE_HINT, gateway};
use weft_proto::json::JsonWriter;
use weft_proto::service_name::{ServiceName, WILDCARD, key_in};
use weft_proto::v1::{self, ConfigEntryVerb, stamped::Command};

use super::config_plan::{self, PlannedChange};
use super::entry_history;
use super::host_entries::{check_route, is_host_entry, owning_service};
use super::proxy_wait::{ConcernedProxies, ProxyWait};
use crate::endpoints::operator::upgrade::require_enforcement;
use crate::endpoints::ui::service_links::destinations;
use crate::request::blocking::{ReadFeatures, ReadResult, read};
use crate::request::body::{BodySchema, schemas};
use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::namespace;
use crate::request::reply::ApiReply;
use crate::request::rows::RowSelection;
use crate::request::warnings::with_warnings;

/// Estimated JSON size of an entry.
const ROW_BYTES: usize = 512;

pub(crate) async fn put(mut call: ApiCall) -> Result<ApiReply, ApiError> {
    let is_dry_run = config_plan::is_requested(&call)?;
    let value = written_json(&mut call, &schemas::mesh::ENTRY).await?;
    let (entry, expired) = authorized_entry(&call, &value, AclAccess::Write)?;
    let expected = cas(&call)?;
    if is_dry_run {
        let mut warnings = ignored_setting_warnings(&entry);
        warnings.extend(expired);
        warnings.extend(chain_warnings(&call, &entry));
        let change = PlannedChange {
            kind: entry.kind,
            name: entry.name.clone(),
            entry: Some(entry.row()),
            expected,
            warnings,
        };
        return config_plan::show(&call, change).await;
    }
    let wait = ProxyWait::prepare(&call)?;
    let (verb, modify_index) = match expected {
        Some(index) => (ConfigEntryVerb::Cas, index),
        None => (ConfigEntryVerb::Set, 0),
    };
    let row = v1::ConfigEntry {
        modify_index,
        ..entry.row()
    };
    let written = run(&call, verb, row).await?;
    if !written {
        let reply = ApiReply::json_bool(false);
        return wait.finish(&call, reply, ConcernedProxies::Nothing).await;
    }
    tracing::info!(config.kind = %entry.kind, config.name = %entry.name, "config entry written");
    let mut warnings = ignored_setting_warnings(&entry);
    warnings.extend(expired);
    warnings.extend(chain_warnings(&call, &entry));
    let reply = with_warnings(ApiReply::json_bool(true), warnings);
    let concerned = ConcernedProxies::of_entry(entry.kind, &entry.name);
    wait.finish(&call, reply, concerned).await
}

/// Decodes, authorizes and validates a config entry. Returns the entry and warnings about any expired parts.
pub(super) fn authorized_entry(
    call: &ApiCall,
    value: &serde_json::Value,
    access: AclAccess,
) -> Result<(Arc<ParsedConfigEntry>, Vec<String>), ApiError> {
    let (kind, name, body) = ParsedConfigEntry::decode(call.namespace(), value).map_err(refused)?;
    // Authorize before validating, because compiling the patterns of a large entry can take seconds.
    require_access(call, kind, &name, access)?;
    let entry = ParsedConfigEntry::checked(kind, name, body).map_err(|error| match kind {
        // No client of Consul expects status 500 for this kind.
        Kind::KeyHistory => ApiError::bad_request(error.reason(), error.to_string()),
        _ => refused(error),
    });
    let entry = Arc::new(entry?);
    let expired = entry
        .check_at(call.api.deps.clock.wall())
        .map_err(refused)?;
    authorize_destinations(call, &entry)?;
    check_route(call, &entry)?;
    require_enforcement(call, &entry)?;
    Ok((entry, expired))
}

/// Requires `access` to the entry with the qualified name `name`: `Write` to change the entry, or `Read` for a dry run.
pub(super) fn require_access(
    call: &ApiCall,
    kind: Kind,
    name: &str,
    access: AclAccess,
) -> Result<(), ApiError> {
    if is_host_entry(call, kind, name) {
        return call.guard.require(
            AclResource::Service,
            owning_service(kind, name).as_bytes(),
            access,
        );
    }
    call.guard
        .require(kind.resource(), name.as_bytes(), access)?;
    if needs_service_permission(kind.resource(), name) {
        call.guard
            .require(AclResource::Service, name.as_bytes(), access)?;
    }
    Ok(())
}

/// Returns `true` if an entry also requires a permission on the service of the same name. This applies outside the
/// `default` namespace, because ACL rules such as `mesh` are not namespaced.
fn needs_service_permission(resource: AclResource, name: &str) -> bool {
    !resource.has_namespaces() && !ServiceName::parse(name).is_in_default()
}

/// Returns the storage key of the entry that a request refers to.
pub(super) fn entry_key(namespace: &str, kind: Kind, name: &str) -> Result<String, ApiError> {
    if namespace == WILDCARD && (kind, name) != (Kind::ServiceIntentions, WILDCARD) {
        return Err(namespace::only_in_lists());
    }
    Ok(key_in(namespace, name))
}

/// Reads and parses the JSON body of a request that writes config entries.
pub(super) async fn written_json(
    call: &mut ApiCall,
    schema: &BodySchema,
) -> Result<serde_json::Value, ApiError> {
    let max = call
        .api
        .config
        .limits
        .max_body_bytes
        .min(CONFIG_ENTRY_BYTES_MAX as u64);
    let body = call
        .body(
            max,
            "limits.http_max_request_body_size (at most 512KiB here)",
        )
        .await?;
    call.parse_json(&body, schema)
        .map_err(|error| decode_failure("config.decode", &error.to_string()))
}

/// Requires read access to every service that the entry routes traffic to.
fn authorize_destinations(call: &ApiCall, entry: &ParsedConfigEntry) -> Result<(), ApiError> {
    if !call.guard.is_enforced() {
        return Ok(());
    }
    let others = destinations(&entry.body).into_iter();
    let mut others = others.filter(|name| !name.is_empty() && *name != entry.name);
    others.try_for_each(|name| {
        call.guard
            .require(AclResource::Service, name.as_bytes(), AclAccess::Read)
    })
}

/// Returns a warning for each setting in the entry that has no effect.
pub(super) fn ignored_setting_warnings(entry: &ParsedConfigEntry) -> Vec<String> {
    if entry.notices().is_empty() {
        return Vec::new();
    }
    let subject = format!("{} {}", entry.kind, entry.name);
    let notices = entry.notices().iter();
    notices.map(|notice| notice.message_for(&subject)).collect()
}

/// Returns warnings for the parts of a router, splitter or resolver that proxies cannot apply, given the currently
/// stored entries.
fn chain_warnings(call: &ApiCall, entry: &Arc<ParsedConfigEntry>) -> Vec<String> {
    chain_warnings_in(&call.api.deps.backend.state(), call, entry)
}

pub(super) fn chain_warnings_in(
    state: &CatalogState,
    call: &ApiCall,
    entry: &Arc<ParsedConfigEntry>,
) -> Vec<String> {
    let trace = ReadTrace::off();
    let reader = state.read(&trace);
    let datacenter = &call.api.deps.info.datacenter;
    weft_mesh::chain_problems(entry, datacenter, &mut |kind, name| {
        reader.config_entry(kind, name).rows.cloned()
    })
}

/// Converts a config entry error to an API error: 400 for malformed entries and 500 for validation failures, as in
/// Consul.
fn refused(error: ConfigEntryError) -> ApiError {
    match &error {
        ConfigEntryError::Invalid(text) => ApiError::internal(error.reason(), text.clone()),
        other => decode_failure(other.reason(), &other.to_string()),
    }
}

fn decode_failure(reason: &'static str, text: &str) -> ApiError {
    ApiError::bad_request(
        reason,
        format!("Bad request: Request decoding failed: {text}"),
    )
}

fn cas(call: &ApiCall) -> Result<Option<u64>, ApiError> {
    let Some(text) = call.query.get("cas").filter(|text| !text.is_empty()) else {
        return Ok(None);
    };
    text.parse().map(Some).map_err(|_| {
        let text = format!("strconv.ParseUint: parsing {text:?}: invalid syntax");
        ApiError::internal("config.cas", text)
    })
}

async fn run(
    call: &ApiCall,
    verb: ConfigEntryVerb,
    entry: v1::ConfigEntry,
) -> Result<bool, ApiError> {
    let command = v1::ConfigEntryCommand {
        verb: verb.into(),
        entry: Some(entry),
    };
    let command = Command::ConfigEntry(command);
    check_cluster_version(call, &command)?;
    let outcome = call.write(command).await?;
    Ok(matches!(
        outcome.result,
        Some(v1::outcome::Result::Applied(true))
    ))
}

/// Rejects a command that the current cluster version does not support.
pub(super) fn check_cluster_version(call: &ApiCall, command: &Command) -> Result<(), ApiError> {
    let state = call.api.deps.backend.state();
    if required_cluster_version(command) <= state.cluster_version().max(1) {
        return Ok(());
    }
    let text = format!("the servers cannot store this kind of config entry yet: {FINALIZE_HINT}");
    Err(ApiError::internal("config.not_ready", text))
}

pub(crate) async fn get(call: ApiCall) -> Result<ApiReply, ApiError> {
    let tail = call.path_name()?;
    let (kind, name) = match tail.split_once('/') {
        Some((kind, name)) => (kind, Some(name)),
        None => (tail.as_str(), None),
    };
    // Consul returns 500 for an unknown kind.
    let parsed = |kind: &str| {
        Kind::parse(kind).map_err(|error| {
            ApiError::internal(
                ConfigEntryError::from(error.clone()).reason(),
                error.to_string(),
            )
        })
    };
    entry_history::check_parameters(&call, &tail, name.is_some() && kind != BOUND_API_GATEWAY)?;
    match name {
        Some(name) if kind == BOUND_API_GATEWAY => {
            bound_api_gateway(&call, &entry_key(call.namespace(), Kind::ApiGateway, name)?).await
        }
        Some(name) => one(&call, parsed(kind)?, name).await,
        None if call.query.has("undo") => {
            Box::pin(entry_history::undo(&call, &|entry| may_see(&call, entry))).await
        }
        None if kind.is_empty() => list(&call, Kind::ALL).await,
        None if kind == BOUND_API_GATEWAY => bound_api_gateways(&call).await,
        None => list(&call, &[parsed(kind)?]).await,
    }
}

async fn one(call: &ApiCall, kind: Kind, name: &str) -> Result<ApiReply, ApiError> {
    // Mesh-wide entry kinds apply to all namespaces, so ignore the request's namespace for these kinds.
    let namespace = if kind.has_namespaces() {
        call.namespace()
    } else {
        ""
    };
    let name = &entry_key(namespace, kind, name)?;
    let qualified = call.qualified_name(name);
    for resource in read_resources(call, kind, &qualified) {
        call.guard
            .require(resource, qualified.as_bytes(), AclAccess::Read)?;
    }
    if call.query.has("history") {
        let namespace = ServiceName::parse(&qualified).namespace();
        return Box::pin(entry_history::versions(call, kind, name, namespace)).await;
    }
    read(call, ReadFeatures::PLAIN, |pass| {
        let answer = pass.reader.config_entry(kind, name);
        let index = answer.index.get();
        // The key may resolve to a namespace that was created while the query was blocking, so check that the entry is
        // in the namespace that was authorized.
        let is_authorized = |entry: &&Arc<ParsedConfigEntry>| {
            entry
                .service_name()
                .is_in(ServiceName::parse(&qualified).namespace())
        };
        let Some(entry) = answer.rows.filter(is_authorized) else {
            // A missing entry uses the index of its whole kind, which also changes when other entries change.
            return ReadResult::coarse(index, not_found(kind.as_str(), name));
        };
        if gateway::has_status(kind) {
            let status = pass.reader.gateway_status(entry, intention_policy(call));
            let reply = ApiReply::json_from(|json| {
                gateway::write_entry(json, entry, status.rows.as_deref());
            });
            let reply = with_warnings(reply, ignored_setting_warnings(entry));
            // A gateway's status depends on all routes, including the routes of other gateways.
            return ReadResult::coarse(index.max(status.index.get()), reply);
        }
        if !pass.wants(index) {
            return ReadResult::unchanged(index);
        }
        let reply = ApiReply::json_from(|json| entry.write(json));
        ReadResult::exact(index, with_warnings(reply, ignored_setting_warnings(entry)))
    })
    .await
}

fn not_found(kind: &str, name: &str) -> ApiReply {
    let text = format!("Config entry not found for {kind:?} / {name:?}");
    ApiReply::text(text).status(StatusCode::NOT_FOUND)
}

/// Returns the default intention policy for computing a gateway's `Status`, or `None` if the caller may not read
/// intentions.
pub(super) fn intention_policy(call: &ApiCall) -> Option<DefaultPolicy> {
    let resource = AclResource::Intention;
    let may_read = call.guard.allows(resource, b"*", AclAccess::Read);
    may_read.then_some(call.api.config.default_intention_policy)
}

/// Returns the routes and certificates that are bound to an API gateway's listeners.
async fn bound_api_gateway(call: &ApiCall, name: &str) -> Result<ApiReply, ApiError> {
    call.guard
        .require(AclResource::Service, name.as_bytes(), AclAccess::Read)?;
    read(call, ReadFeatures::PLAIN, |pass| {
        let answer = pass.reader.bound_api_gateway(name);
        let reply = match &answer.rows {
            Some(bound) => ApiReply::json_from(|json| bound.write(json)),
            None => not_found(BOUND_API_GATEWAY, name),
        };
        ReadResult::coarse(answer.index.get(), reply)
    })
    .await
}

/// Lists the bound routes and certificates of all API gateways.
async fn bound_api_gateways(call: &ApiCall) -> Result<ApiReply, ApiError> {
    read(call, ReadFeatures::PLAIN, |pass| {
        let gateways = pass.reader.config_entries(Kind::ApiGateway);
        let mut index = gateways.index.get();
        let shown = gateways.rows.into_iter().filter(|entry| {
            let name = entry.service_name();
            call.lists(name)
                && call
                    .guard
                    .may_read(AclResource::Service, name.to_string().as_bytes())
        });
        let reply = ApiReply::json_from(|json| {
            json.list(shown, |json, entry| {
                let answer = pass.reader.bound_api_gateway(&entry.name);
                index = index.max(answer.index.get());
                if let Some(bound) = &answer.rows {
                    bound.write(json);
                }
            });
        });
        ReadResult::coarse(index, reply)
    })
    .await
}

async fn list(call: &ApiCall, kinds: &[Kind]) -> Result<ApiReply, ApiError> {
    let selection = RowSelection::parse::<ParsedConfigEntry>(call)?;
    read(call, ReadFeatures::PLAIN, |pass| {
        let answers: Vec<_> = kinds
            .iter()
            .map(|kind| pass.reader.config_entries(*kind))
            .collect();
        let index = answers.iter().map(|answer| answer.index.get()).max();
        let mut index = index.unwrap_or_default();
        let rows = answers.iter().flat_map(|answer| &answer.rows);
        let has_status = rows.clone().any(|entry| gateway::has_status(entry.kind));
        if !has_status && !pass.wants(index) {
            return ReadResult::unchanged(index);
        }
        let shown: Vec<_> = rows
            .filter(|entry| {
                call.lists(entry.service_name())
                    && selection.matches_filter(&****entry)
                    && may_see(call, entry)
            })
            .collect();
        let warnings = shown
            .iter()
            .flat_map(|entry| ignored_setting_warnings(entry));
        let warnings = warnings.collect();
        let mut json = JsonWriter::with_capacity(shown.len() * ROW_BYTES + 2);
        let policy = intention_policy(call);
        json.list(shown, |json, entry| {
            let status = pass.reader.gateway_status(entry, policy);
            index = index.max(status.index.get());
            gateway::write_entry(json, entry, status.rows.as_deref());
        });
        let reply = with_warnings(ApiReply::json(json.into_bytes()), warnings);
        if has_status {
            // A gateway's status index also changes with entries that are not in the response.
            ReadResult::coarse(index, reply)
        } else {
            ReadResult::exact(index, reply)
        }
    })
    .await
}

/// Returns `true` if the caller's service permissions allow reading an entry that would otherwise require `mesh:read`,
/// as in Consul.
fn is_read_by_services(call: &ApiCall, kind: Kind, name: &str) -> bool {
    match kind {
        Kind::ApiGateway => {
            call.guard
                .allows(AclResource::Service, name.as_bytes(), AclAccess::Read)
        }
        Kind::JwtProvider => call
            .guard
            .authorizer()
            .allows_any(AclResource::Service, AclAccess::Write),
        _ => false,
    }
}

/// Returns the resource types on which the caller needs read access in order to read the entry with the qualified name
/// `name`.
fn read_resources(call: &ApiCall, kind: Kind, name: &str) -> impl Iterator<Item = AclResource> {
    let own = match kind {
        Kind::HttpRoute if is_host_entry(call, kind, name) => Some(AclResource::Service),
        _ if is_read_by_services(call, kind, name) => None,
        _ => kind.read_resource(),
    };
    let service = own.filter(|own| needs_service_permission(*own, name));
    own.into_iter().chain(service.map(|_| AclResource::Service))
}

pub(super) fn may_see(call: &ApiCall, entry: &ParsedConfigEntry) -> bool {
    let name = entry.service_name().to_string();
    read_resources(call, entry.kind, &name)
        .all(|resource| call.guard.may_read(resource, name.as_bytes()))
}

pub(crate) async fn delete(call: ApiCall) -> Result<ApiReply, ApiError> {
    let is_dry_run = config_plan::is_requested(&call)?;
    if let Some(name) = ["history", "purge"]
        .into_iter()
        .find(|name| call.query.has(name))
    {
        return Err(ApiError::unsupported_on_write(name));
    }
    let tail = call.path_name()?;
    let missing = || {
        let text = "Must provide both a kind and name to delete";
        ApiError::not_found("config.name.missing", text)
    };
    let (kind, name) = tail.split_once('/').ok_or_else(missing)?;
    if name.is_empty() {
        return Err(missing());
    }
    let kind = Kind::parse(kind).map_err(|error: ConfigEntryKindError| {
        let error = ConfigEntryError::from(error);
        ApiError::bad_request(error.reason(), error.to_string())
    })?;
    let name = &entry_key(call.namespace(), kind, name)?;
    require_access(&call, kind, &call.qualified_name(name), AclAccess::Write)?;
    let expected = cas(&call)?;
    if is_dry_run {
        let change = PlannedChange {
            kind,
            name: name.to_owned(),
            entry: None,
            expected,
            warnings: Vec::new(),
        };
        return config_plan::show(&call, change).await;
    }
    let wait = ProxyWait::prepare(&call)?;
    let verb = if expected.is_some() {
        ConfigEntryVerb::DeleteCas
    } else {
        ConfigEntryVerb::Delete
    };
    let row = v1::ConfigEntry {
        kind: kind.as_str().to_owned(),
        name: name.to_owned(),
        modify_index: expected.unwrap_or_default(),
        ..v1::ConfigEntry::default()
    };
    let deleted = run(&call, verb, row).await?;
    if deleted {
        tracing::info!(config.kind = %kind, config.name = %name, "config entry deleted");
    }
    let reply = match expected {
        Some(_) => ApiReply::json_bool(deleted),
        None => ApiReply::json(&b"{}"[..]),
    };
    let concerned = if deleted {
        ConcernedProxies::of_entry(kind, name)
    } else {
        ConcernedProxies::Nothing
    };
    wait.finish(&call, reply, concerned).await
}
