//! The agent process, which starts from a configuration and runs until it receives a signal.
//!
//! This crate handles the startup and shutdown order, the data directory lock and exit codes. Component-specific
//! decisions are left to the components, which report their own startup errors.
//!
//! # Entry points
//!
//! * Server certificates: `ServerIdentity` manages the files, and `ClusterCaManager` replaces their CA (ADR 60).
//! * Other datacenters: `DatacenterLinks` finds them in the WAN pool. In a secondary datacenter, `PrimaryFollower`
//!   replicates the data that all datacenters share.
//! * Agentless sidecars: `agentless::run` starts the client role, checks, DNS and one proxy without gossip (ADR 77).
//! * Diagnostics: `ObservationReporter` sends this agent's observations to the servers.

mod activation;
mod agent;
pub mod agentless;
mod auto_encrypt;
mod auto_reload;
pub mod cloud_join;
mod config_warnings;
mod consul_data;
mod containers;
mod coordinate_reporter;
mod datacenters;
mod debug_config;
mod diagnosis;
pub mod enrolment;
mod gossip_metrics;
mod health_thread;
mod hostnames;
mod in_process_request;
mod join;
pub mod logging;
mod node;
mod offline;
mod pods;
mod ports;
mod process_control;
pub mod proxy_process;
mod reboot;
mod replication;
mod role;
mod server_identity;
mod service_manager;
mod settings;
pub mod sidecar;
mod socket_owner;
mod start_check;
mod tls;
mod trusted_stream;
mod watch;

pub use consul_data::take_over_from_consul;
pub use node::{CONSUL_VERSION, DataDirLock};
pub use offline::{lock_data_dir, rpc_tls, server_settings};
pub use start_check::check_start;
pub use weft_xds::ca_file::SECRET_NAME as ENVOY_CA_SECRET;

use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;

use weft_config::RuntimeConfig;
use weft_http::ProcessControl;
use weft_proto::clock::{Clock, SystemClock};

use activation::ActivatedSockets;
use agent::RunningAgent;
use process_control::{AgentProcess, StopRequest};
use service_manager::ServiceManager;
use weft_base::platform::{Signal, SignalListener};

/// Exit code for an invalid configuration or a failed startup check (sysexits `EX_CONFIG`).
const EXIT_CONFIG: u8 = 78;
/// Exit code for a fatal error in the server role, such as a disk failure or diverged state.
const EXIT_FATAL: u8 = 70;

/// Callback that reloads the configuration from the same sources as on startup.
pub type LoadConfig = Arc<dyn Fn() -> Result<RuntimeConfig, String> + Send + Sync>;

/// Runs the agent, blocking until it stops. `revision` is the commit that the binary was built from.
pub fn run(
    config: RuntimeConfig,
    local_registration: enrolment::LocalRegistration,
    load: LoadConfig,
    revision: &'static str,
) -> ExitCode {
    node::REVISION.get_or_init(|| revision);
    let mut config = config;
    let sockets = match ActivatedSockets::from_env() {
        Ok(sockets) => sockets,
        Err(errors) => {
            for error in errors {
                weft_config::stderr::note!("error: {error}");
            }
            return ExitCode::from(EXIT_CONFIG);
        }
    };
    sockets.replace_configured_addresses(&mut config);
    if let Err(refusal) = check_start(&config) {
        weft_config::stderr::note!("{refusal}");
        return ExitCode::from(EXIT_CONFIG);
    }
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .thread_name("weft")
        .build();
    let (runtime, health) = match runtime.and_then(|main| Ok((main, health_thread::start()?))) {
        Ok(both) => both,
        Err(cause) => {
            weft_config::stderr::note!("error: cannot start threads: {cause}");
            return ExitCode::from(EXIT_FATAL);
        }
    };
    let code = runtime.block_on(run_async(
        config,
        local_registration,
        load,
        sockets,
        health.handle(),
    ));
    // Blocking work that is no longer needed (such as a snapshot without a reader) must not delay the exit.
    for runtime in [runtime, health] {
        runtime.shutdown_timeout(std::time::Duration::from_secs(1));
    }
    code
}

async fn run_async(
    config: RuntimeConfig,
    local_registration: enrolment::LocalRegistration,
    load: LoadConfig,
    sockets: ActivatedSockets,
    health: &tokio::runtime::Handle,
) -> ExitCode {
    let clock: Arc<dyn Clock> = Arc::new(SystemClock::new());
    if let Err(cause) = logging::start(&config.log, clock.clone()) {
        weft_config::stderr::note!("error: {cause:#}");
        return ExitCode::from(EXIT_CONFIG);
    }
    log_identity(&config);
    let file_versions = auto_reload::versions(&config.watched_paths);
    config_warnings::log(&config);
    let pid_file = config.pid_file.clone();
    sockets.log_sockets();
    let manager = ServiceManager::from_env();
    let (process, mut stop_requests) = AgentProcess::new(load, manager.clone());
    // Install the handler now, because SIGHUP terminates the process by default. A reload requested during startup is
    // performed once startup completes.
    let hangup = SignalListener::new(Signal::HUP);
    let started = RunningAgent::start(
        config,
        local_registration,
        clock,
        process.clone(),
        &manager,
        sockets,
        health,
    )
    .await;
    let parts = match started {
        Ok(parts) => Arc::new(parts),
        Err(cause) => {
            tracing::error!(error = %format!("{cause:#}"), "the agent could not start");
            weft_config::stderr::note!("error: {cause:#}");
            return ExitCode::from(start_failure_exit_code(&cause));
        }
    };
    // Install these handlers before the pid file and the log announce that the agent is up. During startup, SIGINT and
    // SIGTERM terminate the process immediately.
    let (Ok(interrupt), Ok(terminate), Ok(hangup)) = (
        SignalListener::new(Signal::INT),
        SignalListener::new(Signal::TERM),
        hangup,
    ) else {
        tracing::error!("cannot listen for signals");
        return ExitCode::from(EXIT_FATAL);
    };
    let signals = AgentSignals {
        interrupt,
        terminate,
        hangup,
    };
    process.attach(parts.clone());
    if let Some(path) = &pid_file
        && let Err(cause) = std::fs::write(path, format!("{}\n", std::process::id()))
    {
        tracing::error!(file = %path.display(), error = %cause, "cannot write pid_file");
        return ExitCode::from(1);
    }
    tracing::info!("the agent is up");
    // Test runners wait for this line.
    tracing::info!("Consul agent running!");
    let notifications = tokio_util::sync::CancellationToken::new();
    let shown = parts.clone();
    let joining = parts.clone();
    let probed = parts.clone();
    manager.start_notifications(
        move || shown.summary(),
        async move { joining.joined().await },
        move || {
            let agent = probed.clone();
            async move { agent.check_api().await }
        },
        &notifications,
    );
    tokio::spawn(auto_reload::run(
        parts.clone(),
        process.clone(),
        file_versions,
    ));
    let stopping = async {
        notifications.cancel();
        manager.stopping().await;
    };
    let code = serve(&parts, &process, &mut stop_requests, signals, stopping).await;
    if let Some(path) = &pid_file {
        let _ = std::fs::remove_file(path);
    }
    code
}

