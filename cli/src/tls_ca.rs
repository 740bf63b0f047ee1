//! `weft tls ca status`, `signer`, `replace` and `retire`: the CA of a running cluster. A weft extension.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use http::Method;
use serde::Deserialize;
use serde_json::{Value, json};
use weft_identity::{cluster_ca, pki};
use weft_proto::clock::{Clock, SystemClock};

use super::client::{AgentHttpClient, ClientArgs};
use super::failure::{CliExit, CliFailure, CliResult};
use super::migrate::IGNORE_CONSUL;
use super::output::{self, OutputFormat, note, row};

const PATH: &str = "/v1/operator/tls/ca";
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of machines in a line.
const NAMED_MAX: usize = 10;

#[derive(clap::Subcommand)]
pub(crate) enum ClusterCaSubcommand {
    /// Show the CA of a running cluster, and the machines that do not use it yet
    #[command(after_help = "Examples:\n  weft tls ca status\n  weft tls ca status -o json")]
    Status(ClientArgs),
    /// Let the servers renew their certificates; the key of the cluster's CA stays on this machine
    #[command(
        after_help = "Examples:\n  weft tls ca signer\n  weft tls ca signer -ca=out/consul-agent-ca.pem -key=out/consul-agent-ca-key.pem"
    )]
    Signer(CaFileArgs),
    /// Move a running cluster to a new CA; its key stays on this machine
    #[command(
        after_help = "Examples:\n  weft tls ca create && weft tls ca replace\n  weft tls ca replace -timeout=30m"
    )]
    Replace(ReplaceCaArgs),
    /// Stop trusting the replaced CA; all its certificates are then rejected
    #[command(after_help = "Examples:\n  weft tls ca retire\n  weft tls ca retire -force")]
    Retire(RetireCaArgs),
}

#[derive(clap::Args)]
pub(crate) struct CaFileArgs {
    /// Certificate file of the CA
    #[arg(long, default_value = "consul-agent-ca.pem", value_name = "FILE")]
    ca: PathBuf,
    /// Key file of the CA
    #[arg(long, default_value = "consul-agent-ca-key.pem", value_name = "FILE")]
    key: PathBuf,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(clap::Args)]
pub(crate) struct ReplaceCaArgs {
    /// How long to wait for machines
    #[arg(long, default_value = "5m", value_name = "DURATION", value_parser = weft_proto::duration::parse)]
    timeout: Duration,
    /// After the timeout, continue and lock out the remaining machines; also abandons an unfinished replacement
    #[arg(long)]
    force: bool,
    /// Continue after weft migrate import without a bridge; hosts that still run Consul cannot move afterwards
    #[arg(long)]
    ignore_consul: bool,
    #[command(flatten)]
    files: CaFileArgs,
}

