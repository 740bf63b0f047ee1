//! Handlers that read and list intentions.

use std::collections::BTreeSet;

use http::StatusCode;
use weft_catalog::acl::{AclAccess, AclResource};
use weft_catalog::config_entry::Kind;
use weft_catalog::intention::{entry_names, is_wildcard};
use weft_proto::service_name::{DEFAULT_NAMESPACE, ServiceName, WILDCARD};

use super::row::{
    IntentionRow, UUID_CHARS, may_list_intention, may_see_intention, rows, write_rows,
};
use super::service_name::{parse_service_name, service_name};
use crate::request::blocking::{ReadFeatures, ReadResult, read};
use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::reply::ApiReply;
use crate::request::rows::RowSelection;

pub(crate) async fn list(call: ApiCall) -> Result<ApiReply, ApiError> {
    let selection = RowSelection::parse::<IntentionRow<'_>>(&call)?;
    read(&call, ReadFeatures::PLAIN, |pass| {
        let answer = pass.reader.config_entries(Kind::ServiceIntentions);
        let index = answer.index.get();
        if !pass.wants(index) {
            return ReadResult::unchanged(index);
        }
        let rows = rows(answer.rows);
        let shown = rows.iter().filter(|row| {
            call.lists(row.entry.service_name())
                && selection.matches_filter(*row)
                && may_list_intention(&call, row)
        });
        ReadResult::exact(index, ApiReply::json_from(|json| write_rows(json, shown)))
    })
    .await
}

pub(crate) async fn get_exact(call: ApiCall) -> Result<ApiReply, ApiError> {
    let source = service_name(&call, "source")?;
    let destination = service_name(&call, "destination")?;
    let same = |row: &IntentionRow<'_>| {
        row.source().name.eq_ignore_ascii_case(&source) && row.source().peer.is_empty()
    };
    read(&call, ReadFeatures::PLAIN, |pass| {
        let answer = pass
            .reader
            .config_entry(Kind::ServiceIntentions, &destination);
        let found = rows(answer.rows).into_iter().find(&same);
        let reply = match found {
            Some(row) if !may_see_intention(&call, &row) => hidden_intention(),
            found => intention_reply(found),
        };
        ReadResult::coarse(answer.index.get(), reply)
    })
    .await
}

pub(crate) async fn get(call: ApiCall) -> Result<ApiReply, ApiError> {
    let id = call.path_name()?;
    if id.len() != UUID_CHARS {
        let text = "Bad request: failed intention lookup: index error: UUID must be 36 characters";
        return Err(ApiError::bad_request("intention.id", text));
    }
    read(&call, ReadFeatures::PLAIN, |pass| {
        let answer = pass.reader.config_entries(Kind::ServiceIntentions);
        let found = rows(answer.rows)
            .into_iter()
            .find(|row| row.source().legacy_id == id);
        let reply = match found {
            Some(row) if !may_see_intention(&call, &row) => hidden_intention(),
            // Return 500 for forwarded requests to match Consul, where client agents do not recognize the server's "not
            // found" error.
            None if call.forwarding_node().is_some() => {
                intention_reply(None).status(StatusCode::INTERNAL_SERVER_ERROR)
            }
            found => intention_reply(found),
        };
        ReadResult::coarse(answer.index.get(), reply)
    })
    .await
}

/// Builds the 403 response for an intention that the caller may not read, as in Consul. The message does not reveal the
/// source or destination.
fn hidden_intention() -> ApiReply {
    let text = "Permission denied: the token lacks permission 'intention:read' on both services of this intention";
    ApiError::new(StatusCode::FORBIDDEN, "acl.denied", text).into_reply()
}

fn intention_reply(found: Option<IntentionRow<'_>>) -> ApiReply {
    match found {
        Some(row) => ApiReply::json_from(|json| json.value(&row.value())),
        None => ApiReply::text("Intention not found").status(StatusCode::NOT_FOUND),
    }
}

