//! `weft tls ca status`, `signer`, `replace` and `retire`: manage the CA of a running cluster. These commands are a
//! weft extension.

use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use http::Method;
use serde::Serialize;
use serde_json::json;
use weft_api::mesh::ca::ClusterCaResponse;
use weft_identity::{cluster_ca, pki};
use weft_proto::clock::{Clock, SystemClock};

use super::client::{AgentHttpClient, ClientArgs, decode};
use super::failure::{CliExit, CliFailure, CliResult};
use super::migrate::IGNORE_CONSUL;
use super::output::{self, OutputFormat, note, row};

const PATH: &str = "/v1/operator/tls/ca";
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of machine names to list in a message.
const NAMES_SHOWN_MAX: usize = 10;

#[derive(clap::Subcommand)]
pub(crate) enum ClusterCaSubcommand {
    /// Show the CA of a running cluster, and the machines that do not use it yet
    #[command(after_help = "Examples:\n  weft tls ca status\n  weft tls ca status -o json")]
    Status(ClientArgs),
    /// Enable the servers to renew their certificates; the private key of the cluster's CA stays on this machine
    #[command(
        after_help = "Examples:\n  weft tls ca signer\n  weft tls ca signer -ca=out/consul-agent-ca.pem -key=out/consul-agent-ca-key.pem"
    )]
    Signer(CaFileArgs),
    /// Migrate a running cluster to a new CA; the CA's private key stays on this machine
    #[command(
        after_help = "Examples:\n  weft tls ca create && weft tls ca replace\n  weft tls ca replace -timeout=30m"
    )]
    Replace(ReplaceCaArgs),
    /// Stop trusting the replaced CA; all certificates that it has signed are then rejected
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
    /// Maximum time to wait for the machines to switch to the new CA
    #[arg(long, default_value = "5m", value_name = "DURATION", value_parser = weft_proto::duration::parse)]
    timeout: Duration,
    /// After the timeout, continue and lock out the remaining machines; also abandons an unfinished replacement
    #[arg(long)]
    force: bool,
    /// Continue after weft migrate import without a bridge; hosts that still run Consul cannot be migrated afterwards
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
    /// Continue after weft migrate import without a bridge; hosts that still run Consul cannot be migrated afterwards
    #[arg(long)]
    ignore_consul: bool,
    #[command(flatten)]
    client: ClientArgs,
}

/// The body of `PUT /v1/operator/tls/ca`.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ClusterSignerBody {
    root_cert: String,
    signer_cert: String,
    private_key: String,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    replace: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    force: bool,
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
    let status: ClusterCaResponse = decode(&status)?;
    output::table(&root_rows(&status))?;
    output::line(next_step(&status))
}

fn root_rows(status: &ClusterCaResponse) -> Vec<Vec<String>> {
    let mut rows = vec![row(["ID", "State", "Expires", "Name"])];
    for (position, root) in status.roots.iter().enumerate() {
        let state = if position == 0 { "current" } else { "replaced" };
        rows.push(row([&root.id, state, &root.not_after, &root.name]));
    }
    rows
}

fn next_step(status: &ClusterCaResponse) -> String {
    let is_replacing = status.roots.len() > 1;
    let text = match (is_replacing, status.has_signer, awaited(status)) {
        (true, _, Some(awaited)) => return format!("The replacement waits for {awaited}."),
        (true, true, None) => "All machines use the current CA. Next: weft tls ca retire",
        (true, false, None) => "All machines trust the current CA. Next: weft tls ca replace",
        (false, true, _) => "The servers renew their certificates.",
        (false, false, _) => {
            "The servers cannot renew their certificates. Next: weft tls ca signer"
        }
    };
    text.to_owned()
}

async fn set_signer(client: AgentHttpClient, files: &CaFileArgs) -> CliResult {
    let status = client
        .put(PATH, &[], json!(signer_request(files)?).to_string())
        .await?
        .json()?;
    if !decode::<ClusterCaResponse>(&status)?.has_signer {
        return Err(negative("the migration to this CA is not complete")
            .hint("continue the migration with weft tls ca replace"));
    }
    output::print_result(
        client.format(),
        "The servers now renew their certificates.",
        status,
    )
}

