//! `weft capture`.

use std::path::PathBuf;
use std::time::Duration;

use weft_base::platform::{self, PlatformFeature, ServiceNotification, Signal, SignalListener};
use weft_capture::helper::{self, HelperConfig};
use weft_cli::failure::{CliExit, CliFailure, CliResult, require_feature};
use weft_config::stderr::note;

/// Run the helper that redirects the traffic of containers to the mesh
///
/// The helper opens the proxy's sockets in containers, and writes their packet filter rules. It requires nft, the host's network, and the
/// capabilities SYS_ADMIN, NET_ADMIN and NET_RAW. An agent that meets these requirements starts the helper automatically. The helper
/// exits when its socket is removed, and leaves the rules in place.
#[derive(clap::Args)]
#[command(after_help = "Examples:\n  weft capture\n  weft capture -data-dir /var/lib/weft-capture")]
pub(crate) struct CaptureArgs {
    /// Socket for the agent and the proxy; only the helper's user and root can connect
    #[arg(long, value_name = "PATH", default_value = weft_capture::HELPER_SOCKET)]
    socket: PathBuf,
    /// Directory with the network namespaces that the helper may enter; may be repeated
    #[arg(long, value_name = "PATH", default_values = ["/run/docker/netns", "/run/netns"])]
    namespaces: Vec<PathBuf>,
    /// Directory for the list of mesh networks, so that their containers are protected right after a reboot
    #[arg(long, value_name = "PATH")]
    data_dir: Option<PathBuf>,
    /// Serve the pods of a Kubernetes node, replacing a running helper
    #[arg(long)]
    pods: bool,
    /// Remove all of weft's rules from the host, its containers and its pods, and exit. Stop the agent first
    #[arg(long)]
    release: bool,
}

pub(crate) fn run(args: CaptureArgs) -> CliResult {
    require_feature("weft capture", PlatformFeature::Containers)?;
    let failed = |why: std::io::Error| {
        CliFailure::new(CliExit::Internal, format!("the helper cannot run: {why}"))
    };
    let config = HelperConfig {
        socket: args.socket.clone(),
        namespace_dirs: args.namespaces,
        data_dir: args.data_dir,
        is_for_pods: args.pods,
    };
    if args.release {
        return helper::release_all(config).map_err(failed);
    }
    helper::serve(config, |line| note!("{line}")).map_err(failed)?;
    note!("listening at {}", args.socket.display());
    // This notification is a no-op when not running under a service manager.
    let _ = platform::notify_service_manager(ServiceNotification::Ready(None));
    let waiting = async {
        // Handle SIGTERM explicitly, because PID 1 in a container ignores signals that have no handler.
        let mut terminate = SignalListener::new(Signal::TERM)?;
        while args.socket.exists()
            && tokio::time::timeout(Duration::from_secs(5), terminate.recv())
                .await
                .is_err()
        {}
        Ok(())
    };
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .and_then(|runtime| runtime.block_on(waiting))
        .map_err(failed)
}
