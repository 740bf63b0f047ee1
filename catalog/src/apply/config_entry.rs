//! Applies set, compare-and-set and delete commands to config entries.
//!
//! Rejects changes that would break other config entries. An individual entry is validated before the command is
//! proposed, so that replicas do not have to agree on the result of compiling patterns and filters.
//!
//! See the Consul HTTP API, "Config".

use std::cell::Cell;
use std::sync::Arc;

use weft_proto::v1::{self, ConfigEntryVerb};

use super::key_history;
use crate::config_entry::acme::ACME_CERTIFICATES_MAX;
use crate::config_entry::chain::ProposedConfig;
use crate::config_entry::{
    CONFIG_BYTES_MAX, CONFIG_ENTRIES_MAX, CONFIG_ENTRY_BYTES_MAX, Kind, ParsedConfigEntry,
};
use crate::keys::{self, NamePairRef};
use crate::refusal::{CatalogCommandResult, applied, conflict, invalid};
use crate::rows::StateChange;
use crate::topics::TouchedTopics;

pub(crate) fn command(
    change: &mut StateChange<'_>,
    command: &v1::ConfigEntryCommand,
) -> CatalogCommandResult {
    let result = apply(change, command, true);
    key_history::apply_changed_policies(change.state);
    result
}

/// Applies a batch of changes atomically. The batch is first applied to a copy of the state, and each entry is
/// validated against the final state of that copy.
pub(crate) fn batch(
    change: &mut StateChange<'_>,
    batch: &v1::ConfigEntryBatch,
) -> CatalogCommandResult {
    let mut copy = change.state.clone();
    let mut trial = StateChange {
        state: &mut copy,
        touched: &mut TouchedTopics::default(),
        rows: None,
        index: change.index,
        stale_nodes: None,
        is_rebuild: false,
        author: None,
    };
    for command in &batch.changes {
        if apply(&mut trial, command, false)? == applied(false) {
            return Ok(applied(false));
        }
    }
    // All entries in the batch share one step budget, which bounds the command's execution time.
    let mut steps = 0;
    for row in batch
        .changes
        .iter()
        .filter_map(|command| command.entry.as_ref())
    {
        let kind = kind_of(row)?;
        let name = keys::name(&row.name);
        let view = ProposedConfig {
            entries: &copy.config,
            references: &copy.config_references,
            kind,
            name: &name,
            entry: copy.config.get(&NamePairRef(kind.as_str(), &name)),
            steps: Cell::new(steps),
        };
        view.check()?;
        if let Some(entry) = view.entry {
            key_history::check(&copy, entry)?;
        }
        steps = view.steps.get();
    }
    for command in &batch.changes {
        apply(change, command, false)?;
    }
    key_history::apply_changed_policies(change.state);
    Ok(applied(true))
}

fn kind_of(row: &v1::ConfigEntry) -> Result<Kind, v1::Refusal> {
    Kind::parse(&row.kind).map_err(|error| invalid("config.kind", error.to_string()))
}

/// Applies a single config entry command. If `checks_others` is true, rejects a change that would break other entries.
fn apply(
    change: &mut StateChange<'_>,
    command: &v1::ConfigEntryCommand,
    checks_others: bool,
) -> CatalogCommandResult {
    let Some(row) = &command.entry else {
        return Err(invalid(
            "config.missing",
            "the command names no config entry",
        ));
    };
    let kind = kind_of(row)?;
    let name = keys::name(&row.name);
    let current = change
        .state
        .config
        .get(&NamePairRef(kind.as_str(), &name))
        .map_or(0, |entry| entry.modify_index);
    match command.verb() {
        ConfigEntryVerb::Set => set(change, row, checks_others),
        ConfigEntryVerb::Cas if row.modify_index != current => Ok(applied(false)),
        ConfigEntryVerb::Cas => set(change, row, checks_others),
        ConfigEntryVerb::DeleteCas if current == 0 || row.modify_index != current => {
            Ok(applied(false))
        }
        ConfigEntryVerb::Delete | ConfigEntryVerb::DeleteCas => {
            let view = ProposedConfig {
                entries: &change.state.config,
                references: &change.state.config_references,
                kind,
                name: &name,
                entry: None,
                steps: Cell::default(),
            };
            if current != 0 && checks_others {
                view.check()?;
            }
            change.drop_config(kind, &name);
            Ok(applied(true))
        }
        ConfigEntryVerb::Unspecified => Err(invalid(
            "config.verb.unknown",
            "the command does not say what to do with the config entry",
        )),
    }
}

fn set(
    change: &mut StateChange<'_>,
    row: &v1::ConfigEntry,
    checks_others: bool,
) -> CatalogCommandResult {
    if row.json.len() > CONFIG_ENTRY_BYTES_MAX {
        return Err(invalid(
            "config.too_large",
            format!(
                "the entry has {} bytes, at most {CONFIG_ENTRY_BYTES_MAX} are allowed: split it into several entries",
                row.json.len()
            ),
        ));
    }
    let entry = ParsedConfigEntry::from_row(row)
        .map_err(|error| invalid(error.reason(), error.to_string()))?;
    super::namespace::check_key(change.state, entry.namespace(), &entry.name)?;
    let name = keys::name(&entry.name);
    let before = change
        .state
        .config
        .get(&NamePairRef(entry.kind.as_str(), &name));
    if before.is_some_and(|before| before.json() == entry.json()) {
        return Ok(applied(true));
    }
    if before.is_none() && change.state.config.len() >= CONFIG_ENTRIES_MAX {
        return Err(conflict(
            "config.too_many",
            format!(
                "there are {CONFIG_ENTRIES_MAX} config entries, which is the limit: delete those no longer needed"
            ),
        ));
    }
    let others = change.state.config_bytes - before.map_or(0, |before| before.json().len() as u64);
    if others + entry.json().len() as u64 > CONFIG_BYTES_MAX {
        return Err(conflict(
            "config.too_many_bytes",
            format!(
                "all config entries together would have more than {CONFIG_BYTES_MAX} bytes, which is the limit: delete those no longer needed"
            ),
        ));
    }
    if before.is_none() && entry.kind == Kind::AcmeCertificate {
        check_certificate_count(change)?;
    }
    let create_index = before.map_or(change.index, |before| before.create_index);
    let mut entry = entry.at(create_index, change.index);
    // Preserve the ACME state, which only the leader changes, using a separate command.
    entry.acme = before.and_then(|before| before.acme.clone());
    let entry = Arc::new(entry);
    let view = ProposedConfig {
        entries: &change.state.config,
        references: &change.state.config_references,
        kind: entry.kind,
        name: &name,
        entry: Some(&entry),
        steps: Cell::default(),
    };
    if checks_others {
        view.check()?;
        key_history::check(change.state, &entry)?;
    }
    change.put_config(Arc::unwrap_or_clone(entry));
    Ok(applied(true))
}

fn check_certificate_count(change: &StateChange<'_>) -> Result<(), v1::Refusal> {
    let kind = Kind::AcmeCertificate.as_str();
    let entries = change.state.config.range(NamePairRef(kind, "")..);
    let count = entries.take_while(|(key, _)| *key.0 == *kind).count();
    if count < ACME_CERTIFICATES_MAX {
        return Ok(());
    }
    Err(conflict(
        "acme.too_many",
        format!(
            "there are {ACME_CERTIFICATES_MAX} {kind} entries, which is the limit: put several host names into one entry"
        ),
    ))
}
