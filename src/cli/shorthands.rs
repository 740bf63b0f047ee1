//! Rewrites command forms that users commonly carry over from other tools into the forms that clap accepts.
//!
//! The rules apply only to command lines that would otherwise be invalid.

use clap::{Args as _, Command};
use weft_cli::argv::{flag_takes_value, is_joined_output_flag};
use weft_cli::client::ClientArgs;

/// The command-line arguments after the program name.
struct CommandWords<'a> {
    /// The subcommand that `path` resolves to.
    command: &'a Command,
    path: Vec<String>,
    /// Shared client flags that appeared before the command name.
    leading_flags: Vec<String>,
    /// True if `help` appeared before the command name.
    wants_help: bool,
    rest: Vec<String>,
}

/// Expands shorthand forms such as `weft -o json members`, `weft help kv put`, `weft explain web db` and `weft nodes
/// list`.
pub(super) fn expand(root: &Command, argv: Vec<String>) -> Vec<String> {
    let Some((program, words)) = argv.split_first() else {
        return argv;
    };
    let mut words = CommandWords::split(root, words);
    if words.wants_help {
        words.request_help();
    } else if words.path == ["explain"] {
        words
            .path
            .extend(explain_subcommand(words.command, &words.rest).map(str::to_owned));
    } else if words.path == ["nodes"]
        && words
            .rest
            .first()
            .is_some_and(|word| word == "list" || word == "ls")
    {
        words.rest.remove(0);
    }
    // If the subcommand is missing or unknown, move the flags to the end, so that clap reports the subcommand rather
    // than the flags.
    if words.command.is_subcommand_required_set() {
        words.rest.append(&mut words.leading_flags);
    }
    [
        vec![program.clone()],
        words.path,
        words.leading_flags,
        words.rest,
    ]
    .concat()
}

impl<'a> CommandWords<'a> {
    fn split(root: &'a Command, words: &[String]) -> Self {
        let mut split = Self {
            command: root,
            path: Vec::new(),
            leading_flags: Vec::new(),
            wants_help: false,
            rest: Vec::new(),
        };
        let mut remaining = words;
        while let Some(word) = remaining
            .first()
            .filter(|_| split.command.has_subcommands())
        {
            let mut length = 1;
            if word == "help" && !split.wants_help {
                split.wants_help = true;
            } else if let Some(subcommand) = split.command.find_subcommand(word) {
                split.command = subcommand;
                split.path.push(word.clone());
            } else if let Some(flag_length) =
                shared_flag_length(word).filter(|length| *length <= remaining.len())
            {
                length = flag_length;
                split.leading_flags.extend_from_slice(&remaining[..length]);
            } else {
                break;
            }
            remaining = &remaining[length..];
        }
        split.rest = remaining.to_vec();
        split
    }

    fn request_help(&mut self) {
        // Do not rewrite an unknown command, so that the user sees the usual error with suggestions.
        let names_unknown_command = self.command.is_subcommand_required_set()
            && self.rest.first().is_some_and(|word| !word.starts_with('-'));
        if names_unknown_command {
            return;
        }
        self.leading_flags.clear();
        if self.path.is_empty() {
            self.path.push("help".to_owned());
        } else {
            self.rest = vec!["--help".to_owned()];
        }
    }
}

/// Returns the number of arguments that a shared client flag occupies, including its value. Returns `None` if `word` is
/// not a shared flag.
fn shared_flag_length(word: &str) -> Option<usize> {
    if !word.starts_with('-') {
        return None;
    }
    flag_length(&ClientArgs::augment_args(Command::new("shared")), word)
}

fn flag_length(command: &Command, word: &str) -> Option<usize> {
    let name = word.trim_start_matches('-').split('=').next()?;
    match (
        name,
        flag_takes_value(command, if name == "o" { "-o" } else { name }),
    ) {
        ("help", _) => None,
        (_, Some(true)) if !word.contains('=') => Some(2),
        (_, Some(_)) => Some(1),
        (_, None) => is_joined_output_flag(command, word).then_some(1),
    }
}

/// Infers the `weft explain` subcommand from the arguments. Returns `None` for a single plain name, which `weft
/// explain` itself resolves as a reason ID or a service.
fn explain_subcommand(explain: &Command, words: &[String]) -> Option<&'static str> {
    let mut arguments = Vec::new();
    let mut position = 0;
    while let Some(word) = words.get(position) {
        if word.starts_with('-') {
            position += explain
                .get_subcommands()
                .find_map(|subcommand| flag_length(subcommand, word))
                .unwrap_or(1);
        } else {
            arguments.push(word.as_str());
            position += 1;
        }
    }
    let is_request_id = |word: &str| {
        word.len() == 36
            && word
                .chars()
                .all(|next| next.is_ascii_hexdigit() || next == '-')
    };
    let is_dns_name = |word: &str| {
        [".consul", ".weft"]
            .iter()
            .any(|domain| word.trim_end_matches('.').ends_with(domain))
            && word.trim_end_matches('.').matches('.').count() > 1
    };
    match arguments[..] {
        [first, ..] if explain.find_subcommand(first).is_some() => None,
        [_, _] => Some("call"),
        [word] if word.contains("://") || is_request_id(word) => Some("request"),
        [word] if is_dns_name(word) => Some("dns"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::built_command;

    fn expanded(root: &Command, line: &str) -> String {
        expand(root, line.split(' ').map(str::to_owned).collect()).join(" ")
    }

    #[test]
    fn shorthand_command_lines_are_expanded() {
        let root = built_command();
        for (line, expected) in [
            ("weft -o json members", "weft members -o json"),
            (
                "weft -ojson -stale kv -token=t get k",
                "weft kv get -ojson -stale -token=t k",
            ),
            (
                "weft --http-addr vm1:8500 lock p ls -o json",
                "weft lock --http-addr vm1:8500 p ls -o json",
            ),
            ("weft -token kv members", "weft members -token kv"),
            ("weft -o json nonsense", "weft nonsense -o json"),
            ("weft help kv put", "weft kv put --help"),
            ("weft kv help", "weft kv --help"),
            ("weft help help", "weft help --help"),
            ("weft help logs", "weft logs"),
            ("weft explain web orders", "weft explain call web orders"),
            (
                "weft explain -path /cart web orders",
                "weft explain call -path /cart web orders",
            ),
            (
                "weft explain -o json call web db",
                "weft explain call -o json web db",
            ),
            (
                "weft explain http://127.0.0.1:5000/",
                "weft explain request http://127.0.0.1:5000/",
            ),
            (
                "weft explain db.service.consul",
                "weft explain dns db.service.consul",
            ),
            ("weft nodes list", "weft nodes"),
        ] {
            assert_eq!(expanded(&root, line), expected);
        }
    }

    #[test]
    fn valid_command_lines_are_unchanged() {
        let root = built_command();
        for line in [
            "weft",
            "weft -v",
            "weft -help",
            "weft help --all",
            "weft -autocomplete-install",
            "weft kv put help -o",
            "weft kv get list",
            "weft explain -o json raft.no_leader",
            "weft explain orders",
            "weft explain health help",
            "weft agent -dev -datacenter east",
            "weft run -service web -- help",
        ] {
            assert_eq!(expanded(&root, line), line);
        }
    }
}
