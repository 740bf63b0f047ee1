//! Dry runs of commands.
//!
//! A command is applied to a copy of the state, using the same code as a real write. The original state is not modified
//! and no watchers are woken.

use weft_proto::ids::LogIndex;
use weft_proto::v1::{self, stamped::Command};

use crate::Catalog;
use crate::apply::{config_entry, register};
use crate::refusal::invalid;
use crate::rows::StateChange;
use crate::state::CatalogState;
use crate::topics::TouchedTopics;

impl CatalogState {
    /// Dry-runs a command and returns its outcome if it would be rejected or would be a no-op. Returns `None` if the
    /// command must actually be applied.
    #[must_use]
    pub fn outcome_without_change(&self, stamped: &v1::Stamped) -> Option<v1::Outcome> {
        if self.is_expected_to_change(stamped.command.as_ref()?) {
            return None;
        }
        let mut copy = Catalog::from_state(self.clone());
        let next = LogIndex((self.scalars.index + 1).saturating_sub(self.scalars.base));
        let outcome = copy.apply(next, stamped).ok()?;
        let mut after = copy.state().clone();
        after.scalars.index = self.scalars.index;
        after.scalars.cluster_time = self.scalars.cluster_time;
        (after.hash() == self.hash()).then_some(v1::Outcome {
            index: self.scalars.index,
            ..outcome
        })
    }

    /// Returns `true` if the dry run should be skipped. Frequent or large commands are too expensive to apply twice, so
    /// a cheap check predicts whether they change the state.
    fn is_expected_to_change(&self, command: &Command) -> bool {
        match command {
            Command::Kv(v1::KvCommand {
                verb,
                entry: Some(entry),
                ttl_millis,
                ..
            }) => match v1::KvVerb::try_from(*verb) {
                // The deadline moves unless the key was written in the same millisecond.
                Ok(v1::KvVerb::Set) if *ttl_millis > 0 => true,
                Ok(v1::KvVerb::Set) => self
                    .kv
                    .get(&entry.key[..])
                    .is_none_or(|known| known.value != entry.value),
                Ok(v1::KvVerb::Renew) => {
                    entry.modify_index == 0 && self.key_expiries.ttl_millis(&entry.key) > 0
                }
                Ok(v1::KvVerb::DeleteTree) => self
                    .kv
                    .range(entry.key.clone()..)
                    .next()
                    .is_some_and(|(key, _)| key.starts_with(&entry.key)),
                _ => false,
            },
            Command::Register(command) => register::is_certain_to_change(self, command),
            Command::Peering(peering) => {
                matches!(peering.change, Some(v1::peering_command::Change::Import(_)))
            }
            Command::RestoreBegin(_)
            | Command::RestoreChunk(_)
            | Command::RestoreCommit(_)
            | Command::Migration(_)
            | Command::Coordinates(_) => true,
            _ => false,
        }
    }