#[derive(clap::Args)]
pub(crate) struct RetireCaArgs {
    /// Continue even if machines still have certificates of the replaced CA
    #[arg(long)]
    force: bool,
    /// Continue after weft migrate import without a bridge; hosts that still run Consul cannot move afterwards
    #[arg(long)]
    ignore_consul: bool,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct CaProgress {
    has_signer: bool,
    not_trusting: Vec<String>,
    not_renewed: Vec<String>,
    /// By node name.
    obstacles: BTreeMap<String, String>,
}

pub(crate) fn run(command: &ClusterCaSubcommand) -> CliResult {
    match command {
        ClusterCaSubcommand::Status(args) => super::with_client(args, status),
        ClusterCaSubcommand::Signer(files) => {
            super::with_client(&files.client, |client| set_signer(client, files))
        }
        ClusterCaSubcommand::Replace(args) => {
            super::with_client(&args.files.client, |client| replace(client, args))
        }
        ClusterCaSubcommand::Retire(args) => {
            super::with_client(&args.client, |client| retire(client, args))
        }
    }
}

async fn status(client: AgentHttpClient) -> CliResult {
    let status = client.get(PATH, &[]).await?;
    if client.format() == OutputFormat::Json {
        return output::json(&status);
    }
    let mut rows = vec![row(["ID", "State", "Expires", "Name"])];
    for (position, root) in status["Roots"].as_array().into_iter().flatten().enumerate() {
        let [id, expires, name] =
            ["ID", "NotAfter", "Name"].map(|field| output::field_text(root, field));
        rows.push(row([
            &id,
            if position == 0 { "current" } else { "replaced" },
            &expires,
            &name,
        ]));
    }
    output::table(&rows)?;
    let (progress, is_replacing) = (CaProgress::of(&status)?, rows.len() > 2);
    output::line(
        match (is_replacing, progress.has_signer, progress.awaited()) {
            (true, _, Some(awaited)) => format!("The replacement waits for {awaited}."),
            (true, true, None) => {
                "All machines use the current CA. Next: weft tls ca retire".to_owned()
            }
            (true, false, None) => {
                "All machines trust the current CA. Next: weft tls ca replace".to_owned()
            }
            (false, true, _) => "The servers renew their certificates.".to_owned(),
            (false, false, _) => {
                "The servers cannot renew their certificates. Next: weft tls ca signer".to_owned()
            }
        },
    )
}

async fn set_signer(client: AgentHttpClient, files: &CaFileArgs) -> CliResult {
    let status = client
        .put(PATH, &[], signer_request(files)?.to_string())
        .await?
        .json()?;
    if !CaProgress::of(&status)?.has_signer {
        return Err(negative("the move to this CA is not complete")
            .hint("continue it with weft tls ca replace"));
    }
    output::print_result(
        client.format(),
        "The servers now renew their certificates.",
        status,
    )
}

async fn replace(client: AgentHttpClient, args: &ReplaceCaArgs) -> CliResult {
    let (mut request, clock) = (signer_request(&args.files)?, SystemClock::new());
    request["Replace"] = true.into();
    let ours: String = cluster_ca::certificates(request["RootCert"].as_str())
        .iter()
        .take(1)
        .map(cluster_ca::short_id)
        .collect();
    let roots = client.get(PATH, &[]).await?["Roots"].take();
    let current = output::field_text(&roots[0], "ID");
    if roots.get(1).is_some() && current != ours && !args.force {
        let text = format!(
            "the cluster is moving to the CA {current}, and {} is the CA {ours}",
            args.files.ca.display()
        );
        return Err(negative(text).hint(
            "run this in the directory of the new CA, or move to this one instead with -force",
        ));
    }
    let (mut shown, mut deadline) = (String::new(), args.timeout);
    let query = Vec::from_iter(args.ignore_consul.then_some(IGNORE_CONSUL));
    // Not at the end: the agents get their new certificates also if the command fails later.
    let mut reminder = Some(reminder(&args.files));
    loop {
        let status = client
            .put(PATH, &query, request.to_string())
            .await?
            .json()?;
        if let Some(reminder) = reminder.take() {
            weft_config::stderr::note!("{reminder}");
        }
        let mut progress = CaProgress::of(&status)?;
        if progress.has_signer && args.force {
            progress
                .not_renewed
                .retain(|node| !progress.not_trusting.contains(node));
        }
        let Some(awaited) = progress.awaited() else {
            let text = match progress.not_trusting.is_empty() {
                true => "All machines have certificates of the new CA. Next: weft tls ca retire"
                    .to_owned(),
                false => format!(
                    "The cluster uses the new CA without {}. Next: weft tls ca retire -force",
                    names(&progress.not_trusting)
                ),
            };
            return output::print_result(client.format(), text, status);
        };
        if clock.monotonic() >= deadline {
            if !args.force || progress.has_signer {
                let hint = "start and upgrade these machines, give new files to those without a join token, or remove lost ones with weft force-leave -prune; then run this command again";
                return Err(negative(format!(
                    "still waiting for {awaited}; the cluster works with both CAs"
                ))
                .hint(hint));
            }
            request["Force"] = true.into();
            deadline += args.timeout;
        } else if shown != awaited {
            note!("Waiting for {awaited}");
            shown = awaited;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Names the clients that verify the agents' certificates, and that weft cannot give the new CA.
fn reminder(files: &CaFileArgs) -> String {
    format!(
        "The agents' HTTPS and gRPC ports get certificates of the new CA. Give {} to their clients:
  API clients: add it to -ca-file or WEFT_CACERT, and to the CA files of Nomad, Vault and other programs
  Envoy: add it to -grpc-ca-file, write the bootstrap again and restart Envoy, unless that flag names the agent's envoy-ca.json
  Nomad's sidecars: add it to Nomad's grpc_ca_file, restart Nomad, and replace the allocations
A running Envoy works until it has to connect to its agent again.",
        files.ca.display()
    )
}

async fn retire(client: AgentHttpClient, args: &RetireCaArgs) -> CliResult {
    let mut query = Vec::from_iter(args.force.then_some(("force", "true")));
    query.extend(args.ignore_consul.then_some(IGNORE_CONSUL));
    let response = client
        .call(
            Method::POST,
            &format!("{PATH}/retire"),
            &query,
            Bytes::new(),
        )
        .await?;
    output::print_result(
        client.format(),
        "Only the current CA is trusted from now on, also for the certificates of HTTPS clients.",
        response.json()?,
    )
}

fn signer_request(files: &CaFileArgs) -> Result<Value, CliFailure> {
    let named = (files.ca.as_path(), files.key.as_path());
    let ca = pki::read_pair(named).map_err(|cause| {
        negative(cause)
            .hint("run this where the files of the CA are, or name them with -ca and -key")
    })?;
    let signer = cluster_ca::create_server_signer(&ca, named, SystemClock::new().wall())
        .map_err(negative)?;
    // The file may have the CA's key, too.
    let root = pki::certificates_pem(&cluster_ca::certificates([&ca.certificate]));
    Ok(
        json!({"RootCert": root, "SignerCert": signer.certificate, "PrivateKey": signer.key.reveal()}),
    )
}

impl CaProgress {
    fn of(status: &Value) -> Result<Self, CliFailure> {
        Self::deserialize(status)
            .map_err(|cause| negative(format!("unexpected response of the agent: {cause}")))
    }

    fn awaited(&self) -> Option<String> {
        let (nodes, step) = match self.has_signer {
            false => (&self.not_trusting, "trust the new CA"),
            true => (&self.not_renewed, "get a certificate of the new CA"),
        };
        let explained = nodes.iter().map(|node| {
            self.obstacles
                .get(node)
                .map_or_else(|| node.clone(), |why| format!("{node} ({why})"))
        });
        (!nodes.is_empty()).then(|| format!("{} to {step}", names(&Vec::from_iter(explained))))
    }
}

fn names(nodes: &[String]) -> String {
    match nodes.split_at_checked(NAMED_MAX) {
        Some((first, rest @ [_, ..])) => format!("{} and {} more", first.join(", "), rest.len()),
        _ => nodes.join(", "),
    }
}

fn negative(cause: impl ToString) -> CliFailure {
    CliFailure::new(CliExit::Negative, cause.to_string())
}