pub(crate) async fn matching(call: ApiCall) -> Result<ApiReply, ApiError> {
    let by = call.query.get("by").unwrap_or_default().to_owned();
    if by.is_empty() {
        return Err(ApiError::internal(
            "intention.parameter",
            "required query parameter 'by' not set",
        ));
    }
    if !matches!(by.as_str(), "source" | "destination") {
        let text = "'by' parameter must be one of 'source' or 'destination'";
        return Err(ApiError::internal("intention.parameter", text));
    }
    let names: Vec<String> = call.query.all("name").map(str::to_owned).collect();
    if names.is_empty() {
        return Err(ApiError::internal(
            "intention.parameter",
            "required query parameter 'name' not set",
        ));
    }
    let services: Vec<String> = names
        .iter()
        .map(|name| parse_service_name(&call, "name", name))
        .collect::<Result<_, _>>()?;
    for service in &services {
        let name = service.as_bytes();
        call.guard
            .require(AclResource::Intention, name, AclAccess::Read)?;
    }
    let has_namespace =
        call.query.get("ns").is_some() || call.head.headers.contains_key("x-consul-namespace");
    read(&call, ReadFeatures::PLAIN, |pass| {
        let answer = pass.reader.config_entries(Kind::ServiceIntentions);
        let index = answer.index.get();
        if !pass.wants(index) {
            return ReadResult::unchanged(index);
        }
        let rows = rows(answer.rows);
        let reply = ApiReply::json_from(|json| {
            json.object(|json| {
                for (name, service) in names.iter().zip(&services) {
                    let service = ServiceName::parse(service);
                    let matches = |row: &&IntentionRow<'_>| match by.as_str() {
                        "source" => {
                            row.source_name().covers(service)
                                && (service.is_in(row.entry.namespace())
                                    || may_list_intention(&call, row))
                        }
                        _ => row.entry.service_name().covers(service),
                    };
                    let mut found: Vec<_> = rows.iter().filter(matches).collect();
                    if by == "destination" && !has_namespace && !name.contains('/') {
                        found = applicable_to_default_namespace(&found);
                    }
                    write_rows(json.dynamic_key(name), found);
                }
            });
        });
        ReadResult::exact(index, reply)
    })
    .await
}

/// Filters a destination's intentions to the rows that can apply to a caller in the `default` namespace.
///
/// A proxy that sends no namespace may ignore `SourceNS` and `DestinationNS`. It would then mistake `staging/web` for
/// `web`, and `*/*` for `*`.
fn applicable_to_default_namespace<'r>(rows: &[&'r IntentionRow<'r>]) -> Vec<&'r IntentionRow<'r>> {
    let mut kept: Vec<&IntentionRow<'_>> = Vec::new();
    for row in rows {
        let source = row.source_name();
        let hides = |earlier: &&IntentionRow<'_>| {
            is_wildcard(&earlier.entry.name) == is_wildcard(&row.entry.name)
                && earlier
                    .source()
                    .peer
                    .eq_ignore_ascii_case(&row.source().peer)
                && earlier
                    .source_name()
                    .covers(ServiceName::new("", source.name()))
        };
        if matches!(source.namespace(), DEFAULT_NAMESPACE | WILDCARD) && !kept.iter().any(hides) {
            kept.push(row);
        }
    }
    kept
}

/// Lists the intentions with a destination that is linked to a gateway.
pub(crate) async fn of_gateway(call: ApiCall) -> Result<ApiReply, ApiError> {
    let gateway = call.required_name("Missing gateway name")?;
    call.guard
        .require(AclResource::Service, gateway.as_bytes(), AclAccess::Read)?;
    read(&call, ReadFeatures::PLAIN, |pass| {
        let links = pass.reader.gateway_services(&gateway);
        let mut index = links.index.get();
        let services = links.rows.iter().map(|link| link.service.to_lowercase());
        let destinations: BTreeSet<String> = services.flat_map(|name| entry_names(&name)).collect();
        let entries = destinations.iter().filter_map(|destination| {
            let answer = pass
                .reader
                .config_entry(Kind::ServiceIntentions, destination);
            index = index.max(answer.index.get());
            answer.rows
        });
        let rows = rows(entries);
        let shown = rows.iter().filter(|row| may_list_intention(&call, row));
        let reply = ApiReply::json_from(|json| write_rows(json, shown));
        ReadResult::coarse(index, reply)
    })
    .await
}
