//! Fields and validation of the mesh-wide config entries `mesh`, `jwt-provider` and `exported-services`.
//!
//! Remote key sets are not fetched here.
//!
//! See the Consul docs, "Mesh", "JWT provider" and "Exported services".

use std::collections::{BTreeMap, BTreeSet};

use super::ConfigEntryError;
use super::form::form;
use super::quantity::GoDuration;
use super::value_checks::{not_negative, one_of};

/// TLS versions as spelled by Consul, oldest first. The first two values select the version automatically.
pub(crate) const TLS_VERSIONS: [&str; 6] =
    ["", "TLS_AUTO", "TLSv1_0", "TLSv1_1", "TLSv1_2", "TLSv1_3"];
const ESCAPED_SLASHES: [&str; 6] = [
    "",
    "IMPLEMENTATION_SPECIFIC_DEFAULT",
    "KEEP_UNCHANGED",
    "REJECT_REQUEST",
    "UNESCAPE_AND_REDIRECT",
    "UNESCAPE_AND_FORWARD",
];
const UNDERSCORES: [&str; 4] = ["", "ALLOW", "REJECT_REQUEST", "DROP_HEADER"];
/// Default clock skew allowed when checking a JWT's validity period, in seconds.
const CLOCK_SKEW_SECONDS: u32 = 30;

form! {
    /// The config entry `mesh`.
    MeshConfigEntry {
        transparent_proxy: MeshTransparentProxy = "TransparentProxy" always,
        allow_permissive_mutual_tls: bool = "AllowEnablingPermissiveMutualTLS",
        validate_clusters: bool = "ValidateClusters",
        tls: Option<MeshTls> = "TLS",
        http: Option<MeshHttp> = "HTTP",
        peering: Option<PeeringMesh> = "Peering",
        meta: BTreeMap<String, String> = "Meta",
    }
}

form! {
    /// Settings of transparent proxies.
    MeshTransparentProxy { mesh_destinations_only: bool = "MeshDestinationsOnly" always }
}

form! {
    /// TLS versions and cipher suites of proxies.
    MeshTls {
        incoming: Option<DirectionalTls> = "Incoming",
        outgoing: Option<DirectionalTls> = "Outgoing",
    }
}

form! {
    /// TLS settings of incoming or outgoing connections.
    DirectionalTls {
        min_version: String = "TLSMinVersion",
        max_version: String = "TLSMaxVersion",
        cipher_suites: Vec<String> = "CipherSuites",
    }
}

form! {
    /// Mesh-wide HTTP settings for proxies.
    MeshHttp {
        sanitize_client_cert: bool = "SanitizeXForwardedClientCert" always,
        incoming: Option<MeshHttpIncoming> = "Incoming",
    }
}

form! {
    /// Settings for inbound HTTP requests.
    MeshHttpIncoming { normalization: Option<RequestNormalization> = "RequestNormalization" }
}

form! {
    /// Normalization applied to a request before intentions are checked.
    RequestNormalization {
        insecure_disable_path_normalization: bool = "InsecureDisablePathNormalization",
        merge_slashes: bool = "MergeSlashes",
        escaped_slashes: String = "PathWithEscapedSlashesAction",
        underscores: String = "HeadersWithUnderscoresAction",
    }
}

form! {
    /// Settings for connecting to peered clusters.
    PeeringMesh { through_gateways: bool = "PeerThroughMeshGateways" }
}

impl MeshConfigEntry {
    pub(crate) fn validate(&self) -> Result<(), ConfigEntryError> {
        if let Some(tls) = &self.tls {
            for (place, direction) in [
                ("TLS.Incoming", &tls.incoming),
                ("TLS.Outgoing", &tls.outgoing),
            ] {
                if let Some(tls) = direction {
                    check_tls(
                        place,
                        &tls.min_version,
                        &tls.max_version,
                        &tls.cipher_suites,
                    )?;
                }
            }
        }
        let incoming = self.http.as_ref().and_then(|http| http.incoming.as_ref());
        let Some(normalization) = incoming.and_then(|incoming| incoming.normalization.as_ref())
        else {
            return Ok(());
        };
        let place = "HTTP.Incoming.RequestNormalization";
        one_of(
            &format!("{place}.PathWithEscapedSlashesAction"),
            &normalization.escaped_slashes,
            &ESCAPED_SLASHES,
        )?;
        one_of(
            &format!("{place}.HeadersWithUnderscoresAction"),
            &normalization.underscores,
            &UNDERSCORES,
        )
    }
}

