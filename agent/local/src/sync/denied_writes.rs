//! Tracks catalog writes that were denied because of a missing permission or namespace, in order to deduplicate log
//! messages and back off retries.

use std::collections::BTreeSet;
use std::time::Duration;

use weft_base::Backoff;
use weft_base::ShellCommand;
use weft_proto::v1;

use super::plan::WrittenEntries;
use crate::registration_tokens::WriteToken;
use crate::table::LocalTable;

/// Delay before the first retry. It is short because a new cluster creates its first tokens soon after electing a
/// leader.
const FIRST_RETRY: Duration = Duration::from_secs(1);
/// Maximum number of denials to remember. Beyond this limit, a denial may be logged more than once.
const LOGGED_MAX: usize = 1_024;

/// Denials recorded since all entries were last written successfully.
pub(super) struct DeniedWrites {
    /// Error messages that have already been logged. Each names the permission and the resource.
    logged: BTreeSet<String>,
    /// Retry backoff, which grows up to the full comparison interval. Granting a permission may take days, and retries
    /// must not overload the servers.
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

    /// Records an error message and returns `true` if it has not been seen before.
    pub(super) fn remember(&mut self, error: &str) -> bool {
        if self.logged.contains(error) {
            return false;
        }
        if self.logged.len() >= LOGGED_MAX {
            self.logged.clear();
        }
        self.logged.insert(error.to_owned())
    }

    /// Logs a denial, unless an identical denial has already been logged.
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

/// Returns a hint with the command that creates a token with the missing permission.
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
