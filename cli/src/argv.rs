//! Converts Go's flag syntax into the syntax that clap parses.
//!
//! Handles `-flag`, `-flag=value`, `-flag value`, boolean flags without a value, and detecting the end of the flags.
//! The set of valid flags is taken from the command's clap definition.
//!
//! See "Command line flag syntax" in the documentation of Go's `flag` package.

use clap::{ArgAction, Command};

use crate::output::OutputStyle;

/// Accepts Go's forms for every boolean flag: `-x`, `-x=true`, `-x=0`.
pub fn accept_go_booleans(command: Command) -> Command {
    let command = command.mut_args(|arg| {
        if !matches!(arg.get_action(), ArgAction::SetTrue) {
            return arg;
        }
        let default = if arg.get_default_values().iter().any(|value| value == "true") {
            "true"
        } else {
            "false"
        };
        arg.action(ArgAction::Set)
            .num_args(0..=1)
            .require_equals(true)
            .default_missing_value("true")
            .default_value(default)
            .value_parser(go_bool)
            .hide_default_value(true)
    });
    command.mut_subcommands(accept_go_booleans)
}

pub(crate) fn go_bool(text: &str) -> Result<bool, String> {
    weft_base::parse_bool(text).ok_or_else(|| "expected true or false".into())
}

/// The only short flag that takes a value. All commands support it.
const SHORT_WITH_VALUE: &str = "-o";

/// Rewrites `-flag` to `--flag`. Negative numbers are left unchanged. Unknown flags after the first positional argument
/// are also left unchanged, because Go stops parsing flags there and treats them as values (`kv put k -v`).
pub fn normalize_flags(command: &Command, argv: Vec<String>) -> Vec<String> {
    let mut out = Vec::with_capacity(argv.len());
    let mut input = argv.into_iter().peekable();
    out.extend(input.next());
    let mut current = command;
    let mut first = true;
    while let Some(word) = input.next() {
        if word == "--" {
            out.push(word);
            break;
        }
        if !word.starts_with('-') || word == "-" {
            match current.find_subcommand(&word) {
                Some(sub) => current = sub,
                // The remaining arguments belong to the child command.
                None if current
                    .get_positionals()
                    .any(clap::Arg::is_trailing_var_arg_set) =>
                {
                    out.extend(["--".to_owned(), word]);
                    break;
                }
                None => first = false,
            }
            out.push(word);
            continue;
        }
        let bare = word.trim_start_matches('-');
        let name = bare.split('=').next().unwrap_or(bare);
        if word == SHORT_WITH_VALUE && flag_takes_value(current, SHORT_WITH_VALUE).is_some() {
            // Consume the flag's value here, so that it is not mistaken for the start of a child command.
            out.push(word);
            out.extend(input.next());
            continue;
        }
        if flag_takes_value(current, name).is_none() && is_joined_output_flag(current, &word) {
            out.push(word);
            continue;
        }
        match flag_takes_value(current, name) {
            // Rewrite unknown flags too, so that the error shows the full name. Otherwise, clap would parse the name as
            // a group of short flags.
            None if first && bare.len() > 1 && bare.parse::<f64>().is_err() => {
                out.push(format!("--{bare}"));
            }
            None => out.push(word),
            // Do not consume a known flag as the value. In `-reason $EMPTY -service=web`, clap should report the
            // missing value.
            Some(true) if !bare.contains('=') => match input
                .next_if(|next| takes_any_value(current, name) || !is_known_flag(current, next))
            {
                // Join flag and value with `=`, so that a value that starts with a dash is not parsed as a flag.
                Some(value) => out.push(format!("--{bare}={value}")),
                None => out.push(format!("--{bare}")),
            },
            Some(_) => out.push(format!("--{bare}")),
        }
    }
    out.extend(input);
    out
}

/// Returns `true` if `word` is `-o` with an attached value, as in `-ojson` or `-o=json`.
pub fn is_joined_output_flag(command: &Command, word: &str) -> bool {
    let value = word
        .strip_prefix(SHORT_WITH_VALUE)
        .map(|rest| rest.trim_start_matches('='));
    value.and_then(OutputStyle::parse).is_some()
        && flag_takes_value(command, SHORT_WITH_VALUE).is_some()
}

/// Returns `true` if `word` is one of the command's flags, with or without a value.
fn is_known_flag(command: &Command, word: &str) -> bool {
    let name = word.trim_start_matches('-').split('=').next();
    word.starts_with('-') && name.is_some_and(|name| flag_takes_value(command, name).is_some())
}

