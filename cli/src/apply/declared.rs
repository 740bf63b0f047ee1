//! Parses the input files of `weft apply` and runs the validation that does not require a cluster.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value};
use weft_api::config_entries::IntentionSourceFields;
use weft_catalog::config_entry::{ConfigEntryError, ParsedConfigEntry};
use weft_config::hcl::tree::SourceSpan;
use weft_config::{AgentConfigProblem, ProblemCode};
use weft_proto::json::JsonWriter;

use super::files::EntryFiles;
use super::keys::{EntryKey, ItemKey, namespace_of, sources};
use super::problems::{self, ProblemList, position};
use super::written::{EntryFromFile, read_entries};
use crate::config_entry::entry_kind;
use crate::failure::{CliExit, CliFailure};
use crate::service_names::{KnownNamespaces, key_of, referenced_key};

pub(super) struct DeclaredConfig {
    pub(super) blocks: Vec<DeclaredBlock>,
    pub(super) warnings: Vec<AgentConfigProblem>,
}

/// A valid config entry or intention.
pub(super) struct DeclaredBlock {
    /// The entry in canonical form. If the entry contains a secret, only `Kind`, `Name` and `Meta` are normalized.
    pub(super) entry: Value,
    /// True if this is a single intention. Its source is merged into the stored sources instead of replacing them.
    pub(super) is_intention: bool,
    /// Index of the command-line path that this block was read from.
    pub(super) input: usize,
    pub(super) span: SourceSpan,
}

impl DeclaredConfig {
    /// Validates `files`. Entries that specify no namespace are placed in `namespace`. If `known` is `None`, every
    /// namespace is assumed to exist.
    ///
    /// If the files are invalid, returns an error with exit code `exit` that lists the problems.
    pub(super) fn new(
        files: EntryFiles,
        namespace: &str,
        known: Option<&KnownNamespaces>,
        exit: CliExit,
    ) -> Result<Self, CliFailure> {
        let (entries, mut problems) = read_entries(files, namespace, known);
        let mut blocks = Vec::new();
        for written in entries {
            if problems.is_full() {
                break;
            }
            match DeclaredBlock::validate(written) {
                Ok(block) => blocks.push(block),
                Err(errors) => problems.extend(errors),
            }
        }
        find_duplicates(&blocks, &mut problems);
        if blocks.is_empty() {
            problems.push(AgentConfigProblem::new(
                ProblemCode::Advice,
                "the input contains no config entries or intentions",
            ));
        }
        Ok(Self {
            blocks,
            warnings: problems.into_warnings(exit)?,
        })
    }

    /// Adds warnings about settings that have no effect. When a cluster is used, the servers return these warnings
    /// instead.
    pub(super) fn warn_about_settings_without_effect(&mut self) {
        let warnings = self.blocks.iter().flat_map(|block| {
            let parsed = ParsedConfigEntry::parse(&block.entry).ok();
            let notices = parsed.iter().flat_map(ParsedConfigEntry::notices);
            let warnings = notices.map(|notice| {
                AgentConfigProblem::new(ProblemCode::NoEffect, notice.to_string()).at(&block.span)
            });
            warnings.collect::<Vec<_>>()
        });
        self.warnings.extend(warnings.take(problems::PROBLEMS_MAX));
    }

    /// Returns the keys of the referenced services, which are expected to exist in the catalog.
    pub(super) fn services(&self) -> BTreeSet<String> {
        let mut services = BTreeSet::new();
        for block in &self.blocks {
            let entry = &block.entry;
            if block.is_intention || entry_kind(entry) == "service-defaults" {
                services.insert(key_of(entry, "Name"));
            }
            if block.is_intention && IntentionSourceFields::of(block.source()).peer.is_none() {
                services.insert(referenced_key(&namespace_of(entry), block.source()));
            }
        }
        services
    }

    /// Returns the file and line where an entry is declared.
    pub(super) fn position_of(&self, key: &EntryKey) -> Option<String> {
        let block = self
            .blocks
            .iter()
            .find(|block| EntryKey::of(&block.entry) == *key)?;
        Some(position(&block.span))
    }
}

impl DeclaredBlock {
    /// Returns the single source of an intention block.
    pub(super) fn source(&self) -> &Value {
        sources(&self.entry).first().unwrap_or(&Value::Null)
    }

    fn validate(written: EntryFromFile) -> Result<Self, Vec<AgentConfigProblem>> {
        let parsed = ParsedConfigEntry::parse(&written.entry)
            .and_then(|parsed| parsed.check_write().map(|()| parsed))
            .map_err(|error| problems::locate(&error, &written.body, &written.span))?;
        let entry = if parsed.stored_secret().is_some() {
            written.entry
        } else {
            response_form(&parsed)
        };
        Ok(Self {
            entry,
            is_intention: written.is_intention,
            input: written.input,
            span: written.span,
        })
    }
}

fn find_duplicates(blocks: &[DeclaredBlock], problems: &mut ProblemList) {
    let mut seen: BTreeMap<ItemKey, &SourceSpan> = BTreeMap::new();
    let (intentions, entries): (Vec<_>, Vec<_>) =
        blocks.iter().partition(|block| block.is_intention);
    for block in entries.into_iter().chain(intentions) {
        let whole = ItemKey::of_entry(&block.entry);
        let key = if block.is_intention && !seen.contains_key(&whole) {
            ItemKey::of_source(&block.entry, block.source())
        } else {
            whole
        };
        match seen.get(&key) {
            Some(_) if problems.is_full() => return,
            Some(first) => {
                let text = format!("{key} is already declared at {}", position(first));
                problems.push(AgentConfigProblem::new(ProblemCode::Conflict, text).at(&block.span));
            }
            None => {
                seen.insert(key, &block.span);
            }
        }
    }
}

/// Normalizes an entry to the form that the API would return: defaults are filled in, field names are canonical, and
/// secrets are removed.
pub(super) fn canonical(entry: &Value) -> Result<Value, ConfigEntryError> {
    ParsedConfigEntry::parse(entry).map(|parsed| response_form(&parsed))
}

fn response_form(entry: &ParsedConfigEntry) -> Value {
    let mut json = JsonWriter::with_capacity(512);
    entry.write(&mut json);
    let mut fields: Map<String, Value> =
        serde_json::from_slice(&json.into_bytes()).unwrap_or_default();
    fields.retain(|key, _| !matches!(key.as_str(), "Hash" | "CreateIndex" | "ModifyIndex"));
    fields.into()
}
