//! `weft connect`: service mesh commands, named as in Consul.

mod agent_feed;
mod envoy;
mod envoy_bootstrap;
mod envoy_settings;
mod flags;
mod gateway;
mod proxy;
mod proxy_claim;
mod register;

use weft_cli::ca::{self, ConnectCaArgs};
use weft_cli::expose::{self, ExposeArgs};
use weft_cli::failure::CliResult;
use weft_cli::redirect::{self, RedirectArgs};

/// Manage the service mesh
#[derive(clap::Args)]
#[command(
    after_help = "Examples:\n  weft connect ca get-config\n  weft connect proxy -sidecar-for web"
)]
pub(crate) struct ConnectArgs {
    #[command(subcommand)]
    what: ConnectSubcommand,
}

#[derive(clap::Subcommand)]
enum ConnectSubcommand {
    /// Manage the settings of the mesh's CA
    #[command(
        after_help = "Examples:\n  weft connect ca get-config\n  weft connect ca set-config -config-file=ca.json"
    )]
    Ca(ConnectCaArgs),
    Envoy(Box<gateway::ConnectEnvoyArgs>),
    Expose(ExposeArgs),
    Proxy(proxy::ConnectProxyArgs),
    RedirectTraffic(Box<RedirectArgs>),
}

pub(crate) fn run(args: ConnectArgs) -> CliResult {
    match args.what {
        ConnectSubcommand::Ca(args) => ca::run_connect(args),
        ConnectSubcommand::Envoy(args) => gateway::run(*args),
        ConnectSubcommand::Expose(args) => expose::run(args),
        ConnectSubcommand::Proxy(args) => proxy::run(args),
        ConnectSubcommand::RedirectTraffic(args) => redirect::run(*args),
    }
}
