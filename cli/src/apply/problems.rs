//! Reports errors and warnings about config entries with their file and line.
//!
//! The catalog validates JSON, which has no source positions. This module recovers the position from the field name or
//! value mentioned in an error message.

use weft_base::excerpt;
use weft_catalog::config_entry::ConfigEntryError;
use weft_config::hcl::DuplicateKey;
use weft_config::hcl::tree::{HclEntry, HclNode, HclValue, SourceSpan};
use weft_config::{AgentConfigProblem, ProblemCode};

use crate::failure::{CliExit, CliFailure};

/// Maximum number of errors to show. The same limit applies separately to warnings.
pub(super) const PROBLEMS_MAX: usize = 50;
/// Maximum length of a field path, several times longer than any valid path. Each field stores a copy of its path, so
/// without this limit a long key with many nested fields could use gigabytes of memory.
const PATH_BYTES_MAX: usize = 512;

/// Suffixes that identify duration fields.
const DURATION_SUFFIXES: [&str; 7] = [
    "timeout",
    "interval",
    "duration",
    "window",
    "delay",
    "ttl",
    "ejectiontime",
];
/// Map fields with user-defined keys.
const FREE_FORM_FIELDS: [&str; 4] = ["meta", "config", "add", "set"];

/// Collects a bounded number of errors and warnings about a command's input.
#[derive(Default)]
pub(super) struct ProblemList {
    errors: Vec<AgentConfigProblem>,
    warnings: Vec<AgentConfigProblem>,
    omitted_warnings: usize,
}

impl ProblemList {
    pub(super) fn push(&mut self, problem: AgentConfigProblem) {
        if !problem.code.is_warning() {
            if !self.is_full() {
                self.errors.push(problem);
            }
        } else if self.warnings.len() < PROBLEMS_MAX {
            self.warnings.push(problem);
        } else {
            self.omitted_warnings += 1;
        }
    }

    pub(super) fn extend(&mut self, problems: impl IntoIterator<Item = AgentConfigProblem>) {
        problems.into_iter().for_each(|problem| self.push(problem));
    }

    pub(super) fn add_duplicates(&mut self, duplicates: &[DuplicateKey]) {
        // Computing line numbers is expensive, so skip the duplicates that would not be shown.
        let room = PROBLEMS_MAX - self.errors.len();
        for duplicate in duplicates.iter().take(room) {
            self.push(AgentConfigProblem::from(duplicate).hint("set the key once"));
        }
    }

    pub(super) const fn has_errors(&self) -> bool {
        !self.errors.is_empty()
    }

    /// Returns `true` if the maximum number of errors has been reached.
    pub(super) const fn is_full(&self) -> bool {
        self.errors.len() >= PROBLEMS_MAX
    }

    /// Returns the warnings, or fails with exit code `exit` if there are errors.
    pub(super) fn into_warnings(
        mut self,
        exit: CliExit,
    ) -> Result<Vec<AgentConfigProblem>, CliFailure> {
        if self.has_errors() {
            let texts: Vec<_> = self.errors.iter().map(describe).collect();
            return Err(CliFailure::new(exit, texts.join("\n")));
        }
        if self.omitted_warnings > 0 {
            let message = format!("and {} more", self.omitted_warnings);
            self.warnings
                .push(AgentConfigProblem::new(ProblemCode::Advice, message));
        }
        Ok(self.warnings)
    }
}

/// A field of a config entry, possibly nested.
struct SourceField<'a> {
    /// Path of the field as normalized by [`normalize_path`], such as `routes[1].match.http`.
    path: String,
    entry: &'a HclEntry,
}

/// Converts each message in `error` to a problem with a source position. Messages that mention no field of `body` use
/// the position `header`.
pub(super) fn locate(
    error: &ConfigEntryError,
    body: &HclNode,
    header: &SourceSpan,
) -> Vec<AgentConfigProblem> {
    let mut text = error.to_string();
    let fields = fields(body, "");
    // An `intention` block is validated as `Sources[0]` of an entry, so remove that prefix from the message.
    if !fields.iter().any(|field| field.path == "sources") {
        text = text
            .replace("Sources[0].", "")
            .replace("Sources[0]", "the intention");
    }
    let (code, messages) = match error {
        ConfigEntryError::UnknownField(_) => (
            ProblemCode::UnknownKey,
            text.split("\t* ").skip(1).collect(),
        ),
        _ => (ProblemCode::BadValue, vec![&*text]),
    };
    let problem = |message: &str| {
        let span = named_field(message, &fields).map_or(header, |entry| &entry.span);
        AgentConfigProblem::new(code, message.trim()).at(span)
    };
    messages.into_iter().map(problem).collect()
}

