//! Handlers for `/v1/discovery-chain/:service`, which return a service's compiled discovery chain to programs that
//! configure proxies.
//!
//! The chain is compiled by [`weft_mesh::compile_chain`], using any overrides in the request. Parts that weft's
//! built-in proxy cannot apply are still included in the response, and each is reported in a header.
//!
//! See the Consul HTTP API docs, "Discovery chain".

use std::time::Duration;

use serde_json::Value;
use weft_catalog::acl::{AclAccess, AclResource};
use weft_catalog::config_entry::Kind;
use weft_catalog::config_entry::quantity::SplitWeight;
use weft_identity::ca::TrustDomain;
use weft_mesh::{
    ChainGraph, ChainNode, ChainOverrides, ChainRequest, GraphResolver, GraphRoute, GraphSplit,
    GraphTarget, compile_chain, unreachable_parts,
};
use weft_proto::duration;
use weft_proto::json::{DecodeError, JsonObject, JsonWriter};
use weft_proto::service_name::ServiceName;

use crate::request::blocking::{ReadFeatures, ReadPass, ReadResult, read};
use crate::request::body::schemas;
use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::reply::ApiReply;
use crate::request::warnings::with_warnings;

/// Mesh gateway modes that a request may specify as an override.
const MESH_GATEWAY_MODES: [&str; 4] = ["", "none", "local", "remote"];
/// Name of the only supported admin partition.
const PARTITION: &str = "default";

pub(crate) async fn get(call: ApiCall) -> Result<ApiReply, ApiError> {
    answer(&call, &ChainOverrides::default()).await
}

/// Like [`get`], but reads overrides from the request body. Does not modify any state.
pub(crate) async fn post(mut call: ApiCall) -> Result<ApiReply, ApiError> {
    let text = call.json_text().await?;
    let body = call.parse_json(&text, &schemas::mesh::CHAIN_OVERRIDES);
    let overrides = body.and_then(|body| overrides(&JsonObject::root(&body)?));
    let overrides = overrides.map_err(|error| {
        let text = format!("Request decoding failed: {error}");
        ApiError::bad_request("http.body.decode", text)
    })?;
    if !MESH_GATEWAY_MODES.contains(&overrides.mesh_gateway.as_str()) {
        let text = "Invalid OverrideMeshGateway.Mode parameter";
        return Err(ApiError::bad_request("http.body.decode", text));
    }
    answer(&call, &overrides).await
}

fn overrides(body: &JsonObject<'_>) -> Result<ChainOverrides, DecodeError> {
    let gateway = body.object("OverrideMeshGateway")?;
    let mesh_gateway = gateway.map(|gateway| gateway.text("Mode")).transpose()?;
    let connect_timeout = body.duration("OverrideConnectTimeout")?;
    Ok(ChainOverrides {
        mesh_gateway: mesh_gateway.unwrap_or_default(),
        protocol: body.text("OverrideProtocol")?.to_ascii_lowercase(),
        connect_timeout: connect_timeout.unwrap_or_default(),
    })
}

async fn answer(call: &ApiCall, overrides: &ChainOverrides) -> Result<ApiReply, ApiError> {
    let service = call.required_name("Missing chain name")?;
    call.guard
        .require(AclResource::Service, service.as_bytes(), AclAccess::Read)?;
    let features = ReadFeatures {
        cached: true,
        ..ReadFeatures::PLAIN
    };
    read(call, features, |pass| {
        let (index, reply) = compiled(call, pass, &service, overrides);
        // The index is coarse because a missing config entry uses the index of its whole kind.
        ReadResult::coarse(index, reply.unwrap_or_else(ApiError::into_reply))
    })
    .await
}

