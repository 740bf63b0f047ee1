//! Handlers for `/v1/catalog/*`: catalog reads, and direct registration of nodes and services without an agent.
//!
//! These endpoints do not modify this agent's local registrations.
//!
//! See the Consul HTTP API docs, "Catalog".

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;

use http::header::{AGE, HeaderValue};
use serde_json::Value;
use weft_catalog::acl::{AclAccess, AclResource};
use weft_catalog::mesh::GatewayService;
use weft_catalog::{IndexedResult, ServiceInstance};
use weft_client::datacenters::RemoteDatacenters;
use weft_config::definition::ServiceDefinition;
use weft_config::definition::service_parse::check_meta;
use weft_proto::json::{JsonObject, JsonWriter, input, records};
use weft_proto::service_name::{ServiceName, qualified};
use weft_proto::v1::{self, stamped::Command};

use super::catalog_permissions::{authorize_deregister, authorize_register};
use super::config::merge_central_config;
use super::health::{InstanceScope, version};
use crate::api::HttpApi;
use crate::overload::write_queue::WriteTurn;
use crate::request::blocking::{ReadFeatures, ReadPass, ReadResult, read};
use crate::request::body::{BodySchema, mesh_fields, schemas};
use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::narrowing_fields::refuse_partition;
use crate::request::reply::{ApiReply, X_CACHE};
use crate::request::rows::RowSelection;

pub(crate) async fn register(mut call: ApiCall) -> Result<ApiReply, ApiError> {
    let api = Arc::clone(&call.api);
    let (body, _turn) =
        match read_body_in_write_queue(&api, &mut call, &schemas::catalog::REGISTER).await? {
            ControlFlow::Continue(here) => here,
            ControlFlow::Break(forwarded) => return Ok(forwarded),
        };
    let object = JsonObject::root(&body)?;
    check_datacenter(&call, &object)?;
    let mut register = input::register(&object, call.namespace())?;
    refuse_partition(&object)?;
    let records = object
        .object("Service")?
        .into_iter()
        .chain(object.object("Check")?);
    for record in records.chain(object.objects("Checks")?) {
        refuse_partition(&record)?;
    }
    if let Some(service) = object.object("Service")? {
        mesh_fields::check_types(&service)?;
    }
    let node = register.node.get_or_insert_default();
    if node.name.is_empty() || (node.address.is_empty() && !register.skip_node_update) {
        return Err(ApiError::bad_request(
            "catalog.node.missing",
            "Must provide node and address",
        ));
    }
    let is_uuid = node.id.len() == 36 && uuid::Uuid::try_parse(&node.id).is_ok();
    if !node.id.is_empty() && !is_uuid {
        let text = format!("Bad node ID: {:?} is not a UUID", node.id);
        return Err(ApiError::bad_request("catalog.node.id", text));
    }
    node.datacenter.clone_from(&call.api.deps.info.datacenter);
    if let Some(service) = &mut register.service {
        if service.name.is_empty() {
            return Err(ApiError::bad_request(
                "catalog.service.missing",
                "Must provide service name with ID",
            ));
        }
        check_meta(&service.meta)
            .and_then(|()| ServiceDefinition::validate_ports(service))
            .map_err(|error| ApiError::from(error).into_internal())?;
    }
    let name = &register.node.get_or_insert_default().name;
    if let Some(check) = register
        .checks
        .iter()
        .find(|check| !check.node.eq_ignore_ascii_case(name))
    {
        let text = format!("check node {:?} does not match node {name:?}", check.node);
        return Err(ApiError::bad_request("catalog.check.node", text));
    }
    authorize_register(&call, &register).await?;
    call.write(Command::Register(register)).await?;
    Ok(ApiReply::json_bool(true))
}

pub(crate) async fn deregister(mut call: ApiCall) -> Result<ApiReply, ApiError> {
    let api = Arc::clone(&call.api);
    let (body, _turn) =
        match read_body_in_write_queue(&api, &mut call, &schemas::catalog::DEREGISTER).await? {
            ControlFlow::Continue(here) => here,
            ControlFlow::Break(forwarded) => return Ok(forwarded),
        };
    let object = JsonObject::root(&body)?;
    check_datacenter(&call, &object)?;
    let deregister = input::deregister(&object, call.namespace())?;
    refuse_partition(&object)?;
    for id in [&deregister.service_id, &deregister.check_id] {
        call.note_service(&call.qualified_name(id));
    }
    if deregister.node.is_empty() {
        return Err(ApiError::bad_request(
            "catalog.node.missing",
            "Must provide node",
        ));
    }
    authorize_deregister(&call, &deregister).await?;
    call.write(Command::Deregister(deregister)).await?;
    Ok(ApiReply::json_bool(true))
}

