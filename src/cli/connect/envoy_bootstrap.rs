//! The first configuration of an Envoy: who it is, and where it gets everything else.
//!
//! Owns: the JSON. Never: calls an agent.
//! Source: Envoy docs, "Bootstrap"; Consul docs, "Commands: Connect Envoy".

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use serde_json::{Value, json};
use weft_agent::ENVOY_CA_SECRET;
use weft_base::address::{AddressScheme, HttpAddress};
use weft_cli::failure::CliFailure;

/// Name of the cluster with the agent, as in Consul.
const AGENT: &str = "local_agent";

/// What an Envoy has to know before it connects to the agent.
pub(super) struct EnvoyBootstrap<'a> {
    /// Key of the proxy's registration. An older agent, which ignores `namespace`, has no such proxy.
    pub(super) proxy_id: &'a str,
    pub(super) namespace: &'a str,
    /// Name of the service that the proxy represents.
    pub(super) service: &'a str,
    pub(super) agent: &'a GrpcTarget,
    /// Secret of the ACL token; empty: none.
    pub(super) token: &'a str,
    /// Address of Envoy's admin API.
    pub(super) admin: SocketAddr,
    /// Log of Envoy's own API; `None`: no log.
    pub(super) admin_log: Option<&'a str>,
}

/// Where the agent accepts Envoys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct GrpcTarget {
    pub(super) address: GrpcTargetAddress,
    /// `None`: without TLS.
    pub(super) tls: Option<GrpcTrust>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum GrpcTargetAddress {
    Ip(SocketAddr),
    Name(String, u16),
    Unix(String),
}

/// What verifies the agent's certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum GrpcTrust {
    /// PEM of the CAs.
    Roots(String),
    /// Absolute path of the file in which the agent keeps its CAs. Envoy reads it again when it changes.
    AgentFile(String),
}

impl GrpcTrust {
    fn tls_context(&self) -> Value {
        match self {
            Self::Roots(roots) => {
                json!({"validation_context": {"trusted_ca": {"inline_string": roots}}})
            }
            Self::AgentFile(path) => json!({"validation_context_sds_secret_config": {
                "name": ENVOY_CA_SECRET,
                "sds_config": {"path_config_source": {"path": path}, "resource_api_version": "V3"},
            }}),
        }
    }
}

impl GrpcTarget {
    /// Parses `host:port`, `http://…`, `https://…` or `unix:///path`. With `roots`, the agent is called with TLS.
    pub(super) fn parse(text: &str, roots: Option<GrpcTrust>) -> Result<Self, CliFailure> {
        if let Some(path) = text.strip_prefix("unix://") {
            return Ok(Self {
                address: GrpcTargetAddress::Unix(path.to_owned()),
                // Nomad's socket passes the bytes on to the agent's port.
                tls: roots,
            });
        }
        let invalid = |why: &dyn std::fmt::Display| {
            CliFailure::usage(format!("the gRPC address is invalid: {why}"))
                .hint("set -grpc-addr or CONSUL_GRPC_ADDR to an address with a port, as in 127.0.0.1:8502")
        };
        let parsed = HttpAddress::parse(text).map_err(|error| invalid(&error))?;
        if !parsed.path.is_empty() {
            return Err(invalid(&"it must not have a path"));
        }
        let port = parsed.port.ok_or_else(|| invalid(&"it has no port"))?;
        let is_secure = parsed
            .scheme
            .map_or(roots.is_some(), |scheme| scheme == AddressScheme::Https);
        let address = match parsed.host.as_str() {
            // The name can stand for an address at which the agent does not listen.
            "" | "localhost" => GrpcTargetAddress::Ip((Ipv4Addr::LOCALHOST, port).into()),
            host => match host.parse::<IpAddr>() {
                Ok(ip) => GrpcTargetAddress::Ip(SocketAddr::new(ip, port)),
                Err(_) if host.contains(':') => {
                    return Err(invalid(&"its IPv6 address must not have a zone"));
                }
                Err(_) => GrpcTargetAddress::Name(host.to_owned(), port),
            },
        };
        if is_secure && roots.is_none() {
            // Envoy has no default: it would send its token to anybody, and accept keys and routes from there.
            let failure =
                CliFailure::usage(format!("Envoy needs a CA to verify the agent at {text}"));
            return Err(
                failure.hint("pass -grpc-ca-file or -grpc-ca-path, or set CONSUL_GRPC_CACERT")
            );
        }
        Ok(Self {
            address,
            tls: roots.filter(|_| is_secure),
        })
    }