async fn replace(client: AgentHttpClient, args: &ReplaceCaArgs) -> CliResult {
    let mut request = signer_request(&args.files)?;
    request.replace = true;
    let clock = SystemClock::new();
    let ours: String = cluster_ca::certificates([&request.root_cert])
        .iter()
        .take(1)
        .map(cluster_ca::short_id)
        .collect();
    let ClusterCaResponse { roots, .. } = client.get_as(PATH, &[]).await?;
    if let [current, _, ..] = roots.as_slice()
        && current.id != ours
        && !args.force
    {
        let text = format!(
            "the cluster is moving to the CA {}, and {} is the CA {ours}",
            current.id,
            args.files.ca.display()
        );
        return Err(negative(text).hint(
            "run this command in the directory of the new CA, or use -force to migrate to this CA \
             instead",
        ));
    }
    let mut shown = String::new();
    let mut deadline = args.timeout;
    let query = Vec::from_iter(args.ignore_consul.then_some(IGNORE_CONSUL));
    // Print the reminder right after the first request, because the agents receive new certificates even if the command
    // fails later.
    let mut reminder = Some(reminder(&args.files));
    loop {
        let status = client
            .put(PATH, &query, json!(request).to_string())
            .await?
            .json()?;
        if let Some(reminder) = reminder.take() {
            weft_config::stderr::note!("{reminder}");
        }
        let mut progress: ClusterCaResponse = decode(&status)?;
        if progress.has_signer && args.force {
            progress
                .not_renewed
                .retain(|node| !progress.not_trusting.contains(node));
        }
        let Some(awaited) = awaited(&progress) else {
            let text = if progress.not_trusting.is_empty() {
                "All machines have certificates of the new CA. Next: weft tls ca retire".to_owned()
            } else {
                format!(
                    "The cluster uses the new CA without {}. Next: weft tls ca retire -force",
                    names(&progress.not_trusting)
                )
            };
            return output::print_result(client.format(), text, status);
        };
        if clock.monotonic() >= deadline {
            if !args.force || progress.has_signer {
                let hint = "start and upgrade these machines, install new certificate files on machines that did not join with a token, or remove lost machines with weft force-leave -prune; then run this command again";
                return Err(negative(format!(
                    "still waiting for {awaited}; the cluster works with both CAs"
                ))
                .hint(hint));
            }
            request.force = true;
            deadline += args.timeout;
        } else if shown != awaited {
            note!("Waiting for {awaited}");
            shown = awaited;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns a reminder to install the new CA in external clients that verify agent certificates, which weft cannot
/// update.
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

fn signer_request(files: &CaFileArgs) -> Result<ClusterSignerBody, CliFailure> {
    let named = (files.ca.as_path(), files.key.as_path());
    let ca = pki::read_pair(&files.ca, &files.key).map_err(|cause| {
        negative(cause).hint(
            "run this command in the directory that contains the files of the CA, or specify the \
             files with -ca and -key",
        )
    })?;
    let signer = cluster_ca::create_server_signer(&ca, named, SystemClock::new().wall())
        .map_err(negative)?;
    // Extract only the certificates, because the file may also contain the CA's private key.
    let root = pki::certificates_pem(&cluster_ca::certificates([&ca.certificate]));
    Ok(ClusterSignerBody {
        root_cert: root,
        private_key: signer.key.reveal().to_owned(),
        signer_cert: signer.certificate,
        replace: false,
        force: false,
    })
}

/// Describes the nodes that have not completed the current step of a replacement.
fn awaited(status: &ClusterCaResponse) -> Option<String> {
    let (nodes, step) = if status.has_signer {
        (&status.not_renewed, "get a certificate of the new CA")
    } else {
        (&status.not_trusting, "trust the new CA")
    };
    let explained = nodes.iter().map(|node| match status.obstacles.get(node) {
        Some(obstacle) => format!("{node} ({obstacle})"),
        None => node.clone(),
    });
    (!nodes.is_empty()).then(|| format!("{} to {step}", names(&Vec::from_iter(explained))))
}

fn names(nodes: &[String]) -> String {
    match nodes.split_at_checked(NAMES_SHOWN_MAX) {
        Some((first, rest @ [_, ..])) => format!("{} and {} more", first.join(", "), rest.len()),
        _ => nodes.join(", "),
    }
}

fn negative(cause: impl ToString) -> CliFailure {
    CliFailure::new(CliExit::Negative, cause.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ca_status_lists_nodes_blocking_replacement() {
        let response = json!({
            "Roots": [{"ID": "b2", "Name": "New", "NotAfter": "T2"}, {"ID": "a1", "Name": "Old", "NotAfter": "T1"}],
            "HasSigner": true, "NotTrusting": ["n3"], "NotRenewed": ["n1", "n2"], "Obstacles": {"n2": "failed"},
        });
        let mut status: ClusterCaResponse = decode(&response).unwrap();
        assert_eq!(
            root_rows(&status)[1..],
            [
                ["b2", "current", "T2", "New"],
                ["a1", "replaced", "T1", "Old"]
            ]
        );
        assert_eq!(
            next_step(&status),
            "The replacement waits for n1, n2 (failed) to get a certificate of the new CA."
        );
        status.has_signer = false;
        assert_eq!(
            next_step(&status),
            "The replacement waits for n3 to trust the new CA."
        );
        status.roots.pop();
        assert!(next_step(&status).ends_with("Next: weft tls ca signer"));
    }
}
