//! The rules of a route, in the terms of an `http-route`, and in those of a `service-router`.

use std::cmp::Reverse;

use serde_json::{Map, Value, json};

use crate::objects::CustomObject;
use crate::weft_api::{items, text};

/// A rule of a route.
#[derive(Debug, Default)]
pub(super) struct RouteRule {
    /// As in an `http-route`, like the filters.
    pub(super) matches: Vec<Value>,
    pub(super) filters: Map<String, Value>,
    pub(super) response_headers: Vec<Value>,
    /// Names in the mesh, with their weights.
    pub(super) services: Vec<(String, u64)>,
}

/// Also those of mirrors.
pub(super) fn backend_references(rule: &Value) -> impl Iterator<Item = &Value> {
    items(&rule["backendRefs"]).chain(
        items(&rule["filters"]).filter_map(|filter| filter["requestMirror"].get("backendRef")),
    )
}

impl RouteRule {
    /// `name_of`: the name of a backend; `None` if it is not valid. With something that is not supported, the rule serves nothing, and the
    /// second part says what.
    pub(super) fn read(
        route: &CustomObject,
        rule: &Value,
        name_of: &dyn Fn(&Value) -> Option<String>,
    ) -> (Self, Option<String>) {
        let any = [Value::Null];
        let matches = rule["matches"]
            .as_array()
            .filter(|matches| !matches.is_empty())
            .map_or(&any[..], Vec::as_slice);
        let matches: Vec<_> = matches
            .iter()
            .map(|one| request_match(one, route.kind == "GRPCRoute"))
            .collect();
        let mut read = Self {
            matches: matches.clone(),
            ..Self::default()
        };
        let mut unsupported = items(&rule["backendRefs"])
            .any(|backend| !backend["filters"][0].is_null())
            .then(|| "filters of a backend".to_owned());
        for filter in items(&rule["filters"]) {
            if !read.add_filter(filter, name_of) {
                unsupported = Some(format!("the filter {}", text(&filter["type"])));
            }
        }
        if unsupported.is_some() {
            return (
                Self {
                    matches,
                    ..Self::default()
                },
                unsupported,
            );
        }
        if !rule["timeouts"].is_null() {
            read.filters.insert("TimeoutFilter".to_owned(), json!({"RequestTimeout": rule["timeouts"]["request"], "PerTryTimeout": rule["timeouts"]["backendRequest"]}));
        }
        let backends = items(&rule["backendRefs"]).filter_map(|backend| {
            Some((name_of(backend)?, backend["weight"].as_u64().unwrap_or(1)))
        });
        read.services = backends
            .filter(|(_, weight)| *weight > 0 && !read.filters.contains_key("RequestRedirect"))
            .collect();
        (read, None)
    }

    /// Whether it is supported.
    fn add_filter(&mut self, filter: &Value, name_of: &dyn Fn(&Value) -> Option<String>) -> bool {
        let with_path = |mut changed: Value, path: &Value| {
            changed["FullPath"] = path["replaceFullPath"].clone();
            changed["Path"] = json!(
                path["replacePrefixMatch"]
                    .as_str()
                    .map(|prefix| if prefix.is_empty() { "/" } else { prefix })
            );
            changed
        };
        let (redirect, rewrite) = (&filter["requestRedirect"], &filter["urlRewrite"]);
        let (key, value) = match text(&filter["type"]) {
            "RequestHeaderModifier" => (
                "Headers",
                json!([header_changes(&filter["requestHeaderModifier"])]),
            ),
            "ResponseHeaderModifier" => {
                self.response_headers
                    .push(header_changes(&filter["responseHeaderModifier"]));
                return true;
            }
            "RequestRedirect" => (
                "RequestRedirect",
                with_path(
                    json!({"Scheme": redirect["scheme"], "Hostname": redirect["hostname"], "Port": redirect["port"], "StatusCode": redirect["statusCode"]}),
                    &redirect["path"],
                ),
            ),
            "URLRewrite" => (
                "URLRewrite",
                with_path(json!({"Hostname": rewrite["hostname"]}), &rewrite["path"]),
            ),
            "CORS" => ("CORS", filter["cors"].clone()),
            "RequestMirror" => {
                let (mirror, fraction) = (
                    &filter["requestMirror"],
                    &filter["requestMirror"]["fraction"],
                );
                let percent = fraction["numerator"]
                    .as_f64()
                    .map(|part| 100.0 * part / fraction["denominator"].as_f64().unwrap_or(100.0))
                    .or(mirror["percent"].as_f64());
                let added = name_of(&mirror["backendRef"])
                    .map(|name| json!({"Service": name, "Percent": percent}));
                (
                    "RequestMirrors",
                    items(self.filters.get("RequestMirrors").unwrap_or(&Value::Null))
                        .cloned()
                        .chain(added)
                        .collect(),
                )
            }
            _ => return false,
        };
        self.filters.insert(key.to_owned(), value);
        true
    }

