//! `weft connect expose`: makes a service reachable through an ingress gateway.
//!
//! Updates the gateway's config entry and creates an intention, but does not start a gateway. See "Commands: Connect
//! Expose" in Consul's documentation.

use bytes::Bytes;
use http::{Method, StatusCode};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use weft_api::config_entries::ConfigEntryHeader;
use weft_api::mesh::intentions::IntentionApiRecord;
use weft_api::round_trip::null_as_default;
use weft_base::terminal::printable_lines;
use weft_proto::service_name::{ServiceName, is_default};

use super::client::{AgentHttpClient, ClientArgs};
use super::failure::{CliExit, CliFailure, CliResult};
use super::intention::request::IntentionWriteRequest;
use super::output;
use super::proxy_wait::ProxyWaitArgs;
use super::service_names::empty_entry;
use super::stored_record::decode_with_nulls;
use super::{config_entry, require_path_segment};

const INTENTION: &str = "/v1/connect/intentions/exact";

/// Make a service reachable through an ingress gateway
///
/// Adds the service to a listener in the gateway's config entry, and creates an intention that allows the gateway to call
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
    /// Host name to route to the service; may be repeated. Default: SERVICE.ingress.*
    #[arg(long, value_name = "NAME")]
    host: Vec<String>,
    #[command(flatten)]
    client: ClientArgs,
}

/// An `ingress-gateway` entry. This type and its nested types preserve unknown fields, so that an update does not drop
/// them.
#[derive(Default, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
struct ExposeGatewayEntry {
    #[serde(skip_serializing_if = "String::is_empty")]
    namespace: String,
    #[serde(deserialize_with = "null_as_default")]
    listeners: Vec<ExposeListener>,
    #[serde(flatten)]
    other_fields: Map<String, Value>,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
struct ExposeListener {
    port: u16,
    protocol: String,
    #[serde(deserialize_with = "null_as_default")]
    services: Vec<ExposeListenerService>,
    #[serde(flatten)]
    other_fields: Map<String, Value>,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
struct ExposeListenerService {
    name: String,
    /// Namespace of the service. If empty, the gateway's namespace is used.
    #[serde(skip_serializing_if = "String::is_empty")]
    namespace: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    hosts: Option<Vec<String>>,
    #[serde(flatten)]
    other_fields: Map<String, Value>,
}

impl ExposeListenerService {
    fn key(&self, gateway_namespace: &str) -> String {
        let namespace = match self.namespace.as_str() {
            "" => gateway_namespace,
            own => own,
        };
        ServiceName::parse_in(namespace, &self.name)
            .key()
            .into_owned()
    }
}

pub fn run(args: ExposeArgs) -> CliResult {
    super::with_client(&args.client, |client| expose(client, &args))
}

async fn expose(client: AgentHttpClient, args: &ExposeArgs) -> CliResult {
    let service = &client.key(require_path_segment(&args.service)?);
    let gateway = &client.key(require_path_segment(&args.ingress_gateway)?);
    let client = client.without_namespace();
    let path = config_entry::path("ingress-gateway", gateway)?;
    let response = client
        .in_namespace_of(gateway)
        .send(Method::GET, &path, &[], Bytes::new())
        .await?;
    let entry = match response.status {
        StatusCode::OK => response.json()?,
        StatusCode::NOT_FOUND => empty_entry("ingress-gateway", ServiceName::parse(gateway)),
        _ => return Err(response.failure_of_status()),
    };
    let index = ConfigEntryHeader::of(&entry).modify_index;
    let entry = with_service(&entry, service, args)?;
    config_entry::put_entry(&client, &entry, Some(index), &ProxyWaitArgs::default()).await?;
    let is_new = allow(&client, gateway, service).await?;
    let intention = if is_new {
        format!("Created: {gateway} => {service} (allow)")
    } else {
        format!("The intention {gateway} => {service} exists already")
    };
    let port = args.port;
    let exposed = format!("Exposed: {service} at port {port} of {gateway}");
    output::print_report(
        client.format(),
        printable_lines([exposed, intention]).trim_end(),
        json!({"service": service, "gateway": gateway, "port": port, "intention_created": is_new}),
    )
}

/// Adds the service to the listener on the requested port, or updates its hosts if it is already listed. Creates the
/// listener if needed.
fn with_service(entry: &Value, key: &str, args: &ExposeArgs) -> Result<Value, CliFailure> {
    let mut entry: ExposeGatewayEntry = decode_with_nulls(entry)?;
    let protocol = args.protocol.to_ascii_lowercase();
    let listeners = &mut entry.listeners;
    let position = listeners.iter().position(|one| one.port == args.port);
    let position = position.unwrap_or_else(|| {
        listeners.push(ExposeListener {
            port: args.port,
            protocol: protocol.clone(),
            ..ExposeListener::default()
        });
        listeners.len() - 1
    });
    let listener = &mut listeners[position];
    if listener.protocol != protocol {
        let text = format!(
            "the listener at port {} has protocol {}",
            args.port, listener.protocol
        );
        let hint = "use another -port, or the same -protocol";
        return Err(CliFailure::new(CliExit::Negative, text).hint(hint));
    }
    let hosts = Some(args.host.clone());
    let mut services = listener.services.iter_mut();
    match services.find(|one| one.key(&entry.namespace).eq_ignore_ascii_case(key)) {
        Some(service) => service.hosts = hosts,
        None => {
            let service = ServiceName::parse(key);
            let is_implied = service.is_in_default() && is_default(&entry.namespace);
            listener.services.push(ExposeListenerService {
                name: service.name().to_owned(),
                namespace: if is_implied { "" } else { service.namespace() }.to_owned(),
                hosts,
                other_fields: Map::new(),
            });
        }
    }
    Ok(json!(entry))
}

/// Returns the array field `name` of `object`, creating it if it is missing.
pub(super) fn member_list<'v>(object: &'v mut Value, name: &str) -> &'v mut Vec<Value> {
    let member = &mut object[name];
    if !member.is_array() {
        *member = json!([]);
    }
    member.as_array_mut().expect("it was just made one")
}

/// Allows the gateway to call the service. Returns `true` if an intention had to be written.
async fn allow(client: &AgentHttpClient, gateway: &str, service: &str) -> Result<bool, CliFailure> {
    let pair = [("source", gateway), ("destination", service)];
    let known = client
        .send(Method::GET, INTENTION, &pair, Bytes::new())
        .await?;
    match known.status {
        // Keep any existing intention that is not a denial. An L7 intention has no action and may be intentionally more
        // restrictive.
        StatusCode::OK if known.decode::<IntentionApiRecord>()?.action != "deny" => {
            return Ok(false);
        }
        StatusCode::OK | StatusCode::NOT_FOUND => {}
        _ => return Err(known.failure_of_status()),
    }
    let intention = IntentionWriteRequest::new(gateway, service, "allow").in_namespace("");
    client
        .put(INTENTION, &pair, json!(intention).to_string())
        .await?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns `entry` after exposing `web` with the given port and protocol.
    fn exposed(entry: &Value, port: u16, protocol: &str) -> Result<Value, String> {
        let args = ExposeArgs {
            service: "web".to_owned(),
            ingress_gateway: "edge".to_owned(),
            port,
            protocol: protocol.to_owned(),
            host: vec!["new.example".to_owned()],
            client: ClientArgs::default(),
        };
        with_service(entry, "web", &args).map_err(|failure| failure.to_string())
    }

    #[test]
    fn service_is_added_to_listener_with_matching_port() {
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
