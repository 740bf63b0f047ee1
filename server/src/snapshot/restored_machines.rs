//! Builds operator warnings about how a restore affected join tokens and machine revocations.

use std::sync::Arc;

use weft_catalog::{CatalogState, ReadTrace};
use weft_proto::clock::rfc3339;
use weft_proto::ids::UnixMillis;
use weft_proto::v1;

/// Maximum number of tokens or machines listed in one warning.
const NAMED_MAX: usize = 20;

/// Differences between the machines in an archive and in this cluster before the restore.
pub(super) struct RestoredMachines {
    /// The archive's timestamp. Set only if these servers replace a cluster that may have had client agents.
    replaces_cluster_as_of: Option<UnixMillis>,
    /// Unused, unexpired join tokens in the archive that this cluster does not have.
    missing_tokens: Vec<Arc<v1::JoinToken>>,
    /// Machines that are revoked in the archive but not in this cluster.
    revoked_by_archive: Vec<String>,
    /// Machines that are revoked in this cluster but registered as nodes in the archive.
    revoked_since: Vec<String>,
}

impl RestoredMachines {
    pub(super) fn of(archive: &CatalogState, ours: &CatalogState) -> Self {
        let trace = ReadTrace::off();
        let archived = archive.read(&trace);
        let is_replacement = ours.is_replacement_of(archive);
        let is_missing = |token: &&Arc<v1::JoinToken>| {
            token.used_millis == 0
                && ours.cluster_time().get() < token.expires_millis
                && ours.join_token(&token.secret_hash).is_none()
        };
        // If the archive is from this cluster, a missing token was revoked or used up, so it is not reported.
        let is_foreign = archive.cluster_id() != ours.cluster_id();
        let tokens = archived.join_tokens().rows.into_iter();
        let revoked = archived.revoked_nodes().rows.into_iter();
        let nodes = archived.nodes().rows;
        // Also consider ACLs and join tokens, because the first machine may have joined after the archive was saved.
        let may_have_machines = nodes.len() > archived.service_instances("consul").rows.len()
            || archive.machine_records() > 0
            || archive.acl_index() > 0
            || archive.open_join_tokens() > 0;
        Self {
            replaces_cluster_as_of: (is_replacement && may_have_machines)
                .then(|| archive.cluster_time()),
            missing_tokens: tokens
                .filter(|token| is_foreign && is_missing(token))
                .cloned()
                .collect(),
            revoked_by_archive: revoked
                .filter(|row| !is_replacement && ours.revocation(&row.node).is_none())
                .map(|row| row.node.clone())
                .collect(),
            revoked_since: nodes
                .iter()
                .filter(|node| ours.is_revoked(&node.name, None))
                .map(|node| node.name.clone())
                .collect(),
        }
    }

    /// Returns the warnings for the operator, given the state after the restore.
    pub(super) fn warnings(&self, restored: &CatalogState) -> Vec<String> {
        let mut warnings = Vec::new();
        if let Some(saved) = self.replaces_cluster_as_of {
            warnings.push(format!(
                "Machines that were revoked after the snapshot ({}) are not revoked here: run `weft revoke` for each of them again. A machine that has reused such a name then needs a new join token. Repeat later changes by `weft machine services`, too.",
                rfc3339(saved)
            ));
        }
        let (back, lost): (Vec<_>, Vec<_>) = self
            .missing_tokens
            .iter()
            .partition(|token| restored.join_token(&token.secret_hash).is_some());
        let described = |tokens: &[&Arc<v1::JoinToken>]| {
            listed(
                &tokens
                    .iter()
                    .map(|token| describe(token))
                    .collect::<Vec<_>>(),
            )
        };
        if !back.is_empty() {
            warnings.push(format!(
                "These join tokens for groups are valid again, with the uses that they had in the snapshot: {}. If you revoked one after the snapshot, run `weft join-token revoke` again.",
                described(&back)
            ));
        }
        if !lost.is_empty() {
            warnings.push(format!(
                "These join tokens were not restored, because they may have been used or revoked after the snapshot: {}. If you still need one, run `weft join-token create`.",
                described(&lost)
            ));
        }
        if !self.revoked_since.is_empty() {
            warnings.push(format!(
                "These machines of the snapshot were revoked later, and stay revoked: {}. Other tokens that you deleted after the snapshot work again, such as those of their services: delete them again.",
                listed(&self.revoked_since)
            ));
        }
        if !self.revoked_by_archive.is_empty() {
            warnings.push(format!(
                "The snapshot revokes these machines, which were not revoked here: {}. `weft revoke -undo` admits one again.",
                listed(&self.revoked_by_archive)
            ));
        }
        warnings
    }
}

fn describe(token: &v1::JoinToken) -> String {
    match &token.group {
        Some(group) => format!(
            "{} ({}*, {} of {} uses)",
            token.id, group.node_prefix, token.uses, group.uses_max
        ),
        None => format!("{} ({})", token.id, token.node),
    }
}

fn listed(names: &[String]) -> String {
    match names.split_at_checked(NAMED_MAX) {
        Some((first, rest)) if !rest.is_empty() => {
            format!("{} and {} more", first.join(", "), rest.len())
        }
        _ => names.join(", "),
    }
}
