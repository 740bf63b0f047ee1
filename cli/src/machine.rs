//! `weft machine services`, a weft extension.

use bytes::Bytes;
use http::{Method, StatusCode};
use serde::Deserialize;
use serde_json::json;

use super::client::{AgentHttpClient, ClientArgs};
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
    /// No longer allow a service; may be repeated
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    remove: Vec<String>,
    /// Allow a gateway; may be repeated
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    add_gateway: Vec<String>,
    /// No longer allow a gateway; may be repeated
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    remove_gateway: Vec<String>,
    /// Allow finding and calling the services of a further namespace; may be repeated
    #[arg(long, value_name = "NAMESPACE", value_delimiter = ',')]
    add_read_namespace: Vec<String>,
    /// No longer allow a further namespace; may be repeated
    #[arg(long, value_name = "NAMESPACE", value_delimiter = ',')]
    remove_read_namespace: Vec<String>,
    /// Name of the node
    node: String,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct AllowedServices {
    services: Vec<String>,
    gateways: Vec<String>,
    #[serde(default)]
    read_namespaces: Vec<String>,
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
        let mut body = json!({
            "AddServices": args.add, "RemoveServices": args.remove,
            "AddGateways": args.add_gateway, "RemoveGateways": args.remove_gateway,
        });
        // Servers of earlier versions refuse these fields, even if they are empty.
        if !args.add_read_namespace.is_empty() || !args.remove_read_namespace.is_empty() {
            body["AddReadNamespaces"] = json!(args.add_read_namespace);
            body["RemoveReadNamespaces"] = json!(args.remove_read_namespace);
        }
        (Method::PUT, Bytes::from(body.to_string()))
    };
    let removals = [
        &args.remove,
        &args.remove_gateway,
        &args.remove_read_namespace,
    ];
    let before = if removals.iter().all(|names| names.is_empty()) {
        None
    } else {
        // If the machine is unknown, the write explains that.
        client.get(&path, &[]).await.ok()
    };
    let answer = client.send(method, &path, &[], body).await?;
    let answer = match answer.status {
        StatusCode::NOT_FOUND => {
            return Err(CliFailure::new(
                CliExit::NotFound,
                String::from_utf8_lossy(&answer.body).into_owned(),
            ));
        }
        status if !status.is_success() => return Err(answer.failure_of_status()),
        _ => answer.json()?,
    };
    if let Some(before) = before.and_then(|before| AllowedServices::deserialize(before).ok()) {
        for warning in removals_without_effect(args, &before) {
            note!("warning: {warning}");
        }
    }
    if client.format() == OutputFormat::Json {
        return output::json(&answer);
    }
    let allowed = AllowedServices::deserialize(&answer).map_err(|cause| {
        CliFailure::new(
            CliExit::Negative,
            format!("cannot read the agent's response: {cause}"),
        )
    })?;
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

/// Describes each name to remove that the machine did not have. That is no error, so that scripts can repeat a removal.
fn removals_without_effect(args: &MachineServicesArgs, before: &AllowedServices) -> Vec<String> {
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
    fn removing_a_name_that_the_machine_lacks_is_reported() {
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
        let before = AllowedServices {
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
