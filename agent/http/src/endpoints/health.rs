//! Handlers for `/v1/health/*`, which report the health check statuses stored in the catalog.
//!
//! See the Consul HTTP API docs, "Health".

use std::sync::Arc;

use weft_catalog::acl::{AclAccess, AclResource};
use weft_catalog::{IndexedResult, InstanceHealth, ServiceInstance, StateReader};
use weft_config::definition::supervised::is_worker;
use weft_proto::json::{JsonWriter, records};
use weft_proto::v1;

use super::config::merge_central_config;
use crate::request::blocking::{ReadFeatures, ReadPass, ReadResult, read};
use crate::request::cache::BodyVersion;
use crate::request::call::{ApiCall, parse_bool};
use crate::request::error::ApiError;
use crate::request::reply::ApiReply;
use crate::request::rows::RowSelection;

/// Estimated JSON size of an instance with two checks.
const ROW_BYTES: usize = 1_536;

/// Selects which instances a query by service name returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InstanceScope {
    /// Instances of the service itself.
    Own,
    /// Proxies and mesh-native instances through which the mesh reaches the service.
    Mesh,
    /// Instances of the ingress gateways that accept requests for the service.
    Ingress,
}

impl InstanceScope {
    pub(crate) fn rows<'a>(
        self,
        reader: &StateReader<'a>,
        name: &str,
    ) -> IndexedResult<Vec<InstanceHealth<'a>>> {
        match self {
            Self::Own => reader.health_service(name),
            Self::Mesh => {
                let mut found = reader.connect_instances(name);
                found.rows.retain(|row| !is_worker(row.service));
                found
            }
            Self::Ingress => reader.ingress_instances(name),
        }
    }

    /// Like [`InstanceScope::rows`], but without health checks.
    pub(crate) fn rows_without_checks<'a>(
        self,
        reader: &StateReader<'a>,
        name: &str,
    ) -> Vec<ServiceInstance<'a>> {
        match self {
            Self::Own => reader.service_instances(name).rows,
            other => {
                let rows = other.rows(reader, name).rows;
                rows.iter().map(InstanceHealth::instance).collect()
            }
        }
    }

    /// Returns `true` if the caller may query this scope for the service `name`.
    ///
    /// Proxies and gateways are registered under different names than the service they route to, so the service's name
    /// is checked separately. As in Consul, a missing permission produces an empty result.
    pub(crate) fn may_see(self, call: &ApiCall, name: &str) -> bool {
        self == Self::Own
            || call.guard.allows(
                AclResource::Service,
                call.qualified_name(name).as_bytes(),
                AclAccess::Read,
            )
    }

    /// Returns the blocking query index for the result of [`InstanceScope::rows`].
    pub(crate) fn index(self, reader: &StateReader<'_>, name: &str) -> u64 {
        match self {
            // Fast path: this index is available without reading the rows.
            Self::Own => reader.service_index(name).get(),
            other => other.rows(reader, name).index.get(),
        }
    }
}

pub(crate) async fn service(call: ApiCall) -> Result<ApiReply, ApiError> {
    instances(call, InstanceScope::Own).await
}

pub(crate) async fn connect(call: ApiCall) -> Result<ApiReply, ApiError> {
    instances(call, InstanceScope::Mesh).await
}

pub(crate) async fn ingress(call: ApiCall) -> Result<ApiReply, ApiError> {
    instances(call, InstanceScope::Ingress).await
}

async fn instances(call: ApiCall, scope: InstanceScope) -> Result<ApiReply, ApiError> {
    let name = call.required_name("Missing service name")?;
    let only_passing = match call.query.get("passing") {
        None => false,
        Some("") => true,
        Some(text) => parse_bool(text)
            .ok_or_else(|| ApiError::bad_request("health.passing", "Invalid value for ?passing"))?,
    };
    let selection = RowSelection::parse::<InstanceHealth<'_>>(&call)?;
    let merging = merge_central_config::is_requested(&call)?;
    let peer = call.peer().unwrap_or_default();
    let content = call.cache_key(&name);
    read(&call, ReadFeatures::CACHED, |pass| {
        let mut index = scope.index(&pass.reader, &name);
        let central = merging.then(|| {
            let rows = scope.rows(&pass.reader, &name).rows;
            merge_central_config::read(pass, rows.iter().map(|row| &**row.service))
        });
        if let Some(central) = &central {
            index = index.max(central.index);
        }
        if !pass.wants(index) {
            return ReadResult::unchanged(index);
        }
        let version = version(&call, pass, index);
        let body = call.cached_body(&content, version, || {
            let mut rows = scope.rows(&pass.reader, &name).rows;
            if !scope.may_see(&call, &name) {
                rows.clear();
            }
            let shown = rows.iter().filter(|row| {
                selection.matches_instance(row.node, row.service)
                    && (!only_passing || is_passing(row))
                    && selection.matches_filter(*row)
                    && may_see(&call, row)
            });
            let shown = call.nearest_first(pass.state, shown, |row| &row.node.name);
            let mut json = JsonWriter::with_capacity(rows.len() * ROW_BYTES + 2);
            json.list(shown, |json, row| {
                let merged = central
                    .as_ref()
                    .and_then(|central| central.merged(row.service));
                write_row(json, row, merged.as_ref().unwrap_or(row.service), peer);
            });
            json.into_bytes()
        });
        ReadResult::exact(index, ApiReply::shared(body))
    })
    .await
}