/// Checks that both TLS versions are valid and that `min` does not exceed `max`. Rejects cipher suites if the minimum
/// version is TLS 1.3.
pub(crate) fn check_tls(
    place: &str,
    min: &str,
    max: &str,
    suites: &[String],
) -> Result<(), ConfigEntryError> {
    one_of(&format!("{place}.TLSMinVersion"), min, &TLS_VERSIONS)?;
    one_of(&format!("{place}.TLSMaxVersion"), max, &TLS_VERSIONS)?;
    let rank = |version: &str| {
        TLS_VERSIONS
            .iter()
            .position(|known| *known == version)
            .unwrap_or(0)
    };
    let low = rank(min);
    let high = rank(max);
    // Ranks 0 and 1 (empty and `TLS_AUTO`) select the version automatically, so they are excluded from the comparison.
    if low > 1 && high > 1 && low > high {
        return Err(ConfigEntryError::invalid(format!(
            "configuring max version {max} less than the configured min version {min} is invalid ({place})"
        )));
    }
    if !suites.is_empty() && min == "TLSv1_3" {
        return Err(ConfigEntryError::invalid(format!(
            "{place}.CipherSuites: configuring CipherSuites is only applicable to connections negotiated with TLS 1.2 or earlier"
        )));
    }
    Ok(())
}

form! {
    /// The config entry `jwt-provider`.
    JwtProvider {
        key_set: Option<JwtKeySet> = "JSONWebKeySet",
        issuer: String = "Issuer",
        audiences: Vec<String> = "Audiences",
        locations: Vec<JwtLocation> = "Locations",
        forwarding: Option<JwtForwarding> = "Forwarding",
        clock_skew_seconds: u32 = "ClockSkewSeconds",
        cache: Option<JwtCache> = "CacheConfig",
        meta: BTreeMap<String, String> = "Meta",
    }
}

form! {
    /// Source of the keys that verify tokens.
    JwtKeySet {
        local: Option<LocalJwtKeys> = "Local",
        remote: Option<RemoteJwtKeys> = "Remote",
    }
}

form! {
    /// A key set that is given inline or read from a file.
    LocalJwtKeys {
        jwks: String = "JWKS",
        filename: String = "Filename",
    }
}

form! {
    /// Keys that are fetched from a URI.
    RemoteJwtKeys {
        uri: String = "URI",
        request_timeout_ms: u32 = "RequestTimeoutMs",
        cache_duration: GoDuration = "CacheDuration" nanos,
        fetch_asynchronously: bool = "FetchAsynchronously",
        use_sni: bool = "UseSNI",
        retry_policy: Option<JwksRetryPolicy> = "RetryPolicy",
        cluster: Option<KeyCluster> = "JWKSCluster",
    }
}

form! {
    /// Retry policy for fetching a remote key set.
    JwksRetryPolicy {
        num_retries: u32 = "NumRetries",
        back_off: Option<JwksBackOff> = "RetryPolicyBackOff",
    }
}

form! {
    /// Backoff between retries of a key set fetch.
    JwksBackOff {
        base: GoDuration = "BaseInterval" nanos,
        max: GoDuration = "MaxInterval" nanos,
    }
}

form! {
    /// Connection settings for the JWKS server.
    KeyCluster {
        discovery_type: String = "DiscoveryType",
        tls_certificates: Option<KeyClusterTls> = "TLSCertificates",
        connect_timeout: GoDuration = "ConnectTimeout" nanos,
    }
}

form! {
    /// CA used to verify the certificate of the JWKS server.
    KeyClusterTls {
        provider_instance: Option<CertificateProvider> = "CaCertificateProviderInstance",
        trusted_ca: Option<TrustedCa> = "TrustedCA",
    }
}

form! {
    /// A certificate provider, by name.
    CertificateProvider {
        instance_name: String = "InstanceName",
        certificate_name: String = "CertificateName",
    }
}

form! {
    /// A CA certificate from one of four sources.
    TrustedCa {
        filename: String = "Filename",
        environment_variable: String = "EnvironmentVariable",
        inline_string: String = "InlineString",
        inline_bytes: String = "InlineBytes",
    }
}

form! {
    /// Location of the JWT in a request.
    JwtLocation {
        header: Option<JwtHeader> = "Header",
        query_param: Option<JwtName> = "QueryParam",
        cookie: Option<JwtName> = "Cookie",
    }
}

form! {
    /// A token in a header.
    JwtHeader {
        name: String = "Name",
        value_prefix: String = "ValuePrefix",
        forward: bool = "Forward",
    }
}

form! {
    /// A token in a query parameter or cookie.
    JwtName { name: String = "Name" }
}

form! {
    /// Settings for forwarding the JWT payload to the service.
    JwtForwarding {
        header_name: String = "HeaderName",
        pad: bool = "PadForwardPayloadHeader",
    }
}

form! {
    /// Number of verified tokens to cache.
    JwtCache { size: u32 = "Size" }
}

impl JwtProvider {
    pub(crate) fn normalise(&mut self) {
        if self.clock_skew_seconds == 0 {
            self.clock_skew_seconds = CLOCK_SKEW_SECONDS;
        }
    }

