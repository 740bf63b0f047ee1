//! `weft maint`: puts this node or one of its services into maintenance mode.

use serde_json::{Value, json};

use super::client::{AgentHttpClient, ClientArgs};
use super::failure::{CliFailure, CliResult};
use super::output::{self, OutputFormat, field_text};
use super::service_names::{key_of, locate};

const OF_NODE: &str = "_node_maintenance";
const OF_SERVICE: &str = "_service_maintenance:";

/// Show maintenance mode, or turn it on and off
#[derive(clap::Args)]
#[command(
    after_help = "Examples:\n  weft maint\n  weft maint -enable -service=web-1 -reason='new kernel'"
)]
pub struct MaintArgs {
    /// Turn maintenance mode on
    #[arg(long, conflicts_with = "disable")]
    enable: bool,
    /// Turn maintenance mode off
    #[arg(long)]
    disable: bool,
    /// Reason for the maintenance
    #[arg(long, default_value = "")]
    reason: String,
    /// Id of the service; default: the whole node
    #[arg(long)]
    service: Option<String>,
    #[command(flatten)]
    client: ClientArgs,
}

pub fn run(args: MaintArgs) -> CliResult {
    super::with_client(&args.client, |client| maint(client, &args))
}

async fn maint(client: AgentHttpClient, args: &MaintArgs) -> CliResult {
    if !args.enable && !args.disable {
        if args.service.is_some() || !args.reason.is_empty() {
            return Err(CliFailure::usage(
                "-service and -reason need -enable or -disable",
            ));
        }
        return show(client).await;
    }
    if args.disable && !args.reason.is_empty() {
        return Err(CliFailure::usage("-reason needs -enable"));
    }
    let mut query = vec![("enable", if args.enable { "true" } else { "false" })];
    if !args.reason.is_empty() {
        query.push(("reason", &args.reason));
    }
    let (client, service) = match &args.service {
        Some(id) => {
            let (client, key) = locate(&client, id).await;
            (client, Some(key))
        }
        None => (client, None),
    };
    let path = match &service {
        Some(service) => format!(
            "/v1/agent/service/maintenance/{}",
            super::require_path_segment(service)?
        ),
        None => "/v1/agent/maintenance".to_owned(),
    };
    client.put(&path, &query, "").await?;
    let now = if args.enable { "enabled" } else { "disabled" };
    let summary = match &service {
        Some(service) => format!("Service maintenance is now {now} for {service:?}"),
        None => format!("Node maintenance is now {now}"),
    };
    let shown = json!({"service": service, "reason": args.reason, "maintenance": args.enable});
    output::print_result(client.format(), summary, shown)
}

async fn show(client: AgentHttpClient) -> CliResult {
    let checks = client.get("/v1/agent/checks", &[]).await?;
    let in_force: Vec<&Value> = checks
        .as_object()
        .into_iter()
        .flat_map(|checks| checks.values())
        .filter(|check| {
            let id = field_text(check, "CheckID");
            id == OF_NODE || id.starts_with(OF_SERVICE)
        })
        .collect();
    if client.format() == OutputFormat::Json {
        return output::json(&Value::from_iter(in_force.into_iter().cloned()));
    }
    for check in in_force {
        let (head, label, name) = if field_text(check, "CheckID") == OF_NODE {
            ("Node", "Name", field_text(check, "Node"))
        } else {
            ("Service", "ID", key_of(check, "ServiceID"))
        };
        output::lines([
            format!("{head}:"),
            format!("  {:<7} {name}", format!("{label}:")),
            format!("  Reason: {}", field_text(check, "Notes")),
            String::new(),
        ])?;
    }
    Ok(())
}