fn named_field<'a>(message: &str, fields: &[SourceField<'a>]) -> Option<&'a HclEntry> {
    // Ignore the text after these phrases. It lists valid alternatives, which could match other fields in the file.
    let end = ["did you mean", "is not one of"]
        .iter()
        .find_map(|phrase| message.find(phrase));
    let message = &message[..end.unwrap_or(message.len())];
    let words = normalize_path(message);
    let words: Vec<_> = words.split([' ', '"', '\'', ':', ',']).collect();
    let scored = fields.iter().rev().filter_map(|field| {
        let has_path = words.contains(&&*field.path);
        let has_key = words.contains(&&*normalize_path(&field.entry.key));
        let has_value = matches!(
            &field.entry.node.value,
            HclValue::Text(text) if message.contains(&format!("{text:?}"))
        );
        let score =
            2 * u8::from(has_path) + 2 * u8::from(has_value) + u8::from(has_key && !has_path);
        (score > 0).then_some(((score, field.path.matches('.').count()), field.entry))
    });
    scored
        .max_by_key(|(score, _)| *score)
        .map(|(_, entry)| entry)
}

/// Returns warnings for durations that have no unit and are below one millisecond. As in Consul, a number without a
/// unit is interpreted as nanoseconds.
pub(super) fn missing_units(body: &HclNode) -> Vec<AgentConfigProblem> {
    let warning = |SourceField { path, entry }: SourceField<'_>| {
        let HclValue::Int(number @ 1..1_000_000) = entry.node.value else {
            return None;
        };
        let is_duration = DURATION_SUFFIXES
            .iter()
            .any(|suffix| path.ends_with(suffix))
            && !path.split('.').any(|part| FREE_FORM_FIELDS.contains(&part));
        is_duration.then(|| {
            AgentConfigProblem::new(
                ProblemCode::Advice,
                format!(
                    "{} has no unit, so it means {number} nanoseconds",
                    entry.key
                ),
            )
            .at(&entry.node.span)
            .hint(format!("write \"{number}s\" or \"{number}ms\""))
        })
    };
    fields(body, "").into_iter().filter_map(warning).collect()
}

/// Formats a problem. The source line is omitted if the file may contain a private key.
pub(super) fn describe(problem: &AgentConfigProblem) -> String {
    let Some(span) = &problem.span else {
        return problem.to_string();
    };
    let text = normalize_path(&span.source.text);
    if !text.contains("private key") && !text.contains("hmackey") {
        return problem.to_string();
    }
    let message = format!("{} {}", position(span), problem.message);
    AgentConfigProblem {
        span: None,
        message,
        ..problem.clone()
    }
    .to_string()
}

/// Formats a span as file and line, such as `shop.hcl:12`.
pub(super) fn position(span: &SourceSpan) -> String {
    format!("{}:{}", span.source.name, span.line_column().0)
}

fn fields<'a>(node: &'a HclNode, prefix: &str) -> Vec<SourceField<'a>> {
    let mut all = Vec::new();
    for entry in node.members() {
        let path = normalize_path(&format!("{prefix}{}", excerpt(&entry.key)));
        if path.len() <= PATH_BYTES_MAX {
            for (at, item) in entry.node.items().iter().enumerate() {
                all.extend(fields(item, &format!("{path}[{at}].")));
            }
        }
        all.push(SourceField { path, entry });
    }
    all
}

/// Normalizes a field path for comparison. Removes case, underscores and `[0]`, because a single block is equivalent to
/// a one-element list.
fn normalize_path(text: &str) -> String {
    text.to_ascii_lowercase()
        .replace('_', "")
        .replace("[0]", "")
}
