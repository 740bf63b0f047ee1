//! Parses the `-upstream` flags of `weft run`, assigns local ports, and builds the environment variables for each
//! upstream.

use std::net::{Ipv4Addr, TcpListener};
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{POLL_INTERVAL, listeners};
use crate::client::AgentHttpClient;
use crate::failure::{CliExit, CliFailure, CliResult};
use crate::output::note;

/// Timeout for a previous run's proxy to release a port. Also used for looking up a service's port in the catalog.
const PORT_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct RequestedUpstream {
    /// The flag's value without the port.
    #[serde(skip)]
    label: String,
    #[serde(skip)]
    port: Option<u16>,
    destination_name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    destination_peer: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    datacenter: Option<String>,
}

/// An upstream with its assigned local port. Serializes to the format used in a proxy registration.
#[derive(Serialize)]
pub(super) struct LocalUpstream {
    #[serde(flatten)]
    flag: RequestedUpstream,
    #[serde(rename = "LocalBindPort")]
    pub(super) port: u16,
}

impl FromStr for RequestedUpstream {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.contains(',') {
            return Err(format!(
                "repeat the flag for each service: -upstream {}",
                text.replace(',', " -upstream ")
            ));
        }
        if text.contains('=') {
            return Err(format!(
                "put a colon before the port: -upstream {}",
                text.replace('=', ":")
            ));
        }
        let form = "expected NAME, NAMESPACE/NAME, NAME.PEER.peer or NAME.DATACENTER.dc, optionally with :PORT (1 to 65535)";
        let (label, port) = match text.split_once(':') {
            Some((label, port)) => (
                label,
                Some(port.parse().ok().filter(|port| *port != 0).ok_or(form)?),
            ),
            None => (text, None),
        };
        let is_word = |word: &str| {
            !word.is_empty()
                && word
                    .chars()
                    .all(|c| c.is_alphanumeric() || "-_".contains(c))
        };
        let is_address = label.parse::<u16>().is_ok() || label.parse::<Ipv4Addr>().is_ok();
        if is_address
            || !label
                .splitn(2, '/')
                .flat_map(|part| part.split('.'))
                .all(is_word)
        {
            return Err(form.to_owned());
        }
        let mut flag = Self {
            label: label.to_owned(),
            port,
            ..Self::default()
        };
        let name = match Vec::from_iter(label.rsplitn(3, '.'))[..] {
            ["peer", peer, name] => {
                flag.destination_peer = Some(peer.to_owned());
                name
            }
            ["dc", datacenter, name] => {
                flag.datacenter = Some(datacenter.to_owned());
                name
            }
            ["peer" | "dc", _] => return Err(form.to_owned()),
            ["consul" | "weft", _, _] => {
                return Err("use the name of the service, not its DNS name".to_owned());
            }
            _ => label,
        };
        name.clone_into(&mut flag.destination_name);
        Ok(flag)
    }
}

impl LocalUpstream {
    pub(super) fn variables(&self) -> [(String, String); 2] {
        let name = self.flag.label.to_ascii_uppercase();
        let name = name.replace(|letter: char| !letter.is_ascii_alphanumeric(), "_");
        [
            (
                format!("WEFT_UPSTREAM_{name}_ADDR"),
                format!("127.0.0.1:{}", self.port),
            ),
            (format!("WEFT_UPSTREAM_{name}_PORT"), self.port.to_string()),
        ]
    }

    /// Waits briefly for the upstream's local port to become free. Fails if it remains in use, because the program
    /// would connect to the wrong process.
    pub(super) async fn require_free(&self) -> CliResult {
        let freed = async {
            while listeners::is_in_use(self.port) {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        tokio::time::timeout(PORT_TIMEOUT, freed)
            .await
            .map_err(|_| {
                let message = format!(
                    "cannot use 127.0.0.1:{} for upstream {}: the port is in use",
                    self.port, self.flag.label
                );
                CliFailure::new(CliExit::Conflict, message)
                    .hint("each upstream on a machine needs its own port")
            })
    }
}

pub(super) async fn assign_ports(
    client: &AgentHttpClient,
    flags: &[RequestedUpstream],
    program_port: Option<u16>,
) -> Result<Vec<LocalUpstream>, CliFailure> {
    let mut taken = Vec::from_iter(program_port);
    for port in flags.iter().filter_map(|flag| flag.port) {
        if taken.contains(&port) {
            return Err(CliFailure::usage(format!("port {port} is used twice"))
                .hint("the program and each upstream need different ports"));
        }
        taken.push(port);
    }
    // Keep the listeners open until all ports are chosen, so that no port is assigned twice.
    let mut reserved = Vec::new();
    let mut reserve = |port| {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port))?;
        let port = listener.local_addr().map(|address| address.port());
        reserved.push(listener);
        port
    };
    let mut upstreams = Vec::new();
    for flag in flags {
        let name = &flag.label;
        let port = if let Some(port) = flag.port {
            port
        } else {
            let preferred = port_in_catalog(client, flag)
                .await
                .filter(|port| !taken.contains(port));
            let port = reserve(preferred.unwrap_or(0)).or_else(|_| reserve(0));
            let port = port.map_err(|why| {
                CliFailure::new(
                    CliExit::Internal,
                    format!("cannot find a port for upstream {name}: {why}"),
                )
            })?;
            note!(
                "weft run: upstream {name} is at 127.0.0.1:{port}; use -upstream {name}:PORT for a fixed port"
            );
            port
        };
        upstreams.push(LocalUpstream {
            flag: flag.clone(),
            port,
        });
    }
    Ok(upstreams)
}

/// A row of `/v1/catalog/service/NAME`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct UpstreamCatalogInstance {
    service_port: u16,
}

async fn port_in_catalog(client: &AgentHttpClient, flag: &RequestedUpstream) -> Option<u16> {
    let path = format!("/v1/catalog/service/{}", client.key(&flag.destination_name));
    let peer = flag.destination_peer.as_deref().map(|name| ("peer", name));
    let query = peer.or(flag.datacenter.as_deref().map(|name| ("dc", name)));
    let client = client.without_namespace();
    let request = client.get_as::<Vec<UpstreamCatalogInstance>>(&path, query.as_slice());
    let instances = tokio::time::timeout(PORT_TIMEOUT, request)
        .await
        .ok()?
        .ok()?;
    Some(instances.first()?.service_port)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn upstream_flag_parses_namespace_peer_and_datacenter() {
        for (text, expected) in [
            ("shop/api", json!({"DestinationName": "shop/api"})),
            ("api.v2:1", json!({"DestinationName": "api.v2"})),
            (
                "api.west.peer:1",
                json!({"DestinationName": "api", "DestinationPeer": "west"}),
            ),
            (
                "shop/api.dc2.dc",
                json!({"DestinationName": "shop/api", "Datacenter": "dc2"}),
            ),
        ] {
            assert_eq!(json!(text.parse::<RequestedUpstream>().unwrap()), expected);
        }
    }

    #[test]
    fn invalid_upstream_flag_error_shows_expected_syntax() {
        let error = |text: &str| text.parse::<RequestedUpstream>().unwrap_err();
        assert!(error("api:1,db").ends_with("-upstream api:1 -upstream db"));
        assert!(error("api=5003").ends_with("-upstream api:5003"));
        assert!(error("api.service.consul:1").contains("DNS name"));
        for text in
            "|:1|api:0|api:1:dc2|api db|api@west|api.peer|a/b/c|*|5000|10.0.0.1:80|http://api"
                .split('|')
        {
            assert!(error(text).starts_with("expected NAME"), "{text}");
        }
    }
}