    pub(crate) fn validate(&self) -> Result<(), ConfigEntryError> {
        let refuse = |why: &str| Err(ConfigEntryError::invalid(why));
        let Some(keys) = &self.key_set else {
            return refuse("JSONWebKeySet is required");
        };
        match (&keys.local, &keys.remote) {
            (None, None) | (Some(_), Some(_)) => {
                return refuse("must specify exactly one of Local or Remote JSON Web key set");
            }
            (Some(local), None) => {
                if local.jwks.is_empty() == local.filename.is_empty() {
                    return refuse(
                        "must specify exactly one of String or filename for local keyset: JWKS or Filename",
                    );
                }
            }
            (None, Some(remote)) => check_remote(remote)?,
        }
        for (at, location) in self.locations.iter().enumerate() {
            let names = [
                location.header.as_ref().map(|header| &header.name),
                location.query_param.as_ref().map(|param| &param.name),
                location.cookie.as_ref().map(|cookie| &cookie.name),
            ];
            let set: Vec<&String> = names.into_iter().flatten().collect();
            if set.len() != 1 || set[0].is_empty() {
                return Err(ConfigEntryError::invalid(format!(
                    "Locations[{at}]: must set exactly one of: JWT location header, query param or cookie, with its Name"
                )));
            }
        }
        match &self.forwarding {
            Some(forwarding) if forwarding.header_name.is_empty() => {
                refuse("Header name required for forwarding config: Forwarding.HeaderName")
            }
            _ => Ok(()),
        }
    }
}

fn check_remote(remote: &RemoteJwtKeys) -> Result<(), ConfigEntryError> {
    let known = remote.uri.starts_with("http://") || remote.uri.starts_with("https://");
    if !known {
        return Err(ConfigEntryError::invalid(format!(
            "JSONWebKeySet.Remote.URI is required and begins with http:// or https://, not {:?}",
            remote.uri
        )));
    }
    not_negative("JSONWebKeySet.Remote.CacheDuration", remote.cache_duration)?;
    let policy = remote.retry_policy.as_ref();
    if let Some(back_off) = policy.and_then(|policy| policy.back_off.as_ref())
        && back_off.max.nanos > 0
        && back_off.max < back_off.base
    {
        return Err(ConfigEntryError::invalid(
            "retry policy backoff's MaxInterval should be greater or equal to BaseInterval",
        ));
    }
    match &remote.cluster {
        Some(cluster) => one_of(
            "JSONWebKeySet.Remote.JWKSCluster.DiscoveryType",
            &cluster.discovery_type,
            &[
                "",
                "STRICT_DNS",
                "STATIC",
                "LOGICAL_DNS",
                "EDS",
                "ORIGINAL_DST",
            ],
        ),
        None => Ok(()),
    }
}

form! {
    /// The config entry `exported-services`.
    ExportedServices {
        services: Vec<ExportedService> = "Services" always,
        meta: BTreeMap<String, String> = "Meta",
    }
}

form! {
    /// A service that peered clusters may call.
    ExportedService {
        name: String = "Name",
        consumers: Vec<ExportedServiceConsumer> = "Consumers",
    }
}

form! {
    /// A cluster that may call the service.
    ExportedServiceConsumer {
        peer: String = "Peer",
        /// Alias of `Peer`. Always empty in stored entries.
        peer_name: String = "PeerName",
    }
}

impl ExportedServices {
    pub(crate) fn normalise(&mut self) {
        let services = self.services.iter_mut();
        for consumer in services.flat_map(|service| &mut service.consumers) {
            let name = std::mem::take(&mut consumer.peer_name);
            if consumer.peer.is_empty() {
                consumer.peer = name;
            }
        }
    }

    pub(crate) fn validate(&self) -> Result<(), ConfigEntryError> {
        let mut seen = BTreeSet::new();
        for (at, service) in self.services.iter().enumerate() {
            let place = format!("Services[{at}]");
            if service.name.is_empty() {
                return Err(ConfigEntryError::invalid(format!(
                    "{place}: service name cannot be empty"
                )));
            }
            if !seen.insert(service.name.to_ascii_lowercase()) {
                return Err(ConfigEntryError::invalid(format!(
                    "{place}: {:?} is exported twice",
                    service.name
                )));
            }
            if service.consumers.is_empty() {
                return Err(ConfigEntryError::invalid(format!(
                    "{place}: must have at least one consumer"
                )));
            }
            for (at, consumer) in service.consumers.iter().enumerate() {
                if consumer.peer.is_empty() || consumer.peer == "*" {
                    return Err(ConfigEntryError::invalid(format!(
                        "{place}.Consumers[{at}]: must define the name of one Peer"
                    )));
                }
            }
        }
        Ok(())
    }
}
