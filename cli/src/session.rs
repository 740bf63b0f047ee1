//! `weft session create|list|info|renew|destroy`, a weft extension.

use bytes::Bytes;
use http::{Method, StatusCode};
use serde::Serialize;
use serde_json::json;
use weft_api::sessions::{SessionEntry, SessionServiceCheck};

use super::absent_objects::{node_spelling_hint, optional_get, print_unchanged, with_hint};
use super::client::{AgentHttpClient, ClientArgs, decode};
use super::failure::{CliExit, CliFailure, CliResult};
use super::output::{self, OutputFormat, note, row};

/// Manage sessions, which hold locks
#[derive(clap::Args)]
#[command(
    after_help = "Examples:\n  weft session create -name=backup -ttl=30s\n  weft session list"
)]
pub struct SessionArgs {
    #[command(subcommand)]
    what: SessionSubcommand,
}

#[derive(clap::Subcommand)]
enum SessionSubcommand {
    /// Create a session and print its ID
    #[command(
        after_help = "Examples:\n  weft session create -name=backup -ttl=30s\n  weft kv put -acquire -session=\"$(weft session create -ttl=30s)\" lock me"
    )]
    Create(SessionCreateArgs),
    /// Destroy a session and release its locks
    #[command(
        after_help = "Examples:\n  weft session destroy 7a1c…\n  weft session destroy -o json 7a1c…"
    )]
    Destroy(SessionIdArgs),
    /// Show the details of a session
    #[command(
        after_help = "Examples:\n  weft session info 7a1c…\n  weft session info -stale 7a1c…"
    )]
    Info(SessionIdArgs),
    /// List sessions
    #[command(after_help = "Examples:\n  weft session list\n  weft session list -node=vm-7")]
    List(SessionListArgs),
    /// Renew a session's TTL
    #[command(
        after_help = "Examples:\n  weft session renew 7a1c…\n  weft session renew -o json 7a1c…"
    )]
    Renew(SessionIdArgs),
}

#[derive(clap::Args)]
struct SessionCreateArgs {
    /// Name of the session
    #[arg(long)]
    name: Option<String>,
    /// Node of the session; default: the agent's node
    #[arg(long)]
    node: Option<String>,
    /// Time to live without renewal, 10s to 24h; default: no limit
    #[arg(long, value_name = "DURATION")]
    ttl: Option<String>,
    /// Time for which the locks of an invalidated session cannot be acquired
    #[arg(long, value_name = "DURATION")]
    lock_delay: Option<String>,
    /// Action on locked keys when the session ends: release or delete
    #[arg(long)]
    behavior: Option<String>,
    /// Node check that the session depends on; may be repeated, and replaces serfHealth
    #[arg(long, value_name = "CHECK")]
    node_check: Vec<String>,
    /// Service check that the session depends on; may be repeated
    #[arg(long, value_name = "CHECK")]
    service_check: Vec<String>,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(clap::Args)]
struct SessionIdArgs {
    /// ID of the session
    id: String,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(clap::Args)]
struct SessionListArgs {
    /// List only the sessions of this node
    #[arg(long)]
    node: Option<String>,
    #[command(flatten)]
    client: ClientArgs,
}

/// The body of `/v1/session/create`. The agent chooses a default for each omitted field.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct SessionCreateBody<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    name: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    node: Option<&'a str>,
    #[serde(rename = "TTL", skip_serializing_if = "Option::is_none")]
    ttl: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    lock_delay: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    behavior: Option<&'a str>,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    node_checks: &'a [String],
    #[serde(skip_serializing_if = "Vec::is_empty")]
    service_checks: Vec<SessionServiceCheck>,
}

