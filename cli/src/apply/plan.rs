//! Builds the plan for `weft apply`: the changes, their effects as computed by the servers, and any errors or risks
//! that block the write.

use serde_json::Value;
use weft_catalog::config_entry::Kind;

use super::declared::DeclaredConfig;
use super::diff::EntryDiff;
use super::keys::{ClusterEntries, EntryKey};
use super::operations::PlannedWrites;
use super::ownership::AppliedSet;
use crate::client::AgentHttpClient;
use crate::config_txn::{self, ConfigDryRun, EntryActions};
use crate::failure::{CliExit, CliFailure};
use crate::plan_text;

/// Maximum number of items that are listed in one message.
const LISTED_MAX: usize = 20;

pub(super) struct ApplyPlan {
    pub(super) operations: Vec<Value>,
    pub(super) dry_run: ConfigDryRun,
    pub(super) actions: EntryActions,
    pub(super) diffs: Vec<EntryDiff>,
    pub(super) warnings: Vec<String>,
    /// Errors about routes and listeners that would not be served. Any error blocks the write.
    pub(super) errors: Vec<String>,
    /// Descriptions of the changes that require interactive confirmation or `-yes`.
    pub(super) risks: Vec<String>,
    pub(super) denies_traffic: bool,
    pub(super) has_leftovers: bool,
}

impl ApplyPlan {
    pub(super) async fn request(
        client: &AgentHttpClient,
        declared: &DeclaredConfig,
        set: &AppliedSet,
        prunes: bool,
    ) -> Result<Self, CliFailure> {
        let stored = client.get_in_all_namespaces("/v1/config/", &[]).await?;
        let stored = stored.as_array().into_iter().flatten();
        let stored: ClusterEntries = stored
            .map(|entry| (EntryKey::of(entry), entry.clone()))
            .collect();
        let mut writes = PlannedWrites::new(declared, &stored, set, prunes);
        let operations = writes.operations(&stored);
        let dry_run = config_txn::plan(client, &operations)
            .await
            .map_err(|failure| with_sources(failure, declared, &writes, &stored))?;
        let actions = EntryActions::of(&dry_run.response);
        let diffs = actions.iter().map(|change| {
            let key = EntryKey::new(&change.kind, &change.name);
            EntryDiff::new(
                &change.action,
                &key,
                stored.get(&key),
                writes.entries.get(&key).and_then(Option::as_ref),
            )
        });
        let diffs = diffs.collect();
        let denied = plan_text::denied_calls(&dry_run.response);
        let denies_traffic = !denied.is_empty();
        // If the change would deny live traffic, also require confirmation for removals that are based only on similar
        // content.
        if denies_traffic {
            writes
                .uncertain_removals
                .append(&mut writes.inferred_removals);
        }
        let heading = if declared.blocks.is_empty() {
            "The input is empty, so -prune would delete everything that was applied under this name:"
        } else {
            "This would delete what other files may have applied, because its origin or content does not match these files:"
        };
        let risks = Vec::from_iter(format_list(heading, &writes.uncertain_removals));
        let warnings = [writes.warnings, denied].concat();
        let mut plan = Self {
            operations,
            dry_run,
            actions,
            diffs,
            warnings,
            errors: Vec::new(),
            risks,
            denies_traffic,
            has_leftovers: writes.has_leftovers,
        };
        plan.add_gateway_problems(declared);
        Ok(plan)
    }

    fn add_gateway_problems(&mut self, declared: &DeclaredConfig) {
        let Some(problems) = &self.dry_run.response.gateway_problems else {
            if declared
                .blocks
                .iter()
                .any(|block| block.entry.get("Parents").is_some())
            {
                self.warnings.push("the servers are too old to check whether routes are accepted; see Status in weft config read".to_owned());
            }
            return;
        };
        let mut detached = Vec::new();
        for problem in problems {
            let key = EntryKey::new(&problem.kind, &problem.name);
            let state = match problem.condition.as_str() {
                "Accepted" => " would not be accepted",
                "Bound" => " would not be bound to its gateway",
                _ if problem.is_error => " would not serve a listener",
                _ => "",
            };
            let text = format!("{key}{state}: {}", problem.message);
            match declared.position_of(&key) {
                _ if !problem.is_error => self.warnings.push(text),
                Some(position) => self.errors.push(format!("{position}: {text}")),
                // The owner of a gateway may remove the gateway even if routes of other teams are still bound to it.
                None if problem.condition == "Bound" => detached.push(text),
                None => self.errors.push(text),
            }
        }
        self.risks.extend(format_list(
            "This would detach routes that are not in the files:",
            &detached,
        ));
    }

    pub(super) fn lines(&self) -> Vec<String> {
        let mut lines: Vec<_> = self.diffs.iter().flat_map(EntryDiff::lines).collect();
        let effects = plan_text::effects(&self.dry_run.response);
        if !effects.is_empty() && !lines.is_empty() {
            lines.push("Effects:".to_owned());
        }
        lines.extend(effects);
        lines
    }
}

fn format_list(heading: &str, items: &[String]) -> Option<String> {
    let mut lines = vec![heading.to_owned()];
    lines.extend(items.iter().take(LISTED_MAX).cloned());
    lines.extend(
        (items.len() > LISTED_MAX).then(|| format!("and {} more", items.len() - LISTED_MAX)),
    );
    (!items.is_empty()).then(|| lines.join("\n  "))
}

/// Adds a hint to a validation error from the servers. The hint lists the file positions and canaries of the services
/// mentioned in the error.
fn with_sources(
    failure: CliFailure,
    declared: &DeclaredConfig,
    writes: &PlannedWrites,
    stored: &ClusterEntries,
) -> CliFailure {
    let message = failure.message().to_ascii_lowercase();
    let is_named = |key: &&EntryKey| message.contains(&format!("{:?}", key.name));
    let entries =
        writes
            .entries
            .keys()
            .filter(is_named)
            .map(|key| match declared.position_of(key) {
                Some(position) => format!("{key} is declared at {position}"),
                None => format!("{key} would be pruned"),
            });
    let canaries = stored
        .keys()
        .filter(|key| key.kind == Kind::Canary.as_str())
        .filter(is_named);
    let canaries = canaries.map(|key| {
        format!(
            "the canary of {0} wrote service-splitter/{0}, which needs HTTP and its subsets",
            key.name
        )
    });
    let notes: Vec<_> = entries.chain(canaries).take(LISTED_MAX).collect();
    if failure.has_exit(CliExit::Negative) && !notes.is_empty() {
        failure.hint(notes.join("; "))
    } else {
        failure
    }
}
