//! Catalog writes that were denied for lack of a permission, or because their namespace does not exist.
//!
//! Owns: which denials have been logged, and the delay until the next attempt.
//! Never: sends a write.

use std::collections::BTreeSet;
use std::time::Duration;

use weft_base::Backoff;
use weft_base::ShellCommand;
use weft_proto::v1;

use super::plan::WrittenEntries;
use crate::registration_tokens::WriteToken;
use crate::table::LocalTable;

/// Delay before the first retry. Short, because a new cluster creates its first tokens soon after it has a leader.
const FIRST_RETRY: Duration = Duration::from_secs(1);
/// Maximum number of denials to remember. Beyond it, some may be logged again.
const LOGGED_MAX: usize = 1_024;

/// The denials since the last time that all entries could be written.
pub(super) struct DeniedWrites {
    /// Explanations by the servers, which name the permission and the resource.
    logged: BTreeSet<String>,
    /// Delays between the attempts, which grow up to the interval of full comparisons: it may
    /// take days until a permission is granted, and the attempts must not load the servers.
    pub(super) backoff: Backoff,
}

impl Default for DeniedWrites {
    fn default() -> Self {
        Self {
            logged: BTreeSet::new(),
            backoff: Backoff::new(FIRST_RETRY, Duration::from_hours(24)),
        }
    }
}

impl DeniedWrites {
    pub(super) fn is_empty(&self) -> bool {
        self.logged.is_empty()
    }

    /// Returns whether the explanation is new.
    pub(super) fn remember(&mut self, error: &str) -> bool {
        if self.logged.contains(error) {
            return false;
        }
        if self.logged.len() >= LOGGED_MAX {
            self.logged.clear();
        }
        self.logged.insert(error.to_owned())
    }

    /// Logs a denial, unless the same one was logged before.
    pub(super) fn log(
        &mut self,
        table: &LocalTable,
        sent: &WrittenEntries,
        token: &WriteToken,
        error: &str,
    ) {
        if !self.remember(error) {
            return;
        }
        tracing::warn!(
            reason = "acl.denied",
            error,
            token = token.setting,
            entries = ?sent.entries,
            help = %help(table, sent),
            "permission denied to write a registration of this agent to the catalog; retrying"
        );
    }
}

/// The command that creates a token with the missing permission.
fn help(table: &LocalTable, sent: &WrittenEntries) -> String {
    let services = sent.services();
    let entries = services.iter().filter_map(|id| table.services.get(id));
    match entries.map(|entry| &entry.local.service.name).next() {
        Some(name) => format!(
            "create a token with `{}`, and register the service with it; or, if the machine has joined with a token, run `{}`",
            ShellCommand::new("weft acl token create").spaced_flag("for-service", name),
            ShellCommand::new("weft machine services")
                .flag("add", name)
                .arg(&table.node.name)
        ),
        None => {
            let v1::Node {
                name, datacenter, ..
            } = &table.node;
            format!(
                "create a token with `{}`, and set it with `weft acl set-agent-token agent`; or restart the agent with a new join token",
                ShellCommand::new("weft acl token create")
                    .spaced_flag("node-identity", format_args!("{name}:{datacenter}"))
            )
        }
    }
}
