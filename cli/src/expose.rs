//! `weft connect expose`: makes a service reachable through an ingress gateway.
//!
//! Owns: which listener of the gateway's config entry gets the service, and the intention that lets the gateway call it.
//! Never: registers or starts a gateway.
//! Source: Consul docs, "Commands: Connect Expose".

use bytes::Bytes;
use http::{Method, StatusCode};
use serde_json::{Value, json};
use weft_base::terminal::printable_lines;
use weft_proto::service_name::ServiceName;

use super::client::{AgentHttpClient, ClientArgs};
use super::failure::{CliExit, CliFailure, CliResult};
use super::output::{self, field_text};
use super::proxy_wait::ProxyWaitArgs;
use super::service_names::{empty_entry, referenced_key, set_reference};
use super::{config_entry, intention, require_path_segment};

const INTENTION: &str = "/v1/connect/intentions/exact";

/// Make a service reachable through an ingress gateway
///
/// It adds the service to a listener of the gateway's config entry, and creates an intention that lets the gateway call
/// the service.
#[derive(clap::Args)]
#[command(
    after_help = "Examples:\n  weft connect expose -service web -ingress-gateway edge -port 80 -protocol http -host a.example\n  \
                  weft connect expose -service orders-db -ingress-gateway edge -port 5432"
)]
pub struct ExposeArgs {
    /// Name of the service
    #[arg(long, value_name = "NAME")]
    service: String,
    /// Name of the ingress gateway
    #[arg(long, value_name = "NAME")]
    ingress_gateway: String,
    /// Port of the gateway at which clients reach the service
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    port: u16,
    /// Protocol of the service: tcp, http, http2 or grpc
    #[arg(long, default_value = "tcp")]
    protocol: String,
    /// Host name for which requests go to the service; may be repeated. Default: SERVICE.ingress.*
    #[arg(long, value_name = "NAME")]
    host: Vec<String>,
    #[command(flatten)]
    client: ClientArgs,
}

pub fn run(args: ExposeArgs) -> CliResult {
    super::with_client(&args.client, |client| expose(client, &args))
}

async fn expose(client: AgentHttpClient, args: &ExposeArgs) -> CliResult {
    let (service, gateway) = (
        &client.key(require_path_segment(&args.service)?),
        &client.key(require_path_segment(&args.ingress_gateway)?),
    );
    let client = client.without_namespace();
    let path = config_entry::path("ingress-gateway", gateway)?;
    let answer = client
        .in_namespace_of(gateway)
        .send(Method::GET, &path, &[], Bytes::new())
        .await?;
    let mut entry = match answer.status {
        StatusCode::OK => answer.json()?,
        StatusCode::NOT_FOUND => empty_entry("ingress-gateway", ServiceName::parse(gateway)),
        _ => return Err(answer.failure_of_status()),
    };
    add_service(&mut entry, service, args)?;
    let index = entry["ModifyIndex"].as_u64().unwrap_or_default();
    config_entry::put_entry(&client, &entry, Some(index), &ProxyWaitArgs::default()).await?;
    let is_new = allow(&client, gateway, service).await?;
    let intention = match is_new {
        true => format!("Created: {gateway} => {service} (allow)"),
        false => format!("The intention {gateway} => {service} exists already"),
    };
    let port = args.port;
    let exposed = format!("Exposed: {service} at port {port} of {gateway}");
    output::print_report(
        client.format(),
        printable_lines([exposed, intention]).trim_end(),
        json!({"service": service, "gateway": gateway, "port": port, "intention_created": is_new}),
    )
}

