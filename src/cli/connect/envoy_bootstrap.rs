//! Builds Envoy's bootstrap JSON, which contains the proxy's identity and the address of the agent that serves the
//! remaining configuration. This module does not contact the agent.
//!
//! See Envoy docs, "Bootstrap", and Consul docs, "Commands: Connect Envoy".

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use serde_json::{Value, json};
use weft_agent::ENVOY_CA_SECRET;
use weft_base::address::{AddressScheme, HttpAddress};
use weft_cli::failure::CliFailure;

/// Name of the Envoy cluster that points to the agent, as in Consul.
const AGENT: &str = "local_agent";

/// The settings that Envoy needs before it connects to the agent.
pub(super) struct EnvoyBootstrap<'a> {
    /// Namespace-qualified ID of the proxy. An older agent that ignores `namespace` therefore finds no proxy instead of
    /// the wrong proxy.
    pub(super) proxy_id: &'a str,
    pub(super) namespace: &'a str,
    /// Name of the service that the proxy represents.
    pub(super) service: &'a str,
    pub(super) agent: &'a GrpcTarget,
    /// ACL token secret, or an empty string if there is no token.
    pub(super) token: &'a str,
    /// Address of Envoy's admin API.
    pub(super) admin: SocketAddr,
    /// Path of the access log for Envoy's admin API. `None` disables the log.
    pub(super) admin_log: Option<&'a str>,
}

/// The agent's gRPC endpoint, to which Envoy connects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct GrpcTarget {
    pub(super) address: GrpcTargetAddress,
    /// CAs used to verify the agent, or `None` for a plaintext connection.
    pub(super) tls: Option<GrpcTrust>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum GrpcTargetAddress {
    Ip(SocketAddr),
    Name(String, u16),
    Unix(String),
}

/// Source of the CAs that verify the agent's certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum GrpcTrust {
    /// PEM-encoded CA certificates.
    Roots(String),
    /// Absolute path of the CA file that the agent maintains. Envoy reloads the file when it changes.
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
    /// Parses `host:port`, `http://…`, `https://…` or `unix:///path`. If `roots` is set, TLS is used unless the scheme
    /// is `http`.
    pub(super) fn parse(text: &str, roots: Option<GrpcTrust>) -> Result<Self, CliFailure> {
        if let Some(path) = text.strip_prefix("unix://") {
            return Ok(Self {
                address: GrpcTargetAddress::Unix(path.to_owned()),
                // TLS may apply to a Unix socket too, because Nomad's socket forwards the raw bytes to the agent's
                // port.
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
            // Use 127.0.0.1 explicitly, because `localhost` may resolve to an address on which the agent does not
            // listen.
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
            // Envoy has no default trust store. Without a CA, it would send its token to any server and accept keys and
            // routes from that server.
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
            // Raise the regex size limit, because patterns in intentions and routes can exceed Envoy's default.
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
    fn grpc_address_accepts_same_formats_as_consul() {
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
    fn token_metadata_is_omitted_when_token_is_empty() {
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
