//! TLS settings for each protocol, and the role in `auto_encrypt`.

use std::path::PathBuf;

/// TLS file paths and verification settings for one protocol.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsOptions {
    /// PEM file with CA certificates.
    pub ca_file: Option<PathBuf>,
    /// Directory of PEM files with CA certificates.
    pub ca_path: Option<PathBuf>,
    /// PEM certificate chain.
    pub cert_file: Option<PathBuf>,
    /// PEM private key.
    pub key_file: Option<PathBuf>,
    pub min_version: TlsVersion,
    /// Names of the allowed cipher suites. If empty, the TLS library's defaults are used.
    pub cipher_suites: Vec<String>,
    /// Whether clients must present a valid certificate.
    pub verify_incoming: bool,
    /// Whether outgoing connections use TLS and verify the server's certificate.
    pub verify_outgoing: bool,
    /// Whether a server's certificate must be valid for `server.<dc>.<domain>`.
    pub verify_server_hostname: bool,
}

impl TlsOptions {
    /// Returns `true` if both a certificate and its key are configured.
    #[must_use]
    pub fn has_certificate(&self) -> bool {
        self.cert_file.is_some() && self.key_file.is_some()
    }

    /// Returns `true` if CA certificates are configured.
    #[must_use]
    pub fn has_roots(&self) -> bool {
        self.ca_file.is_some() || self.ca_path.is_some()
    }
}

/// Minimum TLS version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TlsVersion {
    #[default]
    V12,
    V13,
}

/// The `tls` section. Contains the options for each protocol, with unset values inherited from `tls.defaults`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsConfig {
    /// TLS options for server RPC and Raft.
    pub internal_rpc: TlsOptions,
    pub https: TlsOptions,
    pub grpc: TlsOptions,
    pub auto_encrypt: AutoEncryptRole,
}

/// This agent's role in `auto_encrypt`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum AutoEncryptRole {
    #[default]
    Off,
    /// The server authenticates client agents that have no certificate by their ACL token (`auto_encrypt.allow_tls`).
    Server,
    /// The client agent authenticates with its agent token instead of a certificate (`auto_encrypt.tls`).
    Client {
        /// Subject alternative names from `dns_san` and `ip_san`.
        names: Vec<String>,
        /// Paths of the certificate and key that the agent requests for its HTTPS and gRPC ports. `None` if no port
        /// needs the certificate.
        files: Option<(PathBuf, PathBuf)>,
    },
}