fn compiled(
    call: &ApiCall,
    pass: &ReadPass<'_>,
    service: &str,
    overrides: &ChainOverrides,
) -> (u64, Result<ApiReply, ApiError>) {
    let ca = pass.reader.mesh_ca();
    let domain = ca
        .rows
        .and_then(|row| TrustDomain::parse(&row.trust_domain).ok());
    let Some(domain) = domain else {
        let error = ApiError::internal("ca.starting", "the CA is not set up yet");
        return (ca.index.get(), Err(error));
    };
    let address = pass.reader.virtual_address(service);
    let mut index = ca.index.max(address.index).get();
    let mut fetch = |kind: Kind, name: &str| {
        let answer = pass.reader.config_entry(kind, name);
        index = index.max(answer.index.get());
        answer.rows.cloned()
    };
    let local = call.api.deps.info.datacenter.as_str();
    let datacenter = call.query.get("compile-dc").unwrap_or_default();
    let request = ChainRequest {
        service,
        datacenter: match datacenter {
            "" => local,
            other => other,
        },
        trust_domain: &domain,
        overrides,
    };
    let graph = match compile_chain(&request, &mut fetch) {
        Ok(graph) => graph,
        Err(problem) => {
            let text = format!("failed to compile discovery chain: {}", problem.detail);
            return (index, Err(ApiError::internal(problem.reason, text)));
        }
    };
    let warnings = unreachable_parts(service, &graph.protocol, local, &mut fetch);
    let reply = ApiReply::json_from(|json| {
        json.object(|json| {
            json.key("Chain").object(|json| {
                write_chain(json, &request, &graph);
                json.key("AutoVirtualIPs");
                match address.rows {
                    Some(address) => json.strings([address.to_string()]),
                    None => json.null(),
                }
                json.key("ManualVirtualIPs");
                match address.rows {
                    Some(_) => json.array(|_| {}),
                    None => json.null(),
                }
            });
        });
    });
    (index, Ok(with_warnings(reply, warnings)))
}

fn write_chain(json: &mut JsonWriter, request: &ChainRequest<'_>, graph: &ChainGraph) {
    let service = ServiceName::parse(request.service);
    json.key("ServiceName").string(service.name());
    write_scope(json, service);
    json.key("Datacenter").string(request.datacenter);
    if graph.customized_by != ChainOverrides::default() {
        json.key("CustomizationHash")
            .string(&graph.customized_by.hash());
    }
    if graph.is_default(request.service) {
        json.key("Default").boolean(true);
    }
    json.key("Protocol").string(&graph.protocol);
    if !graph.meta.is_empty() {
        json.key("ServiceMeta").string_map(&graph.meta);
    }
    if !graph.extensions.is_empty() {
        json.key("EnvoyExtensions")
            .list(&graph.extensions, |json, extension| {
                extension.write_json(json);
            });
    }
    json.key("StartNode").string(&graph.start);
    json.key("Nodes").object(|json| {
        for (name, node) in &graph.nodes {
            let json = json.dynamic_key(name);
            json.object(|json| write_node(json, service, name, node));
        }
    });
    json.key("Targets").object(|json| {
        for (id, target) in &graph.targets {
            let json = json.dynamic_key(id);
            json.object(|json| write_target(json, id, target));
        }
    });
}

fn write_scope(json: &mut JsonWriter, service: ServiceName<'_>) {
    json.key("Namespace").string(service.namespace());
    json.key("Partition").string(PARTITION);
}

/// Writes the fields of a discovery chain node. `own` is the service that the chain belongs to.
fn write_node(json: &mut JsonWriter, own: ServiceName<'_>, full_name: &str, node: &ChainNode) {
    let (kind, name) = full_name.split_once(':').unwrap_or(("", full_name));
    json.key("Type").string(kind);
    json.key("Name").string(name);
    let balancer = match node {
        ChainNode::Router(routes) => {
            json.key("Routes")
                .list(routes, |json, route| write_route(json, own, route));
            None
        }
        ChainNode::Splitter(splits, balancer) => {
            json.key("Splits")
                .list(splits, |json, split| write_split(json, own, split));
            balancer.as_ref()
        }
        ChainNode::Resolver(resolver) => {
            json.key("Resolver")
                .object(|json| write_resolver(json, resolver));
            resolver.load_balancer.as_ref()
        }
    };
    if let Some(balancer) = balancer {
        balancer.write_json(json.key("LoadBalancer"));
    }
}

