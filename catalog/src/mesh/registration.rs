//! Parses proxy registrations.
//!
//! Defines the fields of Consul's `Proxy` object, and parses its stored JSON into a [`ProxyRegistration`]. Only field
//! types are checked here. Full validation happens at registration time, in `agent/src/local`.
//!
//! See the Consul docs, "Proxy service registration" and "Upstream configuration".

use serde_json::{Map, Value};
use weft_proto::v1;

use super::CONNECT_PROXY;
use crate::config_entry::ConfigEntryError;
use crate::config_entry::form::{
    ConfigField as _, EntryReadContext, FieldPath, FieldSchema, OpaqueMap, form,
};
use crate::config_entry::service::{
    AccessLogs, EnvoyExtension, ExposedPaths, MeshGateway, TransparentProxy,
};

/// Default address of applications and local listeners.
const LOOPBACK: &str = "127.0.0.1";
/// The fields of a `Proxy` object.
pub const FIELDS: &[FieldSchema] = ProxyFields::MEMBERS;

form! {
    /// The `Proxy` object of a registration.
    ProxyFields {
        destination_service_name: String = "DestinationServiceName",
        destination_service_id: String = "DestinationServiceID",
        local_service_address: String = "LocalServiceAddress",
        local_service_port: i64 = "LocalServicePort",
        local_service_socket_path: String = "LocalServiceSocketPath",
        mode: String = "Mode",
        transparent_proxy: TransparentProxy = "TransparentProxy",
        mutual_tls_mode: String = "MutualTLSMode",
        config: OpaqueMap = "Config",
        upstreams: Vec<UpstreamFields> = "Upstreams",
        mesh_gateway: MeshGateway = "MeshGateway",
        expose: ExposedPaths = "Expose",
        access_logs: AccessLogs = "AccessLogs",
        envoy_extensions: Vec<EnvoyExtension> = "EnvoyExtensions",
    }
}

form! {
    /// An element of `Upstreams`.
    UpstreamFields {
        destination_type: String = "DestinationType",
        destination_namespace: String = "DestinationNamespace",
        destination_partition: String = "DestinationPartition",
        destination_peer: String = "DestinationPeer",
        destination_name: String = "DestinationName",
        destination_port: String = "DestinationPort",
        datacenter: String = "Datacenter",
        local_bind_address: String = "LocalBindAddress",
        local_bind_port: i64 = "LocalBindPort",
        local_bind_socket_path: String = "LocalBindSocketPath",
        local_bind_socket_mode: String = "LocalBindSocketMode",
        config: OpaqueMap = "Config",
        mesh_gateway: MeshGateway = "MeshGateway",
        centrally_configured: bool = "CentrallyConfigured",
    }
}

/// A registered sidecar proxy.
#[derive(Clone, Debug, PartialEq)]
pub struct ProxyRegistration {
    /// Name of the service behind the proxy.
    pub destination_name: String,
    /// ID of the service instance behind the proxy, or empty if not specified.
    pub destination_id: String,
    /// Socket that the application listens on. The port is 0 if unknown.
    pub local: LocalSocket,
    /// The services that the application calls.
    pub upstreams: Vec<RegisteredUpstream>,
    /// The `Config` object. The supported keys depend on the proxy implementation.
    pub config: Map<String, Value>,
    /// True if `Mode` is `transparent`, in which the operating system redirects the application's connections to the
    /// proxy.
    pub is_transparent: bool,
    /// Port that outbound connections are redirected to (`OutboundListenerPort`). If 0, the program that runs the proxy
    /// chooses the port.
    pub outbound_port: u16,
    /// True if `MutualTLSMode` is `permissive`, which also allows plaintext connections to the application's port.
    pub is_permissive: bool,
}

/// A socket on this host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LocalSocket {
    Tcp {
        /// IP address as written in the registration.
        address: String,
        port: u16,
    },
    /// A unix domain socket.
    Unix {
        path: String,
        /// Permission bits to set on the socket file when listening.
        mode: Option<u32>,
    },
}