/// Returns the cache version for a response body at `index`.
pub(crate) fn version(call: &ApiCall, pass: &ReadPass<'_>, index: u64) -> BodyVersion {
    BodyVersion {
        index,
        restore_epoch: pass.restore_epoch,
        coordinates: call.near().map_or(0, |_| pass.state.coordinates_index()),
    }
}

fn is_passing(row: &InstanceHealth<'_>) -> bool {
    row.checks.iter().all(|check| check.status == "passing")
}

fn may_see(call: &ApiCall, row: &InstanceHealth<'_>) -> bool {
    call.guard.may_read(
        AclResource::Service,
        row.service.qualified_name().as_bytes(),
    ) && call
        .guard
        .may_read(AclResource::Node, row.node.name.as_bytes())
}

fn write_row(json: &mut JsonWriter, row: &InstanceHealth<'_>, service: &v1::Service, peer: &str) {
    json.object(|json| {
        records::node_of(json.key("Node"), row.node, peer);
        records::service_of(json.key("Service"), service, peer);
        json.key("Checks").list(&row.checks, |json, check| {
            records::check_of(json, check, peer);
        });
    });
}

pub(crate) async fn node(call: ApiCall) -> Result<ApiReply, ApiError> {
    let node = call.required_name("Missing node name")?;
    let selection = RowSelection::parse::<v1::Check>(&call)?.of_one_node();
    checks(&call, ReadFeatures::DISCOVERY, selection, |pass| {
        listed(&call, pass.reader.checks_of_node(&node))
    })
    .await
}

pub(crate) async fn checks_of_service(call: ApiCall) -> Result<ApiReply, ApiError> {
    let name = call.required_name("Missing service name")?;
    let selection = RowSelection::parse::<v1::Check>(&call)?;
    checks(&call, ReadFeatures::CACHED, selection, |pass| {
        pass.reader.checks_of_service(&name)
    })
    .await
}

pub(crate) async fn state(call: ApiCall) -> Result<ApiReply, ApiError> {
    let status = call.required_name("Missing check state")?;
    // The checks index does not change when node metadata changes, so also use the nodes index when filtering by node
    // metadata.
    let selection = RowSelection::parse::<v1::Check>(&call)?;
    let by_node = selection.by_node();
    checks(&call, ReadFeatures::DISCOVERY, selection, |pass| {
        let mut answer = listed(&call, pass.reader.checks_in_state(&status));
        if by_node {
            answer.index = answer.index.max(pass.reader.nodes().index);
        }
        answer
    })
    .await
}

type ChecksAnswer<'a> = IndexedResult<Vec<&'a Arc<v1::Check>>>;

/// Filters checks to the requested namespace. Node checks belong to the `default` namespace.
fn listed<'a>(call: &ApiCall, mut answer: ChecksAnswer<'a>) -> ChecksAnswer<'a> {
    answer.rows.retain(|check| call.lists(check.service()));
    answer
}

async fn checks(
    call: &ApiCall,
    form: ReadFeatures,
    selection: RowSelection,
    rows: impl for<'a> Fn(&ReadPass<'a>) -> ChecksAnswer<'a> + Send + Sync,
) -> Result<ApiReply, ApiError> {
    let peer = call.peer().unwrap_or_default();
    read(call, form, |pass| {
        let answer = rows(pass);
        let index = answer.index.get();
        if !pass.wants(index) {
            return ReadResult::unchanged(index);
        }
        let mut json = JsonWriter::with_capacity(answer.rows.len() * 384 + 2);
        let on_node = |check: &v1::Check| {
            !selection.by_node()
                || pass
                    .reader
                    .node(&check.node)
                    .rows
                    .is_some_and(|node| selection.matches_node(node))
        };
        let shown = answer.rows.iter().filter(|check| {
            on_node(check) && selection.matches_filter(&****check) && may_see_check(call, check)
        });
        let shown = call.nearest_first(pass.state, shown, |check| &check.node);
        json.list(shown, |json, check| records::check_of(json, check, peer));
        ReadResult::exact(index, ApiReply::json(json.into_bytes()))
    })
    .await
}

fn may_see_check(call: &ApiCall, check: &v1::Check) -> bool {
    call.guard
        .may_read(AclResource::Node, check.node.as_bytes())
        && (check.service_name.is_empty()
            || call.guard.may_read(
                AclResource::Service,
                check.qualified_service_name().as_bytes(),
            ))
}
