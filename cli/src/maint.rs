//! `weft maint`: puts this node or one of its services into maintenance mode.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use weft_api::catalog::ServiceInstanceEntry;
use weft_api::health::HealthCheckEntry;
use weft_proto::service_name::{ServiceName, is_default};

use super::absent_objects::{optional_get, print_unchanged, similar_name, with_hint};
use super::client::{AgentHttpClient, ClientArgs, decode};
use super::failure::{CliExit, CliFailure, CliResult};
use super::output::{self, OutputFormat, note, row};
use super::service_names::locate;

const NODE_CHECK_ID: &str = "_node_maintenance";
const SERVICE_CHECK_PREFIX: &str = "_service_maintenance:";

/// Show, enable or disable maintenance mode for the agent's node or for one of its services
///
/// Without flags, the command lists what is in maintenance mode on the agent's node. With -cluster, it lists the nodes and
/// service instances in maintenance mode in the whole datacenter, as far as the token may read them.
///
/// -enable and -disable act on the machine of the queried agent. Run them on that machine, or select its agent with -http-addr.
#[derive(clap::Args)]
#[command(
    after_help = "Examples:\n  weft maint\n  weft maint -cluster\n  weft maint -enable -service=web-1 -reason='new kernel'\n  weft maint -disable -http-addr=10.0.0.7:8500"
)]
pub struct MaintArgs {
    /// Enable maintenance mode
    #[arg(long, conflicts_with = "disable")]
    enable: bool,
    /// Disable maintenance mode
    #[arg(long)]
    disable: bool,
    /// Reason for the maintenance
    #[arg(long, default_value = "")]
    reason: String,
    /// ID of the service instance; default: the whole node
    #[arg(long)]
    service: Option<String>,
    /// List maintenance mode in the whole datacenter instead of on the agent's node
    #[arg(long, conflicts_with_all = ["enable", "disable", "reason", "service"])]
    cluster: bool,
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
        return if args.cluster {
            list_datacenter(&client).await
        } else {
            list_node(&client).await
        };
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
    let was_disabled = args.disable && is_disabled(&client, service.as_deref()).await;
    if let Err(failure) = client.put(&path, &query, "").await {
        let hint = match &service {
            Some(key) if failure.has_exit(CliExit::NotFound) => instance_hint(&client, key).await,
            _ => None,
        };
        return Err(with_hint(failure, hint));
    }
    let result = json!({"service": service, "reason": args.reason, "maintenance": args.enable});
    if was_disabled {
        let subject = match &service {
            Some(service) => format!("Service {service:?}"),
            None => "The agent's node".to_owned(),
        };
        let sentence = format!("{subject} is not in maintenance mode; nothing was changed.");
        let hint = "weft maint -cluster lists the nodes and services in maintenance mode";
        return print_unchanged(client.format(), &sentence, Some(hint.to_owned()), &result);
    }
    let state = if args.enable { "enabled" } else { "disabled" };
    let summary = match &service {
        Some(service) => format!("Service maintenance is now {state} for {service:?}"),
        None => format!("Node maintenance is now {state}"),
    };
    output::print_result(client.format(), summary, result)
}

/// Returns `true` if maintenance mode is confirmed to be off for `service`, or for the node if `service` is `None`.
async fn is_disabled(client: &AgentHttpClient, service: Option<&str>) -> bool {
    let client = match service {
        Some(_) => client.clone(),
        None => client.without_namespace(),
    };
    let checks =
        optional_get::<BTreeMap<String, HealthCheckEntry>>(&client, "/v1/agent/checks", &[]);
    let Some(checks) = checks.await else {
        return false;
    };
    let mut maintenance = checks.values().filter(|check| is_maintenance(check));
    !maintenance.any(|check| match service {
        Some(key) => instance_key(check).eq_ignore_ascii_case(key),
        None => check.check_id == NODE_CHECK_ID,
    })
}

/// Suggests a service instance that is registered on the agent when `key` is unknown.
pub(crate) async fn instance_hint(client: &AgentHttpClient, key: &str) -> Option<String> {
    let instances: BTreeMap<String, ServiceInstanceEntry> =
        optional_get(client, "/v1/agent/services", &[]).await?;
    let written = ServiceName::from_key(client.namespace(), key);
    // Users often pass the service name instead of the instance ID, so check for that first.
    let by_name = instances
        .values()
        .find(|instance| instance.service == written.name());
    let id = match by_name {
        Some(instance) => &instance.id,
        None => similar_name(
            written.name(),
            instances.values().map(|instance| instance.id.as_str()),
        )?,
    };
    Some(format!("did you mean {}?", written.sibling(id).key()))
}

