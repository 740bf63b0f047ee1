//! Quotes the arguments of a program for PowerShell.
//!
//! See `about_Quoting_Rules` and `about_Parsing` in PowerShell's documentation.

use std::borrow::Cow;
use std::fmt::Write as _;

use crate::terminal::is_terminal_control;

/// Makes PowerShell 7 pass arguments as Windows PowerShell 5.1 does.
pub(super) const LEGACY_PASSING: &str = "$PSNativeCommandArgumentPassing = 'Legacy'";
/// PowerShell also accepts typographic quotes in place of `'`.
const SINGLE_QUOTES: [char; 5] = ['\'', '\u{2018}', '\u{2019}', '\u{201a}', '\u{201b}'];

pub(super) fn word(text: &str) -> Cow<'_, str> {
    // PowerShell splits a word that starts with a dash at a dot or a colon.
    let punctuation = if text.starts_with('-') {
        r"-_/\=+"
    } else {
        r"-_/\=+.:"
    };
    let is_plain = |c: char| c.is_ascii_alphanumeric() || punctuation.contains(c);
    if !text.is_empty() && text.chars().all(is_plain) {
        return text.into();
    }
    let mut word = String::from("'");
    for c in text.chars() {
        match c {
            // Arguments cannot contain NUL, which would truncate the word, possibly to a different valid name.
            '\0' => word.push_str(r"\0"),
            c if is_terminal_control(c) => drop(write!(word, "'+[char]{}+'", u32::from(c))),
            c if SINGLE_QUOTES.contains(&c) => word.extend([c, c]),
            c => word.push(c),
        }
    }
    word.push('\'');
    if text.contains(is_terminal_control) {
        word = format!("({word})");
    }
    word.into()
}

/// Returns `true` if versions 5.1 and 7 would pass `text` differently. Version 5.1 drops an empty argument, and does not
/// escape double quotes or a final backslash.
pub(super) fn needs_legacy_passing(text: &str) -> bool {
    text.is_empty() || text.contains('"') || is_quoted_with_final_backslash(text)
}

/// Escapes `text` for the program's own command line parser, which legacy passing leaves to the user.
pub(super) fn escape_for_legacy_passing(text: &str) -> String {
    if text.is_empty() {
        return "\"\"".to_owned();
    }
    // Without white space, PowerShell adds no quotes, and `\"` is a literal quote.
    if !text.contains(char::is_whitespace) {
        return escape_quotes(text, "\\\"", false);
    }
    // PowerShell adds no quotes either if all white space is already between quotes. A doubled quote keeps the count even.
    format!("\"{}\"", escape_quotes(text, "\"\"", true))
}

/// Replaces each double quote with `quote`, and doubles the backslashes that precede a quote.
fn escape_quotes(text: &str, quote: &str, ends_with_quote: bool) -> String {
    let mut escaped = String::new();
    let mut backslashes = 0;
    for c in text.chars() {
        if c == '"' {
            escaped.push_str(&"\\".repeat(backslashes));
            escaped.push_str(quote);
        } else {
            escaped.push(c);
        }
        backslashes = if c == '\\' { backslashes + 1 } else { 0 };
    }
    if ends_with_quote {
        escaped.push_str(&"\\".repeat(backslashes));
    }
    escaped
}

fn is_quoted_with_final_backslash(text: &str) -> bool {
    text.ends_with('\\') && text.contains(char::is_whitespace)
}

#[cfg(test)]
mod tests {
    use crate::ShellCommand;
    use crate::platform::ShellSyntax::PowerShell;

    #[test]
    fn flag_with_dot_or_space_is_quoted_as_whole() {
        let command = ShellCommand::new("weft tap")
            .arg(r"C:\weft\a.hcl")
            .flag("from", "web")
            .flag("addr", "10.0.0.1")
            .flag("node", "it's $HOME")
            .comment("on n1");
        assert_eq!(
            command.render(PowerShell),
            r"weft tap C:\weft\a.hcl -from=web '-addr=10.0.0.1' '-node=it''s $HOME' # on n1"
        );
    }

    #[test]
    fn double_quotes_select_legacy_passing() {
        let command = ShellCommand::new("weft acl policy create")
            .spaced_flag("rules", r#"service "a b" {}"#)
            .comment("c");
        assert_eq!(
            command.render(PowerShell),
            r#"& { $PSNativeCommandArgumentPassing = 'Legacy'; weft acl policy create -rules '"service ""a b"" {}"' } # c"#
        );
    }

    #[test]
    #[ignore = "needs PowerShell"]
    fn special_characters_round_trip_through_powershell() {
        let names = [
            "",
            "a b",
            "1.10",
            "0x10",
            "it's \u{2019}x",
            "*",
            "~",
            "@a,b",
            "#a",
            "$(echo a)`n$HOME",
            "a;b|c&d>e{f}",
            "back\\slash\"",
            "C:\\Program Files\\",
            "service \"a b\" { policy = \"write\" }",
            "line\nbreak\t'\\n\n",
            "\x1b[2J1\u{9b}\u{202e}é",
        ];
        for name in names {
            let command = ShellCommand::new(r"/usr/bin/printf '%s\0'")
                .flag("a", name)
                .spaced_flag("b", name)
                .arg(name)
                .comment(name)
                .render(PowerShell);
            let mut shell = std::process::Command::new("pwsh");
            let output = shell.args(["-NoProfile", "-Command", &command]).output();
            let words = String::from_utf8(output.unwrap().stdout).unwrap();
            assert_eq!(
                Vec::from_iter(words.split_terminator('\0')),
                [&format!("-a={name}"), "-b", name, name],
                "{command}"
            );
        }
    }
}
