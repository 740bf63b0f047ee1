//! Commands without a log, for the tests of all crates.
//!
//! Owns: the log index and the time that a server would give them.
//! Never: takes part in a real server.

use weft_proto::ids::LogIndex;
use weft_proto::v1::{self, outcome, stamped::Command};

use crate::Catalog;
use crate::config_entry::ParsedConfigEntry;

impl Catalog {
    /// Applies a command as the next log entry, at this cluster time.
    ///
    /// # Panics
    /// If a server would have to stop.
    pub fn apply_next(&mut self, at_millis: u64, command: Command) -> v1::Outcome {
        let index = self.state().index().get();
        let base = self.state().base();
        // Nothing is applied yet: the index is 0, and the base is not.
        let log_index = index.saturating_sub(base) + 1;
        let stamped = v1::Stamped {
            at_millis,
            command: Some(command),
            ..v1::Stamped::default()
        };
        self.apply(LogIndex(log_index), &stamped)
            .unwrap_or_else(|error| panic!("{error}"))
    }

    /// Applies a command that the catalog must not refuse.
    ///
    /// # Panics
    /// If it does.
    pub fn apply_accepted(&mut self, command: Command) -> v1::Outcome {
        let outcome = self.apply_next(0, command);
        let is_refused = matches!(outcome.result, Some(outcome::Result::Refusal(_)));
        assert!(!is_refused, "{outcome:?}");
        outcome
    }

    /// Writes a config entry, given in the form of the HTTP API.
    ///
    /// # Panics
    /// If it is refused.
    pub fn write_config_entry(&mut self, entry: &serde_json::Value) {
        let entry = ParsedConfigEntry::parse(entry).unwrap_or_else(|error| panic!("{error:?}"));
        self.apply_accepted(Command::ConfigEntry(v1::ConfigEntryCommand {
            verb: v1::ConfigEntryVerb::Set.into(),
            entry: Some(entry.row()),
        }));
    }
}
