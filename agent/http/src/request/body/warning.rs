//! Warnings about the fields of a request body.

use std::fmt;
use std::sync::{Arc, OnceLock};

use weft_base::excerpt;

use super::schema::ValueType;

/// Maximum number of fields listed in the warnings for one request. Additional fields are only counted.
const LISTED_MAX: usize = 16;
/// Maximum length of a path in a warning, after escaping.
const PATH_BYTES_MAX: usize = 120;

/// Carries warnings from the handler, which consumes the request, to the router, which adds the warnings to both
/// success and error responses.
pub(crate) type SharedBodyWarnings = Arc<OnceLock<BodyWarnings>>;

/// The warnings about one body.
#[derive(Debug, Default)]
pub(crate) struct BodyWarnings {
    listed: Vec<BodyWarning>,
    omitted: usize,
}

/// A field that does not have the effect that the client probably expects.
#[derive(Debug)]
pub(crate) struct BodyWarning {
    /// Path of the field as the client wrote it, such as `Checks[0].Intervall`, in printable ASCII.
    pub(crate) path: String,
    problem: FieldProblem,
}

#[derive(Debug)]
pub(super) enum FieldProblem {
    Unknown {
        nearest: Option<&'static str>,
    },
    /// A key occurs more than once in an object.
    Repeated,
    /// The object also contains the given key, which is another spelling of the same field.
    SpelledTwice(String),
    /// The given field takes precedence over the reported field.
    Overridden(&'static str),
    WrongType(ValueType),
    /// The field is recognized but ignored, for the given reason.
    Unsupported(&'static str),
}

impl BodyWarnings {
    /// Adds a warning. `describe` returns the field path and the problem, and is not called once the list is full.
    pub(super) fn add(&mut self, describe: impl FnOnce() -> (String, FieldProblem)) {
        if self.listed.len() >= LISTED_MAX {
            self.omitted += 1;
            return;
        }
        let (path, problem) = describe();
        self.listed.push(BodyWarning {
            path: printable_path(&path),
            problem,
        });
    }

    pub(crate) fn listed(&self) -> &[BodyWarning] {
        &self.listed
    }

    /// Returns the values for the `X-Weft-Warnings` response header.
    pub(crate) fn messages(&self) -> Vec<String> {
        let rest = (self.omitted > 0).then(|| format!("and {} more fields", self.omitted));
        let listed = self.listed.iter().map(ToString::to_string);
        listed.chain(rest).collect()
    }
}

impl BodyWarning {
    /// Returns the stable reason id.
    pub(crate) const fn reason(&self) -> &'static str {
        match self.problem {
            FieldProblem::Unknown { .. } => "http.field.unknown",
            FieldProblem::Repeated
            | FieldProblem::SpelledTwice(_)
            | FieldProblem::Overridden(_) => "http.field.repeated",
            FieldProblem::WrongType(_) | FieldProblem::Unsupported(_) => "http.field.ignored",
        }
    }

    /// Returns the last segment of the field's path.
    pub(crate) fn key(&self) -> &str {
        self.path.rsplit('.').next().unwrap_or_default()
    }
}

impl fmt::Display for BodyWarning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = &self.path;
        match &self.problem {
            FieldProblem::Unknown { nearest: None } => {
                write!(f, "unknown field \"{path}\" has no effect")
            }
            FieldProblem::Unknown {
                nearest: Some(name),
            } => write!(
                f,
                "unknown field \"{path}\" has no effect; did you mean \"{name}\"?"
            ),
            FieldProblem::Repeated => write!(
                f,
                "field \"{path}\" is set more than once; only the last value is used"
            ),
            FieldProblem::SpelledTwice(other) => write!(
                f,
                "field \"{path}\" is also set as \"{}\"; only one value is used",
                printable_path(&excerpt(other))
            ),
            FieldProblem::Overridden(other) => write!(
                f,
                "field \"{path}\" has no effect, because \"{other}\" is set too"
            ),
            FieldProblem::WrongType(wanted) => write!(
                f,
                "field \"{path}\" has no effect: it must be {}",
                wanted.description()
            ),
            FieldProblem::Unsupported(why) => write!(f, "field \"{path}\" has no effect: {why}"),
        }
    }
}

/// Escapes a field path for use in headers and logs. A long path is truncated in the middle, to preserve the field's
/// key at the end.
fn printable_path(path: &str) -> String {
    let escaped = path.escape_default().to_string();
    if escaped.len() <= PATH_BYTES_MAX {
        return escaped;
    }
    let half = PATH_BYTES_MAX / 2;
    let start = &escaped[..half];
    let end = &escaped[escaped.len() - half..];
    format!("{start}...{end}")
}