    pub(super) fn of_gateway(&self) -> Value {
        let services: Vec<_> = self
            .services
            .iter()
            .map(|(name, weight)| json!({"Name": name, "Weight": weight}))
            .collect();
        json!({"Matches": self.matches, "Filters": self.filters, "ResponseFilters": {"Headers": self.response_headers}, "Services": services})
    }

    /// The routes of a router, each with its rank: lower ones come first. `service`: where requests go.
    pub(super) fn of_router(&self, service: &str) -> Vec<(impl Ord + use<>, Value)> {
        let filters = Value::Object(self.filters.clone());
        let (rewrite, timeouts) = (&filters["URLRewrite"], &filters["TimeoutFilter"]);
        let destination = match filters.get("RequestRedirect") {
            Some(redirect) => json!({"Redirect": redirect}),
            None => json!({
                "Service": service, "RequestHeaders": filters["Headers"][0], "ResponseHeaders": self.response_headers.first(), "CORS": filters["CORS"], "Mirror": filters["RequestMirrors"][0],
                "HostRewrite": rewrite["Hostname"], "PathRewrite": rewrite["FullPath"], "RequestTimeout": timeouts["RequestTimeout"], "PerTryTimeout": timeouts["PerTryTimeout"],
            }),
        };
        let mut routes = Vec::new();
        for one in &self.matches {
            let (kind, path) = (text(&one["Path"]["Match"]), text(&one["Path"]["Value"]));
            let conditions = |list: &Value| {
                items(list)
                    .map(|one| json!({"Name": one["Name"], text(&one["Match"]): one["Value"]}))
                    .collect::<Vec<_>>()
            };
            let methods: Vec<_> = one["Method"].as_str().into_iter().collect();
            let (headers, query) = (conditions(&one["Headers"]), conditions(&one["Query"]));
            let rank = Reverse((
                kind == "exact",
                kind == "regex",
                path.len(),
                methods.len(),
                headers.len(),
                query.len(),
            ));
            let stem = path.trim_end_matches('/');
            // A router's prefix does not end at a segment.
            let paths = match kind {
                "exact" => vec![("PathExact", path.to_owned())],
                "regex" => vec![("PathRegex", path.to_owned())],
                _ => [
                    ("PathExact", stem.to_owned()),
                    ("PathPrefix", format!("{stem}/")),
                ]
                .into_iter()
                .filter(|(_, path)| !path.is_empty())
                .collect(),
            };
            for (key, path) in paths {
                let mut destination = destination.clone();
                let replaced = |new: &Value| {
                    new.as_str().map(|new| {
                        if path.ends_with('/') {
                            format!("{}/", new.trim_end_matches('/'))
                        } else {
                            new.to_owned()
                        }
                    })
                };
                if let Some(new) = replaced(&rewrite["Path"]) {
                    destination["PrefixRewrite"] = new.into();
                }
                if let Some(new) = replaced(&destination["Redirect"]["Path"]) {
                    destination["Redirect"]["Path"] = new.into();
                }
                routes.push((rank, json!({"Match": {"HTTP": {key: path, "Methods": methods, "Header": headers, "QueryParam": query}}, "Destination": destination})));
            }
        }
        routes
    }
}

fn request_match(given: &Value, is_grpc: bool) -> Value {
    let conditions = |list: &Value| {
        items(list).map(|one| json!({"Name": one["name"], "Value": one["value"], "Match": if one["type"] == "RegularExpression" { "regex" } else { "exact" }})).collect::<Vec<_>>()
    };
    let (kind, path) = match text(&given["path"]["type"]) {
        _ if is_grpc => grpc_path(&given["method"]),
        kind => {
            let path = given["path"]["value"].as_str().unwrap_or("/").to_owned();
            (
                if kind == "Exact" {
                    "exact"
                } else if kind == "RegularExpression" {
                    "regex"
                } else {
                    "segments"
                },
                path,
            )
        }
    };
    json!({"Path": {"Match": kind, "Value": path}, "Method": given["method"].as_str(), "Headers": conditions(&given["headers"]), "Query": conditions(&given["queryParams"])})
}

fn grpc_path(method: &Value) -> (&'static str, String) {
    const ANY: &str = "[^/]+";
    match (method["service"].as_str(), method["method"].as_str()) {
        (service, name) if method["type"] == "RegularExpression" => (
            "regex",
            format!(
                "/(?:{})/(?:{})",
                service.unwrap_or(ANY),
                name.unwrap_or(ANY)
            ),
        ),
        (Some(service), Some(name)) => ("exact", format!("/{service}/{name}")),
        (None, Some(name)) => ("regex", format!("/{ANY}/{name}")),
        (service, None) => ("segments", format!("/{}", service.unwrap_or_default())),
    }
}

fn header_changes(given: &Value) -> Value {
    let pairs = |list: &Value| {
        items(list)
            .map(|header| (text(&header["name"]).to_owned(), header["value"].clone()))
            .collect::<Map<_, _>>()
    };
    json!({"Add": pairs(&given["add"]), "Set": pairs(&given["set"]), "Remove": given["remove"]})
}
