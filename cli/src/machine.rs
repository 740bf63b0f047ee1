//! `weft machine services`, a weft extension.

use bytes::Bytes;
use http::{Method, StatusCode};
use serde::Serialize;
use serde_json::json;
use weft_api::operator::MachineServicesResponse;

use super::absent_objects::{node_spelling_hint, with_hint};
use super::client::{AgentHttpClient, ClientArgs, decode};
use super::failure::{CliExit, CliFailure, CliResult};
use super::input::closest_name;
use super::output::{self, OutputFormat, note};

/// Manage machines that have joined with a join token
#[derive(clap::Args)]
#[command(
    after_help = "Examples:\n  weft machine services web-1\n  weft machine services -add=cache web-1"
)]
pub struct MachineArgs {
    #[command(subcommand)]
    what: MachineSubcommand,
}

#[derive(clap::Subcommand)]
enum MachineSubcommand {
    /// Show or change the services and gateways that a machine may run, and the namespaces that it may read
    #[command(
        after_help = "Examples:\n  weft machine services web-1\n  weft machine services -add=cache -remove=db -add-gateway=edge web-1"
    )]
    Services(MachineServicesArgs),
}

#[derive(clap::Args)]
struct MachineServicesArgs {
    /// Allow a service; may be repeated
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    add: Vec<String>,
    /// Remove the permission for a service; may be repeated
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    remove: Vec<String>,
    /// Allow a gateway; may be repeated
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    add_gateway: Vec<String>,
    /// Remove the permission for a gateway; may be repeated
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    remove_gateway: Vec<String>,
    /// Allow discovering and calling the services of an additional namespace; may be repeated
    #[arg(long, value_name = "NAMESPACE", value_delimiter = ',')]
    add_read_namespace: Vec<String>,
    /// Remove the permission for an additional namespace; may be repeated
    #[arg(long, value_name = "NAMESPACE", value_delimiter = ',')]
    remove_read_namespace: Vec<String>,
    /// Name of the node
    node: String,
    #[command(flatten)]
    client: ClientArgs,
}

/// The body of `PUT /v1/operator/machine-services/NODE`.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct MachineServicesBody<'a> {
    add_services: &'a [String],
    remove_services: &'a [String],
    add_gateways: &'a [String],
    remove_gateways: &'a [String],
    // Servers of earlier versions reject the next two fields, even if they are empty.
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    add_read_namespaces: &'a [String],
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    remove_read_namespaces: &'a [String],
}

pub fn run(args: MachineArgs) -> CliResult {
    let MachineSubcommand::Services(args) = args.what;
    super::with_client(&args.client, |client| services(client, &args))
}

async fn services(client: AgentHttpClient, args: &MachineServicesArgs) -> CliResult {
    let path = format!(
        "/v1/operator/machine-services/{}",
        super::require_path_segment(&args.node)?
    );
    let changes = [
        &args.add,
        &args.remove,
        &args.add_gateway,
        &args.remove_gateway,
        &args.add_read_namespace,
        &args.remove_read_namespace,
    ];
    let (method, body) = if changes.iter().all(|names| names.is_empty()) {
        (Method::GET, Bytes::new())
    } else {
        let body = MachineServicesBody {
            add_services: &args.add,
            remove_services: &args.remove,
            add_gateways: &args.add_gateway,
            remove_gateways: &args.remove_gateway,
            add_read_namespaces: &args.add_read_namespace,
            remove_read_namespaces: &args.remove_read_namespace,
        };
        (Method::PUT, Bytes::from(json!(body).to_string()))
    };
    let removals = [
        &args.remove,
        &args.remove_gateway,
        &args.remove_read_namespace,
    ];
    let before = if removals.iter().all(|names| names.is_empty()) {
        None
    } else {
        // Ignore errors here. If the machine is unknown, the write below reports that.
        client.get_as(&path, &[]).await.ok()
    };
    let answer = client.send(method, &path, &[], body).await?;
    let answer = match answer.status {
        StatusCode::NOT_FOUND => {
            let failure = CliFailure::new(CliExit::NotFound, String::from_utf8_lossy(&answer.body));
            return Err(with_hint(
                failure,
                node_spelling_hint(&client, &args.node).await,
            ));
        }
        status if !status.is_success() => return Err(answer.failure_of_status()),
        _ => answer.json()?,
    };
    if let Some(before) = before {
        for warning in removals_without_effect(args, &before) {
            note!("warning: {warning}");
        }
    }
    if client.format() == OutputFormat::Json {
        return output::json(&answer);
    }
    let allowed: MachineServicesResponse = decode(&answer)?;
    let list = |names: &[String]| match names {
        [] => "(none)".to_owned(),
        _ => names.join(", "),
    };
    output::line(format!("Services: {}", list(&allowed.services)))?;
    output::line(format!("Gateways: {}", list(&allowed.gateways)))?;
    if allowed.read_namespaces.is_empty() {
        return Ok(());
    }
    output::line(format!(
        "Further namespaces: {}",
        list(&allowed.read_namespaces)
    ))
}

/// Returns a warning for each name to remove that was not assigned to the machine. This is not an error, so that
/// removals are idempotent.
fn removals_without_effect(
    args: &MachineServicesArgs,
    before: &MachineServicesResponse,
) -> Vec<String> {
    let mut warnings = Vec::new();
    for (noun, removed, allowed) in [
        ("service", &args.remove, &before.services),
        ("gateway", &args.remove_gateway, &before.gateways),
        (
            "further namespace",
            &args.remove_read_namespace,
            &before.read_namespaces,
        ),
    ] {
        let allowed: Vec<&str> = allowed.iter().map(String::as_str).collect();
        for name in removed {
            if allowed.iter().any(|known| known.eq_ignore_ascii_case(name)) {
                continue;
            }
            let closest =
                closest_name(name, &allowed).map(|known| format!("; did you mean {known:?}?"));
            warnings.push(format!(
                "{} has no {noun} {name:?} to remove{}",
                args.node,
                closest.unwrap_or_default()
            ));
        }
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removing_unassigned_name_produces_warning() {
        let names = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        let args = MachineServicesArgs {
            add: Vec::new(),
            remove: names(&["web"]),
            add_gateway: Vec::new(),
            remove_gateway: names(&["web"]),
            add_read_namespace: Vec::new(),
            remove_read_namespace: names(&["shpo"]),
            node: "n1".to_owned(),
            client: ClientArgs::default(),
        };
        let before = MachineServicesResponse {
            services: names(&["web"]),
            gateways: Vec::new(),
            read_namespaces: names(&["shop"]),
        };
        assert_eq!(
            removals_without_effect(&args, &before),
            [
                r#"n1 has no gateway "web" to remove"#,
                r#"n1 has no further namespace "shpo" to remove; did you mean "shop"?"#
            ]
        );
    }
}
