//! Validation and instance selection for prepared queries.
//!
//! Validation errors use Consul's messages. Templates are implemented in `template`. The caller is responsible for
//! shuffling, limiting and authorizing results, and for querying other datacenters.
//!
//! See the Consul HTTP API, "Prepared queries".

mod merge;
mod template;

use weft_proto::service_name::ServiceName;
use weft_proto::v1::PreparedQuery;

use crate::read::StateReader;
use crate::service_instance::InstanceHealth;

pub use crate::prepared_query_name::{NAME_BYTES_MAX, is_template};
pub(crate) use merge::as_failover;
pub use merge::{ALL_SOURCES, MERGE_NAMES_MAX, check_merge};
pub use template::{TemplateRegexCache, render};

/// Maximum number of prepared queries in a cluster.
pub const QUERIES_MAX: usize = 16_384;
/// Maximum size of a prepared query in bytes.
pub const QUERY_BYTES_MAX: usize = 64 << 10;
/// Reason ID for a write that was rejected because the query was renamed after the permission check. The caller must
/// repeat the permission check.
pub const QUERY_RENAMED_REASON: &str = "query.renamed";

/// Error returned when a prepared query is invalid or cannot be rendered. The state is left unchanged.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct PreparedQueryError {
    /// Stable reason id.
    pub reason: &'static str,
    /// User-facing error message. Matches Consul's message where an equivalent exists.
    pub text: String,
}

fn error(reason: &'static str, text: impl Into<String>) -> PreparedQueryError {
    let text = text.into();
    PreparedQueryError { reason, text }
}

/// Validates a query without consulting the catalog state.
///
/// Returns the first [`PreparedQueryError`] found.
pub fn check(query: &PreparedQuery) -> Result<(), PreparedQueryError> {
    let invalid = |reason, text: String| error(reason, format!("Invalid prepared query: {text}"));
    if query.name.len() > NAME_BYTES_MAX {
        let text = format!("Name is longer than {NAME_BYTES_MAX} bytes");
        return Err(invalid("query.name.too_long", text));
    }
    if query.name.is_empty() && !is_template(query) && query.session.is_empty() {
        let text = "Must be bound to a session".to_owned();
        return Err(invalid("query.session.missing", text));
    }
    if query.token == REDACTED {
        let text = format!(
            "Bad Token '{REDACTED}', it looks like a query definition with a redacted token was submitted"
        );
        return Err(invalid("query.token.redacted", text));
    }
    if query.service.is_empty() {
        let text = "Must provide a Service name to query".to_owned();
        return Err(invalid("query.service.missing", text));
    }
    let failover = query.failover.clone().unwrap_or_default();
    if !failover.targets.is_empty() && (failover.nearest_n > 0 || !failover.datacenters.is_empty())
    {
        let text = "Targets cannot be populated with NearestN or Datacenters".to_owned();
        return Err(invalid("query.failover", text));
    }
    check_merge(query)?;
    template::check(query)
}

/// Placeholder for a token that the reader is not authorized to see.
pub const REDACTED: &str = "<hidden>";

/// Returns the key of the service that a rendered query selects.
#[must_use]
pub fn service_key(query: &PreparedQuery) -> &str {
    let name = ServiceName::parse(&query.service);
    if name.is_in_default() {
        name.name()
    } else {
        &query.service
    }
}

/// Returns the instances that match a rendered query, in catalog order. If the query sets `Connect`, returns the
/// instances that expose the service to the mesh.
#[must_use]
pub fn select<'a>(reader: &StateReader<'a>, query: &PreparedQuery) -> Vec<InstanceHealth<'a>> {
    let key = service_key(query);
    // A service named `shop/db` in `default` has the same key as `db` in the namespace `shop`. A query for the former
    // must not select the latter.
    let is_only_in_default = key.contains('/') && key != query.service;
    let mut rows = match query.connect {
        // Mesh service names cannot contain a slash, because the mesh treats it as the namespace separator.
        true if is_only_in_default => Vec::new(),
        true => reader.connect_instances(key).rows,
        false => reader.health_service(key).rows,
    };
    rows.retain(|row| {
        (!is_only_in_default || row.service.namespace.is_empty())
            && matches_health(row, query)
            && matches_tags(row, query)
            && matches_metadata(row, query)
    });
    rows
}

fn matches_health(row: &InstanceHealth<'_>, query: &PreparedQuery) -> bool {
    let counts = |id: &String| !query.ignore_check_ids.contains(id);
    let mut checks = row.checks.iter().filter(|check| counts(&check.id));
    checks.all(|check| match check.status.as_str() {
        "critical" => false,
        status => !query.only_passing || status == "passing",
    })
}

fn matches_tags(row: &InstanceHealth<'_>, query: &PreparedQuery) -> bool {
    let has = |tag: &str| row.service.tags.iter().any(|t| t.eq_ignore_ascii_case(tag));
    query.tags.iter().all(|tag| match tag.strip_prefix('!') {
        Some(unwanted) => !has(unwanted),
        None => has(tag),
    })
}

fn matches_metadata(row: &InstanceHealth<'_>, query: &PreparedQuery) -> bool {
    let mut node = query.node_meta.iter();
    let mut service = query.service_meta.iter();
    node.all(|(key, value)| row.node.meta.get(key) == Some(value))
        && service.all(|(key, value)| row.service.meta.get(key) == Some(value))
}

#[cfg(test)]
mod tests {
    use super::template::for_tests as template;
    use super::*;

    #[test]
    fn invalid_query_returns_specific_error() {
        let check = |change: &dyn Fn(&mut PreparedQuery), reason: &str, text: &str| {
            let mut query = template("q", "web", "");
            change(&mut query);
            let found = check(&query).unwrap_err();
            assert_eq!(found.reason, reason);
            assert!(found.text.contains(text), "{found}");
        };
        check(
            &|q| q.service.clear(),
            "query.service.missing",
            "Must provide a Service name",
        );
        check(
            &|q| q.token = REDACTED.into(),
            "query.token.redacted",
            "redacted token",
        );
        check(
            &|q| q.service = "${foo}".into(),
            "query.template",
            "unknown variable accessed: foo",
        );
        check(
            &|q| q.service = "${name.full".into(),
            "query.template",
            "Bad format",
        );
        check(
            &|q| q.tags = vec!["a".into(), "${match(x)}".into()],
            "query.template",
            "Service.Tags[1]",
        );
        check(
            &|q| q.template.as_mut().unwrap().regexp = "(".into(),
            "query.template",
            "Bad Regexp",
        );
        check(
            &|q| q.template.as_mut().unwrap().regexp = "(a{1000}){1000}".into(),
            "query.template",
            "Bad Regexp",
        );
        check(
            &|q| q.template.as_mut().unwrap().r#type = "x".into(),
            "query.template",
            "Bad Template.Type 'x'",
        );
        check(
            &|q| {
                q.template = None;
                q.name.clear();
            },
            "query.session.missing",
            "Must be bound to a session",
        );
        check(
            &|q| q.name = "n".repeat(NAME_BYTES_MAX + 1),
            "query.name.too_long",
            "1024",
        );
    }
}
