//! Computes the path that the destination receives when a route rewrites the request path.

use weft_catalog::config_entry::Kind;

use super::{CallCase, CallFacts};
use crate::explanation::ExplainStep;
use crate::remedy::read_entry;
use crate::step_kind::REWRITE;

/// Maximum number of routes that are tried with an example path.
const EXAMPLES_MAX: usize = 16;

/// A rewritten path, and the config entry that rewrites it.
#[derive(Clone)]
pub(super) struct PathChange {
    kind: Kind,
    name: String,
    /// The rewritten path, normalized as the destination's proxy would normalize it.
    pub(super) path: String,
}

impl PathChange {
    pub(super) fn new(facts: &CallFacts<'_>, kind: Kind, name: &str, path: &str) -> Self {
        Self {
            kind,
            name: name.to_owned(),
            path: weft_mesh::normalized_path(facts.cluster.reader, path),
        }
    }
}

/// Returns the rewrite applied to the queried path, or `None` if the path is unchanged or no path was given.
pub(super) fn path_change(case: &CallCase<'_>) -> Option<PathChange> {
    let of_gateway = case
        .gateway
        .as_ref()
        .and_then(|gateway| gateway.rewrite.clone());
    of_gateway
        .or_else(|| of_router(case, case.path()))
        .filter(|_| !case.path().is_empty())
}

fn of_router(case: &CallCase<'_>, path: &str) -> Option<PathChange> {
    let route = case.matching_route(path)?;
    let path = case
        .facts
        .with_request(path, |request| route.rewritten(request.path))?;
    Some(PathChange::new(
        &case.facts,
        Kind::ServiceRouter,
        &case.upstream,
        &path,
    ))
}

pub(super) fn step(case: &CallCase<'_>) -> Option<ExplainStep> {
    if !case.path().is_empty() {
        return Some(described(case, case.path(), &path_change(case)?));
    }
    if case.traffic.client_errors == 0 || case.traffic.has_success() {
        return None;
    }
    // Proxies do not record the paths of requests with a 4xx response, so test the rewrite with an example path.
    let rewriting = case
        .chain
        .routes
        .iter()
        .filter(|route| route.prefix_rewrite.ends_with('/'));
    rewriting.take(EXAMPLES_MAX).find_map(|route| {
        let example = format!("{}/example", route.test.path_prefix.trim_end_matches('/'));
        let change = of_router(case, &example).filter(|change| change.path.contains("//"))?;
        Some(described(case, &example, &change))
    })
}

fn described(
    case: &CallCase<'_>,
    sent: &str,
    PathChange { kind, name, path }: &PathChange,
) -> ExplainStep {
    let text = format!("{kind} {name} rewrites the path {sent} to {path}");
    let step = if path.contains("//") && !sent.contains("//") {
        REWRITE
            .warning(format!(
                "{text}, with a double slash that many applications answer with status 404"
            ))
            .because("call.double_slash")
            .with_remedy(
                read_entry(kind, name)
                    .comment("end both the prefix and its replacement with a slash, or neither"),
            )
    } else {
        REWRITE.ok(text)
    };
    let entry = case.facts.cluster.reader.config_entry(*kind, name).rows;
    step.decided_by(entry.map(|entry| &**entry))
}
