//! Formats a recorded change for operators as a one-sentence summary, plus the old and new record as JSON.
//!
//! Formatting happens at query time, never while the log is applied.

use weft_catalog::{AclRecordChange, RecordAction, RecordChange};
use weft_cluster::CatalogChange;
use weft_proto::json::{JsonWriter, records};
use weft_proto::v1;

use super::config_summary::describe_entry;
use super::difference::{describe_difference, json_text, shortened};
use super::{ChangeContent, RecordedChange};

/// Maximum length of a check's output in a sentence, in characters.
const OUTPUT_CHARS_MAX: usize = 200;
const VERSION_CHARS_MAX: usize = 64;

/// Formats a change.
pub(super) fn describe(change: &RecordedChange) -> CatalogChange {
    let described = match &change.content {
        ChangeContent::Leader { server, term } => ChangeText {
            summary: format!("{server} became the leader (term {term})"),
            ..ChangeText::default()
        },
        ChangeContent::Restore => sentence("a snapshot was restored".to_owned()),
        ChangeContent::Record(record) => describe_record(record),
    };
    CatalogChange {
        index: change.index,
        at_millis: change.at_millis,
        kind: change.content.kind(),
        name: change.content.name(),
        node: described.node,
        is_node_check: described.is_node_check,
        accessor: change.accessor.to_string(),
        summary: described.summary,
        before: described.before,
        after: described.after,
    }
}

#[derive(Default)]
struct ChangeText {
    node: String,
    is_node_check: bool,
    summary: String,
    /// The old record as JSON. Empty if the record did not exist or is not displayed.
    before: String,
    after: String,
}

fn describe_record(change: &RecordChange) -> ChangeText {
    match change {
        RecordChange::Node { before, after } => {
            let node = after.as_ref().or(before.as_ref());
            let node = node.map(|node| node.name.clone()).unwrap_or_default();
            let versions = versions(before.as_deref(), after.as_deref(), records::node);
            versions.summarized(&format!("node {node}"), node)
        }
        RecordChange::Service {
            node,
            before,
            after,
        } => {
            let service = after.as_ref().or(before.as_ref());
            let id = service.map_or("", |service| service.id.as_str());
            let versions = versions(before.as_deref(), after.as_deref(), records::service);
            let mut text = versions.summarized(&format!("{id} on {node}"), node.clone());
            let added = after.as_ref().filter(|_| before.is_none());
            if let Some(version) = added.and_then(|service| service.meta.get("version")) {
                text.summary = format!(
                    "{} with version {}",
                    text.summary,
                    shortened(version, VERSION_CHARS_MAX)
                );
            }
            text
        }
        RecordChange::Check { before, after } => {
            let check = after.as_ref().or(before.as_ref());
            ChangeText {
                node: check.map(|check| check.node.clone()).unwrap_or_default(),
                is_node_check: before
                    .iter()
                    .chain(after)
                    .all(|check| check.service_id.is_empty()),
                summary: check_summary(before.as_deref(), after.as_deref()),
                ..versions(before.as_deref(), after.as_deref(), records::check)
            }
        }
        RecordChange::ConfigEntry { before, after } => ChangeText {
            summary: describe_entry(before.as_deref(), after.as_deref()),
            ..versions(before.as_deref(), after.as_deref(), |json, entry| {
                entry.write(json);
            })
        },
        RecordChange::CaRoot { before, after } => sentence(match before.as_str() {
            "" => format!("the mesh CA signs with its first root, {after}"),
            before => format!("the mesh CA's root changed from {before} to {after}"),
        }),
        RecordChange::CaCutOff { spiffe_id } => {
            sentence(format!("earlier certificates of {spiffe_id} are refused"))
        }
        RecordChange::Acl(change) => sentence(acl_summary(change)),
    }
}

fn sentence(summary: String) -> ChangeText {
    ChangeText {
        summary,
        ..ChangeText::default()
    }
}

/// Serializes the old and new version of a record as JSON, leaving the summary empty.
fn versions<T>(
    before: Option<&T>,
    after: Option<&T>,
    write: fn(&mut JsonWriter, &T),
) -> ChangeText {
    let text = |row: Option<&T>| {
        let text = row.map(|row| json_text(|json| write(json, row)));
        text.unwrap_or_default()
    };
    ChangeText {
        before: text(before),
        after: text(after),
        ..ChangeText::default()
    }
}

impl ChangeText {
    /// Fills in the summary for `subject` by comparing the JSON of the old and new version.
    fn summarized(self, subject: &str, node: String) -> Self {
        let summary = match (self.before.as_str(), self.after.as_str()) {
            ("", _) => format!("{subject} was registered"),
            (_, "") => format!("{subject} was removed"),
            (before, after) => match describe_difference(before, after).as_str() {
                "" => format!("{subject} was changed"),
                difference => format!("{subject} was changed: {difference}"),
            },
        };
        Self {
            node,
            summary,
            ..self
        }
    }
}

/// Summarizes a check change. A critical check makes the whole instance critical, so the summary describes the
/// instance. Other statuses do not determine the instance's health, so the summary describes the check.
fn check_summary(before: Option<&v1::Check>, after: Option<&v1::Check>) -> String {
    let Some(check) = after.or(before) else {
        return String::new();
    };
    let subject = match check.service_id.as_str() {
        "" => format!("node {}", check.node),
        instance => format!("{instance} on {}", check.node),
    };
    let name = match check.name.as_str() {
        "" => check.id.as_str(),
        name => name,
    };
    let earlier = before.map_or("passing", |before| before.status.as_str());
    let Some(after) = after else {
        return format!("the check {name:?} of {subject} was removed (it was {earlier})");
    };
    let output = first_line(&after.output);
    match (after.status.as_str(), output.as_str()) {
        ("critical", "") => format!("{subject} is critical: its check {name:?} fails"),
        ("critical", output) => format!("{subject} is critical: {output}"),
        ("warning", output) if !output.is_empty() => {
            format!("the check {name:?} of {subject} is warning: {output}")
        }
        (status, _) => {
            format!("the check {name:?} of {subject} changed from {earlier} to {status}")
        }
    }
}

/// Returns the first non-empty line, truncated if it is too long.
fn first_line(output: &str) -> String {
    let mut lines = output.lines().map(str::trim);
    let first = lines.find(|line| !line.is_empty());
    shortened(first.unwrap_or_default(), OUTPUT_CHARS_MAX)
}

fn acl_summary(change: &AclRecordChange) -> String {
    let AclRecordChange {
        record,
        name,
        description,
        action,
    } = change;
    let action = match action {
        RecordAction::Created => "created",
        RecordAction::Changed => "changed",
        RecordAction::Deleted => "deleted",
    };
    match description.as_str() {
        "" => format!("{record} {name} was {action}"),
        description => {
            let description = shortened(description, OUTPUT_CHARS_MAX);
            format!("{record} {name} ({description}) was {action}")
        }
    }
}
