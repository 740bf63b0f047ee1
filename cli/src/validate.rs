//! `weft validate`.

use std::path::PathBuf;

use serde_json::json;
use weft_config::{ConfigSources, RuntimeConfig};

use super::agent_config::{FileFormat, environment, load_agent_config};
use super::failure::{CliExit, CliFailure, CliResult};
use super::output::{self, FormatArgs, OutputFormat};

/// Check configuration files and directories
#[derive(clap::Args)]
#[command(
    after_help = "Examples:\n  weft validate /etc/weft.d\n  weft validate -quiet server.hcl services.json && weft reload"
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
    /// Files and directories, read together as by an agent
    #[arg(required = true, value_name = "PATH")]
    paths: Vec<PathBuf>,
}

/// Gives the verdict of `check_start`, which an agent calls at its start, too. `gets_keys`: whether the agent has or gets its keys by a join token.
pub fn run(
    args: ValidateArgs,
    gets_keys: fn(&RuntimeConfig) -> bool,
    check_start: fn(&RuntimeConfig) -> Result<(), String>,
) -> CliResult {
    let request = ConfigSources {
        paths: args.paths,
        format: args.config_format.map(Into::into),
        env: environment(),
        ..ConfigSources::default()
    };
    let refuse =
        |why: String| CliFailure::new(CliExit::Config, format!("{why}\nConfig validation failed"));
    let config = load_agent_config(&request).map_err(|problems| refuse(problems.to_string()))?;
    let refusals = weft_config::exposed_after_join(&config, gets_keys(&config));
    let verdict = check_start(&config);
    if args.format.output == OutputFormat::Json {
        let exposed: Vec<_> = refusals
            .iter()
            .map(|r| json!({"reason": r.reason, "message": r.message, "fix": r.fix}))
            .collect();
        let warnings: Vec<_> = config
            .warnings
            .iter()
            .map(|w| json!({"code": w.code.id(), "message": w.message}))
            .collect();
        output::json(&json!({"valid": verdict.is_ok(), "warnings": warnings, "exposed": exposed}))?;
    } else {
        for problem in config
            .warnings
            .iter()
            .chain(&weft_config::exposure_warnings(&config))
        {
            weft_config::stderr::note!("{problem}");
        }
    }
    verdict.map_err(refuse)?;
    if args.quiet || args.format.output == OutputFormat::Json {
        Ok(())
    } else {
        output::line("Configuration is valid!")
    }
}
