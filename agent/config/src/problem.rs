//! Configuration errors and warnings, each with a stable code, a source position and a hint.
//!
//! Also renders a problem with the source line and a caret.

use std::fmt;

use super::hcl::DuplicateKey;
use super::hcl::tree::SourceSpan;

/// Maximum number of characters of the source line that a problem quotes.
const QUOTED_CHARS_MAX: usize = 160;
/// Number of characters before the caret if the start of the source line is omitted.
const CONTEXT_CHARS: usize = 40;
/// Maximum number of characters per word in a message. Longer words come from quoted user input and are shortened.
const WORD_CHARS_MAX: usize = 200;
/// Maximum number of characters of a message.
const MESSAGE_CHARS_MAX: usize = 800;

pub(crate) const NO_KEY_MATERIAL: &str =
    "bind_addr is not set and there is no key material: RPC and gossip listen on 127.0.0.1 only";

/// Stable code of a problem. The codes are documented in `docs/src/reference/errors-and-exit-codes.md`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ProblemCode {
    /// A file or directory could not be read.
    Unreadable,
    /// The text does not follow the grammar of HCL or JSON.
    Syntax,
    WrongType,
    UnknownKey,
    /// The value has the right type, but is not valid.
    BadValue,
    /// Two settings contradict each other, or one requires another.
    Conflict,
    /// A setting that weft does not support yet, or not on this platform, and that must not be ignored.
    Unsupported,
    /// Plaintext traffic would be sent beyond this host (see `exposure`).
    Exposed,
    /// A key is set twice in one source.
    DuplicateKey,
    /// The key is recognized, but has no effect in this version. This is a warning.
    NoEffect,
    /// The key has been renamed. This is a warning.
    Deprecated,
    /// The setting is valid, but probably not intended. This is a warning.
    Advice,
    /// A duplicate key that does not affect security. This is a warning at agent startup and an error in `weft
    /// validate`.
    ToleratedDuplicate,
}

impl ProblemCode {
    /// Returns the code shown to users, such as `WFT2004`.
    #[must_use]
    pub const fn id(self) -> &'static str {
        match self {
            Self::Unreadable => "WFT2001",
            Self::Syntax => "WFT2002",
            Self::WrongType => "WFT2003",
            Self::UnknownKey => "WFT2004",
            Self::BadValue => "WFT2005",
            Self::Conflict => "WFT2006",
            Self::Unsupported => "WFT2007",
            Self::Exposed => "WFT2008",
            Self::DuplicateKey => "WFT2009",
            Self::NoEffect => "WFT2101",
            Self::Deprecated => "WFT2102",
            Self::Advice => "WFT2103",
            Self::ToleratedDuplicate => "WFT2104",
        }
    }

    /// Returns `true` if this problem is a warning, which does not prevent the agent from starting.
    #[must_use]
    pub const fn is_warning(self) -> bool {
        matches!(
            self,
            Self::NoEffect | Self::Deprecated | Self::Advice | Self::ToleratedDuplicate
        )
    }
}

/// An error or a warning.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AgentConfigProblem {
    pub code: ProblemCode,
    /// Source position; `None` if the problem has no single position.
    pub span: Option<SourceSpan>,
    /// Description of the problem, without the position or the hint.
    pub message: String,
    /// Suggested fix. Must be short, because it is printed after the caret.
    pub hint: Option<String>,
}

impl AgentConfigProblem {
    /// Creates a problem without a source position or hint.
    #[must_use]
    pub fn new(code: ProblemCode, message: impl Into<String>) -> Self {
        Self {
            code,
            span: None,
            message: message.into(),
            hint: None,
        }
    }

    /// Sets the source position.
    #[must_use]
    pub fn at(mut self, span: &SourceSpan) -> Self {
        self.span = Some(span.clone());
        self
    }

