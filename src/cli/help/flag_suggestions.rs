//! Suggests a replacement for an unknown flag, based on synonyms and spelling. For an unexpected argument, suggests
//! usage examples.

use clap::Command;
use clap::builder::StyledStr;
use clap::error::{ContextKind, ContextValue};
use weft_base::{likely_edits, nearest_name};
use weft_cli::output::abbreviated_list;

const FLAGS_SHOWN: usize = 8;

/// Maps flags from other tools to their weft equivalents. The first equivalent that the command supports is suggested.
const SYNONYMS: &[(&[&str], &[&str])] = &[
    (&["json"], &["-o json"]),
    (&["yaml"], &["-o yaml"]),
    (&["wide", "long", "l"], &["-o wide"]),
    (&["n", "ns"], &["-namespace"]),
    (&["A", "all-namespaces"], &["-namespace='*'"]),
    (&["a", "all"], &["-cluster", "-sidecars", "-recurse"]),
    (
        &["addr", "address", "server", "host", "url", "endpoint", "H"],
        &["-http-addr"],
    ),
    (&["node", "machine"], &["-http-addr"]),
    (&["dc", "context"], &["-datacenter"]),
    (&["r", "R", "recursive", "prefix"], &["-recurse"]),
    (
        &["verbose", "v", "details"],
        &["-v", "-detailed", "-o wide"],
    ),
    (&["f", "w", "watch", "tail"], &["-follow"]),
    (&["p"], &["-port"]),
    (&["name"], &["-service", "-node"]),
    (&["config", "c"], &["-config-file"]),
    (&["diff", "plan", "check"], &["-dry-run"]),
    (&["timeout"], &["-wait"]),
];
/// Flags that other tools use for input files, which weft accepts as positional arguments.
const FILE_FLAGS: [&str; 3] = ["f", "file", "filename"];

/// Replaces clap's suggestion in an unknown-flag or unexpected-argument error, if a better suggestion is available.
pub(in crate::cli) fn add_flag_suggestion(
    error: &mut clap::Error,
    root: &Command,
    argv: &[String],
) {
    let Some(ContextValue::String(reported)) = error.get(ContextKind::InvalidArg) else {
        return;
    };
    let mut command = root;
    for word in argv.iter().skip(1) {
        command = command.find_subcommand(word).unwrap_or(command);
    }
    // Recover the full flag from `argv`. After a positional argument, clap parses `-jsno` as a group of short flags and
    // reports only `-j`.
    let written = argv
        .iter()
        .filter_map(|word| word.split('=').next())
        .find(|word| {
            word.starts_with('-') && word.starts_with(reported.as_str()) && !has_flag(command, word)
        });
    let Some(written) = written else {
        if !reported.starts_with('-') {
            let tips = examples(command)
                .into_iter()
                .map(|example| StyledStr::from(format!("for example: {example}")));
            error.insert(
                ContextKind::Suggested,
                ContextValue::StyledStrs(tips.collect()),
            );
        }
        return;
    };
    error.insert(
        ContextKind::InvalidArg,
        ContextValue::String(written.to_owned()),
    );
    let has_clap_tip = error.get(ContextKind::SuggestedArg).is_some();
    let fallback = || (!has_clap_tip).then(|| flag_list(command));
    if let Some(tip) = tip_for(command, written.trim_start_matches('-')).or_else(fallback) {
        error.remove(ContextKind::SuggestedArg);
        error.insert(
            ContextKind::Suggested,
            ContextValue::StyledStrs(vec![StyledStr::from(tip)]),
        );
    }
}

/// Returns the examples from the end of the command's help text.
fn examples(command: &Command) -> Vec<String> {
    let help = command
        .get_after_help()
        .map(ToString::to_string)
        .unwrap_or_default();
    let (_, examples) = help.split_once("Examples:\n").unwrap_or_default();
    examples
        .lines()
        .map(|line| line.trim().to_owned())
        .collect()
}

fn tip_for(command: &Command, name: &str) -> Option<String> {
    let takes_files = command.get_positionals().any(|argument| {
        let id = argument.get_id().as_str();
        id.starts_with("file") || id.starts_with("path")
    });
    if takes_files && FILE_FLAGS.contains(&name) {
        return Some("name the file as an argument, without a flag".to_owned());
    }
    let by_synonym = SYNONYMS
        .iter()
        .filter(|(names, _)| names.contains(&name))
        .flat_map(|(_, flags)| *flags)
        .find(|flag| has_flag(command, flag))
        .map(|flag| (*flag).to_owned());
    let visible = command
        .get_arguments()
        .filter(|argument| !argument.is_hide_set());
    let flags = visible
        .filter_map(clap::Arg::get_long)
        .map(|long| (long, format!("-{long}")));
    let by_spelling = || nearest_name(name, flags, likely_edits(name)).filter(|_| name.len() > 1);
    Some(format!(
        "did you mean {}?",
        by_synonym.or_else(by_spelling)?
    ))
}

/// Returns a tip that lists the command's flags, with command-specific flags before the shared connection flags.
fn flag_list(command: &Command) -> String {
    let mut visible: Vec<&clap::Arg> = command
        .get_arguments()
        .filter(|argument| !argument.is_hide_set() && argument.get_id() != "help")
        .collect();
    visible.sort_by_key(|argument| argument.get_help_heading().is_some());
    let flags: Vec<String> = visible
        .into_iter()
        .filter_map(clap::Arg::get_long)
        .map(|long| format!("-{long}"))
        .collect();
    if flags.is_empty() {
        return "write the flag after a subcommand".to_owned();
    }
    let tip = format!(
        "the flags of this command include {}",
        abbreviated_list(&flags, FLAGS_SHOWN)
    );
    if command.get_positionals().next().is_some() {
        format!("{tip}; write `--` before an argument that begins with a dash")
    } else {
        tip
    }
}

/// Returns `true` if `text` starts with a flag that the command supports.
fn has_flag(command: &Command, text: &str) -> bool {
    let name = text
        .trim_start_matches('-')
        .split([' ', '='])
        .next()
        .unwrap_or_default();
    command.get_arguments().any(|argument| {
        argument.get_long() == Some(name)
            || argument
                .get_short()
                .is_some_and(|short| short.to_string() == name)
    })
}

#[cfg(test)]
mod tests {
    use crate::cli::parse;

    #[test]
    fn unknown_flag_error_includes_suggestion() {
        for (line, expected) in [
            ("weft members --json", "did you mean -o json?"),
            ("weft services list -n shop", "did you mean -namespace?"),
            ("weft edges --all", "did you mean -cluster?"),
            ("weft status --addr=vm1:8500", "did you mean -http-addr?"),
            ("weft kv get -recruse app", "did you mean -recurse?"),
            ("weft kv get app -recruse", "did you mean -recurse?"),
            ("weft maint -node vm2", "did you mean -http-addr?"),
            ("weft maint vm2", "for example: weft maint -cluster"),
            ("weft members -xylophone", "include -detailed, -why"),
            (
                "weft services register -f web.hcl",
                "name the file as an argument",
            ),
        ] {
            let argv = line.split(' ').map(str::to_owned).collect();
            let error = parse(argv)
                .err()
                .map(|error| error.to_string())
                .unwrap_or_default();
            assert!(error.contains(expected), "{line}: {error}");
        }
    }
}
