//! `weft validate`.

use std::path::PathBuf;

use serde_json::json;
use weft_config::{AgentConfigProblem, AgentConfigProblems, ConfigSources, RuntimeConfig};

use super::agent_config::{FileFormat, environment, load_agent_config};
use super::apply::{self, EntryFiles};
use super::failure::{CliExit, CliFailure, CliResult};
use super::output::{self, FormatArgs, OutputFormat};

/// Check configuration files and directories
///
/// Checks either the configuration of an agent, or config entries and intentions for weft apply. No running cluster is required.
#[derive(clap::Args)]
#[command(
    after_help = "Examples:\n  weft validate /etc/weft.d\n  weft validate -quiet server.hcl services.json && weft reload\n  weft validate shop.hcl"
)]
pub struct ValidateArgs {
    /// Format of files without a known suffix
    #[arg(long, value_enum)]
    config_format: Option<FileFormat>,
    /// Print nothing if the configuration is valid
    #[arg(long)]
    quiet: bool,
    #[command(flatten)]
    format: FormatArgs,
    /// Files and directories, which are merged as an agent would merge them
    #[arg(required = true, value_name = "PATH")]
    paths: Vec<PathBuf>,
}

/// Runs `weft validate`. `check_start` is the same validation that an agent performs at startup. `gets_keys` returns
/// `true` if the agent has obtained, or will obtain, its keys through a join token.
pub fn run(
    args: ValidateArgs,
    gets_keys: fn(&RuntimeConfig) -> bool,
    check_start: fn(&RuntimeConfig) -> Result<(), String>,
) -> CliResult {
    let paths: Vec<_> = args
        .paths
        .iter()
        .map(|path| path.display().to_string())
        .collect();
    let has_stdin = paths.iter().any(|path| path == "-");
    let mut entry_file = None;
    // Leave pipes other than standard input to the agent's config loader, because a pipe can be read only once.
    if has_stdin
        || args
            .paths
            .iter()
            .all(|path| path.is_file() || path.is_dir())
    {
        let files = EntryFiles::read(&paths);
        if has_stdin || files.as_ref().is_ok_and(EntryFiles::has_only_entries) {
            return apply::validate(files?, args.format.output, args.quiet);
        }
        entry_file = files.ok().and_then(|files| files.first_with_entries());
    }
    let request = ConfigSources {
        paths: args.paths,
        format: args.config_format.map(Into::into),
        env: environment(),
        ..ConfigSources::default()
    };
    let refuse =
        |why: String| CliFailure::new(CliExit::Config, format!("{why}\nConfig validation failed"));
    let mut config = load_strictly(&request).map_err(|problems| {
        let failure = refuse(problems.to_string());
        match entry_file {
            Some(file) => failure.hint(separation_hint(&file)),
            None => failure,
        }
    })?;
    let gets_keys = gets_keys(&config);
    config
        .warnings
        .retain(|warning| !(gets_keys && warning.is_resolved_by_joining()));
    let refusals = weft_config::exposed_after_join(&config, gets_keys);
    let startup_check = check_start(&config);
    if args.format.output == OutputFormat::Json {
        let exposed: Vec<_> = refusals
            .iter()
            .map(|r| json!({"reason": r.reason, "message": r.message, "fix": r.fix}))
            .collect();
        let warnings: Vec<_> = config
            .warnings
            .iter()
            .map(|w| json!({"code": w.code.id(), "message": w.message, "position": w.position()}))
            .collect();
        output::json(
            &json!({"valid": startup_check.is_ok(), "warnings": warnings, "exposed": exposed}),
        )?;
    } else {
        for problem in config
            .warnings
            .iter()
            .chain(&weft_config::exposure_warnings(&config))
        {
            weft_config::stderr::note!("{problem}");
        }
    }
    startup_check.map_err(refuse)?;
    if args.quiet || args.format.output == OutputFormat::Json {
        Ok(())
    } else {
        output::line("Configuration is valid!")
    }
}

/// Loads the agent configuration and rejects duplicate keys, which an agent would tolerate at startup.
fn load_strictly(request: &ConfigSources) -> Result<RuntimeConfig, AgentConfigProblems> {
    let problems = match load_agent_config(request) {
        Ok(config) if config.duplicate_keys().next().is_none() => return Ok(config),
        Ok(config) => config.warnings,
        Err(problems) => problems.0,
    };
    let mut problems: Vec<_> = problems
        .into_iter()
        .map(AgentConfigProblem::without_tolerance)
        .collect();
    problems.sort_by_key(|problem| problem.code.is_warning());
    Err(AgentConfigProblems(problems))
}

fn separation_hint(file: &str) -> String {
    format!(
        "{file} contains config entries: keep it separate from agent configuration and service definitions"
    )
}
