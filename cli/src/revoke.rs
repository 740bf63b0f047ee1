//! `weft revoke`, a weft extension.

use bytes::Bytes;
use http::Method;
use serde::Deserialize;
use serde_json::json;
use weft_base::ShellCommand;

use super::client::{AgentHttpClient, ClientArgs};
use super::failure::{CliExit, CliFailure, CliResult};
use super::output::{self, OutputFormat, field_text, row};

/// Lock a lost machine out of the cluster
#[derive(clap::Args)]
#[command(after_help = "Examples:\n  weft revoke vm-7\n  weft revoke -list")]
pub struct RevokeArgs {
    /// List the revoked machines instead
    #[arg(long, conflicts_with_all = ["node", "undo"])]
    list: bool,
    /// Accept the machine's certificate again; deleted tokens are not restored
    #[arg(long)]
    undo: bool,
    /// Name of the node
    #[arg(required_unless_present = "list")]
    node: Option<String>,
    #[command(flatten)]
    client: ClientArgs,
}

pub fn run(args: RevokeArgs) -> CliResult {
    match &args.node {
        Some(node) if args.undo => super::with_client(&args.client, |client| undo(client, node)),
        Some(node) => {
            let names_datacenter = args.client.datacenter.is_some();
            super::with_client(&args.client, |client| {
                revoke(client, node, names_datacenter)
            })
        }
        None => super::with_client(&args.client, list),
    }
}

fn path(node: &str) -> Result<String, CliFailure> {
    Ok(format!(
        "/v1/operator/revoked/{}",
        super::require_path_segment(node)?
    ))
}

/// The response to a revocation. Servers of earlier versions send only the tokens and the services.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct RevocationResult {
    #[serde(default)]
    datacenter: String,
    known: Option<bool>,
    deleted_tokens: Vec<String>,
    cut_off_services: Vec<String>,
    #[serde(default)]
    cut_off_remote_services: Vec<RemoteService>,
    remaining: Option<Vec<String>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct RemoteService {
    datacenter: String,
    service: String,
}

impl RevocationResult {
    fn lines(&self, node: &str) -> Vec<String> {
        let mut lines = Vec::new();
        if self.known == Some(false) {
            lines.push(format!(
                "The datacenter {} has no record of {node}. Its servers now refuse certificates for that name; no token was deleted.",
                self.datacenter
            ));
            lines.push(format!(
                "If the name is misspelled, run `{}`, and look it up with `weft members`.",
                ShellCommand::new("weft revoke -undo").arg(node)
            ));
        } else {
            lines.push(format!(
                "Revoked {node}: the servers refuse its certificate and do not renew it."
            ));
            lines.push(format!(
                "Deleted agent tokens: {}",
                self.deleted_tokens.len()
            ));
        }
        if !self.cut_off_services.is_empty() {
            lines.push(format!(
                "Leaf certificates cut off: {}",
                self.cut_off_services.join(", ")
            ));
        }
        let remote = &self.cut_off_remote_services;
        for services in remote.chunk_by(|a, b| a.datacenter == b.datacenter) {
            let names = Vec::from_iter(services.iter().map(|one| one.service.as_str()));
            lines.push(format!(
                "Leaf certificates of {} cut off: {}",
                services[0].datacenter,
                names.join(", ")
            ));
        }
        lines.push("What remains to be done:".to_owned());
        match &self.remaining {
            Some(steps) => lines.extend(steps.iter().map(|step| format!("  - {step}"))),
            None => lines.push(
                "  - Replace the gossip key (`weft keyring`) and the tokens of its services (`weft acl token delete`).".to_owned(),
            ),
        }
        lines
    }
}

async fn revoke(client: AgentHttpClient, node: &str, names_datacenter: bool) -> CliResult {
    let answer = client.put(&path(node)?, &[], "").await?.json()?;
    let result = RevocationResult::deserialize(&answer).map_err(|cause| {
        CliFailure::new(
            CliExit::Negative,
            format!("cannot read the agent's response: {cause}"),
        )
    })?;
    if client.format() == OutputFormat::Json {
        output::json(&answer)?;
    } else {
        result.lines(node).into_iter().try_for_each(output::line)?;
    }
    if result.known == Some(false)
        && !names_datacenter
        && let Some(other) = other_datacenter_with(&client, node, &result.datacenter).await
    {
        let text =
            format!("{node} is a machine of the datacenter {other}, and is not locked out there");
        return Err(CliFailure::new(CliExit::NotFound, text).hint(format!(
            "if you meant that machine, run `{}`",
            ShellCommand::new("weft revoke")
                .flag("datacenter", other)
                .arg(node)
        )));
    }
    Ok(())
}

/// A datacenter other than `own` that knows the machine. Those that do not respond are skipped: the output has already
/// stated that only `own` has revoked the name.
async fn other_datacenter_with(client: &AgentHttpClient, node: &str, own: &str) -> Option<String> {
    let names = client.get("/v1/catalog/datacenters", &[]).await.ok()?;
    let node = super::require_path_segment(node).ok()?;
    for datacenter in Vec::<String>::deserialize(names).ok()? {
        if datacenter == own {
            continue;
        }
        // A machine that has left is not in the catalog, but still has its token for some minutes.
        for path in ["/v1/catalog/node", "/v1/operator/machine-services"] {
            let found = client
                .get(&format!("{path}/{node}"), &[("dc", &datacenter)])
                .await;
            if found.is_ok_and(|found| !found.is_null()) {
                return Some(datacenter);
            }
        }
    }
    None
}

async fn undo(client: AgentHttpClient, node: &str) -> CliResult {
    let answer = client
        .send(Method::DELETE, &path(node)?, &[], Bytes::new())
        .await?;
    if !answer.status.is_success() {
        return Err(answer.failure_of_status());
    }
    output::print_result(
        client.format(),
        format!(
            "{node} is no longer revoked: the certificates of all earlier machines with this name are accepted again, unless a machine of a group has taken over the name. Deleted tokens are not restored, so the machine needs a new join token."
        ),
        json!({"node": node, "done": "admitted"}),
    )
}

async fn list(client: AgentHttpClient) -> CliResult {
    let answer = client.get("/v1/operator/revoked", &[]).await?;
    if client.format() == OutputFormat::Json {
        return output::json(&answer);
    }
    let mut rows = vec![row(["Node", "Revoked", "Name in use again"])];
    for node in answer.as_array().into_iter().flatten() {
        let has_successor = if node["HasSuccessor"] == true {
            "yes"
        } else {
            "no"
        };
        rows.push(vec![
            field_text(node, "Node"),
            field_text(node, "RevokedAt"),
            has_successor.to_owned(),
        ]);
    }
    output::table(&rows)
}
