//! Defines the supported watch types, their parameters, and the HTTP request that each type uses.

/// Parameters of a watch, named like the configuration keys and command-line flags.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WatchParameters {
    /// The type of watch (`type`).
    pub kind: String,
    pub key: Option<String>,
    pub prefix: Option<String>,
    pub service: Option<String>,
    /// Required tags (`tag`). An instance must have all of these tags.
    pub tags: Vec<String>,
    pub passing_only: Option<bool>,
    /// Health check status to match: `any`, `passing`, `warning` or `critical`.
    pub state: Option<String>,
    /// Name of a user event.
    pub name: Option<String>,
    pub filter: Option<String>,
}

/// The data to watch, with validated parameters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WatchPlan {
    /// One key of the key/value store.
    Key(String),
    /// All keys with a prefix.
    KeyPrefix(String),
    /// The names and tags of all services, with an optional filter.
    Services(Option<String>),
    /// All nodes, with an optional filter.
    Nodes(Option<String>),
    /// The instances of a service, with their health.
    Service {
        name: String,
        /// Required tags. An instance must have all of these tags.
        tags: Vec<String>,
        /// Whether to include only instances with all checks passing.
        passing_only: bool,
        filter: Option<String>,
    },
    /// The checks of a service, with an optional filter.
    ServiceChecks(String, Option<String>),
    /// The checks with the given status (`any` matches every status), with an optional filter.
    ChecksByStatus(String, Option<String>),
    /// User events, optionally filtered by name.
    Event(Option<String>),
}

/// Error returned for invalid watch parameters.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WatchPlanError {
    #[error("a watch needs a type: {TYPES}")]
    NoType,
    /// The watch type is one of Consul's service mesh types, which weft's proxies do not need.
    #[error(
        "watches of type {0} belong to the mesh and are not supported; supported types: {TYPES}"
    )]
    Mesh(String),
    #[error("unsupported watch type {0:?}; supported types: {TYPES}")]
    UnknownType(String),
    /// A required parameter is missing.
    #[error("a watch of type {kind} needs {name}")]
    Missing {
        /// The type of watch.
        kind: String,
        /// Name of the parameter.
        name: &'static str,
    },
    /// A parameter is not valid for this type of watch.
    #[error("{name} is not valid for a watch of type {kind}")]
    UnexpectedParameter {
        /// The type of watch.
        kind: String,
        /// Name of the parameter.
        name: &'static str,
    },
    /// A watch of type `checks` specifies both `service` and `state`.
    #[error("a watch of type checks takes service or state, not both")]
    ServiceAndState,
}

const TYPES: &str = "key, keyprefix, services, nodes, service, checks, event";
const MESH_TYPES: [&str; 4] = [
    "connect_roots",
    "connect_leaf",
    "connect_proxy_config",
    "agent_service",
];

/// Path and query parameters of an HTTP request, not yet percent-encoded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchRequest {
    /// Request path, starting with `/v1/`.
    pub path: String,
    /// Query parameters in order.
    pub query: Vec<(&'static str, String)>,
}

impl WatchPlan {
    /// Validates the parameters of a watch.
    ///
    /// Returns an error if the type is unknown, a required parameter is missing, or a parameter does not apply to the
    /// type.
    pub fn new(mut given: WatchParameters) -> Result<Self, WatchPlanError> {
        let kind = std::mem::take(&mut given.kind);
        let mut take = ParameterReader {
            kind: &kind,
            parameters: given,
        };
        let plan = match kind.as_str() {
            "" => return Err(WatchPlanError::NoType),
            "key" => Self::Key(without_leading_slash(take.key()?)),
            "keyprefix" => Self::KeyPrefix(without_leading_slash(take.prefix()?)),
            "services" => Self::Services(take.parameters.filter.take()),
            "nodes" => Self::Nodes(take.parameters.filter.take()),
            "service" => Self::Service {
                name: take.service()?,
                tags: std::mem::take(&mut take.parameters.tags),
                passing_only: take.parameters.passing_only.take().unwrap_or(false),
                filter: take.parameters.filter.take(),
            },
            "checks" => take.checks()?,
            "event" => Self::Event(take.parameters.name.take()),
            mesh if MESH_TYPES.contains(&mesh) => return Err(WatchPlanError::Mesh(kind)),
            _ => return Err(WatchPlanError::UnknownType(kind)),
        };
        take.finish()?;
        Ok(plan)
    }

