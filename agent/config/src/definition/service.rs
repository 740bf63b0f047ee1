//! Service and check definitions, parsed into validated types.
//!
//! Implements Consul's registration format, including its defaults and validation errors. Performs no I/O and does not
//! access the agent's local state.
//!
//! See "Register Service" and "Register Check" in the Consul HTTP API docs, and Consul's "Services configuration
//! reference".

use std::collections::BTreeSet;

use serde_json::Value;
use weft_proto::v1;

use super::check::{CheckDefinition, CheckKind};
use super::check_parse::parse_check;
use super::fields::UnknownKeys;
use super::namespace;
use super::service_parse::{self, prefix_check_error};
use super::tag_check::TagCheck;

/// Error returned for an invalid definition. No state was changed, and the user must correct the definition.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DefinitionError {
    /// An unknown key in a configuration file. Unknown keys in API requests only produce a warning.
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
    /// The definition violates one of Consul's validation rules. The message matches Consul's where an equivalent
    /// exists.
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

    /// Returns the stable reason ID of this error.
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
    /// Checks that add a tag while they pass. Their tags are not in `service`.
    pub tag_checks: Vec<TagCheck>,
    /// ACL token of the registration; if empty, the agent's own token is used.
    pub token: String,
    /// The sidecar proxy that is registered and deregistered together with the service (`Connect.SidecarService`). If
    /// its port is 0, the agent assigns a port.
    pub sidecar: Option<Box<ServiceDefinition>>,
    /// True if this definition is the sidecar proxy of another service.
    pub is_sidecar: bool,
    pub container: Option<std::sync::Arc<super::ContainerOrigin>>,
}

impl ServiceDefinition {
    /// Parses a registration body (`PUT /v1/agent/service/register`) or one `service` block of a configuration file.
    /// Keys may be CamelCase or snake_case, and are case-insensitive.
    ///
    /// Returns a [`DefinitionError`] if the definition is invalid. As in Consul, its message becomes the body of the
    /// 400 response.
    ///
    /// See "Register Service" in the Consul HTTP API docs.
    pub fn parse(value: &Value, unknown: UnknownKeys) -> Result<Self, DefinitionError> {
        Self::parse_in("", value, unknown)
    }

    /// Like [`Self::parse`], but uses the namespace `requested` if the definition has no `Namespace` field. Names and
    /// IDs are converted to namespace-qualified keys.
    pub fn parse_in(
        requested: &str,
        value: &Value,
        unknown: UnknownKeys,
    ) -> Result<Self, DefinitionError> {
        service_parse::parse(requested, value, unknown)
    }

    /// Returns the health checks and tag checks of the service and of its sidecar.
    pub fn all_checks(&self) -> impl Iterator<Item = &CheckDefinition> {
        self.with_sidecar().flat_map(|one| {
            let of_tags = one.tag_checks.iter().map(|check| &**check.check());
            one.checks.iter().chain(of_tags)
        })
    }

    /// Returns the names of the fields in use that Consul and weft 0.2 do not know.
    #[must_use]
    pub fn extensions(&self) -> BTreeSet<&'static str> {
        let has_tag_checks = self.with_sidecar().any(|one| !one.tag_checks.is_empty());
        let of_checks = self.all_checks().flat_map(CheckDefinition::extensions);
        of_checks
            .chain(has_tag_checks.then_some("TagChecks"))
            .collect()
    }

    fn with_sidecar(&self) -> impl Iterator<Item = &Self> {
        std::iter::once(self).chain(self.sidecar.as_deref())
    }

    /// Validates the named ports of a service that is registered directly in the catalog, and sets `port` to the
    /// default port.
    ///
    /// Returns a [`DefinitionError`] and leaves the service unchanged if the ports are invalid.
    pub fn validate_ports(service: &mut v1::Service) -> Result<(), DefinitionError> {
        service_parse::validate_ports(service)
    }
}

impl CheckDefinition {
    /// Parses a standalone check (`PUT /v1/agent/check/register` or a `check` block). The name is required, and the ID
    /// defaults to the name.
    ///
    /// Returns a [`DefinitionError`] if the definition is invalid. As in Consul, its message becomes the body of the
    /// 400 response.
    pub fn parse(value: &Value, unknown: UnknownKeys) -> Result<Self, DefinitionError> {
        Self::parse_in("", value, unknown)
    }

    /// Like [`Self::parse`], but uses the namespace `requested` if the check has no `Namespace` field. The check ID and
    /// service ID are converted to namespace-qualified keys.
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
        let namespace = namespace::definition_namespace(value, requested)?;
        if !namespace.is_empty() && check.service_id.is_empty() {
            return Err(namespace::invalid(
                "a check without a ServiceID belongs to the node, which is in the namespace default",
            ));
        }
        namespace::move_check(&mut check, &namespace);
        Ok(check)
    }

    /// Returns the names of the fields in use that Consul and weft 0.2 do not know.
    #[must_use]
    pub fn extensions(&self) -> BTreeSet<&'static str> {
        match &self.kind {
            CheckKind::Http(check) => check.expectation.fields().map(|(name, _)| name).collect(),
            _ => BTreeSet::new(),
        }
    }
}
