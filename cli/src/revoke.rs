//! `weft revoke`, a weft extension.

use bytes::Bytes;
use http::{Method, StatusCode};
use serde_json::json;
use weft_api::operator::{NodeRevocationResponse, RevokedNodeEntry};
use weft_base::ShellCommand;

use super::absent_objects::{node_spelling_hint, optional_get, spelling_hint, with_hint};
use super::client::{AgentHttpClient, ClientArgs, decode};
use super::failure::{CliExit, CliFailure, CliResult};
use super::output::{self, OutputFormat, note, row};

const REVOKED_PATH: &str = "/v1/operator/revoked";

/// Revoke the credentials of a lost or compromised machine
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
        "{REVOKED_PATH}/{}",
        super::require_path_segment(node)?
    ))
}

fn revocation_lines(result: &NodeRevocationResponse, node: &str) -> Vec<String> {
    let mut lines = Vec::new();
    if result.known == Some(false) {
        lines.push(format!(
                "The datacenter {} has no record of {node}. Its servers now refuse certificates for that name; no token was deleted.",
                result.datacenter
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
            result.deleted_tokens.len()
        ));
    }
    if !result.cut_off_services.is_empty() {
        lines.push(format!(
            "Leaf certificates cut off: {}",
            result.cut_off_services.join(", ")
        ));
    }
    let remote = &result.cut_off_remote_services;
    for services in remote.chunk_by(|a, b| a.datacenter == b.datacenter) {
        let names = Vec::from_iter(services.iter().map(|one| one.service.as_str()));
        lines.push(format!(
            "Leaf certificates of {} cut off: {}",
            services[0].datacenter,
            names.join(", ")
        ));
    }
    lines.push("What remains to be done:".to_owned());
    match &result.remaining {
        Some(steps) => lines.extend(steps.iter().map(|step| format!("  - {step}"))),
        None => lines.push(
            "  - Replace the gossip key (`weft keyring`) and the tokens of its services (`weft \
             acl token delete`)."
                .to_owned(),
        ),
    }
    lines
}

async fn revoke(client: AgentHttpClient, node: &str, names_datacenter: bool) -> CliResult {
    let answer = client.put(&path(node)?, &[], "").await?.json()?;
    let result: NodeRevocationResponse = decode(&answer)?;
    if client.format() == OutputFormat::Json {
        output::json(&answer)?;
    } else {
        output::lines(revocation_lines(&result, node))?;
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
    if result.known == Some(false)
        && let Some(hint) = node_spelling_hint(&client, node).await
    {
        note!("  hint: {hint}");
    }
    Ok(())
}

/// Returns a datacenter other than `own` in which the node is known. Unreachable datacenters are skipped, because the
/// output already states that the revocation applies only to `own`.
async fn other_datacenter_with(client: &AgentHttpClient, node: &str, own: &str) -> Option<String> {
    let names: Vec<String> = client.get_as("/v1/catalog/datacenters", &[]).await.ok()?;
    let node = super::require_path_segment(node).ok()?;
    for datacenter in names {
        if datacenter == own {
            continue;
        }
        // Check both endpoints. A machine that has left is no longer in the catalog, but its token remains valid for a
        // few minutes.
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
    if answer.status == StatusCode::NOT_FOUND {
        let revoked: Vec<RevokedNodeEntry> = optional_get(&client, REVOKED_PATH, &[])
            .await
            .unwrap_or_default();
        let hint = spelling_hint(node, revoked.iter().map(|entry| entry.node.as_str()));
        return Err(with_hint(answer.failure_of_status(), hint));
    }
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
    let answer = client.get(REVOKED_PATH, &[]).await?;
    if client.format() == OutputFormat::Json {
        return output::json(&answer);
    }
    output::table(&rows(&decode::<Vec<_>>(&answer)?))
}

fn rows(revoked: &[RevokedNodeEntry]) -> Vec<Vec<String>> {
    let mut rows = vec![row(["Node", "Revoked", "Name in use again"])];
    for entry in revoked {
        let has_successor = if entry.has_successor { "yes" } else { "no" };
        rows.push(row([&entry.node, &entry.revoked_at, has_successor]));
    }
    rows
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revocation_output_lists_effects_and_remaining_steps() {
        let response = json!({"Node": "vm-7", "Datacenter": "dc1", "Known": true, "DeletedTokens": ["4e1f"],
            "CutOffServices": ["web"], "CutOffRemoteServices": [{"Datacenter": "dc2", "Service": "db"}], "Remaining": ["Replace the key."]});
        let expected = [
            "Revoked vm-7: the servers refuse its certificate and do not renew it.",
            "Deleted agent tokens: 1",
            "Leaf certificates cut off: web",
            "Leaf certificates of dc2 cut off: db",
            "What remains to be done:",
            "  - Replace the key.",
        ];
        assert_eq!(
            revocation_lines(&decode(&response).unwrap(), "vm-7"),
            expected
        );
    }

    #[test]
    fn revoked_nodes_render_as_table_rows() {
        let response = json!([{"Node": "vm-7", "RevokedAt": "T1", "HasSuccessor": true}]);
        assert_eq!(
            rows(&decode::<Vec<_>>(&response).unwrap())[1],
            ["vm-7", "T1", "yes"]
        );
    }
}