    /// Returns the request for this watch, without the `index` and `wait` parameters.
    #[must_use]
    pub fn request(&self) -> WatchRequest {
        let mut query: Vec<(&'static str, String)> = Vec::new();
        let path = match self {
            Self::Key(key) => format!("/v1/kv/{key}"),
            Self::KeyPrefix(prefix) => {
                query.push(("recurse", String::new()));
                format!("/v1/kv/{prefix}")
            }
            Self::Services(_) => "/v1/catalog/services".into(),
            Self::Nodes(_) => "/v1/catalog/nodes".into(),
            Self::Service {
                name,
                tags,
                passing_only,
                ..
            } => {
                query.extend(tags.iter().map(|tag| ("tag", tag.clone())));
                query.extend(passing_only.then(|| ("passing", "1".to_owned())));
                format!("/v1/health/service/{name}")
            }
            Self::ServiceChecks(service, _) => format!("/v1/health/checks/{service}"),
            Self::ChecksByStatus(state, _) => format!("/v1/health/state/{state}"),
            Self::Event(name) => {
                query.extend(name.iter().map(|name| ("name", name.clone())));
                "/v1/event/list".into()
            }
        };
        query.extend(self.filter().map(|filter| ("filter", filter.to_owned())));
        WatchRequest { path, query }
    }

    fn filter(&self) -> Option<&str> {
        match self {
            Self::Services(filter)
            | Self::Nodes(filter)
            | Self::Service { filter, .. }
            | Self::ServiceChecks(_, filter)
            | Self::ChecksByStatus(_, filter) => filter.as_deref(),
            Self::Key(_) | Self::KeyPrefix(_) | Self::Event(_) => None,
        }
    }

    /// Returns the watch type as written in the configuration, such as `keyprefix`.
    #[must_use]
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::Key(_) => "key",
            Self::KeyPrefix(_) => "keyprefix",
            Self::Services(_) => "services",
            Self::Nodes(_) => "nodes",
            Self::Service { .. } => "service",
            Self::ServiceChecks(..) | Self::ChecksByStatus(..) => "checks",
            Self::Event(_) => "event",
        }
    }
}

/// Consumes the parameters of a watch. Any parameter that remains at the end is invalid for the watch type.
struct ParameterReader<'a> {
    kind: &'a str,
    parameters: WatchParameters,
}

impl ParameterReader<'_> {
    fn missing(&self, name: &'static str) -> WatchPlanError {
        WatchPlanError::Missing {
            kind: self.kind.to_owned(),
            name,
        }
    }

    fn key(&mut self) -> Result<String, WatchPlanError> {
        let key = self
            .parameters
            .key
            .take()
            .filter(|key| !without_leading_slash(key.clone()).is_empty());
        key.ok_or_else(|| self.missing("key"))
    }

    fn prefix(&mut self) -> Result<String, WatchPlanError> {
        self.parameters
            .prefix
            .take()
            .ok_or_else(|| self.missing("prefix"))
    }

    fn service(&mut self) -> Result<String, WatchPlanError> {
        let service = self
            .parameters
            .service
            .take()
            .filter(|name| !name.is_empty());
        service.ok_or_else(|| self.missing("service"))
    }

    fn checks(&mut self) -> Result<WatchPlan, WatchPlanError> {
        let service = self.parameters.service.take();
        let state = self.parameters.state.take();
        let filter = self.parameters.filter.take();
        match (service, state) {
            (Some(_), Some(_)) => Err(WatchPlanError::ServiceAndState),
            (Some(service), None) => Ok(WatchPlan::ServiceChecks(service, filter)),
            (None, state) => Ok(WatchPlan::ChecksByStatus(
                state.unwrap_or_else(|| "any".into()),
                filter,
            )),
        }
    }

    fn finish(self) -> Result<(), WatchPlanError> {
        let left = [
            ("key", self.parameters.key.is_some()),
            ("prefix", self.parameters.prefix.is_some()),
            ("service", self.parameters.service.is_some()),
            ("tag", !self.parameters.tags.is_empty()),
            ("passingonly", self.parameters.passing_only.is_some()),
            ("state", self.parameters.state.is_some()),
            ("name", self.parameters.name.is_some()),
            ("filter", self.parameters.filter.is_some()),
        ];
        match left.into_iter().find(|(_, given)| *given) {
            Some((name, _)) => Err(WatchPlanError::UnexpectedParameter {
                kind: self.kind.to_owned(),
                name,
            }),
            None => Ok(()),
        }
    }
}