/// Returns the exit code for a failed startup. The code indicates to the supervisor whether a restart may help.
fn start_failure_exit_code(cause: &anyhow::Error) -> u8 {
    use weft_gossip::GossipError;
    let copied = matches!(cause.downcast_ref(), Some(GossipError::IdTaken { .. }));
    let has_no_key = cause.is::<settings::vault_sealing::VaultSealingError>()
        || cause.is::<weft_identity::sealing::SealingKeyError>()
        || cause.is::<weft_identity::secret_file::SecretFileError>();
    if copied || has_no_key || cause.is::<weft_identity::tls::TlsError>() {
        EXIT_CONFIG
    } else {
        1
    }
}

/// Logs the version, node name and addresses in a single line, for use in incident reports.
fn log_identity(config: &RuntimeConfig) {
    let network = &config.network;
    let role = if config.server { "server" } else { "client" };
    tracing::info!(
        version = env!("CARGO_PKG_VERSION"),
        revision = node::revision(),
        consul.version = CONSUL_VERSION,
        node.name = %config.node.name,
        datacenter = %config.datacenter,
        role,
        advertise.addr = %network.advertise,
        http.addr = %joined(&network.http),
        https.addr = %joined(&network.https),
        dns.addr = %joined(&network.dns),
        rpc.addr = config.server.then(|| tracing::field::display(network.rpc)),
        gossip.addr = %network.serf_lan,
        data_dir = %config.data_dir.as_deref().unwrap_or(Path::new("")).display(),
        "weft agent starts"
    );
}

fn joined(addresses: &[impl ToString]) -> String {
    let texts: Vec<String> = addresses.iter().map(ToString::to_string).collect();
    texts.join(",")
}

/// The signals that stop or reload the agent.
struct AgentSignals {
    interrupt: SignalListener,
    terminate: SignalListener,
    hangup: SignalListener,
}

/// Waits for a signal, a stop request or a fatal error, stops the agent and returns the exit code.
async fn serve(
    parts: &Arc<RunningAgent>,
    process: &Arc<AgentProcess>,
    stop_requests: &mut tokio::sync::mpsc::Receiver<StopRequest>,
    mut signals: AgentSignals,
    notify_stopping: impl Future<Output = ()>,
) -> ExitCode {
    let leave = parts.config().leave;
    let graceful = loop {
        tokio::select! {
            _ = signals.interrupt.recv() => {
                // Ctrl-C in a terminal also stops the proxies. On SIGTERM the proxies keep running, because the service
                // manager may restart the agent.
                parts.end_proxies();
                break !leave.skip_on_interrupt;
            }
            _ = signals.terminate.recv() => break leave.on_terminate,
            _ = signals.hangup.recv() => match process.reload().await {
                Ok(()) => tracing::info!("configuration reloaded"),
                Err(why) => tracing::error!(reason = %why, "reload refused, the old configuration stays in effect"),
            },
            Some(StopRequest::Stop { left }) = stop_requests.recv() => {
                tracing::info!(left, "stopping, as requested through the API");
                parts.end_proxies();
                notify_stopping.await;
                return match parts.stop().await {
                    false => ExitCode::from(EXIT_FATAL),
                    true if left => ExitCode::SUCCESS,
                    true => ExitCode::from(1),
                };
            }
            fatal = parts.fatal() => {
                tracing::error!(reason = %fatal, "fatal error; this agent exits");
                weft_config::stderr::note!("error: {fatal}");
                notify_stopping.await;
                parts.stop().await;
                return ExitCode::from(EXIT_FATAL);
            }
        }
    };
    let stopping = async {
        notify_stopping.await;
        if graceful {
            tracing::info!("leaving the cluster");
            if let Err(why) = parts.leave().await {
                tracing::warn!(reason = %why, "leave failed; stopping anyway");
            }
        }
        parts.stop().await
    };
    tokio::select! {
        in_time = stopping => if in_time { ExitCode::SUCCESS } else { ExitCode::from(EXIT_FATAL) },
        _ = signals.interrupt.recv() => ExitCode::from(1),
        _ = signals.terminate.recv() => ExitCode::from(1),
    }
}
