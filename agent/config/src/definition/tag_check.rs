//! Tag checks: checks that decide whether a service has a tag, and that do not affect the service's health.
//!
//! A tag check is never written to the catalog, because clients treat every critical check there as a failure of the
//! instance.

use std::sync::Arc;

use serde_json::{Value, json};
use weft_proto::v1;

use super::check::CheckDefinition;
use super::fields::{ObjectReader, UnknownKeys};
use super::service::DefinitionError;
use super::{check_json, check_parse};

/// Maximum number of tag checks per service.
const TAG_CHECKS_MAX: usize = 16;
/// Maximum length of a tag that a check or an update adds.
const TAG_BYTES_MAX: usize = 255;
/// Fields of a health check that have no meaning in a tag check.
const HEALTH_CHECK_FIELDS: [&str; 14] = [
    "CheckID",
    "ID",
    "Name",
    "Notes",
    "ServiceID",
    "Namespace",
    "Partition",
    "Token",
    "Status",
    "TTL",
    "AliasNode",
    "AliasService",
    "FailuresBeforeWarning",
    "DeregisterCriticalServiceAfter",
];

/// A polled check. Its service has the tag while the check is passing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TagCheck(Arc<CheckDefinition>);

impl TagCheck {
    #[must_use]
    pub fn tag(&self) -> &str {
        &self.0.name
    }

    /// Returns the check to run. Its name is the tag, and it has no ID.
    #[must_use]
    pub fn check(&self) -> &Arc<CheckDefinition> {
        &self.0
    }

    /// Returns `true` if `tag` is this check's tag. Case is ignored, as in DNS.
    #[must_use]
    pub fn controls(&self, tag: &str) -> bool {
        self.tag().eq_ignore_ascii_case(tag)
    }

    /// Returns the check as an element of `TagChecks` in a registration.
    #[must_use]
    pub fn to_value(&self) -> Value {
        let mut value = check_json::to_value(&self.0);
        if let Value::Object(members) = &mut value {
            members.retain(|name, _| !HEALTH_CHECK_FIELDS.contains(&name.as_str()));
        }
        value["Tag"] = json!(self.tag());
        value
    }

    pub(super) fn set_service_id(&mut self, id: &str) {
        id.clone_into(&mut Arc::make_mut(&mut self.0).service_id);
    }
}

/// Reads the `TagChecks` of `service`.
pub(super) fn read_all(
    fields: &mut ObjectReader<'_>,
    service: &v1::Service,
    unknown: UnknownKeys,
) -> Result<Vec<TagCheck>, DefinitionError> {
    let path = fields.path_of("TagChecks");
    let values = fields.list(&["TagChecks"])?;
    if values.len() > TAG_CHECKS_MAX {
        return Err(DefinitionError::TooMany {
            path,
            count: values.len(),
            max: TAG_CHECKS_MAX,
        });
    }
    let mut checks = Vec::with_capacity(values.len());
    for (n, value) in values.into_iter().enumerate() {
        let path = format!("{path}[{n}]");
        let mut check = read(&path, value, unknown)
            .and_then(|check| require_sole_control(check, &checks, service))
            .map_err(|error| located(&path, error))?;
        check.set_service_id(&service.id);
        checks.push(check);
    }
    Ok(checks)
}

/// Returns the reason why a check or an update cannot add `tag`.
pub(super) fn tag_problem(tag: &str) -> Option<String> {
    (tag.is_empty() || tag.len() > TAG_BYTES_MAX)
        .then(|| format!("a tag must have 1 to {TAG_BYTES_MAX} bytes"))
}

fn read(path: &str, value: &Value, unknown: UnknownKeys) -> Result<TagCheck, DefinitionError> {
    let mut fields = ObjectReader::open(path, value, unknown)?;
    let tag = fields.text(&["Tag"])?;
    if let Some(problem) = tag_problem(&tag) {
        return Err(invalid(format!("Tag is missing or too long: {problem}")));
    }
    for name in HEALTH_CHECK_FIELDS {
        // Clients that reuse their type for health checks send the unset fields as empty values.
        let is_set = |value: &Value| *value != json!("") && *value != json!(0);
        if fields.take(&[name]).is_some_and(is_set) {
            return Err(invalid(format!(
                "{name} applies only to health checks: remove it"
            )));
        }
    }
    let check = check_parse::parse_polled(fields)?.ok_or_else(|| {
        invalid("set one of HTTP, TCP, UDP, GRPC, H2PING, OSService and Args, and an Interval")
    })?;
    Ok(TagCheck(Arc::new(CheckDefinition { name: tag, ..check })))
}