/// A service that the application calls through the proxy.
#[derive(Clone, Debug, PartialEq)]
pub struct RegisteredUpstream {
    pub name: String,
    /// `service`, `prepared_query` or empty.
    pub destination_type: String,
    /// Peered cluster that the service belongs to, or empty for the local cluster.
    pub peer: String,
    /// Name of the service port, or empty for the default port.
    pub port: String,
    /// Datacenter of the service, or empty for the local datacenter.
    pub datacenter: String,
    /// Socket on which the proxy accepts the application's connections to this service.
    pub local_bind: LocalSocket,
    /// The `Config` object. The supported keys depend on the proxy implementation.
    pub config: Map<String, Value>,
    /// `MeshGateway.Mode`: `local`, `remote`, `none` or empty.
    pub mesh_gateway: String,
}

/// Error returned when a registration does not describe a usable proxy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProxyRegistrationError {
    /// The service's kind is not `connect-proxy`.
    #[error("kind {0:?} is not a service proxy")]
    Kind(String),
    /// The stored `Proxy` object is not valid JSON.
    #[error("its Proxy cannot be read: {0}")]
    Json(String),
    /// `DestinationServiceName` is missing or empty.
    #[error("Proxy.DestinationServiceName is empty")]
    Destination,
    /// A port number is out of range.
    #[error("{0} is {1}, which is not a valid port")]
    Port(&'static str, i64),
    /// The mode is not an octal number.
    #[error("LocalBindSocketMode {0:?} is not an octal number")]
    Mode(String),
}

impl ProxyRegistration {
    /// Parses the proxy registration of `service`.
    ///
    /// Returns a [`ProxyRegistrationError`] if the registration is unusable.
    pub fn from_service(service: &v1::Service) -> Result<Self, ProxyRegistrationError> {
        if service.kind != CONNECT_PROXY {
            return Err(ProxyRegistrationError::Kind(service.kind.clone()));
        }
        let unreadable = |why: String| ProxyRegistrationError::Json(why);
        let proxy: Value =
            serde_json::from_str(&service.proxy_json).map_err(|why| unreadable(why.to_string()))?;
        // Ignore fields that fail to parse, because the registration was already accepted, possibly by a different
        // version.
        let mut reading = EntryReadContext::tolerant();
        let proxy = ProxyFields::read(&proxy, &FieldPath::Root, &mut reading)
            .map_err(|why| unreadable(why.to_string()))?;
        if proxy.destination_service_name.is_empty() {
            return Err(ProxyRegistrationError::Destination);
        }
        let path = proxy.local_service_socket_path;
        let local = if path.is_empty() {
            LocalSocket::Tcp {
                address: or_loopback(proxy.local_service_address),
                port: port("LocalServicePort", proxy.local_service_port)?,
            }
        } else {
            LocalSocket::Unix { path, mode: None }
        };
        let outbound_port = i64::from(proxy.transparent_proxy.outbound_listener_port);
        let upstreams = proxy
            .upstreams
            .into_iter()
            .map(RegisteredUpstream::from_fields);
        Ok(Self {
            destination_name: proxy.destination_service_name,
            destination_id: proxy.destination_service_id,
            local,
            upstreams: upstreams.collect::<Result<_, _>>()?,
            config: proxy.config.map,
            is_transparent: proxy.mode == "transparent",
            outbound_port: port("OutboundListenerPort", outbound_port)?,
            is_permissive: proxy.mutual_tls_mode == "permissive",
        })
    }
}

/// Checks the field types in the `Proxy` object of a new registration. `path` is the object's name in error messages.
///
/// Returns an error for the first value that [`ProxyRegistration::from_service`] would skip.
pub fn check_types(path: &str, proxy: &Value) -> Result<(), ConfigEntryError> {
    let mut reading = EntryReadContext::new(false);
    ProxyFields::read(proxy, &FieldPath::Root.member(path), &mut reading).map(drop)
}