async fn list_node(client: &AgentHttpClient) -> CliResult {
    let response = client.get("/v1/agent/checks", &[]).await?;
    let checks = response
        .as_object()
        .into_iter()
        .flat_map(|checks| checks.values());
    let checks = maintenance_checks(checks)?;
    if client.format() == OutputFormat::Json {
        return output::json(&Value::Array(checks));
    }
    for check in &checks {
        output::lines(paragraph(&decode(check)?))?;
    }
    note!("note: this shows only the agent's node; weft maint -cluster shows the whole datacenter");
    Ok(())
}

async fn list_datacenter(client: &AgentHttpClient) -> CliResult {
    let path = "/v1/health/state/critical";
    let response = if is_default(client.namespace()) {
        client.get_in_all_namespaces(path, &[]).await?
    } else {
        client.get(path, &[]).await?
    };
    let checks = Value::Array(maintenance_checks(
        response.as_array().into_iter().flatten(),
    )?);
    match client.format() {
        OutputFormat::Json => output::json(&checks),
        OutputFormat::Table => output::table(&rows(&decode::<Vec<_>>(&checks)?)),
    }
}

/// Returns the maintenance mode checks as raw JSON.
fn maintenance_checks<'a>(
    checks: impl Iterator<Item = &'a Value>,
) -> Result<Vec<Value>, CliFailure> {
    let mut selected = Vec::new();
    for check in checks {
        if is_maintenance(&decode(check)?) {
            selected.push(check.clone());
        }
    }
    Ok(selected)
}

fn is_maintenance(check: &HealthCheckEntry) -> bool {
    check.check_id == NODE_CHECK_ID || check.check_id.starts_with(SERVICE_CHECK_PREFIX)
}

fn instance_key(check: &HealthCheckEntry) -> String {
    ServiceName::new(&check.namespace, &check.service_id)
        .key()
        .into_owned()
}

/// Describes a maintenance check in Consul's format.
fn paragraph(check: &HealthCheckEntry) -> [String; 4] {
    let (heading, name) = if check.check_id == NODE_CHECK_ID {
        ("Node:", format!("  Name:   {}", check.node))
    } else {
        ("Service:", format!("  ID:     {}", instance_key(check)))
    };
    [
        heading.to_owned(),
        name,
        format!("  Reason: {}", check.notes),
        String::new(),
    ]
}

fn rows(checks: &[HealthCheckEntry]) -> Vec<Vec<String>> {
    let mut rows = vec![row(["Node", "Service ID", "Reason"])];
    for check in checks {
        let service = if check.check_id == NODE_CHECK_ID {
            "(all)".to_owned()
        } else {
            instance_key(check)
        };
        rows.push(row([&check.node, &service, &check.notes]));
    }
    rows[1..].sort();
    rows
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checks() -> Vec<HealthCheckEntry> {
        let response = [
            json!({"Node": "n2", "CheckID": "_service_maintenance:db-1", "ServiceID": "db-1", "Namespace": "shop", "Notes": "backup"}),
            json!({"Node": "n1", "CheckID": "serfHealth", "ServiceID": "", "Notes": ""}),
            json!({"Node": "n1", "CheckID": "_node_maintenance", "ServiceID": "", "Notes": "new kernel"}),
        ];
        decode(&maintenance_checks(response.iter()).unwrap().into()).unwrap()
    }

    #[test]
    fn cluster_listing_is_sorted_by_node() {
        let lines: Vec<String> = rows(&checks()).iter().map(|row| row.join("|")).collect();
        assert_eq!(
            lines,
            [
                "Node|Service ID|Reason",
                "n1|(all)|new kernel",
                "n2|shop/db-1|backup"
            ]
        );
    }

    #[test]
    fn node_listing_matches_consul_format() {
        let lines: Vec<String> = checks().iter().flat_map(paragraph).collect();
        let expected = "Service:\n  ID:     shop/db-1\n  Reason: backup\n\nNode:\n  Name:   n1\n  Reason: new kernel\n";
        assert_eq!(lines.join("\n"), expected);
    }
}
