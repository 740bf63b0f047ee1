//! Handler for `/v1/openapi.json`. The OpenAPI document is generated entirely from the route table.
//!
//! See the OpenAPI Specification 3.1.

use std::collections::BTreeMap;

use http::Method;
use weft_proto::json::JsonWriter;

use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::reply::ApiReply;
use crate::route::{ApiRoute, RequiredPermission};

/// Parameters that all routes accept.
const COMMON: [&str; 5] = ["dc", "token", "pretty", "ns", "partition"];

pub(crate) async fn document(call: ApiCall) -> Result<ApiReply, ApiError> {
    Ok(ApiReply::json_from(|json| write(json, &call.api.routes)))
}

fn write(json: &mut JsonWriter, routes: &[&'static ApiRoute]) {
    let mut paths: BTreeMap<String, Vec<&ApiRoute>> = BTreeMap::new();
    for route in routes {
        paths.entry(template(route.path)).or_default().push(route);
    }
    json.object(|json| {
        json.key("openapi").string("3.1.0");
        json.key("info").object(|json| {
            json.key("title").string("weft");
            json.key("version").string(env!("CARGO_PKG_VERSION"));
            json.key("description")
                .string("Consul's HTTP API v1, as this version of weft implements it.");
        });
        json.key("paths").object(|json| {
            for (path, routes) in &paths {
                json.dynamic_key(path).object(|json| {
                    for route in routes {
                        json.dynamic_key(&route.method.as_str().to_ascii_lowercase())
                            .object(|json| write_route(json, route));
                    }
                });
            }
        });
        json.key("components").object(|json| {
            json.key("securitySchemes").object(|json| {
                json.key("token").object(|json| {
                    json.key("type").string("apiKey");
                    json.key("in").string("header");
                    json.key("name").string("X-Consul-Token");
                });
            });
        });
    });
}

/// Converts a route path to an OpenAPI path template, e.g. `/v1/kv/` to `/v1/kv/{name}`.
fn template(path: &str) -> String {
    if path.ends_with('/') {
        format!("{path}{{name}}")
    } else {
        path.to_owned()
    }
}

fn write_route(json: &mut JsonWriter, route: &ApiRoute) {
    json.key("operationId").string(&operation_id(route));
    json.key("summary").string(route.summary);
    json.key("tags").strings([family(route.path)]);
    json.key("parameters").array(|json| {
        if route.path.ends_with('/') {
            parameter(json, "name", "path", true);
        }
        for name in route.parameters.iter().copied().chain(COMMON) {
            parameter(json, name, "query", false);
        }
    });
    if *route.method == Method::PUT || *route.method == Method::POST {
        json.key("requestBody").object(|json| {
            json.key("required").boolean(false);
            json.key("content").object(|json| {
                json.dynamic_key("*/*").object(|json| {
                    json.key("schema").object(|_| {});
                });
            });
        });
    }
    json.key("responses").object(|json| {
        described(json, "200", "The answer.");
        described(
            json,
            "400",
            "The request is invalid; the response text identifies the error.",
        );
        if !matches!(route.permission, RequiredPermission::Public(_)) {
            described(json, "403", "The token lacks a permission.");
        }
        described(
            json,
            "500",
            "There is no leader, or the outcome is unknown; see the response text.",
        );
    });
    if !matches!(route.permission, RequiredPermission::Public(_)) {
        json.key("security").array(|json| {
            json.object(|json| json.key("token").array(|_| {}));
            json.object(|_| {});
        });
    }
}

fn parameter(json: &mut JsonWriter, name: &str, place: &str, required: bool) {
    json.object(|json| {
        json.key("name").string(name);
        json.key("in").string(place);
        if required {
            json.key("required").boolean(true);
        }
        json.key("schema")
            .object(|json| json.key("type").string("string"));
    });
}

fn described(json: &mut JsonWriter, status: &str, text: &str) {
    json.dynamic_key(status)
        .object(|json| json.key("description").string(text));
}

/// Returns the first path segment after the API version, e.g. `kv`, `agent` or `catalog`.
fn family(path: &str) -> &str {
    path.split('/').nth(2).unwrap_or_default()
}

/// Returns an operation ID such as `get_kv_name`. The ID is unique because it is derived from the method and path.
fn operation_id(route: &ApiRoute) -> String {
    let words = template(route.path.trim_start_matches("/v1/"));
    let plain: String = words
        .chars()
        .filter(|c| !matches!(c, '{' | '}'))
        .map(|c| if c.is_ascii_alphanumeric() { c } else { '_' })
        .collect();
    format!("{}_{plain}", route.method.as_str().to_ascii_lowercase())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table;

    fn spec() -> serde_json::Value {
        let mut json = JsonWriter::with_capacity(1 << 16);
        write(&mut json, &table::routes().collect::<Vec<_>>());
        serde_json::from_slice(&json.into_bytes()).unwrap()
    }

    #[test]
    fn document_has_one_operation_per_route() {
        let spec = spec();
        let paths = spec["paths"].as_object().unwrap();
        let operations: Vec<_> = paths
            .values()
            .flat_map(|path| path.as_object().unwrap().values())
            .collect();
        assert_eq!(operations.len(), table::TABLE.len());
        let ids: std::collections::BTreeSet<_> = operations
            .iter()
            .map(|operation| operation["operationId"].as_str().unwrap())
            .collect();
        assert_eq!(ids.len(), table::TABLE.len(), "operation ids are unique");
    }

    #[test]
    fn operation_lists_parameters_and_security() {
        let spec = spec();
        let read = &spec["paths"]["/v1/kv/{name}"]["get"];
        let parameters = read["parameters"].as_array().unwrap();
        let has = |name: &str, place: &str| {
            parameters
                .iter()
                .any(|p| p["name"] == name && p["in"] == place)
        };
        assert!(has("name", "path") && has("recurse", "query") && has("dc", "query"));
        assert!(read["security"].is_array());
        let leader = &spec["paths"]["/v1/status/leader"]["get"];
        assert!(leader["security"].is_null(), "it needs no token");
    }
}
