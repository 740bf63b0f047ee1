//! Handler for `/v1/internal/ui/chain/:service`, which shows how requests for a service are routed.
//!
//! The chain is resolved by [`weft_mesh::summarize_chain`], using the same logic as the proxies.

use weft_catalog::StateReader;
use weft_catalog::acl::{AclAccess, AclResource};
use weft_explain::similar_services;
use weft_mesh::summarize_chain;

use super::chain_routes::write_routes;
use super::may_read_service;
use crate::request::blocking::{ReadFeatures, ReadResult, read};
use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::reply::ApiReply;

pub(crate) async fn get(call: ApiCall) -> Result<ApiReply, ApiError> {
    let name = call.required_name("Missing service name")?;
    call.guard
        .require(AclResource::Service, name.as_bytes(), AclAccess::Read)?;
    let datacenter = &call.api.deps.info.datacenter;
    read(&call, ReadFeatures::PLAIN, |pass| {
        // Use the global catalog index, because a chain depends on many rows and has no dedicated index.
        let index = pass.state.index().get();
        if !is_known(pass.reader, &name) {
            let unknown = unknown_service(&call, pass.reader, &name);
            return ReadResult::coarse(index, unknown.into_reply());
        }
        let mut chain = summarize_chain(pass.reader, &name, datacenter);
        chain.omit_routes_if_too_large();
        let reply = ApiReply::json_from(|json| {
            json.object(|json| {
                json.key("Service").string(&chain.service);
                json.key("Protocol").string(&chain.protocol);
                write_routes(json.key("Routes"), &call, &chain.routes);
                json.key("Problems").list(&chain.problems, |json, problem| {
                    json.object(|json| {
                        json.key("Reason").string(problem.reason);
                        json.key("Detail").string(&problem.detail);
                    });
                });
            });
        });
        ReadResult::coarse(index, reply)
    })
    .await
}

/// Returns `true` if the service has an instance or a proxy, or is referenced by a config entry or intention.
fn is_known(reader: StateReader<'_>, service: &str) -> bool {
    reader.health_rows(service).next().is_some()
        || !reader.connect_instances(service).rows.is_empty()
        || reader.is_configured(service)
}

fn unknown_service(call: &ApiCall, reader: StateReader<'_>, name: &str) -> ApiError {
    let similar = similar_services(reader, name, &|key: &str| {
        may_read_service(call, &reader.service_name(key).to_string())
    });
    let mut text =
        format!("No service is registered as {name:?}, and no config entry or intention names it");
    if !similar.is_empty() {
        text += &format!(". Similar names: {}", similar.join(", "));
    }
    ApiError::not_found("observation.service_unknown", text)
}
