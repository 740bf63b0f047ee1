//! Alias checks, which mirror the health of another service or node.
//!
//! An alias check never polls. A local target is re-evaluated whenever a registration changes, and a remote target
//! whenever its catalog rows change.
//!
//! See the Consul docs, "Health check configuration reference".

use std::sync::{Arc, Weak};
use std::time::Duration;

use weft_catalog::{ReadTrace, TopicSet};
use weft_cluster::Backend;
use weft_config::definition::CheckStatus;
use weft_config::definition::{AliasCheck, CheckDefinition};

use super::registry::CheckRegistry;

/// Delay after each update, so that a burst of changes is coalesced into a single update.
const COALESCE: Duration = Duration::from_millis(50);
/// Delay between attempts to subscribe to the target node's catalog data.
const RETRY: Duration = Duration::from_secs(1);

/// One check of the mirrored service or node.
pub(crate) struct MirroredCheck<'a> {
    pub(crate) name: &'a str,
    pub(crate) status: CheckStatus,
    pub(crate) output: &'a str,
}

/// Returns the status and output of an alias check that mirrors `rows`, using the first check with the worst status.
/// `missing` is an error message if the target does not exist.
pub(crate) fn mirrored_status<'a>(
    rows: impl Iterator<Item = MirroredCheck<'a>>,
    missing: Option<String>,
) -> (CheckStatus, String) {
    if let Some(missing) = missing {
        return (CheckStatus::Critical, missing);
    }
    let mut shown = (CheckStatus::Passing, "No checks found.".to_owned());
    let mut found = None;
    for row in rows {
        found = found.or(Some("All checks passing."));
        if row.status > shown.0 {
            shown = (
                row.status,
                format!("Aliased check {:?} failing: {}", row.name, row.output),
            );
        }
    }
    match (shown.0, found) {
        (CheckStatus::Passing, Some(text)) => (CheckStatus::Passing, text.to_owned()),
        _ => shown,
    }
}

/// Mirrors the target until the agent's local state is dropped. The caller aborts this task when the check is
/// deregistered.
pub(super) async fn mirror_target(
    registry: Weak<dyn CheckRegistry>,
    check: Arc<CheckDefinition>,
    alias: AliasCheck,
    backend: Option<Arc<dyn Backend>>,
) {
    if alias.node.is_empty() {
        follow_local(&registry, &check, &alias).await;
    } else if let Some(backend) = backend {
        follow_catalog(&registry, &check, &alias, &*backend).await;
    }
}

async fn follow_local(
    registry: &Weak<dyn CheckRegistry>,
    check: &CheckDefinition,
    alias: &AliasCheck,
) {
    let Some(mut changes) = registry.upgrade().map(|registry| registry.changes()) else {
        return;
    };
    loop {
        changes.mark_unchanged();
        let Some(registry) = registry.upgrade() else {
            return;
        };
        let (status, output) = registry.alias_status(check, alias);
        registry.set_status(check, status, &output);
        drop(registry);
        tokio::time::sleep(COALESCE).await;
        if changes.changed().await.is_err() {
            return;
        }
    }
}

async fn follow_catalog(
    registry: &Weak<dyn CheckRegistry>,
    check: &CheckDefinition,
    alias: &AliasCheck,
    backend: &dyn Backend,
) {
    // Wait until the catalog data is complete; before that, the target would look as if it did not exist.
    let _following = loop {
        match backend.follow(&alias.node).await {
            Ok(following) => break following,
            Err(_) if registry.strong_count() == 0 => return,
            Err(_) => tokio::time::sleep(RETRY).await,
        }
    };
    loop {
        let (topics, _) = in_catalog(backend, check, alias);
        let watch = backend.hub().watch(&topics);
        // Read again after registering the watch, so that no change in between is missed.
        let (again, (status, output)) = in_catalog(backend, check, alias);
        let Some(registry) = registry.upgrade() else {
            return;
        };
        registry.set_status(check, status, &output);
        drop(registry);
        tokio::time::sleep(COALESCE).await;
        if again == topics {
            watch.await;
        }
    }
}

fn in_catalog(
    backend: &dyn Backend,
    check: &CheckDefinition,
    alias: &AliasCheck,
) -> (TopicSet, (CheckStatus, String)) {
    let state = backend.state();
    let trace = ReadTrace::on();
    let reader = state.read(&trace);
    let is = |id: &str| id.eq_ignore_ascii_case(&alias.service_id);
    let missing = if reader.node(&alias.node).rows.is_none() {
        Some(format!("Node {} could not be found", alias.node))
    } else if alias.service_id.is_empty() {
        None
    } else {
        let services = reader.node_services(&alias.node).rows;
        let known = services.iter().any(|service| is(&service.id));
        (!known).then(|| service_not_found(&alias.service_id, &alias.node))
    };
    let rows = reader.checks_of_node(&alias.node).rows;
    let rows = rows
        .iter()
        .filter(|row| row.service_id.is_empty() || is(&row.service_id))
        // Skip the alias check itself: when it mirrors its own node, it would otherwise stay critical forever.
        .filter(|row| !row.id.eq_ignore_ascii_case(&check.id))
        .map(|row| MirroredCheck {
            name: &row.name,
            status: CheckStatus::parse(&row.status).unwrap_or(CheckStatus::Critical),
            output: &row.output,
        });
    let verdict = mirrored_status(rows, missing);
    (trace.into_topics(), verdict)
}

/// Returns the output for an alias check when its target service is not registered.
pub(crate) fn service_not_found(service_id: &str, node: &str) -> String {
    format!("Service {service_id} could not be found on node {node}")
}

#[cfg(test)]
mod tests {
    use super::{MirroredCheck, mirrored_status};
    use weft_config::definition::CheckStatus;

    fn check(rows: &[(&str, CheckStatus)], missing: Option<&str>, expected: (CheckStatus, &str)) {
        let rows = rows.iter().map(|(name, status)| MirroredCheck {
            name,
            status: *status,
            output: "why",
        });
        let (status, output) = mirrored_status(rows, missing.map(str::to_owned));
        assert_eq!((status, output.as_str()), expected);
    }

    #[test]
    fn alias_reports_first_check_with_worst_status() {
        use CheckStatus::{Critical, Passing, Warning};
        check(&[], None, (Passing, "No checks found."));
        check(&[("a", Passing)], None, (Passing, "All checks passing."));
        let warns = "Aliased check \"a\" failing: why";
        check(&[("a", Warning), ("b", Passing)], None, (Warning, warns));
        check(&[("a", Warning), ("b", Warning)], None, (Warning, warns));
        let fails = "Aliased check \"b\" failing: why";
        check(&[("a", Warning), ("b", Critical)], None, (Critical, fails));
        check(&[("a", Passing)], Some("gone"), (Critical, "gone"));
    }
}