impl RegisteredUpstream {
    fn from_fields(fields: UpstreamFields) -> Result<Self, ProxyRegistrationError> {
        let path = fields.local_bind_socket_path;
        let local_bind = if path.is_empty() {
            LocalSocket::Tcp {
                address: or_loopback(fields.local_bind_address),
                port: port("LocalBindPort", fields.local_bind_port)?,
            }
        } else {
            let mode = fields.local_bind_socket_mode;
            let bits = u32::from_str_radix(&mode, 8);
            let mode = match bits {
                _ if mode.is_empty() => None,
                Ok(bits) if bits <= 0o7777 => Some(bits),
                _ => return Err(ProxyRegistrationError::Mode(mode)),
            };
            LocalSocket::Unix { path, mode }
        };
        Ok(Self {
            name: fields.destination_name,
            destination_type: fields.destination_type,
            peer: fields.destination_peer,
            port: fields.destination_port,
            datacenter: fields.datacenter,
            local_bind,
            config: fields.config.map,
            mesh_gateway: fields.mesh_gateway.mode,
        })
    }
}

fn or_loopback(address: String) -> String {
    if address.is_empty() {
        LOOPBACK.to_owned()
    } else {
        address
    }
}

fn port(name: &'static str, number: i64) -> Result<u16, ProxyRegistrationError> {
    u16::try_from(number).map_err(|_| ProxyRegistrationError::Port(name, number))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn service(proxy: &Value) -> v1::Service {
        v1::Service {
            kind: CONNECT_PROXY.to_owned(),
            proxy_json: proxy.to_string(),
            ..v1::Service::default()
        }
    }

    #[test]
    fn omitted_fields_use_consul_defaults() {
        let proxy = json!({"DestinationServiceName": "web", "LocalServicePort": 80,
            "Upstreams": [{"DestinationName": "db", "LocalBindPort": 5432, "Config": {"connect_timeout_ms": 7}}]});
        let read = ProxyRegistration::from_service(&service(&proxy)).unwrap();
        let tcp = |port| LocalSocket::Tcp {
            address: LOOPBACK.to_owned(),
            port,
        };
        assert_eq!(
            (&read.local, &read.upstreams[0].local_bind),
            (&tcp(80), &tcp(5432))
        );
        assert_eq!(read.upstreams[0].config["connect_timeout_ms"], 7);
    }

    #[test]
    fn parses_unix_socket_paths_and_mode() {
        let proxy = json!({"DestinationServiceName": "web", "LocalServiceSocketPath": "/run/web",
            "Upstreams": [{"DestinationName": "db", "LocalBindSocketPath": "/run/db", "LocalBindSocketMode": "0660"}]});
        let read = ProxyRegistration::from_service(&service(&proxy)).unwrap();
        let unix = |path: &str, mode| LocalSocket::Unix {
            path: path.to_owned(),
            mode,
        };
        assert_eq!(read.local, unix("/run/web", None));
        assert_eq!(read.upstreams[0].local_bind, unix("/run/db", Some(0o660)));
    }

    #[test]
    fn invalid_proxy_registration_returns_specific_error() {
        let refused = |proxy: Value| ProxyRegistration::from_service(&service(&proxy)).unwrap_err();
        assert_eq!(refused(json!({})), ProxyRegistrationError::Destination);
        let high = json!({"DestinationServiceName": "web", "LocalServicePort": 70_000});
        assert_eq!(
            refused(high),
            ProxyRegistrationError::Port("LocalServicePort", 70_000)
        );
        let mode = json!({"DestinationServiceName": "web", "Upstreams": [
            {"DestinationName": "db", "LocalBindSocketPath": "/run/db", "LocalBindSocketMode": "rw"}]});
        assert_eq!(refused(mode), ProxyRegistrationError::Mode("rw".to_owned()));
        let plain = v1::Service::default();
        assert_eq!(
            ProxyRegistration::from_service(&plain),
            Err(ProxyRegistrationError::Kind(String::new()))
        );
    }
}
