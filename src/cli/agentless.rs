//! `weft sidecar`.

use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use weft_agent::agentless::{self, SidecarError};
use weft_cli::failure::{CliExit, CliFailure, CliResult};
use weft_cli::output::{self, FormatArgs, OutputFormat};

const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
const RESPONSE_BYTES_MAX: u64 = 4_096;

/// Connect one application to the mesh without an agent
///
/// The sidecar connects directly to the servers, logs in, registers the service, runs its check, answers DNS queries and proxies its
/// traffic. It writes no files. On SIGTERM, it drains and deregisters.
///
/// All settings are environment variables. WEFT_SIDECAR_SERVERS and WEFT_SIDECAR_SERVICE are required. The page "Agentless sidecar" of
/// the reference lists the other variables.
#[derive(clap::Args)]
#[command(after_help = "Examples:\n  weft sidecar\n  weft sidecar ready")]
pub(crate) struct SidecarArgs {
    #[command(subcommand)]
    probe: Option<SidecarProbe>,
}

#[derive(clap::Subcommand)]
enum SidecarProbe {
    /// Check that the sidecar in this container has started, for a container's health check
    #[command(after_help = "Examples:\n  weft sidecar ready\n  weft sidecar ready -o json")]
    Ready(FormatArgs),
}

pub(crate) fn run(args: &SidecarArgs) -> CliResult {
    match &args.probe {
        None => agentless::run(std::env::vars_os()).map_err(|error| failure(&error)),
        Some(SidecarProbe::Ready(format)) => require_ready(format.output),
    }
}

fn require_ready(format: OutputFormat) -> CliResult {
    let address =
        agentless::status_address(std::env::vars_os()).map_err(|error| failure(&error))?;
    // Every failure has exit code 1, because Docker reserves the other codes of a health check.
    let not_ready = |text: String| CliFailure::new(CliExit::Negative, text);
    let response = request_ready(address)
        .map_err(|cause| not_ready(format!("no sidecar responds at {address}: {cause}")))?;
    if response.split(' ').nth(1) == Some("200") {
        return output::print_result(format, "ready", serde_json::json!({"Ready": true}));
    }
    Err(not_ready("the sidecar is starting".to_owned()))
}

fn request_ready(address: SocketAddr) -> io::Result<String> {
    let mut stream = TcpStream::connect_timeout(&address, PROBE_TIMEOUT)?;
    stream.set_read_timeout(Some(PROBE_TIMEOUT))?;
    stream.write_all(b"GET /ready HTTP/1.0\r\n\r\n")?;
    let mut response = String::new();
    stream
        .take(RESPONSE_BYTES_MAX)
        .read_to_string(&mut response)?;
    Ok(response)
}

fn failure(error: &SidecarError) -> CliFailure {
    let exit = match error {
        SidecarError::Settings(_) => CliExit::Config,
        SidecarError::Refused { .. } => CliExit::Denied,
        SidecarError::TimedOut { .. } => CliExit::Timeout,
        SidecarError::Local(_) => CliExit::Negative,
    };
    CliFailure::new(exit, error.to_string())
}
