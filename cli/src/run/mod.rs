//! `weft run`: runs a program and keeps it registered as a mesh service until it exits.
//!
//! The command registers the service, starts the program, and finally drains and deregisters the service. The agent
//! runs the proxy.

mod listeners;
mod process_tree;
mod program;
mod registration;
mod status;
mod upstream;

use std::cell::Cell;
use std::time::Duration;

use weft_proto::service_name::ServiceName;

use self::program::{ProgramEvent, RunningProgram};
use self::registration::ServiceRegistration;
use self::status::MeshStatusReporter;
use self::upstream::{LocalUpstream, RequestedUpstream};
use super::child::ForwardedSignals;
use super::client::{AgentHttpClient, ClientArgs};
use super::failure::{CliExit, CliFailure, CliResult};
use crate::output::note;

/// Polling interval during startup and shutdown.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Run a program as a service in the mesh
///
/// Registers the service with a sidecar proxy, waits until the proxy is ready, and starts the program. On SIGTERM or SIGINT, it
/// stops new requests, waits for open ones, and then forwards the signal; a second signal skips the wait. SIGHUP, SIGQUIT, SIGUSR1,
/// SIGUSR2, SIGWINCH, SIGALRM and SIGABRT are forwarded immediately, and without a terminal so are SIGTSTP, SIGCONT, SIGTTIN and SIGTTOU.
/// When the program exits, weft run deregisters the service and exits with the same code.
#[derive(clap::Args)]
#[command(
    after_help = "Examples:\n  weft run -service web -port 8080 -upstream db:5432 -- ./server\n  weft run -service api -port 9000 -check /health -meta version=v2 -- ./api\n  weft run -service report -upstream api.west.peer:5000 -- ./nightly-job"
)]
pub struct RunArgs {
    /// Name of the service, or NAMESPACE/NAME. Upstreams default to the same namespace
    #[arg(long, value_name = "NAME")]
    service: String,
    /// Port of the program on 127.0.0.1. Omit it for a worker or a job that only calls other services
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    port: Option<u16>,
    /// A service that the program calls at 127.0.0.1:PORT; may be repeated. Use NAME.PEER.peer for a service of a peer, and
    /// NAME.DATACENTER.dc for one in another datacenter. The port defaults to that of the service if it is known and free, otherwise
    /// to a random one. Sets WEFT_UPSTREAM_NAME_ADDR and WEFT_UPSTREAM_NAME_PORT for the program
    #[arg(long, value_name = "NAME[:PORT]")]
    upstream: Vec<RequestedUpstream>,
    /// Path or URL of an HTTP health check; default: a TCP check of the port
    #[arg(long, value_name = "PATH")]
    check: Option<String>,
    /// ID of the instance; default: NAME-PORT
    #[arg(long)]
    id: Option<String>,
    /// Tag of the instance; may be repeated
    #[arg(long)]
    tag: Vec<String>,
    /// Metadata key=value; may be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    meta: Vec<String>,
    /// Time for callers to switch to other instances before the program is stopped
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = weft_proto::duration::parse)]
    drain: Duration,
    /// Maximum time to wait for open requests and TCP connections after -drain
    #[arg(long, value_name = "DURATION", default_value = "20s", value_parser = weft_proto::duration::parse)]
    drain_timeout: Duration,
    /// Time between SIGTERM and SIGKILL for child processes that remain after the program has exited
    #[arg(long, value_name = "DURATION", default_value = "20s", value_parser = weft_proto::duration::parse)]
    kill_timeout: Duration,
    /// Maximum time to wait for the agent and the proxy at startup
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = weft_proto::duration::parse)]
    timeout: Duration,
    #[command(flatten)]
    client: ClientArgs,
    /// The program and its arguments
    #[arg(required = true, last = true, value_name = "PROGRAM")]
    program: Vec<String>,
}

pub fn run(args: RunArgs) -> CliResult {
    super::with_client(&args.client, |client| supervise(client, &args))
}

async fn supervise(client: AgentHttpClient, args: &RunArgs) -> CliResult {
    let mut signals = program::listen_for_signals();
    let name = ServiceName::parse_in(client.namespace(), &args.service);
    let client = client.in_namespace(name.namespace());
    let upstreams = upstream::assign_ports(&client, &args.upstream, args.port).await?;
    // Fail early if the port is in use. An existing registration may belong to the program on that port and must not be
    // replaced.
    if let Some(port) = args.port.filter(|port| listeners::is_in_use(*port)) {
        let message = format!("another program is listening on 127.0.0.1:{port}");
        return Err(
            CliFailure::new(CliExit::Conflict, message).hint("stop it, or use another -port")
        );
    }
    let service = ServiceRegistration::new(client, args, &upstreams)?;
    let mut progress = "the agent does not respond".to_owned();
    let started = tokio::select! {
        started = tokio::time::timeout(args.timeout, service.start(&mut progress)) => started,
        signal = signals.stop_requested() => Ok(Err(CliFailure::new(CliExit::Negative, format!("stopped by {signal} before the program started")))),
    };
    let late = |_| {
        CliFailure::new(
            CliExit::Timeout,
            format!("the program was not started: {progress}"),
        )
        .hint("run weft proxy status and weft check to find the cause")
    };
    let ended = match started.map_err(late).flatten() {
        Ok(()) => run_program(&service, args, &upstreams, &mut signals).await,
        Err(failure) => Err(failure),
    };
    // Deregistration also fails if the registration was rejected, so warn only if the program ran.
    if service.finish().await.is_err() && ended.is_ok() {
        note!(
            "warning: cannot deregister {}; the agent removes it after its check has failed for a minute",
            service.id
        );
    }
    match ended? {
        0 => Ok(()),
        code => Err(CliFailure::exit_with(code)),
    }
}

/// Runs the program and returns its exit code after all of its processes have exited.
async fn run_program(
    service: &ServiceRegistration<'_>,
    args: &RunArgs,
    upstreams: &[LocalUpstream],
    signals: &mut ForwardedSignals,
) -> Result<u8, CliFailure> {
    let has_listened = Cell::new(false);
    let mut reporter = MeshStatusReporter::new(service, &has_listened);
    // Report once before starting, because a short job could fail on a misspelled upstream before the first periodic
    // report.
    reporter.report().await;
    let mut program = RunningProgram::start(args, upstreams, &has_listened)?;
    let event = tokio::select! {
        event = program.next_event(signals) => event,
        never = reporter.watch() => match never {},
    };
    let stopping = async {
        match event {
            ProgramEvent::StopRequested(signal) => {
                tokio::select! {
                    () = service.drain() => {}
                    _ = program.next_event(signals) => {}
                }
                program.stop(signal, signals).await;
            }
            ProgramEvent::Exited if program.has_processes() => {
                service.stop_traffic().await;
            }
            ProgramEvent::Exited => {}
        }
        program.stop_remaining(signals).await
    };
    let code = tokio::select! {
        code = stopping => code,
        never = service.keep_alive() => match never {},
    };
    let has_finished = code == 0 && event == ProgramEvent::Exited;
    if let Some(port) = args
        .port
        .filter(|port| has_finished && listeners::is_listening(*port))
    {
        let message = format!(
            "{} has exited, and port {port} belongs to a background process that weft run cannot supervise",
            args.program[0]
        );
        return Err(CliFailure::new(CliExit::Negative, message)
            .hint("run the server itself, or register it with weft services register"));
    }
    Ok(code)
}