    /// Sets the suggested fix.
    #[must_use]
    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }

    /// Returns `true` if this warning no longer applies once a join token has provided keys.
    #[must_use]
    pub fn is_resolved_by_joining(&self) -> bool {
        self.message.starts_with(NO_KEY_MATERIAL)
    }

    /// Returns the file and line, such as `agent.hcl:3`.
    #[must_use]
    pub fn position(&self) -> Option<String> {
        let span = self.span.as_ref().filter(|span| span.source.has_lines)?;
        Some(format!("{}:{}", span.source.name, span.line_column().0))
    }

    /// Returns the position and the message on one line, without the source line and the hint.
    #[must_use]
    pub fn summary(&self) -> String {
        let position = self.position().map(|position| position + ": ");
        position.unwrap_or_default() + &short_message(&self.message)
    }

    /// Promotes a tolerated duplicate key from a warning to an error.
    #[must_use]
    pub fn without_tolerance(mut self) -> Self {
        if self.code == ProblemCode::ToleratedDuplicate {
            self.code = ProblemCode::DuplicateKey;
        }
        self
    }
}

impl From<&DuplicateKey> for AgentConfigProblem {
    fn from(duplicate: &DuplicateKey) -> Self {
        Self::new(ProblemCode::DuplicateKey, duplicate.to_string()).at(&duplicate.span)
    }
}

impl fmt::Display for AgentConfigProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let level = if self.code.is_warning() {
            "warning"
        } else {
            "error"
        };
        write!(f, "{level}[{}]: ", self.code.id())?;
        match &self.span {
            Some(span) if span.source.has_lines => self.with_line(f, span),
            Some(span) => {
                write!(f, "{} {}", span.source.name, short_message(&self.message))?;
                self.hint.iter().try_for_each(|hint| write!(f, "; {hint}"))
            }
            None => {
                f.write_str(&short_message(&self.message))?;
                self.hint
                    .iter()
                    .try_for_each(|hint| write!(f, "\n  fix: {hint}"))
            }
        }
    }
}

impl AgentConfigProblem {
    fn with_line(&self, f: &mut fmt::Formatter<'_>, span: &SourceSpan) -> fmt::Result {
        let (line, column) = span.line_column();
        let text = span.line_text();
        let hidden = secret_start(text, is_in_tokens_block(span, line));
        let masked = hidden.map(|from| format!("{} …", &text[..from]));
        // Replace control characters, so that a file cannot control the terminal that shows the error.
        let visible = |c: char| match c {
            '\t' => ' ',
            c if c.is_control() => char::REPLACEMENT_CHARACTER,
            c => c,
        };
        let shown: String = masked
            .as_deref()
            .unwrap_or(text)
            .chars()
            .map(visible)
            .collect();
        let margin = line.to_string().len();
        let skip = column - 1;
        let is_hidden = hidden.is_some_and(|from| text[..from].chars().count() <= skip);
        let word = span.source_text();
        // Syntax error messages quote the offending word, so redact it if it is part of a secret.
        let message = if is_hidden && self.code == ProblemCode::Syntax && word.len() > 1 {
            self.message.replace(word, "…")
        } else {
            self.message.clone()
        };
        let message = short_message(&message);
        let (shown, skip) = line_excerpt(&shown, skip);
        // The masked line may be shorter than the original; the caret must not point beyond its end.
        let room = shown.chars().count().saturating_sub(skip).max(1);
        let carets = "^".repeat(span.width().min(room));
        writeln!(f, "{}:{line}:{column} {message}", span.source.name)?;
        writeln!(f, "  {line} | {shown}")?;
        write!(f, "  {:margin$} | {:skip$}{carets}", "", "")?;
        self.hint.iter().try_for_each(|hint| write!(f, " {hint}"))
    }
}

/// Returns the part of a line around the character at `caret`, and the index of that character in the part.
fn line_excerpt(line: &str, caret: usize) -> (String, usize) {
    let length = line.chars().count();
    let caret = caret.min(length);
    let start = if length > QUOTED_CHARS_MAX {
        caret.saturating_sub(CONTEXT_CHARS)
    } else {
        0
    };
    let before = if start > 0 { "…" } else { "" };
    let after = if start + QUOTED_CHARS_MAX < length {
        "…"
    } else {
        ""
    };
    let part: String = line.chars().skip(start).take(QUOTED_CHARS_MAX).collect();
    (
        format!("{before}{part}{after}"),
        caret - start + before.chars().count(),
    )
}

