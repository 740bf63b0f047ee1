//! Warnings about the fields of a request body.

use std::fmt;
use std::sync::{Arc, OnceLock};

use weft_base::excerpt;

use super::schema::ValueType;

/// Maximum number of fields that are named for one request. The others are only counted.
const LISTED_MAX: usize = 16;
/// Maximum length of a path in a warning, after escaping.
const PATH_BYTES_MAX: usize = 120;

/// Passes the warnings from the handler, which consumes its request, to the router, which adds them to any response.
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
    /// This other key names the same field.
    SpelledTwice(String),
    /// This other field takes precedence.
    Overridden(&'static str),
    WrongType(ValueType),
    /// weft knows the field, but does not apply it for this reason.
    Unsupported(&'static str),
}

impl BodyWarnings {
    /// Adds a warning. `describe` returns its path and problem, and is only called if the warning is listed.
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

    /// The values of the response header.
    pub(crate) fn messages(&self) -> Vec<String> {
        let rest = (self.omitted > 0).then(|| format!("and {} more fields", self.omitted));
        let listed = self.listed.iter().map(ToString::to_string);
        listed.chain(rest).collect()
    }
}

impl BodyWarning {
    /// Stable reason id.
    pub(crate) const fn reason(&self) -> &'static str {
        match self.problem {
            FieldProblem::Unknown { .. } => "http.field.unknown",
            FieldProblem::Repeated
            | FieldProblem::SpelledTwice(_)
            | FieldProblem::Overridden(_) => "http.field.repeated",
            FieldProblem::WrongType(_) | FieldProblem::Unsupported(_) => "http.field.ignored",
        }
    }

    /// The field's own key, without the objects that contain it.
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

/// Escapes a path for headers and logs. A long path keeps its beginning and its end, where the field's own key is.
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