pub fn run(args: SessionArgs) -> CliResult {
    match args.what {
        SessionSubcommand::Create(args) => {
            super::with_client(&args.client, |client| create(client, &args))
        }
        SessionSubcommand::Destroy(args) => {
            super::with_client(&args.client, |client| destroy(client, &args))
        }
        SessionSubcommand::Info(args) => {
            super::with_client(&args.client, |client| info(client, &args.id))
        }
        SessionSubcommand::List(args) => {
            super::with_client(&args.client, |client| list(client, &args))
        }
        SessionSubcommand::Renew(args) => {
            super::with_client(&args.client, |client| renew(client, &args.id))
        }
    }
}

async fn create(client: AgentHttpClient, args: &SessionCreateArgs) -> CliResult {
    let service_checks = args.service_check.iter().map(|id| SessionServiceCheck {
        id: id.clone(),
        namespace: None,
    });
    let body = SessionCreateBody {
        name: args.name.as_deref(),
        node: args.node.as_deref(),
        ttl: args.ttl.as_deref(),
        lock_delay: args.lock_delay.as_deref(),
        behavior: args.behavior.as_deref(),
        node_checks: &args.node_check,
        service_checks: service_checks.collect(),
    };
    let body = Bytes::from(json!(body).to_string());
    let response = client
        .send(Method::PUT, "/v1/session/create", &[], body)
        .await?;
    if !response.status.is_success() {
        let hint = match &args.node {
            Some(node) => node_spelling_hint(&client, node).await,
            None => None,
        };
        return Err(with_hint(response.failure_of_status(), hint));
    }
    match client.format() {
        OutputFormat::Json => output::json(&response.json()?),
        OutputFormat::Table => output::line(response.decode::<SessionEntry>()?.id),
    }
}

async fn destroy(client: AgentHttpClient, args: &SessionIdArgs) -> CliResult {
    let id = super::require_path_segment(&args.id)?;
    // Skip the existence check with `-stale`, because a stale read could miss a session that was just created.
    let is_missing = !args.client.stale && is_session_missing(&client, id).await;
    let response = client
        .put(&format!("/v1/session/destroy/{id}"), &[], "")
        .await?;
    let result = response.json()?;
    if is_missing {
        let sentence = format!("Session {id} does not exist; nothing was deleted.");
        return print_unchanged(client.format(), &sentence, None, &result);
    }
    output::print_result(client.format(), format!("Destroyed session: {id}"), result)
}

async fn is_session_missing(client: &AgentHttpClient, id: &str) -> bool {
    let path = format!("/v1/session/info/{id}");
    let sessions: Option<Vec<SessionEntry>> = optional_get(client, &path, &[]).await;
    sessions.is_some_and(|sessions| sessions.is_empty())
}

fn missing(id: &str) -> CliFailure {
    CliFailure::new(
        CliExit::NotFound,
        format!("No session exists with id: {id}"),
    )
}

async fn info(client: AgentHttpClient, id: &str) -> CliResult {
    let answer = client
        .get(
            &format!("/v1/session/info/{}", super::require_path_segment(id)?),
            &[],
        )
        .await?;
    let Some(session) = answer.get(0) else {
        return Err(missing(id));
    };
    if client.format() == OutputFormat::Json {
        output::json(session)
    } else {
        output::lines(details(&decode(session)?))
    }
}

async fn renew(client: AgentHttpClient, id: &str) -> CliResult {
    let path = format!("/v1/session/renew/{}", super::require_path_segment(id)?);
    let answer = client.send(Method::PUT, &path, &[], Bytes::new()).await?;
    match answer.status {
        StatusCode::NOT_FOUND => Err(missing(id)),
        status if !status.is_success() => Err(answer.failure_of_status()),
        _ if client.format() == OutputFormat::Json => output::json(&answer.json()?[0]),
        _ => output::line(format!(
            "Renewed session: {id}, TTL {}",
            decode::<SessionEntry>(&answer.json()?[0])?.ttl
        )),
    }
}