    fn cluster(&self) -> Value {
        let socket = |host: &str, port: u16| json!({"socket_address": {"address": host, "port_value": port}});
        let (kind, address) = match &self.address {
            GrpcTargetAddress::Ip(at) => ("STATIC", socket(&at.ip().to_string(), at.port())),
            GrpcTargetAddress::Name(name, port) => ("STRICT_DNS", socket(name, *port)),
            GrpcTargetAddress::Unix(path) => ("STATIC", json!({"pipe": {"path": path}})),
        };
        let http2 = json!({"connection_keepalive": {"interval": "30s", "timeout": "20s"}});
        let mut cluster = json!({
            "name": AGENT,
            "type": kind,
            "connect_timeout": "1s",
            "typed_extension_protocol_options": {
                "envoy.extensions.upstreams.http.v3.HttpProtocolOptions": {
                    "@type": "type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions",
                    "explicit_http_config": {"http2_protocol_options": http2},
                },
            },
            "load_assignment": {
                "cluster_name": AGENT,
                "endpoints": [{"lb_endpoints": [{"endpoint": {"address": address}}]}],
            },
        });
        if let Some(tls) = &self.tls {
            cluster["transport_socket"] = json!({
                "name": "envoy.transport_sockets.tls",
                "typed_config": {
                    "@type": "type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.UpstreamTlsContext",
                    "common_tls_context": tls.tls_context(),
                },
            });
        }
        cluster
    }
}

impl EnvoyBootstrap<'_> {
    pub(super) fn json(&self) -> Value {
        let from_agent =
            json!({"ads": {}, "initial_fetch_timeout": "0s", "resource_api_version": "V3"});
        let metadata = match self.token {
            "" => json!([]),
            token => json!([{"key": "x-consul-token", "value": token}]),
        };
        let mut admin = json!({"address": {"socket_address": {
            "address": self.admin.ip().to_string(),
            "port_value": self.admin.port(),
        }}});
        if let Some(path) = self.admin_log {
            admin["access_log"] = json!([{
                "name": "envoy.access_loggers.file",
                "typed_config": {
                    "@type": "type.googleapis.com/envoy.extensions.access_loggers.file.v3.FileAccessLog",
                    "path": path,
                },
            }]);
        }
        json!({
            "admin": admin,
            "node": {
                "id": self.proxy_id,
                "cluster": self.service,
                "metadata": {"namespace": self.namespace, "partition": "default"},
            },
            "dynamic_resources": {
                "cds_config": from_agent,
                "lds_config": from_agent,
                "ads_config": {
                    "api_type": "DELTA_GRPC",
                    "transport_api_version": "V3",
                    "grpc_services": [{
                        "initial_metadata": metadata,
                        "envoy_grpc": {"cluster_name": AGENT},
                    }],
                },
            },
            "static_resources": {"clusters": [self.agent.cluster()]},
            // Patterns of intentions and routes can be larger than Envoy allows by default.
            "layered_runtime": {"layers": [{
                "name": "base",
                "static_layer": {"re2.max_program_size.error_level": 1_048_576},
            }]},
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_agents_address_has_the_forms_of_consuls_flag() {
        let ip = |text: &str| GrpcTargetAddress::Ip(text.parse().unwrap());
        for (text, roots, address, has_tls) in [
            ("127.0.0.1:8502", None, ip("127.0.0.1:8502"), false),
            ("localhost:8502", None, ip("127.0.0.1:8502"), false),
            ("http://[::1]:8502", None, ip("[::1]:8502"), false),
            (
                "https://10.0.0.1:8503",
                Some("PEM"),
                ip("10.0.0.1:8503"),
                true,
            ),
            ("10.0.0.1:8503", Some("PEM"), ip("10.0.0.1:8503"), true),
            (
                "agent.example:8502",
                None,
                GrpcTargetAddress::Name("agent.example".to_owned(), 8502),
                false,
            ),
            (
                "unix://alloc/grpc.sock",
                Some("PEM"),
                GrpcTargetAddress::Unix("alloc/grpc.sock".to_owned()),
                true,
            ),
            (
                "unix:///run/grpc.sock",
                None,
                GrpcTargetAddress::Unix("/run/grpc.sock".to_owned()),
                false,
            ),
        ] {
            let roots = roots.map(|roots: &str| GrpcTrust::Roots(roots.to_owned()));
            let target = GrpcTarget::parse(text, roots).unwrap();
            assert_eq!((target.address, target.tls.is_some()), (address, has_tls));
        }
        for bad in [
            "127.0.0.1",
            "a:b",
            "::1",
            "https://10.0.0.1:8503",
            "u@h:1",
            "h:0",
            "h:1/a",
            "h/a:1",
        ] {
            assert!(GrpcTarget::parse(bad, None).is_err(), "{bad}");
        }
    }

    #[test]
    fn the_token_is_sent_only_if_there_is_one() {
        let agent = GrpcTarget::parse("127.0.0.1:8502", None).unwrap();
        let bootstrap = |token| {
            let bootstrap = EnvoyBootstrap {
                namespace: "default",
                proxy_id: "web-sidecar-proxy",
                service: "web",
                agent: &agent,
                token,
                admin: ([127, 0, 0, 1], 19_000).into(),
                admin_log: None,
            };
            let json = bootstrap.json();
            json["dynamic_resources"]["ads_config"]["grpc_services"][0]["initial_metadata"].clone()
        };
        assert_eq!(bootstrap(""), json!([]));
        let expected = json!([{"key": "x-consul-token", "value": "s3cret"}]);
        assert_eq!(bootstrap("s3cret"), expected);
    }
}
