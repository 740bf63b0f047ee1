//! Builds shell commands that are suggested in messages for users to copy and paste.
//!
//! Names, ids and paths may be controlled by other users. Each value is quoted so that it reaches the program as one
//! unchanged argument, without being expanded by the shell or parsed as a flag.

mod powershell;

use std::borrow::Cow;
use std::fmt::{self, Display, Write as _};

use crate::platform::{SHELL_SYNTAX, ShellSyntax};
use crate::terminal::is_terminal_control;

/// A command line for this platform's shell: a POSIX shell, or PowerShell on Windows. [`Display`] prints it on one line,
/// without control characters.
///
/// For example, `ShellCommand::new("weft tap").arg("db").flag("from", "my app")` prints `weft tap db -from='my app'`.
/// Arguments are printed in the order they were added. However, if any positional argument starts with a dash, all
/// positional arguments are moved after `--`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub struct ShellCommand {
    program: &'static str,
    parts: Vec<Part>,
    comment: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Part {
    /// `-name=value`
    Flag(&'static str, String),
    /// `-name value`
    SpacedFlag(&'static str, String),
    /// `-name`
    Switch(&'static str),
    Positional(String),
}

impl ShellCommand {
    /// Creates a command. `program` is printed verbatim, so it may include subcommands and constant flags.
    pub const fn new(program: &'static str) -> Self {
        Self {
            program,
            parts: Vec::new(),
            comment: None,
        }
    }

    /// Adds a positional argument.
    pub fn arg(mut self, value: impl Display) -> Self {
        self.parts.push(Part::Positional(value.to_string()));
        self
    }

    /// Adds `-name=value`.
    pub fn flag(mut self, name: &'static str, value: impl Display) -> Self {
        self.parts.push(Part::Flag(name, value.to_string()));
        self
    }

    /// Adds `-name value`, or `-name=value` if the value starts with a dash. Do not use this for boolean flags.
    pub fn spaced_flag(mut self, name: &'static str, value: impl Display) -> Self {
        let value = value.to_string();
        if value.starts_with('-') {
            return self.flag(name, value);
        }
        self.parts.push(Part::SpacedFlag(name, value));
        self
    }

    /// Adds `-name`, a flag without a value.
    pub fn switch(mut self, name: &'static str) -> Self {
        self.parts.push(Part::Switch(name));
        self
    }

    /// Appends a `# text` comment. Line breaks in `text` are escaped, because they would terminate the comment.
    pub fn comment(mut self, text: impl Display) -> Self {
        self.comment = Some(shell_comment(&text.to_string()));
        self
    }

    fn render(&self, syntax: ShellSyntax) -> String {
        let is_legacy =
            syntax == ShellSyntax::PowerShell && self.parts.iter().any(Part::needs_legacy_passing);
        let quote = |text: &str| match syntax {
            ShellSyntax::Posix => posix_word(text).into_owned(),
            ShellSyntax::PowerShell if is_legacy => {
                powershell::word(&powershell::escape_for_legacy_passing(text)).into_owned()
            }
            ShellSyntax::PowerShell => powershell::word(text).into_owned(),
        };
        let looks_like_flag =
            |part: &Part| matches!(part, Part::Positional(value) if value.starts_with('-'));
        let needs_separator = self.parts.iter().any(looks_like_flag);
        let mut words = vec![self.program.to_owned()];
        let mut after_separator = vec!["--".to_owned()];
        for part in &self.parts {
            match part {
                Part::Flag(name, value) if syntax == ShellSyntax::Posix => {
                    words.push(format!("-{name}={}", quote(value)));
                }
                Part::Flag(name, value) => words.push(quote(&format!("-{name}={value}"))),
                Part::SpacedFlag(name, value) => words.push(format!("-{name} {}", quote(value))),
                Part::Switch(name) => words.push(format!("-{name}")),
                Part::Positional(value) if needs_separator => after_separator.push(quote(value)),
                Part::Positional(value) => words.push(quote(value)),
            }
        }
        if needs_separator {
            words.append(&mut after_separator);
        }
        let mut line = words.join(" ");
        if is_legacy {
            line = format!("& {{ {}; {line} }}", powershell::LEGACY_PASSING);
        }
        match &self.comment {
            Some(comment) => format!("{line} {comment}"),
            None => line,
        }
    }
}

impl Part {
    fn needs_legacy_passing(&self) -> bool {
        match self {
            Self::Flag(_, value) | Self::SpacedFlag(_, value) | Self::Positional(value) => {
                powershell::needs_legacy_passing(value)
            }
            Self::Switch(_) => false,
        }
    }
}

impl Display for ShellCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.render(SHELL_SYNTAX))
    }
}