/// Returns `true` if the flag `name` accepts values that look like flags.
fn takes_any_value(command: &Command, name: &str) -> bool {
    command
        .get_arguments()
        .any(|arg| arg.get_long() == Some(name) && arg.is_allow_hyphen_values_set())
}

/// Returns whether the flag `name` requires a value, or `None` if there is no such flag.
pub fn flag_takes_value(command: &Command, name: &str) -> Option<bool> {
    if name == "help" {
        return Some(false);
    }
    let known = |arg: &&clap::Arg| {
        let short = arg.get_short().map(|letter| format!("-{letter}"));
        arg.get_long() == Some(name)
            || short.as_deref() == Some(name)
            || arg.get_all_aliases().is_some_and(|all| all.contains(&name))
    };
    let arg = command.get_arguments().find(known)?;
    Some(!arg.is_require_equals_set() && arg.get_action().takes_values())
}

#[cfg(test)]
mod tests {
    use clap::Arg;

    use super::*;

    fn command() -> Command {
        let kv = Command::new("kv").subcommand(
            Command::new("put")
                .arg(
                    Arg::new("recurse")
                        .long("recurse")
                        .action(ArgAction::SetTrue),
                )
                .arg(Arg::new("token").long("token").alias("tok"))
                .arg(Arg::new("words").num_args(0..)),
        );
        let lock = Command::new("lock")
            .arg(Arg::new("n").long("n"))
            .arg(Arg::new("output").short('o').long("output"))
            .arg(Arg::new("child").num_args(0..).trailing_var_arg(true));
        accept_go_booleans(Command::new("weft").subcommand(kv).subcommand(lock))
    }

    #[track_caller]
    fn check(line: &str, expected: &str) {
        let argv = line.split_whitespace().map(str::to_owned).collect();
        assert_eq!(
            normalize_flags(&command(), argv).join(" "),
            expected,
            "{line}"
        );
    }

    #[test]
    fn single_dash_flags_are_rewritten_and_values_are_preserved() {
        check("weft kv put -recurse a b", "weft kv put --recurse a b");
        check(
            "weft kv put --recurse=false a",
            "weft kv put --recurse=false a",
        );
        check("weft kv put -token abc k v", "weft kv put --token=abc k v");
        check(
            "weft kv put -token -abc k v",
            "weft kv put --token=-abc k v",
        );
        check(
            "weft kv put -token -recurse k",
            "weft kv put --token --recurse k",
        );
        check("weft kv put -tok=x k", "weft kv put --tok=x k");
        check("weft kv put k -5", "weft kv put k -5");
        check("weft kv put k -value", "weft kv put k -value");
        check("weft kv put -value k", "weft kv put --value k");
        check("weft kv put -5 k", "weft kv put -5 k");
        check("weft kv put k -", "weft kv put k -");
        check("weft kv put -- -recurse", "weft kv put -- -recurse");
        check("weft -h", "weft -h");
        check("weft lock -ojson p ls", "weft lock -ojson -- p ls");
        check("weft lock -o=yaml p ls", "weft lock -o=yaml -- p ls");
        check("weft kv put -help", "weft kv put --help");
    }

    #[test]
    fn child_command_flags_are_passed_through_unchanged() {
        check(
            "weft lock -n 3 prefix ls -n 5",
            "weft lock --n=3 -- prefix ls -n 5",
        );
        check(
            "weft lock -o json prefix ls -o wide",
            "weft lock -o json -- prefix ls -o wide",
        );
        check(
            "weft lock -n=3 prefix -- ls",
            "weft lock --n=3 -- prefix -- ls",
        );
    }

    #[test]
    fn boolean_flags_accept_go_style_values() {
        for (word, expected) in [
            ("--recurse", true),
            ("--recurse=1", true),
            ("--recurse=F", false),
        ] {
            let matches = command()
                .try_get_matches_from(["weft", "kv", "put", word])
                .unwrap();
            let (_, kv) = matches.subcommand().unwrap();
            let (_, put) = kv.subcommand().unwrap();
            assert_eq!(put.get_one::<bool>("recurse"), Some(&expected), "{word}");
        }
        assert!(
            command()
                .try_get_matches_from(["weft", "kv", "put", "--recurse=maybe"])
                .is_err()
        );
    }
}
