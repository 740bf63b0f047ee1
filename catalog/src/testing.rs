//! Test helpers that apply commands without a Raft log, shared by all crates.
//!
//! The helpers assign the log index and timestamp that a server normally would. They are not used in production.

use weft_proto::ids::LogIndex;
use weft_proto::v1::{self, outcome, stamped::Command};

use crate::Catalog;
use crate::config_entry::ParsedConfigEntry;

impl Catalog {
    /// Applies a command as the next log entry, at cluster time `at_millis`.
    ///
    /// # Panics
    ///
    /// Panics if applying the command fails with an error that would stop a server.
    pub fn apply_next(&mut self, at_millis: u64, command: Command) -> v1::Outcome {
        let index = self.state().index().get();
        let base = self.state().base();
        // Use a saturating subtraction, because before the first command the index is 0 while the base is non-zero.
        let log_index = index.saturating_sub(base) + 1;
        let stamped = v1::Stamped {
            at_millis,
            command: Some(command),
            ..v1::Stamped::default()
        };
        self.apply(LogIndex(log_index), &stamped)
            .unwrap_or_else(|error| panic!("{error}"))
    }

    /// Applies a command that is expected to succeed.
    ///
    /// # Panics
    ///
    /// Panics if the command is rejected.
    pub fn apply_accepted(&mut self, command: Command) -> v1::Outcome {
        let outcome = self.apply_next(0, command);
        let is_refused = matches!(outcome.result, Some(outcome::Result::Refusal(_)));
        assert!(!is_refused, "{outcome:?}");
        outcome
    }

    /// Writes a config entry given as HTTP API JSON.
    ///
    /// # Panics
    ///
    /// Panics if the entry is invalid or the write is rejected.
    pub fn write_config_entry(&mut self, entry: &serde_json::Value) {
        let entry = ParsedConfigEntry::parse(entry).unwrap_or_else(|error| panic!("{error:?}"));
        self.apply_accepted(Command::ConfigEntry(v1::ConfigEntryCommand {
            verb: v1::ConfigEntryVerb::Set.into(),
            entry: Some(entry.row()),
        }));
    }
}