/// Returns `check`, unless something else also decides whether the service has the check's tag.
fn require_sole_control(
    check: TagCheck,
    earlier: &[TagCheck],
    service: &v1::Service,
) -> Result<TagCheck, DefinitionError> {
    let tag = check.tag();
    if service.enable_tag_override {
        return Err(invalid(
            "with EnableTagOverride, the catalog decides the tags: remove one of the two",
        ));
    }
    if service.tags.iter().any(|fixed| check.controls(fixed)) {
        return Err(invalid(format!(
            "the tag {tag:?} is also in Tags, so it would always be present: remove it from Tags"
        )));
    }
    if earlier.iter().any(|other| other.controls(tag)) {
        return Err(invalid(format!("the tag {tag:?} already has a check")));
    }
    Ok(check)
}

fn invalid(message: impl Into<String>) -> DefinitionError {
    DefinitionError::invalid("service.tag_check", message)
}

fn located(path: &str, error: DefinitionError) -> DefinitionError {
    match error {
        DefinitionError::Invalid { reason, message } => {
            DefinitionError::invalid(reason, format!("Invalid {path}: {message}"))
        }
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::super::ServiceDefinition;
    use super::*;

    fn parse(service: &Value) -> Result<ServiceDefinition, DefinitionError> {
        ServiceDefinition::parse(service, UnknownKeys::Refuse)
    }

    fn tcp(tag: &str) -> Value {
        json!({"Tag": tag, "TCP": "localhost:1", "Interval": "1s"})
    }

    #[test]
    fn tag_check_is_no_health_check_and_round_trips_in_a_namespace() {
        let primary = json!({
            "tag": "primary", "http": "http://localhost/", "interval": "2s", "expect_body": "leader",
            "failures_before_critical": 2
        });
        let db = parse(&json!({"name": "db", "namespace": "shop", "tag_checks": [primary]}));
        let db = db.unwrap();
        assert!(db.checks.is_empty() && db.service.tags.is_empty());
        assert_eq!(db.tag_checks[0].check().service_id, "shop/db");
        assert_eq!(Vec::from_iter(db.extensions()), ["ExpectBody", "TagChecks"]);
        let saved = db.tag_checks[0].to_value();
        let again = parse(&json!({"Name": "db", "Namespace": "shop", "TagChecks": [saved]}));
        assert_eq!(again.unwrap(), db);
    }

    #[test]
    fn invalid_tag_checks_are_rejected() {
        let many: Vec<_> = (0..17).map(|n| tcp(&n.to_string())).collect();
        let cases = [
            (json!({"TagChecks": [tcp("")]}), "[0]: Tag is missing"),
            (json!({"TagChecks": [{"Tag": "a"}]}), "set one of HTTP"),
            (
                json!({"TagChecks": [{"Tag": "a", "TTL": "5s"}]}),
                "TTL applies only to health checks",
            ),
            (
                json!({"TagChecks": [{"Tag": "a", "TCP": "localhost:1"}]}),
                "Interval must be > 0",
            ),
            (
                json!({"TagChecks": [tcp("a"), tcp("A")]}),
                "TagChecks[1]: the tag \"A\" already has a check",
            ),
            (
                json!({"TagChecks": [tcp("a")], "Tags": ["A"]}),
                "also in Tags",
            ),
            (
                json!({"TagChecks": [tcp("a")], "EnableTagOverride": true}),
                "with EnableTagOverride",
            ),
            (json!({"TagChecks": many}), "more than the limit of 16"),
        ];
        for (mut service, expected) in cases {
            service["Name"] = json!("db");
            let error = parse(&service).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