/// Reads the body of a catalog write, waits for a slot in the write queue, and then parses the body. If the body
/// targets another datacenter, forwards the request and returns the response as `Break`.
async fn read_body_in_write_queue<'a>(
    api: &'a HttpApi,
    call: &mut ApiCall,
    schema: &BodySchema,
) -> Result<ControlFlow<ApiReply, (Value, WriteTurn<'a>)>, ApiError> {
    let text = call.json_text().await?;
    let turn = api.writes.catalog.turn(text.len()).await?;
    let body = call.parse_json(&text, schema)?;
    let Some(datacenter) = call.datacenter_of_body(&body) else {
        return Ok(ControlFlow::Continue((body, turn)));
    };
    // Release the queue slot before forwarding, so that a slow remote datacenter cannot block local writes.
    drop(turn);
    let forwarded = call.write_to(&datacenter, &body).await?;
    Ok(ControlFlow::Break(forwarded))
}

fn check_datacenter(call: &ApiCall, object: &JsonObject<'_>) -> Result<(), ApiError> {
    let datacenter = object.text("Datacenter")?;
    if datacenter.is_empty() || datacenter.eq_ignore_ascii_case(&call.api.deps.info.datacenter) {
        return Ok(());
    }
    Err(ApiError::internal("dc.unknown", "No path to datacenter"))
}

/// Lists all datacenters sorted by distance, starting with the local datacenter.
pub(crate) async fn datacenters(call: ApiCall) -> Result<ApiReply, ApiError> {
    let deps = &call.api.deps;
    let mut names = vec![deps.info.datacenter.clone()];
    names.extend(deps.datacenters.iter().flat_map(RemoteDatacenters::names));
    let reply = ApiReply::json_from(|json| json.strings(&names));
    // Always report a cache hit with age 0, because the agent can list datacenters without contacting a server.
    let cached = call.options()?.cached.filter(|_| call.api.config.use_cache);
    Ok(match cached {
        Some(_) => reply
            .with(X_CACHE, HeaderValue::from_static("HIT"))
            .with(AGE, HeaderValue::from(0)),
        None => reply,
    })
}

pub(crate) async fn nodes(call: ApiCall) -> Result<ApiReply, ApiError> {
    let selection = RowSelection::parse::<v1::Node>(&call)?;
    let peer = call.peer().unwrap_or_default();
    let content = call.cache_key("");
    read(&call, ReadFeatures::DISCOVERY, |pass| {
        let answer = pass.reader.nodes();
        let index = answer.index.get();
        if !pass.wants(index) {
            return ReadResult::unchanged(index);
        }
        let body = call.cached_body(&content, version(&call, pass, index), || {
            let mut json = JsonWriter::with_capacity(answer.rows.len() * 384 + 2);
            let shown = answer.rows.iter().filter(|node| {
                selection.matches_node(node)
                    && selection.matches_filter(&****node)
                    && call.guard.may_read(AclResource::Node, node.name.as_bytes())
            });
            let shown = call.nearest_first(pass.state, shown, |node| &node.name);
            json.list(shown, |json, node| records::node_of(json, node, peer));
            json.into_bytes()
        });
        ReadResult::exact(index, ApiReply::shared(body))
    })
    .await
}