/// Removes a leading slash, because KV keys do not start with a slash.
fn without_leading_slash(key: String) -> String {
    key.strip_prefix('/').map_or(key.clone(), str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parameters(kind: &str) -> WatchParameters {
        WatchParameters {
            kind: kind.into(),
            ..WatchParameters::default()
        }
    }

    fn some(text: &str) -> Option<String> {
        Some(text.into())
    }

    #[track_caller]
    fn assert_request(parameters: WatchParameters, expected: &str) {
        let question = WatchPlan::new(parameters).unwrap().request();
        let query = question
            .query
            .iter()
            .map(|(name, value)| format!("{name}={value}"));
        let query = query.collect::<Vec<_>>().join("&");
        assert_eq!(format!("{}?{query}", question.path), expected);
    }

    #[test]
    fn each_watch_type_builds_expected_request() {
        assert_request(
            WatchParameters {
                key: some("/a/b"),
                ..parameters("key")
            },
            "/v1/kv/a/b?",
        );
        assert_request(
            WatchParameters {
                prefix: some("a/"),
                ..parameters("keyprefix")
            },
            "/v1/kv/a/?recurse=",
        );
        assert_request(
            WatchParameters {
                filter: some("x"),
                ..parameters("services")
            },
            "/v1/catalog/services?filter=x",
        );
        assert_request(parameters("nodes"), "/v1/catalog/nodes?");
        let service = WatchParameters {
            service: some("web"),
            tags: vec!["a".into(), "b".into()],
            passing_only: Some(true),
            ..parameters("service")
        };
        assert_request(service, "/v1/health/service/web?tag=a&tag=b&passing=1");
        assert_request(
            WatchParameters {
                service: some("web"),
                ..parameters("checks")
            },
            "/v1/health/checks/web?",
        );
        assert_request(
            WatchParameters {
                state: some("critical"),
                ..parameters("checks")
            },
            "/v1/health/state/critical?",
        );
        assert_request(parameters("checks"), "/v1/health/state/any?");
        assert_request(
            WatchParameters {
                name: some("deploy"),
                ..parameters("event")
            },
            "/v1/event/list?name=deploy",
        );
    }

    #[test]
    fn missing_and_unexpected_parameters_are_rejected() {
        let missing = |kind: &str, name| WatchPlanError::Missing {
            kind: kind.into(),
            name,
        };
        let foreign = |kind: &str, name| WatchPlanError::UnexpectedParameter {
            kind: kind.into(),
            name,
        };
        for (parameters, error) in [
            (parameters(""), WatchPlanError::NoType),
            (
                parameters("keys"),
                WatchPlanError::UnknownType("keys".into()),
            ),
            (
                parameters("connect_leaf"),
                WatchPlanError::Mesh("connect_leaf".into()),
            ),
            (parameters("key"), missing("key", "key")),
            (
                WatchParameters {
                    key: some("/"),
                    ..parameters("key")
                },
                missing("key", "key"),
            ),
            (parameters("keyprefix"), missing("keyprefix", "prefix")),
            (parameters("service"), missing("service", "service")),
            (
                WatchParameters {
                    key: some("a"),
                    ..parameters("nodes")
                },
                foreign("nodes", "key"),
            ),
            (
                WatchParameters {
                    name: some("a"),
                    service: some("s"),
                    ..parameters("service")
                },
                foreign("service", "name"),
            ),
            (
                WatchParameters {
                    filter: some("a"),
                    ..parameters("event")
                },
                foreign("event", "filter"),
            ),
            (
                WatchParameters {
                    service: some("a"),
                    state: some("any"),
                    ..parameters("checks")
                },
                WatchPlanError::ServiceAndState,
            ),
        ] {
            assert_eq!(WatchPlan::new(parameters), Err(error));
        }
    }
}
