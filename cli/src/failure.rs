//! Errors of commands.
//!
//! Owns: exit codes, and error messages for users (text) and programs (JSON).
//! Never: prints data; that goes to standard output.
//! Exit codes are Consul's where scripts rely on them.

use std::process::ExitCode;

use serde_json::json;
use weft_base::platform::PlatformFeature;
use weft_base::terminal::printable_line;

use super::output::{self, OutputFormat};

/// Exit codes; see `weft-errors(7)`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum CliExit {
    /// A check failed or the result is negative; Consul's code for most errors.
    Negative = 1,
    /// Invalid arguments.
    Usage = 2,
    /// The requested object does not exist.
    NotFound = 3,
    /// The token lacks a permission.
    Denied = 4,
    /// The agent does not answer, or there is no leader.
    Unreachable = 5,
    /// A concurrent write was first.
    Conflict = 6,
    /// The operation timed out.
    Timeout = 7,
    /// It is not known whether the subject works.
    Unknown = 8,
    /// A dry run with `-detailed-exitcode` found changes.
    Changes = 9,
    /// A bug in weft.
    Internal = 70,
    /// Invalid configuration, or a refused start.
    Config = 78,
}

impl CliExit {
    const fn name(self) -> &'static str {
        match self {
            Self::Negative => "negative",
            Self::Usage => "usage",
            Self::NotFound => "not_found",
            Self::Denied => "denied",
            Self::Unreachable => "unreachable",
            Self::Conflict => "conflict",
            Self::Timeout => "timeout",
            Self::Unknown => "unknown",
            Self::Changes => "changes",
            Self::Internal => "internal",
            Self::Config => "config",
        }
    }
}

/// Refuses `command` unless this platform supports the feature that it needs.
pub fn require_feature(command: &str, feature: PlatformFeature) -> CliResult {
    feature.require().map_err(|error| {
        CliFailure::new(CliExit::Config, format!("{command}: {error}")).hint(error.hint())
    })
}

/// The error of a command, with a hint for the user.
#[derive(Debug)]
pub struct CliFailure {
    exit: u8,
    exit_name: &'static str,
    message: String,
    hint: Option<String>,
}

impl std::fmt::Display for CliFailure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.message)
    }
}

/// Result of a command.
pub type CliResult = Result<(), CliFailure>;

impl CliFailure {
    pub fn new(exit: CliExit, message: impl Into<String>) -> Self {
        Self {
            exit: exit as u8,
            exit_name: exit.name(),
            message: message.into(),
            hint: None,
        }
    }

    pub fn usage(message: impl Into<String>) -> Self {
        Self::new(CliExit::Usage, message)
    }

    /// Exits with a child process's code, without a message.
    pub fn exit_with(code: u8) -> Self {
        Self {
            exit: code,
            exit_name: "child",
            message: String::new(),
            hint: None,
        }
    }

    pub(crate) const fn has_exit(&self, exit: CliExit) -> bool {
        self.exit == exit as u8
    }

    /// What went wrong.
    pub(crate) fn message(&self) -> &str {
        &self.message
    }

    /// Adds a description of the failed operation to the message.
    pub(crate) fn context(mut self, what: &str) -> Self {
        self.message = format!(
            "{}: {}",
            weft_base::terminal::printable_line(what),
            self.message
        );
        self
    }

    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }

    /// Prints the error to standard error in the given format, and returns the exit code of the process.
    pub fn report(&self, format: OutputFormat) -> ExitCode {
        match format {
            _ if self.message.is_empty() => {}
            OutputFormat::Json => {
                let error = json!({"error": {"code": self.exit_name, "message": self.message, "hint": self.hint}});
                weft_config::stderr::note!("{}", output::stream_item(&error));
            }
            OutputFormat::Table => {
                weft_config::stderr::note!("{}", self.message);
                if let Some(hint) = &self.hint {
                    weft_config::stderr::note!("  hint: {}", printable_line(hint));
                }
            }
        }
        ExitCode::from(self.exit)
    }
}