pub(crate) async fn services(call: ApiCall) -> Result<ApiReply, ApiError> {
    let selection = RowSelection::parse::<ServiceInstance<'_>>(&call)?;
    read(&call, ReadFeatures::CACHED, |pass| {
        let answer = if selection.has_filter() {
            named_by_filter(pass, &selection)
        } else if selection.by_node() {
            pass.reader.services_on(|node| selection.matches_node(node))
        } else {
            pass.reader.services()
        };
        let index = answer.index.get();
        if !pass.wants(index) {
            return ReadResult::unchanged(index);
        }
        let mut json = JsonWriter::with_capacity(answer.rows.len() * 48 + 2);
        json.object(|json| {
            for (name, tags) in &answer.rows {
                let service = pass.reader.service_name(name);
                let qualified = qualified(service.namespace(), name);
                if call.lists(service)
                    && call
                        .guard
                        .may_read(AclResource::Service, qualified.as_bytes())
                {
                    json.dynamic_key(call.listed_name(name)).strings(tags);
                }
            }
        });
        ReadResult::exact(index, ApiReply::json(json.into_bytes()))
    })
    .await
}

type TagsByService<'a> = BTreeMap<&'a str, BTreeSet<&'a str>>;

/// Returns the service names and tags of the instances that match the filter.
fn named_by_filter<'a>(
    pass: &ReadPass<'a>,
    selection: &RowSelection,
) -> IndexedResult<TagsByService<'a>> {
    let answer = pass.reader.all_instances();
    let mut names = TagsByService::new();
    for row in answer
        .rows
        .iter()
        .filter(|row| selection.matches_node(row.node) && selection.matches_filter(*row))
    {
        names
            .entry(&row.service.name)
            .or_default()
            .extend(row.service.tags.iter().map(String::as_str));
    }
    IndexedResult {
        index: answer.index,
        rows: names,
    }
}

pub(crate) async fn service(call: ApiCall) -> Result<ApiReply, ApiError> {
    instances(call, InstanceScope::Own).await
}

pub(crate) async fn connect(call: ApiCall) -> Result<ApiReply, ApiError> {
    instances(call, InstanceScope::Mesh).await
}

async fn instances(call: ApiCall, scope: InstanceScope) -> Result<ApiReply, ApiError> {
    let name = call.required_name("Missing service name")?;
    let selection = RowSelection::parse::<ServiceInstance<'_>>(&call)?;
    let merging = merge_central_config::is_requested(&call)?;
    let peer = call.peer().unwrap_or_default();
    let content = call.cache_key(&name);
    read(&call, ReadFeatures::CACHED, |pass| {
        let mut index = scope.index(&pass.reader, &name);
        let central = merging.then(|| {
            let rows = scope.rows_without_checks(&pass.reader, &name);
            merge_central_config::read(pass, rows.iter().map(|row| &**row.service))
        });
        if let Some(central) = &central {
            index = index.max(central.index);
        }
        if !pass.wants(index) {
            return ReadResult::unchanged(index);
        }
        let body = call.cached_body(&content, version(&call, pass, index), || {
            let mut rows = scope.rows_without_checks(&pass.reader, &name);
            if !scope.may_see(&call, &name) {
                rows.clear();
            }
            let shown = rows.iter().filter(|row| {
                selection.matches_instance(row.node, row.service)
                    && selection.matches_filter(*row)
                    && call.guard.may_read(
                        AclResource::Service,
                        row.service.qualified_name().as_bytes(),
                    )
                    && call
                        .guard
                        .may_read(AclResource::Node, row.node.name.as_bytes())
            });
            let shown = call.nearest_first(pass.state, shown, |row| &row.node.name);
            let mut json = JsonWriter::with_capacity(rows.len() * 768 + 2);
            json.list(shown, |json, row| {
                let merged = central
                    .as_ref()
                    .and_then(|central| central.merged(row.service));
                let service = merged.as_ref().unwrap_or(row.service);
                records::service_node(json, row.node, service, peer);
            });
            json.into_bytes()
        });
        ReadResult::exact(index, ApiReply::shared(body))
    })
    .await
}

pub(crate) async fn gateway_services(call: ApiCall) -> Result<ApiReply, ApiError> {
    let gateway = call.required_name("Missing gateway name")?;
    call.guard
        .require(AclResource::Service, gateway.as_bytes(), AclAccess::Read)?;
    read(&call, ReadFeatures::DISCOVERY, |pass| {
        let answer = pass.reader.gateway_services(&gateway);
        let index = answer.index.get();
        if !pass.wants(index) {
            return ReadResult::unchanged(index);
        }
        let shown = answer.rows.iter().filter(|link| {
            call.guard
                .may_read(AclResource::Service, link.service.as_bytes())
        });
        let mut json = JsonWriter::with_capacity(answer.rows.len() * 192 + 2);
        json.list(shown, write_link);
        ReadResult::exact(index, ApiReply::json(json.into_bytes()))
    })
    .await
}

