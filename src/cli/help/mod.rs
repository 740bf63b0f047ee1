//! `weft --help` and `weft help`, and the suggestions for unknown commands and flags.

mod flag_suggestions;
mod groups;
mod suggestions;

use clap::Command;
use weft_cli::failure::CliResult;
use weft_cli::output;

pub(super) use self::flag_suggestions::add_flag_suggestion;
use self::groups::GROUPS;
pub(super) use self::suggestions::unknown_command_message;

const INTRODUCTION: &str = "\
weft is a service mesh for VMs and containers.

Usage: weft COMMAND [FLAGS]
First step: run `weft agent -dev`, and then `weft status` in a second terminal.
";
const OVERVIEW_CLOSING: &str = "\
More commands: `weft help --all`. Flags and examples: `weft help COMMAND`.
";
const FULL_CLOSING: &str = "\
`weft help COMMAND` has flags and examples. `weft --version` prints the version.
Flags take one dash or two. `-o json`, `-o yaml` and `-o wide` select the output format.
";

/// Show the help of a command, or list all commands
#[derive(clap::Args)]
#[command(after_help = "Examples:\n  weft help --all\n  weft help kv put")]
pub(super) struct HelpArgs {
    /// List all commands
    #[arg(long, conflicts_with = "command")]
    all: bool,
    /// The command, such as `run` or `kv put`
    command: Vec<String>,
}

/// Runs `weft help` when no command is given. `weft help COMMAND` is rewritten to `weft COMMAND --help` before parsing.
pub(super) fn run(args: &HelpArgs, root: &Command) -> CliResult {
    let text = if args.all {
        all_commands(root)
    } else {
        overview()
    };
    output::bytes(text.as_bytes())
}

/// Returns the text of `weft --help`, which lists the common commands on one screen.
pub(super) fn overview() -> String {
    let mut text = INTRODUCTION.to_owned();
    for group in GROUPS.iter().filter(|group| !group.common.is_empty()) {
        text.push_str(&format!("\n{}:\n", group.heading));
        for (name, summary) in group.common {
            text.push_str(&command_line(name, summary));
        }
    }
    format!("{text}\n{OVERVIEW_CLOSING}")
}

fn all_commands(root: &Command) -> String {
    let mut text = INTRODUCTION.to_owned();
    for group in GROUPS {
        text.push_str(&format!("\n{}:\n", group.heading));
        for (name, summary) in group.common {
            text.push_str(&command_line(name, summary));
        }
        for command in group
            .other
            .iter()
            .filter_map(|name| root.find_subcommand(name))
        {
            text.push_str(&command_line(command.get_name(), &summary_of(command)));
        }
    }
    format!("{text}\n{FULL_CLOSING}")
}

fn command_line(name: &str, summary: &str) -> String {
    format!("  {name:<11}  {summary}\n")
}

fn summary_of(command: &Command) -> String {
    command
        .get_about()
        .map(ToString::to_string)
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::built_command;

    #[test]
    fn every_command_is_in_exactly_one_help_group() {
        let root = built_command();
        let mut commands: Vec<&str> = root.get_subcommands().map(Command::get_name).collect();
        let mut grouped: Vec<&str> = GROUPS
            .iter()
            .flat_map(|group| group.common.iter().map(|(name, _)| name).chain(group.other))
            .copied()
            .collect();
        commands.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, commands);
    }

    #[test]
    fn help_overview_fits_on_one_screen() {
        let text = overview();
        assert!(text.lines().count() <= 35, "{text}");
        assert!(text.lines().all(|line| line.len() <= 80), "{text}");
    }
}
