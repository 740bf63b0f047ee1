//! Fields and validation of the `ingress-gateway` and `terminating-gateway` config entries, which configure traffic
//! into and out of the mesh.
//!
//! See the Consul docs, "Ingress gateway" and "Terminating gateway".

use std::collections::{BTreeMap, BTreeSet};

use super::ConfigEntryError;
use super::form::form;
use super::mesh::check_tls;
use super::namespaces::is_wildcard;
use super::routing::HeaderModifiers;
use super::service::{L7, PassiveHealthCheck};

form! {
    /// A certificate from a secret discovery service (SDS).
    SdsCertificate {
        cluster_name: String = "ClusterName",
        cert_resource: String = "CertResource",
    }
}

form! {
    /// The config entry `ingress-gateway`.
    IngressGateway {
        tls: IngressTls = "TLS" always,
        defaults: Option<IngressDefaults> = "Defaults",
        listeners: Vec<IngressListener> = "Listeners" always,
        meta: BTreeMap<String, String> = "Meta",
    }
}

form! {
    /// TLS settings of a gateway or listener.
    IngressTls {
        enabled: bool = "Enabled" always,
        sds: Option<SdsCertificate> = "SDS",
        min_version: String = "TLSMinVersion",
        max_version: String = "TLSMaxVersion",
        cipher_suites: Vec<String> = "CipherSuites",
    }
}

form! {
    /// Default limits for all services.
    IngressDefaults {
        max_connections: u32 = "MaxConnections",
        max_pending_requests: u32 = "MaxPendingRequests",
        max_concurrent_requests: u32 = "MaxConcurrentRequests",
        passive_health_check: Option<PassiveHealthCheck> = "PassiveHealthCheck",
    }
}

form! {
    /// A listener of an ingress gateway.
    IngressListener {
        port: u32 = "Port" always,
        protocol: String = "Protocol" always,
        tls: Option<IngressTls> = "TLS",
        services: Vec<IngressService> = "Services" always,
    }
}

form! {
    /// A service that is reachable through a listener.
    IngressService {
        name: String = "Name" always,
        hosts: Vec<String> = "Hosts" always,
        tls: Option<IngressServiceTls> = "TLS",
        request_headers: Option<HeaderModifiers> = "RequestHeaders",
        response_headers: Option<HeaderModifiers> = "ResponseHeaders",
        max_connections: u32 = "MaxConnections",
        max_pending_requests: u32 = "MaxPendingRequests",
        max_concurrent_requests: u32 = "MaxConcurrentRequests",
        passive_health_check: Option<PassiveHealthCheck> = "PassiveHealthCheck",
    }
}

form! {
    /// TLS settings of one service.
    IngressServiceTls { sds: Option<SdsCertificate> = "SDS" }
}

impl IngressGateway {
    pub(crate) fn normalise(&mut self) {
        for listener in &mut self.listeners {
            listener.protocol.make_ascii_lowercase();
            if listener.protocol.is_empty() {
                "tcp".clone_into(&mut listener.protocol);
            }
        }
    }

    pub(crate) fn validate(&self) -> Result<(), ConfigEntryError> {
        check_ingress_tls("TLS", &self.tls)?;
        if let Some(check) = self
            .defaults
            .as_ref()
            .and_then(|defaults| defaults.passive_health_check.as_ref())
        {
            check.validate("Defaults.PassiveHealthCheck")?;
        }
        let mut ports = BTreeSet::new();
        for listener in &self.listeners {
            if !ports.insert(listener.port) {
                return Err(ConfigEntryError::invalid(format!(
                    "port {} declared on two listeners",
                    listener.port
                )));
            }
            listener.validate()?;
        }
        Ok(())
    }
}

pub(crate) fn check_ingress_tls(place: &str, tls: &IngressTls) -> Result<(), ConfigEntryError> {
    check_tls(
        place,
        &tls.min_version,
        &tls.max_version,
        &tls.cipher_suites,
    )
}

