//! Service and check definitions, parsed into types whose values are always valid.
//!
//! Owns: Consul's registration format, its defaults and its validation errors.
//! Never: accesses the agent's local state, the network or files.
//! Source: Consul HTTP API, "Register Service", "Register Check"; Consul docs, "Services configuration reference".

use serde_json::Value;
use weft_proto::v1;

use super::check::CheckDefinition;
use super::check_parse::parse_check;
use super::fields::UnknownKeys;
use super::namespace;
use super::service_parse::{self, prefix_check_error};

/// Why a definition is invalid. Nothing changed; the user must correct the definition.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DefinitionError {
    /// An unknown key in a configuration file. Those of API requests only get a warning.
    #[error("invalid config key {path}{}", nearest.as_ref().map(|n| format!(" (did you mean {n}?)")).unwrap_or_default())]
    UnknownKey {
        /// Dotted path of the key, as written.
        path: String,
        /// The most similar known key, if there is one.
        nearest: Option<String>,
    },
    /// A value of the wrong JSON type.
    #[error("Request decode failed: {path} must be {expected}, not {got}")]
    WrongType {
        /// Dotted path of the field.
        path: String,
        expected: &'static str,
        got: &'static str,
    },
    /// A list or map with too many entries.
    #[error("{path} has {count} entries, more than the limit of {max}")]
    TooMany {
        /// Dotted path of the field.
        path: String,
        count: usize,
        max: usize,
    },
    /// The definition violates one of Consul's rules. The message is Consul's where Consul has one.
    #[error("{message}")]
    Invalid {
        /// Stable reason id, e.g. `service.name.missing`.
        reason: &'static str,
        message: String,
    },
}

impl DefinitionError {
    pub fn invalid(reason: &'static str, message: impl Into<String>) -> Self {
        Self::Invalid {
            reason,
            message: message.into(),
        }
    }

    /// Stable reason id of this error.
    #[must_use]
    pub fn reason(&self) -> &'static str {
        match self {
            Self::UnknownKey { .. } => "definition.key.unknown",
            Self::WrongType { .. } => "definition.type",
            Self::TooMany { .. } => "definition.too_many",
            Self::Invalid { reason, .. } => reason,
        }
    }
}

/// A service registration with its checks. Default ids, names and weights are filled in.
#[derive(Clone, Debug, PartialEq)]
pub struct ServiceDefinition {
    /// The record for the catalog. `id` is never empty; tags keep their order.
    pub service: v1::Service,
    /// The service's checks. `service_id` is set; ids default to `service:<id>` or, if there are several,
    /// `service:<id>:<n>`.
    pub checks: Vec<CheckDefinition>,
    /// ACL token of the registration; if empty, the agent's own token is used.
    pub token: String,
    /// The sidecar proxy that is registered and deregistered together with the service (`Connect.SidecarService`).
    /// Port 0 means that the agent assigns one.
    pub sidecar: Option<Box<ServiceDefinition>>,
    /// This definition is such a sidecar proxy.
    pub is_sidecar: bool,
    pub container: Option<std::sync::Arc<super::ContainerOrigin>>,
}

impl ServiceDefinition {
    /// Parses a registration body (`PUT /v1/agent/service/register`) or one `service` block of a configuration
    /// file. Keys may be CamelCase or snake_case, in any letter case.
    ///
    /// Errors: [`DefinitionError`], whose text is the body of the 400 response, as in Consul.
    /// Source: Consul HTTP API, "Register Service".
    pub fn parse(value: &Value, unknown: UnknownKeys) -> Result<Self, DefinitionError> {
        Self::parse_in("", value, unknown)
    }

    /// As [`Self::parse`]; a definition without `Namespace` is in `requested`. Names and ids become keys.
    ///
    /// Errors: as there.
    pub fn parse_in(
        requested: &str,
        value: &Value,
        unknown: UnknownKeys,
    ) -> Result<Self, DefinitionError> {
        service_parse::parse(requested, value, unknown)
    }

    /// Validates the named ports of a service that is registered directly in the catalog, and sets `port` to the
    /// default one.
    ///
    /// Errors: [`DefinitionError`]; the service is unchanged.
    pub fn validate_ports(service: &mut v1::Service) -> Result<(), DefinitionError> {
        service_parse::validate_ports(service)
    }
}

impl CheckDefinition {
    /// Parses a check that is registered by itself (`PUT /v1/agent/check/register` or a `check` block). The name is
    /// required; the id defaults to it.
    ///
    /// Errors: [`DefinitionError`], whose text is the body of the 400 response, as in Consul.
    pub fn parse(value: &Value, unknown: UnknownKeys) -> Result<Self, DefinitionError> {
        Self::parse_in("", value, unknown)
    }

    /// As [`Self::parse`]; a check without `Namespace` belongs to a service in `requested`. Its ids become keys.
    ///
    /// Errors: as there.
    pub fn parse_in(
        requested: &str,
        value: &Value,
        unknown: UnknownKeys,
    ) -> Result<Self, DefinitionError> {
        let mut check = parse_check("", value, unknown).map_err(prefix_check_error)?;
        if check.name.is_empty() {
            return Err(DefinitionError::invalid(
                "check.name.missing",
                "Missing check name",
            ));
        }
        if check.id.is_empty() {
            check.id.clone_from(&check.name);
        }
        let namespace = namespace::of_definition(value, requested)?;
        if !namespace.is_empty() && check.service_id.is_empty() {
            return Err(namespace::invalid(
                "a check without a ServiceID belongs to the node, which is in the namespace default",
            ));
        }
        namespace::move_check(&mut check, &namespace);
        Ok(check)
    }
}