async fn list(client: AgentHttpClient, args: &SessionListArgs) -> CliResult {
    let path = args.node.as_ref().map_or_else(
        || "/v1/session/list".to_owned(),
        |node| format!("/v1/session/node/{node}"),
    );
    let answer = client.get(&path, &[]).await?;
    if client.format() == OutputFormat::Json {
        return output::json(&answer);
    }
    let sessions: Vec<SessionEntry> = decode(&answer)?;
    output::table(&rows(&sessions, output::is_wide()))?;
    if sessions.is_empty()
        && let Some(node) = &args.node
        && let Some(hint) = node_spelling_hint(&client, node).await
    {
        note!("warning: no node {node} in the catalog; {hint}");
    }
    Ok(())
}

fn rows(sessions: &[SessionEntry], is_wide: bool) -> Vec<Vec<String>> {
    let mut header = row(["ID", "Name", "Node", "TTL", "Behavior", "LockDelay"]);
    if is_wide {
        header.extend(row(["NodeChecks", "ServiceChecks"]));
    }
    let mut rows = vec![header];
    for session in sessions {
        let mut cells = row([
            &session.id,
            dash_if_empty(&session.name),
            &session.node,
            dash_if_empty(&session.ttl),
            &session.behavior,
            &lock_delay(session),
        ]);
        if is_wide {
            let node_checks = session.node_checks.as_deref().unwrap_or_default().join(",");
            let service_checks = session.service_checks.iter().flatten();
            let service_checks =
                Vec::from_iter(service_checks.map(|check| check.id.as_str())).join(",");
            cells.extend(row([
                dash_if_empty(&node_checks),
                dash_if_empty(&service_checks),
            ]));
        }
        rows.push(cells);
    }
    rows
}

fn details(session: &SessionEntry) -> Vec<String> {
    let fields = [
        ("ID", session.id.clone()),
        ("Name", session.name.clone()),
        ("Node", session.node.clone()),
        ("TTL", session.ttl.clone()),
        ("Behavior", session.behavior.clone()),
        ("NodeChecks", json_text(session.node_checks.as_ref())),
        ("ServiceChecks", json_text(session.service_checks.as_ref())),
        ("CreateIndex", session.create_index.to_string()),
        ("ModifyIndex", session.modify_index.to_string()),
        ("LockDelay", lock_delay(session)),
    ];
    fields
        .iter()
        .map(|(label, value)| format!("{label:<16} {}", dash_if_empty(value)))
        .collect()
}

fn json_text(list: Option<&impl Serialize>) -> String {
    list.map(|list| json!(list).to_string()).unwrap_or_default()
}

fn lock_delay(session: &SessionEntry) -> String {
    let nanos = u64::try_from(session.lock_delay_nanos).unwrap_or_default();
    weft_proto::duration::format(std::time::Duration::from_nanos(nanos))
}

fn dash_if_empty(text: &str) -> &str {
    if text.is_empty() { "-" } else { text }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn session() -> SessionEntry {
        let response = json!({"ID": "7a1c", "Name": "", "Node": "n1", "LockDelay": 15_000_000_000_u64,
            "Behavior": "release", "TTL": "30s", "NodeChecks": ["serfHealth"],
            "ServiceChecks": [{"ID": "web"}], "CreateIndex": 8, "ModifyIndex": 9});
        decode(&response).unwrap()
    }

    #[test]
    fn wide_table_includes_check_columns() {
        let line = |is_wide| rows(&[session()], is_wide)[1].join(" ");
        assert_eq!(line(false), "7a1c - n1 30s release 15s");
        assert_eq!(line(true), "7a1c - n1 30s release 15s serfHealth web");
    }

    #[test]
    fn session_details_format_checks_as_json() {
        let expected = [
            "ID               7a1c",
            "Name             -",
            "Node             n1",
            "TTL              30s",
            "Behavior         release",
            r#"NodeChecks       ["serfHealth"]"#,
            r#"ServiceChecks    [{"ID":"web"}]"#,
            "CreateIndex      8",
            "ModifyIndex      9",
            "LockDelay        15s",
        ];
        assert_eq!(details(&session()), expected);
    }
}
