//! What a sidecar task takes from the bootstrap file that `weft connect envoy -bootstrap` has written for an Envoy.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;

use anyhow::{Context as _, bail};
use serde_json::Value;
use weft_identity::Secret;
use weft_proto::service_name::key_in;

/// Where the agent accepts sidecar tasks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum AgentSocket {
    Tcp(String, u16),
    Unix(PathBuf),
}

impl fmt::Display for AgentSocket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(host, port) => write!(f, "{host}:{port}"),
            Self::Unix(path) => write!(f, "unix://{}", path.display()),
        }
    }
}

#[derive(Debug)]
pub(super) struct SidecarBootstrap {
    /// With its namespace, as a key.
    pub(super) proxy_id: String,
    /// Empty: none.
    pub(super) token: Secret<String>,
    pub(super) agent: AgentSocket,
    /// PEM of the CAs that verify the agent; `None`: without TLS.
    pub(super) agent_roots: Option<String>,
    /// Addresses of the HTTP ports, with their paths.
    pub(super) status_ports: Vec<(SocketAddr, &'static [&'static str])>,
    /// Labels of all metrics.
    pub(super) labels: Vec<(String, String)>,
}

impl SidecarBootstrap {
    pub(super) fn parse(text: &str) -> anyhow::Result<Self> {
        let json: Value =
            serde_json::from_str(text.trim_start_matches('\u{feff}')).context("it is not JSON")?;
        let Some(proxy_id) = json["node"]["id"].as_str().filter(|id| !id.is_empty()) else {
            bail!("it has no node.id");
        };
        let namespace = json["node"]["metadata"]["namespace"]
            .as_str()
            .unwrap_or_default();
        let service = first(&json["dynamic_resources"]["ads_config"]["grpc_services"]);
        let resources = &json["static_resources"];
        let agent = find(
            &resources["clusters"],
            "name",
            service["envoy_grpc"]["cluster_name"]
                .as_str()
                .unwrap_or_default(),
        );
        let address =
            &agent["load_assignment"]["endpoints"][0]["lb_endpoints"][0]["endpoint"]["address"];
        let socket = match (address["pipe"]["path"].as_str(), host_and_port(address)) {
            (Some(path), _) => AgentSocket::Unix(path.into()),
            (None, Some((host, port))) => AgentSocket::Tcp(host.to_owned(), port),
            (None, None) => bail!("it has no address of an agent in dynamic_resources.ads_config"),
        };
        let tls = &agent["transport_socket"];
        let roots = tls["typed_config"]["common_tls_context"]["validation_context"]["trusted_ca"]
            ["inline_string"]
            .as_str();
        if roots.is_none() && !tls.is_null() {
            bail!("it asks for TLS to the agent, but has no CA in trusted_ca.inline_string");
        }
        let listener = |name| &find(&resources["listeners"], "name", name)["address"];
        let ports: [(_, &[_]); 3] = [
            (
                &json["admin"]["address"],
                &["/ready", "/metrics", "/stats/prometheus"],
            ),
            (listener("envoy_prometheus_metrics_listener"), &["/metrics"]),
            (listener("envoy_ready_listener"), &["/ready"]),
        ];
        let ports = ports.into_iter().filter_map(|(address, paths)| {
            let (host, port) = host_and_port(address)?;
            Some((SocketAddr::new(host.parse().ok()?, port), paths))
        });
        let tags = json["stats_config"]["stats_tags"]
            .as_array()
            .into_iter()
            .flatten();
        let labels = tags.filter_map(|tag| {
            Some((
                tag["tag_name"].as_str()?.to_owned(),
                tag["fixed_value"].as_str()?.to_owned(),
            ))
        });
        let token = find(&service["initial_metadata"], "key", "x-consul-token")["value"].as_str();
        Ok(Self {
            proxy_id: key_in(&namespace.to_ascii_lowercase(), proxy_id),
            token: Secret::new(token.unwrap_or_default().to_owned()),
            agent: socket,
            agent_roots: roots.map(str::to_owned),
            status_ports: ports.collect(),
            labels: labels.collect(),
        })
    }
}

/// Consul writes an object where the list has one item.
fn first(list: &Value) -> &Value {
    list.get(0).unwrap_or(list)
}

fn find<'a>(list: &'a Value, key: &str, value: &str) -> &'a Value {
    list.as_array()
        .into_iter()
        .flatten()
        .find(|item| item[key] == value)
        .unwrap_or(&Value::Null)
}

fn host_and_port(address: &Value) -> Option<(&str, u16)> {
    let socket = &address["socket_address"];
    Some((
        socket["address"].as_str()?,
        socket["port_value"].as_u64()?.try_into().ok()?,
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn with_agent(agent: &Value) -> String {
        let service = json!({"envoy_grpc": {"cluster_name": "agent"}, "initial_metadata": [{"key": "x-consul-token", "value": "s3cret"}]});
        json!({"node": {"id": "web-proxy", "metadata": {"namespace": "shop"}}, "dynamic_resources": {"ads_config": {"grpc_services": service}}, "static_resources": {"clusters": [agent]}}).to_string()
    }

    #[test]
    fn a_file_that_does_not_lead_safely_to_an_agent_is_refused() {
        let endpoints =
            json!([{"lb_endpoints": [{"endpoint": {"address": {"pipe": {"path": "grpc.sock"}}}}]}]);
        let mut agent = json!({"name": "agent", "load_assignment": {"endpoints": endpoints}});
        let read = SidecarBootstrap::parse(&with_agent(&agent)).unwrap();
        assert_eq!(
            (read.agent, read.token.reveal().as_str()),
            (AgentSocket::Unix("grpc.sock".into()), "s3cret")
        );
        assert_eq!(read.proxy_id, "shop/web-proxy");
        agent["transport_socket"] = json!({"name": "tls"});
        for (text, expected) in [
            ("admin:".to_owned(), "not JSON"),
            ("[]".to_owned(), "no node.id"),
            (with_agent(&json!({"name": "other"})), "no address"),
            (with_agent(&agent), "no CA"),
        ] {
            let error = SidecarBootstrap::parse(&text).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