/// Validates a host name. A wildcard is only allowed as the whole name or as the first label.
pub(crate) fn check_hostname(place: &str, hostname: &str) -> Result<(), ConfigEntryError> {
    let rest = hostname.strip_prefix("*.").unwrap_or(hostname);
    if hostname == "*" || (!rest.is_empty() && !rest.contains('*')) {
        return Ok(());
    }
    Err(ConfigEntryError::invalid(format!(
        "{place} {hostname:?} is not valid: a wildcard must be the whole name or the first label, as in *.example.com"
    )))
}

impl IngressListener {
    fn validate(&self) -> Result<(), ConfigEntryError> {
        let port = self.port;
        let refuse = |why: String| {
            Err(ConfigEntryError::invalid(format!(
                "{why} (listener on port {port})"
            )))
        };
        if !(1..=65_535).contains(&port) {
            return Err(ConfigEntryError::invalid(format!(
                "a listener's Port must be between 1 and 65535, not {port}"
            )));
        }
        let http = L7.contains(&self.protocol.as_str());
        if !http && self.protocol != "tcp" {
            return Err(ConfigEntryError::invalid(format!(
                "protocol must be 'tcp', 'http', 'http2', or 'grpc'. '{}' is an unsupported protocol",
                self.protocol
            )));
        }
        if let Some(tls) = &self.tls {
            check_ingress_tls(&format!("Listeners[port {port}].TLS"), tls)?;
        }
        let Some(first) = self.services.first() else {
            return Err(ConfigEntryError::invalid(format!(
                "No service declared for listener with port {port}"
            )));
        };
        if self.services.len() > 1 && self.protocol == "tcp" {
            return refuse(
                "Multiple services per listener are only supported for protocol = 'http'".into(),
            );
        }
        if is_wildcard(&first.name) && self.protocol == "tcp" {
            return refuse("Wildcard service name is only valid for protocol = 'http'".into());
        }
        let mut names = BTreeSet::new();
        let mut hosts = BTreeSet::new();
        for service in &self.services {
            if service.name.is_empty() {
                return refuse("Service name cannot be blank".into());
            }
            if !http && !service.hosts.is_empty() {
                return refuse(
                    "Associating hosts to a service is not supported for the tcp protocol".into(),
                );
            }
            if is_wildcard(&service.name) && !service.hosts.is_empty() {
                return refuse("Associating hosts to a wildcard service is not supported".into());
            }
            if !names.insert(service.name.to_ascii_lowercase()) {
                return refuse(format!(
                    "Service {} cannot be added multiple times",
                    service.name
                ));
            }
            for host in &service.hosts {
                check_hostname(&format!("listener on port {port}: host"), host)?;
                if !hosts.insert(host.to_ascii_lowercase()) {
                    return refuse(format!(
                        "Hosts must be unique within a specific listener: {host:?}"
                    ));
                }
            }
        }
        Ok(())
    }
}

form! {
    /// The config entry `terminating-gateway`.
    TerminatingGateway {
        services: Vec<LinkedService> = "Services" always,
        meta: BTreeMap<String, String> = "Meta",
    }
}

form! {
    /// A service outside the mesh that is reached through the gateway.
    LinkedService {
        name: String = "Name",
        ca_file: String = "CAFile",
        cert_file: String = "CertFile",
        key_file: String = "KeyFile",
        sni: String = "SNI",
        disable_auto_host_rewrite: bool = "DisableAutoHostRewrite",
        sds: Option<SdsCertificate> = "SDS",
    }
}

impl TerminatingGateway {
    pub(crate) fn validate(&self) -> Result<(), ConfigEntryError> {
        let mut seen = BTreeSet::new();
        for service in &self.services {
            if service.name.is_empty() {
                return Err(ConfigEntryError::invalid("Service name cannot be blank."));
            }
            if !seen.insert(service.name.to_ascii_lowercase()) {
                return Err(ConfigEntryError::invalid(format!(
                    "Service {:?} was specified more than once within a namespace",
                    service.name
                )));
            }
            let own = [&service.cert_file, &service.key_file];
            let some = own.iter().any(|file| !file.is_empty());
            let all = own.iter().all(|file| !file.is_empty()) && !service.ca_file.is_empty();
            if some && !all {
                return Err(ConfigEntryError::invalid(format!(
                    "Service {:?} must have a CertFile, CAFile, and KeyFile specified for TLS origination",
                    service.name
                )));
            }
        }
        Ok(())
    }
}
