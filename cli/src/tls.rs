//! `weft tls ca create` and `weft tls cert create`.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use serde_json::json;
use weft_identity::pki::{self, CaRequest, CertKind, CertRequest};
use weft_proto::clock::{Clock, SystemClock};

use super::failure::{CliExit, CliFailure, CliResult};
use super::output::{self, FormatArgs, OutputFormat, note};

/// Create CAs and certificates for RPC and HTTPS
#[derive(clap::Args)]
#[command(after_help = "Examples:\n  weft tls ca create\n  weft tls cert create -server -dc=dc1")]
pub struct TlsArgs {
    #[command(subcommand)]
    what: TlsSubcommand,
}

#[derive(clap::Subcommand)]
enum TlsSubcommand {
    /// Manage CAs
    #[command(
        subcommand,
        after_help = "Examples:\n  weft tls ca create\n  weft tls ca create -domain=example.org -days=3650"
    )]
    Ca(TlsCaSubcommand),
    /// Manage certificates
    #[command(
        subcommand,
        after_help = "Examples:\n  weft tls cert create -server\n  weft tls cert create -cli"
    )]
    Cert(TlsCertSubcommand),
}

#[derive(clap::Subcommand)]
enum TlsCaSubcommand {
    /// Create a CA
    #[command(
        after_help = "Examples:\n  weft tls ca create\n  weft tls ca create -name-constraint -additional-name-constraint=example.org"
    )]
    Create(TlsCaArgs),
    #[command(flatten)]
    Cluster(Box<super::tls_ca::ClusterCaSubcommand>),
}

#[derive(clap::Args)]
struct TlsCaArgs {
    /// Additional DNS name for which the CA may sign certificates; may be repeated
    #[arg(long, value_name = "NAME")]
    additional_name_constraint: Vec<String>,
    /// Common name of the CA
    #[arg(long, value_name = "NAME")]
    common_name: Option<String>,
    /// Validity in days
    #[arg(long, default_value_t = 1825)]
    days: u32,
    /// DNS domain of the cluster
    #[arg(long, default_value = "consul")]
    domain: String,
    /// Restrict the CA to names below the domain
    #[arg(long)]
    name_constraint: bool,
    #[command(flatten)]
    format: FormatArgs,
}

#[derive(clap::Subcommand)]
enum TlsCertSubcommand {
    /// Create a certificate, signed by a CA in the current directory
    #[command(
        after_help = "Examples:\n  weft tls cert create -server -dc=dc1 -additional-ipaddress=10.0.0.11\n  weft tls cert create -cli"
    )]
    Create(TlsCertArgs),
}

#[derive(clap::Args)]
struct TlsCertArgs {
    /// Additional DNS name; may be repeated
    #[arg(long, value_name = "NAME")]
    additional_dnsname: Vec<String>,
    /// Additional IP address; may be repeated
    #[arg(long, value_name = "ADDRESS")]
    additional_ipaddress: Vec<IpAddr>,
    /// Certificate file of the CA; #DOMAIN# is replaced by the domain
    #[arg(long, default_value = "#DOMAIN#-agent-ca.pem", value_name = "FILE")]
    ca: String,
    /// Key file of the CA
    #[arg(long, default_value = "#DOMAIN#-agent-ca-key.pem", value_name = "FILE")]
    key: String,
    /// Create a certificate for the CLI
    #[arg(long, group = "kind")]
    cli: bool,
    /// Create a certificate for a client agent
    #[arg(long, group = "kind")]
    client: bool,
    /// Create a certificate for a server
    #[arg(long, group = "kind")]
    server: bool,
    /// Validity in days
    #[arg(long, default_value_t = 365)]
    days: u32,
    /// Name of the datacenter
    #[arg(long, default_value = "dc1")]
    dc: String,
    /// DNS domain of the cluster
    #[arg(long, default_value = "consul")]
    domain: String,
    /// Name of the server's node
    #[arg(long)]
    node: Option<String>,
    #[command(flatten)]
    format: FormatArgs,
}

pub fn run(args: TlsArgs) -> CliResult {
    match args.what {
        TlsSubcommand::Ca(TlsCaSubcommand::Cluster(command)) => super::tls_ca::run(&command),
        TlsSubcommand::Ca(TlsCaSubcommand::Create(args)) => create_ca(args),
        TlsSubcommand::Cert(TlsCertSubcommand::Create(args)) => create_cert(args),
    }
}

fn refused(error: pki::PkiError) -> CliFailure {
    CliFailure::new(CliExit::Negative, format!("==> {error}"))
}

fn print_saved(format: FormatArgs, certificate: &Path, key: &Path) -> CliResult {
    if format.output == OutputFormat::Json {
        return output::json(&json!({"certificate": certificate, "key": key}));
    }
    output::line(format!("==> Saved {}", certificate.display()))?;
    output::line(format!("==> Saved {}", key.display()))
}

fn create_ca(args: TlsCaArgs) -> CliResult {
    let request = CaRequest {
        days: args.days,
        common_name: args.common_name,
        name_constraint: args.name_constraint,
        additional_name_constraints: args.additional_name_constraint,
        ..CaRequest::new(&args.domain)
    };
    let written = pki::write_ca(Path::new(""), &request, SystemClock::new().wall());
    let (certificate, key) = written.map_err(refused)?;
    print_saved(args.format, &certificate, &key)
}

fn create_cert(args: TlsCertArgs) -> CliResult {
    let kind = match (args.server, args.client, args.cli) {
        (true, false, false) => CertKind::Server,
        (false, true, false) => CertKind::Client,
        (false, false, true) => CertKind::Cli,
        _ => {
            return Err(CliFailure::usage(
                "==> Please provide either -server, -client, or -cli",
            ));
        }
    };
    if args.node.is_some() && kind != CertKind::Server {
        return Err(CliFailure::usage("==> -node requires -server"));
    }
    let request = CertRequest {
        node: args.node,
        dns_names: args.additional_dnsname,
        addresses: args.additional_ipaddress,
        days: args.days,
        ..CertRequest::new(kind, &args.dc, &args.domain)
    };
    let path = |text: &str| PathBuf::from(text.replace("#DOMAIN#", args.domain.trim_matches('.')));
    let ca = path(&args.ca);
    let key = path(&args.key);
    if kind == CertKind::Server {
        note!(
            "==> WARNING: a server certificate allows its owner to act as a server and read everything; protect it like the CA key"
        );
    }
    note!("==> Using {} and {}", ca.display(), key.display());
    let now = SystemClock::new().wall();
    let written = pki::write_cert(Path::new(""), &request, (&ca, &key), now);
    let (certificate, key) = written.map_err(refused)?;
    print_saved(args.format, &certificate, &key)
}