impl From<ShellCommand> for String {
    fn from(command: ShellCommand) -> Self {
        command.to_string()
    }
}

/// Quotes one word for the shell, if necessary. For the arguments of a command, use [`ShellCommand`], which also handles
/// a leading dash.
#[must_use]
pub fn shell_word(text: &str) -> Cow<'_, str> {
    match SHELL_SYNTAX {
        ShellSyntax::Posix => posix_word(text),
        ShellSyntax::PowerShell => powershell::word(text),
    }
}

fn posix_word(text: &str) -> Cow<'_, str> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_./:=@%+,".contains(c);
    // Quote words that start with `=`, because zsh expands `=name` to the path of a program.
    if !text.is_empty() && !text.starts_with('=') && text.chars().all(is_plain) {
        text.into()
    } else if text.chars().any(is_terminal_control) {
        dollar_quoted(text).into()
    } else {
        format!("'{}'", text.replace('\'', r"'\''")).into()
    }
}

/// Formats `text` as a `# text` shell comment, escaping line breaks and terminal control characters.
#[must_use]
pub fn shell_comment(text: &str) -> String {
    let mut comment = String::from("# ");
    for c in text.chars() {
        if is_terminal_control(c) {
            comment.extend(c.escape_default());
        } else {
            comment.push(c);
        }
    }
    comment
}

/// Quotes `text` as `$'…'` (POSIX.1-2024, "Dollar-Single-Quotes"), the only quoting style that can escape control
/// characters.
fn dollar_quoted(text: &str) -> String {
    let mut word = String::from("$'");
    for c in text.chars() {
        match c {
            '\n' => word.push_str(r"\n"),
            '\t' => word.push_str(r"\t"),
            '\\' => word.push_str(r"\\"),
            // Arguments cannot contain NUL, so emit a literal `\0`. A real NUL would make the shell truncate the word,
            // possibly to a different valid name.
            '\0' => word.push_str(r"\\0"),
            // Escape quotes in octal. An older shell parses the word as plain single-quoted text, where `\'` would
            // close the quotes.
            c if c == '\'' || is_terminal_control(c) => {
                for byte in c.encode_utf8(&mut [0; 4]).bytes() {
                    let _ = write!(word, "\\{byte:03o}");
                }
            }
            c => word.push(c),
        }
    }
    word.push('\'');
    word
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs `command` in bash and returns the arguments that `program` receives.
    fn arguments(command: &ShellCommand) -> Vec<String> {
        let script = format!(
            "program() {{ printf '%s\\0' \"$@\"; }}\n{}",
            command.render(ShellSyntax::Posix)
        );
        let mut bash = std::process::Command::new("bash");
        let output = bash.args(["-c", &script]).output().unwrap();
        assert!(output.status.success(), "{command}: {output:?}");
        let words = String::from_utf8(output.stdout).unwrap();
        words.split_terminator('\0').map(str::to_owned).collect()
    }

    #[test]
    fn ordinary_names_are_not_quoted() {
        let command = ShellCommand::new("weft tap")
            .arg("shop/db")
            .flag("from", "web")
            .spaced_flag("datacenter", "dc1")
            .switch("failures")
            .comment("on n1");
        assert_eq!(
            command.to_string(),
            "weft tap shop/db -from=web -datacenter dc1 -failures # on n1"
        );
    }

    #[test]
    fn argument_with_leading_dash_is_not_treated_as_flag() {
        let command = ShellCommand::new("weft intention create")
            .arg("web")
            .arg("-rfm")
            .switch("allow")
            .spaced_flag("meta", "-a=b");
        assert_eq!(
            command.to_string(),
            "weft intention create -allow -meta=-a=b -- web -rfm"
        );
    }

    #[test]
    fn special_characters_round_trip_through_bash() {
        for name in [
            "",
            "a b",
            "it's",
            "*",
            "~",
            "=ls",
            "#a",
            "{a,b}",
            "$(echo a)`echo b`$HOME",
            "a;b|c&d>e",
            "back\\slash\"",
            "line\nbreak\t'\\n\n",
            "\x1b[2J1\u{9b}\u{202e}é",
        ] {
            let command = ShellCommand::new("program")
                .flag("a", name)
                .spaced_flag("b", name)
                .arg(name)
                .comment(name);
            assert_eq!(
                arguments(&command),
                [&format!("-a={name}"), "-b", name, name]
            );
            assert!(!command.to_string().contains(is_terminal_control));
        }
    }

    #[test]
    fn nul_byte_does_not_truncate_argument() {
        let command = ShellCommand::new("program").arg("db\0old");
        assert_eq!(arguments(&command), [r"db\0old"]);
    }
}