    /// Returns the state that would result from applying `command` next. Only config entry changes can be previewed.
    ///
    /// # Errors
    ///
    /// Returns the error that the command would be rejected with, or `preview.unsupported` for other command types.
    pub fn preview(&self, command: Command) -> Result<Self, v1::Refusal> {
        let mut state = self.clone();
        state.scalars.index += 1;
        let mut change = StateChange {
            index: state.scalars.index,
            state: &mut state,
            touched: &mut TouchedTopics::default(),
            rows: None,
            stale_nodes: None,
            is_rebuild: false,
            author: Some(""),
        };
        match &command {
            Command::ConfigEntry(command) => config_entry::command(&mut change, command),
            Command::ConfigEntries(batch) => config_entry::batch(&mut change, batch),
            _ => Err(invalid(
                "preview.unsupported",
                "only changes of config entries can be previewed",
            )),
        }?;
        Ok(state)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use weft_proto::v1::ConfigEntryVerb;

    use super::*;
    use crate::Catalog;

    /// Generates interdependent config entry changes: routers require an HTTP protocol, and redirects may form a loop.
    fn change() -> impl Strategy<Value = v1::ConfigEntryCommand> {
        let entry = |kind: &'static str, json: &'static str| (Just(kind), Just(json));
        let entry = prop_oneof![
            entry("service-defaults", r#"{"Protocol":"http"}"#),
            entry("service-defaults", r#"{"Protocol":"tcp"}"#),
            entry(
                "service-router",
                r#"{"Routes":[{"Destination":{"Service":"b"}}]}"#
            ),
            entry("service-resolver", r#"{"Redirect":{"Service":"a"}}"#),
            entry("service-resolver", r#"{"Redirect":{"Service":"b"}}"#),
        ];
        let verb = prop_oneof![
            4 => Just(ConfigEntryVerb::Set),
            1 => Just(ConfigEntryVerb::Delete),
            1 => Just(ConfigEntryVerb::Cas),
        ];
        (verb, entry, prop_oneof![Just("a"), Just("b"), Just("c")]).prop_map(
            |(verb, (kind, json), name)| v1::ConfigEntryCommand {
                verb: verb.into(),
                entry: Some(v1::ConfigEntry {
                    kind: kind.to_owned(),
                    name: name.to_owned(),
                    json: json.to_owned(),
                    ..v1::ConfigEntry::default()
                }),
            },
        )
    }

    proptest! {
        #[test]
        fn preview_matches_result_of_applying_command(changes in proptest::collection::vec(change(), 1..24)) {
            let mut catalog = Catalog::new();
            catalog.apply_next(1_000, Command::LeaderStart(v1::LeaderStart::default()));
            for change in changes {
                let command = Command::ConfigEntry(change);
                let preview = catalog.state().preview(command.clone());
                let before = catalog.state().counts();
                let outcome = catalog.apply_next(1_000, command);
                match (preview, outcome.result) {
                    (Err(refusal), Some(v1::outcome::Result::Refusal(real))) => {
                        prop_assert_eq!(refusal, real);
                        prop_assert_eq!(before, catalog.state().counts());
                    }
                    (Ok(state), Some(v1::outcome::Result::Applied(_))) => {
                        prop_assert_eq!(state.hash(), catalog.state().hash());
                    }
                    (preview, real) => panic!("{preview:?} but {real:?}"),
                }
            }
        }
    }

    fn registration() -> impl Strategy<Value = v1::Register> {
        let one_of = |words: &'static [&str]| prop::sample::select(words).prop_map(str::to_owned);
        let service =
            (one_of(&["", "web", "WEB"]), 1..3_u32).prop_map(|(name, port)| v1::Service {
                name,
                port,
                ..v1::Service::default()
            });
        let check = (
            one_of(&["", "passing", "critical", "wrong"]),
            one_of(&["", "web"]),
        )
            .prop_map(|(status, service_id)| v1::Check {
                id: "alive".to_owned(),
                status,
                service_id,
                ..v1::Check::default()
            });
        let parts = (
            one_of(&["n1", "n2"]),
            prop::option::of(service),
            prop::collection::vec(check, 0..3),
        );
        parts.prop_map(|(name, service, checks)| v1::Register {
            node: Some(v1::Node {
                name,
                address: "10.0.0.1".to_owned(),
                ..v1::Node::default()
            }),
            service,
            checks,
            ..v1::Register::default()
        })
    }

    proptest! {
        #[test]
        fn is_certain_to_change_has_no_false_positives(all in prop::collection::vec(registration(), 1..24)) {
            let mut catalog = Catalog::new();
            catalog.apply_next(1_000, Command::LeaderStart(v1::LeaderStart::default()));
            for command in all {
                let before = catalog.state().clone();
                let is_certain = register::is_certain_to_change(&before, &command);
                catalog.apply_next(1_000, Command::Register(command));
                let mut after = catalog.state().clone();
                after.scalars.index = before.scalars.index;
                prop_assert!(!is_certain || after.hash() != before.hash());
            }
        }
    }

    #[test]
    fn preview_rejects_unsupported_commands() {
        let start = Command::LeaderStart(v1::LeaderStart::default());
        let refusal = Catalog::new().state().preview(start).unwrap_err();
        assert_eq!(refusal.reason, "preview.unsupported");
    }

    proptest! {
        #[test]
        fn config_entry_batch_is_atomic_and_order_independent(changes in prop::collection::vec(change(), 1..6)) {
            let key = |change: &v1::ConfigEntryCommand| change.entry.as_ref().map(|entry| (entry.kind.clone(), entry.name.to_lowercase()));
            let changes: std::collections::BTreeMap<_, _> = changes.into_iter().map(|change| (key(&change), change)).collect();
            let mut changes: Vec<_> = changes.into_values().collect();
            let apply = |changes: &[v1::ConfigEntryCommand]| {
                let mut catalog = Catalog::from_state(CatalogState::default());
                let command = Some(Command::ConfigEntries(v1::ConfigEntryBatch { changes: changes.to_vec() }));
                let outcome = catalog.apply(LogIndex(1), &v1::Stamped { command, ..v1::Stamped::default() }).unwrap();
                let stored: Vec<String> = catalog.state().config.iter().map(|(_, entry)| entry.json().to_owned()).collect();
                (outcome.result == Some(v1::outcome::Result::Applied(true)), stored)
            };
            let (is_applied, stored) = apply(&changes);
            let written = changes.iter().filter(|change| matches!(change.verb(), ConfigEntryVerb::Set | ConfigEntryVerb::Cas));
            prop_assert_eq!(stored.len(), if is_applied { written.count() } else { 0 });
            changes.reverse();
            prop_assert_eq!(apply(&changes), (is_applied, stored));
        }
    }
}