/// Writes a gateway-to-service mapping as JSON. Empty fields are omitted, as in Consul.
fn write_link(json: &mut JsonWriter, link: &GatewayService<'_>) {
    json.object(|json| {
        for (member, key) in [("Gateway", link.gateway), ("Service", &link.service)] {
            let name = ServiceName::parse(key);
            json.key(member).object(|json| {
                json.key("Name").string(name.name());
                records::namespace(json, name.namespace());
            });
        }
        json.key("GatewayKind").string(link.kind.as_str());
        if link.port != 0 {
            json.key("Port").number(link.port.into());
        }
        if !link.protocol.is_empty() {
            json.key("Protocol").string(link.protocol);
        }
        if !link.hosts.is_empty() {
            json.key("Hosts").strings(link.hosts);
        }
        for (name, value) in ["CAFile", "CertFile", "KeyFile", "SNI"]
            .into_iter()
            .zip(link.tls)
            .filter(|(_, value)| !value.is_empty())
        {
            json.key(name).string(value);
        }
        if link.from_wildcard {
            json.key("FromWildcard").boolean(true);
        }
        json.key("CreateIndex").number(link.create_index);
        json.key("ModifyIndex").number(link.modify_index);
    });
}

/// JSON format of a node's services: a map keyed by ID for `/catalog/node`, or a list for `/catalog/node-services`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum NodeServicesForm {
    Map,
    List,
}

pub(crate) async fn node(call: ApiCall) -> Result<ApiReply, ApiError> {
    one_node(call, NodeServicesForm::Map).await
}

pub(crate) async fn node_services(call: ApiCall) -> Result<ApiReply, ApiError> {
    one_node(call, NodeServicesForm::List).await
}

async fn one_node(call: ApiCall, shape: NodeServicesForm) -> Result<ApiReply, ApiError> {
    let name = call.required_name("Missing node name")?;
    let selection = RowSelection::parse::<v1::Service>(&call)?.of_one_node();
    let merging = shape == NodeServicesForm::List && merge_central_config::is_requested(&call)?;
    let peer = call.peer().unwrap_or_default();
    read(&call, ReadFeatures::DISCOVERY, |pass| {
        let answer = pass.reader.node_by_name_or_id(&name);
        let name = answer.rows.map_or(name.as_str(), |node| &node.name);
        let mut index = answer.index.get();
        let central = merging.then(|| {
            let rows = pass.reader.node_services(name).rows;
            merge_central_config::read(pass, rows.iter().map(|service| &***service))
        });
        if let Some(central) = &central {
            index = index.max(central.index);
        }
        if !pass.wants(index) {
            return ReadResult::unchanged(index);
        }
        let node = answer.rows.filter(|node| {
            selection.matches_node(node)
                && call.guard.may_read(AclResource::Node, node.name.as_bytes())
        });
        let Some(node) = node else {
            let nothing: &[u8] = if shape == NodeServicesForm::Map {
                b"null"
            } else {
                br#"{"Node":null,"Services":[]}"#
            };
            return ReadResult::exact(index, ApiReply::json(nothing));
        };
        let services = pass.reader.node_services(name).rows;
        let shown = services.iter().filter(|service| {
            call.lists(service.service_name())
                && selection.matches_filter(&****service)
                && call
                    .guard
                    .may_read(AclResource::Service, service.qualified_name().as_bytes())
        });
        let mut json = JsonWriter::with_capacity(512 + services.len() * 768);
        json.object(|json| {
            records::node_of(json.key("Node"), node, peer);
            match shape {
                NodeServicesForm::List => json.key("Services").list(shown, |json, service| {
                    let merged = central.as_ref().and_then(|central| central.merged(service));
                    records::service_of(json, merged.as_ref().unwrap_or(service), peer);
                }),
                NodeServicesForm::Map => json.key("Services").object(|json| {
                    for service in shown {
                        records::service_of(
                            json.dynamic_key(call.listed_name(&service.id)),
                            service,
                            peer,
                        );
                    }
                }),
            }
        });
        ReadResult::exact(index, ApiReply::json(json.into_bytes()))
    })
    .await
}