/// Adds the service to the listener with the port, or changes its hosts there. The listener is created if it is missing.
fn add_service(entry: &mut Value, key: &str, args: &ExposeArgs) -> CliResult {
    let namespace = field_text(entry, "Namespace");
    let protocol = args.protocol.to_ascii_lowercase();
    let listeners = member_list(entry, "Listeners");
    let at = listeners
        .iter()
        .position(|listener| listener["Port"] == args.port)
        .unwrap_or_else(|| {
            listeners.push(json!({"Port": args.port, "Protocol": protocol}));
            listeners.len() - 1
        });
    let listener = &mut listeners[at];
    let other = field_text(listener, "Protocol");
    if other != protocol {
        let text = format!("the listener at port {} has protocol {other}", args.port);
        let hint = "use another -port, or the same -protocol";
        return Err(CliFailure::new(CliExit::Negative, text).hint(hint));
    }
    let services = member_list(listener, "Services");
    let is_it =
        |service: &&mut Value| referenced_key(&namespace, service).eq_ignore_ascii_case(key);
    match services.iter_mut().find(is_it) {
        Some(service) => service["Hosts"] = json!(args.host),
        None => {
            let mut service = json!({"Hosts": args.host});
            set_reference(&mut service, &namespace, ServiceName::parse(key));
            services.push(service);
        }
    }
    Ok(())
}

/// A list of an object, which is created if it is missing.
pub(super) fn member_list<'v>(object: &'v mut Value, name: &str) -> &'v mut Vec<Value> {
    let member = &mut object[name];
    if !member.is_array() {
        *member = json!([]);
    }
    member.as_array_mut().expect("it was just made one")
}

/// Lets the gateway call the service. Returns whether that needed a new intention.
async fn allow(client: &AgentHttpClient, gateway: &str, service: &str) -> Result<bool, CliFailure> {
    let pair = [("source", gateway), ("destination", service)];
    let known = client
        .send(Method::GET, INTENTION, &pair, Bytes::new())
        .await?;
    match known.status {
        // One with permissions for requests has no action, and may allow less on purpose.
        StatusCode::OK if known.json()?["Action"] != "deny" => return Ok(false),
        StatusCode::OK | StatusCode::NOT_FOUND => {}
        _ => return Err(known.failure_of_status()),
    }
    let mut intention = json!({"SourceType": "consul", "Action": "allow"});
    intention::set_ends(&mut intention, gateway, service);
    client.put(INTENTION, &pair, intention.to_string()).await?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The entry after `web` was exposed at a port with a protocol and a host.
    fn exposed(entry: &Value, port: u16, protocol: &str) -> Result<Value, String> {
        let args = ExposeArgs {
            service: "web".to_owned(),
            ingress_gateway: "edge".to_owned(),
            port,
            protocol: protocol.to_owned(),
            host: vec!["new.example".to_owned()],
            client: ClientArgs::default(),
        };
        let mut entry = entry.clone();
        let added = add_service(&mut entry, "web", &args);
        added.map(|()| entry).map_err(|failure| failure.to_string())
    }

    #[test]
    fn a_service_joins_the_listener_of_its_port() {
        let web = json!({"Name": "web", "Hosts": ["new.example"]});
        let new = json!({"Listeners": [{"Port": 80, "Protocol": "http", "Services": [web]}]});
        assert_eq!(exposed(&json!({}), 80, "HTTP"), Ok(new.clone()));

        let db = json!({"Name": "db"});
        let headers = json!({"Set": {"a": "1"}});
        let old = json!({"Name": "Web", "Hosts": ["old.example"], "RequestHeaders": headers});
        let known = json!({"Listeners": [{"Port": 80, "Protocol": "http", "Services": [db, old]}]});
        let changed = exposed(&known, 80, "http").unwrap();
        let services = &changed["Listeners"][0]["Services"];
        let now = json!({"Name": "Web", "Hosts": ["new.example"], "RequestHeaders": headers});
        assert_eq!(*services, json!([db, now]));

        let second = exposed(&known, 81, "tcp").unwrap();
        assert_eq!(second["Listeners"][1]["Services"], json!([web]));
        assert!(exposed(&known, 80, "tcp").unwrap_err().contains("http"));
    }
}
