//! Finds API gateway routes and listeners that would not be served after a config entry change.
//!
//! Selects the `Status` conditions that a dry run reports, and classifies each as an error or a warning.

use std::collections::BTreeSet;
use std::sync::Arc;

use weft_catalog::config_entry::{Kind, ParsedConfigEntry};
use weft_catalog::gateway::GatewayCondition;
use weft_catalog::intention::DefaultPolicy;
use weft_catalog::{CatalogState, ReadTrace, StateReader};
use weft_proto::json::JsonWriter;

use super::config_entry::may_see;
use crate::endpoints::ui::observation::HIDDEN;
use crate::request::call::ApiCall;

/// Maximum number of problems in a plan; errors come first.
const PROBLEMS_MAX: usize = 100;

pub(super) struct GatewayProblem {
    entry: Arc<ParsedConfigEntry>,
    condition: GatewayCondition,
    is_error: bool,
}

pub(super) struct GatewayCheck {
    /// Kinds and lowercased names of the entries in the request.
    pub(super) requested: BTreeSet<(Kind, String)>,
    /// The default intention policy, or `None` if the caller may not read intentions.
    pub(super) intention_policy: Option<DefaultPolicy>,
    /// Whether certificate references can be checked. False for a request from another datacenter, because each
    /// datacenter stores its certificates separately.
    pub(super) knows_certificates: bool,
}

impl GatewayCheck {
    /// Returns all problems of the requested entries, plus any problems that the change introduces in other entries.
    pub(super) fn problems(
        &self,
        before: &CatalogState,
        after: &CatalogState,
    ) -> Vec<GatewayProblem> {
        // Return early, because an empty request requires no permissions and must not trigger expensive work.
        if self.requested.is_empty() {
            return Vec::new();
        }
        let trace = ReadTrace::off();
        let before = before.read(&trace);
        let after = after.read(&trace);
        let kinds = [Kind::ApiGateway, Kind::HttpRoute, Kind::TcpRoute];
        let mut problems = Vec::new();
        for entry in kinds
            .into_iter()
            .flat_map(|kind| after.config_entries(kind).rows)
        {
            let mut failed = self.failed_conditions(after, entry);
            let key = (entry.kind, entry.name.to_ascii_lowercase());
            if !failed.is_empty() && !self.requested.contains(&key) {
                let known = self.failed_conditions(before, entry);
                // Do not report new problems for a route that was already rejected before the change.
                let was_rejected = known.iter().any(|old| old.kind == "Accepted");
                failed.retain(|new| {
                    !was_rejected
                        && !known
                            .iter()
                            .any(|old| old.kind == new.kind && old.resource == new.resource)
                });
            }
            problems.extend(failed.into_iter().map(|condition| GatewayProblem {
                entry: Arc::clone(entry),
                is_error: self.is_error(&condition),
                condition,
            }));
        }
        problems.sort_by_key(|problem| !problem.is_error);
        problems.truncate(PROBLEMS_MAX);
        problems
    }

    /// Returns the failed status conditions of an entry, omitting redundant conditions.
    fn failed_conditions(
        &self,
        reader: StateReader<'_>,
        entry: &ParsedConfigEntry,
    ) -> Vec<GatewayCondition> {
        let mut failed = reader
            .gateway_status(entry, self.intention_policy)
            .rows
            .unwrap_or_default();
        failed.retain(|one| (one.status == "True") == (one.kind == "Conflicted"));
        failed.retain(|one| one.reason != "InvalidCertificates");
        if failed.iter().any(|one| one.kind == "Accepted") {
            failed.retain(|one| one.reason != "FailedToBind");
        }
        failed
    }

    fn is_error(&self, condition: &GatewayCondition) -> bool {
        // A pending ACME certificate is not an error, because it can only be issued after its gateway has been written.
        let is_pending = |text: &str| {
            text.starts_with(Kind::AcmeCertificate.as_str()) && !text.ends_with("does not exist")
        };
        match condition.kind {
            "Accepted" | "Bound" | "Conflicted" => true,
            "ResolvedRefs" => {
                self.knows_certificates && !condition.message.split("; ").all(is_pending)
            }
            _ => false,
        }
    }
}

impl GatewayProblem {
    pub(super) fn write(&self, json: &mut JsonWriter, call: &ApiCall) {
        let (name, message) = if may_see(call, &self.entry) {
            (&*self.entry.name, &*self.condition.message)
        } else {
            (HIDDEN, "the details require mesh:read")
        };
        json.object(|json| {
            json.key("Kind").string(self.entry.kind.as_str());
            json.key("Name").string(name);
            json.key("Condition").string(self.condition.kind);
            json.key("Message").string(message);
            json.key("IsError").boolean(self.is_error);
        });
    }
}