/// Shortens a message that quotes a long key or value. The end is kept, because it names the accepted values.
#[must_use]
pub fn short_message(message: &str) -> String {
    let words = message.split(' ');
    let words: Vec<_> = words
        .map(|word| without_middle(word, WORD_CHARS_MAX))
        .collect();
    without_middle(&words.join(" "), MESSAGE_CHARS_MAX)
}

fn without_middle(text: &str, chars_max: usize) -> String {
    let length = text.chars().count();
    if length <= chars_max {
        return text.to_owned();
    }
    let start = text.chars().take(chars_max / 4);
    let end = text.chars().skip(length - chars_max / 4);
    start.chain(['…']).chain(end).collect()
}

/// Substrings of key names that indicate a secret value, which must not be printed.
const SECRET_WORDS: [&str; 7] = [
    "encrypt",
    "token",
    "secret",
    "password",
    "master",
    "initial_management",
    "private_key",
];

/// Returns the offset of the first secret value in a line.
///
/// The rest of the line is redacted from there, because it may contain more secrets and may be malformed. If
/// `only_secrets` is true, every value in the line is treated as a secret.
fn secret_start(line: &str, only_secrets: bool) -> Option<usize> {
    if only_secrets {
        let key = line.find(|c: char| c.is_alphanumeric())?;
        let has_value = |from: &usize| line[*from..].contains(char::is_alphanumeric);
        return value_start(line, key).filter(has_value);
    }
    // Require a string or number value, because some keys with these substrings are booleans, such as
    // `encrypt_verify_incoming`.
    let has_value = |from: &usize| line[*from..].contains(|c: char| c == '"' || c.is_ascii_digit());
    let lower = line.to_ascii_lowercase();
    SECRET_WORDS
        .iter()
        .flat_map(|word| lower.match_indices(*word))
        .filter_map(|(at, _)| value_start(line, at).filter(has_value))
        .min()
}

/// Returns the offset after the separator that follows the key containing position `at`, or `None` if `at` is not in a
/// key.
fn value_start(line: &str, at: usize) -> Option<usize> {
    let rest = line[at..].trim_start_matches(|c: char| c.is_alphanumeric() || c == '_');
    let rest = rest.strip_prefix('"').unwrap_or(rest).trim_start();
    let value = rest.strip_prefix(['=', ':', '{']);
    // A missing separator is a syntax error, but the quoted value may still be a secret.
    let value = value.or(rest.starts_with('"').then_some(rest))?;
    Some(line.len() - value.len())
}

/// Returns `true` if the line is inside a `tokens { … }` block, as in `acl`. Values there are secrets, although their
/// key names do not indicate this.
fn is_in_tokens_block(span: &SourceSpan, line: usize) -> bool {
    let mut open = Vec::new();
    for before in span.source.text.lines().take(line - 1) {
        for c in before.chars() {
            match c {
                '{' => open.push(before),
                '}' => drop(open.pop()),
                _ => {}
            }
        }
    }
    let is_tokens = |header: &&str| {
        let mut words = header.split(|c: char| !c.is_alphanumeric() && c != '_');
        words.any(|word| word.eq_ignore_ascii_case("tokens"))
    };
    open.last().is_some_and(is_tokens)
}

/// All problems in a configuration, with errors first. `Display` prints them in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AgentConfigProblems(pub Vec<AgentConfigProblem>);

impl fmt::Display for AgentConfigProblems {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (nth, problem) in self.0.iter().enumerate() {
            if nth > 0 {
                f.write_str("\n")?;
            }
            problem.fmt(f)?;
        }
        Ok(())
    }
}

impl std::error::Error for AgentConfigProblems {}
