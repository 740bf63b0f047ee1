//! `weft version`. Prints Consul-compatible output if the binary is invoked as `consul`.

use serde_json::json;
use weft_agent::CONSUL_VERSION;
use weft_cli::WEFT_VERSION;
use weft_cli::failure::CliResult;
use weft_cli::output::{self, FormatArgs, OutputFormat};

use crate::REVISION;

/// Print the version
#[derive(clap::Args)]
#[command(after_help = "Examples:\n  weft version\n  weft version -format=json")]
pub(crate) struct VersionArgs {
    #[command(flatten)]
    format: FormatArgs,
}

pub(crate) fn run(args: VersionArgs, program: ProgramName) -> CliResult {
    match args.format.output {
        OutputFormat::Json => output::json(&program.as_json()),
        OutputFormat::Table => output::text(program.as_text()),
    }
}

/// Name under which the binary was invoked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProgramName {
    Weft,
    /// Invoked as `consul`. A Consul version is reported, because scripts and test suites written for Consul check the
    /// version first.
    Consul,
}

impl ProgramName {
    /// Determines the program name from `argv[0]`.
    pub(crate) fn of(argv: &[String]) -> Self {
        let path = argv.first().map(std::path::Path::new);
        match path.and_then(std::path::Path::file_name) {
            Some(name) if name == "consul" || name.eq_ignore_ascii_case("consul.exe") => {
                Self::Consul
            }
            _ => Self::Weft,
        }
    }

    pub(crate) fn as_text(self) -> String {
        match self {
            Self::Weft if REVISION.is_empty() => format!("weft v{WEFT_VERSION}\nRevision unknown"),
            Self::Weft => format!("weft v{WEFT_VERSION}\nRevision {REVISION}"),
            // Match Consul's output format. Current tools parse the first line, and older tools parse the last line.
            Self::Consul => format!(
                "Consul v{CONSUL_VERSION}\nRevision weft-{WEFT_VERSION}\nProtocol 2 spoken by default, understands 2 to 3 (agent will automatically use protocol >2 when speaking to compatible agents)"
            ),
        }
    }

    fn as_json(self) -> serde_json::Value {
        let (version, revision) = match self {
            Self::Weft => (WEFT_VERSION, REVISION.to_owned()),
            Self::Consul => (CONSUL_VERSION, format!("weft-{WEFT_VERSION}")),
        };
        json!({"Version": version, "Revision": revision, "Prerelease": "", "FIPS": ""})
    }
}