/// Writes a route or split definition in Consul's format. Namespace-qualified service keys in the output of `write` are
/// split into `Service` and `Namespace` fields.
fn write_definition(json: &mut JsonWriter, own: ServiceName<'_>, write: impl Fn(&mut JsonWriter)) {
    let mut stored = JsonWriter::default();
    write(&mut stored);
    let mut definition: Value = serde_json::from_slice(&stored.into_bytes()).unwrap_or_default();
    let mut differs = false;
    for pointer in ["", "/Destination", "/Destination/Mirror"] {
        let Some(reference) = definition.pointer_mut(pointer) else {
            continue;
        };
        let key = reference["Service"].as_str().unwrap_or_default().to_owned();
        let service = ServiceName::parse(&key);
        let are_in_default = own.is_in_default() && service.is_in_default();
        if !key.is_empty() && !are_in_default {
            reference["Service"] = service.name().into();
            reference["Namespace"] = service.namespace().into();
            differs = true;
        }
    }
    if differs {
        json.raw(&JsonWriter::text_of(&definition))
    } else {
        write(json)
    }
}

fn write_route(json: &mut JsonWriter, own: ServiceName<'_>, route: &GraphRoute) {
    json.object(|json| {
        json.key("Definition");
        match &route.definition {
            Some(definition) => write_definition(json, own, |json| definition.write_json(json)),
            None => write_last_route(json, own),
        }
        json.key("NextNode").string(&route.next);
    });
}

/// Writes the catch-all route for requests that match no other route.
fn write_last_route(json: &mut JsonWriter, service: ServiceName<'_>) {
    json.object(|json| {
        json.key("Match").object(|json| {
            json.key("HTTP")
                .object(|json| json.key("PathPrefix").string("/"));
        });
        json.key("Destination").object(|json| {
            json.key("Service").string(service.name());
            write_scope(json, service);
        });
    });
}

fn write_split(json: &mut JsonWriter, own: ServiceName<'_>, split: &GraphSplit) {
    json.object(|json| {
        write_definition(json.key("Definition"), own, |json| {
            split.definition.write_json(json)
        });
        if split.weight > 0 {
            let weight = SplitWeight {
                hundredths: i64::from(split.weight),
            };
            json.key("Weight").raw(&weight.text());
        }
        json.key("NextNode").string(&split.next);
    });
}

fn write_resolver(json: &mut JsonWriter, resolver: &GraphResolver) {
    write_time(json, resolver.connect_timeout);
    if resolver.is_default {
        json.key("Default").boolean(true);
    }
    if !resolver.request_timeout.is_zero() {
        // Consul encodes `RequestTimeout` as a number of nanoseconds rather than as a duration string.
        let nanos = u64::try_from(resolver.request_timeout.as_nanos());
        json.key("RequestTimeout").number(nanos.unwrap_or(u64::MAX));
    }
    json.key("Target").string(&resolver.target);
    if !resolver.failover.is_empty() {
        json.key("Failover").object(|json| {
            json.key("Targets").strings(&resolver.failover);
            if let Some(policy) = &resolver.failover_policy {
                policy.write_json(json.key("Policy"));
            }
        });
    }
    if let Some(setting) = &resolver.prioritize_by_locality {
        setting.write_json(json.key("PrioritizeByLocality"));
    }
}

fn write_target(json: &mut JsonWriter, id: &str, target: &GraphTarget) {
    let optional = |json: &mut JsonWriter, key: &'static str, text: &str| {
        if !text.is_empty() {
            json.key(key).string(text);
        }
    };
    write_time(json, target.connect_timeout);
    json.key("ID").string(id);
    let service = ServiceName::parse(&target.service);
    json.key("Service").string(service.name());
    optional(json, "ServiceSubset", &target.service_subset);
    write_scope(json, service);
    optional(json, "Datacenter", &target.datacenter);
    optional(json, "Peer", &target.peer);
    json.key("MeshGateway")
        .object(|json| optional(json, "Mode", &target.mesh_gateway));
    target.subset.write_json(json.key("Subset"));
    json.key("TransparentProxy").object(|json| {
        if target.is_dialed_directly {
            json.key("DialedDirectly").boolean(true);
        }
    });
    if target.is_external {
        json.key("External").boolean(true);
    }
    optional(json, "SNI", &target.sni);
    optional(json, "Name", &target.name);
}

fn write_time(json: &mut JsonWriter, connect_timeout: Duration) {
    json.key("ConnectTimeout")
        .string(&duration::format(connect_timeout));
}
