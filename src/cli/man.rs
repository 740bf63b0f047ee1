//! `weft man`: generates manual pages for all commands from their clap definitions.

use std::path::PathBuf;

use weft_cli::failure::{CliExit, CliFailure, CliResult};
use weft_cli::output;

/// Write the manual pages to a directory
#[derive(clap::Args)]
#[command(after_help = "Examples:\n  weft man pages\n  weft man pages && ls pages")]
pub(crate) struct ManArgs {
    /// Directory to write to; created if necessary
    #[arg(value_name = "DIR")]
    directory: PathBuf,
}

pub(crate) fn run(args: ManArgs) -> CliResult {
    let directory = &args.directory;
    let written = std::fs::create_dir_all(directory)
        .and_then(|()| clap_mangen::generate_to(super::command(), directory));
    written.map_err(|error| {
        let message = format!(
            "cannot write manual pages to {}: {error}",
            directory.display()
        );
        CliFailure::new(CliExit::Negative, message)
    })?;
    output::line(format!("Wrote {}", directory.join("weft.1").display()))
}
