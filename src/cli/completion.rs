//! `weft completion`, and Consul's `-autocomplete-install` and `-autocomplete-uninstall` flags.
//!
//! Completions are installed as separate files in each shell's per-user completion directory. The user's shell
//! configuration is never modified.

use std::path::{Path, PathBuf};

use clap_complete::Shell;
use weft_base::platform::{SHELL_SYNTAX, ShellSyntax};
use weft_cli::failure::{CliExit, CliFailure, CliResult};
use weft_cli::output::{self, note};

/// Shells for which completions are installed.
const SHELLS: [Shell; 3] = [Shell::Bash, Shell::Zsh, Shell::Fish];

/// Print the completion script for a shell
#[derive(clap::Args)]
#[command(
    after_help = "weft -autocomplete-install installs the scripts for bash, zsh and fish for the current user.\n\n\
                  Examples:\n  weft completion bash > weft.bash\n  weft completion fish > weft.fish\n  weft completion powershell > weft.ps1"
)]
pub(crate) struct CompletionArgs {
    /// Name of the shell
    #[arg(value_enum)]
    shell: CompletionShell,
}

/// Shells for which completions can be generated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum CompletionShell {
    Bash,
    Zsh,
    Fish,
    #[value(name = "powershell", alias = "pwsh")]
    PowerShell,
}

impl From<CompletionShell> for Shell {
    fn from(shell: CompletionShell) -> Self {
        match shell {
            CompletionShell::Bash => Self::Bash,
            CompletionShell::Zsh => Self::Zsh,
            CompletionShell::Fish => Self::Fish,
            CompletionShell::PowerShell => Self::PowerShell,
        }
    }
}

pub(crate) fn run(args: CompletionArgs) -> CliResult {
    output::bytes(&script(args.shell.into()))
}

fn script(shell: Shell) -> Vec<u8> {
    let mut out = Vec::new();
    clap_complete::generate(shell, &mut super::command(), "weft", &mut out);
    out
}

/// Consul's top-level flags that manage completions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AutocompleteAction {
    Install,
    Uninstall,
}

impl AutocompleteAction {
    pub(crate) fn from_argv(argv: &[String]) -> Option<Self> {
        let [_, only] = argv else { return None };
        match only.trim_start_matches('-') {
            "autocomplete-install" if only.starts_with('-') => Some(Self::Install),
            "autocomplete-uninstall" if only.starts_with('-') => Some(Self::Uninstall),
            _ => None,
        }
    }

    pub(crate) fn perform(self) -> CliResult {
        if SHELL_SYNTAX == ShellSyntax::PowerShell {
            let failure = CliFailure::usage("PowerShell has no directory for completions");
            return Err(failure.hint(
                "add this line to $PROFILE: weft completion powershell | Out-String | \
                 Invoke-Expression",
            ));
        }
        let homes = UserDirectories::of(&|name| std::env::var_os(name).map(PathBuf::from))?;
        for shell in SHELLS {
            let path = homes.path(shell);
            match self {
                Self::Install => {
                    write(&path, &script(shell))?;
                    output::line(format!("Wrote {}", path.display()))?;
                }
                Self::Uninstall => {
                    if remove(&path)? {
                        output::line(format!("Removed {}", path.display()))?;
                    }
                }
            }
        }
        if self == Self::Install {
            let functions = homes.data.join("zsh/site-functions");
            note!(
                "zsh needs this in .zshrc, before compinit: fpath+=({})",
                functions.display()
            );
        }
        Ok(())
    }
}

/// Directories for the user's data and configuration.
struct UserDirectories {
    data: PathBuf,
    config: PathBuf,
}

impl UserDirectories {
    fn of(env: &dyn Fn(&str) -> Option<PathBuf>) -> Result<Self, CliFailure> {
        let home = env("HOME").filter(|home| home.is_absolute());
        let under = |name: &str, below: &str| {
            let named = env(name).filter(|path| path.is_absolute());
            named.or_else(|| home.as_ref().map(|home| home.join(below)))
        };
        match (
            under("XDG_DATA_HOME", ".local/share"),
            under("XDG_CONFIG_HOME", ".config"),
        ) {
            (Some(data), Some(config)) => Ok(Self { data, config }),
            _ => Err(CliFailure::new(
                CliExit::Negative,
                "cannot install completions: HOME is not set",
            )
            .hint("weft completion SHELL prints the completions")),
        }
    }

    fn path(&self, shell: Shell) -> PathBuf {
        match shell {
            Shell::Zsh => self.data.join("zsh/site-functions/_weft"),
            Shell::Fish => self.config.join("fish/completions/weft.fish"),
            _ => self.data.join("bash-completion/completions/weft"),
        }
    }
}

fn write(path: &Path, script: &[u8]) -> CliResult {
    let parent = path.parent().unwrap_or(Path::new("."));
    std::fs::create_dir_all(parent)
        .and_then(|()| std::fs::write(path, script))
        .map_err(|error| failed("write", path, &error))
}

/// Removes a file. Returns `true` if the file existed.
fn remove(path: &Path) -> Result<bool, CliFailure> {
    match std::fs::remove_file(path) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(failed("remove", path, &error)),
    }
}

fn failed(what: &str, path: &Path, error: &std::io::Error) -> CliFailure {
    CliFailure::new(
        CliExit::Negative,
        format!("cannot {what} {}: {error}", path.display()),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn completion_scripts_include_all_top_level_commands() {
        for shell in SHELLS {
            let script = String::from_utf8(script(shell)).unwrap();
            for verb in super::super::command().get_subcommands() {
                assert!(
                    script.contains(verb.get_name()),
                    "{shell}: {}",
                    verb.get_name()
                );
            }
            assert!(script.contains("http-addr"), "{shell}");
        }
    }

    #[test]
    fn completion_paths_follow_xdg_directories() {
        let homes = UserDirectories::of(&|name| match name {
            "HOME" => Some("/h".into()),
            "XDG_CONFIG_HOME" => Some("/c".into()),
            _ => None,
        });
        let homes = homes.unwrap();
        let paths = SHELLS.map(|shell| homes.path(shell).display().to_string());
        let expected = [
            "/h/.local/share/bash-completion/completions/weft",
            "/h/.local/share/zsh/site-functions/_weft",
            "/c/fish/completions/weft.fish",
        ];
        assert_eq!(paths, expected);
        assert!(UserDirectories::of(&|_| None).is_err());
    }

    #[test]
    fn autocomplete_flags_are_recognized_only_as_sole_argument() {
        let query = |line: &str| {
            let argv: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
            AutocompleteAction::from_argv(&argv)
        };
        assert_eq!(
            query("weft -autocomplete-install"),
            Some(AutocompleteAction::Install)
        );
        assert_eq!(
            query("weft --autocomplete-uninstall"),
            Some(AutocompleteAction::Uninstall)
        );
        assert_eq!(query("weft autocomplete-install"), None);
        assert_eq!(query("weft kv -autocomplete-install"), None);
    }
}
