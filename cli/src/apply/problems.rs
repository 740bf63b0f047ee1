//! Errors and warnings about a config entry, with their file and line.
//!
//! The catalog validates JSON, which has no positions. Its messages name a field or quote a value, which is looked up here.

use weft_base::excerpt;
use weft_catalog::config_entry::ConfigEntryError;
use weft_config::hcl::DuplicateKey;
use weft_config::hcl::tree::{HclEntry, HclNode, HclValue, SourceSpan};
use weft_config::{AgentConfigProblem, ProblemCode};

use crate::failure::{CliExit, CliFailure};

/// Maximum number of errors, and of warnings, that are shown.
pub(super) const PROBLEMS_MAX: usize = 50;
/// Maximum length of a field's path, several times that of any known field. Each field has a copy of its path, so
/// without this limit a long key above many fields would need gigabytes.
const PATH_BYTES_MAX: usize = 512;

/// The names of all duration fields end in one of these.
const DURATION_SUFFIXES: [&str; 7] = [
    "timeout",
    "interval",
    "duration",
    "window",
    "delay",
    "ttl",
    "ejectiontime",
];
/// Maps in which the user chooses the keys.
const FREE_FORM_FIELDS: [&str; 4] = ["meta", "config", "add", "set"];

/// The first errors and warnings about the input of a command.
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
        // Counting the lines of a duplicate takes time, so those that would not be shown are not described.
        let room = PROBLEMS_MAX - self.errors.len();
        for duplicate in duplicates.iter().take(room) {
            self.push(AgentConfigProblem::from(duplicate).hint("set the key once"));
        }
    }

    pub(super) const fn has_errors(&self) -> bool {
        !self.errors.is_empty()
    }

    /// Whether further errors would not be shown.
    pub(super) const fn is_full(&self) -> bool {
        self.errors.len() >= PROBLEMS_MAX
    }

    /// Fails with the exit code `exit` if there are errors.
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

/// A field at any depth of an entry.
struct SourceField<'a> {
    /// As [`folded`] returns it: `routes[1].match.http`.
    path: String,
    entry: &'a HclEntry,
}

/// One problem for each message in `error`. `header`: the position of a message that names no field of `body`.
pub(super) fn locate(
    error: &ConfigEntryError,
    body: &HclNode,
    header: &SourceSpan,
) -> Vec<AgentConfigProblem> {
    let mut text = error.to_string();
    let fields = fields(body, "");
    // An `intention` block is validated as the only source of an entry.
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
    // What follows these phrases is valid, and may be in the file as well.
    let end = ["did you mean", "is not one of"]
        .iter()
        .find_map(|phrase| message.find(phrase));
    let message = &message[..end.unwrap_or(message.len())];
    let words = folded(message);
    let words: Vec<_> = words.split([' ', '"', '\'', ':', ',']).collect();
    let scored = fields.iter().rev().filter_map(|field| {
        let has_path = words.contains(&&*field.path);
        let has_key = words.contains(&&*folded(&field.entry.key));
        let has_value = matches!(&field.entry.node.value, HclValue::Text(text) if message.contains(&format!("{text:?}")));
        let score = 2 * u8::from(has_path) + 2 * u8::from(has_value) + u8::from(has_key && !has_path);
        (score > 0).then_some(((score, field.path.matches('.').count()), field.entry))
    });
    scored
        .max_by_key(|(score, _)| *score)
        .map(|(_, entry)| entry)
}

/// Warns about durations below a millisecond that have no unit. As in Consul, they are nanoseconds.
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

/// A problem as text. The source line is left out if the file may contain a private key.
pub(super) fn describe(problem: &AgentConfigProblem) -> String {
    let Some(span) = &problem.span else {
        return problem.to_string();
    };
    let text = folded(&span.source.text);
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

/// `shop.hcl:12`.
pub(super) fn position(span: &SourceSpan) -> String {
    format!("{}:{}", span.source.name, span.line_column().0)
}

fn fields<'a>(node: &'a HclNode, prefix: &str) -> Vec<SourceField<'a>> {
    let mut all = Vec::new();
    for entry in node.members() {
        let path = folded(&format!("{prefix}{}", excerpt(&entry.key)));
        if path.len() <= PATH_BYTES_MAX {
            for (at, item) in entry.node.items().iter().enumerate() {
                all.extend(fields(item, &format!("{path}[{at}].")));
            }
        }
        all.push(SourceField { path, entry });
    }
    all
}

/// Removes the differences between spellings of a path. A single block is the same as a list of one.
fn folded(text: &str) -> String {
    text.to_ascii_lowercase()
        .replace('_', "")
        .replace("[0]", "")
}
